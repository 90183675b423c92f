package scrub

import (
	"cmp"
	"context"
	"hash/maphash"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/conntrack"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/writer"
)

// Snapshot is a Cluster backed by fixed pod lists, for use by Plan.
type Snapshot struct {
	Node []podip.Pod // pods on this node
	// Endpoints is like Cluster.EndpointPods.
	Endpoints func(context.Context, netip.Addr) ([]podip.PodRef, error)
	// Runtime is the node's container runtime. Optional.
	Runtime Runtime
	// CIDRs returns the node's pod CIDRs. It is called only for targets that need the Restorer or have ScopeCluster.
	CIDRs func(context.Context) ([]netip.Prefix, error)
	// Revocations returns those that the agent's Restorer would find for the given pods, starting at the given time. Optional.
	Revocations func([]podip.Pod, time.Time) writer.Revocations
}

// PodCIDRs implements Cluster.
func (s *Snapshot) PodCIDRs(ctx context.Context) ([]netip.Prefix, error) { return s.CIDRs(ctx) }

// ListNodePods implements Cluster.
func (s *Snapshot) ListNodePods(context.Context) ([]podip.Pod, error) { return s.Node, nil }

// EndpointPods implements Cluster.
func (s *Snapshot) EndpointPods(ctx context.Context, ip netip.Addr) ([]podip.PodRef, error) {
	return s.Endpoints(ctx, ip)
}

// planLimit bounds the memory of a plan, which often runs in the agent's container. It is both the number of entries that are
// decided together, and the number of findings with one verdict and reason that a report lists.
const planLimit = 2000

// Plan performs a dry run. It returns one report per target, with the decisions of an agent that starts now. Plan is safe to
// call while the agent is running.
//
// The journal argument holds the pod IPs that the agent last saved. Plan compares those IPs with the current pods to find the
// released IPs. It covers their entries, and then the other entries of all tables but conntrack. Beyond 2,000 findings with the
// same verdict and reason, a report lists only the first of each released IP, and counts the others in Unlisted.
func Plan(
	ctx context.Context, targets []Target, journal podip.Checkpoint, pods *Snapshot,
	host func() (dataplane.HostState, error), gracePeriod time.Duration, now time.Time,
) []TargetReport {
	tracker := podip.NewTracker(journal)
	for _, pod := range pods.Node {
		tracker.Update(pod, now)
	}
	tracker.MarkSynced(now)
	cachedPods := tracker.Pods()

	p := planner{cachedPods: cachedPods, released: dataplane.NewIPFilter(), start: sweep{
		sources:     sources{cluster: pods, host: host, runtime: pods.Runtime},
		now:         now,
		gracePeriod: gracePeriod,
		releases:    groupByIP(tracker.Releases()),
		due:         map[netip.Addr]bool{},
	}}
	if pods.Revocations != nil {
		p.start.revocations = pods.Revocations(cachedPods, now)
	}
	for _, release := range slices.AppendSeq(tracker.Releases(), maps.Values(p.start.revocations)) {
		p.start.due[release.IP] = true
		p.released.Add(release.IP)
		if readyAt := release.ReadyAt(gracePeriod); readyAt.After(p.end) {
			p.end = readyAt
		}
	}

	reports := make([]TargetReport, len(targets))
	for i, target := range targets {
		reports[i] = p.planTarget(ctx, target)
	}
	return reports
}

type planner struct {
	start      sweep     // without entries; each batch is decided in a copy
	end        time.Time // when all grace periods have expired
	released   *dataplane.IPFilter
	cachedPods []podip.Pod
}

func (p *planner) planTarget(ctx context.Context, target Target) TargetReport {
	report := abridgedReport{
		TargetReport: TargetReport{Target: target.Name, State: v1alpha1.OK, SweptIPs: p.start.due, Unlisted: map[verdict.Decision]int{}},
		counts:       map[findingGroup]int{},
	}
	batch := tableScan{target: target}
	visit := func(e dataplane.Entry) {
		// The IPs of one entry are decided together.
		if n := len(batch.entries); n >= planLimit && !isOtherEnd(&batch.entries[n-1], &e) {
			report.add(p.decide(ctx, batch))
			batch.entries = batch.entries[:0]
		}
		batch.entries = append(batch.entries, e)
	}

	// An entry can have several IPs. With the agent's filter, it is judged by the same ones.
	if _, isConntrack := target.Table.(*conntrack.Table); isConntrack {
		batch.err = target.Table.Read(ctx, p.released, visit)
	} else {
		batch.err = readMatchesFirst(ctx, target.Table, p.released, visit)
	}
	report.add(p.decide(ctx, batch))
	return report.TargetReport
}

