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

// Whoever holds a thousand connections, and sends half a request on each, keeps nobody out.
func TestManyConnectionsKeepNobodyOut(t *testing.T) {
	// Without read timeouts, only the connection limit can close a connection.
	s := newHTTPScene(t, false, func(s *http.Server) { s.ReadHeaderTimeout, s.ReadTimeout = 0, 0 })
	const many = 1000
	held := make([]net.Conn, many)
	for i := range held {
		conn, err := net.Dial("tcp", s.debug)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		held[i] = conn
		// it may be closed already
		_, _ = io.WriteString(conn, "GET /debug/decisions HTTP/1.1\r\nHost: localhost\r\nX-Slow: ")
		if i%100 == 0 {
			if code, _, _ := s.ask("GET", s.debug, "/healthz", ""); code != http.StatusOK {
				t.Fatalf("with %d connections: %d", i, code)
			}
		}
	}
	closed := make(chan struct{}, many)
	for _, conn := range held {
		go func() {
			_, _ = conn.Read(make([]byte, 1))
			closed <- struct{}{}
		}()
	}
	tooLate := time.After(time.Minute)
	for i := range many - maxConnections {
		select {
		case <-closed:
		case <-tooLate:
			t.Fatalf("%d connections are held, want %d at most", many-i, maxConnections)
		}
	}
}

// Clients that ask for much and read nothing are told to wait their turn, and keep nobody from asking for health.
func TestSlowReadersKeepNobodyOut(t *testing.T) {
	reading := make(chan struct{})
	handler := fewAtOnce(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { <-reading }), 2)
	answers := make(chan int, 3)
	for range 3 {
		go func() {
			w := httptest.NewRecorder()
			handler.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/", nil))
			answers <- w.Code
		}()
	}
	if code := <-answers; code != http.StatusServiceUnavailable {
		t.Errorf("the third is answered %d, want 503", code)
	}
	close(reading)
	for range 2 {
		if code := <-answers; code != http.StatusOK {
			t.Errorf("another is answered %d", code)
		}
	}
}

// A connection that is being answered is not closed for another one.
func TestAnswersAreNotCutOff(t *testing.T) {
	c := &connections{}
	pipe := func() net.Conn {
		one, other := net.Pipe()
		t.Cleanup(func() { one.Close(); other.Close() })
		return one
	}
	first := pipe()
	c.changed(first, http.StateNew)
	handler := c.answer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		var second net.Conn
		for i := range maxConnections {
			conn := pipe()
			c.changed(conn, http.StateNew)
			if i == 0 {
				second = conn
			}
		}
		if c.open[first] == nil || c.open[second] != nil || len(c.open) != maxConnections {
			t.Errorf("the answered one is there: %t, the one that waited the longest: %t, in all %d",
				c.open[first] != nil, c.open[second] != nil, len(c.open))
		}
	}))
	r := httptest.NewRequest(http.MethodGet, "/", nil)
	handler.ServeHTTP(httptest.NewRecorder(), r.WithContext(c.with(r.Context(), first)))
	c.changed(first, http.StateIdle)
	c.changed(pipe(), http.StateNew)
	c.changed(first, http.StateClosed)
	if len(c.open) > maxConnections || c.open[first] != nil {
		t.Errorf("%d are open", len(c.open))
	}
}

// Whoever sends so many requests that wait, for their turn or for the API server's word on false tokens, keeps nobody
// out either: a kubelet that gets no answer restarts the agent.
func TestManyRequestsKeepNobodyOut(t *testing.T) {
	silent := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body) // then it is noticed when the client goes
		<-r.Context().Done()
	}))
	defer silent.Close()
	s := newSecuredScene(t, &rest.Config{Host: silent.URL, QPS: -1})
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
		if code, _ := s.ask("https://"+s.debug+"/healthz", ""); code != http.StatusOK {
			t.Errorf("who asks for health is answered %d", code)
		}
	}
}

func FuzzHTTP(f *testing.F) {
	for _, kind := range []string{"status", "members", "owners", "targets", "lost-addresses", "recovery", "decisions",
		"config"} {
		f.Add("GET", "/debug/"+kind, "target=a&key=b&reason=c&limit=2", "localhost:9810")
	}
	f.Add("GET", "/", "find=%3Cscript%3E", "localhost")
	f.Add("GET", "/reasons", "reason=%22%3E", "localhost")
	f.Add("GET", "/readyz", "verbose", "127.0.0.1")
	f.Add("POST", "/debug/../healthz", "limit=%zz", "evil.example")
	f.Add("HEAD", "//debug//members", ";", "[::1]")
	f.Add("GET", "//", "verbose", "[::1]")
	var handler http.Handler
	f.Fuzz(func(t *testing.T, method, path, query, host string) {
		if handler == nil {
			handler = guard(NewHandler(someView(t), false))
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
		if w.Code == http.StatusOK && (method != "GET" && method != "HEAD" || !namesAddress(host)) {
			t.Errorf("%s with Host %q is answered", method, host)
		}
		if w.Code != http.StatusOK && w.Body.Len() > 1000 || w.Header().Get("Access-Control-Allow-Origin") != "" ||
			strings.Contains(w.Header().Get("Content-Type"), "html") &&
				w.Header().Get("Content-Security-Policy") != pagePolicy {
			t.Errorf("%d bytes of %s, headers %v", w.Body.Len(), fmt.Sprint(w.Code), w.Header())
		}
	})
}
