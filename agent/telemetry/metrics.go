package telemetry

import (
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/agent/noderecovery"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
)

// Metrics holds an agent's metrics in their own registry. To bound cardinality, no label contains a node, key or pod
// name. All methods but SetConfig are safe for concurrent use.
type Metrics struct {
	Kernel *kernel.Metrics

	registry *prometheus.Registry
	targets  []string // the targets in the last call to SetConfig

	sweeps, decisions, removed, recoveries, refusals, requests *prometheus.CounterVec
	enforced, entries, states                                  *prometheus.GaugeVec
	reloadSuccessful, paused, owned, upcoming                  prometheus.Gauge
	durations                                                  *prometheus.HistogramVec
}

// NewMetrics creates a registry with the agent's metrics and the Go runtime and process metrics. The version becomes a
// label of unstale_build_info.
func NewMetrics(version string) *Metrics {
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))

	factory := promauto.With(registry)
	counterVec := func(name, help string, labels ...string) *prometheus.CounterVec {
		return factory.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
	}
	gaugeVec := func(name, help string, labels ...string) *prometheus.GaugeVec {
		return factory.NewGaugeVec(prometheus.GaugeOpts{Name: name, Help: help}, labels)
	}
	gauge := func(name, help string) prometheus.Gauge {
		return factory.NewGauge(prometheus.GaugeOpts{Name: name, Help: help})
	}

	m := &Metrics{
		Kernel:   kernel.NewMetrics(registry),
		registry: registry,

		sweeps: counterVec("unstale_sweeps_total",
			"Number of resources reconciled by this agent, by resulting state.",
			"target", "state"),
		decisions: counterVec("unstale_decisions_total",
			"Number of decisions, by verdict and reason. Each sweep counts the findings that it lists, which exclude ordinary live state.",
			"target", "verdict", "reason"),
		removed: counterVec("unstale_removed_entries_total",
			"Number of entries and objects removed by this agent, including the entries of kernel tables.",
			"target"),
		recoveries: counterVec("unstale_node_recovery_actions_total",
			"Number of Nodes tainted, untainted or deleted by this agent.",
			"action"),
		refusals: counterVec("unstale_node_recovery_refusals_total",
			"Number of times a safety check blocked the recovery of a Node. A blocked Node is counted when the reason changes, and then once an hour.",
			"reason"),
		requests: counterVec("unstale_api_requests_total",
			"Number of API requests, by HTTP method and status code. The code is none if there was no response.",
			"method", "code"),

		enforced: gaugeVec("unstale_target_enforced",
			"Whether a target is enforced (1) or only reports (0). Every agent exports it for every target, including its kernel tables.",
			"target"),
		entries: gaugeVec("unstale_entries",
			"Number of entries and objects in the resources that this agent owns, by class: Live, Stale, Blocked or Unverified.",
			"target", "class"),
		states: gaugeVec("unstale_target_state",
			"A metric with a constant value of 1, labeled by the last state of each target that this agent sweeps, including its kernel tables.",
			"target", "state"),

		reloadSuccessful: gauge("unstale_config_last_reload_successful",
			"Whether the current configuration file is in use (1) or was rejected (0)."),
		paused: gauge("unstale_paused",
			"Whether this agent is paused by paused: true or by an invalid configuration file (1), or not (0)."),
		owned: gauge("unstale_owned_resources",
			"Number of resources that this agent owns. Each objects target counts as one resource."),
		upcoming: gauge("unstale_node_recovery_upcoming_actions",
			"Number of taints and deletions that this pruner has announced for Nodes that are not cordoned. It includes those that wait for a pause by annotation to end."),

		durations: factory.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "unstale_sweep_duration_seconds",
			Help:    "Time taken to reconcile one resource, in seconds.",
			Buckets: []float64{.005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60, 300},
		}, []string{"target"}),
	}

	// An alert can detect the first action only if its series already exists.
	for action := range noderecovery.ActionReasons {
		m.recoveries.WithLabelValues(string(action))
	}

	buildInfo := gaugeVec("unstale_build_info",
		"A metric with a constant value of 1, labeled by the version of the agent.",
		"version")
	buildInfo.WithLabelValues(version).Set(1)
	return m
}

