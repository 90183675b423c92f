package server

import (
	"slices"
	"sync"
	"time"

	"github.com/unstale/unstale/api/verdict"
)

// maxDecisions is the capacity of a DecisionLog. A full log uses less than 1 MB.
const maxDecisions = 1000

// DecisionRecord is a decision about one key of a resource. Its JSON format is stable.
type DecisionRecord struct {
	Time      time.Time `json:"time"`      // time of the decision
	Target    string    `json:"target"`    // name of the target
	Namespace string    `json:"namespace"` // namespace of the resource
	Name      string    `json:"name"`      // name of the resource
	verdict.Finding
}

// DecisionLog holds the most recent decisions. The zero value is empty. It is safe for concurrent use.
type DecisionLog struct {
	mu      sync.Mutex
	records []DecisionRecord // oldest first
}

// Add records the findings for one resource. If the log is full, they replace the oldest records.
func (l *DecisionLog) Add(now time.Time, target, namespace, name string, findings []verdict.Finding) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, f := range findings {
		if len(l.records) == maxDecisions {
			l.records = l.records[1:]
		}
		l.records = append(l.records, DecisionRecord{Time: now.UTC(), Target: target, Namespace: namespace, Name: name, Finding: f})
	}
}

// Find returns up to q.Limit matching records, newest first, and the number of further matches. The slice is never nil, so
// that it encodes as a JSON array.
func (l *DecisionLog) Find(q Query) (found []DecisionRecord, more int) {
	l.mu.Lock()
	records := slices.Clone(l.records)
	l.mu.Unlock()

	slices.Reverse(records)
	return filterItems(records, q.Limit, func(d *DecisionRecord) bool {
		return matches(q.Target, d.Target) && matches(q.Key, d.Key) && matches(q.Reason, string(d.Reason))
	})
}
