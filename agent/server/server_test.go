package server

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/status/verdict"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// httpFixture runs the servers on loopback.
type httpFixture struct {
	*testing.T
	debug, metrics string // addresses
	conditions     []Condition
}

// newHTTPFixture runs the servers until the test ends. Each adjust function is applied to both before they start.
func newHTTPFixture(t *testing.T, profiling bool, adjust ...func(*http.Server)) *httpFixture {
	t.Helper()
	s := &httpFixture{T: t, conditions: []Condition{{Name: "started", OK: true}}}
	d := NewDecisionLog()
	d.Add(time.Now(), "nri", "ns", "one", []verdict.Finding{{Key: "k1"}})
	v := newEmptyView("n1")
	v.Decisions, v.Conditions = d, func() []Condition { return s.conditions }
	servers, err := Listen(newOptions(config.HTTP{DebugAddress: "127.0.0.1:0", MetricsAddress: "127.0.0.1:0",
		Profiling: profiling}, v))
	if err != nil {
		t.Fatal(err)
	}
	s.debug, s.metrics = servers.servers[0].listener.Addr().String(), servers.servers[1].listener.Addr().String()
	for _, f := range adjust {
		for _, server := range servers.servers {
			f(server.server)
		}
	}
	runServers(t, servers)
	return s
}

func newOptions(c config.HTTP, v *View) Options {
	return Options{HTTP: c, View: v, Metrics: http.HandlerFunc(serveFakeMetrics), Log: zap.NewNop()}
}

// runServers serves until the test ends.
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
func (s *httpFixture) doRequest(method, address, path, host string) (int, string, http.Header) {
	s.Helper()
	request, err := http.NewRequestWithContext(s.Context(), method, "http://"+address+path, nil)
	if err != nil {
		s.Fatal(err)
	}
	if host != "" {
		request.Host = host
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		s.Fatal(err)
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		s.Fatal(err)
	}
	return response.StatusCode, string(body), response.Header
}

func TestHTTPResponses(t *testing.T) {
	s, profiled := newHTTPFixture(t, false), newHTTPFixture(t, true)
	for _, test := range []struct {
		method, address, path, host string
		want                        int
		contains                    string
	}{
		{"GET", s.debug, "/healthz", "", 200, "ok"},
		{"GET", s.metrics, "/healthz", "", 200, "ok"},
		{"HEAD", s.debug, "/healthz", "", 200, ""},
		{"GET", s.debug, "/readyz", "", 200, "ready"},
		{"GET", s.debug, "/debug/decisions", "", 200, `"key": "k1"`},
		{"GET", s.debug, "/debug/decisions?key=k2", "", 200, `"items": []`},
		{"GET", s.debug, "/debug/decisions?limit=abc", "", 400, "limit must be a number from 1 to 1000"},
		{"GET", s.debug, "/debug/decisions?nod=n1", "", 400, "supported parameters: target, key, reason, limit"},
		{"GET", s.debug, "/debug/decisions?a;b", "", 400, "unknown parameter"},
		{"GET", s.metrics, "/metrics", "", 200, "unstale_build_info"},

		{"GET", s.debug, "/metrics", "", 404, ""},
		{"GET", s.metrics, "/debug/decisions", "", 404, ""},
		{"GET", s.metrics, "/readyz", "", 404, ""},
		{"GET", s.debug, "/", "", 200, "<title>n1 · unstale</title>"},
		{"GET", s.debug, "/?typo=x", "", 400, "supported parameters: q"},
		{"GET", s.debug, "/more", "", 404, ""},
		{"GET", s.metrics, "/", "", 404, ""},
		{"GET", s.debug, "/healthz/more", "", 404, ""},

		{"GET", s.debug, "/debug/pprof/", "", 404, ""},
		{"GET", s.debug, "/debug/pprof/cmdline", "", 404, ""},
		{"GET", profiled.debug, "/debug/pprof/", "", 200, "goroutine"},
		{"GET", profiled.debug, "/debug/pprof/heap?debug=1", "", 200, "heap profile"},
		{"GET", profiled.debug, "/debug/pprof/cmdline", "", 200, ".test"},
		{"GET", profiled.debug, "/debug/pprof/symbol", "", 200, "num_symbols"},
		{"GET", profiled.debug, "/debug/pprof/trace?seconds=0.01", "", 200, ""},
		{"GET", profiled.metrics, "/debug/pprof/", "", 404, ""},
		{"POST", profiled.debug, "/debug/pprof/symbol", "", 405, ""},

		{"POST", s.debug, "/debug/decisions", "", 405, "this endpoint is read-only"},
		{"PUT", s.debug, "/healthz", "", 405, ""},
		{"DELETE", s.debug, "/", "", 405, ""},
		{"PATCH", s.metrics, "/metrics", "", 405, ""},
		{"OPTIONS", s.metrics, "/metrics", "", 405, ""},
		{"TRACE", s.debug, "/readyz", "", 405, ""},
		{"BREW", s.debug, "/readyz", "", 405, ""},

		{"GET", s.debug, "/debug/decisions", "evil.example", 403, "must be an IP address or localhost"},
		{"GET", s.debug, "/debug/decisions", "evil.example:9810", 403, ""},
		{"GET", s.metrics, "/metrics", "localhost.evil.example", 403, ""},
		{"GET", s.debug, "/healthz", "127.0.0.1.evil.example", 403, ""},
		{"GET", s.debug, "/healthz", "localhost", 200, ""},
		{"GET", s.debug, "/healthz", "LocalHost:9810", 200, ""},
		{"GET", s.debug, "/healthz", "192.0.2.1", 200, ""},
		{"GET", s.debug, "/healthz", "[::1]:9810", 200, ""},
		{"GET", s.debug, "/healthz", "[::1]", 200, ""},
	} {
		code, body, header := s.doRequest(test.method, test.address, test.path, test.host)
		if code != test.want || !strings.Contains(body, test.contains) {
			t.Errorf("%s %s (Host %q): got %d %q, want %d with %q", test.method, test.path, test.host, code, body,
				test.want, test.contains)
		}
		if header.Get("X-Content-Type-Options") != "nosniff" || header.Get("Cache-Control") != "no-store" ||
			header.Get("Access-Control-Allow-Origin") != "" {
			t.Errorf("%s %s: unexpected security headers: %v", test.method, test.path, header)
		}
		if test.want == 405 && header.Get("Allow") != "GET, HEAD" {
			t.Errorf("%s %s: got Allow %q, want GET, HEAD", test.method, test.path, header.Get("Allow"))
		}
	}
}

