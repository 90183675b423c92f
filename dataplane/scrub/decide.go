package scrub

import (
	"fmt"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/verdict"
)

// Scope indicates which pods' IPs a table holds.
type Scope string

// Valid scopes.
const (
	ScopeNode    Scope = "Node"    // pods on this node
	ScopeCluster Scope = "Cluster" // pods on any node
)

// Claim identifies the current owner of an IP.
type Claim struct {
	Reason  verdict.Reason // IPInUse, SandboxExists, IPInAnnotation, HostIP, IPInUseOnOtherNode
	Owner   string         // human-readable pod, interface or sandbox
	Started time.Time      // pod start time; zero if unknown
}

// Evidence is the input to Decide.
type Evidence struct {
	Entry              dataplane.Entry
	Scope              Scope
	ScrubOnSandboxLoss bool   // the target's onSandboxLoss is Scrub
	ReportOnlyReason   string // see Target.ReportOnlyReason
	GracePeriod        time.Duration
	Now                time.Time

	Release    *podip.Release // release of the entry's IP; nil if none was observed
	BatchFull  bool           // the IP did not fit in this sweep
	HasRuntime bool           // a container runtime is configured

	// The remaining fields hold the results of live queries.
	Queried     bool   // the queries were attempted
	QueryError  string // why ownership is unconfirmed; empty on success
	Claim       *Claim // owner on this node, ignoring the status of pods that lost their sandbox
	RemoteClaim *Claim // owner on another node; queried only for ScopeCluster
	Interfaces  map[uint32]bool
	// InterfaceOwner is the pod that uses the entry's interface with a different IP, or empty if unknown.
	InterfaceOwner  string
	PodTerminating  bool // the releasing pod exists and is terminating
	SandboxMayExist bool // the releasing pod has a sandbox, or the runtime is unverified
	// NonMember names the pod that now holds the IP, if the entry's set or NetworkPolicy is known not to select it.
	NonMember string
	// Unattributed and MayLeaveNode are set only for targets that need tombstones.
	Unattributed bool // the entry is not known to belong to a pod that released the IP
	MayLeaveNode bool // the IP is outside the node's pod CIDRs
}

// Decide returns the decision for an entry. The first matching rule wins, and Remove requires that the live queries
// succeeded. docs/reference/reasons.md describes the reasons.
func Decide(e Evidence) verdict.Decision {
	d := decideStaleness(e)
	switch {
	case d.Verdict != verdict.Remove: // the remaining rules only prevent removals
	case e.ReportOnlyReason != "":
		return verdict.Keep.Because(verdict.ReportOnly, d.Message+", but the table is report-only: "+e.ReportOnlyReason)
	case e.Unattributed:
		return verdict.Keep.Because(verdict.Unattributed,
			e.Release.Describe()+", but the set cannot be attributed to its namespace, labels or ports")
	case e.MayLeaveNode:
		return verdict.Keep.Because(verdict.NotNodeLocal,
			d.Message+", but the IP is outside the Node's podCIDRs; set kernel.nodeLocalIPs if IPs never move between nodes")
	}
	return d
}

// decideStaleness returns Remove if the entry is stale, regardless of whether its table can be scrubbed.
func decideStaleness(e Evidence) verdict.Decision {
	if d, decided := Precheck(e); decided {
		return d
	}
	interfaceDeleted := e.Entry.Interface != 0 && e.Interfaces != nil && !e.Interfaces[e.Entry.Interface]
	switch {
	case !e.Queried:
		return verdict.Keep.Because(verdict.Unconfirmed, "IP ownership has not been checked yet")
	case e.QueryError != "":
		return verdict.Keep.Because(verdict.Unconfirmed, "cannot confirm that the IP is unused: "+e.QueryError)
	case e.SandboxMayExist && e.Now.Before(e.Release.NotBefore):
		return verdict.Wait.Because(verdict.SandboxRunning, e.Release.Describe()+
			", but its sandbox may still exist in the container runtime")
	case e.Claim != nil && e.Claim.Reason == verdict.HostIP:
		return verdict.Keep.Because(verdict.HostIP, "the IP is assigned to host interface "+e.Claim.Owner)
	case e.NonMember != "":
		return verdict.Remove.Because(verdict.NotMember,
			"pod "+e.NonMember+" now holds the IP and is not selected by the entry's set or policy")
	case (e.Claim != nil || e.RemoteClaim != nil) && interfaceDeleted:
		return verdict.Remove.Because(verdict.InterfaceDeleted,
			fmt.Sprintf("the IP was reused, but the entry refers to deleted interface %d",
				e.Entry.Interface))
	case e.PodTerminating && e.Entry.Connection != nil && e.Entry.Connection.TCP:
		return verdict.Keep.Because(verdict.PodTerminating, e.Release.Describe()+
			", but is still terminating and TCP connections may be closing")
	case e.Entry.Connection != nil && e.podClaim() != nil:
		return decideByAge(*e.Entry.Connection, *e.podClaim())
	case e.Claim != nil && e.Claim.Reason == verdict.SandboxExists:
		return verdict.Keep.Because(verdict.SandboxExists, e.Claim.Owner+" holds the IP")
	case e.Claim != nil && e.Claim.Reason == verdict.IPInAnnotation:
		return verdict.Keep.Because(verdict.IPInAnnotation, "an annotation of pod "+e.Claim.Owner+" lists the IP")
	case e.Claim != nil:
		return verdict.Keep.Because(verdict.IPInUse,
			"pod "+e.Claim.Owner+" now holds the IP and may own the entry")
	case e.Entry.Policy != "":
		// HNS ACLs are read only from attached endpoints, and the policy agent would not recreate a removed one.
		return verdict.Keep.Because(verdict.SandboxExists, "the endpoint is still attached to a sandbox")
	case e.Entry.Interface != 0 && !interfaceDeleted && e.InterfaceOwner == "":
		return verdict.Keep.Because(verdict.InterfaceExists,
			fmt.Sprintf("interface %d of the entry still exists", e.Entry.Interface))
	case e.Scope == ScopeCluster && !e.Release.Primary:
		return verdict.Keep.Because(verdict.SecondaryIP,
			"the table is cluster-scoped, and the API server cannot look up pods by secondary IP")
	case e.RemoteClaim != nil:
		return verdict.Keep.Because(verdict.IPInUseOnOtherNode, "pod "+e.RemoteClaim.Owner+" now holds the IP")
	}
	return verdict.Remove.Because(e.Release.Reason, e.Release.Describe())
}

