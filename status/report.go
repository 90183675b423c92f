package status

import (
	"fmt"
	"iter"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// A State says how the last sweep of a target went.
type State string

// The states of a target. Each comes with a message unless it is OK.
const (
	OK           State = "OK"
	NotInstalled State = "NotInstalled" // the API server does not serve the resource; it may come later
	Forbidden    State = "Forbidden"    // the API server's authorization or admission refuses it
	Unavailable  State = "Unavailable"  // the API server does not answer, or answers with an error
	TooManyStale State = "TooManyStale" // so many entries are stale at once that they wait for an hour
	Invalid      State = "Invalid"      // the resource does not look as the configuration says
)

// severity orders the states, so that of several resources' states the target shows the worst.
var severity = map[State]int{OK: 0, NotInstalled: 1, TooManyStale: 2, Invalid: 3, Unavailable: 4, Forbidden: 5}

// Failed reports whether something must be fixed before the target can be kept clean.
func (s State) Failed() bool { return s == Forbidden || s == Unavailable || s == Invalid }

// A TargetReport is what one pass over a target found. Its JSON is stable.
type TargetReport struct {
	Target    string           `json:"target"`
	Kind      string           `json:"kind"`           // entries, objects, kernel, nodeRecovery
	Mode      Mode             `json:"mode,omitempty"` // of targets in the cluster
	State     State            `json:"state"`
	Message   string           `json:"message"`
	Resources []ResourceReport `json:"resources"`
	// FromMemory tells that the pass needed no request: nothing was in doubt.
	FromMemory bool `json:"-"`

	next     time.Time // when an entry wants its node to be checked again; zero: none does
	messages int       // how many the message is made of
}

// checkAgain records when an entry wants its node to be checked again.
func (t *TargetReport) checkAgain(at time.Time) {
	if t.next.IsZero() || at.Before(t.next) {
		t.next = at
	}
}

// NextCheck returns when the first of the waiting entries wants its node to be checked again; zero: none waits.
func (t *TargetReport) NextCheck() time.Time { return t.next }

// unread reports whether the pass saw nothing.
func (t *TargetReport) unread() bool { return t.State.Failed() && len(t.Resources) == 0 }

// maxMessages is how many causes a target's message names; a hundred resources mostly fail for one.
const maxMessages = 3

// A ResourceReport is what one pass found in one shared resource.
type ResourceReport struct {
	Namespace string    `json:"namespace"`         // empty for cluster-wide ones
	Name      string    `json:"name"`              // of the object; of a Node its own
	Entries   int       `json:"entries"`           // of all places together, before the pass
	Removed   int       `json:"removed,omitempty"` // entries that this pass removed
	Findings  []Finding `json:"findings"`          // the verdicts

	// What identifies the object to others, for events.
	Type metav1.TypeMeta `json:"-"`
	UID  string          `json:"-"`
}

// A Finding is the verdict on what one node has at one place.
type Finding struct {
	Key       string    `json:"key"`                // the node's name
	Path      string    `json:"path"`               // where in the resource
	Verdict   Verdict   `json:"verdict"`            // `Keep`, `Wait` or `Remove`, and of Nodes what recovery does
	Reason    Reason    `json:"reason"`             // why
	Message   string    `json:"message"`            // the same in a sentence, with what it depends on
	Since     time.Time `json:"since,omitzero"`     // since when its node is known to be gone; absent where it is not
	Removed   bool      `json:"removed,omitempty"`  // this pass removed it
	NotBefore time.Time `json:"notBefore,omitzero"` // of Nodes: when what it waits for is over
	Done      bool      `json:"done,omitempty"`     // of Nodes: this look did what the verdict says; absent: it did not
}

// Worsen sets the state if the new one is worse, and adds the message in any case.
func (t *TargetReport) AddMessage(state State, message string) {
	if severity[state] > severity[t.State] {
		t.State = state
	}
	if message == "" || strings.Contains(t.Message, message) {
		return
	}
	switch t.messages++; {
	case t.messages == 1:
		t.Message = message
	case t.messages <= maxMessages:
		t.Message += "; " + message
	default:
		t.Message, _, _ = strings.Cut(t.Message, "; and ")
		t.Message += fmt.Sprintf("; and %d more", t.messages-maxMessages)
	}
}

// Count is how many findings have that verdict.
func (t *TargetReport) Count(v Verdict) int {
	n := 0
	for f := range t.Findings() {
		if f.Verdict == v {
			n++
		}
	}
	return n
}

// All are the findings of all resources.
func (t *TargetReport) Findings() iter.Seq[Finding] {
	return func(yield func(Finding) bool) {
		for _, r := range t.Resources {
			for _, f := range r.Findings {
				if !yield(f) {
					return
				}
			}
		}
	}
}

// unconfirmed reports whether some node could not be checked.
func (t *TargetReport) unconfirmed() bool {
	for f := range t.Findings() {
		if f.Reason == Unconfirmed {
			return true
		}
	}
	return false
}

// Removed is how many entries the pass removed.
func (t *TargetReport) Removed() int {
	n := 0
	for _, r := range t.Resources {
		n += r.Removed
	}
	return n
}
