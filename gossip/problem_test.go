package gossip

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"
)

func TestClassifyLogLine(t *testing.T) {
	for _, test := range []struct {
		line    string
		problem Problem
		peer    string
	}{
		{"Was able to connect to node-1 over TCP but UDP probes failed, network may be misconfigured", UDPBlocked,
			"node-1"},
		{"Push/Pull with node-1 failed: dial tcp 10.0.0.1:7947: i/o timeout", TCPBlocked, "node-1"},
		{"handler queue full, dropping message (3) from=10.0.0.1:7947", Overloaded, "10.0.0.1:7947"},
		{"Suspect node-1 has failed, no acks received", "", ""},
		{"failed to join 10.0.0.1:7947: dial tcp 10.0.0.1:7947: i/o timeout", "", ""},
		{"", "", ""},
	} {
		problem, peer, known := classifyLogLine(test.line)
		if problem != test.problem || peer != test.peer || known != (test.problem != "") {
			t.Errorf("classifyLogLine(%q) = %q, %q; want %q, %q", test.line, problem, peer, test.problem, test.peer)
		}
	}
	for problem := range problemMessages {
		if problem == "" || problemMessages[problem] == "" {
			t.Errorf("%q has no advice", problem)
		}
	}
}

func TestParseLine(t *testing.T) {
	for line, want := range map[string]string{
		"[DEBUG] memberlist: Stream connection from=1.2.3.4:5\n":    "debug Stream connection from=1.2.3.4:5",
		"[INFO] memberlist: Suspect a has failed, no acks received": "info Suspect a has failed, no acks received",
		"[WARN] memberlist: Refuting a suspect message (from: b)":   "warn Refuting a suspect message (from: b)",
		"[ERR] memberlist: Failed to send gossip to 1.2.3.4: x":     "warn Failed to send gossip to 1.2.3.4: x",
		"[ERROR] memberlist: Failed to encrypt local state: x":      "warn Failed to encrypt local state: x",
		"[ERR] Failed to shutdown transport: x":                     "warn Failed to shutdown transport: x",
		"Err: Could not set the deadline: x":                        "warn Err: Could not set the deadline: x",
		"something else":                                            "info something else",
		"[":                                                         "info [",
		"":                                                          "info ",
	} {
		level, text := parseLine(line)
		if got := level.String() + " " + text; got != want {
			t.Errorf("%q: got %q, want %q", line, got, want)
		}
	}
}

// Warnings are rate-limited per problem and host, regardless of the port, but every occurrence is counted. The state of
// the rate limiter is bounded.
func TestWarningsAreRateLimited(t *testing.T) {
	core, logs := observer.New(zapcore.DebugLevel)
	p := newProblemRecorder(zap.New(core))
	now := time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)
	p.now = func() time.Time { return now }
	expectWarnings := func(want int) {
		t.Helper()
		if got := logs.FilterLevelExact(zapcore.WarnLevel).Len(); got != want {
			t.Errorf("%d warnings, want %d", got, want)
		}
	}
	b := newLogger(zap.New(core), p, func(f func()) { f() })
	for i := range 50 {
		p.record(KeyMismatch, fmt.Sprintf("10.0.0.1:%d", i))
	}
	expectWarnings(1)
	p.record(KeyMismatch, "10.0.0.2:7947")
	expectWarnings(2)
	now = now.Add(warnInterval)
	p.record(KeyMismatch, "10.0.0.2:7947")
	expectWarnings(3)
	if n := p.count(KeyMismatch); n != 52 {
		t.Errorf("got count %d, want 52", n)
	}
	// Similar unclassified lines are rate-limited too.
	for i := range 50 {
		b.Printf("[ERR] memberlist: Failed to send gossip to 10.0.0.%d: network is unreachable", i)
	}
	expectWarnings(4)
	for i := range 10 * maxWarnings {
		p.record(KeyMismatch, fmt.Sprintf("10.0.%d.%d:1", i/256, i%256))
	}
	if len(p.lastLogged) > maxWarnings {
		t.Errorf("tracking %d keys, want at most %d", len(p.lastLogged), maxWarnings)
	}
}

func TestWrapListenError(t *testing.T) {
	for text, want := range map[string]string{
		"listen tcp 10.0.0.1:7947: bind: address already in use":                                             "the port is in use by another process",
		"bind: Only one usage of each socket address (protocol/network address/port) is normally permitted.": "the port is in use",
		"bind: cannot assign requested address":                                                              "set gossip.bindAddress",
		"bind: The requested address is not valid in its context.":                                           "set gossip.bindAddress",
		"bind: permission denied":                                                                            "set gossip.port to a port above 1023",
		"something else":                                                                                     "gossip cannot listen on 10.0.0.1:7947: something else",
	} {
		cause := errors.New(text)
		if err := wrapListenError("10.0.0.1:7947", cause); !strings.Contains(err.Error(), want) ||
			!errors.Is(err, cause) {
			t.Errorf("got %v, want an error that wraps %q and contains %q", err, text, want)
		}
	}
}

func TestUDPBlocked(t *testing.T) {
	f := newFixture(t)
	f.net.blockProtocols(true, false)
	a, b := f.start(f.newConfig("a")), f.start(f.newConfig("b"))
	waitForMembers(t, "a b", a, b)
	if peer := a.waitForProblem(UDPBlocked).ContextMap()["peer"]; peer != "b" {
		t.Errorf("the warning names an unexpected peer: %v", peer)
	}
	if !a.Ping(t.Context(), "b") {
		t.Error("Ping did not fall back to TCP")
	}
	waitForMembers(t, "a b", a, b)
}

