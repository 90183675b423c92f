package server

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// Indexes into Servers.servers when both servers are enabled.
const (
	debugIndex   = 0
	metricsIndex = 1
)

// loopbackConfig enables both servers on free loopback ports.
var loopbackConfig = config.HTTP{DebugAddress: "127.0.0.1:0", MetricsAddress: "127.0.0.1:0"}

// httpFixture runs the servers on loopback.
type httpFixture struct {
	*testing.T
	debug, metrics string // addresses
	conditions     []Condition
}

// newHTTPFixture runs the debug and metrics servers until the test ends. They serve a ready agent on the node n1, which
// has made one decision, about the key k1. Each adjust function is applied to both servers before they start.
func newHTTPFixture(t *testing.T, adjust ...func(*http.Server)) *httpFixture {
	t.Helper()
	f := &httpFixture{T: t, conditions: []Condition{{Name: "started", OK: true}}}
	v := newEmptyView("n1")
	v.Conditions = func() []Condition { return f.conditions }
	v.Decisions.Add(time.Now(), "nri", "ns", "one", []verdict.Finding{{Key: "k1"}})

	servers := mustListen(t, newOptions(loopbackConfig, v))
	f.debug = servers.servers[debugIndex].listener.Addr().String()
	f.metrics = servers.servers[metricsIndex].listener.Addr().String()

	for _, adjustServer := range adjust {
		for _, server := range servers.servers {
			adjustServer(server.server)
		}
	}
	runServers(t, servers)
	return f
}

func mustListen(t *testing.T, opts Options) *Servers {
	t.Helper()
	servers, err := Listen(opts)
	if err != nil {
		t.Fatal(err)
	}
	return servers
}

func newOptions(c config.HTTP, v *View) Options {
	return Options{HTTP: c, View: v, Metrics: http.HandlerFunc(serveFakeMetrics), Log: zap.NewNop()}
}

// runServers serves in the background until the test ends, and fails the test if Run returns an error.
func runServers(t *testing.T, servers *Servers) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- servers.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// doRequest returns the status code, body and header of a response. If host is set, it overrides the Host header.
func (f *httpFixture) doRequest(method, address, path, host string) (int, string, http.Header) {
	f.Helper()
	request, err := http.NewRequestWithContext(f.Context(), method, "http://"+address+path, nil)
	if err != nil {
		f.Fatal(err)
	}
	if host != "" {
		request.Host = host
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		f.Fatal(err)
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		f.Fatal(err)
	}
	return response.StatusCode, string(body), response.Header
}

