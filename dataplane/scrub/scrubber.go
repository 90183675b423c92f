package scrub

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/verdict"
)

// Options configures a Scrubber. All fields except Recorder, OnRelease, OnRestore and OnRevoke are required.
type Options struct {
	Cluster  Cluster
	Host     func() (dataplane.HostState, error)
	Journal  JournalDir
	BootID   string   // see dataplane.BootID
	Recorder Recorder // if nil, log writes are not verified
	// Sets removes and restores the entries of all targets that need tombstones. It is used instead of Target.Table
	// because a tombstone can outlive its target.
	Sets SetStore
	// GetPod reads a pod from the API server. Unlike Cluster, it does not truncate the identity.
	GetPod func(context.Context, podip.PodRef) (podip.Pod, error)
	// OnRelease is called for each newly scheduled release. It runs under the Scrubber's lock and must not call the
	// Scrubber.
	OnRelease func(verdict.Reason)
	// OnReports is called after each sweep, on the goroutine that called Run.
	OnReports func(reports []TargetReport, took time.Duration)
	// OnRestore is called for each tombstone that is restored and for each failed restore, possibly concurrently.
	OnRestore func(Restoration)
	// OnRevoke is called for each restored entry that is removed again outside a sweep.
	OnRevoke func(target string)
	Log      *zap.Logger
	Now      func() time.Time
}

// Scrubber removes the entries of IPs released by pods on this node. UpdatePod, DeletePod, MarkSynced, Configure and
// Releases are safe for concurrent use and do not block on I/O.
type Scrubber struct {
	Options
	// These channels have capacity 1 and are written with notify. Each wakes one goroutine of Run.
	scheduleChanged chan struct{} // the sweep loop
	saveNeeded      chan struct{} // runJournalWriter
	recheckNeeded   chan struct{} // recheckHolders
	restoreNeeded   chan struct{} // restoreFromCache

	tombstones tombstoneStore
	rechecked  map[netip.Addr]recheckInput // used only by recheckHolders

	mu          sync.Mutex
	tracker     *podip.Tracker // guarded by mu
	schedule    *schedule      // guarded by mu
	synced      bool           // MarkSynced was called; guarded by mu
	targets     []Target       // guarded by mu
	gracePeriod time.Duration  // guarded by mu
	maxIPs      int            // per sweep; guarded by mu
	runtime     Runtime        // optional; guarded by mu
	checkAt     time.Time      // next periodic check of table states; guarded by mu
}

// New returns a Scrubber initialized from the journal. A corrupt journal is quarantined, and one from a previous boot
// is ignored. It returns an error if the journal cannot be read or quarantined.
func New(options Options) (*Scrubber, error) {
	s := &Scrubber{
		Options:         options,
		scheduleChanged: make(chan struct{}, 1),
		saveNeeded:      make(chan struct{}, 1),
		recheckNeeded:   make(chan struct{}, 1),
		restoreNeeded:   make(chan struct{}, 1),
		tombstones:      tombstoneStore{sets: options.Sets, journal: options.Journal, bootID: options.BootID},
		schedule:        newSchedule(),
	}
	checkpoint, err := s.loadCheckpoint()
	if err == nil {
		s.tombstones.items, err = s.Journal.loadTombstones(s.BootID)
	}
	if err != nil && s.Journal.hasTombstonesFile() {
		s.reportRestore(Restoration{Err: err})
	}
	if corrupt, ok := errors.AsType[*CorruptError](err); ok {
		err = corrupt.quarantine()
	}
	if err != nil {
		return nil, err
	}
	s.tracker = podip.NewTracker(checkpoint)
	return s, nil
}

// loadCheckpoint returns the pod checkpoint, or an empty one if it is corrupt or from a previous boot.
func (s *Scrubber) loadCheckpoint() (podip.Checkpoint, error) {
	checkpoint, err := s.Journal.Load()
	if corrupt, ok := errors.AsType[*CorruptError](err); ok {
		s.Log.Error("ignoring corrupt journal; entries of previously released IPs are only reported", zap.Error(err))
		return podip.Checkpoint{}, corrupt.quarantine()
	}
	if checkpoint.BootID != "" && checkpoint.BootID != s.BootID {
		s.Log.Info("ignoring journal from a previous boot", zap.Int("pods", len(checkpoint.Pods)))
		return podip.Checkpoint{}, nil
	}
	return checkpoint, err
}

