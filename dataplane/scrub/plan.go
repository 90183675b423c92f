package scrub

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
)

// A Snapshot is what plans and dumps know of pods. It answers as a Cluster.
type Snapshot struct {
	Node []podip.Pod // of this node
	All  []podip.Pod // of all nodes; only needed where a table has addresses of the whole cluster
	// Runtime is the node's container runtime; nil: not asked.
	Runtime Runtime
	// Policies are the names of the network policies that select a pod. They are asked for only where a table has
	// entries from such policies.
	Policies func(context.Context, podip.PodRef) ([]string, error)
}

// ListNodePods are the pods of this node.
func (s *Snapshot) ListNodePods(context.Context) ([]podip.Pod, error) { return s.Node, nil }

// ListPodsByIP are the pods whose first address is that.
func (s *Snapshot) ListPodsByIP(_ context.Context, a netip.Addr) ([]podip.Pod, error) {
	var pods []podip.Pod
	for _, p := range s.All {
		if len(p.IPs) > 0 && p.IPs[0] == a {
			pods = append(pods, p)
		}
	}
	return pods, nil
}

// ListPoliciesForPod are the names of the network policies that select that pod.
func (s *Snapshot) ListPoliciesForPod(ctx context.Context, pod podip.PodRef) ([]string, error) {
	return s.Policies(ctx, pod)
}

// Plan looks once at all that the tables hold, and says of each entry what would become of it if nothing changed for a
// grace. It removes nothing. The journal is that of the node's agent, which may be running.
func Plan(ctx context.Context, targets []Target, journal podip.Checkpoint, pods *Snapshot, host func() (dataplane.HostState, error),
	grace time.Duration, now time.Time) []TargetReport {
	tracker := podip.NewTracker(journal)
	for _, p := range pods.Node {
		tracker.Update(p, now)
	}
	tracker.MarkSynced(now)
	losses := tracker.Releases()
	l := look{sources: sources{pods, host, pods.Runtime}, grace: grace, lost: byAddress(losses),
		due: map[netip.Addr]bool{}}
	for _, r := range losses {
		l.due[r.IP] = true
		if ready := r.ReadyAt(grace); ready.After(l.now) {
			l.now = ready // as if it was over for all
		}
	}
	l.read(ctx, targets, nil)
	about := needs{}
	for i := range l.tables {
		for _, e := range l.tables[i].entries {
			about.add(&l.tables[i].target, e)
		}
	}
	l.answers = l.askAbout(ctx, about, l.lost, tracker.Pods())
	l.findInterfaces(ctx)
	return l.reports()
}

// Dump tells of each entry that the tables hold, and of who has its address: a pod, the node itself, the pod that lost
// it by the journal's word, or nobody. It returns the state of each target, without findings.
func Dump(ctx context.Context, targets []Target, journal podip.Checkpoint, pods *Snapshot, host dataplane.HostState,
	found func(target string, e dataplane.Entry, owner string)) []TargetReport {
	owners := map[netip.Addr]string{}
	for _, p := range journal.Pods {
		for _, a := range slices.Concat(p.PrimaryIPs, p.SecondaryIPs) {
			owners[a] = "nobody; pod " + p.PodRef.String() + " had it"
		}
	}
	for _, list := range [][]podip.Pod{pods.All, pods.Node} {
		for i := range list {
			for _, a := range list[i].IPs {
				if list[i].HasIP(a) {
					owners[a] = "pod " + list[i].PodRef.String()
				}
			}
		}
	}
	var reports []TargetReport
	if pods.Runtime != nil {
		sandboxes, err := pods.Runtime.Sandboxes(ctx)
		if err != nil {
			reports = append(reports, TargetReport{Target: "container runtime", State: dataplane.StateUnavailable,
				Message: err.Error()})
		}
		for _, s := range sandboxes {
			for _, a := range s.IPs {
				if has := "pod " + s.Pod.String(); owners[a] != has {
					owners[a] = has + ", by the container runtime"
				}
			}
		}
	}
	for a, by := range host.IPs {
		owners[a] = "this node, interface " + by
	}
	for _, t := range targets {
		table := tableLook{target: t}
		table.err = t.Table.Read(ctx, nil, func(e dataplane.Entry) {
			owner, known := owners[e.IP]
			if !known {
				owner = "nobody"
			}
			found(t.Name, e, owner)
		})
		reports = append(reports, table.report())
	}
	return reports
}
