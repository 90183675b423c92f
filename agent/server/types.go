package server

import (
	"fmt"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
)

// The types in this file are the debug API. Their JSON format is stable, and docs/reference/http-endpoints.md refers
// to their comments.

// Status describes this agent.
type Status struct {
	Version        string          `json:"version"`        // version of the binary
	Role           string          `json:"role"`           // `agent` or `pruner`
	StartTime      time.Time       `json:"startTime"`      // start time of the process
	Uptime         metav1.Duration `json:"uptime"`         // time since the process started
	Config         string          `json:"config"`         // hash of the configuration in use
	Generation     int64           `json:"generation"`     // number of configurations that this process has applied
	Paused         bool            `json:"paused"`         // whether the configuration file sets paused, or is invalid
	Ready          bool            `json:"ready"`          // result of `/readyz`
	Eligible       bool            `json:"eligible"`       // whether the agent can be elected
	Active         bool            `json:"active"`         // whether the agent is in the active set
	Conditions     []Condition     `json:"conditions"`     // readiness conditions
	Members        int             `json:"members"`        // number of live members, including this agent
	OwnedResources int             `json:"ownedResources"` // number of resources that this agent owns
}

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

// ConvertMembers converts gossip members to the debug API type. Live members precede departed ones, of which the newest
// comes first.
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
	slices.SortStableFunc(members[len(alive):], func(a, b Member) int { return b.Since.Compare(a.Since) })
	return members
}

// Owner identifies the agent that sweeps a resource.
type Owner struct {
	Key    string `json:"key"`    // GROUP/RESOURCE/NAMESPACE/NAME, or GROUP/RESOURCE for a whole target; inactive agents may show GROUP/RESOURCE/* instead of listing resources
	Target string `json:"target"` // name of the target
	Owner  string `json:"owner"`  // node name; empty if no agent is eligible
}

// Target describes a configured target and its last sweeps. The results of other owners come from the SweepReport, and
// have no findings. The counts of a kernel table cover only the IPs that the agent is still checking.
type Target struct {
	status.TargetReport
	GracePeriod metav1.Duration `json:"gracePeriod,omitzero"` // grace period, if the target has one
	Key         string          `json:"key"`                  // GROUP/RESOURCE; empty for kernel tables, which have no election
	Owners      []string        `json:"owners"`               // nodes whose agents own the target's resources
	Removed     int64           `json:"removed"`              // removals by all agents; for a kernel table or without a SweepReport, by this agent since it started

	HasOtherOwners bool `json:"-"` // another agent owns part of the target
}

// SetResults merges local, which is the last report of the agent on node or nil, with the other owners' rows in report.
// t.Owners must already be set. The target is Pending unless current results cover all of its resources.
func (t *Target) SetResults(node string, local *status.TargetReport, report *v1alpha1.SweepReportStatus, now time.Time) {
	otherOwners := slices.DeleteFunc(slices.Clone(t.Owners), func(name string) bool { return name == node })
	t.HasOtherOwners = len(otherOwners) > 0

	t.Resources = []status.ResourceReport{}
	if local != nil {
		t.Append(local)
	}
	if reported := report.Target(t.Target); reported != nil {
		t.Removed = reported.Removed
		for _, row := range reported.Owners {
			if slices.Contains(otherOwners, row.Name) {
				t.Merge(&row.Result)
			}
		}
		// The summary can reveal a problem, such as a row that is too old. It cannot replace a missing row, because it
		// outlasts a change of owners.
		if t.HasOtherOwners && reported.State.Health() != v1alpha1.Healthy && reported.State.WorseThan(t.State) {
			t.AddMessage(reported.State, reported.Message)
		}
	}

	outdated := t.HasOtherOwners && !report.IsFresh(now)
	switch {
	case len(t.Owners) == 0:
		t.AddMessage(v1alpha1.Pending, "no agent is eligible to own this target")
	case t.State == "" || t.SweptResources < t.TotalResources || outdated:
		t.AddMessage(v1alpha1.Pending, "there is no current result for some or all of this target")
	}
}

// ReleasedIP is an IP that a pod has stopped using, and that may still have entries in a kernel table.
type ReleasedIP struct {
	IP     string         `json:"ip"`     // the released IP
	Pod    podip.PodRef   `json:"pod"`    // the pod that released the IP; empty for a leaked reservation
	Since  time.Time      `json:"since"`  // when the release was observed
	Reason verdict.Reason `json:"reason"` // why the IP was released
}
