package scrub

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/verdict"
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
	remoteClaims    map[netip.Addr]*Claim // owners found by ListPodsByIP
	remoteErrors    map[netip.Addr]string // ListPodsByIP errors
	// policies maps a pod UID to the policyID of each NetworkPolicy that selects the pod. It covers only pods that may
	// own a policy entry.
	policies      map[string][]string
	policyErrors  map[netip.Addr]string // ListPoliciesForPod errors, by pod IP
	podCIDRs      []netip.Prefix
	podCIDRsError string
	// excluded is true for each pod and entry where the pod's cached identity is truncated, and a live read showed that the
	// pod does not belong in the entry's set.
	excluded       map[podEntry]bool
	identityErrors map[netip.Addr]string // GetPod errors
}

// podEntry identifies a pair of a pod and a table entry.
type podEntry struct{ uid, table, text string }

// ruleEntry is an entry of a target that has a membership rule.
type ruleEntry struct {
	rule Membership
	dataplane.Entry
}

// ipQueries holds the queries required for each IP.
type ipQueries map[netip.Addr]ipQuery

// ipQuery describes the queries that an IP requires in addition to the node-wide ones.
type ipQuery struct {
	clusterWide   bool              // look for an owner on all nodes
	podCIDRs      bool              // check that the IP stays on this node
	policyEntries []dataplane.Entry // one entry per NetworkPolicy and table
	ruleEntries   []ruleEntry       // entries to evaluate membership rules for
}

// add records the queries that are required to decide on entry e of target t.
func (q ipQueries) add(t *Target, e dataplane.Entry) {
	query := q[e.IP]
	query.clusterWide = query.clusterWide || t.Scope == ScopeCluster
	query.podCIDRs = query.podCIDRs || t.needsTombstones()
	samePolicyAndTable := func(other dataplane.Entry) bool { return other.Policy == e.Policy && other.Table == e.Table }
	if e.Policy != "" && !slices.ContainsFunc(query.policyEntries, samePolicyAndTable) {
		query.policyEntries = append(query.policyEntries, e)
	}
	if t.Writer.Membership != "" {
		query.ruleEntries = append(query.ruleEntries, ruleEntry{t.Writer.Membership, e})
	}
	q[e.IP] = query
}

// maxClusterQueries limits the IPs looked up cluster-wide per sweep. Each lookup makes the API server scan all pods.
const maxClusterQueries = 8

// queryOwners looks for a current owner of each IP whose entries might be removed. If more than maxClusterQueries IPs need a
// cluster-wide lookup, the rest are deferred to a later sweep.
func (sw *sweep) queryOwners(ctx context.Context, cachedPods []podip.Pod, now time.Time) {
	sw.queries = ipQueries{}
	clusterQueries := 0
	for i := range sw.tables {
		t := &sw.tables[i]
		for _, e := range t.entries {
			if !sw.needsQuery(&t.target, e) {
				continue
			}
			if t.target.Scope == ScopeCluster && !sw.queries[e.IP].clusterWide {
				if clusterQueries == maxClusterQueries {
					delete(sw.due, e.IP)
					delete(sw.queries, e.IP)
					continue
				}
				clusterQueries++
			}
			sw.queries.add(&t.target, e)
		}
	}
	if len(sw.queries) > 0 {
		sw.refreshLiveState(ctx, cachedPods, now)
	}
}

// refreshLiveState runs the queries selected by queryOwners.
func (sw *sweep) refreshLiveState(ctx context.Context, cachedPods []podip.Pod, now time.Time) {
	sw.queriedAt = now // age is measured from the first query
	sw.liveState = sw.fetchLiveState(ctx, sw.queries, cachedPods)
	sw.findInterfaceOwners(ctx)
}

// findInterfaceOwners fills in sw.interfaceOwners by reading the entries of the pods' current IPs, which name their
// interfaces. An entry is normally kept while its interface exists. If that interface now serves a pod with a different
// IP, the entry is stale anyway (cilium#29571).
//
// The extra read is skipped if no entry is kept for its interface, or if a pod is waiting for an IP.
func (sw *sweep) findInterfaceOwners(ctx context.Context) {
	sw.interfaceOwners = map[uint32]string{}
	podByIP := map[netip.Addr]string{}
	filter := dataplane.NewIPFilter()
	for i := range sw.pods {
		if p := &sw.pods[i]; !p.HostNetwork && !p.IsTerminal() && !p.HasLostSandbox() {
			for _, ip := range p.IPs {
				podByIP[ip] = p.PodRef.String()
				filter.Add(ip)
			}
		}
	}
	keptByInterface := func(e dataplane.Entry) bool { return sw.network.Interfaces[e.Interface] && podByIP[e.IP] == "" }
	hasKeptEntry := func(t tableScan) bool { return slices.ContainsFunc(t.entries, keptByInterface) }
	if sw.checkPodsWithoutIP() != "" || !slices.ContainsFunc(sw.tables, hasKeptEntry) {
		return
	}
	for i := range sw.tables {
		// Ignoring the error is safe: an interface with no known owner still protects its entries.
		_ = sw.tables[i].target.Table.Read(ctx, filter, func(e dataplane.Entry) {
			if pod := podByIP[e.IP]; e.Interface != 0 && pod != "" {
				sw.interfaceOwners[e.Interface] = pod
			}
		})
	}
}

