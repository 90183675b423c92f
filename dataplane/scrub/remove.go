package scrub

import (
	"context"
	"encoding/hex"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"strings"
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
			f.Decision = verdict.Keep.Because(verdict.Unconfirmed,
				"not removed, because it cannot be logged: "+err.Error())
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
	defer signal(s.unsaved)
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
		switch f := toRemove[i]; outcome.Result {
		case dataplane.Removed:
			f.Removed = true
			removed = append(removed, f)
		case dataplane.NotFound:
			f.Message += "; already removed by another process"
		case dataplane.Conflict:
			f.Decision = verdict.Wait.Because(verdict.Modified, "the entry was modified concurrently and was kept")
			if outcome.Err != nil {
				f.Message = outcome.Err.Error()
				s.Log.Error("a newer entry was lost", zap.String("target", t.Name), zap.Error(outcome.Err))
			}
		case dataplane.Deferred:
			f.Decision = verdict.Wait.Because(verdict.BatchFull,
				"the agent stopped before the removal was attempted")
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
	after.liveState = after.fetchLiveState(ctx, queries, cachedPods)
	var restored, toRestore []*Finding
	for _, f := range removed {
		d, _ := after.decideEntry(t, f.Entry)
		switch {
		case d.Verdict == verdict.Remove:
		case !f.Removed: // keep the message of the failed removal
			toRestore = append(toRestore, f)
		default:
			f.Decision, f.Removed = d.Verdict.Because(d.Reason, "restored because right after its removal "+d.Message), false
			restored, toRestore = append(restored, f), append(toRestore, f)
		}
	}
	if len(toRestore) == 0 {
		return
	}
	switch err := s.undoRemovals(context.WithoutCancel(ctx), t, toRestore); { // verifyTimeout covers only the queries
	case errors.Is(err, dataplane.ErrRecreated):
		for _, f := range restored {
			f.Removed = true
			f.Message = "removed, though" + strings.TrimPrefix(f.Message, "restored because") + "; " + err.Error()
		}
	case err != nil:
		for _, f := range restored { // Unconfirmed triggers a retry
			f.Reason, f.Message = verdict.Unconfirmed, f.Message+", but the restore failed: "+err.Error()
		}
		for _, f := range toRestore {
			s.reportRestore(Restoration{Target: t.Name, Entry: f.Entry, Pod: f.Pod, Err: err})
		}
	}
}

// logRemovals logs each entry before its removal, with the data needed to restore it.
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
