package transport

import (
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/unstale/unstale/internal/deadline"
)

const (
	// UDP counts as blocked once maxUnanswered packets have been sent without any arriving. Only one packet per
	// answerTime counts, because a member of a healthy cluster can send 15 packets between two probes, and gossip gets no
	// answer. answerTime is memberlist's timeout for a probe.
	maxUnanswered = 10
	answerTime    = 500 * time.Millisecond
	// maxPacketStreams limits the packets that are being sent over TCP. A packet for a dead host holds its slot for
	// readTimeout, so there is room even if all gossip goes to dead hosts.
	maxPacketStreams = 128
)

// udpMonitor decides whether UDP is blocked. It is safe for concurrent use.
type udpMonitor struct {
	onChange func(blocked bool)

	mu          sync.Mutex
	unanswered  int       // guarded by mu
	lastCounted time.Time // guarded by mu
}

// sent records an outbound packet, and reports whether UDP is blocked.
func (m *udpMonitor) sent(now time.Time) (blocked bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.unanswered < maxUnanswered && now.Sub(m.lastCounted) >= answerTime {
		m.unanswered++
		m.lastCounted = now
		if m.unanswered == maxUnanswered {
			m.onChange(true)
		}
	}
	return m.unanswered == maxUnanswered
}

// received records that a valid packet has arrived over UDP.
func (m *udpMonitor) received() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.unanswered == maxUnanswered {
		m.onChange(false)
	}
	m.unanswered = 0
}

// sendOverTCP sends an encrypted packet in the background, on a stream of its own. As with UDP, the packet may be lost
// without notice. It is dropped if all slots are taken, which is always the case after Shutdown.
func (t *Transport) sendOverTCP(sealed []byte, address memberlist.Address) {
	select {
	case t.packetStreams <- struct{}{}:
	default:
		return
	}
	go func() {
		defer func() { <-t.packetStreams }()
		timeout := deadline.Of(readTimeout)
		conn, err := t.NodeAwareTransport.DialAddressTimeout(address, timeout)
		if err != nil {
			return
		}
		defer conn.Close()
		if conn.SetDeadline(time.Now().Add(timeout)) == nil {
			_, _ = conn.Write(encodeFrame(sealed))
		}
	}()
}
