package scrub

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/writer"
)

// findLocalClaim returns a possible owner of e on this node, or nil. In order of precedence, it checks host interfaces,
// pod statuses, the runtime's sandboxes, the host's SandboxIPs, HNS endpoints and pod annotations. It ignores the status and
// annotations of a pod that lost its sandbox according to one of the given releases, because both may still list the old IP.
func (live *liveState) findLocalClaim(strategy writer.Strategy, e *dataplane.Entry, releases []*podip.Release) *Claim {
	if name, ok := live.network.IPs[e.IP]; ok {
		return &Claim{Reason: verdict.IPInUse, Owner: "host interface " + name, Host: true}
	}
	for _, ip := range e.OtherIPs {
		if name, ok := live.network.IPs[ip]; ok {
			return &Claim{Reason: verdict.IPInUse, Owner: "host interface " + name, Host: true}
		}
	}

	var statusClaim, annotationClaim *Claim
	for i := range live.pods {
		pod := &live.pods[i]
		hasIP := e.AnyIP(pod.HasIP)
		isAnnotated := e.AnyIP(func(ip netip.Addr) bool { return pod.HasAnnotatedIP(ip, live.at) })
		// The watch has not yet delivered the status that cancels the release.
		isBack := pod.SandboxReady && len(pod.IPs) == 0 && !pod.IsTerminal() && releasedBy(releases, pod.PodRef)
		mayUseIP := hasIP || isAnnotated || isBack
		if !mayUseIP || hasSandboxLossRelease(releases, pod) || !live.mayOwn(strategy, pod.PodRef, e) {
			continue
		}

		switch {
		case isBack:
			return &Claim{Reason: verdict.SandboxExists, Owner: "the ready sandbox of pod " + pod.String()}
		case hasIP:
			statusClaim = olderClaim(statusClaim, &Claim{Reason: verdict.IPInUse, Owner: "pod " + pod.String(), Started: pod.Started})
		case annotationClaim == nil:
			annotationClaim = &Claim{Reason: verdict.IPInAnnotation, Owner: "according to an annotation, pod " + pod.String()}
		}
	}
	if statusClaim != nil {
		return statusClaim
	}

	for i := range live.sandboxes {
		sandbox := &live.sandboxes[i]
		if !e.AnyIP(sandbox.HasIP) || !live.mayOwn(strategy, sandbox.Pod, e) {
			continue
		}
		owner := "a sandbox of pod " + sandbox.Pod.String()
		if !sandbox.Ready {
			owner += " (stopped, but a container may still run in it)"
		}
		return &Claim{Reason: verdict.SandboxExists, Owner: owner}
	}
	// The runtime lists a new sandbox only after the CNI plugins have written its entries, but the kernel shows its IP before that.
	if link := live.network.SandboxIPs[e.IP]; link != "" {
		return &Claim{Reason: verdict.SandboxExists, Owner: "a sandbox behind interface " + link}
	}
	if e.Endpoint != "" {
		return &Claim{Reason: verdict.SandboxExists, Owner: "a sandbox attached to HNS endpoint " + e.Endpoint}
	}
	return annotationClaim
}

// mayOwn returns false only if the strategy, which may be nil, knows that e is not meant for the pod.
func (live *liveState) mayOwn(strategy writer.Strategy, pod podip.PodRef, e *dataplane.Entry) bool {
	if strategy == nil {
		return true
	}
	answers, queried := live.answers[strategy]
	excluded := queried && answers.Excludes(pod, *e)
	return strategy.MayOwn(pod, *e) && !excluded
}

// verifyRuntime checks that the kubelet uses the configured container runtime, because the wrong one would make every IP
// look unused. It returns false without an error if no pod is running, so that there is nothing to compare.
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

func releasedBy(releases []*podip.Release, pod podip.PodRef) bool {
	return slices.ContainsFunc(releases, func(r *podip.Release) bool { return r.Pod.UID == pod.UID })
}

func hasSandboxLossRelease(releases []*podip.Release, p *podip.Pod) bool {
	return slices.ContainsFunc(releases, func(r *podip.Release) bool { return r.Overrides(p) })
}