// TestHTTPResponses verifies which paths, methods and Host headers each server accepts on loopback, and that every
// response has the security headers. The servers belong to an agent on the node n1, whose only decision is about the key
// k1.
func TestHTTPResponses(t *testing.T) {
	f := newHTTPFixture(t)
	for _, test := range []struct {
		method, address, path string
		host                  string // overrides the Host header
		wantCode              int
		wantText              string // part of the body
	}{
		// Health checks, the debug API and metrics.
		{method: "GET", address: f.debug, path: "/healthz", wantCode: 200, wantText: "ok"},
		{method: "GET", address: f.metrics, path: "/healthz", wantCode: 200, wantText: "ok"},
		{method: "HEAD", address: f.debug, path: "/healthz", wantCode: 200},
		{method: "GET", address: f.debug, path: "/readyz", wantCode: 200, wantText: "ready"},
		{method: "GET", address: f.debug, path: "/debug/decisions", wantCode: 200, wantText: `"key": "k1"`},
		{method: "GET", address: f.debug, path: "/debug/decisions?key=k2", wantCode: 200, wantText: `"items": []`},
		{
			method:   "GET",
			address:  f.debug,
			path:     "/debug/decisions?limit=abc",
			wantCode: 400,
			wantText: "limit must be a number from 1 to 1000",
		},
		{
			method:   "GET",
			address:  f.debug,
			path:     "/debug/decisions?nod=n1",
			wantCode: 400,
			wantText: "supported parameters: target, key, reason, limit",
		},
		{method: "GET", address: f.debug, path: "/debug/decisions?a;b", wantCode: 400, wantText: "unknown parameter"},
		{method: "GET", address: f.metrics, path: "/metrics", wantCode: 200, wantText: "unstale_build_info"},

		// Each server has only its own paths.
		{method: "GET", address: f.debug, path: "/metrics", wantCode: 404},
		{method: "GET", address: f.metrics, path: "/debug/decisions", wantCode: 404},
		{method: "GET", address: f.metrics, path: "/readyz", wantCode: 404},
		{method: "GET", address: f.debug, path: "/", wantCode: 200, wantText: "<title>n1 · unstale</title>"},
		{method: "GET", address: f.debug, path: "/?typo=x", wantCode: 400, wantText: "supported parameters: q"},
		{method: "GET", address: f.debug, path: "/more", wantCode: 404},
		{method: "GET", address: f.metrics, path: "/", wantCode: 404},
		{method: "GET", address: f.debug, path: "/healthz/more", wantCode: 404},

		{method: "GET", address: f.debug, path: "/debug/pprof/", wantCode: 404},

		// Methods other than GET and HEAD are rejected.
		{method: "POST", address: f.debug, path: "/debug/decisions", wantCode: 405, wantText: "this endpoint is read-only"},
		{method: "PUT", address: f.debug, path: "/healthz", wantCode: 405},
		{method: "DELETE", address: f.debug, path: "/", wantCode: 405},
		{method: "PATCH", address: f.metrics, path: "/metrics", wantCode: 405},
		{method: "OPTIONS", address: f.metrics, path: "/metrics", wantCode: 405},
		{method: "TRACE", address: f.debug, path: "/readyz", wantCode: 405},
		{method: "BREW", address: f.debug, path: "/readyz", wantCode: 405},

		// The Host header must be an IP address or localhost.
		{
			method:   "GET",
			address:  f.debug,
			path:     "/debug/decisions",
			host:     "evil.example",
			wantCode: 403,
			wantText: "must be an IP address or localhost",
		},
		{method: "GET", address: f.debug, path: "/debug/decisions", host: "evil.example:7950", wantCode: 403},
		{method: "GET", address: f.metrics, path: "/metrics", host: "localhost.evil.example", wantCode: 403},
		{method: "GET", address: f.debug, path: "/healthz", host: "127.0.0.1.evil.example", wantCode: 403},
		{method: "GET", address: f.debug, path: "/healthz", host: "localhost", wantCode: 200},
		{method: "GET", address: f.debug, path: "/healthz", host: "LocalHost:7950", wantCode: 200},
		{method: "GET", address: f.debug, path: "/healthz", host: "192.0.2.1", wantCode: 200},
		{method: "GET", address: f.debug, path: "/healthz", host: "[::1]:7950", wantCode: 200},
		{method: "GET", address: f.debug, path: "/healthz", host: "[::1]", wantCode: 200},
	} {
		code, body, header := f.doRequest(test.method, test.address, test.path, test.host)
		if code != test.wantCode || !strings.Contains(body, test.wantText) {
			t.Errorf("%s %s (Host %q): got %d %q, want %d with %q",
				test.method, test.path, test.host, code, body, test.wantCode, test.wantText)
		}
		for name, want := range map[string]string{
			"X-Content-Type-Options":      "nosniff",
			"Cache-Control":               "no-store",
			"Access-Control-Allow-Origin": "", // must be absent
		} {
			if got := header.Get(name); got != want {
				t.Errorf("%s %s: got %s %q, want %q", test.method, test.path, name, got, want)
			}
		}
		if test.wantCode == http.StatusMethodNotAllowed && header.Get("Allow") != "GET, HEAD" {
			t.Errorf("%s %s: got Allow %q, want GET, HEAD", test.method, test.path, header.Get("Allow"))
		}
	}
}

// TestReadiness verifies the status code and the exact body of /readyz, with and without the parameter verbose.
func TestReadiness(t *testing.T) {
	f := newHTTPFixture(t)
	for _, test := range []struct {
		name                  string
		conditions            []Condition
		wantCode              int
		wantBody, wantVerbose string
	}{
		{
			name:        "no conditions",
			wantCode:    http.StatusOK,
			wantBody:    "ready\n",
			wantVerbose: "ready\n",
		},
		{
			name: "warning",
			conditions: []Condition{
				{Name: "started", OK: true},
				{Name: "configuration", OK: true, Message: "this agent is paused"},
			},
			wantCode:    http.StatusOK,
			wantBody:    "ready\n",
			wantVerbose: "[+] started: ok\n[+] configuration: this agent is paused\nready\n",
		},
		{
			name: "two failures",
			conditions: []Condition{
				{Name: "started", OK: true},
				{Name: "api-server", Message: "timed out"},
				{Name: "other", Message: "broken"},
			},
			wantCode:    http.StatusServiceUnavailable,
			wantBody:    "api-server: timed out\nother: broken\n",
			wantVerbose: "[+] started: ok\n[-] api-server: timed out\n[-] other: broken\nnot ready\n",
		},
	} {
		f.conditions = test.conditions

		code, body, _ := f.doRequest("GET", f.debug, "/readyz", "")
		if code != test.wantCode || body != test.wantBody {
			t.Errorf("%s: got %d %q, want %d %q", test.name, code, body, test.wantCode, test.wantBody)
		}
		code, body, _ = f.doRequest("GET", f.debug, "/readyz?verbose", "")
		if code != test.wantCode || body != test.wantVerbose {
			t.Errorf("%s, verbose: got %d %q, want %d %q", test.name, code, body, test.wantCode, test.wantVerbose)
		}
	}
}

// TestListen verifies that the error for an address in use names the configuration field, and that both servers can be
// disabled.
func TestListen(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	address := taken.Addr().String()

	for field, cfg := range map[string]config.HTTP{
		"http.debugAddress":   {DebugAddress: address},
		"http.metricsAddress": {DebugAddress: "127.0.0.1:0", MetricsAddress: address},
	} {
		t.Run(field+" is in use", func(t *testing.T) {
			_, err := Listen(newOptions(cfg, newEmptyView("n1")))
			want := field + ": cannot listen on " + address
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want an error with %q", err, want)
			}
		})
	}

	t.Run("no addresses", func(t *testing.T) {
		servers := mustListen(t, newOptions(config.HTTP{}, newEmptyView("n1")))
		if n := len(servers.servers); n != 0 {
			t.Errorf("got %d servers, want 0", n)
		}
		runServers(t, servers) // Run must also work without servers
	})
}

