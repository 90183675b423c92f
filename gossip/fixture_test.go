package gossip

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"github.com/unstale/unstale/test/framework/memnet"
)

// fixture runs members over real sockets, each on its own loopback IP.
type fixture struct {
	t     *testing.T
	label string
	net   *networkFaults
	tune  func(*memberlist.Config) // sets the timings of each member

	mu          sync.Mutex
	peers       []string // guarded by mu; result of listPeers
	peerLookups atomic.Int64
}

func newFixture(t *testing.T) *fixture {
	return &fixture{t: t, label: "cluster-1", tune: setFastTimings, net: &networkFaults{drop: make(map[link]bool)}}
}

// newFixtureWithoutProbes returns a fixture with failure detection disabled, for tests in which no member fails. With
// setFastTimings, a live member that is starved of CPU for a second can be declared dead.
func newFixtureWithoutProbes(t *testing.T) *fixture {
	f := newFixture(t)
	f.tune = func(m *memberlist.Config) {
		setFastTimings(m)
		m.ProbeInterval, m.ProbeTimeout = time.Hour, testTimeout // ProbeTimeout also limits Ping over UDP
	}
	return f
}

func (f *fixture) listPeers(context.Context) ([]string, error) {
	f.peerLookups.Add(1)
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.peers), nil
}

func (f *fixture) addPeer(address netip.AddrPort) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !slices.Contains(f.peers, address.String()) {
		f.peers = append(f.peers, address.String())
	}
}

var (
	lastIP  atomic.Int32
	firstIP = os.Getpid() % 200 * 256 * 256 // avoids collisions with other test processes
)

// nextLoopbackIP returns an unused IP in 127.0.0.0/8.
func nextLoopbackIP() string {
	n := firstIP + int(lastIP.Add(1))
	return fmt.Sprintf("127.%d.%d.%d", 16+n>>16, n>>8&255, n&255)
}

// testMember is a running Cluster with its logs and a subscription.
type testMember struct {
	*Cluster
	t      *testing.T
	sub    *Subscription
	logs   *observer.ObservedLogs
	runErr chan error // receives the result of Run
}

// setFastTimings shortens memberlist's intervals, so that it detects failures in about a second.
func setFastTimings(m *memberlist.Config) {
	m.ProbeInterval = 200 * time.Millisecond
	m.ProbeTimeout = 100 * time.Millisecond
	m.GossipInterval = 20 * time.Millisecond
	m.PushPullInterval = time.Second
	m.GossipToTheDeadTime = 2 * time.Second
	m.DeadNodeReclaimTime = 500 * time.Millisecond
	m.TCPTimeout = time.Second
}

// newConfig returns an insecure configuration with a new IP and frequent rejoins.
func (f *fixture) newConfig(name string) Config {
	ip := nextLoopbackIP()
	return Config{
		Name: name, Label: f.label, Role: RoleAgent, Version: "v1.2.3", BindAddress: ip, Insecure: true,
		Peers: f.listPeers, RejoinInterval: 100 * time.Millisecond, RejoinProbability: 1,
		Transport: f.newTransport(ip, f.tune), keyPollInterval: 10 * time.Millisecond,
	}
}

// newTransport returns a Config.Transport that injects the fixture's network faults.
func (f *fixture) newTransport(ip string, tune func(*memberlist.Config)) func(*memberlist.Config) (
	memberlist.NodeAwareTransport, error) {
	return func(m *memberlist.Config) (memberlist.NodeAwareTransport, error) {
		tune(m)
		inner, err := NewSocketTransport(m)
		if err != nil {
			return nil, err
		}
		return memnet.NewLossyTransport(inner, f.net.dropFunc(ip)), nil
	}
}

// start runs a member until the test ends, waits for its first join attempt, and adds it to the peers.
func (f *fixture) start(cfg Config, before ...func(*Cluster)) *testMember {
	f.t.Helper()
	a := f.startUnlisted(cfg, before...)
	f.addPeer(a.Address())
	return a
}

