package telemetry

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/unstale/unstale/gossip"
)

var (
	membersDesc = prometheus.NewDesc("unstale_gossip_members",
		"Number of live gossip members, including this agent.",
		nil, nil)
	problemsDesc = prometheus.NewDesc("unstale_gossip_problems_total",
		"Number of gossip problems detected, by type. See the log for details.",
		[]string{"problem"}, nil)
)

// gossipCollector exports gossip.Stats at scrape time.
type gossipCollector func() gossip.Stats

func (c gossipCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- membersDesc
	ch <- problemsDesc
}

func (c gossipCollector) Collect(ch chan<- prometheus.Metric) {
	s := c()
	ch <- prometheus.MustNewConstMetric(membersDesc, prometheus.GaugeValue, float64(s.Members))
	for problem, n := range s.Problems {
		ch <- prometheus.MustNewConstMetric(problemsDesc, prometheus.CounterValue, float64(n), string(problem))
	}
}