func TestReadiness(t *testing.T) {
	s := newHTTPFixture(t, false)
	for _, test := range []struct {
		conditions    []Condition
		want          int
		text, verbose string
	}{
		{nil, 200, "ready\n", "ready\n"},
		{[]Condition{{"started", true, ""}, {"configuration", true, "the previous one is in use"}}, 200, "ready\n",
			"[+] started: ok\n[+] configuration: the previous one is in use\nready\n"},
		{[]Condition{{"started", true, ""}, {"api-server", false, "timed out"}, {"other", false, "broken"}}, 503,
			"api-server: timed out\nother: broken\n",
			"[+] started: ok\n[-] api-server: timed out\n[-] other: broken\nnot ready\n"},
	} {
		s.conditions = test.conditions
		if code, body, _ := s.doRequest("GET", s.debug, "/readyz", ""); code != test.want || body != test.text {
			t.Errorf("%v: got %d %q, want %d %q", test.conditions, code, body, test.want, test.text)
		}
		if code, body, _ := s.doRequest("GET", s.debug, "/readyz?verbose", ""); code != test.want || body != test.verbose {
			t.Errorf("%v: got %d %q, want %d %q", test.conditions, code, body, test.want, test.verbose)
		}
	}
}

func TestListen(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	address := taken.Addr().String()
	for _, test := range []struct {
		config config.HTTP
		want   string
	}{
		{config.HTTP{DebugAddress: address}, "http.debugAddress: cannot listen on " + address},
		{config.HTTP{DebugAddress: "127.0.0.1:0", MetricsAddress: address}, "http.metricsAddress: cannot listen on " +
			address},
	} {
		if _, err := Listen(newOptions(test.config, newEmptyView("n1"))); err == nil ||
			!strings.Contains(err.Error(), test.want) {
			t.Errorf("%+v: got %v, want an error with %q", test.config, err, test.want)
		}
	}
	servers, err := Listen(newOptions(config.HTTP{}, newEmptyView("n1")))
	if err != nil || len(servers.servers) != 0 {
		t.Errorf("without addresses: got %d servers and error %v, want neither", len(servers.servers), err)
	}
	runServers(t, servers) // Run must also work without servers
}

