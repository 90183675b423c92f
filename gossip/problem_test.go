package gossip

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"github.com/unstale/unstale/test/framework"
)

// TestClassifyLogLine verifies the problem and the peer that classifyLogLine finds in each memberlist log line. It also
// verifies that every problem has a warning message.
func TestClassifyLogLine(t *testing.T) {
	tests := []struct {
		line        string
		wantProblem Problem // empty if the line indicates no problem
		wantPeer    string
	}{
		{
			line:        "Was able to connect to node-1 over TCP but UDP probes failed, network may be misconfigured",
			wantProblem: UDPBlocked,
			wantPeer:    "node-1",
		},
		{
			line:        "Push/Pull with node-1 failed: dial tcp 10.0.0.1:7947: i/o timeout",
			wantProblem: TCPBlocked,
			wantPeer:    "node-1",
		},
		{
			line:        "handler queue full, dropping message (3) from=10.0.0.1:7947",
			wantProblem: Overloaded,
			wantPeer:    "10.0.0.1:7947",
		},
		{line: "Suspect node-1 has failed, no acks received"},
		{line: "failed to join 10.0.0.1:7947: dial tcp 10.0.0.1:7947: i/o timeout"},
		{line: ""},
	}
	for _, test := range tests {
		problem, peer, ok := classifyLogLine(test.line)
		wantOK := test.wantProblem != ""
		if problem != test.wantProblem || peer != test.wantPeer || ok != wantOK {
			t.Errorf("classifyLogLine(%q) = %q, %q, %t; want %q, %q, %t",
				test.line, problem, peer, ok, test.wantProblem, test.wantPeer, wantOK)
		}
	}

	for problem, advice := range problemMessages {
		if problem == "" || advice == "" {
			t.Errorf("%q has no advice", problem)
		}
	}
}

// TestParseLine verifies that memberlist's prefixes are stripped and mapped to zap levels, with errors as warnings.
func TestParseLine(t *testing.T) {
	tests := []struct {
		line      string
		wantLevel zapcore.Level
		wantText  string
	}{
		{
			line:      "[DEBUG] memberlist: Stream connection from=1.2.3.4:5\n",
			wantLevel: zapcore.DebugLevel,
			wantText:  "Stream connection from=1.2.3.4:5",
		},
		{
			line:      "[INFO] memberlist: Suspect a has failed, no acks received",
			wantLevel: zapcore.InfoLevel,
			wantText:  "Suspect a has failed, no acks received",
		},
		{
			line:      "[WARN] memberlist: Refuting a suspect message (from: b)",
			wantLevel: zapcore.WarnLevel,
			wantText:  "Refuting a suspect message (from: b)",
		},
		{
			line:      "[ERR] memberlist: Failed to send gossip to 1.2.3.4: x",
			wantLevel: zapcore.WarnLevel,
			wantText:  "Failed to send gossip to 1.2.3.4: x",
		},
		{
			line:      "[ERROR] memberlist: Failed to encrypt local state: x",
			wantLevel: zapcore.WarnLevel,
			wantText:  "Failed to encrypt local state: x",
		},
		{line: "[ERR] Failed to shutdown transport: x", wantLevel: zapcore.WarnLevel, wantText: "Failed to shutdown transport: x"},
		{line: "Err: Could not set the deadline: x", wantLevel: zapcore.WarnLevel, wantText: "Err: Could not set the deadline: x"},
		{line: "something else", wantLevel: zapcore.InfoLevel, wantText: "something else"},
		{line: "[", wantLevel: zapcore.InfoLevel, wantText: "["},
		{line: "", wantLevel: zapcore.InfoLevel, wantText: ""},
	}
	for _, test := range tests {
		level, text := parseLine(test.line)
		if level != test.wantLevel || text != test.wantText {
			t.Errorf("parseLine(%q) = %v, %q; want %v, %q", test.line, level, text, test.wantLevel, test.wantText)
		}
	}
}

