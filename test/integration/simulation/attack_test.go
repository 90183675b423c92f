package simulation

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"

	"github.com/unstale/unstale/agent"
	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/gossip/transport"
	"github.com/unstale/unstale/test/framework"
)

// memberlist's message types.
const (
	aliveMsg = 4
	userMsg  = 8
)

// insecureCipher is the one that agents use without a key file.
var insecureCipher = transport.NewCipher("cluster", nil)

// configureGossip changes the gossip configuration of the agents that start afterward.
func (f *fixture) configureGossip(change func(*gossip.Config)) {
	f.setOptions = func(opts *agent.Options) {
		setDefaults := opts.Gossip
		opts.Gossip = func(cfg *gossip.Config) {
			setDefaults(cfg)
			change(cfg)
		}
	}
}

// tapFunc sees each frame that an agent sends on a stream that it has opened, and returns the frame to send instead.
type tapFunc func(from, toAddress string, frame []byte) []byte

// tap applies to the agents that start afterward. It calls intercept with mu held.
func (f *fixture) tap(intercept tapFunc) {
	f.configureGossip(func(cfg *gossip.Config) {
		cfg.Transport = func(m *memberlist.Config) (memberlist.NodeAwareTransport, error) {
			inner, err := f.network.Transport(m)
			return tappedTransport{NodeAwareTransport: inner, intercept: func(to string, frame []byte) []byte {
				f.mu.Lock()
				defer f.mu.Unlock()
				return intercept(m.Name, to, frame)
			}}, err
		}
	})
}

type tappedTransport struct {
	memberlist.NodeAwareTransport
	intercept func(toAddress string, frame []byte) []byte
}

func (t tappedTransport) DialAddressTimeout(to memberlist.Address, timeout time.Duration) (net.Conn, error) {
	conn, err := t.NodeAwareTransport.DialAddressTimeout(to, timeout)
	return tappedConn{Conn: conn, intercept: func(frame []byte) []byte { return t.intercept(to.Addr, frame) }}, err
}

type tappedConn struct {
	net.Conn
	intercept func(frame []byte) []byte
}

func (c tappedConn) Write(frame []byte) (int, error) { return c.Conn.Write(c.intercept(frame)) }

// attacker is a host on the network that runs no gossip of its own.
type attacker struct {
	*fixture
	host memberlist.NodeAwareTransport
}

func (f *fixture) newAttacker() attacker {
	f.lastIP = f.lastIP.Next()
	host, err := f.network.Transport(&memberlist.Config{Name: "attacker", AdvertiseAddr: f.lastIP.String(), AdvertisePort: gossipPort})
	if err != nil {
		f.Fatal(err)
	}
	return attacker{fixture: f, host: host}
}

func (f *fixture) gossipAddress(node string) string {
	return fmt.Sprint(f.endpoints[node].Addresses[0], ":", gossipPort)
}

// send writes a frame to a new stream, and reads the response, if there is one.
func (a attacker) send(node string, frame []byte) {
	address := a.gossipAddress(node)
	a.unlocked(func() {
		conn, err := a.host.DialTimeout(address, time.Second)
		if err != nil {
			a.Fatal(err)
		}
		defer conn.Close()
		if _, err := conn.Write(frame); err != nil {
			a.Fatal(err)
		}
		_, _ = conn.Read(make([]byte, transport.MaxStreamMessageSize))
	})
}

// forgeClear asks an agent to clear another one's key in the SweepReport. The payload is that of the request.
func (a attacker) forgeClear(to string, victim gossip.Member, payload string) {
	request := mustMarshal(map[string]any{
		"version": 1, "from": victim.Name, "incarnation": victim.Incarnation, "to": to, "method": "clear", "payload": payload,
	})
	message := append(encodeMessage(userMsg, map[string]any{"UserMsgLen": len(request)}), request...)
	a.send(to, encodeFrame(insecureCipher.Seal(transport.KindStream, message)))
}

// sentAt returns the payload of a request to clear a key in the SweepReport.
func sentAt(t time.Time) string { return string(mustMarshal(map[string]any{"time": t})) }

func encodeMessage(kind byte, fields map[string]any) []byte {
	var data []byte
	codec.NewEncoderBytes(&data, &codec.MsgpackHandle{}).MustEncode(fields)
	return append([]byte{kind}, data...)
}

