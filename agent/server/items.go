package server

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/noderecovery"
)

// What the debug answers are made of. Their JSON is stable.

// A Status is what an agent says of itself.
type Status struct {
	Version      string          `json:"version"`      // of the program
	Role         string          `json:"role"`         // `agent` or `pruner`
	Started      time.Time       `json:"started"`      // when the process began
	Uptime       config.Duration `json:"uptime"`       // how long ago that was
	Config       string          `json:"config"`       // the hash of the configuration in use
	Generation   int64           `json:"generation"`   // how many configurations this process has applied
	Mode         status.Mode     `json:"mode"`         // `Enforce` if the top-level mode is, or if any kernel table is enforced
	Ready        bool            `json:"ready"`        // as `/readyz` says
	APIReachable bool            `json:"apiReachable"` // whether the API server answers
	Conditions   []Condition     `json:"conditions"`   // what readiness is made of
	Members      int             `json:"members"`      // live ones, this agent among them
	Owned        int             `json:"owned"`        // how much of /debug/owners is this agent's
}

// RefusedConfiguration names the condition that says that the configuration file was refused, and the earlier one is in
// use.
const RefusedConfiguration = "configuration"

// A Condition is one of those that must hold for the agent to be ready.
type Condition struct {
	Name    string `json:"name"`    // what must hold
	OK      bool   `json:"ok"`      // whether it does
	Message string `json:"message"` // why it is not, or what to know though it is
}

// The states of a Member.
const (
	MemberLives    = "Alive"
	MemberDeparted = "Departed"
)

// A Member is another agent, or this one, as this one knows it.
type Member struct {
	Name         string    `json:"name"`           // of its node
	Address      string    `json:"address"`        // where it gossips, or did
	State        string    `json:"state"`          // Alive, or Departed for a day after it left or died
	Since        time.Time `json:"since,omitzero"` // when it departed
	Role         string    `json:"role"`           // `agent` or `pruner`
	APIReachable bool      `json:"apiReachable"`   // the API server answers it; otherwise it owns nothing
	Version      string    `json:"version"`        // of its program
	KeySet       string    `json:"keySet"`         // which encryption keys it has; empty: none
}

// MembersOf are all members by their names, those that departed after the others.
func MembersOf(alive []*gossip.Member, departed []gossip.Departure) []Member {
	members := make([]Member, 0, len(alive)+len(departed))
	for _, m := range alive {
		one := Member{
			Name: m.Name, Address: m.Address.String(), State: MemberLives, Role: m.Role.String(), APIReachable: m.Able,
			Version: m.Version,
		}
		if m.KeySet != 0 {
			one.KeySet = fmt.Sprintf("%08x", m.KeySet)
		}
		members = append(members, one)
	}
	for _, d := range departed {
		members = append(members, Member{Name: d.Name, Address: d.Address.String(), State: MemberDeparted,
			Since: d.At.UTC()})
	}
	return members
}

// An Owner says which agent keeps something clean.
type Owner struct {
	Key    string `json:"key"`    // what the agents agree on an owner for: GROUP/RESOURCE
	Target string `json:"target"` // the configured target that it belongs to
	Owner  string `json:"owner"`  // empty: no agent is able to
}

// A Target is one that is configured, and what the last look at it found. Of those that other agents own it is what the
// SweepReport says.
type Target struct {
	Target string          `json:"target"`          // its name
	Kind   string          `json:"kind"`            // entries, objects, kernel, nodeRecovery
	Mode   status.Mode     `json:"mode"`            // `Report` or `Enforce`: whether anything is removed
	Grace  config.Duration `json:"grace,omitempty"` // how long a candidate waits; absent where nothing does
	// as in /debug/owners; empty for kernel tables, which are their own node's
	Key        string    `json:"key"`
	Owner      string    `json:"owner"`              // the node whose agent owns it
	State      string    `json:"state"`              // empty where nobody has looked yet
	Message    string    `json:"message"`            // what to know of that
	LastSweep  time.Time `json:"lastSweep,omitzero"` // when this agent last looked; absent if it never did
	Keys       int       `json:"keys"`               // that were there, by place
	Removed    int64     `json:"removed"`            // by all agents, all told, as the SweepReport says
	Candidates int       `json:"candidates"`         // of these, those that wait, or would be removed
	Stale      []string  `json:"stale,omitempty"`    // the first 100 of those, by name, where another agent looked
	// Resources are those with a finding that something is to be said about; where a key or a reason is asked for, with
	// those findings.
	Resources []status.ResourceReport `json:"resources"`

	Elsewhere bool `json:"-"` // another agent owns it, and knows more
}

