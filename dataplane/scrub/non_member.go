package scrub

import (
	"slices"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
)

// amendForNonMember removes an ACL or a set member that cannot belong to the pod that now has its IP. Such an entry is stale
// although the IP is in use.
func amendForNonMember(e *Evidence, decision verdict.Decision) verdict.Decision {
	if e.NonMember == "" {
		return decision
	}
	return verdict.Remove.Because(verdict.NotMember,
		"pod "+e.NonMember+" now holds the IP and is not selected by the entry's set or policy")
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
		if sandbox.Ready && e.AnyIP(sandbox.HasIP) && !slices.ContainsFunc(holders, sandbox.BelongsTo) {
			return nil
		}
	}
	return holders
}
