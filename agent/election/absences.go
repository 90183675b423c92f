package election

import (
	"cmp"
	"time"

	"k8s.io/apimachinery/pkg/util/sets"
)

// absences times how long the expected agents have been missing.
type absences struct {
	opts         *Options
	started      time.Time
	missingSince map[string]time.Time
}

// describe sets state.Unreachable and state.AwaitsAgents if this agent is elected, and otherwise resets the timers.
func (a *absences) describe(state *State, c census, rosterLoadedAt time.Time, elected bool) {
	wasMissingSince := a.missingSince
	a.missingSince = map[string]time.Time{}
	if !elected || len(c.missing) == 0 && len(c.members) > 1 {
		return
	}

	departed := sets.New[string]()
	for _, d := range a.opts.Cluster.Departures() {
		departed.Insert(d.Name, d.Address.String())
	}
	// An agent that has never met another has no sign that gossip works. For all others, absences are part of churn.
	isolated := len(c.members) == 1 && len(departed) == 0
	now := time.Now()
	for _, name := range sets.List(c.missing) {
		a.missingSince[name] = cmp.Or(wasMissingSince[name], now)
		if isolated || now.Sub(a.missingSince[name]) >= unreachableAfter {
			state.Unreachable = append(state.Unreachable, name)
		} else if !departed.Has(name) {
			state.AwaitsAgents = true
		}
	}

	// The first agent of an installation is briefly the only expected one. It waits longer for pods that are starting.
	if isolated && a.opts.VerifyMembers {
		wait := startupSpread
		for endpoint := range c.roster.Endpoints {
			if endpoint.Node != a.opts.Node {
				wait = unreachableAfter
			}
		}
		state.AwaitsAgents = state.AwaitsAgents || rosterLoadedAt.Sub(a.started) < wait
	}
}
