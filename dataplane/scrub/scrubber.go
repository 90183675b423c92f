package scrub

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/journal"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/writer"
	"github.com/unstale/unstale/internal/sleep"
)

// Options configures a Scrubber. All fields except Runtime, OnRelease and OnRestore are required.
type Options struct {
	Targets     []Target
	GracePeriod time.Duration // between the release of an IP and the removal of its entries
	Runtime     Runtime
	Cluster     Cluster
	Host        func() (dataplane.HostState, error)
	Journal     journal.Dir
	BootID      string // see dataplane.BootID
	Restorer    writer.Restorer

	// OnRelease is called for each newly scheduled release. It runs under the Scrubber's lock and must not call the
	// Scrubber.
	OnRelease func(verdict.Reason)
	// OnReports is called after each sweep, on the goroutine that called Run.
	OnReports func(reports []TargetReport, took time.Duration)
	// OnRestore is called for each entry that is restored for a pod and for each failed restore, possibly concurrently.
	OnRestore func(writer.Restoration)
	Log       *zap.Logger
	Now       func() time.Time
}

// Scrubber removes the entries of IPs released by pods on this node. UpdatePod, DeletePod, MarkSynced, SetWatchError
// and Releases are safe for concurrent use and do not block on I/O.
type Scrubber struct {
	Options
	// These channels have capacity 1 and are written with sleep.Wake. Each wakes one goroutine of Run.
	scheduleChanged chan struct{} // the sweep loop
	saveNeeded      chan struct{} // runJournalWriter

	// peersRemovedAt has the IPs whose peer entries were removed within the last peerWindow. Only sweeps use it.
	peersRemovedAt map[netip.Addr]time.Time
	failures       map[string]failures // by target; used only by updateStates
	checkBackoff   time.Duration       // used only by updateStates
	// removals has the entries that may have to be put back, oldest first. Only the goroutine that called Run uses these two.
	removals  []*removal
	putBackAt time.Time // when to check on them next

	mu       sync.Mutex
	tracker  *podip.Tracker // guarded by mu
	schedule *schedule      // guarded by mu
	synced   bool           // MarkSynced was called; guarded by mu
	watchErr error          // see SetWatchError; guarded by mu
	saveErr  string         // why the journal was last not saved, or empty; guarded by mu
	maxIPs   int            // per sweep; guarded by mu
	checkAt  time.Time      // next periodic check of table states; guarded by mu
}

// New returns a Scrubber initialized from the journal. A corrupt journal file is quarantined (renamed for inspection), and
// one from a previous boot is ignored. It returns an error if the journal cannot be read or quarantined.
func New(options Options) (*Scrubber, error) {
	s := &Scrubber{
		Options:         options,
		scheduleChanged: make(chan struct{}, 1),
		saveNeeded:      make(chan struct{}, 1),
		schedule:        newSchedule(),
		peersRemovedAt:  map[netip.Addr]time.Time{},
		failures:        map[string]failures{},
		maxIPs:          maxIPsPerSweep,
		checkAt:         options.Now(),
	}
	s.schedule.hasRuntime = s.Runtime != nil

	checkpoint, err := s.Journal.Load()
	if corrupt, ok := errors.AsType[*journal.CorruptError](err); ok {
		s.Log.Error("ignoring corrupt journal; entries of previously released IPs are only reported", zap.Error(err))
		err = corrupt.Quarantine()
	}
	if checkpoint.BootID != "" && checkpoint.BootID != s.BootID {
		s.Log.Info("ignoring journal from a previous boot", zap.Int("pods", len(checkpoint.Pods)))
		checkpoint = podip.Checkpoint{}
	}
	s.tracker = podip.NewTracker(checkpoint)

	if err == nil {
		err = s.Restorer.Open(s.restorerHooks())
	}
	if err != nil && s.Restorer.HasFile(s.Journal) {
		// The entries that it has removed cannot be restored. Report that like any other failed restore.
		s.reportRestore(writer.Restoration{Err: err})
	}
	if corrupt, ok := errors.AsType[*journal.CorruptError](err); ok {
		err = corrupt.Quarantine()
	}
	if err != nil {
		return nil, err
	}
	return s, nil
}

// UpdatePod records the current state of a pod. If a sweep of one of the pod's IPs is waiting for a retry, the retry is
// brought forward, because knowing the pod may be enough to reach a decision.
func (s *Scrubber) UpdatePod(p podip.Pod) {
	s.updateTracker(func(now time.Time) {
		s.tracker.Update(p, now)
		s.schedule.skipBackoff(p.IPs, now)
	})
}

// DeletePod records the deletion of a pod.
func (s *Scrubber) DeletePod(uid string) {
	s.updateTracker(func(now time.Time) { s.tracker.Delete(uid, now) })
}