// TestWarningsAreRateLimited verifies that the log gets one line per kind of problem and warnInterval, however many peers
// have the problem, and that every occurrence is still counted.
func TestWarningsAreRateLimited(t *testing.T) {
	memberlistLine := func(format string) func(*Cluster, string) {
		return func(c *Cluster, peer string) {
			newLogger(c.log, c.problems, c.reportProblem, c.enqueueTask).Printf(format, peer)
		}
	}
	kinds := []func(c *Cluster, peer string){
		func(c *Cluster, peer string) { c.problems.record(KeyMismatch, peer) },
		func(c *Cluster, peer string) { c.toMember(&memberlist.Node{Name: peer, Meta: []byte{0xff}}) },
		memberlistLine("[WARN] memberlist: Was able to connect to %s over TCP but UDP probes failed"),
		memberlistLine("[ERR] memberlist: Failed to send gossip to %s: network is unreachable"),
		memberlistLine("[INFO] memberlist: Suspect %s has failed, no acks received"),
		memberlistLine("[INFO] memberlist: Marking %s as failed, suspect timeout reached"),
		memberlistLine("[ERR] memberlist: Push/Pull with %s failed: EOF"),
	}
	withFixture(t, func(t *testing.T, f *fixture) {
		a := f.start(f.newConfig("a"))
		const rounds, peers = 2, 50
		for range rounds {
			a.logs.TakeAll()
			for _, provoke := range kinds {
				for i := range peers {
					provoke(a.Cluster, fmt.Sprint("10.0.0.", i))
				}
			}
			time.Sleep(warnInterval)
			lines := a.logs.Filter(func(entry observer.LoggedEntry) bool { return entry.Level > zapcore.DebugLevel })
			framework.Equal(t, lines.Len(), len(kinds))
		}
		framework.Equal(t, a.Stats().Problems[KeyMismatch], rounds*peers)
	})
}

// TestWrapListenError verifies that wrapListenError adds advice to known listen errors, and to no others. The result
// must always wrap the cause. The causes that end with a period come from Windows, and the other known causes from
// Linux.
func TestWrapListenError(t *testing.T) {
	tests := []struct {
		cause string
		want  string // substring
	}{
		{cause: "listen tcp 10.0.0.1:7947: bind: address already in use", want: "the port is in use by another process"},
		{
			cause: "bind: Only one usage of each socket address (protocol/network address/port) is normally permitted.",
			want:  "the port is in use",
		},
		{cause: "bind: cannot assign requested address", want: "set gossip.bindAddress"},
		{cause: "bind: The requested address is not valid in its context.", want: "set gossip.bindAddress"},
		{cause: "bind: permission denied", want: "set gossip.port to a port above 1023"},
		{cause: "something else", want: "gossip cannot listen on 10.0.0.1:7947: something else"},
	}
	for _, test := range tests {
		cause := errors.New(test.cause)
		err := wrapListenError("10.0.0.1:7947", cause)
		if !errors.Is(err, cause) || !strings.Contains(err.Error(), test.want) {
			t.Errorf("got %v, want an error that wraps %q and contains %q", err, test.cause, test.want)
		}
	}
}

// TestUDPBlocked verifies that a member reports blocked UDP, and that Ping and the membership keep working over TCP.
func TestUDPBlocked(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
		f.block("udp")
		a, b := f.start(f.newConfig("a")), f.start(f.newConfig("b"))
		waitForMembers(t, "a b", a, b)

		warning := a.waitForProblem(UDPBlocked)
		if warning["peer"] != "b" {
			t.Errorf("the warning names an unexpected peer: %v", warning["peer"])
		}
		if !a.Ping(t.Context(), "b") {
			t.Error("Ping did not fall back to TCP")
		}
		waitForMembers(t, "a b", a, b)
	})
}

// TestTCPBlocked verifies that both an existing and a joining member report blocked TCP.
func TestTCPBlocked(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
		a, b := f.start(f.newConfig("a")), f.start(f.newConfig("b"))
		waitForMembers(t, "a b", a, b)
		f.block("tcp")

		// An existing member warns about its peer, which it can still ping over UDP.
		warning := a.waitForProblem(TCPBlocked)
		if warning["peer"] != "b" {
			t.Errorf("the warning names an unexpected peer: %v", warning["peer"])
		}
		if !a.Ping(t.Context(), "b") {
			t.Error("Ping over UDP failed")
		}

		// A new member cannot join, and logs the likely cause.
		c := f.start(f.newConfig("c"))
		c.waitForJoinError("no response over TCP")
	})
}

// TestSilentPeerIsNoBlockedPort keeps a peer that has lost power in the member list, so that every push/pull with it fails.
func TestSilentPeerIsNoBlockedPort(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
		f.tune = disableProbes
		a, b := f.start(f.newConfig("a")), f.start(f.newConfig("b"))
		waitForMembers(t, "a b", a, b)
		f.net.Partition("b")
		time.Sleep(5 * time.Minute)
		if count := a.Stats().Problems[TCPBlocked]; count != 0 {
			t.Errorf("got %d reports of a blocked port, want none", count)
		}
	})
}

// waitForJoinError waits until the member reports JoinFailed, and verifies that the logged error contains each substring.
func (m *testMember) waitForJoinError(substrings ...string) {
	m.t.Helper()
	warning := m.waitForProblem(JoinFailed)
	got := fmt.Sprint(warning["error"])
	for _, want := range substrings {
		if !strings.Contains(got, want) {
			m.t.Errorf("got join error %q, want it to contain %q", got, want)
		}
	}
}

