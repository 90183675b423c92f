package agent

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"

	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/check"
)

// scrape is what Prometheus reads.
func scrape(t *testing.T, m *metrics) string {
	t.Helper()
	answer := httptest.NewRecorder()
	m.handler().ServeHTTP(answer, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	if answer.Code != http.StatusOK {
		t.Fatalf("status %d: %s", answer.Code, answer.Body)
	}
	return answer.Body.String()
}

// samples are the lines of a scrape that begin so.
func samples(text, prefix string) []string {
	var lines []string
	for line := range strings.Lines(text) {
		if strings.HasPrefix(line, prefix) {
			lines = append(lines, strings.TrimSuffix(line, "\n"))
		}
	}
	return lines
}

func expectSamples(t *testing.T, m *metrics, prefix string, want ...string) {
	t.Helper()
	if got := samples(scrape(t, m), prefix); !slices.Equal(got, want) {
		t.Errorf("%s: got\n%s\nwant\n%s", prefix, strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// passOver is the report of a pass that found some of everything.
func passOver(target string) *status.TargetReport {
	return &status.TargetReport{Target: target, State: status.OK, Resources: []status.ResourceReport{
		{Name: "one", Removed: 2, Findings: []status.Finding{
			{Key: "a", Verdict: status.Keep, Reason: status.MemberAlive},
			{Key: "b", Verdict: status.Keep, Reason: status.MemberAlive},
			{Key: "c", Verdict: status.Wait, Reason: status.Waiting},
			{Key: "d", Path: "status.a", Verdict: status.Remove, Reason: status.NodeGone, Removed: true},
			{Key: "d", Path: "status.b", Verdict: status.Remove, Reason: status.NodeGone, Removed: true},
		}},
		{Name: "two", Findings: []status.Finding{
			{Key: "e", Verdict: status.Remove, Reason: status.NodeGone}, // as with mode Report
			{Key: "f", Verdict: status.Wait, Reason: status.BatchFull},
		}},
	}}
}

var someStats = gossip.Stats{
	Members: 5, Sent: 1, Failed: 2, Received: 3, Invalid: 5, Refused: 6, Dropped: 7, Rejoins: 8, Health: 9,
	Problems: map[gossip.Problem]int64{gossip.WrongKey: 10, gossip.UDPBlocked: 0},
}

// TestMetrics holds the names, helps, types and labels that others read. go test ./agent -update writes the golden
// file.
func TestMetrics(t *testing.T) {
	m := newMetrics("v1.2.3")
	kept := []kernel.LostAddress{{Pending: true,
		Tables: []kernel.LostAddressTable{{Target: "npm-pods", Kept: 1, Reason: "InterfaceExists"}}}}
	m.observe(func() gossip.Stats { return someStats }, func() []kernel.LostAddress { return kept },
		func() map[string]int { return map[string]int{"npm-pods": 3} })
	m.kernel.ObserveRestore(scrub.Restoration{Target: "npm-pods"})
	m.refused("OwnNode")
	m.requests.sent.WithLabelValues("get", "200").Inc()
	m.kernel.Lost(dataplane.PodGone)
	since := time.Now()
	m.kernel.Removed([]scrub.TargetReport{{Target: "pods", Findings: []scrub.Finding{
		{Decision: scrub.Decision{Reason: dataplane.PodGone}, Since: since, Removed: true},
		{Decision: scrub.Decision{Reason: dataplane.PodGone}, Since: since},
	}}}, since.Add(11*time.Second))
	report := passOver("nri")
	m.swept(report, 30*time.Millisecond)
	m.holds(report)
	m.swept(&status.TargetReport{Target: "nri", State: status.Unavailable}, time.Hour)
	m.configured(3, []string{"nri"}, 5*time.Minute)
	m.reloaded(errors.New("bad"))
	m.owns(2)
	m.able(true)
	m.recovered("Taint")
	m.kernel.PodUpdate(true, false)
	text := scrape(t, m)
	problems, err := promlint.New(strings.NewReader(text)).Lint()
	if err != nil || len(problems) > 0 {
		t.Errorf("promlint: %+v, %v", problems, err)
	}
	var own strings.Builder
	for line := range strings.Lines(text) {
		if strings.HasPrefix(strings.TrimPrefix(strings.TrimPrefix(line, "# HELP "), "# TYPE "), "unstale_") {
			own.WriteString(line)
		}
	}
	check.File(t, "testdata/metrics.txt", own.String())
	for _, other := range []string{"go_goroutines ", "process_start_time_seconds "} {
		if len(samples(text, other)) != 1 {
			t.Errorf("no %s", other)
		}
	}
}

func TestMetricsAddUp(t *testing.T) {
	m := newMetrics("v1.2.3")
	m.swept(passOver("nri"), time.Second)
	m.swept(passOver("nri"), time.Second)
	expectSamples(t, m, "unstale_removed_entries_total", `unstale_removed_entries_total{target="nri"} 4`)
	expectSamples(t, m, "unstale_decisions_total",
		`unstale_decisions_total{reason="BatchFull",target="nri",verdict="Wait"} 2`,
		`unstale_decisions_total{reason="MemberAlive",target="nri",verdict="Keep"} 4`,
		`unstale_decisions_total{reason="NodeGone",target="nri",verdict="Remove"} 6`,
		`unstale_decisions_total{reason="Waiting",target="nri",verdict="Wait"} 2`)
	expectSamples(t, m, "unstale_able", "unstale_able 0")
	m.able(true)
	expectSamples(t, m, "unstale_able", "unstale_able 1")
	m.able(false)
	expectSamples(t, m, "unstale_able", "unstale_able 0")
	expectSamples(t, m, "unstale_config_reloads_total",
		`unstale_config_reloads_total{result="failure"} 0`, `unstale_config_reloads_total{result="success"} 0`)
	m.reloaded(nil)
	expectSamples(t, m, "unstale_config_reloads_total",
		`unstale_config_reloads_total{result="failure"} 0`, `unstale_config_reloads_total{result="success"} 1`)
	expectSamples(t, m, "unstale_config_last_reload_successful", "unstale_config_last_reload_successful 1")
	m.reloaded(errors.New("a bad one"))
	expectSamples(t, m, "unstale_config_last_reload_successful", "unstale_config_last_reload_successful 0")
	m.takesConfig(true)
	expectSamples(t, m, "unstale_config_last_reload_successful", "unstale_config_last_reload_successful 1")
}

// A target's gauges are about what this agent owns now. All agents have the series of each configured target, and none
// of others.
func TestMetricsOfTargets(t *testing.T) {
	m := newMetrics("v1.2.3")
	m.configured(1, []string{"nri", "nfd"}, time.Minute)
	expectSamples(t, m, "unstale_sweeps_total", `unstale_sweeps_total{state="OK",target="nfd"} 0`,
		`unstale_sweeps_total{state="OK",target="nri"} 0`)
	for _, target := range []string{"nri", "nfd"} {
		m.holds(passOver(target))
		m.swept(passOver(target), time.Second)
	}
	expectSamples(t, m, "unstale_candidates", `unstale_candidates{target="nfd"} 3`,
		`unstale_candidates{target="nri"} 3`)
	m.released("nri")
	expectSamples(t, m, "unstale_keys", `unstale_keys{target="nfd"} 5`)
	expectSamples(t, m, "unstale_candidates", `unstale_candidates{target="nfd"} 3`)
	m.configured(2, []string{"nfd"}, time.Minute)
	text := scrape(t, m)
	if strings.Contains(text, `target="nri"`) {
		t.Errorf("still there:\n%s", text)
	}
	for _, name := range []string{"unstale_sweeps_total", "unstale_sweep_duration_seconds", "unstale_decisions_total",
		"unstale_removed_entries_total", "unstale_keys", "unstale_candidates"} {
		if len(samples(text, name)) == 0 {
			t.Errorf("%s of another target is gone", name)
		}
	}
}

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

func TestAPIRequestsAreCounted(t *testing.T) {
	m := newMetrics("v1.2.3")
	failure := errors.New("no answer")
	send := m.requests.count(roundTripper(func(r *http.Request) (*http.Response, error) {
		if r.Method == http.MethodDelete {
			return nil, failure
		}
		return &http.Response{StatusCode: http.StatusTeapot}, nil
	}))
	for _, line := range []string{
		"GET /api/v1/nodes", "GET /api/v1/nodes?watch=1", "GET /api/v1/nodes/n1", "GET /api/v1/namespaces",
		"GET /api/v1/namespaces/ns", "GET /api/v1/namespaces/ns/pods",
		"GET /apis/example.com/v1/namespaces/ns/things", "GET /apis/example.com/v1/things",
		"GET /apis/example.com/v1/things/one/status", "GET /version", "GET /apis/example.com/v1",
		"POST /a", "PUT /a", "PATCH /a", "DELETE /a",
	} {
		method, url, _ := strings.Cut(line, " ")
		_, err := send.RoundTrip(httptest.NewRequest(method, url, nil))
		if method == http.MethodDelete && !errors.Is(err, failure) {
			t.Errorf("got %v", err)
		}
	}
	expectSamples(t, m, "unstale_api_requests_total",
		`unstale_api_requests_total{code="418",verb="create"} 1`, `unstale_api_requests_total{code="418",verb="get"} 5`,
		`unstale_api_requests_total{code="418",verb="list"} 5`,
		`unstale_api_requests_total{code="418",verb="patch"} 1`,
		`unstale_api_requests_total{code="418",verb="update"} 1`,
		`unstale_api_requests_total{code="418",verb="watch"} 1`,
		`unstale_api_requests_total{code="none",verb="delete"} 1`)
}
