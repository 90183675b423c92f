package server

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// TestOnLoopback verifies which local addresses of a request count as loopback. An unknown address counts as loopback.
func TestOnLoopback(t *testing.T) {
	for local, want := range map[string]bool{
		"127.0.0.1:7950":          true,
		"127.8.8.8:7950":          true,
		"[::1]:7950":              true,
		"[::ffff:127.0.0.1]:7950": true,
		"192.0.2.1:7950":          false,
		"[2001:db8::1]:7950":      false,
	} {
		address, err := net.ResolveTCPAddr("tcp", local)
		if err != nil {
			t.Fatal(err)
		}
		ctx := context.WithValue(t.Context(), http.LocalAddrContextKey, address)
		r := new(http.Request).WithContext(ctx)
		if got := onLoopback(r); got != want {
			t.Errorf("onLoopback(%s) = %t, want %t", local, got, want)
		}
	}
	if !onLoopback(new(http.Request)) {
		t.Error("onLoopback(unknown address) = false, want true")
	}
}

// FuzzHTTP checks these properties for arbitrary requests:
//   - No request causes a server error or bypasses filterRequests.
//   - No error response echoes the request at length.
//   - No response allows cross-origin reads.
//   - Every HTML response has the content security policy.
func FuzzHTTP(f *testing.F) {
	for _, kind := range debugEndpoints {
		f.Add("GET", "/debug/"+kind, "target=a&key=b&reason=c&limit=2", "localhost:7950")
	}
	f.Add("GET", "/", "q=%3Cscript%3E", "localhost")
	f.Add("GET", "/readyz", "verbose", "127.0.0.1")
	f.Add("POST", "/debug/../healthz", "limit=%zz", "evil.example")
	f.Add("HEAD", "//debug//members", ";", "[::1]")
	f.Add("GET", "//", "verbose", "[::1]")

	// The handler is built on first use and then reused, because newSampleView needs a *testing.T.
	var handler http.Handler
	f.Fuzz(func(t *testing.T, method, path, query, host string) {
		if handler == nil {
			handler = filterRequests(NewHandler(newSampleView(t)))
		}

		r := httptest.NewRequest(http.MethodGet, "/", nil)
		r.Method = method
		r.URL.Path = path
		r.URL.RawQuery = query
		r.Host = host
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, r)

		switch w.Code {
		case http.StatusOK, http.StatusBadRequest, http.StatusForbidden, http.StatusNotFound, http.StatusMethodNotAllowed:
		case http.StatusMovedPermanently, http.StatusTemporaryRedirect, http.StatusPermanentRedirect:
			// ServeMux may add a trailing slash.
			if to := w.Header().Get("Location"); !strings.HasPrefix(to, "/debug/") {
				t.Errorf("%q redirects to %q, want a path under /debug/", path, to)
			}
			return
		default:
			t.Errorf("%s %q?%q, Host %q: unexpected status %d", method, path, query, host, w.Code)
		}

		isRead := method == "GET" || method == "HEAD"
		if w.Code == http.StatusOK && (!isRead || !isIPOrLocalhost(host)) {
			t.Errorf("%s with Host %q was served", method, host)
		}
		if w.Code != http.StatusOK && w.Body.Len() > 1000 {
			t.Errorf("response with status %d has %d bytes, want at most 1000", w.Code, w.Body.Len())
		}
		if origin := w.Header().Get("Access-Control-Allow-Origin"); origin != "" {
			t.Errorf("response allows cross-origin requests from %q", origin)
		}
		isHTML := strings.Contains(w.Header().Get("Content-Type"), "html")
		if isHTML && w.Header().Get("Content-Security-Policy") != contentSecurityPolicy {
			t.Errorf("HTML response lacks the content security policy: %v", w.Header())
		}
	})
}
