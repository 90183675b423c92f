package server

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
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
		// it may be closed already
		_, _ = io.WriteString(conn, "GET /debug/decisions HTTP/1.1\r\nHost: localhost\r\nX-Slow: ")
		if i%100 == 0 {
			if code, _, _ := s.doRequest("GET", s.debug, "/healthz", ""); code != http.StatusOK {
				t.Fatalf("with %d connections: %d", i, code)
			}
		}
	}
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
			t.Fatalf("%d connections are held, want %d at most", total-i, maxConnections)
		}
	}
}

func TestLimitConcurrency(t *testing.T) {
	reading := make(chan struct{})
	handler := limitConcurrency(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { <-reading }), 2)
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
	close(reading)
	for range 2 {
		if code := <-codes; code != http.StatusOK {
			t.Errorf("admitted request: got %d", code)
		}
	}
}

func TestActiveConnectionIsNotEvicted(t *testing.T) {
	c := &connections{}
	pipe := func() net.Conn {
		entry, other := net.Pipe()
		t.Cleanup(func() { entry.Close(); other.Close() })
		return entry
	}
	first := pipe()
	c.onStateChange(first, http.StateNew)
	handler := c.limitRequests(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		var second net.Conn
		for i := range maxConnections {
			conn := pipe()
			c.onStateChange(conn, http.StateNew)
			if i == 0 {
				second = conn
			}
		}
		if c.open[first] == nil || c.open[second] != nil || len(c.open) != maxConnections {
			t.Errorf("active connection open: %t, oldest idle connection open: %t, total: %d",
				c.open[first] != nil, c.open[second] != nil, len(c.open))
		}
	}))
	r := httptest.NewRequest(http.MethodGet, "/", nil)
	handler.ServeHTTP(httptest.NewRecorder(), r.WithContext(c.connContext(r.Context(), first)))
	c.onStateChange(first, http.StateIdle)
	c.onStateChange(pipe(), http.StateNew)
	c.onStateChange(first, http.StateClosed)
	if len(c.open) > maxConnections || c.open[first] != nil {
		t.Errorf("%d are open", len(c.open))
	}
}

// Requests that wait for a review must not block the liveness probe.
func TestRequestFlood(t *testing.T) {
	silent := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body) // then it is noticed when the client goes
		<-r.Context().Done()
	}))
	defer silent.Close()
	s := newTLSFixture(t, &rest.Config{Host: silent.URL, QPS: -1})
	for i := range 2 * maxConnections {
		conn, err := tls.Dial("tcp", s.debug, &tls.Config{InsecureSkipVerify: true})
		if err != nil {
			t.Fatalf("connection %d is not taken: %v", i, err)
		}
		defer conn.Close()
		if _, err := fmt.Fprintf(conn,
			"GET /debug/members HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer %d\r\n\r\n", i); err != nil {
			t.Fatal(err)
		}
	}
	for range 10 {
		if code, _ := s.doRequest("https://"+s.debug+"/healthz", ""); code != http.StatusOK {
			t.Errorf("health check: got %d", code)
		}
	}
}

func FuzzHTTP(f *testing.F) {
	for _, kind := range []string{"status", "members", "owners", "targets", "released-ips", "recovery", "decisions",
		"config"} {
		f.Add("GET", "/debug/"+kind, "target=a&key=b&reason=c&limit=2", "localhost:9810")
	}
	f.Add("GET", "/", "q=%3Cscript%3E", "localhost")
	f.Add("GET", "/readyz", "verbose", "127.0.0.1")
	f.Add("POST", "/debug/../healthz", "limit=%zz", "evil.example")
	f.Add("HEAD", "//debug//members", ";", "[::1]")
	f.Add("GET", "//", "verbose", "[::1]")
	var handler http.Handler
	f.Fuzz(func(t *testing.T, method, path, query, host string) {
		if handler == nil {
			handler = filterRequests(NewHandler(newSampleView(t), false))
		}
		r := httptest.NewRequest(http.MethodGet, "/", nil)
		r.Method, r.URL.Path, r.URL.RawQuery, r.Host = method, path, query, host
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, r)
		switch w.Code {
		case 200, 400, 403, 404, 405:
		case http.StatusMovedPermanently, http.StatusTemporaryRedirect, http.StatusPermanentRedirect:
			// from /debug to /debug/
			if to := w.Header().Get("Location"); !strings.HasPrefix(to, "/debug/") {
				t.Errorf("%q leads to %q", path, to)
			}
			return
		default:
			t.Errorf("%s %q?%q, Host %q: %d", method, path, query, host, w.Code)
		}
		if w.Code == http.StatusOK && (method != "GET" && method != "HEAD" || !isIPOrLocalhost(host)) {
			t.Errorf("%s with Host %q was served", method, host)
		}
		if w.Code != http.StatusOK && w.Body.Len() > 1000 || w.Header().Get("Authorizer-Control-Allow-Origin") != "" ||
			strings.Contains(w.Header().Get("Content-Type"), "html") &&
				w.Header().Get("Content-Security-Policy") != contentSecurityPolicy {
			t.Errorf("%d bytes of %s, headers %v", w.Body.Len(), fmt.Sprint(w.Code), w.Header())
		}
	})
}