// podClaim returns the claim based on a pod's status, or nil. Annotation and sandbox claims are excluded because they
// have no start time.
func (e *Evidence) podClaim() *Claim {
	switch {
	case e.Claim == nil:
		return e.RemoteClaim
	case e.Claim.Reason == verdict.IPInUse:
		return e.Claim
	}
	return nil
}

// startMargin is the amount by which a connection must predate a pod to be stale. status.startTime has one-second
// precision.
const startMargin = time.Second

// decideByAge decides on a connection whose IP now belongs to another pod. The connection is stale only if it started
// before that pod did.
func decideByAge(c dataplane.Connection, claim Claim) verdict.Decision {
	switch {
	case c.Started.IsZero():
		return verdict.Keep.Because(verdict.AgeUnknown, fmt.Sprintf(
			"pod %s now holds the IP, and the connection has no timestamp: net.netfilter.nf_conntrack_timestamp was not 1", claim.Owner))
	case claim.Started.IsZero() || !c.Started.Before(claim.Started.Add(-startMargin)):
		return verdict.Keep.Because(claim.Reason,
			"pod "+claim.Owner+" now holds the IP and may own the connection")
	}
	return verdict.Remove.Because(verdict.OlderThanPod,
		fmt.Sprintf("pod %s now holds the IP, but the connection started earlier, at %s", claim.Owner,
			c.Started.UTC().Format(time.RFC3339)))
}

// Precheck applies the rules of Decide that need no live queries. It returns false if none of them matches.
func Precheck(e Evidence) (verdict.Decision, bool) {
	r := e.Release
	switch {
	case r == nil && e.Claim != nil:
		return verdict.Keep.Because(e.Claim.Reason, e.Claim.Owner+" holds the IP"), true
	case r == nil:
		return verdict.Keep.Because(verdict.ReleaseNotObserved,
			"no release of the IP was observed; entries that predate the journal are only reported"), true
	case e.Entry.Peer:
		return verdict.Keep.Because(verdict.PeerOnly, "the IP is only the entry's remote peer"), true
	case e.Entry.Protected != "":
		return verdict.Keep.Because(verdict.Protected, e.Entry.Protected), true
	case r.Reason == verdict.SandboxLost && !e.ScrubOnSandboxLoss:
		return verdict.Keep.Because(verdict.SandboxLost,
			r.Describe()+"; set onSandboxLoss: Scrub to remove the entry"), true
	case r.Reason == verdict.SandboxLost && e.Now.Before(r.DueAt(e.GracePeriod, e.HasRuntime)):
		return verdict.Wait.Because(verdict.SandboxLost,
			fmt.Sprintf("%s; %s of %s grace period elapsed", r.Describe(), e.Now.Sub(r.Since).Round(time.Second),
				e.GracePeriod)), true
	case e.Now.Before(r.NotBefore) && !e.HasRuntime:
		return verdict.Wait.Because(verdict.TerminationPending,
			fmt.Sprintf("%s, but its containers may run until %s", r.Describe(),
				r.NotBefore.UTC().Format(time.RFC3339))), true
	case e.Now.Before(r.DueAt(e.GracePeriod, e.HasRuntime)):
		return verdict.Wait.Because(verdict.GracePeriodActive,
			fmt.Sprintf("%s; %s of %s grace period elapsed", r.Describe(), e.Now.Sub(r.Since).Round(time.Second),
				e.GracePeriod)), true
	case e.BatchFull:
		return verdict.Wait.Because(verdict.BatchFull, "deferred to the next sweep"), true
	}
	return verdict.Decision{}, false
}
