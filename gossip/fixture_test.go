package gossip

import (
	"context"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/memnet"
)

func TestMain(m *testing.M) {
	framework.ExtendDeadlines()
	m.Run()
}

// fixture runs members, each on its own IP.
type fixture struct {
	t         *testing.T
	label     string
	net       *memnet.Network          // nil for real sockets
	tune      func(*memberlist.Config) // optional; newConfig applies it to the member's configuration
	port      int
	transport func(*memberlist.Config) (memberlist.NodeAwareTransport, error)

	mu    sync.Mutex
	peers []string // guarded by mu; result of listPeers
	drop  dropFunc // guarded by mu; optional
}

// dropFunc reports whether to drop a packet (network "udp") or fail a dial (network "tcp").
type dropFunc func(network string, from, to netip.Addr) bool

// withFixture runs a test in virtual time, on an in-memory network and with the production timings. The test fails if
// its members leave a goroutine behind.
func withFixture(t *testing.T, test func(*testing.T, *fixture)) {
	framework.UseProductionDeadlines(t)
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // memberlist's probes and streams outlive Shutdown until they time out
		network := &memnet.Network{Delay: time.Millisecond}
		test(t, &fixture{t: t, label: "cluster-1", net: network, port: 7947, transport: network.Transport})
	})
}

// newSocketFixture returns a fixture for tests that need real sockets, and therefore real time.
func newSocketFixture(t *testing.T) *fixture {
	return &fixture{t: t, label: "cluster-1", tune: disableProbes, transport: NewSocketTransport}
}

func disableProbes(m *memberlist.Config) { m.ProbeInterval = time.Hour }

// listPeers is the Config.Peers of the fixture's members.
func (f *fixture) listPeers(context.Context) ([]string, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.peers), nil
}

// setDrop replaces the rule for dropping traffic.
func (f *fixture) setDrop(drop dropFunc) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.drop = drop
}

// block drops all traffic of a network, "udp" or "tcp".
func (f *fixture) block(blocked string) {
	f.setDrop(func(network string, _, _ netip.Addr) bool { return network == blocked })
}

// setPeers replaces the addresses that members try to join.
func (f *fixture) setPeers(peers []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.peers = peers
}

var (
	lastIP  atomic.Int32
	firstIP = os.Getpid() % 200 * 256 * 256 // avoids collisions with other test processes
)

// nextLoopbackIP returns an IP in 127.0.0.0/8 that this process has not used yet. Each process counts upward within its
// own /16, which is 127.16.0.0/16 or above.
func nextLoopbackIP() string {
	n := firstIP + int(lastIP.Add(1))
	// The three bytes of n are the offset from 127.16.0.0.
	return netip.AddrFrom4([4]byte{127, 16 + byte(n>>16), byte(n >> 8), byte(n)}).String()
}

// testMember is a running Cluster with its logs and a subscription.
type testMember struct {
	*Cluster
	t      *testing.T
	sub    *Subscription
	logs   *observer.ObservedLogs
	runErr chan error // receives the result of Run
}

// newConfig returns an insecure configuration with a new IP.
func (f *fixture) newConfig(name string) Config {
	ip, tune := nextLoopbackIP(), f.tune
	return Config{
		Name:        name,
		Label:       f.label,
		Role:        RoleAgent,
		Version:     "v1.2.3",
		BindAddress: ip,
		Port:        f.port,
		Insecure:    true,
		Peers:       f.listPeers,
		Transport: func(m *memberlist.Config) (memberlist.NodeAwareTransport, error) {
			if tune != nil {
				tune(m)
			}
			inner, err := f.transport(m)
			if err != nil {
				return nil, err
			}
			from := netip.MustParseAddr(m.BindAddr)
			return memnet.NewLossyTransport(inner, func(network string, to netip.Addr) bool {
				f.mu.Lock()
				defer f.mu.Unlock()
				return f.drop != nil && f.drop(network, from, to)
			}), nil
		},
	}
}

// startAll starts one member with the default configuration for each name, in order.
func (f *fixture) startAll(names ...string) []*testMember {
	f.t.Helper()
	var members []*testMember
	for _, name := range names {
		members = append(members, f.start(f.newConfig(name)))
	}
	return members
}