// MarkSynced records that the initial pod list is complete. No IP is swept before it is called.
func (s *Scrubber) MarkSynced() {
	s.updateTracker(func(now time.Time) {
		s.tracker.MarkSynced(now)
		s.tracker.MarkChanged() // the first save shows whether the journal can be written
		s.synced = true
	})
}

// updateTracker calls mutate with s.mu held, and wakes the goroutines that depend on pod state.
func (s *Scrubber) updateTracker(mutate func(now time.Time)) {
	s.mu.Lock()
	defer s.mu.Unlock()

	mutate(s.Now())
	if s.synced && s.tracker.Changed() {
		sleep.Wake(s.saveNeeded)
	}
	s.Restorer.PodsChanged()
	sleep.Wake(s.scheduleChanged)
}

// Releases returns a copy of the releases that may still have entries, oldest first.
func (s *Scrubber) Releases() []podip.Release {
	s.mu.Lock()
	defer s.mu.Unlock()
	var releases []podip.Release
	for _, r := range s.tracker.Releases() {
		releases = append(releases, *r)
	}
	return releases
}

// Run sweeps released IPs as they become due, and starts the workers that restore entries and save the journal. When ctx is
// canceled, it waits for the workers and saves the journal one last time. If a starting pod might need a removed entry, it then
// waits for that pod for up to 10 seconds. It must be called only once.
func (s *Scrubber) Run(ctx context.Context) {
	var workers sync.WaitGroup
	workers.Go(func() { s.runJournalWriter(ctx) })
	workers.Go(func() { s.Restorer.Run(ctx) })

	// Deferred calls run in reverse order, so the last save happens after the workers have stopped.
	defer s.finishPutBack(ctx) // after the save, because no release is observed during this wait
	defer s.saveJournal()
	defer s.updateTracker(func(time.Time) { s.tracker.MarkChanged() }) // the pods hold their IPs until now
	defer workers.Wait()

	for {
		var timer <-chan time.Time // nil blocks forever if no sweep is scheduled
		if sweepAt, scheduled := s.nextSweepTime(); scheduled {
			timer = time.After(sweepAt.Sub(s.Now()))
		}
		var putBackTimer <-chan time.Time
		if len(s.removals) > 0 {
			putBackTimer = time.After(s.putBackAt.Sub(s.Now()))
		}
		select {
		case <-ctx.Done():
			return
		case <-s.scheduleChanged:
		case <-timer:
		case <-putBackTimer:
		}

		if len(s.removals) > 0 && !s.putBackAt.After(s.Now()) {
			s.putBack(ctx)
		}

		// The schedule may have changed during the wait.
		if sweepAt, scheduled := s.nextSweepTime(); scheduled && !sweepAt.After(s.Now()) {
			s.runSweep(ctx)
		}
	}
}

// nextSweepTime adds newly released IPs to the schedule, calls OnRelease for each, and returns the time of the next sweep.
// Until the initial pod list is complete, it schedules no IP, and returns false unless there is an error to report.
func (s *Scrubber) nextSweepTime() (time.Time, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if !s.synced {
		return s.checkAt, s.watchErr != nil
	}

	releases := s.scheduledReleasesLocked(s.Restorer.Revocations())
	for _, release := range s.schedule.update(releases, s.GracePeriod) {
		if isRevocation := release.Reason == verdict.NotMember; !isRevocation && s.OnRelease != nil {
			s.OnRelease(release.Reason)
		}
	}

	// A sweep runs at s.checkAt even if no IP is due, to keep the reported table states current.
	next, ok := s.schedule.next()
	if !ok || s.checkAt.Before(next) {
		next = s.checkAt
	}
	return next, true
}

// saveInterval rate-limits journal writes on nodes with high pod churn.
const saveInterval = 200 * time.Millisecond

func (s *Scrubber) runJournalWriter(ctx context.Context) {
	for sleep.UntilWoken(ctx, s.saveNeeded) == nil {
		s.saveJournal()
		_ = sleep.For(ctx, saveInterval)
	}
}

// saveJournal writes the Restorer's state and the pod checkpoint if they have changed. The next call retries a failed write.
func (s *Scrubber) saveJournal() {
	s.Restorer.Flush()

	s.mu.Lock()
	// Until the initial pod list is complete, a checkpoint would overwrite the journal with partial state.
	if !s.synced || !s.tracker.Changed() {
		s.mu.Unlock()
		return
	}
	checkpoint := s.tracker.Checkpoint(s.BootID, s.Now())
	s.mu.Unlock()

	var saveErr string
	if err := s.Journal.Save(checkpoint); err != nil {
		saveErr = err.Error()
	}

	s.mu.Lock()
	previous := s.saveErr
	s.saveErr = saveErr
	if saveErr != "" {
		s.tracker.MarkChanged()
	}
	if (saveErr == "") != (previous == "") { // the states of the tables have changed
		s.checkAt = s.Now()
		sleep.Wake(s.scheduleChanged)
	}
	s.mu.Unlock()
	if saveErr != "" && saveErr != previous {
		s.Log.Error("failed to save journal; IPs released while the agent is down will be missed", zap.String("error", saveErr))
	}
}