// Sources provides the values that are read at scrape time.
type Sources struct {
	Eligible, Active func() bool
	Health           func() v1alpha1.State // empty if this agent has no verdict
	Gossip           func() gossip.Stats
	Kept             func() map[kernel.KeptKey]int
	Tombstones       func() map[string]int
}

// RegisterSources registers the metrics that are read at scrape time. It can be called only once.
func (m *Metrics) RegisterSources(s Sources) {
	boolGauge := func(name, help string, value func() bool) prometheus.Collector {
		opts := prometheus.GaugeOpts{Name: name, Help: help}
		return prometheus.NewGaugeFunc(opts, func() float64 { return boolToFloat(value()) })
	}
	m.registry.MustRegister(
		boolGauge("unstale_eligible", "Whether this agent can be elected as an owner (1) or not (0).", s.Eligible),
		boolGauge("unstale_active", "Whether this agent is in the active set (1) or not (0).", s.Active),
		healthCollector(s.Health),
		gossipCollector(s.Gossip),
		kernel.NewKeptCollector(s.Kept),
		kernel.NewTombstoneCollector(s.Tombstones),
	)
}

var healthDesc = prometheus.NewDesc("unstale_healthy",
	"Whether every configured job works (1) or not (0), labeled by the reason of the SweepReport's Ready condition. "+
		"The reporter exports it. An agent that cannot update the SweepReport exports 0.",
	[]string{"state"}, nil)

// healthCollector exports the state that it returns at scrape time, unless that is empty.
type healthCollector func() v1alpha1.State

func (c healthCollector) Describe(ch chan<- *prometheus.Desc) { ch <- healthDesc }

func (c healthCollector) Collect(ch chan<- prometheus.Metric) {
	if state := c(); state != "" {
		ch <- prometheus.MustNewConstMetric(healthDesc, prometheus.GaugeValue, boolToFloat(state.Health() == v1alpha1.Healthy), string(state))
	}
}

// Handler serves the metrics.
func (m *Metrics) Handler() http.Handler {
	return promhttp.HandlerFor(m.registry, promhttp.HandlerOpts{MaxRequestsInFlight: 4}) // further requests get a 503
}

// SetConfig records the configuration in use. It initializes the series of each target, including the kernel tables, and
// deletes the series of targets that are no longer configured.
func (m *Metrics) SetConfig(targets []string, modes map[string]status.Mode, paused bool) {
	m.paused.Set(boolToFloat(paused))

	formerTargets := sets.New(m.targets...).Delete(targets...)
	for target := range formerTargets {
		labels := prometheus.Labels{"target": target}
		m.sweeps.DeletePartialMatch(labels)
		m.enforced.DeletePartialMatch(labels)
		m.durations.DeletePartialMatch(labels)
		m.decisions.DeletePartialMatch(labels)
		m.removed.DeletePartialMatch(labels)
	}

	for _, target := range targets {
		m.removed.WithLabelValues(target) // increase() would miss the removals with which a series appears
		m.enforced.WithLabelValues(target).Set(boolToFloat(modes[target] == status.Enforce))
	}
	m.targets = targets
}

// SetConfigError records whether the configuration file is in use. A non-nil err means that the file was rejected.
func (m *Metrics) SetConfigError(err error) {
	m.reloadSuccessful.Set(boolToFloat(err == nil))
}

// Removed returns the number of entries and objects that this agent has removed from a configured target since it started.
func (m *Metrics) Removed(target string) int64 {
	var sample dto.Metric
	_ = m.removed.WithLabelValues(target).Write(&sample) // cannot fail for a counter
	return int64(sample.GetCounter().GetValue())
}

func (m *Metrics) observeSweep(report *status.TargetReport, elapsed time.Duration) {
	target := report.Target
	m.sweeps.WithLabelValues(target, string(report.State)).Inc()
	m.durations.WithLabelValues(target).Observe(elapsed.Seconds())
	m.removed.WithLabelValues(target).Add(float64(report.Removed()))

	for finding := range report.Findings() {
		if !finding.IsRoutine() {
			m.decisions.WithLabelValues(target, string(finding.Verdict), string(finding.Reason)).Inc()
		}
	}
}

func boolToFloat(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
