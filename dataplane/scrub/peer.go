package scrub

import (
	"time"

	"github.com/unstale/unstale/api/verdict"
)

// peerWindow is how long after a release the entries in which the IP is the peer may be removed. They would admit the IP's
// next pod, but they belong to live pods and have no timestamps, so only time shows that they are not that pod's own: by
// default, Amazon's VPC CNI does not reassign an IP for 30 seconds (IP_COOLDOWN_PERIOD in aws/amazon-vpc-cni-k8s).
const peerWindow = 30 * time.Second

// precheckPeer keeps an entry in which the IP is only the peer, if the entry may be meant for the IP's next pod.
func precheckPeer(e *Evidence) (verdict.Decision, bool) {
	switch {
	case e.Entry.Peer && !e.Now.Before(e.Release.HeldUntil.Add(peerWindow)):
		return verdict.Keep.Because(verdict.PeerOnly, "the IP is only the entry's peer, and may have been reassigned by now"), true
	case e.Entry.Peer && e.PeersRemovedAt.After(e.Release.HeldUntil):
		return verdict.Keep.Because(verdict.PeerOnly, "the IP is only the entry's peer, and such entries are removed only once"), true
	}
	return verdict.Decision{}, false
}