// Configure replaces the configuration and triggers a sweep. maxIPs limits the IPs per sweep. runtime may be nil.
func (s *Scrubber) Configure(targets []Target, gracePeriod time.Duration, maxIPs int, runtime Runtime) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.targets = targets
	s.gracePeriod = gracePeriod
	s.maxIPs = maxIPs
	s.runtime = runtime
	s.schedule.hasRuntime = runtime != nil
	s.schedule.makeAllDue(s.Now())
	s.checkAt = s.Now()
	notify(s.recheckNeeded)
	notify(s.scheduleChanged)
}

// UpdatePod records the current state of a pod.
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

// MarkSynced records that the initial pod list is complete. No sweep runs before it is called.
func (s *Scrubber) MarkSynced() {
	s.updateTracker(func(now time.Time) {
		s.tracker.MarkSynced(now)
		s.synced = true
	})
}

// updateTracker calls mutate with s.mu held, and wakes the goroutines that depend on pod state.
func (s *Scrubber) updateTracker(mutate func(now time.Time)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	mutate(s.Now())
	if s.synced && s.tracker.Changed() {
		notify(s.saveNeeded)
	}
	notify(s.restoreNeeded)
	notify(s.scheduleChanged)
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

// Run sweeps until ctx is canceled, then saves the journal. It must be called only once.
func (s *Scrubber) Run(ctx context.Context) {
	var workers sync.WaitGroup
	var lastSaveErr string
	workers.Go(func() { s.runJournalWriter(ctx, &lastSaveErr) })
	workers.Go(func() { runOnSignal(ctx, s.restoreNeeded, s.restoreFromCache) })
	workers.Go(func() { runOnSignal(ctx, s.recheckNeeded, s.recheckHolders) })
	workers.Go(func() { s.runTombstoneMaintenance(ctx) })
	defer s.saveJournal(&lastSaveErr)
	defer workers.Wait()
	for {
		at, ok := s.nextSweepTime()
		var timer <-chan time.Time // nil blocks forever if no sweep is scheduled
		if ok {
			timer = time.After(at.Sub(s.Now()))
		}
		select {
		case <-ctx.Done():
			return
		case <-s.scheduleChanged:
		case <-timer:
		}
		if at, ok := s.nextSweepTime(); ok && !at.After(s.Now()) {
			s.runSweep(ctx)
		}
	}
}

// nextSweepTime schedules new releases and returns when the next sweep is due. It returns false until the Scrubber is
// synced and has targets.
func (s *Scrubber) nextSweepTime() (time.Time, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.synced || len(s.targets) == 0 {
		s.tracker.Prune() // otherwise done by sweeps
		return time.Time{}, false
	}
	for _, r := range s.schedule.update(s.tracker.Releases(), s.gracePeriod) {
		if s.OnRelease != nil {
			s.OnRelease(r.Reason)
		}
	}
	next, ok := s.schedule.next()
	if !ok || s.checkAt.Before(next) {
		next = s.checkAt
	}
	return next, true
}

// saveInterval rate-limits journal writes on nodes with high pod churn.
const saveInterval = 200 * time.Millisecond

// runJournalWriter saves the journal on every change until ctx is canceled.
func (s *Scrubber) runJournalWriter(ctx context.Context, lastErr *string) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.saveNeeded:
			s.saveJournal(lastErr)
		}
		select {
		case <-ctx.Done():
		case <-time.After(saveInterval):
		}
	}
}

// saveJournal saves the state that has changed. lastErr suppresses repeated logging of the same error.
func (s *Scrubber) saveJournal(lastErr *string) {
	if err := s.tombstones.flush(); err != nil {
		s.Log.Warn("failed to save tombstones", zap.Error(err))
	}
	s.mu.Lock()
	if !s.synced || !s.tracker.Changed() { // do not overwrite the journal with partial state
		s.mu.Unlock()
		return
	}
	checkpoint := s.tracker.Checkpoint(s.BootID)
	s.mu.Unlock()
	err := s.Journal.Save(checkpoint)
	switch {
	case err == nil:
		*lastErr = ""
	case err.Error() != *lastErr:
		*lastErr = err.Error()
		s.Log.Error("failed to save journal; IPs released while the agent is down will be missed", zap.Error(err))
	}
	if err != nil {
		s.mu.Lock()
		s.tracker.MarkChanged()
		s.mu.Unlock()
	}
}

