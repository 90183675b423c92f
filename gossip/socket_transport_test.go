package gossip

import (
	"errors"
	"net"
	"testing"

	"github.com/hashicorp/memberlist"

	"github.com/unstale/unstale/test/framework"
)

// TestSockets verifies that members join and call each other over real TCP, and ping each other over real UDP.
func TestSockets(t *testing.T) {
	f := newSocketFixture(t)
	a := f.start(f.newConfig("a"), handleTestMethod)
	b := f.start(f.newConfig("b"), handleTestMethod)
	waitForMembers(t, "a b", a, b)
	checkCalls(t, []*testMember{a, b})

	f.block("tcp")
	eventually(t, func() (bool, string) { return a.Ping(t.Context(), "b"), "b does not respond over UDP" })
}

// TestSocketTransportShutdown verifies that Shutdown closes outbound connections, and prevents new ones.
func TestSocketTransportShutdown(t *testing.T) {
	peer, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer peer.Close()
	sockets, err := NewSocketTransport(&memberlist.Config{BindAddr: "127.0.0.1"})
	if err != nil {
		t.Fatal(err)
	}
	conn, err := sockets.DialTimeout(peer.Addr().String(), framework.Timeout)
	if err != nil {
		t.Fatal(err)
	}

	checkError(t, sockets.Shutdown(), "")
	if _, err := conn.Write([]byte{0}); !errors.Is(err, net.ErrClosed) {
		t.Errorf("write after Shutdown: got %v, want ErrClosed", err)
	}
	if _, err := sockets.DialTimeout(peer.Addr().String(), framework.Timeout); !errors.Is(err, ErrNotRunning) {
		t.Errorf("dial after Shutdown: got %v, want ErrNotRunning", err)
	}
}
