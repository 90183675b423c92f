package scrub

import (
	"cmp"
	"fmt"
	"time"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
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
	Restorable  bool // the Restorer brings a removed entry back if a pod needs it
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
	MayLeaveNode    bool // the IP is outside the node's pod CIDRs; see Target.needsLocalIP
	// NonMember and Veto come from the target's Strategy; see writer.Amendment.
	NonMember string
	Veto      *verdict.Decision
}

// Decide returns whether to remove an entry, keep it or wait, and why. It returns Remove only if the live queries succeeded,
// the entry is stale, and a later pod that needs the entry would get it back. docs/reference/reasons.md describes the reasons.
//
// The common rule is that an entry is stale if its IP was released, the grace period has ended, and nothing claims the IP.
// Four amendments can then change that decision: for a connection, for a new holder of the IP that the entry is not meant for,
// for a strategy's veto, and for an IP that can move to another node.
func Decide(e Evidence) verdict.Decision {
	// The IP must have been released, and the grace period must have ended.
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

	// The entry is stale unless something claims the IP.
	decision := verdict.Remove.Because(e.Release.Reason, e.Release.Describe())
	if claim := e.anyClaim(); claim != nil {
		decision = claim.keep()
	}

	// The order of the amendments is a safety rule. The first two can remove an entry despite a claim, so they precede the last
	// two, which can only prevent a removal.
	if e.Entry.Connection != nil {
		decision = amendForConnection(&e, decision)
	}
	if e.NonMember != "" {
		decision = verdict.Remove.Because(verdict.NotMember,
			"pod "+e.NonMember+" now holds the IP and is not selected by the entry's set or policy")
	}
	if decision.Verdict == verdict.Remove && e.Veto != nil {
		decision = *e.Veto
	}
	// If the IP's next pod is on another node, this agent would not notice that the pod lacks the entry.
	if decision.Verdict == verdict.Remove && e.MayLeaveNode {
		decision = verdict.Keep.Because(verdict.NotNodeLocal,
			decision.Message+", but the IP is outside the Node's podCIDRs; set kernel.nodeLocalIPs if IPs never move between nodes")
	}
	return decision
}

// Precheck applies the rules of Decide that need no live queries, so that callers can skip the queries if one matches. The
// decision is always Keep or Wait. It returns false if no rule matches.
func Precheck(e Evidence) (verdict.Decision, bool) {
	release := e.Release
	switch {
	case release == nil && e.Claim != nil:
		return e.Claim.keep(), true
	case release == nil:
		return verdict.Keep.Because(verdict.ReleaseNotObserved,
			"no release of the IP was observed; entries that predate the journal are only reported"), true
	}

	// These entries are kept no matter how much time has passed.
	if decision, decided := precheckPeer(&e); decided {
		return decision, true
	}
	if decision, decided := precheckConnection(&e); decided {
		return decision, true
	}
	if e.needsRuntime() && !e.HasRuntime {
		return verdict.Keep.Because(verdict.SandboxLost,
			release.Describe()+", but the agent has no container runtime to confirm that; on Linux, set kernel.runtimeEndpoint"), true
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

func (e *Evidence) anyClaim() *Claim { return cmp.Or(e.Claim, e.RemoteClaim) }

// needsRuntime reports whether the container runtime must confirm the release. A kubelet can report a lost sandbox that
// still works, and only the Restorer would bring the entry back.
func (e *Evidence) needsRuntime() bool {
	return e.Release.Reason == verdict.SandboxLost && !e.Restorable
}