// fetchLiveState queries the host network, the container runtime and the API server. Errors are recorded in the result.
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
	var err error
	if live.network, err = sw.host(); err != nil {
		live.queryError = "read host IPs and interfaces: " + err.Error()
		return live
	}
	if sw.runtime != nil {
		if live.sandboxes, err = sw.runtime.Sandboxes(ctx); err != nil {
			live.queryError = err.Error()
			return live
		}
	}
	pods, err := sw.cluster.ListNodePods(ctx)
	if err != nil {
		live.queryError = err.Error()
		return live
	}
	if sw.runtime != nil {
		if live.runtimeVerified, err = verifyRuntime(live.sandboxes, pods); err != nil {
			live.queryError = err.Error()
			return live
		}
	}
	live.pods = slices.Concat(pods, cachedPods) // a claim from either source counts
	needsPodCIDRs := slices.ContainsFunc(slices.Collect(maps.Values(queries)), func(q ipQuery) bool { return q.podCIDRs })
	if needsPodCIDRs {
		if live.podCIDRs, err = sw.cluster.PodCIDRs(ctx); err != nil {
			live.podCIDRsError = err.Error()
		}
	}
	for ip, query := range queries {
		if len(query.policyEntries) > 0 && len(sw.releases[ip]) > 0 {
			sw.fetchPolicies(ctx, &live, ip, query.policyEntries)
		}
		if len(query.ruleEntries) > 0 && len(sw.releases[ip]) > 0 {
			sw.fetchTruncatedPods(ctx, &live, ip, query.ruleEntries)
		}
		// A cluster-wide lookup is expensive. Skip it if it cannot find the IP, or if the IP has a local owner.
		if !query.clusterWide || !allPrimary(sw.releases[ip]) ||
			live.findLocalClaim(&dataplane.Entry{IP: ip}, sw.releases[ip]) != nil {
			continue
		}
		pods, err := sw.cluster.ListPodsByIP(ctx, ip)
		if err != nil {
			live.remoteErrors[ip] = err.Error()
			continue
		}
		for i := range pods {
			// Include host-network pods, which show that the IP belongs to a node.
			if p := &pods[i]; !p.IsTerminal() && !hasSandboxLossRelease(sw.releases[ip], p) {
				claim := &Claim{Reason: verdict.IPInUseOnOtherNode, Owner: p.PodRef.String(), Started: p.Started}
				live.remoteClaims[ip] = olderClaim(live.remoteClaims[ip], claim)
			}
		}
	}
	return live
}

// fetchPolicies lists the NetworkPolicies that select each pod that may own one of entries. Most pods are ruled out by
// namespace, without a request.
func (s *sources) fetchPolicies(ctx context.Context, live *liveState, ip netip.Addr, entries []dataplane.Entry) {
	for i := range live.pods {
		p := &live.pods[i]
		mayOwn := func(e dataplane.Entry) bool {
			return matchesPolicyNamespace(&e, p.PodRef) && (e.AnyIP(p.HasIP) || live.isAnnotated(p, &e))
		}
		_, fetched := live.policies[p.UID]
		if fetched || !slices.ContainsFunc(entries, mayOwn) {
			continue
		}
		names, err := s.cluster.ListPoliciesForPod(ctx, p.PodRef)
		if err != nil {
			live.policyErrors[ip] = err.Error()
			continue
		}
		ids := make([]string, len(names))
		for i, name := range names {
			ids[i] = policyID(p.Namespace, name)
		}
		live.policies[p.UID] = ids
	}
}

// fetchTruncatedPods handles the pods that use ip and have too many labels or ports to cache. It gets each one from the API
// server, and records in live.excluded which of the entries' sets the pod does not belong in. Without this, a pod could stay
// in the sets of the IP's previous pod by making its labels too large to cache.
func (s *sources) fetchTruncatedPods(ctx context.Context, live *liveState, ip netip.Addr, entries []ruleEntry) {
	seen := map[string]bool{}
	for _, holder := range live.findHolders(&entries[0].Entry) {
		if holder.Identity.IsComplete() || seen[holder.UID] {
			continue
		}
		seen[holder.UID] = true
		pod, err := s.getPod(ctx, holder.PodRef)
		if err != nil {
			live.identityErrors[ip] = err.Error()
			continue
		}
		cache := membershipCache{sets: map[string]bool{}}
		for _, e := range entries {
			cache.sets[e.Table] = true
		}
		for _, e := range entries {
			live.excluded[podEntry{pod.UID, e.Table, e.Text}] = !cache.belongs(e.rule, pod.Identity, &e.Entry)
		}
	}
}

// allPrimary reports whether all releases are of a primary IP, which the API server can look up.
func allPrimary(releases []*podip.Release) bool {
	return !slices.ContainsFunc(releases, func(r *podip.Release) bool { return !r.Primary })
}
