package gossip

import (
	"sync/atomic"
)

type counters struct {
	sent        atomic.Int64
	failed      atomic.Int64
	received    atomic.Int64
	invalid     atomic.Int64
	rejected    atomic.Int64
	droppedLogs atomic.Int64
	rejoins     atomic.Int64
}

// Stats is a snapshot of a Cluster's metrics. Counters are cumulative since New.
type Stats struct {
	Members     int   // live members, including the local one
	Sent        int64 // outbound requests that succeeded
	Failed      int64 // outbound requests that failed
	Received    int64 // requests passed to a handler
	Invalid     int64 // malformed messages
	Rejected    int64 // requests with a wrong recipient or unknown method, or over the in-flight limit
	DroppedLogs int64 // log lines dropped because the task queue was full
	Rejoins     int64 // successful joins of peers that were not members
	Health      int   // memberlist's health score; 0 is healthy
	// Problems counts the occurrences of each known Problem.
	Problems map[Problem]int64
}

// Stats returns the current metrics. Problems has an entry for every known Problem, even if it never occurred.
func (c *Cluster) Stats() Stats {
	stats := Stats{
		Members:     c.cache.liveCount(),
		Sent:        c.stats.sent.Load(),
		Failed:      c.stats.failed.Load(),
		Received:    c.stats.received.Load(),
		Invalid:     c.stats.invalid.Load(),
		Rejected:    c.stats.rejected.Load(),
		DroppedLogs: c.stats.droppedLogs.Load(),
		Rejoins:     c.stats.rejoins.Load(),
		Problems:    make(map[Problem]int64),
	}
	for problem := range problemMessages {
		stats.Problems[problem] = c.problems.count(problem)
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.list != nil {
		// This is safe under c.mu, because GetHealthScore does not take memberlist's node lock.
		stats.Health = c.list.GetHealthScore()
	}
	return stats
}
