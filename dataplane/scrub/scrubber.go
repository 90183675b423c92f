package scrub

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
)

// Options configures a Scrubber. All fields except Recorder and OnRelease are required.
type Options struct {
	Cluster  Cluster
	Host     func() (dataplane.HostState, error)
	Journal  JournalDir
	BootID   string   // see dataplane.BootID
	Recorder Recorder // if nil, log writes are not verified
	// OnRelease is called for each newly scheduled release. It runs under the Scrubber's lock and must not call the
	// Scrubber.
	OnRelease func(dataplane.Reason)
	// OnReports is called after each sweep, on the goroutine that called Run.
	OnReports func(reports []TargetReport, took time.Duration)
	Log       *zap.Logger
	Now       func() time.Time
}

// Scrubber removes the entries of IPs released by pods on this node. UpdatePod, DeletePod, MarkSynced, Configure and
// Releases are safe for concurrent use and do not block on I/O.
type Scrubber struct {
	Options
	wake    chan struct{} // size 1
	unsaved chan struct{} // size 1

	mu       sync.Mutex
	tracker  *podip.Tracker // guarded by mu
	schedule *schedule      // guarded by mu
	synced   bool           // MarkSynced was called; guarded by mu
	targets  []Target       // guarded by mu
	grace    time.Duration  // guarded by mu
	limit    int            // maximum IPs per sweep; guarded by mu
	runtime  Runtime        // optional; guarded by mu
	checkAt  time.Time      // next periodic check of table states; guarded by mu
}

// New returns a Scrubber initialized from the journal. A corrupt journal is quarantined, and one from a previous boot
// is ignored. It returns an error if the journal cannot be read or quarantined.
func New(options Options) (*Scrubber, error) {
	journal, err := options.Journal.Load()
	var corrupt *CorruptError
	switch {
	case errors.As(err, &corrupt):
		options.Log.Error("ignoring corrupt journal", zap.Error(err))
		if err := options.Journal.Quarantine(); err != nil {
			return nil, fmt.Errorf("quarantine corrupt journal: %w", err)
		}
	case err != nil:
		return nil, err
	case journal.BootID != "" && journal.BootID != options.BootID:
		options.Log.Info("ignoring journal from a previous boot",
			zap.Int("pods", len(journal.Pods)))
		journal = podip.Checkpoint{}
	}
	return &Scrubber{
		Options: options, wake: make(chan struct{}, 1), unsaved: make(chan struct{}, 1),
		tracker:  podip.NewTracker(journal),
		schedule: newSchedule(),
	}, nil
}

// Configure replaces the configuration and triggers a sweep. maxIPs limits the IPs per sweep. runtime may be nil.
func (s *Scrubber) Configure(targets []Target, grace time.Duration, maxIPs int, runtime Runtime) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.targets, s.grace, s.limit, s.runtime = targets, grace, maxIPs, runtime
	s.schedule.hasRuntime = runtime != nil
	s.schedule.makeAllDue(s.Now())
	s.checkAt = s.Now()
	signal(s.wake)
}

