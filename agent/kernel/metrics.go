package kernel

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/dataplane/writer"
)

// removalDurationBuckets are in seconds. They are densest just above the default grace period of 10s, and extend to an
// hour because a force-deleted pod or a lingering sandbox delays the removal.
var removalDurationBuckets = []float64{1, 5, 10, 10.25, 10.5, 11, 12.5, 15, 20, 30, 60, 90, 120, 300, 900, 3600}

// Metrics holds the Prometheus metrics for kernel table cleanup. It is safe for concurrent use.
type Metrics struct {
	released        *prometheus.CounterVec
	removalDuration prometheus.Histogram
	restored        *prometheus.CounterVec
	restoreFailures prometheus.Counter
}

// NewMetrics creates and registers the metrics. It panics if they are already registered.
func NewMetrics(registry *prometheus.Registry) *Metrics {
	m := &Metrics{
		released: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "unstale_kernel_released_ips_total",
			Help: "IPs released by pods on this node, by release reason.",
		}, []string{"reason"}),
		restored: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "unstale_kernel_restored_entries_total",
			Help: "Kernel table entries that were removed, and then restored for a pod that needs them.",
		}, []string{"target"}),
		restoreFailures: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "unstale_kernel_restore_failures_total",
			Help: "Failed attempts to restore a kernel table entry. A corrupt tombstones file counts as one.",
		}),
		removalDuration: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:    "unstale_kernel_removal_duration_seconds",
			Help:    "Time from observing the release of an IP to removing an entry, including the grace period.",
			Buckets: removalDurationBuckets,
		}),
	}
	registry.MustRegister(m.released, m.removalDuration, m.restored, m.restoreFailures)
	return m
}

// ObserveRelease counts a released IP.
func (m *Metrics) ObserveRelease(reason verdict.Reason) {
	m.released.WithLabelValues(string(reason)).Inc()
}

// ObserveRemovals records, for each entry that a sweep removed, how long ago its IP was released.
func (m *Metrics) ObserveRemovals(reports []scrub.TargetReport, now time.Time) {
	for i := range reports {
		for _, f := range reports[i].Findings {
			if f.Removed && !f.Since.IsZero() { // an unresponsive backend has not released its IP
				m.removalDuration.Observe(now.Sub(f.Since).Seconds())
			}
		}
	}
}

// ObserveRestore counts an attempt to restore an entry.
func (m *Metrics) ObserveRestore(r writer.Restoration) {
	if r.Err != nil {
		m.restoreFailures.Inc()
		return
	}
	m.restored.WithLabelValues(r.Target).Inc()
}

// collector is like prometheus.CollectorFunc, but does not collect on registration, when the agent has not started yet.
type collector struct {
	desc    *prometheus.Desc
	collect func(chan<- prometheus.Metric)
}

func (c *collector) Describe(ch chan<- *prometheus.Desc) { ch <- c.desc }

func (c *collector) Collect(ch chan<- prometheus.Metric) { c.collect(ch) }

// NewKeptCollector returns a collector for the number of entries that remain in kernel tables although a pod has released
// their IP. It calls count on each scrape.
func NewKeptCollector(count func() map[KeptKey]int) prometheus.Collector {
	desc := prometheus.NewDesc("unstale_kernel_kept_entries",
		"Kernel table entries currently kept for released IPs, by reason.",
		[]string{"target", "reason"}, nil)
	return &collector{desc: desc, collect: func(ch chan<- prometheus.Metric) {
		for key, n := range count() {
			ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, float64(n), key.Target, string(key.Reason))
		}
	}}
}

// NewTombstoneCollector returns a collector for the number of tombstones. On each scrape, it calls count to get the numbers
// by target name.
func NewTombstoneCollector(count func() map[string]int) prometheus.Collector {
	desc := prometheus.NewDesc("unstale_kernel_tombstones",
		"Removed kernel table entries that may still have to be restored.", []string{"target"}, nil)
	return &collector{desc: desc, collect: func(ch chan<- prometheus.Metric) {
		for target, n := range count() {
			ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, float64(n), target)
		}
	}}
}
