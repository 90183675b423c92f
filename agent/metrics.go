package agent

import (
	"net/http"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
)

// maxScrapes is how many requests for metrics are answered at once; others are told to come again.
const maxScrapes = 4

// sweepBuckets are in seconds. A pass in which nothing is removed takes milliseconds; between two batches lie ten
// seconds.
var sweepBuckets = []float64{.005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60, 300}

// metrics are the agent's own, in a registry of their own. No label has a node's, key's or pod's name: a series lives
// as long as Prometheus keeps it. All methods are safe for concurrent use.
type metrics struct {
	registry *prometheus.Registry

	sweeps      *prometheus.CounterVec
	durations   *prometheus.HistogramVec
	decided     *prometheus.CounterVec
	removed     *prometheus.CounterVec
	intervals   *prometheus.GaugeVec
	keys        *prometheus.GaugeVec
	candidates  *prometheus.GaugeVec
	reloads     *prometheus.CounterVec
	generations prometheus.Gauge
	configTaken prometheus.Gauge
	ownedUnits  prometheus.Gauge
	ability     prometheus.Gauge
	recoveries  *prometheus.CounterVec
	refusals    *prometheus.CounterVec
	requests    apiRequests
	kernel      *kernel.Metrics

	targets []string // that are configured; of who applies configurations
}

// newMetrics makes them. version is this program's.
func newMetrics(version string) *metrics {
	counters := func(name, help string, labels ...string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
	}
	gauge := func(name, help string) prometheus.Gauge {
		return prometheus.NewGauge(prometheus.GaugeOpts{Name: name, Help: help})
	}
	gauges := func(name, help string, labels ...string) *prometheus.GaugeVec {
		return prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: name, Help: help}, labels)
	}
	m := &metrics{
		registry: prometheus.NewRegistry(),

		sweeps: counters("unstale_sweeps_total",
			"Passes of this agent over the resources that it owns, by the state that they ended in.", "target",
			"state"),
		durations: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "unstale_sweep_duration_seconds", Help: "How long passes took, with the pauses between batches.",
			Buckets: sweepBuckets,
		}, []string{"target"}),
		decided: counters("unstale_decisions_total", "Verdicts on keys; each pass gives one for each key and place.",
			"target", "verdict", "reason"),
		removed: counters("unstale_removed_entries_total", "Entries that this agent removed from shared resources.",
			"target"),
		keys: gauges("unstale_keys",
			"Keys in the resources that this agent owns, at the last pass over each, by place.", "target"),
		candidates: gauges("unstale_candidates",
			"Keys in the resources that this agent owns whose verdict was Wait or Remove at the last pass, and that "+
				"are still there.", "target"),
		intervals: gauges("unstale_sweep_interval_seconds",
			"How often some agent should look at the target; all agents have this of each configured target.",
			"target"),
		reloads: counters("unstale_config_reloads_total",
			"Changes of the configuration file, by whether they were taken.", "result"),
		generations: gauge("unstale_config_generation", "How many configurations this process has applied."),
		configTaken: gauge("unstale_config_last_reload_successful",
			"Whether the configuration file, as it is now, is in use (1) or was refused (0)."),
		ownedUnits: gauge("unstale_owned_resources", "Targets that this agent keeps clean."),
		ability:    gauge("unstale_able", "Whether this agent can do an owner's work (1) or not (0)."),
	}
	m.recoveries = counters("unstale_node_recovery_actions_total",
		"Nodes that this agent tainted, untainted or deleted.", "action")
	m.refusals = counters("unstale_node_recovery_refusals_total",
		"Nodes that stay Unknown and were left alone, by the reason; counted when that is another, and once an hour.",
		"reason")
	build := gauges("unstale_build_info", "Always 1; the label tells this program's version.", "version")
	build.WithLabelValues(version).Set(1)
	// Both results are there from the start, so that the first failure is seen as an increase.
	m.reloads.WithLabelValues("success")
	m.reloads.WithLabelValues("failure")
	m.registry.MustRegister(
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), build,
		m.sweeps, m.durations, m.decided, m.removed, m.intervals, m.keys, m.candidates, m.reloads, m.generations,
		m.configTaken, m.ownedUnits, m.ability, m.recoveries,
	)
	m.registry.MustRegister(m.refusals)
	m.requests, m.kernel = newAPIRequests(m.registry), kernel.NewMetrics(m.registry)
	return m
}