func readMatchesFirst(ctx context.Context, table dataplane.Table, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	// Hashes take far less memory than keys. A collision would only hide an entry that is kept.
	seed, matches := maphash.MakeSeed(), map[uint64]bool{}
	hash := func(e *dataplane.Entry) uint64 { return maphash.Comparable(seed, [2]string{e.Table, string(e.Key)}) }
	matchesErr := table.Read(ctx, filter, func(e dataplane.Entry) {
		matches[hash(&e)] = true
		visit(e)
	})
	othersErr := table.Read(ctx, nil, func(e dataplane.Entry) {
		if !matches[hash(&e)] {
			visit(e)
		}
	})
	return cmp.Or(matchesErr, othersErr)
}

func (p *planner) decide(ctx context.Context, batch tableScan) TargetReport {
	sw := p.start
	sw.tables = []tableScan{batch}
	// Unlike a real sweep, look up the owner of every entry, so that the report can explain why each one is kept.
	for i := range batch.entries {
		sw.candidates = append(sw.candidates, candidate{&batch.target, &batch.entries[i]})
	}
	sw.refreshLiveState(ctx, p.cachedPods, sw.now)
	sw.now = p.end
	report := sw.buildReports()[0]

	findings := report.Findings
	report.Findings = findings[:0]
	for _, f := range findings {
		switch f.Reason {
		case verdict.PeerOnly: // the agent does not wait for the grace periods of other IPs, which can outlast peerWindow
			sw.now = sw.removableAt(f.IP)
			f.Decision, _ = sw.decideEntry(&batch.target, f.Entry)
		case verdict.NewerThanRelease: // the connections of the IP's next pod are live
			if claim := cmp.Or(sw.findLocalClaim(batch.target.Strategy, &f.Entry, sw.releases[f.IP]), sw.remoteClaims[f.IP]); claim != nil {
				f.Decision = claim.keep()
			}
		}
		report.Findings = appendFinding(report.Findings, f)
	}
	return report
}

// abridgedReport merges the reports on the batches of one target.
type abridgedReport struct {
	TargetReport
	counts map[findingGroup]int
}

type findingGroup struct {
	decision   verdict.Decision // without a message
	releasedIP netip.Addr       // zero for the findings of all IPs
}

func (r *abridgedReport) add(batch TargetReport) {
	if r.Partial = batch.Partial; r.Partial || r.State == v1alpha1.OK { // the last batch has the error of the table
		r.State, r.Message = batch.State, batch.Message
	}
	for _, f := range batch.Findings {
		decision := f.Verdict.Because(f.Reason, "")
		similar, ofSameIP := findingGroup{decision: decision}, findingGroup{decision, f.IP}
		isFirstOfRelease := r.SweptIPs[f.IP] && r.counts[ofSameIP] == 0
		if r.counts[similar] >= planLimit && !isFirstOfRelease {
			r.Unlisted[decision]++
			continue
		}
		r.counts[similar]++
		r.counts[ofSameIP]++
		r.Findings = append(r.Findings, f)
	}
}

// FindUnused returns those of the IPs that no local pod, sandbox, host interface or EndpointSlice has. If one of these
// cannot be read, it returns only the error.
func (s *Snapshot) FindUnused(
	ctx context.Context, ips map[netip.Addr]bool, host func() (dataplane.HostState, error), now time.Time,
) (map[netip.Addr]bool, error) {
	live, from := liveState{at: now}, sources{cluster: s, host: host, runtime: s.Runtime}
	if err := from.fetchNodeState(ctx, &live, nil); err != nil {
		return nil, err
	}
	unused := map[netip.Addr]bool{}
	for ip := range ips {
		if ip.IsLoopback() || live.findLocalClaim(nil, &dataplane.Entry{IP: ip}, nil) != nil {
			continue
		}
		endpoints, err := s.Endpoints(ctx, ip)
		if err != nil {
			return nil, err
		}
		if len(endpoints) == 0 {
			unused[ip] = true
		}
	}
	return unused, nil
}
