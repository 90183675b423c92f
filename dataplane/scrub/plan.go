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
	// Endpoints is like Cluster.EndpointPods. It is called only for ScopeCluster targets.
	Endpoints func(context.Context, netip.Addr) ([]podip.PodRef, error)
	// Runtime is the node's container runtime. Optional.
	Runtime Runtime
	// Policies returns the names of the NetworkPolicies that select a pod. It is called only for entries that have
	// Policy set.
	Policies func(context.Context, podip.PodRef) ([]string, error)
	// GetPod is as in Options. It is called only for pods with a truncated identity.
	GetPod func(context.Context, podip.PodRef) (podip.Pod, error)
	// CIDRs returns the node's pod CIDRs. It is called only for targets that need tombstones or have ScopeCluster.
	CIDRs func(context.Context) ([]netip.Prefix, error)
}

// PodCIDRs implements Cluster.
func (s *Snapshot) PodCIDRs(ctx context.Context) ([]netip.Prefix, error) { return s.CIDRs(ctx) }

// ListNodePods implements Cluster.
func (s *Snapshot) ListNodePods(context.Context) ([]podip.Pod, error) { return s.Node, nil }

// EndpointPods implements Cluster.
func (s *Snapshot) EndpointPods(ctx context.Context, ip netip.Addr) ([]podip.PodRef, error) {
	return s.Endpoints(ctx, ip)
}

// ListPoliciesForPod implements Cluster.
func (s *Snapshot) ListPoliciesForPod(ctx context.Context, pod podip.PodRef) ([]string, error) {
	return s.Policies(ctx, pod)
}

// Plan performs a dry run. It reads all entries of the targets, and returns the decision that each entry would get
// after all grace periods have expired. Plan is safe to call while the agent is running.
//
// The journal argument holds the pod IPs that the agent last saved. Plan compares those IPs with the current pods to
// find the released IPs.
func Plan(
	ctx context.Context, targets []Target, journal podip.Checkpoint, pods *Snapshot,
	host func() (dataplane.HostState, error), gracePeriod time.Duration, now time.Time,
) []TargetReport {
	tracker := podip.NewTracker(journal)
	for _, pod := range pods.Node {
		tracker.Update(pod, now)
	}
	tracker.MarkSynced(now)
	releases := tracker.Releases()

	sw := sweep{
		sources:     sources{cluster: pods, host: host, runtime: pods.Runtime, getPod: pods.GetPod},
		now:         now,
		gracePeriod: gracePeriod,
		releases:    groupByIP(releases),
		due:         map[netip.Addr]bool{},
	}
	sw.readTables(ctx, targets, nil)

	// Unlike a real sweep, look up the owner of every entry, so that the report can explain why each one is kept.
	queries := ipQueries{}
	for i := range sw.tables {
		table := &sw.tables[i]
		for _, e := range table.entries {
			queries.add(&table.target, e)
		}
	}
	sw.liveState = sw.fetchLiveState(ctx, queries, tracker.Pods())

	// Cover every released IP, and advance the sweep's clock past every grace period.
	for _, release := range releases {
		sw.due[release.IP] = true
		readyAt := release.ReadyAt(gracePeriod)
		if readyAt.After(sw.now) {
			sw.now = readyAt
		}
	}
	return sw.buildReports()
}
