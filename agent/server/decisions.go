package server

import (
	"sync"
	"time"

	"github.com/unstale/unstale/status"
)

// maxDecisions is how many decisions are remembered. A thousand take less than 1 MB.
const maxDecisions = 1000

// A Decision is what was decided on one key of one shared resource, and when. Its JSON is stable.
type Decision struct {
	Time      time.Time `json:"time"`      // when it was made
	Target    string    `json:"target"`    // its name
	Namespace string    `json:"namespace"` // of the shared resource
	Name      string    `json:"name"`      // of the shared resource
	status.Finding
}

// Decisions remember the latest ones. They are safe for concurrent use.
type Decisions struct {
	node string

	mu   sync.Mutex
	ring []Decision // guarded by mu; grows to maxDecisions, then the oldest is replaced
	next int        // where the next one goes once the ring is full; guarded by mu
}

// NewDecisions remembers none yet. node is the agent's own.
func NewDecisions(node string) *Decisions { return &Decisions{node: node} }

// Add remembers what was decided now on keys of one shared resource.
func (d *Decisions) Add(now time.Time, target, namespace, name string, findings []status.Finding) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, f := range findings {
		decision := Decision{Time: now.UTC(), Target: target, Namespace: namespace, Name: name, Finding: f}
		if len(d.ring) < maxDecisions {
			d.ring = append(d.ring, decision)
			continue
		}
		d.ring[d.next] = decision
		d.next = (d.next + 1) % maxDecisions
	}
}

// Find returns the decisions that are asked for, the newest first; never nil, so that its JSON is a list.
func (d *Decisions) Find(q Query) []Decision {
	d.mu.Lock()
	defer d.mu.Unlock()
	found := []Decision{}
	for i := len(d.ring) - 1; i >= 0 && len(found) < q.Limit; i-- {
		decision := d.ring[(d.next+i)%len(d.ring)]
		if q.wants(&decision) {
			found = append(found, decision)
		}
	}
	return found
}

// wants reports whether a decision is asked for.
func (q *Query) wants(d *Decision) bool {
	return matches(q.Target, d.Target) && matches(q.Key, d.Key) && matches(q.Reason, string(d.Reason))
}
