package scrub

import (
	"context"
	"net/netip"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
)

// Snapshot is a Cluster backed by fixed pod lists, for use by Plan.
type Snapshot struct {
	Node []podip.Pod // pods on this node
	All  []podip.Pod // pods on all nodes; required only for ScopeCluster targets
	// Runtime is the node's container runtime. Optional.
	Runtime Runtime
	// Policies returns the names of the NetworkPolicies that select a pod. It is called only for entries that have
	// Policy set.
	Policies func(context.Context, podip.PodRef) ([]string, error)
	// GetPod is as in Options. It is called only for pods with a truncated identity.
	GetPod func(context.Context, podip.PodRef) (podip.Pod, error)
	// CIDRs returns the node's pod CIDRs. It is called only for targets that need tombstones.
	CIDRs func(context.Context) ([]netip.Prefix, error)
}

// PodCIDRs implements Cluster.
func (s *Snapshot) PodCIDRs(ctx context.Context) ([]netip.Prefix, error) { return s.CIDRs(ctx) }

// ListNodePods implements Cluster.
func (s *Snapshot) ListNodePods(context.Context) ([]podip.Pod, error) { return s.Node, nil }

// ListPodsByIP implements Cluster.
func (s *Snapshot) ListPodsByIP(_ context.Context, ip netip.Addr) ([]podip.Pod, error) {
	var pods []podip.Pod
	for _, p := range s.All {
		if len(p.IPs) > 0 && p.IPs[0] == ip {
			pods = append(pods, p)
		}
	}
	return pods, nil
}

// ListPoliciesForPod implements Cluster.
func (s *Snapshot) ListPoliciesForPod(ctx context.Context, pod podip.PodRef) ([]string, error) {
	return s.Policies(ctx, pod)
}

// Plan performs a dry run. It returns the decision that every entry would get once all grace periods have expired. It
// is safe to call while the agent that wrote journal is running.
func Plan(ctx context.Context, targets []Target, journal podip.Checkpoint, pods *Snapshot,
	host func() (dataplane.HostState, error),
	gracePeriod time.Duration, now time.Time) []TargetReport {
	tracker := podip.NewTracker(journal)
	for _, p := range pods.Node {
		tracker.Update(p, now)
	}
	tracker.MarkSynced(now)
	releases := tracker.Releases()
	sw := sweep{
		sources:     sources{pods, host, pods.Runtime, pods.GetPod},
		now:         now,
		gracePeriod: gracePeriod,
		releases:    groupByIP(releases),
		due:         map[netip.Addr]bool{},
	}
	sw.readTables(ctx, targets, nil)
	queries := ipQueries{}
	for i := range sw.tables {
		for _, e := range sw.tables[i].entries {
			queries.add(&sw.tables[i].target, e)
		}
	}
	sw.liveState = sw.fetchLiveState(ctx, queries, tracker.Pods())
	sw.findInterfaceOwners(ctx)
	for _, r := range releases {
		sw.due[r.IP] = true
		if ready := r.ReadyAt(gracePeriod); ready.After(sw.now) {
			sw.now = ready // advance past every grace period
		}
	}
	return sw.buildReports()
}
