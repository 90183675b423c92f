package gossip

import (
	"maps"
	"net"
	"regexp"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"
)

// Problem is a gossip failure that an operator can fix. Its values appear in metrics and logs.
type Problem string

// Known problems.
const (
	KeyMismatch     Problem = "KeyMismatch"     // a peer uses an unknown key, or only one side has a key file
	ClusterMismatch Problem = "ClusterMismatch" // traffic arrives from another cluster
	UDPBlocked      Problem = "UDPBlocked"      // a member is reachable only over TCP
	TCPBlocked      Problem = "TCPBlocked"      // a member is reachable only over UDP
	NameConflict    Problem = "NameConflict"    // two agents use the same name
	JoinFailed      Problem = "JoinFailed"      // no peer could be joined
	Overloaded      Problem = "Overloaded"      // the local member is dropping messages
)

// senderPattern matches the sender's address in a memberlist log line.
var senderPattern = regexp.MustCompile(`from=(\S+)`)

// classifyLogLine detects problems that memberlist reports only in its log. It returns the problem and the address or name
// of the peer involved, or false for any other line. TestUDPBlocked and TestTCPBlocked verify the patterns against the
// current memberlist version.
func classifyLogLine(line string) (problem Problem, peer string, ok bool) {
	// A push/pull is memberlist's periodic exchange of all members, which uses TCP.
	isPushPull := strings.Contains(line, "Push/Pull with ")
	isUnreachable := strings.Contains(line, "dial ") || strings.Contains(line, "timeout")

	switch {
	case strings.Contains(line, "over TCP but UDP probes failed"):
		return UDPBlocked, substringBetween(line, "able to connect to ", " over TCP"), true
	case isPushPull && isUnreachable:
		return TCPBlocked, substringBetween(line, "Push/Pull with ", " failed"), true
	case strings.Contains(line, "handler queue full"):
		return Overloaded, parseSender(line), true
	}
	return "", "", false
}

// parseSender returns the address after "from=" in a memberlist log line, or "" if there is none.
func parseSender(line string) string {
	match := senderPattern.FindStringSubmatch(line)
	if match == nil {
		return ""
	}
	return match[1]
}

// substringBetween returns the part of s between two markers, or "" if either is missing.
func substringBetween(s, startMarker, endMarker string) string {
	_, rest, ok := strings.Cut(s, startMarker)
	if !ok {
		return ""
	}
	between, _, ok := strings.Cut(rest, endMarker)
	if !ok {
		return ""
	}
	return between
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

	mu         sync.Mutex
	counts     map[Problem]int64    // guarded by mu
	lastLogged map[string]time.Time // guarded by mu; by rate limit key
}

func newProblemRecorder(log *zap.Logger) *problemRecorder {
	return &problemRecorder{
		log:        log,
		counts:     make(map[Problem]int64),
		lastLogged: make(map[string]time.Time),
	}
}

// record counts a problem and logs the problem's warning. Each combination of problem and host gets at most one warning
// per warnInterval. The peer argument is an address or a member name. It is empty if the problem concerns no particular
// peer.
func (r *problemRecorder) record(problem Problem, peer string, extraFields ...zap.Field) {
	r.mu.Lock()
	r.counts[problem]++
	r.mu.Unlock()

	// Ignore the port, which differs for each connection from the same host.
	host, _, err := net.SplitHostPort(peer)
	if err != nil {
		host = peer
	}
	if !r.allowLog(string(problem)+" "+host, warnInterval) {
		return
	}

	fields := []zap.Field{zap.String("problem", string(problem)), zap.String("peer", peer)}
	fields = append(fields, extraFields...)
	r.log.Warn(problemMessages[problem], fields...)
}

// allowLog rate-limits log messages by key. If a message may be logged now, allowLog records the time and returns true.
// It returns false in two cases:
//   - The same key was logged less than the given interval ago.
//   - maxWarnings distinct keys were logged within the last warnInterval.
func (r *problemRecorder) allowLog(key string, interval time.Duration) bool {
	now := time.Now()
	r.mu.Lock()
	defer r.mu.Unlock()
	if last, ok := r.lastLogged[key]; ok && now.Sub(last) < interval {
		return false
	}

	// When the map is full, try to make room by dropping expired keys.
	if len(r.lastLogged) >= maxWarnings {
		maps.DeleteFunc(r.lastLogged, func(_ string, last time.Time) bool { return now.Sub(last) >= warnInterval })
	}
	if len(r.lastLogged) >= maxWarnings {
		return false
	}
	r.lastLogged[key] = now
	return true
}

// count returns how often a problem was recorded, including the occurrences that were not logged.
func (r *problemRecorder) count(problem Problem) int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.counts[problem]
}
