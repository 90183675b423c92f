package transport

import (
	"net"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/unstale/unstale/test/framework"
)

// firewalledHost is a transport whose firewall rejects outbound packets, and lets dials time out.
type firewalledHost struct {
	fakeListener
	packets  chan *memberlist.Packet
	shutdown chan struct{}
	dialing  atomic.Int64
}

func (h *firewalledHost) PacketCh() <-chan *memberlist.Packet { return h.packets }

func (h *firewalledHost) WriteToAddress([]byte, memberlist.Address) (time.Time, error) {
	return time.Now(), syscall.EPERM
}

func (h *firewalledHost) DialAddressTimeout(_ memberlist.Address, timeout time.Duration) (net.Conn, error) {
	h.dialing.Add(1)
	defer h.dialing.Add(-1)
	select {
	case <-time.After(timeout):
	case <-h.shutdown:
		time.Sleep(time.Millisecond) // Transport.Shutdown has to wait for this
	}
	return nil, os.ErrDeadlineExceeded
}

func (h *firewalledHost) Shutdown() error {
	close(h.shutdown)
	return nil
}

// startFallback returns a Transport that has just found UDP to be blocked, and the changes that it reports.
func startFallback(t *testing.T) (*Transport, *firewalledHost, chan bool) {
	host := &firewalledHost{
		fakeListener: fakeListener{streams: make(chan net.Conn)},
		packets:      make(chan *memberlist.Packet),
		shutdown:     make(chan struct{}),
	}
	changes := make(chan bool, 100)
	sender := New(host, NewCipher("cluster", nil), func(net.Addr, error) {}, func(blocked bool) { changes <- blocked })
	t.Cleanup(func() { sender.Shutdown() })
	for range maxUnanswered {
		time.Sleep(time.Second)
		_, _ = sender.WriteTo(pingMessage, "10.0.0.1:7947")
	}
	framework.Equal(t, <-changes, true)
	return sender, host, changes
}

// TestFallbackLimitsDials sends a flood of packets to a dead host, as an attacker can cause with pings that name it as
// their source.
func TestFallbackLimitsDials(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sender, host, changes := startFallback(t)
		flood := func() (dialing int64) {
			start := time.Now()
			for range 10 * maxPacketStreams {
				_, err := sender.WriteTo(pingMessage, "10.0.0.1:7947")
				framework.Equal(t, err, nil) // memberlist would not wait for the answer after an error
			}
			framework.Equal(t, time.Since(start), 0)
			synctest.Wait()
			return host.dialing.Load()
		}
		framework.Equal(t, flood(), maxPacketStreams)

		// The excess packets were dropped and not queued, and failed dials free their slots.
		time.Sleep(readTimeout + time.Millisecond)
		framework.Equal(t, host.dialing.Load(), 0)
		framework.Equal(t, flood(), maxPacketStreams)
		framework.Equal(t, len(changes), 0)

		start := time.Now()
		framework.Equal(t, sender.Shutdown(), nil)
		framework.Equal(t, host.dialing.Load(), 0)
		framework.Equal(t, time.Since(start) < readTimeout, true)
		framework.Equal(t, flood(), 0)
	})
}

// TestOnlyValidUDPEndsFallback verifies that neither a port scan nor a packet over TCP counts as a sign that UDP works.
func TestOnlyValidUDPEndsFallback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		receiver, host, changes := startFallback(t)
		valid := receiver.cipher.Seal(KindPacket, pingMessage)

		host.packets <- &memberlist.Packet{Buf: []byte("scan")}
		_, _ = host.connect(1).Write(encodeFrame(valid))
		<-receiver.PacketCh()
		framework.Equal(t, len(changes), 0)

		for range 2 {
			host.packets <- &memberlist.Packet{Buf: valid}
			<-receiver.PacketCh()
		}
		framework.Equal(t, <-changes, false)
		framework.Equal(t, len(changes), 0)
	})
}

// TestPacketsOverTCPAreChecked verifies that a stream admits no packet that would be rejected over UDP.
func TestPacketsOverTCPAreChecked(t *testing.T) {
	cipher := NewCipher("cluster", nil)
	field := make([]byte, maxFieldSize)
	large := encodeMessage(ackMsg, map[string]any{"a": field, "b": field})
	for name, test := range map[string]struct {
		sealed []byte
		valid  bool
	}{
		"ping":          {sealed: cipher.Seal(KindPacket, pingMessage), valid: true},
		"large":         {sealed: cipher.Seal(KindPacket, large), valid: true},
		"too large":     {sealed: cipher.Seal(KindPacket, encodeCompound(large, large))},
		"compressed":    {sealed: cipher.Seal(KindPacket, compressedMessage)},
		"user message":  {sealed: cipher.Seal(KindPacket, encodeMessage(userMsg, nil))},
		"wrong key":     {sealed: NewCipher("cluster", [][]byte{make([]byte, 32)}).Seal(KindPacket, pingMessage)},
		"other cluster": {sealed: NewCipher("other", nil).Seal(KindPacket, pingMessage)},
		"not encrypted": {sealed: append([]byte{KindPacket}, pingMessage...)},
		"empty":         {},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				listener := fakeListener{streams: make(chan net.Conn)}
				rejected := make(chan error, 1)
				server := New(listener, cipher, func(_ net.Addr, err error) { rejected <- err }, nil)
				defer server.Shutdown()

				conn := listener.connect(1)
				_, _ = conn.Write(encodeFrame(test.sealed))
				defer conn.Close()
				select {
				case <-server.PacketCh():
					framework.Equal(t, true, test.valid)
				case <-rejected:
					framework.Equal(t, false, test.valid)
				}
			})
		})
	}
}

// TestPacketFloodOverTCPStaysWithinBudget replays a packet on thousands of streams while memberlist is too busy to take any.
// The transport must stop accepting streams, and deliver all packets later.
func TestPacketFloodOverTCPStaysWithinBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const budget = maxInboundBytes / streamCost
		listener := fakeListener{streams: make(chan net.Conn)}
		cipher := NewCipher("cluster", nil)
		server := New(listener, cipher, func(net.Addr, error) {}, nil)
		defer server.Shutdown()

		frame := encodeFrame(cipher.Seal(KindPacket, pingMessage))
		var read atomic.Int64
		for host := range 2 * budget {
			go func() {
				conn := listener.connect(host)
				defer conn.Close()
				if _, err := conn.Write(frame); err == nil {
					read.Add(1)
				}
			}()
		}
		time.Sleep(time.Minute)
		framework.Equal(t, read.Load(), budget)

		for range 2 * budget {
			<-server.PacketCh()
		}
	})
}
