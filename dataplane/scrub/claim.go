package scrub

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/verdict"
)

// findLocalClaim returns a possible owner of e on this node, or nil. In order of precedence, it checks host interfaces, pod
// statuses, sandboxes, routes and pod annotations. It ignores the status and annotations of a pod if releases records that
// the pod lost its sandbox, because they may still list the old IP.
func (live *liveState) findLocalClaim(e *dataplane.Entry, releases []*podip.Release) *Claim {
	owner := ""
	isHostIP := func(ip netip.Addr) (ok bool) {
		owner, ok = live.network.IPs[ip]
		return ok
	}
	if e.AnyIP(isHostIP) {
		return &Claim{Reason: verdict.HostIP, Owner: owner}
	}
	var holder, annotated *Claim
	for i := range live.pods {
		p := &live.pods[i]
		if hasSandboxLossRelease(releases, p) || !live.mayOwnEntry(p.PodRef, e) {
			continue
		}
		if e.AnyIP(p.HasIP) {
			holder = olderClaim(holder, &Claim{Reason: verdict.IPInUse, Owner: p.PodRef.String(), Started: p.Started})
		}
		if annotated == nil && live.isAnnotated(p, e) {
			annotated = &Claim{Reason: verdict.IPInAnnotation, Owner: p.PodRef.String()}
		}
	}
	if holder != nil {
		return holder
	}
	for i := range live.sandboxes {
		if s := &live.sandboxes[i]; e.AnyIP(s.HasIP) && live.mayOwnEntry(s.Pod, e) {
			owner := "a sandbox of pod " + s.Pod.String()
			if !s.Ready {
				owner += " (stopped, network not torn down)"
			}
			return &Claim{Reason: verdict.SandboxExists, Owner: owner}
		}
	}
	if link := live.network.Routes[e.IP]; link != "" {
		return &Claim{Reason: verdict.SandboxExists, Owner: "a sandbox routed through interface " + link}
	}
	return annotated
}

// isAnnotated reports whether the annotations of p list an IP of e.
func (live *liveState) isAnnotated(p *podip.Pod, e *dataplane.Entry) bool {
	return e.AnyIP(func(ip netip.Addr) bool { return p.HasAnnotatedIP(ip, live.at) })
}

// findHolders returns the pods whose status shows an IP of the entry, except those that lost their sandbox. It returns nil
// if the container runtime reports that a ready sandbox of any other pod has the IP, because the statuses are then outdated.
func (live *liveState) findHolders(e *dataplane.Entry) (holders []*podip.Pod) {
	for i := range live.pods {
		if p := &live.pods[i]; e.AnyIP(p.HasIP) && !p.HasLostSandbox() {
			holders = append(holders, p)
		}
	}
	for i := range live.sandboxes {
		s := &live.sandboxes[i]
		if s.Ready && e.AnyIP(s.HasIP) && !slices.ContainsFunc(holders, s.BelongsTo) {
			return nil
		}
	}
	return holders
}

// checkPodsWithoutIP returns a message naming a pod that is waiting for an IP, or "" if there is none. Such a pod may
// be assigned any released IP.
func (live *liveState) checkPodsWithoutIP() string {
	for i := range live.pods {
		if p := &live.pods[i]; p.NeedsIP() {
			return "pod " + p.PodRef.String() + " has no IP yet and may be assigned this one"
		}
	}
	return ""
}

// mayOwnEntry reports whether a pod that holds the entry's IP may also own the entry. A policy entry can belong only to
// pods that the NetworkPolicy selects.
func (live *liveState) mayOwnEntry(pod podip.PodRef, e *dataplane.Entry) bool {
	if e.Policy == "" {
		return true
	}
	policies, known := live.policies[pod.UID]
	return matchesPolicyNamespace(e, pod) && (!known || slices.Contains(policies, e.Policy))
}

// olderClaim returns the claim with the earlier start time, because a connection is stale only if it predates every
// holder of its IP. current may be nil.
func olderClaim(current, candidate *Claim) *Claim {
	if current == nil || candidate.Started.Before(current.Started) { // an unknown start time sorts first
		return candidate
	}
	return current
}

// isTerminating reports whether the releasing pod still exists and is terminating.
func (live *liveState) isTerminating(r *podip.Release) bool {
	return slices.ContainsFunc(live.pods, func(p podip.Pod) bool {
		return p.UID == r.Pod.UID && p.Terminating && !p.IsTerminal()
	})
}

// verifyRuntime reports whether sandboxes includes a pod running on this node, which shows that the kubelet uses this
// runtime. It returns an error if pods are running but none of them has a sandbox.
func verifyRuntime(sandboxes []podip.Sandbox, pods []podip.Pod) (bool, error) {
	running := 0
	for i := range pods {
		p := &pods[i]
		if p.Phase != podip.PodRunning || p.Terminating || p.SandboxLost {
			continue
		}
		running++
		if slices.ContainsFunc(sandboxes, func(s podip.Sandbox) bool { return s.BelongsTo(p) }) {
			return true, nil
		}
	}
	if running > 0 {
		return false, fmt.Errorf(
			"the container runtime has none of the %d pods that run on this node; set kernel.runtimeEndpoint to the kubelet's endpoint", running)
	}
	return false, nil
}

// mayHaveSandbox reports whether the releasing pod still has a sandbox. If it is not verified that the kubelet uses this
// runtime, it assumes so.
func (live *liveState) mayHaveSandbox(r *podip.Release) bool {
	return !live.runtimeVerified || slices.ContainsFunc(live.sandboxes, func(s podip.Sandbox) bool {
		return s.Pod.UID == r.Pod.UID
	})
}

// hasSandboxLossRelease reports whether releases includes the sandbox loss of p.
func hasSandboxLossRelease(releases []*podip.Release, p *podip.Pod) bool {
	return slices.ContainsFunc(releases, func(r *podip.Release) bool { return r.Overrides(p) })
}

// matchesPolicyNamespace reports whether e has no policy, or its policy may be in the pod's namespace. A NetworkPolicy
// selects only pods in its own namespace.
func matchesPolicyNamespace(e *dataplane.Entry, pod podip.PodRef) bool {
	return e.Policy == "" || strings.HasPrefix(e.Policy, policyID(pod.Namespace, ""))
}

// policyID formats a NetworkPolicy name as in dataplane.Entry.Policy.
func policyID(namespace, name string) string { return namespace + "-" + name }