// handleTestMethod registers a handler for the method "test". The handler always succeeds. Tests pass handleTestMethod
// to fixture.start as a setup function.
func handleTestMethod(c *Cluster) {
	c.Handle("test", func(_ Request, respond func(error)) { respond(nil) })
}

// newCluster returns a Cluster that has not been started, or fails the test.
func newCluster(t *testing.T, cfg Config) *Cluster {
	t.Helper()
	c, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// start runs a member until the test ends. It calls the setup functions before Run. It then waits for the member's
// first join attempt, and adds the member to the fixture's peers.
func (f *fixture) start(cfg Config, setups ...func(*Cluster)) *testMember {
	f.t.Helper()
	core, logs := observer.New(zapcore.DebugLevel)
	if cfg.Logger == nil {
		cfg.Logger = zap.New(core)
	}
	c := newCluster(f.t, cfg)
	for _, setup := range setups {
		setup(c)
	}

	member := &testMember{Cluster: c, t: f.t, sub: c.Subscribe(), logs: logs, runErr: make(chan error, 1)}
	go func() { member.runErr <- c.Run(context.Background()) }()
	f.t.Cleanup(c.Close)

	select {
	case <-c.Ready():
	case err := <-member.runErr:
		f.t.Fatalf("%s: %v", cfg.Name, err)
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	f.peers = append(f.peers, c.Address().String())
	return member
}

// memberNames returns the sorted names of the live members that m knows, separated by spaces.
func (m *testMember) memberNames() string {
	var names []string
	for _, member := range m.Members() {
		names = append(names, member.Name)
	}
	return strings.Join(names, " ")
}

// waitForMembers waits until each observer lists exactly the wanted members, given as sorted names separated by spaces.
func waitForMembers(t *testing.T, want string, observers ...*testMember) {
	t.Helper()
	for _, member := range observers {
		eventually(t, func() (bool, string) {
			got := member.memberNames()
			return got == want, member.config.Name + " sees " + got + ", want " + want
		})
	}
}

// checkError verifies that the text of err contains the substring want. An empty substring means that err must be nil.
func checkError(t *testing.T, err error, want string) {
	t.Helper()
	if want == "" {
		if err != nil {
			t.Errorf("got %.200v, want no error", err)
		}
		return
	}
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %.200v, want an error containing %q", err, want)
	}
}

// eventually polls the check function until the function returns true. After framework.Timeout, eventually fails the
// test with the function's last message.
func eventually(t *testing.T, check func() (bool, string)) {
	t.Helper()
	for start := time.Now(); ; time.Sleep(20 * time.Millisecond) {
		ok, msg := check()
		if ok {
			return
		}
		if time.Since(start) > framework.Timeout {
			t.Fatalf("timed out after %v: %s", framework.Timeout, msg)
		}
	}
}

// waitForProblem waits until the member has counted and logged a problem. It verifies that the first log entry is a
// warning with the problem's message, and returns the fields of that entry.
func (m *testMember) waitForProblem(problem Problem) map[string]any {
	m.t.Helper()
	eventually(m.t, func() (bool, string) {
		logged := len(m.problemLogs(problem)) > 0
		counted := m.Stats().Problems[problem] > 0
		return logged && counted, m.config.Name + " has not reported " + string(problem)
	})

	first := m.problemLogs(problem)[0]
	if first.Level != zapcore.WarnLevel || first.Message != problemMessages[problem] {
		m.t.Errorf("%s: got log entry %v, want a warning with the message %q", problem, first, problemMessages[problem])
	}
	return first.ContextMap()
}

// problemLogs returns the member's log entries about a problem, oldest first.
func (m *testMember) problemLogs(problem Problem) []observer.LoggedEntry {
	return m.logs.FilterField(zap.String("problem", string(problem))).All()
}

// writeKeys replaces a key file atomically, as the kubelet does.
func writeKeys(t *testing.T, path string, keys ...string) {
	t.Helper()
	content := strings.Join(keys, "\n") + "\n"
	if err := os.WriteFile(path+".new", []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(path+".new", path); err != nil {
		t.Fatal(err)
	}
}

// newConfigWithKeys returns a configuration with its own key file.
func (f *fixture) newConfigWithKeys(name string, keys ...string) Config {
	cfg := f.newConfig(name)
	cfg.Insecure = false
	cfg.KeyFile = filepath.Join(f.t.TempDir(), "keys")
	writeKeys(f.t, cfg.KeyFile, keys...)
	return cfg
}
