package transport

import (
	"net"
	"slices"
	"sync"
	"time"
)

// evictionGrace is how long a host within its share has to authenticate a stream before it can be evicted. It covers one
// TCP retransmission (200 ms), and still drains a listen backlog of 4,096 idle connections in a second.
const evictionGrace = 250 * time.Millisecond

// streamLimit bounds the memory that the streams take which others open. Whoever reaches the port can open as many as
// they like, and fill them. So when there is no room, the address that takes most loses its oldest stream. A stream
// that has shown a key is safe from that.
type streamLimit struct {
	bytes     int // for all streams
	hostShare int // unauthenticated bytes per host to which evictionGrace applies

	mu      sync.Mutex
	freed   *sync.Cond
	taken   int               // guarded by mu; bytes
	streams []*incomingStream // guarded by mu; in the order in which they came
	closed  bool              // guarded by mu
}

// An incomingStream is one that another member has opened, or a stranger.
type incomingStream struct {
	net.Conn
	limit    *streamLimit
	host     string
	admitted time.Time // guarded by limit.mu
	bytes    int       // guarded by limit.mu; what it takes
	safe     bool      // guarded by limit.mu; it has shown a key
	gone     bool      // guarded by limit.mu; it is closed
}

func newStreamLimit(bytes, hostShare int) *streamLimit {
	l := &streamLimit{bytes: bytes, hostShare: hostShare}
	l.freed = sync.NewCond(&l.mu)
	return l
}

// admit reserves room for a new stream. For that it may close others, or wait. nil: the stream was closed meanwhile, at
// the end, or to make room for another one.
func (l *streamLimit) admit(conn net.Conn, bytes int) *incomingStream {
	s := &incomingStream{Conn: conn, limit: l, host: conn.RemoteAddr().String()}
	if host, _, err := net.SplitHostPort(s.host); err == nil {
		s.host = host
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.streams = append(l.streams, s)
	if !l.reserve(s, bytes) {
		return nil
	}
	s.admitted = time.Now()
	return s
}

// grow reserves so many bytes more for a stream. For that it may close others, or wait. false: the stream was closed
// meanwhile.
func (s *incomingStream) grow(bytes int) bool {
	s.limit.mu.Lock()
	defer s.limit.mu.Unlock()
	return s.limit.reserve(s, bytes)
}

// reserve is for who holds mu. It waits when streams that are safe take all the room: they end soon.
func (l *streamLimit) reserve(s *incomingStream, bytes int) bool {
	for !s.gone && !l.closed && l.taken+bytes > l.bytes {
		victim, grace := l.greediest(s)
		switch {
		case victim == nil:
			l.freed.Wait()
		case grace > 0:
			timer := time.AfterFunc(grace, func() {
				l.mu.Lock()
				defer l.mu.Unlock()
				l.freed.Broadcast()
			})
			l.freed.Wait()
			timer.Stop()
		default:
			_ = l.remove(victim)
		}
	}
	if l.closed {
		_ = l.remove(s)
	}
	if s.gone {
		return false
	}
	s.bytes += bytes
	l.taken += bytes
	return true
}

// greediest is the oldest stream of the address that takes most, of all that are not safe but this one. It is for who
// holds mu.
func (l *streamLimit) greediest(but *incomingStream) (most *incomingStream, grace time.Duration) {
	bytes := make(map[string]int)
	for _, s := range l.streams {
		if !s.safe && s != but {
			bytes[s.host] += s.bytes
		}
	}
	for _, s := range l.streams {
		if !s.safe && s != but && s.bytes > 0 && (most == nil || bytes[s.host] > bytes[most.host]) {
			most = s
		}
	}
	if most != nil && bytes[most.host] <= l.hostShare {
		grace = evictionGrace - time.Since(most.admitted)
	}
	return most, grace
}

// remove closes a stream. It is for who holds mu.
func (l *streamLimit) remove(s *incomingStream) error {
	if s.gone {
		return nil
	}
	s.gone = true
	l.taken -= s.bytes
	l.streams = slices.DeleteFunc(l.streams, func(other *incomingStream) bool { return other == s })
	l.freed.Broadcast()
	return s.Conn.Close()
}

// trust makes a stream safe.
func (s *incomingStream) trust() {
	s.limit.mu.Lock()
	defer s.limit.mu.Unlock()
	s.safe = true
}

func (s *incomingStream) Close() error {
	s.limit.mu.Lock()
	defer s.limit.mu.Unlock()
	return s.limit.remove(s)
}

// close closes all streams, and those that come later.
func (l *streamLimit) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	for len(l.streams) > 0 {
		_ = l.remove(l.streams[0])
	}
	l.freed.Broadcast()
}
