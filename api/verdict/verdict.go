// Package verdict defines the outcome of evaluating an entry. Logs, metrics, Events and JSON output all use these
// values, which are stable.
package verdict

import (
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
)

// Verdict is the action to take on an entry.
type Verdict string

// Verdicts for entries and objects.
const (
	Keep   Verdict = "Keep"
	Wait   Verdict = "Wait"
	Remove Verdict = "Remove"
)

// Decision is a verdict with its reason and a human-readable message. The zero value means that no decision was made.
type Decision struct {
	Verdict Verdict
	Reason  Reason
	Message string
}

// Because returns a Decision with this verdict.
func (v Verdict) Because(reason Reason, message string) Decision {
	return Decision{Verdict: v, Reason: reason, Message: message}
}

// Finding is the decision for the entries of one node or IP at one field path.
type Finding struct {
	Key       string         `json:"key"`                // node name, or IP for kernel tables
	Path      string         `json:"path"`               // field path within the resource
	Entries   int            `json:"entries"`            // number of entries; 1 for an object
	Class     v1alpha1.Class `json:"class"`              // `Live`, `Stale`, `Blocked` or `Unverified`
	Verdict   Verdict        `json:"verdict"`            // `Keep`, `Wait`, `Remove`, or a node recovery action
	Reason    Reason         `json:"reason"`             // machine-readable cause of the verdict
	Message   string         `json:"message"`            // human-readable cause of the verdict
	Since     time.Time      `json:"since,omitzero"`     // start of the grace period, if it has started
	Removed   bool           `json:"removed,omitempty"`  // whether this sweep removed the entry
	NotBefore time.Time      `json:"notBefore,omitzero"` // node recovery only: earliest time of the action
	Done      bool           `json:"done,omitempty"`     // node recovery only: whether this sweep performed the action
}

// IsRoutine reports whether the finding describes live state to which nothing has happened. Such findings are not listed
// by default. The entry of a reused IP and a Node that loses its taint are live too, but not routine.
func (f *Finding) IsRoutine() bool {
	return f.Class == v1alpha1.Live && f.Verdict == Keep && f.Since.IsZero()
}
