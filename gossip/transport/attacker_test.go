package transport_test

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/gossip/transport"
	"github.com/unstale/unstale/test/framework/memnet"
)

// memberAddress is where the attacked member listens.
const memberAddress = "10.0.0.1:7947"

// attacker holds the cluster's key and sends arbitrary messages to a member.
type attacker struct {
	*transport.Transport
	cipher *transport.Cipher
	member *gossip.Cluster
}

// startMember runs a member until the test ends. It returns once the member has tried to join the one at memberAddress.
func startMember(t *testing.T, network *memnet.Network, name, ip string) *gossip.Cluster {
	member, err := gossip.New(gossip.Config{
		Name:        name,
		Label:       "cluster",
		Role:        gossip.RoleAgent,
		BindAddress: ip,
		Port:        7947,
		Insecure:    true,
		Peers:       func(context.Context) ([]string, error) { return []string{memberAddress}, nil },
		Transport:   network.Transport,
	})
	if err != nil {
		t.Fatal(err)
	}
	go member.Run(context.Background())
	t.Cleanup(member.Close)
	<-member.Ready()
	return member
}

// newAttacker starts a member and an attacker on an in-memory network, until the test ends. It must be called in a
// synctest bubble. An invalid response from the member fails the test.
func newAttacker(t *testing.T) attacker {
	t.Cleanup(func() { time.Sleep(time.Minute) }) // memberlist's probes and streams outlive Shutdown until they time out
	var network memnet.Network
	member := startMember(t, &network, "a", "10.0.0.1")

	inner, err := network.Transport(&memberlist.Config{Name: "attacker", AdvertiseAddr: "10.0.0.2", AdvertisePort: 7947})
	if err != nil {
		t.Fatal(err)
	}
	cipher := transport.NewCipher("cluster", nil) // in insecure mode, the key is derived from the label
	onReject := func(from net.Addr, err error) {
		t.Errorf("the member at %v sent an invalid response: %v", from, err)
	}
	a := attacker{Transport: transport.New(inner, cipher, onReject, func(bool) {}), cipher: cipher, member: member}
	t.Cleanup(func() { a.Shutdown() })
	return a
}

// waitForAck lets the member process what it has received, and verifies that it still responds to a ping.
func (a attacker) waitForAck(t *testing.T) {
	t.Helper()
	synctest.Wait()
	if _, err := a.WriteTo(transport.PingMessage, memberAddress); err != nil {
		t.Fatal(err)
	}
	select {
	case <-a.PacketCh():
	case <-time.After(time.Second):
		t.Fatal("the member does not respond")
	}
}

// sendStream sends data on a new stream, and waits for a response or EOF.
func (a attacker) sendStream(t *testing.T, data []byte) {
	t.Helper()
	conn, err := a.DialTimeout(memberAddress, time.Second)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := conn.Write(data); err == nil {
		_, _ = conn.Read(make([]byte, 1))
	}
}

// sendPacketOverTCP sends data as a member does while UDP is blocked.
func (a attacker) sendPacketOverTCP(t *testing.T, data []byte) {
	t.Helper()
	conn, err := a.NodeAwareTransport.DialTimeout(memberAddress, time.Second)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_, _ = conn.Write(transport.EncodeFrame(a.cipher.Seal(transport.KindPacket, data))) // the member may reject it early
}

// FuzzPacket verifies that a member still responds to pings after any packet from a holder of the key, over UDP or TCP.
func FuzzPacket(f *testing.F) {
	for _, seed := range transport.FuzzSeeds {
		f.Add(seed, false)
		f.Add(seed, true)
	}
	f.Fuzz(func(t *testing.T, data []byte, overTCP bool) {
		synctest.Test(t, func(t *testing.T) {
			a := newAttacker(t)
			if overTCP {
				a.sendPacketOverTCP(t, data)
			} else if _, err := a.WriteTo(data, memberAddress); err != nil {
				t.Fatal(err)
			}
			a.waitForAck(t)
		})
	})
}

// FuzzStream verifies that a member still responds to pings after any stream message from a holder of the key.
func FuzzStream(f *testing.F) {
	for _, seed := range transport.FuzzSeeds {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		synctest.Test(t, func(t *testing.T) {
			a := newAttacker(t)
			a.sendStream(t, data)
			a.waitForAck(t)
		})
	})
}