// TestListenReleasesAddressesOnError verifies that the debug address is free again after Listen fails to bind the
// metrics address.
func TestListenReleasesAddressesOnError(t *testing.T) {
	// Use a loopback IP of this test's own, because another process could take a released port on 127.0.0.1.
	address := apiserver.LoopbackIP() + ":7950"
	opts := newOptions(config.HTTP{DebugAddress: address, MetricsAddress: address}, newEmptyView("n1"))
	if _, err := Listen(opts); err == nil {
		t.Fatal("Listen succeeded with the same address for both servers")
	}

	listener, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	listener.Close()
}

// pipeListener is an in-memory listener, for tests in virtual time.
type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
}

func (l pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

func (l pipeListener) Close() error {
	close(l.closed)
	return nil
}

func (l pipeListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// newPipeServers returns one server for handler on a pipeListener. get requests a path from it, and returns the status
// and body of the response, or "aborted" if there is none.
func newPipeServers(handler http.Handler) (servers *Servers, get func(path string) string) {
	listener := pipeListener{conns: make(chan net.Conn), closed: make(chan struct{})}
	dial := func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		select {
		case listener.conns <- server:
			return client, nil
		case <-listener.closed:
			return nil, net.ErrClosed
		}
	}
	client := &http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	get = func(path string) string {
		response, err := client.Get("http://localhost" + path)
		if err != nil {
			return "aborted"
		}
		defer response.Body.Close()
		body, _ := io.ReadAll(response.Body)
		return response.Status + ": " + string(body)
	}
	return &Servers{servers: []*httpServer{{listener: listener, server: newLimitedServer(handler, zap.NewNop())}}}, get
}

// TestHTTPRejectsLargeHeaders verifies that a request line far above maxHeaderBytes gets a 431.
func TestHTTPRejectsLargeHeaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		servers, get := newPipeServers(http.NotFoundHandler())
		runServers(t, servers)
		if got := get("/?key=" + strings.Repeat("x", 64<<10)); !strings.HasPrefix(got, "431 ") {
			t.Errorf("got %q, want a 431", got)
		}
	})
}

// TestHTTPTimeouts verifies that both servers set all timeouts and the limit on the size of headers.
func TestHTTPTimeouts(t *testing.T) {
	servers := mustListen(t, newOptions(loopbackConfig, newEmptyView("n1")))
	defer servers.close()

	for _, server := range servers.servers {
		s := server.server
		shortestTimeout := min(s.ReadHeaderTimeout, s.ReadTimeout, s.WriteTimeout, s.IdleTimeout)
		if shortestTimeout <= 0 || s.MaxHeaderBytes <= 0 {
			t.Errorf("%s: a timeout or size limit is unset: %+v", server.field, s)
		}
	}
}

// TestRunShutsDownGracefully verifies that a shutdown lets a slow request finish, aborts an endless request, and closes
// the listener.
func TestRunShutsDownGracefully(t *testing.T) {
	framework.UseProductionDeadlines(t)
	synctest.Test(t, func(t *testing.T) {
		mux := http.NewServeMux()
		mux.HandleFunc("/endless", func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
		mux.HandleFunc("/slow", func(w http.ResponseWriter, _ *http.Request) {
			time.Sleep(shutdownTimeout / 2)
			fmt.Fprint(w, "done")
		})
		servers, get := newPipeServers(mux)

		var requests sync.WaitGroup
		requests.Go(func() { framework.Equal(t, get("/endless"), "aborted") })
		requests.Go(func() { framework.Equal(t, get("/slow"), "200 OK: done") })
		const uptime = time.Millisecond // the shutdown starts with both requests in flight
		ctx, cancel := context.WithTimeout(t.Context(), uptime)
		defer cancel()
		start := time.Now()
		framework.Equal(t, servers.Run(ctx), nil)
		requests.Wait()
		framework.Equal(t, time.Since(start), uptime+shutdownTimeout)
		framework.Equal(t, get("/slow"), "aborted")
	})
}

// TestRunStopsIfOneServerFails closes the listener of the metrics server. Run must return an error that names the
// metrics server, instead of continuing with the debug server alone.
func TestRunStopsIfOneServerFails(t *testing.T) {
	servers := mustListen(t, newOptions(loopbackConfig, newEmptyView("n1")))
	servers.servers[metricsIndex].listener.Close()

	err := servers.Run(t.Context())
	if err == nil || !strings.HasPrefix(err.Error(), "http.metricsAddress: ") {
		t.Errorf("got %v, want an error that names http.metricsAddress", err)
	}
}

func serveFakeMetrics(w http.ResponseWriter, _ *http.Request) {
	fmt.Fprintln(w, "unstale_build_info 1")
}
