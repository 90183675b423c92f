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

// findLocalClaim returns a possible owner of e on this node, or nil. In order of precedence, it checks host interfaces,
// pod statuses, sandboxes, routes and pod annotations.
//
// The given releases identify the pods that lost their sandbox. findLocalClaim ignores the status and annotations of
// those pods, because both may still list the old IP.
func (live *liveState) findLocalClaim(e *dataplane.Entry, releases []*podip.Release) *Claim {
	if claim := live.findHostClaim(e); claim != nil {
		return claim
	}
	statusClaim, annotationClaim := live.findPodClaims(e, releases)
	if statusClaim != nil {
		return statusClaim
	}
	if claim := live.findSandboxClaim(e); claim != nil {
		return claim
	}
	return annotationClaim
}

// findHostClaim returns the host interface that has one of the entry's IPs, or nil.
func (live *liveState) findHostClaim(e *dataplane.Entry) *Claim {
	if name, ok := live.network.IPs[e.IP]; ok {
		return &Claim{Reason: verdict.HostIP, Owner: name}
	}
	for _, ip := range e.OtherIPs {
		if name, ok := live.network.IPs[ip]; ok {
			return &Claim{Reason: verdict.HostIP, Owner: name}
		}
	}
	return nil
}

// findPodClaims looks for pods that list one of the entry's IPs. statusClaim is the oldest pod with the IP in its
// status. annotationClaim is the first pod with the IP in an annotation. Either may be nil. Two kinds of pods do not
// count:
//   - A pod that the entry's NetworkPolicy does not select.
//   - A pod that lost its sandbox, if one of the given releases records the loss.
func (live *liveState) findPodClaims(e *dataplane.Entry, releases []*podip.Release) (statusClaim, annotationClaim *Claim) {
	for i := range live.pods {
		pod := &live.pods[i]
		if hasSandboxLossRelease(releases, pod) || !live.mayOwnEntry(pod.PodRef, e) {
			continue
		}
		if e.AnyIP(pod.HasIP) {
			claim := &Claim{Reason: verdict.IPInUse, Owner: pod.PodRef.String(), Started: pod.Started}
			statusClaim = olderClaim(statusClaim, claim)
		}
		if annotationClaim == nil && live.isAnnotated(pod, e) {
			annotationClaim = &Claim{Reason: verdict.IPInAnnotation, Owner: pod.PodRef.String()}
		}
	}
	return statusClaim, annotationClaim
}

// findSandboxClaim returns a sandbox that may own the entry, or nil. Besides the sandboxes that the container runtime reports, a
// host route to the IP counts as one, because routed CNI plugins create a route for each sandbox.
func (live *liveState) findSandboxClaim(e *dataplane.Entry) *Claim {
	for i := range live.sandboxes {
		sandbox := &live.sandboxes[i]
		if !e.AnyIP(sandbox.HasIP) || !live.mayOwnEntry(sandbox.Pod, e) {
			continue
		}
		owner := "a sandbox of pod " + sandbox.Pod.String()
		if !sandbox.Ready {
			owner += " (stopped, network not torn down)"
		}
		return &Claim{Reason: verdict.SandboxExists, Owner: owner}
	}

	if link := live.network.Routes[e.IP]; link != "" {
		return &Claim{Reason: verdict.SandboxExists, Owner: "a sandbox routed through interface " + link}
	}
	return nil
}

// isAnnotated reports whether the annotations of p list an IP of e.
func (live *liveState) isAnnotated(p *podip.Pod, e *dataplane.Entry) bool {
	return e.AnyIP(func(ip netip.Addr) bool { return p.HasAnnotatedIP(ip, live.at) })
}

// findHolders returns the pods whose status shows an IP of the entry, except pods that lost their sandbox. If the ready
// sandbox of some other pod has the IP, the statuses are outdated, and findHolders returns nil.
func (live *liveState) findHolders(e *dataplane.Entry) (holders []*podip.Pod) {
	for i := range live.pods {
		pod := &live.pods[i]
		if e.AnyIP(pod.HasIP) && !pod.HasLostSandbox() {
			holders = append(holders, pod)
		}
	}

	for i := range live.sandboxes {
		sandbox := &live.sandboxes[i]
		usesIP := sandbox.Ready && e.AnyIP(sandbox.HasIP)
		if usesIP && !slices.ContainsFunc(holders, sandbox.BelongsTo) {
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

// mayOwnEntry reports whether a pod with the entry's IP may also own the entry. The result is false only if a
// NetworkPolicy produced the entry, and that policy is known not to select the pod.
func (live *liveState) mayOwnEntry(pod podip.PodRef, e *dataplane.Entry) bool {
	if e.Policy == "" {
		return true
	}
	if !matchesPolicyNamespace(e, pod) {
		return false
	}
	policies, known := live.policies[pod.UID]
	return !known || slices.Contains(policies, e.Policy)
}

// olderClaim returns the claim with the earlier start time, because a connection is stale only if it predates every
// holder of its IP. current may be nil.
func olderClaim(current, candidate *Claim) *Claim {
	if current == nil || candidate.Started.Before(current.Started) { // an unknown start time sorts first
		return candidate
	}
	return current
}

// isTerminating reports whether the pod that released the IP is being deleted but has not finished yet.
func (live *liveState) isTerminating(r *podip.Release) bool {
	return slices.ContainsFunc(live.pods, func(p podip.Pod) bool {
		return p.UID == r.Pod.UID && p.Terminating && !p.IsTerminal()
	})
}

// verifyRuntime checks that the kubelet uses the configured container runtime. The wrong runtime would make every IP
// look unused. It returns:
//   - True if a running pod has a sandbox.
//   - False and an error if pods are running, but none has a sandbox.
//   - False and no error if no pod is running, because there is nothing to compare.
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
			"the container runtime has none of the %d pods that run on this node; set kernel.runtimeEndpoint to the kubelet's endpoint",
			running)
	}
	return false, nil
}

// mayHaveSandbox reports whether the pod that released the IP may still have a sandbox. The result is always true if
// verifyRuntime could not confirm that the kubelet uses this runtime.
func (live *liveState) mayHaveSandbox(release *podip.Release) bool {
	if !live.runtimeVerified {
		return true
	}
	return slices.ContainsFunc(live.sandboxes, func(s podip.Sandbox) bool { return s.Pod.UID == release.Pod.UID })
}

// hasSandboxLossRelease reports whether p lost its sandbox according to one of the given releases, and still has no new
// sandbox. If so, p no longer owns the IP in its status.
func hasSandboxLossRelease(releases []*podip.Release, p *podip.Pod) bool {
	return slices.ContainsFunc(releases, func(r *podip.Release) bool { return r.Overrides(p) })
}

// matchesPolicyNamespace reports whether e's NetworkPolicy may be in the pod's namespace. A policy selects only pods in
// its own namespace. A match is not proof: policy "a-b-c" may be in namespace "a" or "a-b". The result is true if e has
// no policy.
func matchesPolicyNamespace(e *dataplane.Entry, pod podip.PodRef) bool {
	return e.Policy == "" || strings.HasPrefix(e.Policy, policyID(pod.Namespace, ""))
}

// policyID formats a NetworkPolicy name as in dataplane.Entry.Policy.
func policyID(namespace, name string) string { return namespace + "-" + name }
