package server

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"sync"
	"time"
)

// maxConnections is how many connections a server holds at once. Each costs some 20 kB and a file descriptor.
const maxConnections = 100

// maxRequests is how many of them may be answered, or wait for that, at once. The others are for who comes next: all
// could wait for their turn, or for the API server's word on false tokens, and a kubelet that finds no place restarts
// the agent.
const maxRequests = maxConnections / 2

// connections bound how many a server holds. One too many takes the place of the one that has been without a request
// the longest, so that clients that only hold connections keep nobody out, a kubelet that asks for health least of all.
type connections struct {
	mu   sync.Mutex
	open map[net.Conn]*connection // guarded by mu
}

type connection struct {
	since     time.Time // when it began to wait for a request
	answering bool
}

// connectionKey is where a request's context has its connection.
type connectionKey struct{}

// with is http.Server's ConnContext.
func (c *connections) with(ctx context.Context, conn net.Conn) context.Context {
	return context.WithValue(ctx, connectionKey{}, conn)
}

// changed is http.Server's ConnState.
func (c *connections) changed(conn net.Conn, state http.ConnState) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch state {
	case http.StateNew:
		if len(c.open) >= maxConnections {
			c.closeOne(conn)
		}
		if c.open == nil {
			c.open = map[net.Conn]*connection{}
		}
		c.open[conn] = &connection{since: time.Now()}
	case http.StateIdle:
		if one := c.open[conn]; one != nil {
			*one = connection{since: time.Now()}
		}
	case http.StateClosed, http.StateHijacked:
		delete(c.open, conn)
	}
}

// closeOne closes the connection that waits the longest; the new one where all are being answered. The caller holds mu.
func (c *connections) closeOne(another net.Conn) {
	longest := another
	var since time.Time
	for conn, one := range c.open {
		if !one.answering && (longest == another || one.since.Before(since)) {
			longest, since = conn, one.since
		}
	}
	delete(c.open, longest)
	if secured, ok := longest.(*tls.Conn); ok {
		longest = secured.NetConn() // closing the other one would wait until its farewell is sent
	}
	longest.Close()
}

// answer marks the connection of each request while it is answered. Where too many are, only who asks for health is.
func (c *connections) answer(handler http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		conn, _ := r.Context().Value(connectionKey{}).(net.Conn)
		if !c.begin(conn, isHealth(r.URL.Path)) {
			tryAgain(w)
			return
		}
		handler.ServeHTTP(w, r)
	})
}

// begin reports whether there is room for another answer.
func (c *connections) begin(conn net.Conn, health bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	answering := 0
	for _, one := range c.open {
		if one.answering {
			answering++
		}
	}
	if answering >= maxRequests && !health {
		return false
	}
	if one := c.open[conn]; one != nil {
		one.answering = true
	}
	return true
}