// startUnlisted is like start, but does not add the member to the peers. The before functions are called before Run.
func (f *fixture) startUnlisted(cfg Config, before ...func(*Cluster)) *testMember {
	f.t.Helper()
	core, logs := observer.New(zapcore.DebugLevel)
	if cfg.Logger == nil {
		cfg.Logger = zap.New(core)
	}
	c, err := New(cfg)
	if err != nil {
		f.t.Fatal(err)
	}
	for _, setup := range before {
		setup(c)
	}
	a := &testMember{Cluster: c, t: f.t, sub: c.Subscribe(), logs: logs, runErr: make(chan error, 1)}
	go func() { a.runErr <- c.Run(f.t.Context()) }()
	f.t.Cleanup(c.Close)
	select {
	case <-c.Ready():
	case err := <-a.runErr:
		f.t.Fatalf("%s: %v", cfg.Name, err)
	}
	return a
}

// restart starts a new member with a's name and address.
func (f *fixture) restart(a *testMember) *testMember {
	f.t.Helper()
	cfg := a.config
	cfg.Port = int(a.Address().Port())
	cfg.Logger = nil
	return f.start(cfg)
}

func (a *testMember) memberNames() string {
	var names []string
	for _, m := range a.Members() {
		names = append(names, m.Name)
	}
	return strings.Join(names, " ")
}

// waitForMembers waits until every member lists exactly the given space-separated names.
func waitForMembers(t *testing.T, names string, members ...*testMember) {
	t.Helper()
	for _, a := range members {
		eventually(t, func() (bool, string) {
			return a.memberNames() == names, a.config.Name + " sees " + a.memberNames() + ", want " + names
		})
	}
}

// testTimeout is long enough for a heavily loaded machine.
const testTimeout = 90 * time.Second

// eventually polls check until it returns true, and fails with its message after testTimeout.
func eventually(t *testing.T, check func() (bool, string)) {
	t.Helper()
	deadline := time.NewTimer(testTimeout)
	defer deadline.Stop()
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for {
		ok, msg := check()
		if ok {
			return
		}
		select {
		case <-tick.C:
		case <-deadline.C:
			t.Fatalf("timed out after %v: %s", testTimeout, msg)
		}
	}
}

// waitForProblem waits until the member has counted and logged p. It verifies that the first log entry is a warning
// with the problem's message, and returns that entry.
func (a *testMember) waitForProblem(p Problem) observer.LoggedEntry {
	a.t.Helper()
	var entries []observer.LoggedEntry
	eventually(a.t, func() (bool, string) {
		entries = a.logs.FilterField(zap.String("problem", string(p))).All()
		return len(entries) > 0 && a.Stats().Problems[p] > 0, a.config.Name + " has not reported " + string(p)
	})
	if entries[0].Level != zapcore.WarnLevel || entries[0].Message != problemMessages[p] {
		a.t.Errorf("%s: got log entry %v, want a warning with the message %q", p, entries[0], problemMessages[p])
	}
	return entries[0]
}

// networkFaults holds the faults injected between a fixture's members.
type networkFaults struct {
	mu    sync.Mutex
	drop  map[link]bool // guarded by mu; blocked directed links
	noUDP bool          // guarded by mu
	noTCP bool          // guarded by mu
}

type link struct{ from, to netip.Addr }

// blockLink drops traffic in one direction.
func (n *networkFaults) blockLink(from, to *testMember) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.drop[link{from.Address().Addr(), to.Address().Addr()}] = true
}

// partition drops all traffic between two groups.
func (n *networkFaults) partition(left, right []*testMember) {
	for _, a := range left {
		for _, b := range right {
			n.blockLink(a, b)
			n.blockLink(b, a)
		}
	}
}

func (n *networkFaults) blockProtocols(noUDP, noTCP bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.noUDP, n.noTCP = noUDP, noTCP
}

func (n *networkFaults) heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.drop)
	n.noUDP, n.noTCP = false, false
}

// dropFunc returns the drop predicate for a source IP. TCP needs both directions.
func (n *networkFaults) dropFunc(from string) memnet.DropFunc {
	self := netip.MustParseAddr(from)
	return func(network string, to netip.Addr) bool {
		n.mu.Lock()
		defer n.mu.Unlock()
		if network == "udp" {
			return n.noUDP || n.drop[link{self, to}]
		}
		return n.noTCP || n.drop[link{self, to}] || n.drop[link{to, self}]
	}
}

// writeKeys replaces a key file atomically, as the kubelet does.
func writeKeys(t *testing.T, path string, keys ...string) {
	t.Helper()
	if err := os.WriteFile(path+".new", []byte(strings.Join(keys, "\n")+"\n"), 0o600); err != nil {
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