func encodeFrame(sealed []byte) []byte {
	return append(binary.BigEndian.AppendUint32(nil, uint32(len(sealed))), sealed...)
}

// startObservedCluster is startCluster that also returns the agents as gossip members, which an attacker with the key can see.
func (f *fixture) startObservedCluster(n int) (nodes []string, members map[string]gossip.Member) {
	nodes = f.startCluster(n)
	observer := f.join("observer", nil)
	f.advance(5 * time.Second)
	members = map[string]gossip.Member{}
	for _, m := range observer.Members() {
		members[m.Name] = *m
	}
	f.unlocked(func() { _ = observer.Leave(time.Second) })
	f.advance(time.Minute)
	return nodes, members
}

func (f *fixture) hasKey(node string, want bool) condition {
	return func() error {
		_, got := f.report.Status.Nodes[node]
		return compare("the SweepReport has a key for "+node, got, want)
	}
}

// TestReplayedShutdownClearsNothing needs no key. The attacker records how an agent joins and stops. After the agent's restart,
// the attacker cuts it off until the other agents have forgotten it, and sends the recording again.
func TestReplayedShutdownClearsNothing(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.targetConfig = "clearOnStop: true"
		nodes := f.startCluster(2)
		recording := map[string][][]byte{} // by the recipient's address
		f.tap(func(_, to string, frame []byte) []byte {
			recording[to] = append(recording[to], bytes.Clone(frame))
			return frame
		})
		f.start(0, "victim") // too young to own anything
		f.eventually(time.Minute, f.listsAgents())
		f.stopCleanly("victim")
		f.expect(f.hasNoEntries("victim"))

		f.setOptions = nil
		f.start(0, "victim")
		f.eventually(time.Minute, f.listsAgents())
		f.network.Partition("victim")
		f.advance(2 * time.Minute)
		f.expect(func() error { return compare("missing", f.report.Status.Nodes["victim"].Missing, true) })

		a := f.newAttacker()
		for _, node := range nodes {
			for _, frame := range recording[f.gossipAddress(node)] {
				a.send(node, frame)
			}
		}
		// The agents take the old process for a member again, so only the time of its requests gives them away.
		f.eventually(5*time.Second, f.hasEntries("victim"), f.hasKey("victim", true), func() error {
			return compare("missing", f.report.Status.Nodes["victim"].Missing, false)
		})
		f.consistently(time.Minute, f.hasEntries("victim"), f.hasKey("victim", true))
	})
}

// TestOnlyRecentRequestsAreServed verifies the limit of 30 seconds in both directions.
func TestOnlyRecentRequestsAreServed(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes, members := f.startObservedCluster(2)
		ranked := gossip.Rank(nodes, election.ReportKey, len(nodes))
		owner, victim := ranked[0], ranked[1]
		a := f.newAttacker()

		for _, payload := range []string{"{}", sentAt(time.Now().Add(-31 * time.Second)), sentAt(time.Now().Add(31 * time.Second))} {
			a.forgeClear(owner, members[victim], payload)
		}
		f.consistently(time.Minute, f.listsAgents())

		for _, offset := range []time.Duration{-29 * time.Second, 29 * time.Second} {
			a.forgeClear(owner, members[victim], sentAt(time.Now().Add(offset)))
			f.eventually(time.Second, f.hasKey(victim, false))
			f.eventually(22*time.Second, f.listsAgents())
		}
	})
}

// TestForgedClearHeals removes the keys of running agents from the SweepReport. The owner of the report asks them within two
// syncs if it has served the request, and otherwise when it next reads the report.
func TestForgedClearHeals(t *testing.T) {
	for name, test := range map[string]struct {
		recipient int   // by rank for the report
		victims   []int // likewise
		within    time.Duration
	}{
		"sent to the owner":     {recipient: 0, victims: []int{2}, within: 22 * time.Second},
		"sent to another agent": {recipient: 1, victims: []int{2}, within: 75 * time.Second},
		"for all agents":        {recipient: 0, victims: []int{0, 1, 2}, within: 22 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				nodes, members := f.startObservedCluster(3)
				ranked := gossip.Rank(nodes, election.ReportKey, len(nodes))
				a := f.newAttacker()
				var cleared []condition
				for _, i := range test.victims {
					a.forgeClear(ranked[test.recipient], members[ranked[i]], sentAt(time.Now()))
					cleared = append(cleared, f.hasKey(ranked[i], false))
				}
				f.advance(300 * time.Millisecond)
				f.expect(cleared...)

				f.consistently(test.within, f.isReady)
				f.consistently(2*time.Minute, f.isReady, f.listsAgents())
			})
		})
	}
}

