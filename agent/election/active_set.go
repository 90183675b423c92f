package election

import (
	"math"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
)

// activeSetSize is the number of agents that sweep targets. Each adds a Node watch to the API server, as does each standby.
const activeSetSize = 5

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
	// IsActive and IsPruner are true if this agent holds that rank, has settled, and has passed its checks.
	IsActive, IsPruner bool
	// WatchesNodes is true if this agent is active or a standby, or was so within the settle time. A standby is too young
	// or too slow to own anything.
	WatchesNodes bool
	// Ineligible explains why this agent cannot own anything, or is empty.
	Ineligible string
	// Minority is true if this agent is ineligible because it sees fewer than half of the expected agents.
	Minority bool
	// IsFallbackReporter is true if this agent is ineligible, but outranks all other expected agents.
	IsFallbackReporter bool
	// Unreachable lists the expected agents that gossip cannot reach. Only elected agents set it.
	Unreachable []string
	// AwaitsAgents is true while this elected agent cannot tell yet whether gossip reaches all expected agents.
	AwaitsAgents bool
}

// Owner returns the agent that owns a resource, or "" if the active set is empty.
func (s *State) Owner(target *status.Target, name types.NamespacedName) string {
	return gossip.Owner(s.Active, Key(target.Resource, name))
}

// ReportOwner returns the owner of the SweepReport, or "" if the active set is empty.
func (s *State) ReportOwner() string { return gossip.Owner(s.Active, ReportKey) }

// elect returns the active set in rank order, which can include pruners, and the pruner or "".
func elect(members []*gossip.Member, size int, cutoff time.Time) (active []string, pruner string) {
	activeCandidates := selectCandidates(members, cutoff, gossip.RoleAgent, gossip.RolePruner)
	prunerCandidates := selectCandidates(members, cutoff, gossip.RolePruner)
	return gossip.Rank(activeCandidates, activeSetKey, size), gossip.Owner(prunerCandidates, PrunerKey)
}

// electStandbys returns the agents that watch Nodes in addition to an active set that is not full. A rolling update can
// stop the last old agent at any moment, and a Node that is deleted while nobody watches is not known to have been one.
func electStandbys(members []*gossip.Member, active []string, size int) []string {
	if len(active) == size {
		return nil
	}
	anyAge := time.Unix(0, math.MaxInt64)
	ranked, _ := elect(members, size, anyAge)
	return slices.DeleteFunc(ranked, func(name string) bool { return slices.Contains(active, name) })
}

// selectCandidates returns members that started after cutoff only if there are no others, because an agent in a crash loop
// would never complete a grace period.
func selectCandidates(members []*gossip.Member, cutoff time.Time, roles ...gossip.Role) []string {
	var established, recent []string
	for _, m := range members {
		switch {
		case !m.Eligible || !slices.Contains(roles, m.Role):
			continue
		case m.StartTime.After(cutoff):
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

func namesOf(members []*gossip.Member) []string {
	names := make([]string, len(members))
	for i, m := range members {
		names[i] = m.Name
	}
	return names
}
