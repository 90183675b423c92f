package scrub

import (
	"slices"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/writer"
)

// findHolders returns the pods whose status shows an IP of the entry, except pods that lost their sandbox. If the ready
// sandbox of some other pod has the IP, the statuses are outdated, and findHolders returns nil.
func findHolders(node *writer.Node, e *dataplane.Entry) (holders []*podip.Pod) {
	for i := range node.Pods {
		pod := &node.Pods[i]
		if e.AnyIP(pod.HasIP) && !pod.HasLostSandbox() {
			holders = append(holders, pod)
		}
	}

	for i := range node.Sandboxes {
		sandbox := &node.Sandboxes[i]
		if sandbox.Ready && e.AnyIP(sandbox.HasIP) && !slices.ContainsFunc(holders, sandbox.BelongsTo) {
			return nil
		}
	}
	return holders
}
