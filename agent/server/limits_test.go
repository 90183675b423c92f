package server

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"k8s.io/client-go/rest"
)

// Connections with incomplete requests must not block health checks.
func TestConnectionFlood(t *testing.T) {
	// Without read timeouts, only the connection limit can close a connection.
	s := newHTTPFixture(t, false, func(s *http.Server) { s.ReadHeaderTimeout, s.ReadTimeout = 0, 0 })
	const total = 1000
	conns := make([]net.Conn, total)
	for i := range conns {
		conn, err := net.Dial("tcp", s.debug)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		conns[i] = conn
		// The write fails if the server has already evicted the connection.
		_, _ = io.WriteString(conn, "GET /debug/decisions HTTP/1.1\r\nHost: localhost\r\nX-Slow: ")
		if i%100 == 0 {
			if code, _, _ := s.doRequest("GET", s.debug, "/healthz", ""); code != http.StatusOK {
				t.Fatalf("health check with %d connections: got %d, want 200", i, code)
			}
		}
	}

	// The server must have closed all but maxConnections of the connections.
	closed := make(chan struct{}, total)
	for _, conn := range conns {
		go func() {
			_, _ = conn.Read(make([]byte, 1))
			closed <- struct{}{}
		}()
	}
	timeout := time.After(time.Minute)
	for i := range total - maxConnections {
		select {
		case <-closed:
		case <-timeout:
			t.Fatalf("%d connections are open, want at most %d", total-i, maxConnections)
		}
	}
}

func TestLimitConcurrency(t *testing.T) {
	release := make(chan struct{})
	handler := limitConcurrency(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { <-release }), 2)
	codes := make(chan int, 3)
	for range 3 {
		go func() {
			w := httptest.NewRecorder()
			handler.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/", nil))
			codes <- w.Code
		}()
	}
	if code := <-codes; code != http.StatusServiceUnavailable {
		t.Errorf("third request: got %d, want 503", code)
	}
	close(release)
	for range 2 {
		if code := <-codes; code != http.StatusOK {
			t.Errorf("admitted request: got %d, want 200", code)
		}
	}
}

func TestActiveConnectionIsNotEvicted(t *testing.T) {
	c := &connTracker{}
	newConn := func() net.Conn {
		local, remote := net.Pipe()
		t.Cleanup(func() { local.Close(); remote.Close() })
		return local
	}
	first := newConn()
	c.onStateChange(first, http.StateNew)
	handler := c.limitRequests(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		// While the first connection serves this request, new connections exceed the limit by one.
		var second net.Conn
		for i := range maxConnections {
			conn := newConn()
			c.onStateChange(conn, http.StateNew)
			if i == 0 {
				second = conn
			}
		}
		if c.open[first] == nil || c.open[second] != nil || len(c.open) != maxConnections {
			t.Errorf("got active connection open=%t, oldest idle connection open=%t and %d in total, want true, false and %d",
				c.open[first] != nil, c.open[second] != nil, len(c.open), maxConnections)
		}
	}))
	r := httptest.NewRequest(http.MethodGet, "/", nil)
	handler.ServeHTTP(httptest.NewRecorder(), r.WithContext(c.connContext(r.Context(), first)))
	c.onStateChange(first, http.StateIdle)
	c.onStateChange(newConn(), http.StateNew)
	c.onStateChange(first, http.StateClosed)
	if len(c.open) > maxConnections || c.open[first] != nil {
		t.Errorf("got %d tracked connections, want at most %d and not the closed one", len(c.open), maxConnections)
	}
}

// Requests that wait for the API server to authenticate them must not block the liveness probe.
func TestRequestFlood(t *testing.T) {
	hangingAPI := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body) // net/http detects a disconnect only after the body is read
		<-r.Context().Done()
	}))
	defer hangingAPI.Close()
	s := newTLSFixture(t, &rest.Config{Host: hangingAPI.URL, QPS: -1})
	for i := range 2 * maxConnections {
		conn, err := tls.Dial("tcp", s.debug, &tls.Config{InsecureSkipVerify: true})
		if err != nil {
			t.Fatalf("connection %d failed: %v", i, err)
		}
		defer conn.Close()
		if _, err := fmt.Fprintf(conn,
			"GET /debug/members HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer %d\r\n\r\n", i); err != nil {
			t.Fatal(err)
		}
	}
	for range 10 {
		if code, _ := s.doRequest("https://"+s.debug+"/healthz", ""); code != http.StatusOK {
			t.Errorf("health check: got %d, want 200", code)
		}
	}
}
