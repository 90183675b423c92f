package scrub

import (
	"fmt"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
)

// Scope indicates which pods' IPs a table holds.
type Scope string

// Valid scopes.
const (
	ScopeNode    Scope = "node"    // pods on this node
	ScopeCluster Scope = "cluster" // pods on any node
)

// Claim identifies the current owner of an IP.
type Claim struct {
	Reason  dataplane.Reason // PodHasAddress, SandboxExists, Annotated, HostAddress, UsedElsewhere
	Owner   string           // human-readable pod, interface or sandbox
	Started time.Time        // pod start time; zero if unknown
}

// Evidence is the input to Decide.
type Evidence struct {
	Entry              dataplane.Entry
	Scope              Scope
	ScrubOnSandboxLoss bool   // the target's onSandboxLoss is Scrub
	ReportOnlyReason   string // see Target.ReportOnlyReason
	Grace              time.Duration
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

// Decision is a verdict with its reason and a human-readable message.
type Decision struct {
	Verdict dataplane.Verdict
	Reason  dataplane.Reason
	Message string
}

// Decide returns the decision for an entry. The first matching rule wins; see docs/reasons.md. It returns Remove only
// if the live queries succeeded.
func Decide(e Evidence) Decision {
	d := decideStale(e)
	switch {
	case d.Verdict != dataplane.Remove:
	case e.ReportOnlyReason != "":
		return Decision{dataplane.Keep, dataplane.ReportOnly, d.Message + ", but the table is report-only: " + e.ReportOnlyReason}
	case e.Unattributed:
		return Decision{dataplane.Keep, dataplane.Unattributed,
			e.Release.Describe() + ", but the set cannot be attributed to its namespace, labels or ports"}
	case e.MayLeaveNode:
		return Decision{dataplane.Keep, dataplane.NotNodeLocal,
			d.Message + ", but the IP is outside the Node's podCIDRs; set kernel.nodeLocalIPs if IPs never move between nodes"}
	}
	return d
}

// decideStale returns Remove if the entry is stale, regardless of whether its table can be scrubbed.
func decideStale(e Evidence) Decision {
	if d, decided := Precheck(e); decided {
		return d
	}
	interfaceGone := e.Entry.Interface != 0 && e.Interfaces != nil && !e.Interfaces[e.Entry.Interface]
	switch {
	case !e.Queried:
		return Decision{dataplane.Keep, dataplane.Unconfirmed, "IP ownership has not been checked yet"}
	case e.QueryError != "":
		return Decision{dataplane.Keep, dataplane.Unconfirmed, "cannot confirm that the IP is unused: " + e.QueryError}
	case e.SandboxMayExist && e.Now.Before(e.Release.NotBefore):
		return Decision{dataplane.Wait, dataplane.SandboxRunning, e.Release.Describe() +
			", but its sandbox may still exist in the container runtime"}
	case e.Claim != nil && e.Claim.Reason == dataplane.HostAddress:
		return Decision{dataplane.Keep, dataplane.HostAddress, "the IP is assigned to host interface " + e.Claim.Owner}
	case e.NonMember != "":
		return Decision{dataplane.Remove, dataplane.NotMember,
			"pod " + e.NonMember + " now holds the IP and is not selected by the entry's set or policy"}
	case (e.Claim != nil || e.RemoteClaim != nil) && interfaceGone:
		return Decision{dataplane.Remove, dataplane.InterfaceGone,
			fmt.Sprintf("the IP was reused, but the entry refers to deleted interface %d",
				e.Entry.Interface)}
	case e.PodTerminating && e.Entry.Connection != nil && e.Entry.Connection.TCP:
		return Decision{dataplane.Keep, dataplane.Terminating, e.Release.Describe() +
			", but is still terminating and TCP connections may be closing"}
	case e.Entry.Connection != nil && e.podClaim() != nil:
		return decideByAge(*e.Entry.Connection, *e.podClaim())
	case e.Claim != nil && e.Claim.Reason == dataplane.SandboxExists:
		return Decision{dataplane.Keep, dataplane.SandboxExists, e.Claim.Owner + " holds the IP"}
	case e.Claim != nil && e.Claim.Reason == dataplane.Annotated:
		return Decision{dataplane.Keep, dataplane.Annotated, "an annotation of pod " + e.Claim.Owner + " lists the IP"}
	case e.Claim != nil:
		return Decision{dataplane.Keep, dataplane.PodHasAddress,
			"pod " + e.Claim.Owner + " now holds the IP and may own the entry"}
	case e.Entry.Policy != "":
		// Policy entries are read from attached endpoints only, and their writer would not add them again.
		return Decision{dataplane.Keep, dataplane.SandboxExists, "the endpoint is still attached to a sandbox"}
	case e.Entry.Interface != 0 && !interfaceGone && e.InterfaceOwner == "":
		return Decision{dataplane.Keep, dataplane.InterfaceExists,
			fmt.Sprintf("interface %d of the entry still exists", e.Entry.Interface)}
	case e.Scope == ScopeCluster && !e.Release.Primary:
		return Decision{dataplane.Keep, dataplane.SecondaryIP,
			"the table is cluster-scoped, and the API server cannot look up pods by secondary IP"}
	case e.RemoteClaim != nil:
		return Decision{dataplane.Keep, dataplane.UsedElsewhere, "pod " + e.RemoteClaim.Owner + " now holds the IP"}
	}
	return Decision{dataplane.Remove, e.Release.Reason, e.Release.Describe()}
}

// podClaim returns the claim based on a pod's status, or nil. Annotation and sandbox claims are excluded because they
// have no start time.
func (e *Evidence) podClaim() *Claim {
	switch {
	case e.Claim == nil:
		return e.RemoteClaim
	case e.Claim.Reason == dataplane.PodHasAddress:
		return e.Claim
	}
	return nil
}

// startMargin is the amount by which a connection must predate a pod to be stale. status.startTime has one-second
// precision.
const startMargin = time.Second

// decideByAge decides on a connection whose IP was reused by another pod.
func decideByAge(c dataplane.Connection, claim Claim) Decision {
	switch {
	case c.Started.IsZero():
		return Decision{dataplane.Keep, dataplane.AgeUnknown, "pod " + claim.Owner +
			" now holds the IP, and the connection has no timestamp: net.netfilter.nf_conntrack_timestamp was not 1"}
	case claim.Started.IsZero() || !c.Started.Before(claim.Started.Add(-startMargin)):
		return Decision{dataplane.Keep, claim.Reason,
			"pod " + claim.Owner + " now holds the IP and may own the connection"}
	}
	return Decision{dataplane.Remove, dataplane.OlderThanPod,
		fmt.Sprintf("pod %s now holds the IP, but the connection started earlier, at %s", claim.Owner,
			c.Started.UTC().Format(time.RFC3339))}
}

// Precheck applies the rules of Decide that need no live queries. It returns false if none of them matches.
func Precheck(e Evidence) (Decision, bool) {
	r := e.Release
	switch {
	case r == nil && e.Claim != nil:
		return Decision{dataplane.Keep, e.Claim.Reason, e.Claim.Owner + " holds the IP"}, true
	case r == nil:
		return Decision{dataplane.Keep, dataplane.LossNotSeen,
			"no release of the IP was observed; entries that predate the journal are only reported"}, true
	case e.Entry.Peer:
		return Decision{dataplane.Keep, dataplane.PeerOnly, "the IP is only the entry's remote peer"}, true
	case e.Entry.Protected != "":
		return Decision{dataplane.Keep, dataplane.Protected, e.Entry.Protected}, true
	case r.Reason == dataplane.SandboxLost && !e.ScrubOnSandboxLoss:
		return Decision{dataplane.Keep, dataplane.SandboxLost,
			r.Describe() + "; set onSandboxLoss: Scrub to remove the entry"}, true
	case r.Reason == dataplane.SandboxLost && e.Now.Before(r.DueAt(e.Grace, e.HasRuntime)):
		return Decision{dataplane.Wait, dataplane.SandboxLost,
			fmt.Sprintf("%s; %s of %s grace period elapsed", r.Describe(), e.Now.Sub(r.Since).Round(time.Second),
				e.Grace)}, true
	case e.Now.Before(r.NotBefore) && !e.HasRuntime:
		return Decision{dataplane.Wait, dataplane.MayStillRun,
			fmt.Sprintf("%s, but its containers may run until %s", r.Describe(),
				r.NotBefore.UTC().Format(time.RFC3339))}, true
	case e.Now.Before(r.DueAt(e.Grace, e.HasRuntime)):
		return Decision{dataplane.Wait, dataplane.Waiting,
			fmt.Sprintf("%s; %s of %s grace period elapsed", r.Describe(), e.Now.Sub(r.Since).Round(time.Second),
				e.Grace)}, true
	case e.BatchFull:
		return Decision{dataplane.Wait, dataplane.BatchFull, "deferred to the next sweep"}, true
	}
	return Decision{}, false
}