func TestTCPBlocked(t *testing.T) {
	f := newFixtureWithoutProbes(t)
	a, b := f.start(f.newConfig("a")), f.start(f.newConfig("b"))
	waitForMembers(t, "a b", a, b)
	f.net.blockProtocols(false, true)
	if peer := a.waitForProblem(TCPBlocked).ContextMap()["peer"]; peer != "b" {
		t.Errorf("the warning names an unexpected peer: %v", peer)
	}
	if !a.Ping(t.Context(), "b") {
		t.Error("Ping over UDP failed")
	}
	c := f.start(f.newConfig("c"))
	if entry := c.waitForProblem(JoinFailed); !strings.Contains(fmt.Sprint(entry.ContextMap()["error"]),
		"no response over TCP") {
		t.Errorf("unexpected warning fields: %v", entry.ContextMap())
	}
}

func TestNameConflict(t *testing.T) {
	f := newFixtureWithoutProbes(t)
	a := f.start(f.newConfig("a"))
	twin := f.start(f.newConfig("twin"))
	waitForMembers(t, "a twin", a, twin)
	other := f.start(f.newConfig("twin"))
	entry := a.waitForProblem(NameConflict).ContextMap()
	if entry["peer"] != "twin" || entry["address"] != twin.Address().String() ||
		entry["otherAddress"] != other.Address().String() {
		t.Errorf("unexpected warning fields: %v", entry)
	}
	other.waitForProblem(NameConflict)
}

func TestPortInUse(t *testing.T) {
	f := newFixture(t)
	a := f.start(f.newConfig("a"))

	// The error suggests another port if either the TCP or the UDP port is taken.
	for _, network := range []string{"tcp", "udp"} {
		cfg := f.newConfig("b")
		if network == "tcp" {
			cfg.BindAddress, cfg.Port = a.config.BindAddress, int(a.Address().Port())
		} else {
			taken, err := net.ListenPacket("udp", cfg.BindAddress+":0")
			if err != nil {
				t.Fatal(err)
			}
			defer taken.Close()
			cfg.Port = taken.LocalAddr().(*net.UDPAddr).Port
		}
		c, err := New(cfg)
		if err != nil {
			t.Fatal(err)
		}
		err = c.Run(t.Context())
		want := fmt.Sprintf("gossip cannot listen on %s:%d: the port is in use", cfg.BindAddress, cfg.Port)
		if err == nil || !strings.HasPrefix(err.Error(), want) || !strings.Contains(err.Error(), "set gossip.port") {
			t.Errorf("%s: got %v, want an error that starts with %q and suggests gossip.port", network, err, want)
		}
		c.Close()
	}

	// The error suggests another address if the IP does not belong to this host.
	cfg := f.newConfig("c")
	cfg.BindAddress = "192.0.2.1"
	c, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Run(t.Context()); err == nil || !strings.Contains(err.Error(), "set gossip.bindAddress") {
		t.Errorf("got %v, want an error that suggests gossip.bindAddress", err)
	}
}

func TestWrongKey(t *testing.T) {
	one, two := GenerateKey(), GenerateKey()
	for _, test := range []struct {
		name string
		a, b func(*fixture, string) Config
	}{
		{"two keys", func(f *fixture, n string) Config {
			return f.newConfigWithKeys(n, one)
		}, func(f *fixture, n string) Config { return f.newConfigWithKeys(n, two) }},
		{"joining member has no key", func(f *fixture, n string) Config { return f.newConfigWithKeys(n, one) }, (*fixture).newConfig},
		{"only joining member has a key", (*fixture).newConfig, func(f *fixture, n string) Config { return f.newConfigWithKeys(n, two) }},
	} {
		t.Run(test.name, func(t *testing.T) {
			f := newFixture(t)
			a := f.start(test.a(f, "a"))
			b := f.start(test.b(f, "b"))
			if peer := fmt.Sprint(a.waitForProblem(KeyMismatch).ContextMap()["peer"]); !strings.HasPrefix(peer, "127.") {
				t.Errorf("the warning names an unexpected peer: %v", peer)
			}
			entry := b.waitForProblem(JoinFailed).ContextMap()
			if text := fmt.Sprint(entry["error"]); !strings.Contains(text, a.Address().String()) ||
				!strings.Contains(text, "encryption key mismatch") {
				t.Errorf("unexpected warning fields: %v", entry)
			}
			waitForMembers(t, "a", a)
			waitForMembers(t, "b", b)
		})
	}
	t.Run("key changed at runtime", func(t *testing.T) {
		f := newFixture(t)
		a, b := f.start(f.newConfigWithKeys("a", one)), f.start(f.newConfigWithKeys("b", one))
		waitForMembers(t, "a b", a, b)
		writeKeys(t, b.config.KeyFile, two)
		eventually(t, func() (bool, string) {
			for _, entry := range a.logs.FilterField(zap.String("problem", string(KeyMismatch))).All() {
				if entry.ContextMap()["peer"] == b.Address().String() {
					return true, ""
				}
			}
			return false, "no warning with b's address"
		})
	})
}

func TestClusterMismatch(t *testing.T) {
	f := newFixture(t)
	a := f.start(f.newConfig("a"))
	cfg := f.newConfig("b")
	cfg.Label = "cluster-2"
	b := f.start(cfg)
	if peer := fmt.Sprint(a.waitForProblem(ClusterMismatch).ContextMap()["peer"]); !strings.HasPrefix(peer, "127.") {
		t.Errorf("the warning names an unexpected peer: %v", peer)
	}
	if text := fmt.Sprint(b.waitForProblem(JoinFailed).ContextMap()["error"]); !strings.Contains(text, "label mismatch") {
		t.Errorf("got error %q, want a label mismatch", text)
	}
}
