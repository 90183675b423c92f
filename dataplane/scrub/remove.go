package scrub

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status/verdict"
)

// removeStale removes the entries whose verdict is Remove, and updates findings in place with the outcomes. Each entry is first
// confirmed to be still stale, and then logged. If logging fails, all entries are kept. It returns an error only if tombstones
// could not be saved.
func (s *Scrubber) removeStale(ctx context.Context, sw *sweep, t *Target, findings []Finding) error {
	var toRemove []*Finding
	for i := range findings {
		if findings[i].Verdict == verdict.Remove {
			toRemove = append(toRemove, &findings[i])
		}
	}
	toRemove = s.confirmRemovals(ctx, sw, t, toRemove)
	if len(toRemove) == 0 {
		return nil
	}

	if err := s.logRemovals(t.Name, toRemove); err != nil {
		for _, f := range toRemove {
			f.Decision = verdict.Keep.Because(verdict.Unconfirmed, "not removed: failed to log the removal: "+err.Error())
		}
		return nil
	}

	// A slow table may defer some entries. Their IPs may be reused in the meantime, so confirm them again before each retry.
	for len(toRemove) > 0 {
		deferred, err := s.removeBatch(ctx, sw, t, toRemove)
		if err != nil || ctx.Err() != nil {
			return err
		}
		toRemove = s.confirmRemovals(ctx, sw, t, deferred)
	}
	return nil
}

// removeEntries removes the findings' entries and returns one outcome for each. If the target needs tombstones, it saves them
// first, and returns an error without removing anything if that fails. It ignores cancellation so that every outcome is known.
func (s *Scrubber) removeEntries(ctx context.Context, sw *sweep, t *Target, toRemove []*Finding) ([]dataplane.Outcome, error) {
	if !t.needsTombstones() {
		return t.Table.Remove(context.WithoutCancel(ctx), findingEntries(toRemove)), nil
	}
	tombstones := make([]tombstone, len(toRemove))
	for i, f := range toRemove {
		tombstones[i] = newTombstone(t, f, sw.releases[f.IP])
	}
	return s.removeWithTombstones(ctx, tombstones)
}

// undoRemovals restores entries that removeEntries has just removed. If they have tombstones, it goes through the tombstone
// store, so that the tombstones are updated too.
func (s *Scrubber) undoRemovals(ctx context.Context, t *Target, findings []*Finding) error {
	if !t.needsTombstones() {
		return t.Table.Restore(ctx, findingEntries(findings))
	}

	defer notify(s.saveNeeded)
	var ids []string
	for _, f := range findings {
		ids = append(ids, tombstoneID(f.Table, f.Text))
	}
	errorsByID := s.tombstones.restore(ctx, ids)
	errs := slices.Collect(maps.Values(errorsByID))
	return errors.Join(errs...)
}

func findingEntries(findings []*Finding) []dataplane.Entry {
	entries := make([]dataplane.Entry, len(findings))
	for i, f := range findings {
		entries[i] = f.Entry
	}
	return entries
}

// removeBatch makes one attempt to remove the entries, records the outcomes in the findings, and verifies the removals. It
// returns the findings that the table did not get to in time, or an error if tombstones could not be saved.
func (s *Scrubber) removeBatch(ctx context.Context, sw *sweep, t *Target, toRemove []*Finding) (deferred []*Finding, err error) {
	outcomes, err := s.removeEntries(ctx, sw, t, toRemove)
	if err != nil {
		reason := verdict.Unconfirmed
		if errors.Is(err, errJournalFull) {
			reason = verdict.JournalFull
		}
		for _, f := range toRemove {
			f.Decision = verdict.Keep.Because(reason, "not removed: "+err.Error())
		}
		return nil, err
	}

	var toVerify []*Finding
	for i, outcome := range outcomes {
		f := toRemove[i]
		switch outcome.Result {
		case dataplane.Removed:
			f.Removed = true
			toVerify = append(toVerify, f)
		case dataplane.NotFound:
			f.Message += "; already removed by another process"
		case dataplane.Conflict:
			f.Decision = verdict.Wait.Because(verdict.Modified, "the entry was modified concurrently and was kept")
			if outcome.Err != nil {
				f.Message = outcome.Err.Error()
				s.Log.Error("failed to restore an entry that was updated during its removal",
					zap.String("target", t.Name), zap.Error(outcome.Err))
			}
		case dataplane.Deferred:
			// The caller retries deferred entries and overwrites this decision, unless the agent stops first.
			f.Decision = verdict.Wait.Because(verdict.BatchFull, "the agent stopped before the removal was attempted")
			deferred = append(deferred, f)
		case dataplane.Failed:
			f.Decision = verdict.Keep.Because(verdict.Unconfirmed, "not removed: "+outcome.Err.Error())
			toVerify = append(toVerify, f) // the removal may have taken effect, and Restore is idempotent
		}
	}

	s.verifyRemovals(sw, t, toVerify)
	return deferred, nil
}

// maxLiveStateAge is the age at which live query results are refreshed before a removal.
const maxLiveStateAge = time.Second

