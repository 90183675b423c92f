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

// Claim is evidence that an IP is in use, and identifies the pod, sandbox or host interface that uses it.
type Claim struct {
	Reason  verdict.Reason // IPInUse, SandboxExists, IPInAnnotation, HostIP, IPInUseOnOtherNode
	Owner   string         // human-readable pod, interface or sandbox
	Started time.Time      // pod start time; zero if unknown
}

// Evidence is the input to Decide.
type Evidence struct {
	Entry              dataplane.Entry
	Scope              Scope
	ScrubOnSandboxLoss bool // the target's onSandboxLoss is Scrub
	GracePeriod        time.Duration
	Now                time.Time

	Release    *podip.Release // release of the entry's IP; nil if none was observed
	BatchFull  bool           // the IP did not fit in this sweep
	HasRuntime bool           // a container runtime is configured

	// The remaining fields hold the results of live queries.
	Queried     bool            // the queries were attempted
	QueryError  string          // why ownership is unconfirmed; empty on success
	Claim       *Claim          // owner on this node, ignoring the status of pods that lost their sandbox
	RemoteClaim *Claim          // owner on another node; queried only for ScopeCluster
	Interfaces  map[uint32]bool // indexes of the host's interfaces; nil if unknown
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

// Decide returns whether to remove an entry, keep it or wait, and why. It returns Remove only if the live queries succeeded,
// the entry is stale, and a later pod that needs the entry would get it back. docs/reference/reasons.md describes the reasons.
func Decide(e Evidence) verdict.Decision {
	decision := decideStaleness(e)
	if decision.Verdict != verdict.Remove {
		return decision
	}

	// The entry is stale. Keep it anyway if it might not be recreated or restored for the next pod with this IP.
	switch {
	case e.Unattributed:
		return verdict.Keep.Because(verdict.ReleaseNotObserved,
			e.Release.Describe()+", but the set cannot be attributed to its namespace, labels or ports")
	case e.MayLeaveNode:
		return verdict.Keep.Because(verdict.NotNodeLocal,
			decision.Message+", but the IP is outside the Node's podCIDRs; set kernel.nodeLocalIPs if IPs never move between nodes")
	}
	return decision
}

// decideStaleness returns Remove if the entry is stale, regardless of whether its table can be scrubbed, and Keep or Wait
// otherwise. The first matching rule wins.
func decideStaleness(e Evidence) verdict.Decision {
	if decision, decided := Precheck(e); decided {
		return decision
	}

	// Nothing is removed if the queries failed, a force-deleted pod may still be shutting down, or the IP is the host's.
	switch {
	case !e.Queried:
		return verdict.Keep.Because(verdict.Unconfirmed, "IP ownership has not been checked yet")
	case e.QueryError != "":
		return verdict.Keep.Because(verdict.Unconfirmed, "cannot confirm that the IP is unused: "+e.QueryError)
	case e.SandboxMayExist && e.Now.Before(e.Release.NotBefore):
		return verdict.Wait.Because(verdict.SandboxRunning,
			e.Release.Describe()+", but its sandbox may still exist in the container runtime")
	case e.Claim != nil && e.Claim.Reason == verdict.HostIP:
		return verdict.Keep.Because(verdict.HostIP, "the IP is assigned to host interface "+e.Claim.Owner)
	}

	// An entry that cannot belong to the IP's new owner is stale although the IP is in use.
	ipReused := e.Claim != nil || e.RemoteClaim != nil
	interfaceDeleted := e.Entry.Interface != 0 && e.Interfaces != nil && !e.Interfaces[e.Entry.Interface]
	switch {
	case e.NonMember != "":
		return verdict.Remove.Because(verdict.NotMember,
			"pod "+e.NonMember+" now holds the IP and is not selected by the entry's set or policy")
	case ipReused && interfaceDeleted:
		return verdict.Remove.Because(verdict.InterfaceDeleted,
			fmt.Sprintf("the IP was reused, but the entry refers to deleted interface %d", e.Entry.Interface))
	}

	if connection := e.Entry.Connection; connection != nil {
		if e.PodTerminating && connection.TCP {
			return verdict.Keep.Because(verdict.PodTerminating,
				e.Release.Describe()+", but is still terminating and TCP connections may be closing")
		}
		// Only a claim from a pod status has a start time to compare with the connection's.
		if e.Claim != nil && e.Claim.Reason == verdict.IPInUse {
			return decideByAge(*connection, *e.Claim)
		}
		if e.Claim == nil && e.RemoteClaim != nil {
			return decideByAge(*connection, *e.RemoteClaim)
		}
	}

	if claim := e.Claim; claim != nil {
		switch claim.Reason {
		case verdict.SandboxExists:
			return verdict.Keep.Because(verdict.SandboxExists, claim.Owner+" holds the IP")
		case verdict.IPInAnnotation:
			return verdict.Keep.Because(verdict.IPInAnnotation, "an annotation of pod "+claim.Owner+" lists the IP")
		default:
			return verdict.Keep.Because(verdict.IPInUse, "pod "+claim.Owner+" now holds the IP and may own the entry")
		}
	}

	// No owner was found on this node.
	switch {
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

// startMargin is the amount by which a connection must predate a pod to be stale. status.startTime has one-second
// precision.
const startMargin = time.Second

// decideByAge decides on a connection whose IP has a new owner. It is stale only if it started before that pod did.
func decideByAge(connection dataplane.Connection, claim Claim) verdict.Decision {
	if connection.Started.IsZero() {
		return verdict.Keep.Because(verdict.AgeUnknown, fmt.Sprintf(
			"pod %s now holds the IP, and the connection has no timestamp: net.netfilter.nf_conntrack_timestamp was not 1",
			claim.Owner))
	}

	if claim.Started.IsZero() || !connection.Started.Before(claim.Started.Add(-startMargin)) {
		return verdict.Keep.Because(claim.Reason, "pod "+claim.Owner+" now holds the IP and may own the connection")
	}

	started := connection.Started.UTC().Format(time.RFC3339)
	return verdict.Remove.Because(verdict.OlderThanPod,
		fmt.Sprintf("pod %s now holds the IP, but the connection started earlier, at %s", claim.Owner, started))
}

// Precheck applies the rules of Decide that need no live queries, so that callers can skip the queries if one matches. The
// decision is always Keep or Wait. It returns false if no rule matches.
func Precheck(e Evidence) (verdict.Decision, bool) {
	release := e.Release

	// These entries are kept no matter how much time has passed.
	switch {
	case release == nil && e.Claim != nil:
		return verdict.Keep.Because(e.Claim.Reason, e.Claim.Owner+" holds the IP"), true
	case release == nil:
		return verdict.Keep.Because(verdict.ReleaseNotObserved,
			"no release of the IP was observed; entries that predate the journal are only reported"), true
	case e.Entry.Peer:
		return verdict.Keep.Because(verdict.PeerOnly, "the IP is only the entry's remote peer"), true
	case e.Entry.Protected != "":
		return verdict.Keep.Because(verdict.Protected, e.Entry.Protected), true
	case release.Reason == verdict.SandboxLost && !e.ScrubOnSandboxLoss:
		return verdict.Keep.Because(verdict.SandboxLost, release.Describe()+"; set onSandboxLoss: Scrub to remove the entry"), true
	}

	// These entries may be removed by a later sweep.
	tooEarly := e.Now.Before(release.DueAt(e.GracePeriod, e.HasRuntime))
	switch {
	case release.Reason == verdict.SandboxLost && tooEarly:
		return verdict.Wait.Because(verdict.SandboxLost, e.describeGracePeriod()), true
	case e.Now.Before(release.NotBefore) && !e.HasRuntime:
		// Only the container runtime could show that a force-deleted pod has already stopped.
		deadline := release.NotBefore.UTC().Format(time.RFC3339)
		return verdict.Wait.Because(verdict.GracePeriodActive,
			fmt.Sprintf("%s, but its containers may run until %s", release.Describe(), deadline)), true
	case tooEarly:
		return verdict.Wait.Because(verdict.GracePeriodActive, e.describeGracePeriod()), true
	case e.BatchFull:
		return verdict.Wait.Because(verdict.BatchFull, "deferred to the next sweep"), true
	}
	return verdict.Decision{}, false
}

func (e *Evidence) describeGracePeriod() string {
	elapsed := e.Now.Sub(e.Release.Since).Round(time.Second)
	return fmt.Sprintf("%s; %s of %s grace period elapsed", e.Release.Describe(), elapsed, e.GracePeriod)
}
