package v1alpha1

import (
	"slices"
	"strings"
)

// These limits keep the results of all targets and owners well within the size limit of one object.
const (
	// MaxStaleNames limits Result.StaleNames.
	MaxStaleNames = 50
	// MaxUpcoming limits Result.Upcoming.
	MaxUpcoming = 50
	// MaxMessageLength is in runes.
	MaxMessageLength = 1000
)

// Class is what an entry or object counts as. Each is in exactly one class; see Counts for their meaning.
type Class string

// Valid classes.
const (
	Live       Class = "Live"
	Stale      Class = "Stale"
	Blocked    Class = "Blocked"
	Unverified Class = "Unverified"
)

// Total returns the number of entries and objects in all classes.
func (c Counts) Total() int64 { return c.Live + c.Stale + c.Blocked + c.Unverified }

// Add adds n entries or objects to a class.
func (c *Counts) Add(class Class, n int) {
	switch class {
	case Live:
		c.Live += int64(n)
	case Stale:
		c.Stale += int64(n)
	case Blocked:
		c.Blocked += int64(n)
	case Unverified:
		c.Unverified += int64(n)
	}
}

// LacksResourceType reports whether the target is NotInstalled because its resource type is not served, rather than
// because its only resource is missing.
func (r *Result) LacksResourceType() bool { return r.State == NotInstalled && r.TotalResources == 0 }

// AddStaleName adds a node to StaleNames, which keeps the names that sort first.
func (r *Result) AddStaleName(node string) {
	if i, found := slices.BinarySearch(r.StaleNames, node); !found && i < MaxStaleNames {
		r.StaleNames = slices.Insert(r.StaleNames, i, node)
		r.StaleNames = r.StaleNames[:min(len(r.StaleNames), MaxStaleNames)]
	}
}

// AddUpcoming adds actions to Upcoming, which keeps those that are due first, and lists each action on a Node once.
func (r *Result) AddUpcoming(actions ...UpcomingAction) {
	for _, action := range actions {
		i := slices.IndexFunc(r.Upcoming, func(a UpcomingAction) bool { return a.Node == action.Node && a.Action == action.Action })
		if i < 0 {
			r.Upcoming = append(r.Upcoming, action)
		} else if action.DueTime.Before(&r.Upcoming[i].DueTime) {
			r.Upcoming[i] = action
		}
	}
	slices.SortStableFunc(r.Upcoming, func(a, b UpcomingAction) int { return a.DueTime.Compare(b.DueTime.Time) })
	r.Upcoming = r.Upcoming[:min(len(r.Upcoming), MaxUpcoming)]
}

// AddMessage raises the state if the given one is worse, and adds the message unless it is a duplicate. The message that
// explains the state comes first, so that truncation to MaxMessageLength does not drop it.
func (r *Result) AddMessage(state State, message string) {
	parts := []string{r.Message, message}
	if state.WorseThan(r.State) {
		r.State = state
		slices.Reverse(parts)
	}
	if strings.Contains(r.Message, message) {
		return
	}
	runes := []rune(strings.Join(slices.DeleteFunc(parts, func(part string) bool { return part == "" }), "; "))
	if len(runes) > MaxMessageLength {
		runes = append(runes[:MaxMessageLength-1], '…')
	}
	r.Message = string(runes)
}

// Merge adds the result for other resources. It keeps the worse state and the older sweep, and the mode is Enforce if
// either is. Merging into the zero Result makes a copy.
func (r *Result) Merge(other *Result) {
	r.AddMessage(other.State, other.Message)
	if r.Mode != Enforce && other.Mode != "" {
		r.Mode = other.Mode
	}
	r.Live += other.Live
	r.Stale += other.Stale
	r.Blocked += other.Blocked
	r.Unverified += other.Unverified
	for _, name := range other.StaleNames {
		r.AddStaleName(name)
	}
	r.AddUpcoming(other.Upcoming...)
	if r.LastSweepTime.IsZero() || (!other.LastSweepTime.IsZero() && other.LastSweepTime.Before(&r.LastSweepTime)) {
		r.LastSweepTime = other.LastSweepTime
	}
	r.SweptResources += other.SweptResources
	// Owners list at different times. The smaller total does not make a new resource look neglected.
	if r.TotalResources == 0 || (other.TotalResources > 0 && other.TotalResources < r.TotalResources) {
		r.TotalResources = other.TotalResources
	}
}