// runSweep reads the entries of the IPs that are due, removes the stale ones from enforced targets, and reschedules the IPs.
func (s *Scrubber) runSweep(ctx context.Context) {
	s.mu.Lock()
	now := s.Now()
	for _, release := range s.tracker.Prune() {
		s.Log.Warn("too many released IPs are pending; dropping the oldest",
			zap.Stringer("ip", release.IP), zap.Stringer("pod", release.Pod))
	}
	s.checkAt = now.Add(recheckInterval) // every sweep checks the table states
	revocations := s.Restorer.Revocations()
	sw := &sweep{
		sources:        sources{cluster: s.Cluster, host: s.Host, runtime: s.Runtime},
		now:            now,
		gracePeriod:    s.GracePeriod,
		due:            s.schedule.dueIPs(s.scheduledReleasesLocked(revocations), now, s.maxIPs),
		releases:       groupByIP(s.tracker.Releases()),
		revocations:    revocations,
		peersRemovedAt: s.peersRemovedAt,
	}
	cachedPods := s.tracker.Pods()
	s.mu.Unlock()

	filter := dataplane.NewIPFilter(slices.Collect(maps.Keys(sw.due))...)
	sw.readTables(ctx, s.Targets, filter)
	if ctx.Err() != nil {
		return
	}
	for i := range sw.tables {
		// An IP that is due only for a revocation may have a live pod, whose other entries are not worth reporting.
		sw.tables[i].entries = slices.DeleteFunc(sw.tables[i].entries, func(e dataplane.Entry) bool {
			return sw.releases[e.IP] == nil && sw.revocations.Of(&e) == nil
		})
	}

	sw.queryOwners(ctx, cachedPods, s.Now())
	reports := sw.buildReports() // in the same order as sw.tables
	for i := range sw.tables {
		target, report := &sw.tables[i].target, &reports[i]
		if target.Enforce && ctx.Err() == nil {
			s.removeStale(ctx, sw, target, report.Findings)
		}
	}

	s.scheduleNext(sw, reports)
	s.retryRevocations(ctx, sw)
	s.updateStates(ctx, sw, reports, cachedPods)
	s.OnReports(reports, s.Now().Sub(sw.now))
}

var (
	// promptRetryReasons stand for a failure, a conflict, a sandbox that may be about to release the IP, or entries that a
	// writer may be about to add.
	promptRetryReasons = []verdict.Reason{verdict.Unconfirmed, verdict.Modified, verdict.SandboxExists, verdict.PolicyNotApplied}
	// recheckReasons keep an entry that may become removable, for example when an annotation expires. Any other reason
	// to keep an entry calls for no further sweep.
	recheckReasons = []verdict.Reason{
		verdict.IPInAnnotation, verdict.SandboxLost, verdict.PodTerminating, verdict.NotNodeLocal,
	}
)

// scheduleNext decides when to sweep each IP again, and drops the releases that need no further sweeps.
func (s *Scrubber) scheduleNext(sw *sweep, reports []TargetReport) {
	results := map[netip.Addr]sweepResult{}
	readFailed := false
	maps.DeleteFunc(s.peersRemovedAt, func(_ netip.Addr, at time.Time) bool { return sw.now.Sub(at) > peerWindow })
	for i := range sw.tables {
		// The unread part of a table may hold any IP. A table that is not installed has no entries to miss.
		if state, _ := dataplane.StateOf(sw.tables[i].err); state != v1alpha1.OK && state != v1alpha1.NotInstalled {
			readFailed = true
		}
		for _, f := range reports[i].Findings {
			result := results[f.IP]
			switch {
			case f.Removed:
				result.removed = true
				if f.Peer {
					s.peersRemovedAt[f.IP] = sw.now
				}
			case slices.Contains(promptRetryReasons, f.Reason):
				result.failed = true
			case f.Verdict == verdict.Wait:
				result.waiting = true
			case f.Verdict == verdict.Remove, slices.Contains(recheckReasons, f.Reason): // Remove as in Report mode
				result.kept = true
			}
			results[f.IP] = result
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	s.schedule.startCooldown(s.Now(), s.Now().Sub(sw.now))
	for ip := range sw.due {
		result := results[ip]
		result.failed = result.failed || readFailed
		result.mayPutBack = s.mayPutBack(ip)

		removableAt := sw.removableAt(ip)
		for _, release := range sw.releases[ip] {
			if done := s.schedule.reschedule(release, result, removableAt, sw.now, sw.gracePeriod); done {
				s.tracker.Done(release)
			}
		}
	}
	if s.tracker.Changed() {
		sleep.Wake(s.saveNeeded)
	}
}
