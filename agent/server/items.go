package server

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/controller"
	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/noderecovery"
	"github.com/unstale/unstale/status/verdict"
)

// The JSON format of the types in this file is stable.

// Status describes this agent.
type Status struct {
	Version        string          `json:"version"`        // version of the binary
	Role           string          `json:"role"`           // `agent` or `pruner`
	StartTime      time.Time       `json:"startTime"`      // start time of the process
	Uptime         config.Duration `json:"uptime"`         // time since the process started
	Config         string          `json:"config"`         // the hash of the configuration in use
	Generation     int64           `json:"generation"`     // how many configurations this process has applied
	Mode           status.Mode     `json:"mode"`           // `Enforce` if the top-level mode is, or if any kernel table is enforced
	Ready          bool            `json:"ready"`          // result of `/readyz`
	Eligible       bool            `json:"eligible"`       // whether the agent can be elected
	Active         bool            `json:"active"`         // whether the agent is in the active set
	Conditions     []Condition     `json:"conditions"`     // readiness conditions
	Members        int             `json:"members"`        // number of live members, including this agent
	OwnedResources int             `json:"ownedResources"` // number of resources that this agent owns
}

// ConfigurationCondition names the condition that reports a rejected configuration file.
const ConfigurationCondition = "configuration"

// Condition is a readiness check.
type Condition struct {
	Name    string `json:"name"`    // name of the check
	OK      bool   `json:"ok"`      // whether the check passes
	Message string `json:"message"` // reason for a failure, or a warning
}

// The states of a Member.
const (
	MemberAlive    = "Alive"
	MemberDeparted = "Departed"
)

// Member is this agent's view of a gossip member.
type Member struct {
	Name     string    `json:"name"`           // node name
	Address  string    `json:"address"`        // last known gossip address
	State    string    `json:"state"`          // Alive, or Departed for a day after it left or died
	Since    time.Time `json:"since,omitzero"` // when it departed
	Role     string    `json:"role"`           // `agent` or `pruner`
	Eligible bool      `json:"eligible"`       // whether the member can be elected
	Version  string    `json:"version"`        // version of the binary
	KeySet   string    `json:"keySet"`         // hash of its gossip keys; empty without encryption
}

// ConvertMembers returns the live members, followed by the departed ones.
func ConvertMembers(alive []*gossip.Member, departed []gossip.Departure) []Member {
	members := make([]Member, 0, len(alive)+len(departed))
	for _, m := range alive {
		member := Member{
			Name: m.Name, Address: m.Address.String(), State: MemberAlive, Role: m.Role.String(), Eligible: m.Eligible,
			Version: m.Version,
		}
		if m.KeySet != 0 {
			member.KeySet = fmt.Sprintf("%08x", m.KeySet)
		}
		members = append(members, member)
	}
	for _, d := range departed {
		members = append(members, Member{Name: d.Name, Address: d.Address.String(), State: MemberDeparted,
			Since: d.At.UTC()})
	}
	return members
}

// Owner identifies the agent that sweeps a resource.
type Owner struct {
	Key    string `json:"key"`    // GROUP/RESOURCE/NAMESPACE/NAME, or GROUP/RESOURCE for a whole target; inactive agents show GROUP/RESOURCE/* instead of listing resources
	Target string `json:"target"` // the configured target that it belongs to
	Owner  string `json:"owner"`  // node name; empty if no agent is eligible
}

// Target describes a configured target and its last sweep. The results of other owners come from the SweepReport.
type Target struct {
	Target      string          `json:"target"`                // name of the target
	Kind        string          `json:"kind"`                  // entries, objects, kernel, nodeRecovery
	Mode        status.Mode     `json:"mode"`                  // `Report` or `Enforce`: whether anything is removed
	GracePeriod config.Duration `json:"gracePeriod,omitempty"` // grace period, if the target has one
	// GROUP/RESOURCE; empty for kernel tables, which have no election
	Key        string    `json:"key"`
	Owners     []string  `json:"owners"`               // nodes whose agents own its resources
	State      string    `json:"state"`                // empty before the first sweep
	Message    string    `json:"message"`              // details of the state
	LastSweep  time.Time `json:"lastSweep,omitzero"`   // time of the last sweep, if any
	Entries    int       `json:"entries"`              // number of entries
	Removed    int64     `json:"removed"`              // total removals by all agents, from the SweepReport
	Stale      int       `json:"stale"`                // number of stale entries
	StaleNames []string  `json:"staleNames,omitempty"` // some of the stale names that other owners reported
	// Resources lists this agent's findings that match the query. Live entries are only counted.
	Resources []status.ResourceReport `json:"resources"`

	HasOtherOwners bool `json:"-"` // another agent owns part of the target
}

