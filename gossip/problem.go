package gossip

import (
	"fmt"
	"maps"
	"net"
	"net/netip"
	"regexp"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/gossip/transport"
)

// Problem is a gossip failure that an operator can fix. Its values appear in metrics and logs.
type Problem string

// Known problems.
const (
	// A peer uses an unknown key, or only one side has a key file.
	KeyMismatch     Problem = "KeyMismatch"
	ClusterMismatch Problem = "ClusterMismatch" // traffic arrives from another cluster
	UDPBlocked      Problem = "UDPBlocked"      // a member is reachable only over TCP
	TCPBlocked      Problem = "TCPBlocked"      // a member is reachable only over UDP
	NameConflict    Problem = "NameConflict"    // two agents use the same name
	JoinFailed      Problem = "JoinFailed"      // no peer could be joined
	Overloaded      Problem = "Overloaded"      // the local member is dropping messages
)

// senderPattern matches the sender's address in a memberlist log line.
var senderPattern = regexp.MustCompile(`from=(\S+)`)

// classifyLogLine detects problems that memberlist reports only in its log. peer is an address or a member name.
// TestUDPBlocked and TestTCPBlocked verify the patterns against the current memberlist version.
func classifyLogLine(line string) (p Problem, peer string, ok bool) {
	if match := senderPattern.FindStringSubmatch(line); match != nil {
		peer = match[1]
	}
	switch {
	case strings.Contains(line, "over TCP but UDP probes failed"):
		return UDPBlocked, substringBetween(line, "able to connect to ", " over TCP"), true
	case strings.Contains(line, "Push/Pull with ") &&
		(strings.Contains(line, "dial ") || strings.Contains(line, "timeout")):
		return TCPBlocked, substringBetween(line, "Push/Pull with ", " failed"), true
	case strings.Contains(line, "handler queue full"):
		return Overloaded, peer, true
	}
	return "", "", false
}

// substringBetween returns the part of s between two markers, or "" if either is missing.
func substringBetween(s, after, before string) string {
	_, s, ok := strings.Cut(s, after)
	if !ok {
		return ""
	}
	found, _, ok := strings.Cut(s, before)
	if !ok {
		return ""
	}
	return found
}

// problemMessages holds the warning logged for each problem.
var problemMessages = map[Problem]string{
	KeyMismatch:     "a peer uses an unknown gossip key, or only one side has a key file; configure the same keys on all agents, and distribute a new key before moving it to the first line",
	ClusterMismatch: "ignoring gossip from another cluster (the kube-system namespace UID differs); check the sender's peer list",
	UDPBlocked:      "a member is reachable over TCP but not UDP; allow UDP on the gossip port in both directions",
	TCPBlocked:      "a member is reachable over UDP but not TCP; allow TCP on the gossip port in both directions",
	NameConflict:    "two agents use the same node name; if the node's IP changed, the conflict resolves within a minute",
	JoinFailed:      "failed to join any peer; retrying",
	Overloaded:      "dropping gossip messages; check for CPU throttling or a flood on the gossip port",
}

const (
	// warnInterval is the minimum interval between warnings for the same problem and peer.
	warnInterval = time.Minute
	// maxWarnings limits distinct warnings per warnInterval, so that spoofed addresses cannot flood the log and rotate
	// out undo records.
	maxWarnings = 100
)

// problemRecorder counts problems and logs rate-limited warnings. It is safe for concurrent use.
type problemRecorder struct {
	log *zap.Logger
	now func() time.Time

	mu         sync.Mutex
	counts     map[Problem]int64    // guarded by mu
	lastLogged map[string]time.Time // guarded by mu; by rate limit key
}

func newProblemRecorder(log *zap.Logger) *problemRecorder {
	return &problemRecorder{log: log, now: time.Now, counts: make(map[Problem]int64), lastLogged: make(map[string]time.Time)}
}

// record counts a problem, and logs it at most once per warnInterval and host.
func (p *problemRecorder) record(problem Problem, peer string, fields ...zap.Field) {
	p.mu.Lock()
	p.counts[problem]++
	p.mu.Unlock()
	// Ignore the ephemeral source port.
	host := peer
	if h, _, err := net.SplitHostPort(peer); err == nil {
		host = h
	}
	if p.allowLog(string(problem)+" "+host, warnInterval) {
		p.log.Warn(problemMessages[problem], append([]zap.Field{zap.String("problem", string(problem)), zap.String("peer", peer)},
			fields...)...)
	}
}

// allowLog reports whether key may be logged now, and if so records the time.
func (p *problemRecorder) allowLog(key string, interval time.Duration) bool {
	now := p.now()
	p.mu.Lock()
	defer p.mu.Unlock()
	if last, ok := p.lastLogged[key]; ok && now.Sub(last) < interval {
		return false
	}
	if len(p.lastLogged) >= maxWarnings {
		maps.DeleteFunc(p.lastLogged, func(_ string, last time.Time) bool { return now.Sub(last) >= warnInterval })
	}
	if len(p.lastLogged) >= maxWarnings {
		return false
	}
	p.lastLogged[key] = now
	return true
}

func (p *problemRecorder) count(problem Problem) int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.counts[problem]
}

// wrapListenError adds advice to a listen error.
func wrapListenError(address string, err error) error {
	text := err.Error()
	switch {
	// memberlist does not wrap errors, so match their text for Linux and Windows.
	case strings.Contains(text, "address already in use"),
		strings.Contains(text, "Only one usage of each socket address"):
		return fmt.Errorf("gossip cannot listen on %s: the port is in use by another process; stop it, or set gossip.port to a free port on all agents: %w", address, err)
	case strings.Contains(text, "cannot assign requested address"), strings.Contains(text, "not valid in its context"):
		return fmt.Errorf("gossip cannot listen on %s: the IP is not assigned to a local interface; set gossip.bindAddress: %w", address, err)
	case strings.Contains(text, "permission denied"):
		return fmt.Errorf("gossip cannot listen on %s: not permitted; set gossip.port to a port above 1023: %w", address,
			err)
	}
	return fmt.Errorf("gossip cannot listen on %s: %w", address, err)
}

// wrapJoinError adds the likely cause to a join error.
func wrapJoinError(address netip.AddrPort, err error) error {
	text := err.Error()
	hint := ""
	switch {
	case strings.Contains(text, transport.ErrWrongKey.Error()), strings.Contains(text, transport.ErrWrongLabel.Error()):
	case strings.Contains(text, "EOF"), strings.Contains(text, "reset by peer"),
		strings.Contains(text, "forcibly closed"):
		hint = ": the peer closed the connection and may not be a compatible agent"
	case strings.Contains(text, "refused"):
		hint = ": no agent is listening"
	case strings.Contains(text, "timeout"), strings.Contains(text, "no route"), strings.Contains(text, "unreachable"):
		hint = ": no response over TCP; the host is down, or a firewall blocks the gossip port"
	}
	return fmt.Errorf("join %s%s: %w", address, hint, err)
}