// TestEarlierConfirmationAddsNoKey stops a member just after it has confirmed that it is running, while the owner of the
// SweepReport still waits for the answer of another member.
func TestEarlierConfirmationAddsNoKey(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.usePeers(rankedNodes(1)...) // with a Service, the members would be unverified, because they have no endpoints
		owner := f.startCluster(1)[0]
		f.joinWithHandler("silent", func(gossip.Request, func(error)) {}).SetEligible(false)

		var stopping atomic.Bool
		confirmed := make(chan struct{})
		member := f.joinWithHandler("stopping", func(_ gossip.Request, respond func(error)) {
			if stopping.Swap(true) {
				respond(errForbidden)
				return
			}
			respond(nil)
			close(confirmed)
		})
		member.SetEligible(false)

		f.unlocked(func() {
			<-confirmed
			framework.Equal(f.T, member.Call(f.Context(), owner, "clear", sentAt(time.Now())), nil)
		})
		f.consistently(time.Minute, f.listsAgents())
	})
}

// TestRecoveryFromStolenKey forges the metadata of all agents with memberlist's highest incarnation number, which they cannot
// refute. It verifies what docs/tasks/operate.md says: a rotation keeps the forgery, and new processes that never had the
// stolen key are rid of it.
func TestRecoveryFromStolenKey(t *testing.T) {
	runScenario(t, func(f *fixture) {
		writeKeys := func(secret string, keys ...string) {
			if err := os.WriteFile(filepath.Join(f.dir, secret), []byte(strings.Join(keys, "\n")), 0o600); err != nil {
				f.Fatal(err)
			}
		}
		useSecret := func(secret string) {
			f.configureGossip(func(cfg *gossip.Config) { cfg.KeyFile = filepath.Join(f.dir, secret) })
		}
		stolen, rotated := gossip.GenerateKey(), gossip.GenerateKey()
		writeKeys("old", stolen)
		useSecret("old")
		nodes := f.startCluster(4)

		a := f.newAttacker()
		stolenKey := sha256.Sum256([]byte(stolen))
		cipher := transport.NewCipher("cluster", [][]byte{stolenKey[:]})
		forge := func() {
			metadata := make([]byte, gossip.MaxMetadataSize)
			metadata[0], metadata[2], metadata[15] = 1, byte(gossip.RoleAgent), 1 // version 1, an ineligible agent, incarnation 1
			for _, victim := range nodes {
				alive := encodeMessage(aliveMsg, map[string]any{
					"Node": victim, "Addr": netip.MustParseAddr(f.endpoints[victim].Addresses[0]).AsSlice(), "Port": gossipPort,
					"Incarnation": uint32(math.MaxUint32), "Meta": metadata, "Vsn": []byte{1, 5, 2, 0, 0, 0},
				})
				for _, to := range without(nodes, victim) {
					_, _ = a.host.WriteTo(cipher.Seal(transport.KindPacket, alive), f.gossipAddress(to))
				}
			}
		}
		isForged := func() error {
			reporter := f.report.Status.Reporter
			return compare("the report has forged metadata", slices.ContainsFunc(without(nodes, reporter), func(node string) bool {
				return f.report.Status.Nodes[node].ConfigHash == "000000000000"
			}), true)
		}
		forge()
		f.eventually(time.Minute, isForged)

		for _, keys := range [][]string{{stolen, rotated}, {rotated, stolen}, {rotated}} {
			writeKeys("old", keys...)
			f.advance(time.Minute)
		}
		f.consistently(5*time.Minute, isForged)

		// One old agent outlives the procedure by a minute, as on a node whose kubelet is slow.
		writeKeys("new", gossip.GenerateKey())
		useSecret("new")
		for _, group := range [][]string{nodes[1:], nodes[:1]} {
			_ = f.stop(group...) // the forgery can make the shutdown fail
			f.start(0, group...)
			forge()
			f.advance(time.Minute)
		}
		f.eventually(3*time.Minute, f.isReady, f.listsAgents(), f.isOwnedBy(nodes...))
		f.expectCleanup()
	})
}
