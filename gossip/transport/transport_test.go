package transport

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
)

// fakeListener is a transport that only delivers inbound streams.
type fakeListener struct {
	memberlist.NodeAwareTransport
	streams chan net.Conn
}

func (l fakeListener) PacketCh() <-chan *memberlist.Packet { return nil }
func (l fakeListener) StreamCh() <-chan net.Conn           { return l.streams }
func (l fakeListener) Shutdown() error                     { return nil }

// connect opens a stream to the listener, and returns the client's end. Each host number maps to a distinct source IP.
// connect blocks until the stream is accepted.
func (l fakeListener) connect(host int) net.Conn {
	client, server := net.Pipe()
	ip := net.IPv4(10, 0, byte(host>>8), byte(host))
	l.streams <- addressedConn{Conn: server, remote: &net.TCPAddr{IP: ip, Port: 1}}
	return client
}

// addressedConn overrides the remote address of a connection, which is the same for every net.Pipe.
type addressedConn struct {
	net.Conn
	remote net.Addr
}

func (c addressedConn) RemoteAddr() net.Addr { return c.remote }

// TestBurstFromManyHostsIsNotEvicted verifies that every request arrives if thousands of hosts connect at once and send
// their requests shortly afterward. This happens during a mass shutdown, when all agents call the same owner.
func TestBurstFromManyHostsIsNotEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const hosts = 3000 // about three times the streams that fit in maxInboundBytes
		listener := fakeListener{streams: make(chan net.Conn)}
		cipher := NewCipher("cluster", nil)
		server := New(listener, cipher, func(net.Addr, error) {}, nil)
		defer server.Shutdown()

		for host := range hosts {
			go func() {
				conn := listener.connect(host)
				defer conn.Close()
				time.Sleep(10 * time.Millisecond) // fake time, during which the stream is unauthenticated
				request := encodeFrame(cipher.Seal(KindStream, pingMessage))
				_, _ = conn.Write(request) // a failure shows up as a missing request
			}()
		}

		for received := range hosts {
			select {
			case conn := <-server.StreamCh():
				conn.Close()
			case <-time.After(time.Minute):
				t.Fatalf("received %d of %d requests", received, hosts)
			}
		}
	})
}

// TestIdleStreamsFromManyHostsAreEvicted verifies that the transport evicts idle streams before they time out. An
// attacker opens one idle stream from each of many IPs. A member's request must still arrive in less than readTimeout.
func TestIdleStreamsFromManyHostsAreEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const backlog = 4096 // Linux's default net.core.somaxconn
		listener := fakeListener{streams: make(chan net.Conn)}
		cipher := NewCipher("cluster", nil)
		server := New(listener, cipher, func(net.Addr, error) {}, nil)
		defer server.Shutdown()

		// The attacker opens a full listen backlog of idle streams.
		start := time.Now()
		for host := range backlog {
			listener.connect(host)
		}

		// A member connects after them from another IP, and sends a request.
		const memberHost = backlog
		memberConn := listener.connect(memberHost)
		request := encodeFrame(cipher.Seal(KindStream, pingMessage))
		if _, err := memberConn.Write(request); err != nil {
			t.Fatal(err)
		}
		received := <-server.StreamCh()
		received.Close()

		if delay := time.Since(start); delay >= readTimeout {
			t.Errorf("the request was delayed by %v of fake time, want less than %v", delay, readTimeout)
		}
	})
}

// TestBurstOfJoinsIsServed verifies that the limits on push/pulls let 1,000 members join the same peer at once, although each
// of them keeps its slot for 10 ms.
func TestBurstOfJoinsIsServed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const hosts = 1000
		listener := fakeListener{streams: make(chan net.Conn)}
		cipher := NewCipher("cluster", nil)
		server := New(listener, cipher, func(net.Addr, error) {}, nil)
		defer server.Shutdown()

		join := append(encodeMessage(pushPullMsg, map[string]any{"Nodes": 1, "Join": true}), memberState...)
		for host := range hosts {
			go func() {
				_, _ = listener.connect(host).Write(encodeFrame(cipher.Seal(KindStream, join))) // a failure shows up as a missing join
			}()
		}

		for served := range hosts {
			select {
			case conn := <-server.StreamCh():
				time.AfterFunc(10*time.Millisecond, func() { conn.Close() })
			case <-time.After(time.Minute):
				t.Fatalf("served %d of %d joins", served, hosts)
			}
		}
	})
}

// TestWaitingPushPullsStayWithinBudget verifies that the transport lets go of the push/pulls that it has evicted.
func TestWaitingPushPullsStayWithinBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const capacity = maxInboundBytes / streamCost
		listener := fakeListener{streams: make(chan net.Conn)}
		cipher := NewCipher("cluster", nil)
		server := New(listener, cipher, func(net.Addr, error) {}, nil)
		defer server.Shutdown()

		recording := encodeFrame(cipher.Seal(KindStream, encodeMessage(pushPullMsg, map[string]any{"Nodes": 0})))
		for range capacity + 100 {
			if _, err := listener.connect(0).Write(recording); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}

		for range capacity {
			(<-server.StreamCh()).Close()
		}
		select {
		case <-server.StreamCh():
			t.Errorf("the transport kept more than %d streams", capacity)
		case <-time.After(time.Minute):
		}
	})
}