// UpdatePod records the current state of a pod.
func (s *Scrubber) UpdatePod(p podip.Pod) {
	s.updateTracker(func(now time.Time) { s.tracker.Update(p, now) })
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

func (s *Scrubber) updateTracker(mutate func(now time.Time)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	mutate(s.Now())
	if s.synced && s.tracker.Changed() {
		signal(s.unsaved)
	}
	signal(s.wake)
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

// Run sweeps until ctx is canceled, then saves the journal and returns nil. It must be called only once.
func (s *Scrubber) Run(ctx context.Context) error {
	var saving sync.WaitGroup
	saving.Go(func() { s.runJournalWriter(ctx) })
	defer saving.Wait()
	for {
		at, ok := s.nextSweepTime()
		var timer <-chan time.Time // nil blocks forever if no sweep is scheduled
		if ok {
			timer = time.After(at.Sub(s.Now()))
		}
		select {
		case <-ctx.Done():
			return nil
		case <-s.wake:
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
		return time.Time{}, false
	}
	for _, r := range s.schedule.update(s.tracker.Releases(), s.grace) {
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

// runJournalWriter saves the journal on every change, and once more when ctx is canceled.
func (s *Scrubber) runJournalWriter(ctx context.Context) {
	lastErr := ""
	for {
		select {
		case <-ctx.Done():
			s.saveJournal(&lastErr)
			return
		case <-s.unsaved:
			s.saveJournal(&lastErr)
		}
		select {
		case <-ctx.Done():
		case <-time.After(saveInterval):
		}
	}
}

// saveJournal saves the tracker state if it has changed. lastErr suppresses repeated logging of the same error.
func (s *Scrubber) saveJournal(lastErr *string) {
	s.mu.Lock()
	if !s.synced || !s.tracker.Changed() { // do not overwrite the journal with partial state
		s.mu.Unlock()
		return
	}
	journal := s.tracker.Checkpoint(s.BootID)
	s.mu.Unlock()
	err := s.Options.Journal.Save(journal)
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
func (s *Scrubber) sourcesLocked() sources { return sources{s.Cluster, s.Host, s.runtime} }

// runSweep reads the entries of the due IPs, removes the stale ones and reports the findings.
func (s *Scrubber) runSweep(ctx context.Context) {
	s.mu.Lock()
	now := s.Now()
	for _, r := range s.tracker.Prune() {
		s.Log.Warn("too many released IPs are pending; dropping the oldest",
			zap.Stringer("address", r.IP), zap.Stringer("pod", r.Pod))
	}
	releases := s.tracker.Releases()
	sw := sweep{sources: s.sourcesLocked(), now: now, grace: s.grace, due: s.schedule.dueIPs(releases, now, s.limit),
		releases: groupByIP(releases)}
	targets, cachedPods := s.targets, s.tracker.Pods()
	s.checkAt = now.Add(recheckInterval)
	s.mu.Unlock()

	filter := dataplane.NewIPFilter()
	for a := range sw.due {
		filter.Add(a)
	}
	sw.readTables(ctx, targets, filter)
	if ctx.Err() != nil {
		return
	}
	sw.queryOwners(ctx, cachedPods, s.Now())
	reports := sw.buildReports()
	for i := range sw.tables {
		if t := &sw.tables[i].target; t.Enforce && ctx.Err() == nil {
			s.removeStale(ctx, &sw, t, reports[i].Findings)
		}
	}
	s.scheduleNext(&sw, reports)
	s.OnReports(reports, s.Now().Sub(now))
}

// removeStale removes the entries whose verdict is Remove and updates findings in place.
func (s *Scrubber) removeStale(ctx context.Context, sw *sweep, t *Target, findings []Finding) {
	var toRemove []*Finding
	for i := range findings {
		if findings[i].Verdict == dataplane.Remove {
			toRemove = append(toRemove, &findings[i])
		}
	}
	toRemove = s.confirmRemovals(ctx, sw, t, toRemove)
	if len(toRemove) == 0 {
		return
	}
	if err := s.logRemovals(t, toRemove); err != nil {
		for _, f := range toRemove {
			f.Decision = Decision{dataplane.Keep, dataplane.Unconfirmed,
				"not removed, because it cannot be logged: " + err.Error()}
		}
		return
	}
	for len(toRemove) > 0 {
		if toRemove = s.removeBatch(ctx, sw, t, toRemove); ctx.Err() != nil {
			return
		}
		toRemove = s.confirmRemovals(ctx, sw, t, toRemove)
	}
}

// removeBatch removes entries and verifies the removals. It returns the findings that the table deferred.
func (s *Scrubber) removeBatch(ctx context.Context, sw *sweep, t *Target, toRemove []*Finding) (deferred []*Finding) {
	entries := make([]dataplane.Entry, len(toRemove))
	for i, f := range toRemove {
		entries[i] = f.Entry
	}
	var removed []*Finding // includes failed removals
	// Ignore cancellation so that the outcome of every removal is known.
	for i, outcome := range t.Table.Remove(context.WithoutCancel(ctx), entries) {
		switch f := toRemove[i]; outcome.Result {
		case dataplane.Removed:
			f.Removed = true
			removed = append(removed, f)
		case dataplane.NotFound:
			f.Message += "; already removed by another process"
		case dataplane.Conflict:
			f.Decision = Decision{dataplane.Wait, dataplane.Changed, "the entry was modified concurrently and was kept"}
			if outcome.Err != nil {
				f.Message = outcome.Err.Error()
				s.Log.Error("a newer entry was lost", zap.String("target", t.Name), zap.Error(outcome.Err))
			}
		case dataplane.Deferred:
			f.Decision = Decision{dataplane.Wait, dataplane.BatchFull,
				"the agent stopped before the removal was attempted"}
			deferred = append(deferred, f)
		case dataplane.Failed:
			f.Decision = Decision{dataplane.Keep, dataplane.Unconfirmed, "not removed: " + outcome.Err.Error()}
			removed = append(removed, f) // it may have taken effect, and Restore is idempotent
		}
	}
	s.verifyRemovals(sw, t, removed)
	return deferred
}

// maxLiveStateAge is the age at which live query results are refreshed before a removal.
const maxLiveStateAge = time.Second

// confirmRemovals re-evaluates toRemove and returns the findings that are still stale. It repeats the live queries if
// their results are older than maxLiveStateAge.
func (s *Scrubber) confirmRemovals(ctx context.Context, sw *sweep, t *Target, toRemove []*Finding) []*Finding {
	if len(toRemove) == 0 {
		return nil
	}
	cachedPods, releases := s.snapshotTracker()
	sw.releases = releases
	if s.Now().Sub(sw.queriedAt) > maxLiveStateAge {
		sw.refreshLiveState(ctx, cachedPods, s.Now())
	} else {
		sw.pods = append(sw.pods, cachedPods...)
	}
	return slices.DeleteFunc(toRemove, func(f *Finding) bool {
		f.Decision, _ = sw.decideEntry(t, f.Entry)
		return f.Verdict != dataplane.Remove
	})
}

// snapshotTracker returns the current pods and releases. A pod may have acquired and released an IP since the sweep
// started.
func (s *Scrubber) snapshotTracker() ([]podip.Pod, map[netip.Addr][]*podip.Release) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.tracker.Pods(), groupByIP(s.tracker.Releases())
}

// verifyTimeout bounds the live queries that follow a removal.
const verifyTimeout = 3 * time.Second

// verifyRemovals repeats the live queries and restores entries that are no longer confirmed stale. A pod that acquired
// the IP during the removal may rely on the old entry.
func (s *Scrubber) verifyRemovals(sw *sweep, t *Target, removed []*Finding) {
	if len(removed) == 0 {
		return
	}
	// Verification must complete even during shutdown.
	ctx, cancel := context.WithTimeout(context.Background(), verifyTimeout)
	defer cancel()
	queries := ipQueries{}
	for _, f := range removed {
		queries.add(t, f.Entry)
	}
	cachedPods, releases := s.snapshotTracker()
	after := sweep{sources: sw.sources, now: sw.now, grace: sw.grace, releases: releases, due: sw.due,
		interfaceOwners: sw.interfaceOwners}
	after.liveState = after.fetchLiveState(ctx, queries, releases, cachedPods)
	var restored []*Finding
	var entries []dataplane.Entry
	for _, f := range removed {
		d, _ := after.decideEntry(t, f.Entry)
		switch {
		case d.Verdict == dataplane.Remove:
		case !f.Removed: // keep the message of the failed removal
			entries = append(entries, f.Entry)
		default:
			f.Decision, f.Removed = Decision{d.Verdict, d.Reason, "restored because right after its removal " +
				d.Message}, false
			restored, entries = append(restored, f), append(entries, f.Entry)
		}
	}
	if len(entries) == 0 {
		return
	}
	switch err := t.Table.Restore(context.WithoutCancel(ctx), entries); { // verifyTimeout covers only the queries
	case errors.Is(err, dataplane.ErrRecreated):
		for _, f := range restored {
			f.Removed = true
			f.Message = "removed, though" + strings.TrimPrefix(f.Message, "restored because") + "; " + err.Error()
		}
	case err != nil:
		for _, f := range restored { // Unconfirmed triggers a retry
			f.Reason, f.Message = dataplane.Unconfirmed, f.Message+", but the restore failed: "+err.Error()
		}
		for _, e := range entries {
			s.Log.Error("failed to restore entry", zap.String("target", t.Name), zap.String("table", e.Table),
				zap.String("entry", e.Text), zap.Error(err))
		}
	}
}

// logRemovals logs each entry before its removal, with the data needed to restore it.
func (s *Scrubber) logRemovals(t *Target, toRemove []*Finding) error {
	checkWritten := func() error { return nil }
	if s.Recorder != nil {
		var err error
		if checkWritten, err = s.Recorder(); err != nil {
			return err
		}
	}
	for _, f := range toRemove {
		s.Log.Info("removing", zap.String("target", t.Name), zap.String("table", f.Table),
			zap.Stringer("address", f.IP), zap.String("entry", f.Text),
			zap.String("reason", string(f.Reason)), zap.Stringer("pod", f.Pod), zap.String("uid", f.Pod.UID),
			zap.String("key", hex.EncodeToString(f.Key)), zap.String("value", hex.EncodeToString(f.Value)))
	}
	return checkWritten()
}

// scheduleNext reschedules or completes each release that the sweep covered.
func (s *Scrubber) scheduleNext(sw *sweep, reports []TargetReport) {
	results := map[netip.Addr]sweepResult{}
	incomplete := false
	for i := range sw.tables {
		incomplete = incomplete || !sw.tables[i].isComplete()
		for _, f := range reports[i].Findings {
			results[f.IP] = results[f.IP].withFinding(f)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.schedule.startCooldown(s.Now(), s.Now().Sub(sw.now))
	for a := range sw.due {
		result := results[a]
		result.failed = result.failed || incomplete
		var ready time.Time
		for _, r := range sw.releases[a] {
			if at := r.DueAt(sw.grace, sw.runtime != nil); at.After(ready) {
				ready = at
			}
		}
		for _, r := range sw.releases[a] {
			if s.schedule.reschedule(r, result, ready, sw.now, sw.grace) {
				s.tracker.Done(r)
			}
		}
	}
	if s.tracker.Changed() {
		signal(s.unsaved)
	}
}

// withFinding returns the result updated with f.
func (result sweepResult) withFinding(f Finding) sweepResult {
	switch {
	case f.Removed:
		result.removed = true
	case f.Reason == dataplane.Unconfirmed, f.Reason == dataplane.Changed, f.Reason == dataplane.SandboxRunning,
		f.Reason == dataplane.SandboxExists:
		result.failed = true
	case f.Verdict == dataplane.Wait:
		result.waiting = true
	case f.Verdict == dataplane.Remove, f.Reason == dataplane.InterfaceExists, f.Reason == dataplane.Annotated,
		f.Reason == dataplane.SandboxLost,
		f.Reason == dataplane.Terminating:
		result.kept = true
	}
	return result
}

// signal does a non-blocking send on c, which must have capacity 1.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