// sourcesLocked returns the current query clients. The caller must hold s.mu.
func (s *Scrubber) sourcesLocked() sources { return sources{s.Cluster, s.Host, s.runtime, s.GetPod} }

// runSweep reads the entries of the due IPs, removes the stale ones and reports the findings.
func (s *Scrubber) runSweep(ctx context.Context) {
	s.mu.Lock()
	now := s.Now()
	for _, r := range s.tracker.Prune() {
		s.Log.Warn("too many released IPs are pending; dropping the oldest",
			zap.Stringer("ip", r.IP), zap.Stringer("pod", r.Pod))
	}
	releases := s.tracker.Releases()
	sw := sweep{
		sources:     s.sourcesLocked(),
		now:         now,
		gracePeriod: s.gracePeriod,
		due:         s.schedule.dueIPs(releases, now, s.maxIPs),
		releases:    groupByIP(releases),
	}
	targets := s.targets
	cachedPods := s.tracker.Pods()
	s.checkAt = now.Add(recheckInterval)
	s.mu.Unlock()

	filter := dataplane.NewIPFilter()
	for ip := range sw.due {
		filter.Add(ip)
	}
	sw.readTables(ctx, targets, filter)
	if ctx.Err() != nil {
		return
	}
	sw.queryOwners(ctx, cachedPods, s.Now())
	reports := sw.buildReports()
	for i := range sw.tables {
		if t := &sw.tables[i].target; t.Enforce && ctx.Err() == nil {
			if err := s.removeStale(ctx, &sw, t, reports[i].Findings); err != nil {
				reports[i].State, reports[i].Message = dataplane.StateUnavailable, err.Error()
			}
		}
	}
	s.scheduleNext(&sw, reports)
	s.OnReports(reports, s.Now().Sub(now))
}

// scheduleNext reschedules or completes each release that the sweep covered.
func (s *Scrubber) scheduleNext(sw *sweep, reports []TargetReport) {
	results := map[netip.Addr]sweepResult{}
	incomplete := false
	for i := range sw.tables {
		incomplete = incomplete || !sw.tables[i].isComplete()
		for _, finding := range reports[i].Findings {
			results[finding.IP] = results[finding.IP].withFinding(finding)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.schedule.startCooldown(s.Now(), s.Now().Sub(sw.now))
	for ip := range sw.due {
		result := results[ip]
		result.failed = result.failed || incomplete
		var ready time.Time
		for _, r := range sw.releases[ip] {
			if at := r.DueAt(sw.gracePeriod, sw.runtime != nil); at.After(ready) {
				ready = at
			}
		}
		for _, r := range sw.releases[ip] {
			if s.schedule.reschedule(r, result, ready, sw.now, sw.gracePeriod) {
				s.tracker.Done(r)
			}
		}
	}
	if s.tracker.Changed() {
		notify(s.saveNeeded)
	}
}

// withFinding adds the outcome of f to the result. An entry that is kept for a permanent reason has no effect.
func (result sweepResult) withFinding(f Finding) sweepResult {
	switch {
	case f.Removed:
		result.removed = true
	case f.Reason == verdict.Unconfirmed, f.Reason == verdict.Modified, f.Reason == verdict.SandboxRunning,
		f.Reason == verdict.SandboxExists, f.Reason == verdict.JournalFull:
		result.failed = true
	case f.Verdict == verdict.Wait:
		result.waiting = true
	case f.Verdict == verdict.Remove, f.Reason == verdict.InterfaceExists, f.Reason == verdict.IPInAnnotation,
		f.Reason == verdict.SandboxLost, f.Reason == verdict.PodTerminating, f.Reason == verdict.ReportOnly,
		f.Reason == verdict.NotNodeLocal, f.Reason == verdict.Unattributed:
		result.kept = true
	}
	return result
}

// notify does a non-blocking send on c, which must have capacity 1.
func notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
