package server

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/noderecovery"
	"github.com/unstale/unstale/status/verdict"
)

// The types in this file are the debug API. Their JSON format is stable, and docs/reference/debug.md is generated from
// their comments.

// Status describes this agent.
type Status struct {
	Version        string          `json:"version"`        // version of the binary
	Role           string          `json:"role"`           // `agent` or `pruner`
	StartTime      time.Time       `json:"startTime"`      // start time of the process
	Uptime         metav1.Duration `json:"uptime"`         // time since the process started
	Config         string          `json:"config"`         // hash of the configuration in use
	Generation     int64           `json:"generation"`     // number of configurations that this process has applied
	Mode           status.Mode     `json:"mode"`           // `Enforce` if the top-level mode or any kernel table is enforced, otherwise `Report`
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

// Values of Member.State.
const (
	MemberAlive    = "Alive"
	MemberDeparted = "Departed"
)

// Member is this agent's view of a gossip member.
type Member struct {
	Name     string    `json:"name"`           // node name
	Address  string    `json:"address"`        // last known gossip address
	State    string    `json:"state"`          // `Alive`, or `Departed` for one day after the member left or failed
	Since    time.Time `json:"since,omitzero"` // time of departure
	Role     string    `json:"role"`           // `agent` or `pruner`
	Eligible bool      `json:"eligible"`       // whether the member can be elected
	Version  string    `json:"version"`        // version of the binary
	KeySet   string    `json:"keySet"`         // hash of the member's gossip keys; empty without encryption
}

// ConvertMembers converts gossip members to the debug API type. Live members precede departed ones.
func ConvertMembers(alive []*gossip.Member, departed []gossip.Departure) []Member {
	members := make([]Member, 0, len(alive)+len(departed))
	for _, m := range alive {
		member := Member{
			Name:     m.Name,
			Address:  m.Address.String(),
			State:    MemberAlive,
			Role:     m.Role.String(),
			Eligible: m.Eligible,
			Version:  m.Version,
		}
		if m.KeySet != 0 { // zero means that the member does not encrypt its gossip
			member.KeySet = fmt.Sprintf("%08x", m.KeySet)
		}
		members = append(members, member)
	}
	for _, d := range departed {
		members = append(members, Member{Name: d.Name, Address: d.Address.String(), State: MemberDeparted, Since: d.At.UTC()})
	}
	return members
}

// Owner identifies the agent that sweeps a resource.
type Owner struct {
	Key    string `json:"key"`    // GROUP/RESOURCE/NAMESPACE/NAME, or GROUP/RESOURCE for a whole target; inactive agents show GROUP/RESOURCE/* instead of listing resources
	Target string `json:"target"` // name of the target
	Owner  string `json:"owner"`  // node name; empty if no agent is eligible
}

// Target describes a configured target and its last sweep. The results of other owners come from the SweepReport.
type Target struct {
	Target      string          `json:"target"`               // name of the target
	Kind        string          `json:"kind"`                 // `entries`, `objects`, `kernel` or `nodeRecovery`
	Mode        status.Mode     `json:"mode"`                 // `Enforce` if stale entries are removed, otherwise `Report`
	GracePeriod metav1.Duration `json:"gracePeriod,omitzero"` // grace period, if the target has one
	Key         string          `json:"key"`                  // GROUP/RESOURCE; empty for kernel tables, which have no election
	Owners      []string        `json:"owners"`               // nodes whose agents own the target's resources
	State       string          `json:"state"`                // outcome of the last sweep; empty before the first one
	Message     string          `json:"message"`              // details of the state
	LastSweep   time.Time       `json:"lastSweep,omitzero"`   // time of the last sweep, if any
	Entries     int             `json:"entries"`              // number of entries
	Removed     int64           `json:"removed"`              // total removals by all agents, from the SweepReport
	Stale       int             `json:"stale"`                // number of stale entries
	StaleNames  []string        `json:"staleNames,omitempty"` // some of the stale names that other owners reported
	// Resources lists this agent's findings that match the query. Live entries are only counted.
	Resources []status.ResourceReport `json:"resources"`

	HasOtherOwners bool `json:"-"` // another agent owns part of the target
}

// SetResults fills in the state, the message and the counts of t. The argument node names this agent's node. t.Mode and
// t.Owners must already be set.
//
// Several agents can each own some of a target's resources, so SetResults combines two sources. Either may be nil:
//   - local holds the results of this agent's last sweep.
//   - reported is the target's status in the SweepReport, which has a row for each owner.
func (t *Target) SetResults(node string, local *status.TargetReport, reported *v1alpha1.TargetStatus) {
	otherOwners := slices.DeleteFunc(slices.Clone(t.Owners), func(name string) bool { return name == node })
	t.HasOtherOwners = len(otherOwners) > 0

	t.Resources = []status.ResourceReport{}
	if local != nil {
		t.setLocalResults(local)
	}
	if reported != nil {
		t.Removed = reported.Removed
		for i := range reported.Owners {
			// Skip this agent's own row, and the rows of agents that no longer own part of the target.
			if row := &reported.Owners[i]; slices.Contains(otherOwners, row.Name) {
				t.addOwnerResults(row)
			}
		}
	}

	switch {
	case len(t.Owners) == 0:
		t.Message = "no agent is eligible to own this target"
	case t.Message != "": // keep the message of the sweep
	case t.HasOtherOwners:
		t.Message = "more details are available from the agents on " + strings.Join(otherOwners, ", ")
	case local == nil:
		t.Message = "not swept yet"
	}
}

// setLocalResults copies the results of this agent's last sweep into t. If Report mode prevented a removal, t.Message
// explains that, unless the sweep has a message of its own.
func (t *Target) setLocalResults(local *status.TargetReport) {
	t.State = string(local.State)
	t.Message = local.Message
	t.LastSweep = local.LastSweepTime.UTC()
	t.Resources = local.Resources
	t.Entries, t.Stale = int(local.Total()), int(local.Stale)

	if t.Mode != status.Enforce && t.Message == "" && local.Count(verdict.Remove) > 0 {
		t.Message = "nothing was removed, because the mode is Report"
	}
}

// addOwnerResults merges another agent's row of the SweepReport into t. It adds the row's counts and stale names, and
// keeps the worse of the two states. It uses the row's sweep time only if t.LastSweep is unset.
func (t *Target) addOwnerResults(row *v1alpha1.OwnerStatus) {
	if row.State.WorseThan(status.State(t.State)) {
		t.State = string(row.State)
		t.Message = row.Message
	}
	t.LastSweep = cmp.Or(t.LastSweep, row.LastSweepTime.UTC())
	t.Entries += int(row.Total())
	t.Stale += int(row.Stale)

	staleNames := sets.New(t.StaleNames...)
	staleNames.Insert(row.StaleNames...)
	t.StaleNames = sets.List(staleNames)
}

// awaitsFirstSweep reports whether no sweep of the target has produced a state yet.
func (t *Target) awaitsFirstSweep() bool { return t.State == "" }

// needsAttention reports whether an operator should look at the target: its sweep has failed, a safety limit such as
// maxStale is blocking its removals, or no agent owns it.
func (t *Target) needsAttention() bool {
	return status.State(t.State).Health() == v1alpha1.Degraded || len(t.Owners) == 0
}

// IsRoutine reports whether a finding describes ordinary live state, such as the entry of an existing Node. Such
// findings are counted, but not listed by default.
func IsRoutine(f *verdict.Finding) bool {
	switch f.Reason {
	case verdict.NodeExists, verdict.AgentRunning, noderecovery.NodeReady:
		return f.Verdict == verdict.Keep
	case verdict.IPInUse, verdict.IPInUseOnOtherNode, verdict.HostIP:
		return f.Since.IsZero() // the IP has not been released
	}
	return false
}
