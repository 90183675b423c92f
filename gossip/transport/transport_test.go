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

// connect opens a stream from the IP with the given index, and blocks until it is accepted.
func (l fakeListener) connect(host int) net.Conn {
	client, server := net.Pipe()
	l.streams <- addressedConn{server, &net.TCPAddr{IP: net.IPv4(10, 0, byte(host>>8), byte(host)), Port: 1}}
	return client
}

type addressedConn struct {
	net.Conn
	remote net.Addr
}

func (c addressedConn) RemoteAddr() net.Addr { return c.remote }

// No stream is evicted if thousands of hosts connect at once and send their requests shortly afterwards. This happens
// during a mass shutdown, when all agents call the same owner.
func TestBurstFromManyHostsIsNotEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const hosts = 3000
		listener := fakeListener{streams: make(chan net.Conn)}
		c := NewCipher("cluster", nil)
		server := New(listener, c, func(net.Addr, error) {})
		defer server.Shutdown()
		for host := range hosts {
			go func() {
				conn := listener.connect(host)
				defer conn.Close()
				time.Sleep(10 * time.Millisecond)
				_, _ = conn.Write(encodeFrame(c.Seal(KindStream, pingMessage)))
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

// An attacker with one idle stream on each of many IPs delays a member by less than a read timeout.
func TestIdleStreamsFromManyHostsAreEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const backlog = 4096 // Linux's default net.core.somaxconn
		listener := fakeListener{streams: make(chan net.Conn)}
		c := NewCipher("cluster", nil)
		server := New(listener, c, func(net.Addr, error) {})
		defer server.Shutdown()
		start := time.Now()
		for host := range backlog {
			listener.connect(host)
		}
		if _, err := listener.connect(backlog).Write(encodeFrame(c.Seal(KindStream, pingMessage))); err != nil {
			t.Fatal(err)
		}
		(<-server.StreamCh()).Close()
		if delay := time.Since(start); delay >= readTimeout {
			t.Errorf("the request was delayed by %v of fake time, want less than %v", delay, readTimeout)
		}
	})
}
