package transport

import (
	"net"
	"slices"
	"sync"
	"time"
)

// evictionDelay is how long a new stream can wait before it can be evicted, provided that its host is within
// its share. It covers one TCP retransmission (200 ms), and still drains a listen backlog of 4,096 idle connections in
// a second.
const evictionDelay = 250 * time.Millisecond

// streamLimiter bounds the memory held by inbound streams. A stream is waiting until its message has been authenticated and
// can be served. At capacity, the limiter evicts the oldest waiting stream of the host with the highest usage. If that host
// is within its share, the load looks like a burst of members, and new streams are held back for up to evictionDelay
// instead. A stream that is being served is never evicted.
type streamLimiter struct {
	capacity  int // bytes
	hostShare int // bytes of waiting streams per host to which evictionDelay applies

	mu      sync.Mutex
	freed   *sync.Cond
	used    int              // guarded by mu; bytes
	streams []*inboundStream // guarded by mu; oldest first
	closed  bool             // guarded by mu
}

type inboundStream struct {
	net.Conn
	limiter  *streamLimiter
	host     string
	done     chan struct{} // closed with the stream
	admitted time.Time     // guarded by limiter.mu
	reserved int           // guarded by limiter.mu; bytes
	served   bool          // guarded by limiter.mu
	closed   bool          // guarded by limiter.mu
}

func newStreamLimiter(capacity, hostShare int) *streamLimiter {
	l := &streamLimiter{capacity: capacity, hostShare: hostShare}
	l.freed = sync.NewCond(&l.mu)
	return l
}

// admit starts tracking conn, and reserves the given number of bytes for the new stream. admit may block or evict other
// streams. If the limiter is closed, admit closes conn and returns nil.
func (l *streamLimiter) admit(conn net.Conn, bytes int) *inboundStream {
	s := &inboundStream{Conn: conn, limiter: l, host: conn.RemoteAddr().String(), done: make(chan struct{})}
	if host, _, err := net.SplitHostPort(s.host); err == nil {
		s.host = host
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.streams = append(l.streams, s)
	if !l.reserveLocked(s, bytes) {
		return nil
	}
	s.admitted = time.Now()
	return s
}

// grow reserves additional bytes. It may block or evict other streams, and returns false if s was closed.
func (s *inboundStream) grow(bytes int) bool {
	s.limiter.mu.Lock()
	defer s.limiter.mu.Unlock()
	return s.limiter.reserveLocked(s, bytes)
}

// reserveLocked evicts other streams or waits until the bytes fit, releasing l.mu meanwhile. If s or the limiter is
// closed, it returns false and leaves s closed.
func (l *streamLimiter) reserveLocked(s *inboundStream, bytes int) bool {
	for !s.closed && !l.closed && l.used+bytes > l.capacity {
		victim, delay := l.selectVictimLocked(s)
		switch {
		case victim == nil: // no stream can be evicted, so wait for one to be closed
			l.freed.Wait()
		case delay > 0: // the victim may still wait
			timer := time.AfterFunc(delay, func() { // sync.Cond has no timeout
				l.mu.Lock()
				defer l.mu.Unlock()
				l.freed.Broadcast()
			})
			l.freed.Wait()
			timer.Stop()
		default:
			_ = l.removeLocked(victim)
		}
	}

	if l.closed {
		_ = l.removeLocked(s)
	}
	if s.closed {
		return false
	}
	s.reserved += bytes
	l.used += bytes
	return true
}

// selectVictimLocked returns the oldest waiting stream of the host whose waiting streams hold the most bytes, or nil.
// The caller must not evict it before the delay, which can be negative, has passed.
func (l *streamLimiter) selectVictimLocked(requester *inboundStream) (victim *inboundStream, delay time.Duration) {
	isEvictable := func(s *inboundStream) bool {
		return !s.served && s != requester && s.reserved > 0
	}

	bytesByHost := make(map[string]int)
	for _, s := range l.streams {
		if isEvictable(s) {
			bytesByHost[s.host] += s.reserved
		}
	}

	// The streams are ordered by age, so the oldest one wins a tie.
	for _, s := range l.streams {
		if !isEvictable(s) {
			continue
		}
		if victim == nil || bytesByHost[s.host] > bytesByHost[victim.host] {
			victim = s
		}
	}

	if victim == nil || bytesByHost[victim.host] > l.hostShare {
		return victim, 0
	}
	return victim, evictionDelay - time.Since(victim.admitted)
}

func (l *streamLimiter) removeLocked(s *inboundStream) error {
	if s.closed {
		return nil
	}
	s.closed = true
	close(s.done)
	l.used -= s.reserved
	l.streams = slices.DeleteFunc(l.streams, func(other *inboundStream) bool { return other == s })
	l.freed.Broadcast()
	return s.Conn.Close()
}

// markServed exempts the stream from eviction.
func (s *inboundStream) markServed() {
	s.limiter.mu.Lock()
	defer s.limiter.mu.Unlock()
	s.served = true
}

// Close closes the connection and releases its bytes. It is idempotent.
func (s *inboundStream) Close() error {
	s.limiter.mu.Lock()
	defer s.limiter.mu.Unlock()
	return s.limiter.removeLocked(s)
}

// close closes all current and future streams.
func (l *streamLimiter) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	for len(l.streams) > 0 {
		_ = l.removeLocked(l.streams[0]) // shrinks l.streams
	}
	l.freed.Broadcast()
}