// confirmRemovals decides on each finding again, updates it, and returns the ones that are still stale. It uses the latest
// state of the pod cache, and repeats the live queries if their results are older than maxLiveStateAge.
func (s *Scrubber) confirmRemovals(ctx context.Context, sw *sweep, t *Target, toRemove []*Finding) []*Finding {
	if len(toRemove) == 0 {
		return nil
	}

	cachedPods, releases := s.snapshotTracker()
	sw.releases = releases
	liveStateAge := s.Now().Sub(sw.queriedAt)
	if liveStateAge > maxLiveStateAge {
		sw.refreshLiveState(ctx, cachedPods, s.Now())
	} else {
		// The cache may have learned of a new pod since the queries.
		sw.pods = append(sw.pods, cachedPods...)
	}

	var stillStale []*Finding
	for _, f := range toRemove {
		f.Decision, _ = sw.decideEntry(t, f.Entry)
		if f.Verdict == verdict.Remove {
			stillStale = append(stillStale, f)
		}
	}
	return stillStale
}

// snapshotTracker returns the current pods, and the releases by IP. They can differ from those at the start of the sweep.
func (s *Scrubber) snapshotTracker() ([]podip.Pod, map[netip.Addr][]*podip.Release) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.tracker.Pods(), groupByIP(s.tracker.Releases())
}

// verifyTimeout bounds the live queries that follow a removal.
const verifyTimeout = 3 * time.Second

// verifyRemovals repeats the live queries after a removal, and restores the entries that are no longer confirmed stale.
// A pod that acquired the IP during the removal may rely on the old entry.
//
// The attempted list includes failed removals, because a failed removal may still have taken effect. verifyRemovals
// updates the findings in place.
func (s *Scrubber) verifyRemovals(sw *sweep, t *Target, attempted []*Finding) {
	if len(attempted) == 0 {
		return
	}
	// Verification must complete even during shutdown.
	ctx, cancel := context.WithTimeout(context.Background(), deadline.Of(verifyTimeout))
	defer cancel()
	afterRemoval := s.repeatQueries(ctx, sw, t, attempted)

	var toRestore []*Finding
	var reverted []*Finding // excludes failed removals, which keep the message that describes their failure
	for _, f := range attempted {
		decision, _ := afterRemoval.decideEntry(t, f.Entry)
		if decision.Verdict == verdict.Remove {
			continue
		}
		toRestore = append(toRestore, f)
		if f.Removed {
			f.Decision = decision
			f.Removed = false
			reverted = append(reverted, f)
		}
	}
	if len(toRestore) == 0 {
		return
	}

	err := s.undoRemovals(context.WithoutCancel(ctx), t, toRestore) // verifyTimeout covers only the queries
	for _, f := range reverted {
		f.recordUndo(err)
	}
	if err != nil && !errors.Is(err, dataplane.ErrRecreated) {
		for _, f := range toRestore {
			s.reportRestore(Restoration{Target: t.Name, Entry: f.Entry, Pod: f.Pod, Err: err})
		}
	}
}

// repeatQueries runs the live queries for the findings' IPs again. It returns a new sweep that holds the results, and leaves
// sw unchanged.
func (s *Scrubber) repeatQueries(ctx context.Context, sw *sweep, t *Target, findings []*Finding) *sweep {
	queries := ipQueries{}
	for _, f := range findings {
		queries.add(t, f.Entry)
	}
	cachedPods, releases := s.snapshotTracker()
	repeated := &sweep{
		sources:         sw.sources,
		now:             sw.now,
		gracePeriod:     sw.gracePeriod,
		releases:        releases,
		due:             sw.due,
		interfaceOwners: sw.interfaceOwners,
	}
	repeated.liveState = repeated.fetchLiveState(ctx, queries, cachedPods)
	return repeated
}

// recordUndo updates the finding after an attempt to restore its entry. err is the result of the attempt.
func (f *Finding) recordUndo(err error) {
	switch {
	case err == nil:
		f.Message = "restored after removal: " + f.Message
	case errors.Is(err, dataplane.ErrRecreated):
		f.Removed = true // the table restores nothing, so the removal stands
		f.Message = fmt.Sprintf("no longer confirmed stale after removal: %s; %v", f.Message, err)
	default:
		f.Reason = verdict.Unconfirmed // makes the schedule sweep the IP again soon
		f.Message = fmt.Sprintf("no longer confirmed stale after removal: %s; the restore failed: %v", f.Message, err)
	}
}

// logRemovals logs each entry with the data needed to restore it. If there is a Recorder, it also verifies that the log was
// written. If it returns an error, the log may be incomplete and the entries must not be removed.
func (s *Scrubber) logRemovals(target string, toRemove []*Finding) error {
	checkWritten := func() error { return nil }
	if s.Recorder != nil {
		var err error
		checkWritten, err = s.Recorder()
		if err != nil {
			return err
		}
	}

	for _, f := range toRemove {
		s.Log.Info("removing",
			zap.String("target", target),
			zap.String("table", f.Table),
			zap.Stringer("ip", f.IP),
			zap.String("entry", f.Text),
			zap.String("reason", string(f.Reason)),
			zap.Stringer("pod", f.Pod),
			zap.String("uid", f.Pod.UID),
			zap.String("key", hex.EncodeToString(f.Key)),
			zap.String("value", hex.EncodeToString(f.Value)),
		)
	}
	return checkWritten()
}