// A LastSweep is what the last look at something found, and when that was.
type LastSweep struct {
	Report status.TargetReport
	At     time.Time
}

// Swept adds what this agent's last look has found, if there was one.
func (t Target) Swept(l LastSweep, seen bool) Target {
	t.Resources = []status.ResourceReport{}
	if !seen {
		t.Message = "not looked at yet"
		return t
	}
	found := status.Summary(&l.Report, t.Mode, "", l.At)
	t.State, t.Message, t.LastSweep = string(l.Report.State), l.Report.Message, l.At.UTC()
	t.Keys, t.Candidates, t.Resources = int(found.Entries), int(found.Stale), l.Report.Resources
	if t.Kind == kernel.Kind && t.Mode == status.Report && t.Message == "" && l.Report.Count(status.Remove) > 0 {
		t.Message = "nothing was removed, because the mode is Report" // of the others their passes say it
	}
	return t
}

// Reported adds what the SweepReport says of a target that another agent owns; nil: it cannot be read.
func (t Target) Reported(report *status.ReportStatus) Target {
	t.Resources, t.Elsewhere = []status.ResourceReport{}, true
	if t.Message = t.Owner + " owns it, and its agent knows more"; t.Owner == "" {
		t.Message = "no agent is able to clean it"
	}
	if report == nil {
		return t
	}
	if s, is := report.Targets[t.Target]; is {
		t.State, t.LastSweep, t.Keys, t.Candidates, t.Stale = string(s.State), s.LastSweep.UTC(), int(s.Entries),
			int(s.Stale), s.StaleNames
		t.Message = cmp.Or(s.Message, t.Message)
	}
	return t
}

// Quiet reports whether a finding is what a healthy cluster is full of: keys of nodes that exist, addresses of pods
// that have them.
func Quiet(f *status.Finding) bool {
	switch f.Reason {
	case status.NodeExists, status.PodExists, status.MemberAlive, noderecovery.NodeReady:
		return f.Verdict == status.Keep
	case status.Reason(dataplane.PodHasAddress), status.Reason(dataplane.UsedElsewhere),
		status.Reason(dataplane.HostAddress):
		return f.Since.IsZero() // nobody is known to have lost it
	}
	return false
}

// findings are the targets with those findings that are asked for, and how many more of these there are. Where neither
// a key nor a reason is asked for, all targets are there, and the findings that are not Quiet. Otherwise those with
// such a finding are, and those of which others know whether they have one.
func (q *Query) findings(targets []Target) (found []Target, more int) {
	found = []Target{}
	left, all := q.Limit, q.Key == "" && q.Reason == ""
	for _, t := range targets {
		if !matches(q.Target, t.Target) {
			continue
		}
		resources := []status.ResourceReport{}
		for _, r := range t.Resources {
			shown, others := pick(r.Findings, left, func(f *status.Finding) bool {
				if all {
					return !Quiet(f)
				}
				return matches(q.Key, f.Key) && matches(q.Reason, string(f.Reason))
			})
			left, more = left-len(shown), more+others
			if len(shown) > 0 {
				r.Findings = shown
				resources = append(resources, r)
			}
		}
		if t.Resources = resources; len(resources) > 0 || all || t.Elsewhere || t.State == "" {
			found = append(found, t)
		}
	}
	return found, more
}

// lostAddresses returns those that match the query, up to its limit, and how many more match.
func (q *Query) lostAddresses(lost []kernel.LostAddress) ([]kernel.LostAddress, int) {
	return pick(lost, q.Limit, func(r *kernel.LostAddress) bool {
		return matches(q.Key, r.Address) && (q.Target == "" && matches(q.Reason, r.Reason) ||
			slices.ContainsFunc(r.Tables, func(t kernel.LostAddressTable) bool {
				return matches(q.Target, t.Target) && matches(q.Reason, t.Reason)
			}))
	})
}
