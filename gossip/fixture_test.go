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

// newFixture returns a fixture without members or network faults, whose members detect failures in about a second.
func newFixture(t *testing.T) *fixture {
	return &fixture{t: t, label: "cluster-1", tune: setFastTimings, net: &networkFaults{drop: make(map[link]bool)}}
}

// newFixtureWithoutProbes returns a fixture with failure detection disabled, for tests in which no member fails. With
// setFastTimings, a live member that is starved of CPU for a second can be declared dead.
func newFixtureWithoutProbes(t *testing.T) *fixture {
	f := newFixture(t)
	f.tune = func(m *memberlist.Config) {
		setFastTimings(m)
		m.ProbeInterval = time.Hour
		m.ProbeTimeout = testTimeout // also limits Ping over UDP
	}
	return f
}

// listPeers is the Config.Peers of the fixture's members. It counts its calls in peerLookups.
func (f *fixture) listPeers(context.Context) ([]string, error) {
	f.peerLookups.Add(1)
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.peers), nil
}

// setPeers replaces the addresses that members try to join.
func (f *fixture) setPeers(peers []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.peers = peers
}

// addPeer adds an address that members try to join, unless it is already listed.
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
		Name:              name,
		Label:             f.label,
		Role:              RoleAgent,
		Version:           "v1.2.3",
		BindAddress:       ip,
		Insecure:          true,
		Peers:             f.listPeers,
		RejoinInterval:    100 * time.Millisecond,
		RejoinProbability: 1,
		Transport:         f.newTransport(ip, f.tune),
		keyPollInterval:   10 * time.Millisecond,
	}
}

// transportFactory is the type of Config.Transport.
type transportFactory = func(*memberlist.Config) (memberlist.NodeAwareTransport, error)

// newTransport returns a Config.Transport for the member at the given IP. The transport opens real sockets, and is
// subject to the fixture's network faults. The tune callback adjusts memberlist's configuration before the sockets
// open.
func (f *fixture) newTransport(ip string, tune func(*memberlist.Config)) transportFactory {
	return func(m *memberlist.Config) (memberlist.NodeAwareTransport, error) {
		tune(m)
		inner, err := NewSocketTransport(m)
		if err != nil {
			return nil, err
		}
		return memnet.NewLossyTransport(inner, f.net.dropFunc(ip)), nil
	}
}

// start runs a member until the test ends. It calls the setup functions before Run. It then waits for the member's
// first join attempt, and adds the member to the fixture's peers.
func (f *fixture) start(cfg Config, setups ...func(*Cluster)) *testMember {
	f.t.Helper()
	member := f.startUnlisted(cfg, setups...)
	f.addPeer(member.Address())
	return member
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

// startUnlisted is like start, but does not add the member to the peers, so other members do not try to join it.
func (f *fixture) startUnlisted(cfg Config, setups ...func(*Cluster)) *testMember {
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
	go func() { member.runErr <- c.Run(f.t.Context()) }()
	f.t.Cleanup(c.Close)

	select {
	case <-c.Ready():
	case err := <-member.runErr:
		f.t.Fatalf("%s: %v", cfg.Name, err)
	}
	return member
}

// restart starts a new member with the name and address of one that has stopped.
func (f *fixture) restart(stopped *testMember) *testMember {
	f.t.Helper()
	cfg := stopped.config
	cfg.Port = int(stopped.Address().Port())
	cfg.Logger = nil // the new member records its own logs
	return f.start(cfg)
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

// testTimeout is long enough for a heavily loaded machine.
const testTimeout = 90 * time.Second

// eventually polls the check function until the function returns true. After testTimeout, eventually fails the test
// with the function's last message.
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
	n.drop[link{from: from.Address().Addr(), to: to.Address().Addr()}] = true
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

// blockUDP drops all packets between all members.
func (n *networkFaults) blockUDP() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.noUDP = true
}

// blockTCP fails all new connections between all members.
func (n *networkFaults) blockTCP() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.noTCP = true
}

// heal removes all faults.
func (n *networkFaults) heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.drop)
	n.noUDP, n.noTCP = false, false
}

// dropFunc returns a filter for the traffic from sourceIP. The filter returns true if a current fault blocks the
// traffic.
func (n *networkFaults) dropFunc(sourceIP string) memnet.DropFunc {
	source := netip.MustParseAddr(sourceIP)
	return func(network string, destination netip.Addr) bool {
		n.mu.Lock()
		defer n.mu.Unlock()
		outboundBlocked := n.drop[link{from: source, to: destination}]
		if network == "udp" {
			return n.noUDP || outboundBlocked
		}
		// A TCP connection needs both directions.
		inboundBlocked := n.drop[link{from: destination, to: source}]
		return n.noTCP || outboundBlocked || inboundBlocked
	}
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
