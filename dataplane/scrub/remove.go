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
	"github.com/unstale/unstale/status/verdict"
)

// removeStale removes the entries whose verdict is Remove and updates findings in place. It returns an error if
// tombstones could not be saved.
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
	for len(toRemove) > 0 {
		deferred, err := s.removeBatch(ctx, sw, t, toRemove)
		if err != nil || ctx.Err() != nil {
			return err
		}
		toRemove = s.confirmRemovals(ctx, sw, t, deferred)
	}
	return nil
}

// removeEntries removes entries, with tombstones if the target needs them. It ignores cancellation so that every outcome
// is known.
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

// undoRemovals restores entries that removeEntries has just removed.
func (s *Scrubber) undoRemovals(ctx context.Context, t *Target, findings []*Finding) error {
	if !t.needsTombstones() {
		return t.Table.Restore(ctx, findingEntries(findings))
	}
	defer notify(s.saveNeeded)
	var ids []string
	for _, f := range findings {
		ids = append(ids, tombstoneID(f.Table, f.Text))
	}
	return errors.Join(slices.Collect(maps.Values(s.tombstones.restore(ctx, ids)))...)
}

func findingEntries(findings []*Finding) []dataplane.Entry {
	entries := make([]dataplane.Entry, len(findings))
	for i, f := range findings {
		entries[i] = f.Entry
	}
	return entries
}

// removeBatch removes entries and verifies the removals. It returns the findings that the table deferred.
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
	var removed []*Finding // includes failed removals
	for i, outcome := range outcomes {
		f := toRemove[i]
		switch outcome.Result {
		case dataplane.Removed:
			f.Removed = true
			removed = append(removed, f)
		case dataplane.NotFound:
			f.Message += "; already removed by another process"
		case dataplane.Conflict:
			f.Decision = verdict.Wait.Because(verdict.Modified, "the entry was modified concurrently and was kept")
			if outcome.Err != nil {
				f.Message = outcome.Err.Error()
				s.Log.Error("failed to restore an entry that was updated during its removal", zap.String("target", t.Name), zap.Error(outcome.Err))
			}
		case dataplane.Deferred:
			// The caller retries deferred entries and overwrites this decision, unless the agent stops first.
			f.Decision = verdict.Wait.Because(verdict.BatchFull, "the agent stopped before the removal was attempted")
			deferred = append(deferred, f)
		case dataplane.Failed:
			f.Decision = verdict.Keep.Because(verdict.Unconfirmed, "not removed: "+outcome.Err.Error())
			removed = append(removed, f) // it may have taken effect, and Restore is idempotent
		}
	}
	s.verifyRemovals(sw, t, removed)
	return deferred, nil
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
		return f.Verdict != verdict.Remove
	})
}

// snapshotTracker returns the current pods, and the releases by IP. They can differ from those at the start of the sweep.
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
	after := sweep{
		sources:         sw.sources,
		now:             sw.now,
		gracePeriod:     sw.gracePeriod,
		releases:        releases,
		due:             sw.due,
		interfaceOwners: sw.interfaceOwners,
	}
	after.liveState = after.fetchLiveState(ctx, queries, cachedPods)
	var restored, toRestore []*Finding // toRestore also includes failed removals
	for _, f := range removed {
		d, _ := after.decideEntry(t, f.Entry)
		switch {
		case d.Verdict == verdict.Remove: // still stale
		case !f.Removed: // keep the message of the failed removal
			toRestore = append(toRestore, f)
		default:
			f.Decision = d
			f.Removed = false
			restored = append(restored, f)
			toRestore = append(toRestore, f)
		}
	}
	if len(toRestore) == 0 {
		return
	}
	err := s.undoRemovals(context.WithoutCancel(ctx), t, toRestore) // verifyTimeout covers only the queries
	recreated := errors.Is(err, dataplane.ErrRecreated)
	for _, f := range restored {
		switch {
		case err == nil:
			f.Message = "restored after removal: " + f.Message
		case recreated:
			f.Removed = true
			f.Message = fmt.Sprintf("no longer confirmed stale after removal: %s; %v", f.Message, err)
		default:
			f.Reason = verdict.Unconfirmed // triggers a retry
			f.Message = fmt.Sprintf("no longer confirmed stale after removal: %s; the restore failed: %v", f.Message, err)
		}
	}
	if err != nil && !recreated {
		for _, f := range toRestore {
			s.reportRestore(Restoration{Target: t.Name, Entry: f.Entry, Pod: f.Pod, Err: err})
		}
	}
}

// logRemovals logs each entry with the data needed to restore it. If it returns an error, the log may be incomplete and the
// entries must not be removed.
func (s *Scrubber) logRemovals(target string, toRemove []*Finding) error {
	checkWritten := func() error { return nil }
	if s.Recorder != nil {
		var err error
		if checkWritten, err = s.Recorder(); err != nil {
			return err
		}
	}
	for _, f := range toRemove {
		s.Log.Info("removing", zap.String("target", target), zap.String("table", f.Table),
			zap.Stringer("ip", f.IP), zap.String("entry", f.Text),
			zap.String("reason", string(f.Reason)), zap.Stringer("pod", f.Pod), zap.String("uid", f.Pod.UID),
			zap.String("key", hex.EncodeToString(f.Key)), zap.String("value", hex.EncodeToString(f.Value)))
	}
	return checkWritten()
}
