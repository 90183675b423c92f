package kernel

import (
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/scrub"
)

// scrubBuckets are in seconds. A grace is 10 s by default, and a pod that was deleted by force may run for a minute
// more.
var scrubBuckets = []float64{1, 5, 10, 10.25, 10.5, 11, 12.5, 15, 20, 30, 60, 90, 120, 300, 900, 3600}

// Metrics are about addresses that pods of this node have lost.
type Metrics struct {
	lost            *prometheus.CounterVec
	scrubbed        *prometheus.CounterVec
	latency         prometheus.Histogram
	updates         *prometheus.CounterVec
	restored        *prometheus.CounterVec
	restoreFailures prometheus.Counter
}

// NewMetrics makes them and registers them.
func NewMetrics(registry *prometheus.Registry) *Metrics {
	m := &Metrics{
		lost: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "unstale_lost_addresses_total", Help: "Addresses that pods of this node have lost, by how.",
		}, []string{"reason"}),
		scrubbed: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "unstale_scrubbed_entries_total",
			Help: "Entries of lost addresses that this agent removed from kernel tables.",
		}, []string{"target", "reason"}),
		updates: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "unstale_pod_updates_total",
			Help: "Updates of this node's pods, by whether they can change who has which address, and whether they " +
				"show one.",
		}, []string{"relevant", "address"}),
		restored: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "unstale_restored_entries_total",
			Help: "Kernel table entries restored from tombstones.",
		}, []string{"target"}),
		restoreFailures: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "unstale_restore_failures_total",
			Help: "Failed attempts to restore a kernel table entry. A corrupt tombstones file counts as one.",
		}),
		latency: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:    "unstale_scrub_latency_seconds",
			Help:    "How long after the loss of their address was seen entries were removed, the grace included.",
			Buckets: scrubBuckets,
		}),
	}
	registry.MustRegister(m.lost, m.scrubbed, m.latency, m.updates, m.restored, m.restoreFailures)
	return m
}

// Lost counts a lost address.
func (m *Metrics) Lost(why dataplane.Reason) { m.lost.WithLabelValues(string(why)).Inc() }

// Removed counts what a look removed.
func (m *Metrics) Removed(reports []scrub.TargetReport, now time.Time) {
	for i := range reports {
		for _, f := range reports[i].Findings {
			if f.Removed {
				m.scrubbed.WithLabelValues(reports[i].Target, string(f.Reason)).Inc()
				m.latency.Observe(now.Sub(f.Since).Seconds())
			}
		}
	}
}

// Restored counts an attempt to restore an entry.
func (m *Metrics) Restored(r scrub.Restoration) {
	if r.Err != nil {
		m.restoreFailures.Inc()
		return
	}
	m.restored.WithLabelValues(r.Target).Inc()
}

// A keptCollector counts, when it is asked, the entries that stay although a pod of this node has lost their address.
type keptCollector struct {
	lost    func() []LostAddress
	entries *prometheus.Desc
}

// NewKeptCollector makes one. losses returns the lost addresses at the time of asking.
func NewKeptCollector(losses func() []LostAddress) *keptCollector {
	return &keptCollector{losses, prometheus.NewDesc("unstale_kept_entries",
		"Entries of kernel tables that stay for now although a pod of this node has lost their address, by the reason.",
		[]string{"target", "reason"}, nil)}
}

// Describe is prometheus.Collector's.
func (c *keptCollector) Describe(to chan<- *prometheus.Desc) { to <- c.entries }

// Collect is prometheus.Collector's.
func (c *keptCollector) Collect(to chan<- prometheus.Metric) {
	type row struct{ target, reason string }
	kept := map[row]int{}
	for _, r := range c.lost() {
		for _, t := range r.Tables {
			if r.Pending && t.Kept > 0 {
				kept[row{t.Target, t.Reason}] += t.Kept
			}
		}
	}
	for r, n := range kept {
		to <- prometheus.MustNewConstMetric(c.entries, prometheus.GaugeValue, float64(n), r.target, r.reason)
	}
}

// PodUpdate counts an update of a pod of this node.
func (m *Metrics) PodUpdate(relevant, withoutAddress bool) {
	address := "present"
	if withoutAddress {
		address = "empty"
	}
	m.updates.WithLabelValues(strconv.FormatBool(relevant), address).Inc()
}

// NewTombstoneCollector returns a collector that calls count on each scrape for the number of tombstones by target.
func NewTombstoneCollector(count func() map[string]int) prometheus.Collector {
	return &tombstoneCollector{count, prometheus.NewDesc("unstale_tombstones",
		"Removed kernel table entries that may still have to be restored.", []string{"target"}, nil)}
}

type tombstoneCollector struct {
	count func() map[string]int
	desc  *prometheus.Desc
}

// Describe implements prometheus.Collector.
func (c *tombstoneCollector) Describe(ch chan<- *prometheus.Desc) { ch <- c.desc }

// Collect implements prometheus.Collector.
func (c *tombstoneCollector) Collect(ch chan<- prometheus.Metric) {
	for target, n := range c.count() {
		ch <- prometheus.MustNewConstMetric(c.desc, prometheus.GaugeValue, float64(n), target)
	}
}