// waitForProblemFrom waits until the member reports a problem, and verifies that the warning has the peer's address.
func (m *testMember) waitForProblemFrom(problem Problem, peer *testMember) {
	m.t.Helper()
	if got := m.waitForProblem(problem)["peer"]; got != peer.Address().String() {
		m.t.Errorf("the warning names the peer %v, want %s", got, peer.Address())
	}
}

// TestNameConflict starts a second member with an existing name. It verifies that a third member's warning has the name
// and both addresses, and that the duplicate reports the conflict too.
func TestNameConflict(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
		a := f.start(f.newConfig("a"))
		original := f.start(f.newConfig("twin"))
		waitForMembers(t, "a twin", a, original)

		duplicate := f.start(f.newConfig("twin"))
		warning := a.waitForProblem(NameConflict)
		wantFields := map[string]string{
			"peer":         "twin",
			"address":      original.Address().String(),
			"otherAddress": duplicate.Address().String(),
		}
		for field, want := range wantFields {
			if warning[field] != want {
				t.Errorf("got %s %v in the warning, want %s", field, warning[field], want)
			}
		}
		duplicate.waitForProblem(NameConflict)
	})
}

// TestPortInUse verifies that Run fails if it cannot listen, and that the error names the setting to change.
func TestPortInUse(t *testing.T) {
	f := newSocketFixture(t)
	expectPortInUse := func(t *testing.T, cfg Config) {
		t.Helper()
		c := newCluster(t, cfg)
		defer c.Close()
		err := c.Run(t.Context())
		want := fmt.Sprintf("gossip cannot listen on %s:%d: the port is in use", cfg.BindAddress, cfg.Port)
		if err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("got %v, want an error that starts with %q", err, want)
		}
		checkError(t, err, "set gossip.port")
	}

	t.Run("TCP port is taken", func(t *testing.T) {
		a := f.start(f.newConfig("a"))
		cfg := f.newConfig("b")
		cfg.BindAddress = a.config.BindAddress
		cfg.Port = int(a.Address().Port())
		expectPortInUse(t, cfg)
	})

	t.Run("only the UDP port is taken", func(t *testing.T) {
		cfg := f.newConfig("b")
		taken, err := net.ListenPacket("udp", cfg.BindAddress+":0")
		if err != nil {
			t.Fatal(err)
		}
		defer taken.Close()
		cfg.Port = taken.LocalAddr().(*net.UDPAddr).Port
		expectPortInUse(t, cfg)
	})

	t.Run("IP of another host", func(t *testing.T) {
		cfg := f.newConfig("c")
		cfg.BindAddress = "192.0.2.1" // reserved for documentation
		err := newCluster(t, cfg).Run(t.Context())
		checkError(t, err, "set gossip.bindAddress")
	})
}

// TestWrongKey verifies that members with different keys do not join, and that both sides report the mismatch. It also
// verifies that a mismatch is reported when a running member's key changes.
func TestWrongKey(t *testing.T) {
	one, two := GenerateKey(), GenerateKey()
	const noKey = ""
	tests := []struct {
		name        string
		existingKey string
		joiningKey  string
	}{
		{name: "two keys", existingKey: one, joiningKey: two},
		{name: "joining member has no key", existingKey: one, joiningKey: noKey},
		{name: "only joining member has a key", existingKey: noKey, joiningKey: two},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			withFixture(t, func(t *testing.T, f *fixture) {
				startWithKey := func(name, key string) *testMember {
					if key == noKey {
						return f.start(f.newConfig(name))
					}
					return f.start(f.newConfigWithKeys(name, key))
				}
				existing := startWithKey("a", test.existingKey)
				joining := startWithKey("b", test.joiningKey)

				existing.waitForProblemFrom(KeyMismatch, joining)
				joining.waitForJoinError(existing.Address().String(), "encryption key mismatch")
				waitForMembers(t, "a", existing)
				waitForMembers(t, "b", joining)
			})
		})
	}

	t.Run("key changed at runtime", func(t *testing.T) {
		withFixture(t, func(t *testing.T, f *fixture) {
			a := f.start(f.newConfigWithKeys("a", one))
			b := f.start(f.newConfigWithKeys("b", one))
			waitForMembers(t, "a b", a, b)

			writeKeys(t, b.config.KeyFile, two)
			a.waitForProblemFrom(KeyMismatch, b)
		})
	})
}

// TestClusterMismatch verifies that both sides report a join attempt between members with different labels. The label
// identifies the Kubernetes cluster.
func TestClusterMismatch(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
		existing := f.start(f.newConfig("a"))
		cfg := f.newConfig("b")
		cfg.Label = "cluster-2" // the fixture's label is cluster-1
		joining := f.start(cfg)

		existing.waitForProblemFrom(ClusterMismatch, joining)
		joining.waitForJoinError("label mismatch")
	})
}
