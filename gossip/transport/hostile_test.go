package transport_test

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/network"

	"github.com/unstale/unstale/gossip/transport"
)

const testTimeout = 90 * time.Second

// A stranger has a member's key and sends what it likes.
type stranger struct {
	*transport.Transport
	member *gossip.Cluster
}

// meet starts a member, and a stranger beside it.
func meet(t testing.TB) stranger {
	var fakeNet network.Network
	member, err := gossip.New(gossip.Config{
		Name: "a", Label: "cluster", Role: gossip.Agent, BindAddress: "10.0.0.1", Port: 7947, Insecure: true, Transport: fakeNet.Transport,
	})
	if err != nil {
		t.Fatal(err)
	}
	go member.Run(t.Context())
	t.Cleanup(member.Close)
	<-member.Ready()
	inner, err := fakeNet.Transport(&memberlist.Config{Name: "stranger", AdvertiseAddr: "10.0.0.2", AdvertisePort: 7947})
	if err != nil {
		t.Fatal(err)
	}
	s := stranger{transport.New(inner, transport.NewCipher("cluster", nil), func(from net.Addr, why error) {
		panic(fmt.Sprintf("the member at %v answers what cannot be read: %v", from, why))
	}), member}
	t.Cleanup(func() { s.Shutdown() })
	return s
}

// pings waits until the member answers.
func (s stranger) pings(t testing.TB) {
	t.Helper()
	over := time.After(testTimeout)
	for {
		if _, err := s.WriteTo(transport.PingMessage, "10.0.0.1:7947"); err != nil {
			t.Fatal(err)
		}
		select {
		case <-s.PacketCh():
			return
		case <-time.After(time.Second): // the member had too many waiting
		case <-over:
			t.Fatal("the member does not answer")
		}
	}
}

// streams sends a text as a stream, and takes what the member says.
func (s stranger) streams(t testing.TB, text []byte) {
	t.Helper()
	conn, err := s.DialTimeout("10.0.0.1:7947", testTimeout)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := conn.Write(text); err == nil {
		_, _ = conn.Read(make([]byte, 1))
	}
}

// Nothing that somebody with a key sends ends a member.
func FuzzPacket(f *testing.F) {
	for _, seed := range transport.FuzzSeeds {
		f.Add(seed)
	}
	s := meet(f)
	f.Fuzz(func(t *testing.T, text []byte) {
		if _, err := s.WriteTo(text, "10.0.0.1:7947"); err != nil {
			t.Fatal(err)
		}
		s.pings(t)
	})
}

func FuzzStream(f *testing.F) {
	for _, seed := range transport.FuzzSeeds {
		f.Add(seed)
	}
	s := meet(f)
	f.Fuzz(func(t *testing.T, text []byte) {
		s.streams(t, text)
		s.pings(t)
	})
}

// Members that nobody can be are refused, so that one who has a key cannot keep all others from exchanging what they
// know, nor fill their memory.
func TestImpossibleMembers(t *testing.T) {
	s := meet(t)
	alive := func(name string, versions ...byte) []byte {
		return transport.EncodeMessage(transport.AliveMsg, map[string]any{"Incarnation": 1, "Node": name, "Addr": []byte{10, 0, 0, 3}, "Port": 1,
			"Vsn": versions})
	}
	for _, message := range [][]byte{
		alive("Not_a_node", 1, 5, 2, 0, 0, 0), alive("a"+strings.Repeat(".a", 17), 1, 5, 2, 0, 0, 0),
		alive("newer", 5, 5, 5, 0, 0, 0), alive("good", 1, 5, 2, 0, 0, 0),
	} {
		if _, err := s.WriteTo(message, "10.0.0.1:7947"); err != nil {
			t.Fatal(err)
		}
	}
	err := wait.PollUntilContextTimeout(t.Context(), 5*time.Millisecond, testTimeout, true, func(context.Context) (bool, error) {
		_, ok := s.member.Member("good")
		return ok, nil
	})
	if err != nil {
		t.Fatalf("the valid member was not admitted: %v", err)
	}
	s.pings(t)
	if got := len(s.member.Members()) + len(s.member.Departures()); got != 2 {
		t.Errorf("%d members, want 2", got)
	}
}
