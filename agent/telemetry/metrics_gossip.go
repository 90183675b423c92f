package telemetry

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/unstale/unstale/gossip"
)

// gossipCollector exports gossip.Stats at scrape time.
type gossipCollector struct {
	stats func() gossip.Stats

	members, messages, droppedLogs, problems, rejoins, health *prometheus.Desc
}

func newGossipCollector(stats func() gossip.Stats) *gossipCollector {
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc(name, help, labels, nil)
	}
	return &gossipCollector{
		stats: stats,
		members: desc("unstale_gossip_members",
			"Number of live gossip members, including this agent."),
		messages: desc("unstale_gossip_messages_total",
			"Number of requests exchanged with other agents. The result is sent or failed for outbound requests, and received, invalid or rejected for inbound ones.",
			"result"),
		droppedLogs: desc("unstale_gossip_dropped_logs_total",
			"Number of gossip log entries dropped because they were produced faster than they could be written."),
		problems: desc("unstale_gossip_problems_total",
			"Number of gossip problems detected, by type. See the log for details.",
			"problem"),
		rejoins: desc("unstale_gossip_rejoins_total",
			"Number of joins to peers that were not members, for example after a network partition."),
		health: desc("unstale_gossip_health_score",
			"Health score of this agent in memberlist. 0 is healthy, and higher is worse."),
	}
}

func (c *gossipCollector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{c.members, c.messages, c.droppedLogs, c.problems, c.rejoins, c.health} {
		ch <- d
	}
}

func (c *gossipCollector) Collect(ch chan<- prometheus.Metric) {
	s := c.stats()
	gauge := func(d *prometheus.Desc, value int) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, float64(value))
	}
	counter := func(d *prometheus.Desc, value int64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(value), labels...)
	}

	gauge(c.members, s.Members)
	gauge(c.health, s.Health)
	counter(c.rejoins, s.Rejoins)
	counter(c.messages, s.Sent, "sent")
	counter(c.messages, s.Failed, "failed")
	counter(c.messages, s.Received, "received")
	counter(c.messages, s.Invalid, "invalid")
	counter(c.messages, s.Rejected, "rejected")
	counter(c.droppedLogs, s.DroppedLogs)
	for problem, n := range s.Problems {
		counter(c.problems, n, string(problem))
	}
}
