package server

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"sync"
	"time"
)

// maxConnections limits the open connections of a server. Each uses about 20 kB and a file descriptor.
const maxConnections = 100

// maxRequests limits active and queued requests. The other connections remain available for liveness probes.
const maxRequests = maxConnections / 2

// connections enforces maxConnections by evicting the longest-idle connection, so that idle clients cannot block
// probes.
type connections struct {
	mu   sync.Mutex
	open map[net.Conn]*connection // guarded by mu
}

type connection struct {
	since  time.Time // when the connection became idle
	active bool
}

// connectionKey is the context key of a request's net.Conn.
type connectionKey struct{}

// connContext implements http.Server.ConnContext.
func (c *connections) connContext(ctx context.Context, conn net.Conn) context.Context {
	return context.WithValue(ctx, connectionKey{}, conn)
}

// onStateChange implements http.Server.ConnState.
func (c *connections) onStateChange(conn net.Conn, state http.ConnState) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch state {
	case http.StateNew:
		if len(c.open) >= maxConnections {
			c.evictLocked(conn)
		}
		if c.open == nil {
			c.open = map[net.Conn]*connection{}
		}
		c.open[conn] = &connection{since: time.Now()}
	case http.StateIdle:
		if entry := c.open[conn]; entry != nil {
			*entry = connection{since: time.Now()}
		}
	case http.StateClosed, http.StateHijacked:
		delete(c.open, conn)
	}
}

// evictLocked closes the longest-idle connection, or the incoming one if all are active. The caller must hold c.mu.
func (c *connections) evictLocked(incoming net.Conn) {
	oldest := incoming
	var since time.Time
	for conn, entry := range c.open {
		if !entry.active && (oldest == incoming || entry.since.Before(since)) {
			oldest, since = conn, entry.since
		}
	}
	delete(c.open, oldest)
	if secured, ok := oldest.(*tls.Conn); ok {
		oldest = secured.NetConn() // tls.Conn.Close can block on sending close_notify
	}
	oldest.Close()
}

// limitRequests enforces maxRequests for all paths except health checks.
func (c *connections) limitRequests(handler http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		conn, _ := r.Context().Value(connectionKey{}).(net.Conn)
		if !c.tryActivate(conn, isHealth(r.URL.Path)) {
			rejectOverloaded(w)
			return
		}
		handler.ServeHTTP(w, r)
	})
}

// tryActivate marks conn as active, or returns false if the request must be rejected.
func (c *connections) tryActivate(conn net.Conn, health bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	active := 0
	for _, entry := range c.open {
		if entry.active {
			active++
		}
	}
	if active >= maxRequests && !health {
		return false
	}
	if entry := c.open[conn]; entry != nil {
		entry.active = true
	}
	return true
}
