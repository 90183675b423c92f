package gossip

// Stats is a snapshot of a Cluster's metrics.
type Stats struct {
	// Members counts the live members, including the local one.
	Members int
	// Problems counts the occurrences of each known Problem since New.
	Problems map[Problem]int64
}

// Stats returns the current metrics. Problems has an entry for every known Problem, even if it never occurred.
func (c *Cluster) Stats() Stats {
	stats := Stats{Members: c.cache.liveCount(), Problems: make(map[Problem]int64)}
	for problem := range problemMessages {
		stats.Problems[problem] = c.problems.count(problem)
	}
	return stats
}
