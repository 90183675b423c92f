package scrub

import (
	"slices"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
)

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
