package scrub

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/writer"
)

// liveState holds the results of the ownership queries made immediately before or after a removal.
type liveState struct {
	queried         bool      // false for the zero value
	at              time.Time // the time against which pod annotations expire
	queryError      string    // set if a query that all IPs depend on failed
	network         dataplane.HostState
	sandboxes       []podip.Sandbox
	runtimeVerified bool                  // see verifyRuntime
	pods            []podip.Pod           // pods on this node, both listed and cached
	remoteClaims    map[netip.Addr]*Claim // owners found by EndpointPods
	remoteErrors    map[netip.Addr]string // EndpointPods errors
	podCIDRs        []netip.Prefix
	podCIDRsError   string
	answers         map[writer.Strategy]writer.Answers // of every target's Strategy, unless queryError is set
}

// candidate is an entry whose IP must be checked for a current owner.
type candidate struct {
	target *Target
	entry  *dataplane.Entry
}

// queryOwners looks for a current owner of each IP whose entries might be removed. It makes no requests if there is none.
func (sw *sweep) queryOwners(ctx context.Context, cachedPods []podip.Pod, now time.Time) {
	for i := range sw.tables {
		table := &sw.tables[i]
		for j := range table.entries {
			if sw.needsQuery(&table.target, table.entries[j]) {
				sw.candidates = append(sw.candidates, candidate{&table.target, &table.entries[j]})
			}
		}
	}
	if len(sw.candidates) > 0 {
		sw.refreshLiveState(ctx, cachedPods, now)
	}
}

// refreshLiveState asks the host, the container runtime and the API server who is using the IPs of sw.candidates. It records
// errors in sw.liveState. If fetchNodeState fails, the remaining queries are skipped.
func (sw *sweep) refreshLiveState(ctx context.Context, cachedPods []podip.Pod, now time.Time) {
	sw.queriedAt = now // the results are as old as the first query, not the last
	sw.liveState = liveState{
		queried:      true,
		at:           sw.now,
		remoteClaims: map[netip.Addr]*Claim{},
		remoteErrors: map[netip.Addr]string{},
		answers:      map[writer.Strategy]writer.Answers{},
	}
	err := sw.fetchNodeState(ctx, &sw.liveState, cachedPods)
	if err != nil {
		sw.queryError = err.Error()
		return
	}

	if slices.ContainsFunc(sw.candidates, func(c candidate) bool { return c.target.needsLocalIP(c.entry) }) {
		if sw.podCIDRs, err = sw.cluster.PodCIDRs(ctx); err != nil {
			sw.podCIDRsError = err.Error()
		}
	}

	for i := range sw.tables {
		if strategy := sw.tables[i].target.Strategy; strategy != nil && sw.answers[strategy] == nil {
			sw.answers[strategy] = strategy.Query(ctx, sw.node(), sw.candidatesOf(strategy))
		}
	}

	fetched := map[netip.Addr]bool{}
	for _, c := range sw.candidates {
		if ip := c.entry.IP; c.target.needsEndpoints(c.entry) && !fetched[ip] {
			fetched[ip] = true
			sw.fetchRemoteClaim(ctx, ip)
		}
	}
}

func (sw *sweep) candidatesOf(strategy writer.Strategy) map[netip.Addr][]dataplane.Entry {
	byIP := map[netip.Addr][]dataplane.Entry{}
	for _, c := range sw.candidates {
		if c.target.Strategy == strategy {
			byIP[c.entry.IP] = append(byIP[c.entry.IP], *c.entry)
		}
	}
	return byIP
}

func (sw *sweep) node() writer.Node {
	return writer.Node{At: sw.at, Pods: sw.pods, Sandboxes: sw.sandboxes, Releases: sw.releases, Revocations: sw.revocations}
}

// fetchNodeState reads the host's network, the sandboxes and the node's pods into live. It adds cachedPods to the listed
// pods, so that an IP counts as in use if either source shows it.
func (s *sources) fetchNodeState(ctx context.Context, live *liveState, cachedPods []podip.Pod) error {
	var err error
	live.network, err = s.host()
	if err != nil {
		return fmt.Errorf("read the host's network: %w", err)
	}

	if s.runtime != nil {
		live.sandboxes, err = s.runtime.Sandboxes(ctx)
		if err != nil {
			return err
		}
	}

	pods, err := s.cluster.ListNodePods(ctx)
	if err != nil {
		return err
	}
	if s.runtime != nil {
		live.runtimeVerified, err = verifyRuntime(live.sandboxes, pods)
		if err != nil {
			return err
		}
	}
	live.pods = slices.Concat(pods, cachedPods)
	for i := range pods {
		if j := slices.IndexFunc(cachedPods, func(p podip.Pod) bool { return p.UID == pods[i].UID }); j >= 0 {
			live.pods[i].FirstSeen = cachedPods[j].FirstSeen
		}
	}
	return nil
}

// fetchRemoteClaim looks for an endpoint that has ip and is not a pod that released it. A migrated VM, for example, takes
// its IP and its connections to a pod on another node.
func (sw *sweep) fetchRemoteClaim(ctx context.Context, ip netip.Addr) {
	pods, err := sw.cluster.EndpointPods(ctx, ip)
	if err != nil {
		sw.remoteErrors[ip] = err.Error()
		return
	}
	for _, pod := range pods {
		if releasedBy(sw.releases[ip], pod) {
			continue
		}
		owner := "according to an EndpointSlice, pod " + pod.String()
		if pod.Name == "" {
			owner = "an endpoint without a pod"
		}
		sw.remoteClaims[ip] = &Claim{Reason: verdict.IPInUse, Owner: owner}
	}
}