// handler answers Prometheus.
func (m *metrics) handler() http.Handler {
	return promhttp.HandlerFor(m.registry, promhttp.HandlerOpts{MaxRequestsInFlight: maxScrapes})
}

// swept counts one pass: what it decided, what it removed, and how long it took.
func (m *metrics) swept(report *status.TargetReport, took time.Duration) {
	target := report.Target
	m.sweeps.WithLabelValues(target, string(report.State)).Inc()
	m.durations.WithLabelValues(target).Observe(took.Seconds())
	m.removed.WithLabelValues(target).Add(float64(report.Removed()))
	type row struct {
		verdict status.Verdict
		reason  status.Reason
	}
	rows := map[row]int{}
	for _, r := range report.Resources {
		for _, f := range r.Findings {
			rows[row{f.Verdict, f.Reason}]++
		}
	}
	for r, n := range rows {
		m.decided.WithLabelValues(target, string(r.verdict), string(r.reason)).Add(float64(n))
	}
}

// holds says what the last pass over a target found in it.
func (m *metrics) holds(report *status.TargetReport) {
	found := status.Summary(report, "", "", time.Time{})
	m.keys.WithLabelValues(report.Target).Set(float64(found.Entries))
	m.candidates.WithLabelValues(report.Target).Set(float64(found.Stale))
}

// released says that this agent no longer owns a target, so that nobody adds up what it does not keep clean.
func (m *metrics) released(target string) {
	m.keys.DeleteLabelValues(target)
	m.candidates.DeleteLabelValues(target)
}

// configured says that a configuration was applied, the how many-th of this process, with these targets. All agents
// count the sweeps of each, if only none, so that one that nobody sweeps is seen.
func (m *metrics) configured(generation int64, targets []string, interval time.Duration) {
	m.reloaded(nil)
	m.generations.Set(float64(generation))
	for _, former := range m.targets {
		if slices.Contains(targets, former) {
			continue
		}
		for _, vec := range []interface {
			DeletePartialMatch(prometheus.Labels) int
		}{m.sweeps, m.intervals, m.durations, m.decided, m.removed, m.keys, m.candidates} {
			vec.DeletePartialMatch(prometheus.Labels{"target": former})
		}
	}
	for _, target := range targets {
		m.sweeps.WithLabelValues(target, string(status.OK))
		m.intervals.WithLabelValues(target).Set(interval.Seconds())
	}
	m.targets = targets
}

// reloaded counts a change of the configuration file, err is why it was not taken.
func (m *metrics) reloaded(err error) {
	result := "success"
	if err != nil {
		result = "failure"
	}
	m.reloads.WithLabelValues(result).Inc()
	m.takesConfig(err == nil)
}

// takesConfig says whether the configuration file, as it is now, is in use.
func (m *metrics) takesConfig(taken bool) { m.configTaken.Set(number(taken)) }

// number is 1 for true, as Prometheus has it.
func number(yes bool) float64 {
	if yes {
		return 1
	}
	return 0
}

// owns says how many targets this agent owns.
func (m *metrics) owns(targets int) { m.ownedUnits.Set(float64(targets)) }

// able says whether this agent can do an owner's work.
func (m *metrics) able(able bool) { m.ability.Set(number(able)) }

// recovered counts what was done to a Node that stayed Unknown, or did.
func (m *metrics) recovered(verdict string) { m.recoveries.WithLabelValues(verdict).Inc() }

// refused counts a Node that was left alone.
func (m *metrics) refused(reason string) { m.refusals.WithLabelValues(reason).Inc() }

// observe adds what gossip counts, and what became of lost addresses. It may be called once, when stats may be.
func (m *metrics) observe(stats func() gossip.Stats, lost func() []kernel.LostAddress, tombstones func() map[string]int) {
	m.registry.MustRegister(newGossipCollector(stats), kernel.NewKeptCollector(lost), kernel.NewTombstoneCollector(tombstones))
}
