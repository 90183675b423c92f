package scrub

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/writer"
	"github.com/unstale/unstale/internal/sleep"
)

// A CNI plugin writes a pod's entries before the runtime lists its sandbox. On a network such as macvlan, the host shows nothing of
// the pod either, so no check can tell those entries from the previous pod's. Waiting for all starting pods would let a single stuck
// pod stop scrubbing. The Scrubber therefore removes the entries, and puts them back if a pod that was starting turns out to have
// the IP.

const (
	// sandboxTimeout is how long the kubelet lets the runtime create a sandbox by default.
	sandboxTimeout = 4 * time.Minute
	// sandboxMargin is how long a sandbox normally takes at most once its entries are written. containerd 2 dates a sandbox after
	// the CNI plugins have run, so its entries can be that much older.
	sandboxMargin = 10 * time.Second
	// maxPutBackEntries limits the memory of all removals that may still be undone to about 10 MiB.
	maxPutBackEntries = 30_000
)

// removal holds the entries of one IP that were removed from one target while pods were starting.
type removal struct {
	target   *Target
	ip       netip.Addr
	reason   verdict.Reason
	at       time.Time
	entries  []dataplane.Entry
	starting []startingPod // the pods that still have no sandbox
	failed   bool          // a failure to put the entries back was reported
}

type startingPod struct {
	podip.PodRef
	mirror bool
	cached bool // the watch has delivered the pod, so it will also show its end
}

// owns compares UIDs where it can, because a pod can start while the sandbox of its namesake still runs.
func (p startingPod) owns(s *podip.Sandbox) bool {
	return s.Pod.UID == p.UID || p.mirror && s.Pod.Namespace == p.Namespace && s.Pod.Name == p.Name
}

// hasSandbox requires an IP, because some runtimes list a sandbox before they set up its network.
func (p startingPod) hasSandbox(sandboxes []podip.Sandbox) bool {
	return slices.ContainsFunc(sandboxes, func(s podip.Sandbox) bool { return s.Ready && len(s.IPs) > 0 && p.owns(&s) })
}

// findStartingPods returns the pods for which a CNI plugin may be running. It ignores the IPs in their statuses, which can be those
// of an earlier sandbox.
func findStartingPods(pods []podip.Pod, sandboxes []podip.Sandbox) []startingPod {
	var starting []startingPod
	for i := range pods {
		pod := startingPod{PodRef: pods[i].PodRef, mirror: pods[i].Mirror}
		needsSandbox := !pods[i].HostNetwork && !pods[i].IsTerminal()
		if needsSandbox && !pod.hasSandbox(sandboxes) && !slices.Contains(starting, pod) {
			starting = append(starting, pod)
		}
	}
	return starting
}

// stillStarting returns those of the starting pods that have neither got a sandbox nor ended.
func stillStarting(starting []startingPod, cachedPods map[string]*podip.Pod, sandboxes []podip.Sandbox) []startingPod {
	var remaining []startingPod
	for _, pod := range starting {
		current := cachedPods[pod.UID]
		deleted := current == nil && pod.cached && !pod.mirror // a static pod outlives its mirror
		finished := current != nil && current.IsTerminal()
		if !deleted && !finished && !pod.hasSandbox(sandboxes) {
			pod.cached = current != nil
			remaining = append(remaining, pod)
		}
	}
	return remaining
}

// decidePutBack returns Keep and the pod that needs the entries if they must be put back, Remove if the removal stands, and Wait if
// that is not known yet. Take now first, then list the sandboxes, and then read the host.
func decidePutBack(r *removal, sandboxes []podip.Sandbox, host dataplane.HostState, now time.Time) (verdict.Decision, podip.PodRef) {
	var taken bool
	for i := range sandboxes {
		sandbox := &sandboxes[i]
		if !sandbox.HasIP(r.ip) {
			continue
		}
		taken = taken || sandbox.Ready
		owner := slices.IndexFunc(r.starting, func(p startingPod) bool { return p.owns(sandbox) })
		inTime := !sandbox.Created.After(r.at.Add(sandboxMargin)) // also if the date is unknown
		// The host did not show the IP right after the removal. If it does now, the pod got the IP later, so the entries were not its own.
		if owner >= 0 && inTime && host.SandboxIPs[r.ip] == "" {
			pod := r.starting[owner].PodRef
			return verdict.Keep.Because(verdict.SandboxExists, "pod "+pod.String()+" was starting at the removal, and has the IP"), pod
		}
	}

	switch {
	case taken:
		return verdict.Remove.Because(r.reason, "the IP's next pod got it after the removal"), podip.PodRef{}
	case now.Sub(r.at) >= sandboxTimeout:
		return verdict.Remove.Because(r.reason, "no pod that was starting at the removal got the IP in time"), podip.PodRef{}
	}
	return verdict.Wait.Because(verdict.Unconfirmed, "a starting pod might have the IP"), podip.PodRef{}
}

