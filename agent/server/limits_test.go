package server

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/test/framework"
)

// TestConnectionFlood opens more than maxConnections connections, none of which completes its request. It verifies
// that health checks keep succeeding, and that the server closes the excess connections.
func TestConnectionFlood(t *testing.T) {
	// Without read timeouts, only the connection limit can close a connection.
	f := newHTTPFixture(t, func(s *http.Server) {
		s.ReadHeaderTimeout = 0
		s.ReadTimeout = 0
	})

	const total = 3 * maxConnections
	conns := make([]net.Conn, total)
	for i := range conns {
		conn, err := net.Dial("tcp", f.debug)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		conns[i] = conn
		// The write fails if the server has already evicted the connection.
		_, _ = io.WriteString(conn, "GET /debug/decisions HTTP/1.1\r\nHost: localhost\r\nX-Slow: ")
		if i%50 == 0 {
			if code, _, _ := f.doRequest("GET", f.debug, "/healthz", ""); code != http.StatusOK {
				t.Fatalf("health check with %d connections: got %d, want 200", i, code)
			}
		}
	}

	// The server must have closed all but maxConnections of the connections.
	closed := make(chan struct{}, total)
	for _, conn := range conns {
		go func() {
			_, _ = conn.Read(make([]byte, 1)) // blocks until the connection is closed
			closed <- struct{}{}
		}()
	}
	timeout := time.After(framework.Timeout)
	for i := range total - maxConnections {
		select {
		case <-closed:
		case <-timeout:
			t.Fatalf("%d connections are open, want at most %d", total-i, maxConnections)
		}
	}
}

// TestLimitConcurrency sends limit+1 requests to a handler that blocks. The excess request must time out with a 503.
// The other requests must succeed once the handler is unblocked.
func TestLimitConcurrency(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit = 2
		unblock := make(chan struct{})
		blocking := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { <-unblock })
		handler := limitConcurrency(blocking, limit)

		codes := make(chan int, limit+1)
		for range limit + 1 {
			go func() {
				w := httptest.NewRecorder()
				handler.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/", nil))
				codes <- w.Code
			}()
		}
		if code := <-codes; code != http.StatusServiceUnavailable {
			t.Errorf("request over the limit: got %d, want 503", code)
		}

		close(unblock)
		for range limit {
			if code := <-codes; code != http.StatusOK {
				t.Errorf("admitted request: got %d, want 200", code)
			}
		}
	})
}

// TestActiveConnectionIsNotEvicted verifies that the tracker evicts the oldest idle connection. An even older
// connection is serving a request, and must stay open.
func TestActiveConnectionIsNotEvicted(t *testing.T) {
	tracker := &connTracker{}
	openConn := func() net.Conn {
		local, remote := net.Pipe()
		t.Cleanup(func() {
			local.Close()
			remote.Close()
		})
		tracker.onStateChange(local, http.StateNew)
		return local
	}

	// While the first connection serves a request, new connections exceed the limit by one.
	first := openConn()
	handler := tracker.limitRequests(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		oldestIdle := openConn()
		for range maxConnections - 1 {
			openConn()
		}

		if tracker.open[first] == nil {
			t.Error("the active connection was evicted")
		}
		if tracker.open[oldestIdle] != nil {
			t.Error("the oldest idle connection was not evicted")
		}
		if n := len(tracker.open); n != maxConnections {
			t.Errorf("got %d tracked connections, want %d", n, maxConnections)
		}
	}))
	ctx := tracker.connContext(t.Context(), first)
	handler.ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil))

	// After the request, the limit still holds, and the first connection is forgotten when it closes.
	tracker.onStateChange(first, http.StateIdle)
	openConn()
	tracker.onStateChange(first, http.StateClosed)
	if len(tracker.open) > maxConnections || tracker.open[first] != nil {
		t.Errorf("got %d tracked connections, want at most %d and not the closed one", len(tracker.open), maxConnections)
	}
}

// TestRequestFlood verifies that the liveness probe succeeds while many requests wait for an unresponsive API server to
// review their tokens.
func TestRequestFlood(t *testing.T) {
	hangingAPI := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body) // net/http detects a disconnect only after the body is read
		<-r.Context().Done()
	}))
	defer hangingAPI.Close()
	f := newTLSFixture(t, &rest.Config{Host: hangingAPI.URL, QPS: -1})

	// Send more requests than there can be connections, each with its own token.
	for i := range 2 * maxConnections {
		conn, err := tls.Dial("tcp", f.debug, &tls.Config{InsecureSkipVerify: true})
		if err != nil {
			t.Fatalf("connection %d failed: %v", i, err)
		}
		defer conn.Close()
		request := fmt.Sprintf("GET /debug/members HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer %d\r\n\r\n", i)
		if _, err := io.WriteString(conn, request); err != nil {
			t.Fatal(err)
		}
	}

	for range 10 {
		if code, _ := f.doRequest("https://"+f.debug+"/healthz", ""); code != http.StatusOK {
			t.Errorf("health check: got %d, want 200", code)
		}
	}
}
