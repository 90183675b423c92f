package npm

import (
	"net/netip"
	"slices"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/writer"
)

// holders maps each IP to the pods that use it.
type holders map[netip.Addr][]*podip.Pod

// holdersByIP returns the holders according to the pods' status, except for pods that lost their sandbox. Annotations are
// ignored because any pod can forge them.
func holdersByIP(pods []podip.Pod) holders {
	byIP := holders{}
	for i := range pods {
		pod := &pods[i]
		for _, ip := range pod.IPs {
			// HasIP is false for host-network and finished pods, even though their status lists the IP.
			if pod.HasIP(ip) && !pod.HasLostSandbox() {
				byIP[ip] = append(byIP[ip], pod)
			}
		}
	}
	return byIP
}

func (h holders) findMember(t *Tombstone, cache *membershipCache) *podip.Pod {
	entry := t.Entry()
	for _, pod := range h[t.IP] {
		if cache.belongs(pod.Identity, &entry) {
			return pod
		}
	}
	return nil
}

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