// noteRemovals remembers the removed entries for as long as a starting pod might need them. live must be from after the removal.
func (s *Scrubber) noteRemovals(t *Target, findings []*Finding, live *liveState) {
	if s.Runtime == nil || t.needsRestorer() { // the Restorer already brings an entry back to any pod that needs it
		return
	}
	now, starting := s.Now(), findStartingPods(live.pods, live.sandboxes)

	type entryID struct{ table, key string }
	removed := map[entryID]bool{}
	byIP := map[netip.Addr]*removal{}
	var added []*removal
	for _, f := range findings {
		// Traffic creates connections and a peer's entries, so a sandbox that has not started has none.
		if f.Connection != nil || f.Peer {
			continue
		}
		removed[entryID{f.Table, string(f.Key)}] = true
		if byIP[f.IP] == nil {
			byIP[f.IP] = &removal{target: t, ip: f.IP, reason: f.Reason, at: now, starting: starting}
			added = append(added, byIP[f.IP])
		}
		byIP[f.IP].entries = append(byIP[f.IP].entries, f.Entry)
	}

	// If an entry was written again between two removals, only its newer value may come back.
	s.removals = slices.DeleteFunc(s.removals, func(r *removal) bool {
		r.entries = slices.DeleteFunc(r.entries, func(e dataplane.Entry) bool { return removed[entryID{e.Table, string(e.Key)}] })
		return len(r.entries) == 0
	})
	if len(starting) > 0 {
		s.removals = append(s.removals, added...)
	}

	// The oldest removals give way, because their pods are the most likely to be stuck. The newest always stays.
	total := 0
	for i, r := range slices.Backward(s.removals) {
		if total >= maxPutBackEntries {
			s.Log.Warn("too many removed entries wait for starting pods; the oldest will not be put back", zap.Int("removals", i+1))
			s.removals = slices.Delete(s.removals, 0, i+1)
			break
		}
		total += len(r.entries)
	}
}

func (s *Scrubber) mayPutBack(ip netip.Addr) bool {
	return slices.ContainsFunc(s.removals, func(r *removal) bool { return r.ip == ip })
}

// putBack asks the runtime about the starting pods, and restores the entries that they need. It makes no API requests. A removal
// ends only with an answer, however late, because a sandbox can have started just before the runtime failed.
func (s *Scrubber) putBack(ctx context.Context) {
	defer func() { s.putBackAt = s.Now().Add(pollInterval) }()

	now, pods := s.Now(), s.snapshotPods()
	sandboxes, err := s.Runtime.Sandboxes(ctx)
	var host dataplane.HostState
	hasRemovedIP := func(sandbox podip.Sandbox) bool { return slices.ContainsFunc(sandbox.IPs, s.mayPutBack) }
	if err == nil && slices.ContainsFunc(sandboxes, hasRemovedIP) {
		host, err = s.Host()
	}
	if err != nil { // the sweeps report it
		s.Log.Debug("failed to check on starting pods; retrying", zap.Error(err))
		return
	}

	cachedPods := map[string]*podip.Pod{}
	for i := range pods {
		cachedPods[pods[i].UID] = &pods[i]
	}
	s.removals = slices.DeleteFunc(s.removals, func(r *removal) (done bool) {
		switch decision, pod := decidePutBack(r, sandboxes, host, now); decision.Verdict {
		case verdict.Keep:
			s.restoreRemoval(context.WithoutCancel(ctx), r, decision, pod)
			return len(r.entries) == 0 || now.Sub(r.at) >= sandboxTimeout
		case verdict.Wait:
			r.starting = stillStarting(r.starting, cachedPods, sandboxes)
			return len(r.starting) == 0
		}
		return true
	})

	s.mu.Lock()
	defer s.mu.Unlock()
	s.schedule.resume(s.mayPutBack, s.Now())
}

// restoreRemoval leaves the entries that it could not restore in r.
func (s *Scrubber) restoreRemoval(ctx context.Context, r *removal, decision verdict.Decision, pod podip.PodRef) {
	if !r.failed {
		s.Log.Info("putting entries back", zap.String("target", r.target.Name), zap.Stringer("ip", r.ip),
			zap.String("reason", string(decision.Reason)), zap.String("message", decision.Message))
	}
	r.entries = slices.DeleteFunc(r.entries, func(e dataplane.Entry) (restored bool) {
		err := r.target.Table.Restore(ctx, []dataplane.Entry{e})
		if err == nil || !r.failed {
			s.reportRestore(writer.Restoration{Target: r.target.Name, Entry: e, Pod: pod, Err: err})
		}
		return err == nil
	})
	r.failed = len(r.entries) > 0
}

// finishPutBack gives the starting pods sandboxMargin to get their sandboxes, because removals are kept only in memory.
func (s *Scrubber) finishPutBack(ctx context.Context) {
	if len(s.removals) == 0 {
		return
	}
	s.Log.Info("waiting for starting pods, which might need removed entries", zap.Duration("timeout", sandboxMargin))
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), sandboxMargin)
	defer cancel()
	for s.putBack(ctx); len(s.removals) > 0; s.putBack(ctx) {
		if sleep.For(ctx, pollInterval) != nil {
			s.Log.Warn("stopped waiting for starting pods; their entries will not be put back",
				zap.Stringers("pods", s.removals[len(s.removals)-1].starting))
			return
		}
	}
}
