package telemetry

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/unstale/unstale/gossip"
)

// gossipCollector exports gossip.Stats at scrape time.
type gossipCollector struct {
	stats func() gossip.Stats

	members, problems *prometheus.Desc
}

func newGossipCollector(stats func() gossip.Stats) *gossipCollector {
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc(name, help, labels, nil)
	}
	return &gossipCollector{
		stats: stats,
		members: desc("unstale_gossip_members",
			"Number of live gossip members, including this agent."),
		problems: desc("unstale_gossip_problems_total",
			"Number of gossip problems detected, by type. See the log for details.",
			"problem"),
	}
}

func (c *gossipCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- c.members
	ch <- c.problems
}

func (c *gossipCollector) Collect(ch chan<- prometheus.Metric) {
	s := c.stats()
	ch <- prometheus.MustNewConstMetric(c.members, prometheus.GaugeValue, float64(s.Members))
	for problem, n := range s.Problems {
		ch <- prometheus.MustNewConstMetric(c.problems, prometheus.CounterValue, float64(n), string(problem))
	}
}
