package telemetry

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"

	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/dataplane/writer"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
)

// scrape returns the metrics in the Prometheus text format.
func scrape(t *testing.T, m *Metrics) string {
	t.Helper()
	response := httptest.NewRecorder()
	m.Handler().ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	if response.Code != http.StatusOK {
		t.Fatalf("status %d: %s", response.Code, response.Body)
	}
	return response.Body.String()
}

// filterSamples returns the lines of a scrape that start with prefix.
func filterSamples(text, prefix string) []string {
	var lines []string
	for line := range strings.Lines(text) {
		if strings.HasPrefix(line, prefix) {
			lines = append(lines, strings.TrimSuffix(line, "\n"))
		}
	}
	return lines
}

// assertSamples scrapes m and selects the lines with the given prefix. Those lines must equal want, in order.
func assertSamples(t *testing.T, m *Metrics, prefix string, want ...string) {
	t.Helper()
	if got := filterSamples(scrape(t, m), prefix); !slices.Equal(got, want) {
		t.Errorf("%s: got\n%s\nwant\n%s", prefix, strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// newReport returns a report of two resources. It lists a finding with every verdict, and two of them were removed.
func newReport(target string) *status.TargetReport {
	result := v1alpha1.Result{State: status.OK, SweptResources: 2, Counts: v1alpha1.Counts{Live: 5, Stale: 3, Blocked: 2, Unverified: 1}}
	return &status.TargetReport{Target: target, Result: result, Resources: []status.ResourceReport{
		{Name: "one", Entries: 11, Removed: 2, Findings: []verdict.Finding{
			{Key: "live", Class: v1alpha1.Live, Verdict: verdict.Keep, Reason: verdict.NodeExists},
			{Key: "a", Verdict: verdict.Keep, Reason: verdict.AgentRunning},
			{Key: "b", Verdict: verdict.Keep, Reason: verdict.AgentRunning},
			{Key: "c", Verdict: verdict.Wait, Reason: verdict.GracePeriodActive},
			{Key: "d", Path: "status.a", Verdict: verdict.Remove, Reason: verdict.NodeNotFound, Removed: true},
			{Key: "d", Path: "status.b", Verdict: verdict.Remove, Reason: verdict.NodeNotFound, Removed: true},
		}},
		{Name: "two", Entries: 2, Findings: []verdict.Finding{
			{Key: "e", Verdict: verdict.Remove, Reason: verdict.NodeNotFound}, // as in Report mode
			{Key: "f", Verdict: verdict.Wait, Reason: verdict.Deferred},
		}},
	}}
}

// testStats has a different value for each counter, so that the golden file shows which field a sample comes from.
var testStats = gossip.Stats{
	Members:  5,
	Problems: map[gossip.Problem]int64{gossip.KeyMismatch: 10, gossip.UDPBlocked: 0},
}

// newPopulatedMetrics returns Metrics with a sample for each metric, because a vector without samples is not exported.
func newPopulatedMetrics() *Metrics {
	m := NewMetrics("v1.2.3")

	// Metrics that are read at scrape time.
	kept := map[kernel.KeptKey]int{{Target: "npm-pods", Reason: verdict.NotNodeLocal}: 1}
	m.RegisterSources(Sources{
		Eligible:   func() bool { return true },
		Active:     func() bool { return false },
		Health:     func() v1alpha1.State { return v1alpha1.Partial },
		Gossip:     func() gossip.Stats { return testStats },
		Kept:       func() map[kernel.KeptKey]int { return kept },
		Tombstones: func() map[string]int { return map[string]int{"npm-pods": 3} },
	})

	// Kernel tables. One of two entries is removed 11 seconds after its IP was released.
	m.Kernel.ObserveRelease(verdict.PodNotFound)
	m.Kernel.ObserveRestore(writer.Restoration{Target: "npm-pods"})
	releaseTime := time.Now()
	findings := []scrub.Finding{
		{Decision: verdict.Decision{Reason: verdict.PodNotFound}, Since: releaseTime, Removed: true},
		{Decision: verdict.Decision{Reason: verdict.PodNotFound}, Since: releaseTime},
	}
	m.Kernel.ObserveRemovals([]scrub.TargetReport{{Target: "pods", Findings: findings}}, releaseTime.Add(11*time.Second))

	// A fast, successful sweep, and a failed one that exceeds the largest bucket.
	report := newReport("nri")
	m.observeSweep(report, 30*time.Millisecond)
	newTestRecorder(m, nil).SetStatus("nri", report)
	m.observeSweep(&status.TargetReport{Target: "nri", Result: v1alpha1.Result{State: status.Unavailable}}, time.Hour)

	// Reloads, node recovery and API requests.
	m.SetConfig([]string{"nri"}, map[string]status.Mode{"nri": status.Enforce}, false)
	m.SetConfigError(errors.New("bad"))
	m.recoveries.WithLabelValues("Taint").Inc()
	m.refusals.WithLabelValues("ControlPlane").Inc()
	m.requests.WithLabelValues("GET", "200").Inc()
	return m
}

// TestMetrics verifies the exported metrics, whose names, types and labels are an API. Run it with -update to rewrite the
// golden file.
func TestMetrics(t *testing.T) {
	text := scrape(t, newPopulatedMetrics())

	t.Run("promlint finds no problems", func(t *testing.T) {
		problems, err := promlint.New(strings.NewReader(text)).Lint()
		if err != nil || len(problems) > 0 {
			t.Errorf("promlint: %+v, %v", problems, err)
		}
	})

	t.Run("own metrics match the golden file", func(t *testing.T) {
		isOwnLine := regexp.MustCompile(`^(# HELP |# TYPE )?unstale_`).MatchString
		var own strings.Builder
		for line := range strings.Lines(text) {
			if isOwnLine(line) {
				own.WriteString(line)
			}
		}
		framework.AssertGolden(t, "testdata/metrics.txt", own.String())
	})

	// The metrics reference is generated from the golden file, so that must include every metric in the source code.
	t.Run("every metric has a sample", func(t *testing.T) {
		files, _ := filepath.Glob("../*/metrics*.go") // includes those of package kernel
		var source string
		for _, file := range files {
			if !strings.HasSuffix(file, "_test.go") {
				source += framework.ReadFile(t, file)
			}
		}
		for _, literal := range regexp.MustCompile(`"unstale_\w+"`).FindAllString(source, -1) {
			name := strings.Trim(literal, `"`)
			if len(filterSamples(text, name)) == 0 {
				t.Errorf("%s has no sample", name)
			}
		}
	})

	t.Run("runtime metrics are exported", func(t *testing.T) {
		for _, name := range []string{"go_goroutines", "process_start_time_seconds"} {
			if len(filterSamples(text, name+" ")) != 1 {
				t.Errorf("the runtime metric %s is missing", name)
			}
		}
	})
}

// TestCountersAccumulate verifies that the sweep counters add up, and that the reload metrics follow each reload.
func TestCountersAccumulate(t *testing.T) {
	m := NewMetrics("v1.2.3")

	// Two identical sweeps count each removal and decision twice. Each report has two Keep decisions, two Wait decisions
	// with different reasons, and three Remove decisions, of which two were carried out. Its live finding is not counted.
	m.observeSweep(newReport("nri"), time.Second)
	m.observeSweep(newReport("nri"), time.Second)
	assertSamples(t, m, "unstale_removed_entries_total", `unstale_removed_entries_total{target="nri"} 4`)
	assertSamples(t, m, "unstale_decisions_total",
		`unstale_decisions_total{reason="AgentRunning",target="nri",verdict="Keep"} 4`,
		`unstale_decisions_total{reason="Deferred",target="nri",verdict="Wait"} 2`,
		`unstale_decisions_total{reason="GracePeriodActive",target="nri",verdict="Wait"} 2`,
		`unstale_decisions_total{reason="NodeNotFound",target="nri",verdict="Remove"} 6`)

	// The gauge is 0 only while the file is rejected.
	m.SetConfigError(errors.New("invalid configuration"))
	assertSamples(t, m, "unstale_config_last_reload_successful", "unstale_config_last_reload_successful 0")
	m.SetConfigError(nil)
	assertSamples(t, m, "unstale_config_last_reload_successful", "unstale_config_last_reload_successful 1")
}

// TestTargetSeries verifies the lifetime of a target's series. The gauges of results exist while this agent owns part
// of the target. All others exist while the target is configured.
func TestTargetSeries(t *testing.T) {
	m := NewMetrics("v1.2.3")
	r := newTestRecorder(m, nil)

	// Configuring a target creates its counter of removals before any sweep, so that Prometheus sees the first increase.
	modes := map[string]status.Mode{"nri": status.Report, "nfd": status.Enforce, "conntrack": status.Enforce, "hns": status.Enforce}
	m.SetConfig([]string{"nri", "nfd", "conntrack"}, modes, false)
	assertSamples(t, m, "unstale_removed_entries_total",
		`unstale_removed_entries_total{target="conntrack"} 0`,
		`unstale_removed_entries_total{target="nfd"} 0`,
		`unstale_removed_entries_total{target="nri"} 0`)

	// Every agent exports the modes, except for the tables of another OS.
	assertSamples(t, m, "unstale_paused", "unstale_paused 0")
	assertSamples(t, m, "unstale_target_enforced",
		`unstale_target_enforced{target="conntrack"} 1`,
		`unstale_target_enforced{target="nfd"} 1`,
		`unstale_target_enforced{target="nri"} 0`)

	// Owning a target creates its gauges.
	for _, target := range []string{"nri", "nfd"} {
		r.SetStatus(target, newReport(target))
		m.observeSweep(newReport(target), time.Second)
	}
	assertSamples(t, m, `unstale_entries{class="Stale"`,
		`unstale_entries{class="Stale",target="nfd"} 3`,
		`unstale_entries{class="Stale",target="nri"} 3`)

	// Losing ownership of nri deletes its gauges.
	r.SetStatus("nri", nil)
	assertSamples(t, m, "unstale_owned_resources", "unstale_owned_resources 2")
	assertSamples(t, m, "unstale_entries",
		`unstale_entries{class="Blocked",target="nfd"} 2`,
		`unstale_entries{class="Live",target="nfd"} 5`,
		`unstale_entries{class="Stale",target="nfd"} 3`,
		`unstale_entries{class="Unverified",target="nfd"} 1`)

	// Removing nri and conntrack from the configuration deletes their remaining series. The nfd series stay, and show
	// the pause.
	m.SetConfig([]string{"nfd"}, map[string]status.Mode{"nfd": status.Report}, true)
	assertSamples(t, m, "unstale_paused", "unstale_paused 1")
	assertSamples(t, m, "unstale_target_enforced", `unstale_target_enforced{target="nfd"} 0`)
	text := scrape(t, m)
	if strings.Contains(text, `target="nri"`) || strings.Contains(text, `target="conntrack"`) {
		t.Errorf("series of the removed target remain:\n%s", text)
	}
	for _, name := range []string{
		"unstale_sweeps_total", "unstale_sweep_duration_seconds", "unstale_decisions_total",
		"unstale_removed_entries_total", "unstale_entries",
	} {
		if len(filterSamples(text, name)) == 0 {
			t.Errorf("%s of the remaining target was deleted", name)
		}
	}
}

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// TestAPIRequestsAreCounted verifies that requests are counted by HTTP method and status code. If a request gets no
// response, the caller must receive the original error.
func TestAPIRequestsAreCounted(t *testing.T) {
	// DELETE requests fail without a response. All others get the status code 418.
	m := NewMetrics("v1.2.3")
	failure := errors.New("timeout")
	transport := m.InstrumentTransport(roundTripper(func(r *http.Request) (*http.Response, error) {
		if r.Method == http.MethodDelete {
			return nil, failure
		}
		return &http.Response{StatusCode: http.StatusTeapot}, nil
	}))

	for _, method := range []string{http.MethodGet, http.MethodGet, http.MethodPatch, http.MethodDelete} {
		_, err := transport.RoundTrip(httptest.NewRequest(method, "/api/v1/nodes", nil))
		if method == http.MethodDelete && !errors.Is(err, failure) {
			t.Errorf("got error %v, want %v", err, failure)
		}
	}

	assertSamples(t, m, "unstale_api_requests_total",
		`unstale_api_requests_total{code="418",method="GET"} 2`,
		`unstale_api_requests_total{code="418",method="PATCH"} 1`,
		`unstale_api_requests_total{code="none",method="DELETE"} 1`)
}

// TestTargetState verifies that only the current state has a series, because alerts rely on that to resolve.
func TestTargetState(t *testing.T) {
	m := NewMetrics("v1")
	recorder := newTestRecorder(m, nil)
	for _, state := range []status.State{status.OK, status.Forbidden, status.OK} {
		recorder.SetStatus("a", &status.TargetReport{Result: v1alpha1.Result{State: state}})
		assertSamples(t, m, "unstale_target_state", `unstale_target_state{state="`+string(state)+`",target="a"} 1`)
	}
	recorder.SetStatus("a", nil)
	assertSamples(t, m, "unstale_target_state")
}