// TestInvalidMembers verifies that members with an invalid name or protocol version are rejected. They could break
// push/pull or exhaust memory.
func TestInvalidMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAttacker(t)
		announce := func(name string, versions []byte) {
			t.Helper()
			message := transport.EncodeMessage(transport.AliveMsg, map[string]any{
				"Incarnation": 1,
				"Node":        name,
				"Addr":        []byte{10, 0, 0, 3}, // any unused address
				"Port":        1,
				"Vsn":         versions,
			})
			if _, err := a.WriteTo(message, memberAddress); err != nil {
				t.Fatal(err)
			}
		}
		// The minimum, maximum and current version of memberlist's protocol, followed by those of the delegate.
		compatibleVersions := []byte{1, 5, 2, 0, 0, 0}
		newerVersions := []byte{5, 5, 5, 0, 0, 0}

		// Announce three invalid members and then a valid one.
		announce("Not_a_node", compatibleVersions)
		announce("a"+strings.Repeat(".a", 17), compatibleVersions) // the limit is 16 dots
		announce("newer", newerVersions)
		announce("good", compatibleVersions)
		a.waitForAck(t)
		if _, ok := a.member.Member("good"); !ok {
			t.Error("the valid member was not admitted")
		}

		// Only the local member and the valid one are known.
		if got := len(a.member.Members()) + len(a.member.Departures()); got != 2 {
			t.Errorf("got %d live or departed members, want 2", got)
		}
	})
}

// TestReplayedPushPull replays one recorded push/pull on 1,500 connections that never read the response. A member's requests
// must get through meanwhile, and a new member must be able to join once the attacker opens no more connections.
func TestReplayedPushPull(t *testing.T) {
	const connections, duration = 1500, 5 * time.Second
	for name, test := range map[string]struct {
		members int // in the push/pull; these take 62 bytes each, and real ones about 150
		hosts   int
		spread  time.Duration // the time over which the connections are opened
	}{
		"small":                          {members: 1, hosts: 1},
		"small, from many hosts":         {members: 1, hosts: connections},
		"150 KB, from many hosts":        {members: 2500, hosts: connections},
		"150 KB, paced":                  {members: 2500, hosts: 1, spread: duration},
		"150 KB, paced, from many hosts": {members: 2500, hosts: connections, spread: duration},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				t.Cleanup(func() { time.Sleep(time.Minute) }) // memberlist's probes and streams outlive Shutdown until they time out
				var network memnet.Network
				startMember(t, &network, "a", "10.0.0.1")
				requester := startMember(t, &network, "requester", "10.0.0.2")

				pushPull := transport.EncodeMessage(transport.PushPullMsg, map[string]any{"Nodes": test.members})
				pushPull = append(pushPull, bytes.Repeat(transport.MemberState, test.members)...)
				recording := transport.EncodeFrame(transport.NewCipher("cluster", nil).Seal(transport.KindStream, pushPull))
				for h := range test.hosts {
					host, err := network.Transport(&memberlist.Config{AdvertiseAddr: fmt.Sprintf("10.1.%d.%d", h/256, h%256), AdvertisePort: 1})
					if err != nil {
						t.Fatal(err)
					}
					defer host.Shutdown()
					for i := h; i < connections; i += test.hosts {
						time.AfterFunc(test.spread*time.Duration(i)/connections, func() {
							if conn, err := host.DialTimeout(memberAddress, time.Second); err == nil {
								_, _ = conn.Write(recording) // fails if the member evicts the stream
							}
						})
					}
				}

				for start := time.Now(); time.Since(start) < duration; {
					time.Sleep(100 * time.Millisecond)
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					if err := requester.Call(ctx, "a", "ping", ""); err != nil {
						t.Errorf("after %s: %v", time.Since(start), err)
					}
					cancel()
				}

				time.Sleep(5 * time.Second)
				if _, ok := startMember(t, &network, "new", "10.0.0.3").Member("a"); !ok {
					t.Error("a new member could not join")
				}
			})
		})
	}
}
