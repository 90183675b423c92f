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
	// policies maps a pod UID to the policyID of each NetworkPolicy that selects the pod. It covers only pods that may
	// have an IP of a policy entry.
	policies      map[string][]string
	policyErrors  map[netip.Addr]string // ListPoliciesForPod errors, by pod IP
	podCIDRs      []netip.Prefix
	podCIDRsError string
	// excluded is true for each pod and entry where the pod's cached identity is truncated, and a live read showed that the
	// pod does not belong in the entry's set.
	excluded       map[podEntry]bool
	identityErrors map[netip.Addr]string // GetPod errors
}

type ipQueries map[netip.Addr]ipQuery

// ipQuery describes the queries that an IP requires in addition to the node-wide ones.
type ipQuery struct {
	clusterWide   bool              // look for an owner in the EndpointSlices
	podCIDRs      bool              // check that the IP stays on this node
	policyEntries []dataplane.Entry // one entry per HNS endpoint
	setEntries    []dataplane.Entry // entries that need tombstones
}

func (q ipQueries) add(target *Target, e dataplane.Entry) {
	query := q[e.IP]
	if target.needsEndpoints(&e) {
		query.clusterWide = true
	}
	if target.needsLocalIP(&e) {
		query.podCIDRs = true
	}
	if target.needsTombstones() {
		query.setEntries = append(query.setEntries, e)
	}
	sameEndpoint := func(other dataplane.Entry) bool { return other.Table == e.Table }
	if e.Policy != "" && !slices.ContainsFunc(query.policyEntries, sameEndpoint) {
		query.policyEntries = append(query.policyEntries, e)
	}
	q[e.IP] = query
}

// queryOwners looks for a current owner of each IP whose entries might be removed. It makes no requests if there is none.
func (sw *sweep) queryOwners(ctx context.Context, cachedPods []podip.Pod, now time.Time) {
	sw.queries = ipQueries{}
	for i := range sw.tables {
		target := &sw.tables[i].target
		for _, e := range sw.tables[i].entries {
			if sw.needsQuery(target, e) {
				sw.queries.add(target, e)
			}
		}
	}
	if len(sw.queries) > 0 {
		sw.refreshLiveState(ctx, cachedPods, now)
	}
}

func (sw *sweep) refreshLiveState(ctx context.Context, cachedPods []podip.Pod, now time.Time) {
	sw.queriedAt = now // the results are as old as the first query, not the last
	sw.liveState = sw.fetchLiveState(ctx, sw.queries, cachedPods)
}

// fetchLiveState asks the host, the container runtime and the API server who is using the IPs in queries. Errors are recorded
// in the result. If fetchNodeState fails, the remaining queries are skipped.
func (sw *sweep) fetchLiveState(ctx context.Context, queries ipQueries, cachedPods []podip.Pod) liveState {
	live := liveState{
		queried:        true,
		at:             sw.now,
		remoteClaims:   map[netip.Addr]*Claim{},
		remoteErrors:   map[netip.Addr]string{},
		policies:       map[string][]string{},
		policyErrors:   map[netip.Addr]string{},
		excluded:       map[podEntry]bool{},
		identityErrors: map[netip.Addr]string{},
	}
	err := sw.fetchNodeState(ctx, &live, cachedPods)
	if err != nil {
		live.queryError = err.Error()
		return live
	}

	for _, query := range queries {
		if query.podCIDRs {
			if live.podCIDRs, err = sw.cluster.PodCIDRs(ctx); err != nil {
				live.podCIDRsError = err.Error()
			}
			break
		}
	}

	for ip, query := range queries {
		releases := sw.releases[ip]
		if len(query.policyEntries) > 0 && len(releases) > 0 {
			sw.fetchPolicies(ctx, &live, ip, query.policyEntries)
		}
		if len(query.setEntries) > 0 {
			sw.fetchTruncatedPods(ctx, &live, ip, query.setEntries)
		}
		if query.clusterWide {
			sw.fetchRemoteClaim(ctx, &live, ip, releases)
		}
	}
	return live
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
func (s *sources) fetchRemoteClaim(ctx context.Context, live *liveState, ip netip.Addr, releases []*podip.Release) {
	pods, err := s.cluster.EndpointPods(ctx, ip)
	if err != nil {
		live.remoteErrors[ip] = err.Error()
		return
	}
	for _, pod := range pods {
		if releasedBy(releases, pod) {
			continue
		}
		owner := "according to an EndpointSlice, pod " + pod.String()
		if pod.Name == "" {
			owner = "an endpoint without a pod"
		}
		live.remoteClaims[ip] = &Claim{Reason: verdict.IPInUse, Owner: owner}
	}
}