// SetResults combines the results of the agent on node with the other owners' rows in the SweepReport. local and
// reported may be nil. t.Owners must be set.
func (t *Target) SetResults(node string, local *controller.TargetStatus, reported *v1alpha1.TargetStatus) {
	t.Resources = []status.ResourceReport{}
	if local != nil {
		t.State, t.Message, t.LastSweep, t.Resources = string(local.Report.State), local.Report.Message, local.Time.UTC(), local.Report.Resources
		t.Entries, t.Stale = local.Report.Remaining()
		if t.Mode != status.Enforce && t.Message == "" && local.Report.Count(verdict.Remove) > 0 {
			t.Message = "nothing was removed, because the mode is Report"
		}
	}
	if reported != nil {
		t.Removed = reported.Removed
		for _, row := range reported.Owners {
			if row.Name == node || !slices.Contains(t.Owners, row.Name) {
				continue
			}
			if row.State.WorseThan(status.State(t.State)) {
				t.State, t.Message = string(row.State), row.Message
			}
			t.LastSweep = cmp.Or(t.LastSweep, row.LastSweepTime.UTC())
			t.Entries, t.Stale = t.Entries+int(row.Entries), t.Stale+int(row.Stale)
			t.StaleNames = sets.List(sets.New(t.StaleNames...).Insert(row.StaleNames...))
		}
	}

	rest := slices.DeleteFunc(slices.Clone(t.Owners), func(name string) bool { return name == node })
	switch t.HasOtherOwners = len(rest) > 0; {
	case len(t.Owners) == 0:
		t.Message = "no agent is eligible to own this target"
	case t.Message != "":
	case t.HasOtherOwners:
		t.Message = "more details are available from the agents on " + strings.Join(rest, ", ")
	case local == nil:
		t.Message = "not swept yet"
	}
}

// needsAttention reports whether the target has failed, is on hold or has no owner.
func (t *Target) needsAttention() bool {
	return status.State(t.State).NeedsAttention() || len(t.Owners) == 0
}

// IsRoutine reports whether a finding describes ordinary live state, such as the key of an existing Node.
func IsRoutine(f *verdict.Finding) bool {
	switch f.Reason {
	case verdict.NodeExists, verdict.PodExists, verdict.AgentRunning, noderecovery.NodeReady:
		return f.Verdict == verdict.Keep
	case verdict.IPInUse, verdict.IPInUseOnOtherNode,
		verdict.HostIP:
		return f.Since.IsZero() // the IP has not been released
	}
	return false
}

// findings filters the findings of each target, and returns how many the limit omitted. Without a key or reason, it
// drops IsRoutine findings. Otherwise, it also drops the targets that are known to have no match.
func (q *Query) findings(targets []Target) (found []Target, more int) {
	found = []Target{}
	remaining, all := q.Limit, q.Key == "" && q.Reason == ""
	for _, t := range targets {
		if !matches(q.Target, t.Target) {
			continue
		}
		resources := []status.ResourceReport{}
		for _, r := range t.Resources {
			shown, rest := filterItems(r.Findings, remaining, func(f *verdict.Finding) bool {
				if all {
					return !IsRoutine(f)
				}
				return matches(q.Key, f.Key) && matches(q.Reason, string(f.Reason))
			})
			remaining, more = remaining-len(shown), more+rest
			if len(shown) > 0 {
				r.Findings = shown
				resources = append(resources, r)
			}
		}
		if t.Resources = resources; len(resources) > 0 || all || t.HasOtherOwners || t.State == "" {
			found = append(found, t)
		}
	}
	return found, more
}

// releasedIPs returns the IPs that match the query, up to its limit, and how many more match.
func (q *Query) releasedIPs(lost []kernel.ReleasedIP) ([]kernel.ReleasedIP, int) {
	return filterItems(lost, q.Limit, func(r *kernel.ReleasedIP) bool {
		return matches(q.Key, r.IP) && (q.Target == "" && matches(q.Reason, r.Reason) ||
			slices.ContainsFunc(r.Tables, func(t kernel.ReleasedIPTable) bool {
				return matches(q.Target, t.Target) && matches(q.Reason, t.Reason)
			}))
	})
}
