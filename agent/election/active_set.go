// Package election assigns an owner to each shared resource, without a Lease and without messages.
//
// It uses two rounds of rendezvous hashing over the gossip members. The first selects the active set: the few agents
// that watch Nodes and list targets. The second selects an active agent for each resource. Agents with different views
// may elect two owners for a while, which the preconditions on every write make harmless.
//
// An agent is eligible if the Service's EndpointSlices list it, it has run for a grace period (unless none has), its
// health check passes, and it is not in a minority.
package election

import (
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
)

// Keys that all agents must agree on.
const (
	activeSetKey = "unstale.dev/active"
	// PrunerKey elects the agent that performs node recovery.
	PrunerKey = "/nodes"
	// ReportKey elects the owner of the SweepReport.
	ReportKey = "unstale.dev/sweepreports"
)

// Key returns the election key of a resource, GROUP/RESOURCE/NAMESPACE/NAME, or GROUP/RESOURCE if name is empty.
func Key(resource schema.GroupVersionResource, name types.NamespacedName) string {
	key := resource.Group + "/" + resource.Resource
	if name.Name != "" {
		key += "/" + name.String()
	}
	return key
}

// State is this agent's view of the election. It must not be modified.
type State struct {
	// Active lists the active set in rank order.
	Active []string
	// Pruner is the agent that performs node recovery, or empty if there is none.
	Pruner string
	// IsActive and IsPruner are true once this agent has held that rank for the settle time and has passed its checks.
	IsActive, IsPruner bool
	// Ineligible explains why this agent cannot own anything, or is empty.
	Ineligible string
	// Minority is true if this agent is ineligible because it sees fewer than half of the expected agents.
	Minority bool
	// IsFallbackReporter is true if this agent is ineligible, but outranks all other expected agents.
	IsFallbackReporter bool
	// Unreachable lists the expected agents that have not been members for a while.
	Unreachable []string

	forbidden []uint32 // gossip.Metadata.ForbiddenTargets for each element of Active
}

// Owner returns the agent that owns a resource, or "" if the active set is empty. It skips agents that recently got a
// 403 for the target. If every active agent got a 403, one agent owns the whole target. That agent alone then decides
// when access is restored.
func (s *State) Owner(target *status.Target, name types.NamespacedName) string {
	permitted := s.permittedAgents(target.Name)
	if len(permitted) == 0 {
		wholeTargetKey := Key(target.Resource, types.NamespacedName{})
		return gossip.Owner(s.Active, wholeTargetKey)
	}
	return gossip.Owner(permitted, Key(target.Resource, name))
}

// ReportOwner returns the owner of the SweepReport, or "" if the active set is empty.
func (s *State) ReportOwner() string { return gossip.Owner(s.Active, ReportKey) }

// HandedOver reports whether some active agents have handed the target over to others after a 403. It returns false if
// every active agent got a 403.
func (s *State) HandedOver(target string) bool {
	permitted := len(s.permittedAgents(target))
	return permitted > 0 && permitted < len(s.Active)
}

// permittedAgents returns the active agents that have no recent 403 for the target.
func (s *State) permittedAgents(target string) []string {
	var names []string
	// s.forbidden[i] has a bit for each target that s.Active[i] may not access.
	for i, mask := range s.forbidden {
		if mask&targetBit(target) == 0 {
			names = append(names, s.Active[i])
		}
	}
	return names
}

// targetBit hashes the name of a target to one of the 32 bits of gossip.Metadata.ForbiddenTargets. A collision is
// harmless: it only changes the owner of a second target.
func targetBit(target string) uint32 {
	hash := gossip.Score("", target)
	return 1 << (hash % 32)
}

// elect returns the active set and the pruner:
//   - The active set holds at most size agents, in rank order. It can include members with the pruner role.
//   - The pruner performs node recovery. It is "" if no member can take that role.
//
// Members that started after cutoff are considered only if there are no older candidates.
func elect(members []*gossip.Member, size int, cutoff time.Time) (active []string, pruner string) {
	activeCandidates := selectCandidates(members, cutoff, gossip.RoleAgent, gossip.RolePruner)
	prunerCandidates := selectCandidates(members, cutoff, gossip.RolePruner)
	return gossip.Rank(activeCandidates, activeSetKey, size), gossip.Owner(prunerCandidates, PrunerKey)
}

// selectCandidates returns the names of the eligible members that have one of the given roles. It prefers established
// members, because an agent in a crash loop would never complete a grace period. Members that started after cutoff are
// returned only if there is no established candidate.
func selectCandidates(members []*gossip.Member, cutoff time.Time, roles ...gossip.Role) []string {
	var established, recent []string
	for _, m := range members {
		switch {
		case !m.Eligible || !slices.Contains(roles, m.Role):
			continue
		case startedAfter(m, cutoff):
			recent = append(recent, m.Name)
		default:
			established = append(established, m.Name)
		}
	}
	if len(established) == 0 {
		return recent
	}
	return established
}

// startedAfter reports whether the member's process started after t. An incarnation is a start time in Unix nanoseconds.
func startedAfter(m *gossip.Member, t time.Time) bool { return m.Incarnation > uint64(t.UnixNano()) }

func namesOf(members []*gossip.Member) []string {
	names := make([]string, len(members))
	for i, m := range members {
		names[i] = m.Name
	}
	return names
}
