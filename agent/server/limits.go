package server

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/unstale/unstale/internal/deadline"
)

// maxConnections limits the open connections of a server. Each uses about 20 kB and a file descriptor.
const maxConnections = 100

// maxRequests limits active and queued requests. The other connections remain available for liveness probes.
const maxRequests = maxConnections / 2

// connTracker enforces maxConnections and maxRequests for one server. At the limit it evicts the longest-idle
// connection, so that idle clients cannot block probes. The zero value is ready to use.
type connTracker struct {
	mu   sync.Mutex
	open map[net.Conn]*connState
}

type connState struct {
	idleSince time.Time
	active    bool // whether a request is being handled
}

// connectionKey is the context key of a request's net.Conn.
type connectionKey struct{}

func (c *connTracker) connContext(ctx context.Context, conn net.Conn) context.Context {
	return context.WithValue(ctx, connectionKey{}, conn)
}

// onStateChange implements http.Server.ConnState. It ignores StateActive: a connection counts as active only once
// limitRequests has admitted its request, so a client that never completes its headers can still be evicted.
func (c *connTracker) onStateChange(conn net.Conn, state http.ConnState) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch state {
	case http.StateNew:
		if len(c.open) >= maxConnections {
			c.evictLocked(conn)
		}
		if c.open == nil {
			c.open = map[net.Conn]*connState{}
		}
		c.open[conn] = &connState{idleSince: time.Now()}
	case http.StateIdle:
		if entry := c.open[conn]; entry != nil {
			*entry = connState{idleSince: time.Now()}
		}
	case http.StateClosed, http.StateHijacked:
		delete(c.open, conn)
	}
}

// evictLocked closes the longest-idle connection, or the incoming one if all are active.
func (c *connTracker) evictLocked(incoming net.Conn) {
	victim := incoming
	for conn, state := range c.open {
		if !state.active && (victim == incoming || state.idleSince.Before(c.open[victim].idleSince)) {
			victim = conn
		}
	}
	delete(c.open, victim)

	if tlsConn, ok := victim.(*tls.Conn); ok {
		victim = tlsConn.NetConn() // tls.Conn.Close can block on sending close_notify
	}
	victim.Close()
}

func (c *connTracker) limitRequests(handler http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		conn, _ := r.Context().Value(connectionKey{}).(net.Conn)
		if !c.tryActivate(conn, isProbePath(r.URL.Path)) {
			rejectOverloaded(w)
			return
		}
		handler.ServeHTTP(w, r)
	})
}

// tryActivate admits a request, and protects conn from eviction. Health checks are always admitted.
func (c *connTracker) tryActivate(conn net.Conn, probe bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	active := 0
	for _, entry := range c.open {
		if entry.active {
			active++
		}
	}
	if active >= maxRequests && !probe {
		return false
	}

	// The connection has no entry if it was evicted after its request was read.
	if entry := c.open[conn]; entry != nil {
		entry.active = true
	}
	return true
}

const (
	// maxDebugRequests limits concurrent debug requests. Encoding 10,000 findings takes up to 14 MB.
	maxDebugRequests = 2
	// queueTimeout is how long a request waits in limitConcurrency.
	queueTimeout = 2 * time.Second
)

// limitConcurrency serves at most limit requests at a time. Further requests get a 503 after queueTimeout.
func limitConcurrency(handler http.Handler, limit int) http.Handler {
	semaphore := make(chan struct{}, limit)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case semaphore <- struct{}{}:
			defer func() { <-semaphore }()
			handler.ServeHTTP(w, r)
		case <-time.After(deadline.Of(queueTimeout)):
			rejectOverloaded(w)
		case <-r.Context().Done():
		}
	})
}

func rejectOverloaded(w http.ResponseWriter) {
	w.Header().Set("Retry-After", "1")
	http.Error(w, "too many concurrent requests; try again", http.StatusServiceUnavailable)
}
