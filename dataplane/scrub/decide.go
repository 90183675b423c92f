package scrub

import (
	"cmp"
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

// Claim is evidence that an IP is in use.
type Claim struct {
	Reason  verdict.Reason // IPInUse, SandboxExists or IPInAnnotation
	Owner   string         // such as "pod ns/web" or "host interface eth0"
	Host    bool           // the IP is the node's own
	Started time.Time      // start time of the pod whose status has the IP; zero otherwise, or if unknown
}

func (c *Claim) keep() verdict.Decision {
	return verdict.Keep.Because(c.Reason, c.Owner+" holds the IP")
}

// Evidence is the input to Decide.
type Evidence struct {
	Entry       dataplane.Entry
	Tombstones  bool // a removed entry is restored if a pod needs it
	GracePeriod time.Duration
	Now         time.Time

	Release    *podip.Release // release of the entry's IP; nil if none was observed
	HeldUntil  time.Time      // the latest HeldUntil of all releases of the IP
	HasRuntime bool           // a container runtime is configured
	// PeersRemovedAt is when a sweep last removed entries in which the IP is the peer; zero if unknown.
	PeersRemovedAt time.Time

	// The remaining fields hold the results of live queries.
	Queried    bool   // the queries were attempted
	QueryError string // why ownership is unconfirmed; empty on success
	Claim      *Claim // owner on this node, ignoring the status of pods that lost their sandbox
	// RemoteClaim is an endpoint that has the IP and is not a pod that released it. See Target.needsEndpoints.
	RemoteClaim     *Claim
	PodTerminating  bool // the releasing pod exists and is terminating
	SandboxMayExist bool // the releasing pod has a sandbox, or the runtime is unverified
	// NonMember names the pod that now holds the IP, if the entry's set or NetworkPolicy is known not to select it.
	NonMember string
	// LacksACLs names a pod with the IP, if a NetworkPolicy selects it that has no ACL on the entry's endpoint.
	LacksACLs    string
	Unattributed bool // the set member is not known to belong to a pod that released the IP
	MayLeaveNode bool // the IP is outside the node's pod CIDRs; see Target.needsLocalIP
}

// Decide returns whether to remove an entry, keep it or wait, and why. It returns Remove only if the live queries succeeded,
// the entry is stale, and a later pod that needs the entry would get it back. docs/reference/reasons.md describes the reasons.
func Decide(e Evidence) verdict.Decision {
	decision := decideStaleness(e)
	if decision.Verdict != verdict.Remove {
		return decision
	}

	// The entry looks stale. Keep it anyway if the next pod with this IP might lack it, without the agent noticing.
	switch {
	case e.LacksACLs != "": // the stale ACLs may hold the pod's only Block rule, and NPM may never add its own
		return verdict.Keep.Because(verdict.PolicyNotApplied, "pod "+e.LacksACLs+" has an earlier pod's ACLs and lacks "+
			"some of its own, so a removal could open it to all traffic; recreate the pod")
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

	// Nothing is removed if the queries failed, the pod may still be running, or the IP is the host's.
	switch {
	case !e.Queried:
		return verdict.Keep.Because(verdict.Unconfirmed, "IP ownership has not been checked yet")
	case e.QueryError != "":
		return verdict.Keep.Because(verdict.Unconfirmed, "cannot confirm that the IP is unused: "+e.QueryError)
	case e.SandboxMayExist && (e.Now.Before(e.Release.NotBefore) || e.needsRuntime()):
		return verdict.Keep.Because(verdict.SandboxExists,
			e.Release.Describe()+", but the container runtime may still have a sandbox for it")
	case e.Claim != nil && e.Claim.Host:
		return e.Claim.keep()
	}

	// An entry that cannot belong to the IP's new owner is stale although the IP is in use.
	if e.NonMember != "" {
		return verdict.Remove.Because(verdict.NotMember,
			"pod "+e.NonMember+" now holds the IP and is not selected by the entry's set or policy")
	}

	claim := cmp.Or(e.Claim, e.RemoteClaim)
	if connection := e.Entry.Connection; connection != nil {
		switch {
		case e.PodTerminating && connection.TCP:
			return verdict.Keep.Because(verdict.PodTerminating,
				e.Release.Describe()+", but is still terminating and TCP connections may be closing")
		case connection.Started.IsZero() && claim != nil: // unlike the claim's own reason, IPInUse causes no further sweep
			return verdict.Keep.Because(verdict.IPInUse, claim.keep().Message)
		case connection.Started.IsZero():
			return verdict.Keep.Because(verdict.AgeUnknown, e.Release.Describe()+", and the connection is stale if it began "+
				"before that; the kernel records start times only if net.netfilter.nf_conntrack_timestamp is 1, which Enforce mode sets")
		case e.Claim != nil && e.Claim.Reason == verdict.IPInUse && connection.Started.Before(e.Claim.Started.Add(-startMargin)):
			// The agent may have seen the release late, so the connection must also predate the new pod.
			return verdict.Remove.Because(e.Release.Reason, e.Release.Describe()+", and the connection is older than "+e.Claim.Owner)
		}
	}

	switch {
	case claim != nil:
		return claim.keep()
	case e.Entry.Policy != "":
		// HNS ACLs are read only from attached endpoints, and the policy agent would not recreate a removed one.
		return verdict.Keep.Because(verdict.SandboxExists, "the endpoint is still attached to a sandbox")
	}
	return verdict.Remove.Because(e.Release.Reason, e.Release.Describe())
}

// needsRuntime reports whether the container runtime must confirm the release. A kubelet can report a lost sandbox that
// still works, and only a tombstone would bring the entry back.
func (e *Evidence) needsRuntime() bool {
	return e.Release.Reason == verdict.SandboxLost && !e.Tombstones
}

// Precheck applies the rules of Decide that need no live queries, so that callers can skip the queries if one matches. The
// decision is always Keep or Wait. It returns false if no rule matches.
func Precheck(e Evidence) (verdict.Decision, bool) {
	release, connection := e.Release, e.Entry.Connection

	// These entries are kept no matter how much time has passed.
	switch {
	case release == nil && e.Claim != nil:
		return e.Claim.keep(), true
	case release == nil:
		return verdict.Keep.Because(verdict.ReleaseNotObserved,
			"no release of the IP was observed; entries that predate the journal are only reported"), true
	case e.Entry.Peer && !e.Now.Before(release.HeldUntil.Add(peerWindow)):
		return verdict.Keep.Because(verdict.PeerOnly, "the IP is only the entry's peer, and may have been reassigned by now"), true
	case e.Entry.Peer && e.PeersRemovedAt.After(release.HeldUntil):
		return verdict.Keep.Because(verdict.PeerOnly, "the IP is only the entry's peer, and such entries are removed only once"), true
	case connection != nil && !connection.Started.IsZero() && !connection.Started.Before(e.HeldUntil):
		return verdict.Keep.Because(verdict.NewerThanRelease,
			release.Describe()+", but the connection is not known to have begun while the pod had the IP"), true
	case e.needsRuntime() && !e.HasRuntime:
		return verdict.Keep.Because(verdict.SandboxLost,
			release.Describe()+", but the agent has no container runtime to confirm that"), true
	}

	// These entries may be removed by a later sweep.
	switch {
	case e.Now.Before(release.NotBefore) && !e.HasRuntime:
		// Only the container runtime could show that a force-deleted pod has already stopped.
		deadline := release.NotBefore.UTC().Format(time.RFC3339)
		return verdict.Wait.Because(verdict.GracePeriodActive,
			fmt.Sprintf("%s, but its containers may run until %s", release.Describe(), deadline)), true
	case e.Now.Before(release.DueAt(e.GracePeriod, e.HasRuntime)):
		elapsed := e.Now.Sub(release.Since).Round(time.Second)
		return verdict.Wait.Because(verdict.GracePeriodActive,
			fmt.Sprintf("%s; %s of %s grace period elapsed", release.Describe(), elapsed, e.GracePeriod)), true
	}
	return verdict.Decision{}, false
}