func TestListenReleasesAddressesOnError(t *testing.T) {
	// Another process could take a released ephemeral port on 127.0.0.1.
	address := apiserver.LoopbackIP() + ":9810"
	if _, err := Listen(newOptions(config.HTTP{DebugAddress: address, MetricsAddress: address},
		newEmptyView("n1"))); err == nil {
		t.Fatal("Listen succeeded with the same address for both servers")
	}
	again, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	again.Close()
}

func TestHTTPRejectsLargeHeaders(t *testing.T) {
	s := newHTTPFixture(t, false)
	if code, _, _ := s.doRequest("GET", s.debug, "/debug/decisions?key="+strings.Repeat("x", 64<<10),
		""); code != http.StatusRequestHeaderFieldsTooLarge {
		t.Errorf("got %d, want %d", code, http.StatusRequestHeaderFieldsTooLarge)
	}
}

func TestHTTPTimeouts(t *testing.T) {
	servers, err := Listen(newOptions(config.HTTP{DebugAddress: "127.0.0.1:0", MetricsAddress: "127.0.0.1:0"},
		newEmptyView("n1")))
	if err != nil {
		t.Fatal(err)
	}
	defer servers.close()
	for _, server := range servers.servers {
		if s := server.server; s.ReadHeaderTimeout <= 0 || s.ReadTimeout <= 0 || s.WriteTimeout <= 0 ||
			s.IdleTimeout <= 0 || s.MaxHeaderBytes <= 0 {
			t.Errorf("%s: a timeout or size limit is unset: %+v", server.field, s)
		}
	}
}

// Shutdown waits for slow requests and aborts stuck ones.
func TestRunShutsDownGracefully(t *testing.T) {
	servers := &Servers{}
	started, finish := make(chan struct{}, 2), make(chan struct{})
	mux := http.NewServeMux()
	mux.HandleFunc("/endless", func(_ http.ResponseWriter, r *http.Request) {
		started <- struct{}{}
		<-r.Context().Done()
	})
	mux.HandleFunc("/slow", func(w http.ResponseWriter, _ *http.Request) {
		started <- struct{}{}
		<-finish
		fmt.Fprint(w, "done")
	})
	address := apiserver.LoopbackIP() + ":9810" // not reused by another process after shutdown
	if err := servers.listen("http.debugAddress", address, mux, newOptions(config.HTTP{}, newEmptyView("n1")),
		isNotLoopback); err != nil {
		t.Fatal(err)
	}
	base := "http://" + servers.servers[0].listener.Addr().String()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- servers.Run(ctx) }()
	get := func(path string) <-chan string {
		result := make(chan string, 1)
		go func() {
			response, err := http.Get(base + path)
			if err != nil {
				result <- "aborted"
				return
			}
			defer response.Body.Close()
			body, _ := io.ReadAll(response.Body)
			result <- string(body)
		}()
		<-started
		return result
	}

	// Shut down with two requests in flight. One finishes during the shutdown, and the other never does.
	endless, slow := get("/endless"), get("/slow")
	canceled := time.Now()
	cancel()
	close(finish)
	if got := <-slow; got != "done" {
		t.Errorf("slow request: got %q, want done", got)
	}
	if err := <-done; err != nil {
		t.Error(err)
	}
	if got := <-endless; got != "aborted" {
		t.Errorf("endless request: got %q, want aborted", got)
	}
	if took := time.Since(canceled); took > 10*time.Second {
		t.Errorf("shutdown took %s, want at most 10s", took)
	}
	if _, err := http.Get(base + "/slow"); err == nil {
		t.Error("a request succeeded after shutdown")
	}
}

func TestRunStopsIfOneServerFails(t *testing.T) {
	servers, err := Listen(newOptions(config.HTTP{DebugAddress: "127.0.0.1:0", MetricsAddress: "127.0.0.1:0"},
		newEmptyView("n1")))
	if err != nil {
		t.Fatal(err)
	}
	servers.servers[1].listener.Close()
	if err := servers.Run(t.Context()); err == nil || !strings.HasPrefix(err.Error(), "http.metricsAddress: ") {
		t.Errorf("got %v, want an error that names http.metricsAddress", err)
	}
}

func serveFakeMetrics(w http.ResponseWriter, _ *http.Request) {
	fmt.Fprintln(w, "unstale_build_info 1")
}
