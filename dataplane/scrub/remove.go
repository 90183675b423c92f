package scrub

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/writer"
	"github.com/unstale/unstale/internal/deadline"
)

// removeStale removes the entries whose verdict is Remove, and updates findings in place.
func (s *Scrubber) removeStale(ctx context.Context, sw *sweep, t *Target, findings []Finding) {
	var toRemove []*Finding
	for i := range findings {
		if findings[i].Verdict == verdict.Remove {
			toRemove = append(toRemove, &findings[i])
		}
	}
	toRemove = s.confirmRemovals(ctx, sw, t, toRemove)
	if len(toRemove) == 0 {
		return
	}

	LogRemovals(s.Log, t.Name, toRemove)

	// A slow table may defer some entries. Their IPs may be reused in the meantime, so confirm them again before each retry.
	for len(toRemove) > 0 {
		deferred := s.removeBatch(ctx, sw, t, toRemove)
		if ctx.Err() != nil {
			return
		}
		toRemove = s.confirmRemovals(ctx, sw, t, deferred)
	}
}

func findingEntries(findings []*Finding) []dataplane.Entry {
	entries := make([]dataplane.Entry, len(findings))
	for i, f := range findings {
		entries[i] = f.Entry
	}
	return entries
}

// removeBatch makes one attempt to remove the entries, records the outcomes in the findings, and verifies the removals. It
// returns the findings that the table did not get to in time.
func (s *Scrubber) removeBatch(ctx context.Context, sw *sweep, t *Target, toRemove []*Finding) (deferred []*Finding) {
	// Cancellation is ignored, so that every outcome is known.
	var outcomes []dataplane.Outcome
	var err error
	if t.needsRestorer() {
		removals := make([]writer.Removal, len(toRemove))
		for i, f := range toRemove {
			removals[i] = writer.Removal{Target: t.Name, Entry: f.Entry, Pod: f.Pod, Releases: sw.releases[f.IP]}
		}
		outcomes, err = s.Restorer.Remove(ctx, removals)
	} else {
		outcomes = t.Table.Remove(context.WithoutCancel(ctx), findingEntries(toRemove))
	}
	if err != nil {
		for _, f := range toRemove {
			f.Decision = verdict.Keep.Because(verdict.Unconfirmed, "not removed: "+err.Error())
		}
		return nil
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
			f.Decision = verdict.Keep.Because(verdict.Unconfirmed, "the agent stopped before the removal was attempted")
			deferred = append(deferred, f)
		case dataplane.Failed:
			f.Decision = verdict.Keep.Because(verdict.Unconfirmed, "not removed: "+outcome.Err.Error())
			toVerify = append(toVerify, f) // the removal may have taken effect, and Restore is idempotent
		}
	}

	s.verifyRemovals(sw, t, toVerify)
	return deferred
}

// maxLiveStateAge is the age at which live query results are refreshed before a removal.
const maxLiveStateAge = time.Second

// confirmRemovals decides on each finding again with the latest state, and returns the ones that are still stale.
func (s *Scrubber) confirmRemovals(ctx context.Context, sw *sweep, t *Target, toRemove []*Finding) []*Finding {
	if len(toRemove) == 0 {
		return nil
	}

	cachedPods, releases := s.snapshotTracker()
	sw.releases = releases
	if s.Now().Sub(sw.queriedAt) > maxLiveStateAge {
		sw.refreshLiveState(ctx, cachedPods, s.Now())
	} else {
		// The cache may have learned of a new pod since the queries.
		sw.pods = append(sw.pods, cachedPods...)
	}

	sw.confirmedAt = s.Now()
	var stillStale []*Finding
	for _, f := range toRemove {
		f.Decision, _ = sw.decideEntry(t, f.Entry)
		if f.Verdict == verdict.Remove {
			stillStale = append(stillStale, f)
		}
	}
	return stillStale
}

func (s *Scrubber) snapshotTracker() ([]podip.Pod, map[netip.Addr][]*podip.Release) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.tracker.Pods(), groupByIP(s.tracker.Releases())
}

// verifyTimeout bounds the live queries that follow a removal.
const verifyTimeout = 3 * time.Second

// verifyRemovals repeats the live queries after a removal, and restores the entries that are no longer confirmed stale.
// A pod that acquired the IP during the removal may rely on the old entry.
func (s *Scrubber) verifyRemovals(sw *sweep, t *Target, attempted []*Finding) {
	if len(attempted) == 0 {
		return
	}
	// Verification must complete even during shutdown.
	ctx, cancel := context.WithTimeout(context.Background(), deadline.Of(verifyTimeout))
	defer cancel()

	cachedPods, releases := s.snapshotTracker()
	afterRemoval := *sw
	afterRemoval.releases, afterRemoval.candidates = releases, nil
	for _, f := range attempted {
		afterRemoval.candidates = append(afterRemoval.candidates, candidate{t, &f.Entry})
	}
	afterRemoval.refreshLiveState(ctx, cachedPods, s.Now())

	var stillStale, toRestore []*Finding
	var reverted []*Finding // excludes failed removals, which keep the message that describes their failure
	for _, f := range attempted {
		decision, _ := afterRemoval.decideEntry(t, f.Entry)
		if decision.Verdict == verdict.Remove {
			stillStale = append(stillStale, f)
			continue
		}
		toRestore = append(toRestore, f)
		if f.Removed {
			f.Decision = decision
			f.Removed = false
			reverted = append(reverted, f)
		}
	}
	s.noteRemovals(t, stillStale, &afterRemoval.liveState)
	if len(toRestore) == 0 {
		return
	}

	restore := t.Table.Restore
	if t.needsRestorer() {
		restore = s.Restorer.Undo
	}
	err := restore(context.WithoutCancel(ctx), findingEntries(toRestore)) // verifyTimeout covers only the queries
	for _, f := range reverted {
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
	if err != nil && !errors.Is(err, dataplane.ErrRecreated) {
		for _, f := range toRestore {
			s.reportRestore(writer.Restoration{Target: t.Name, Entry: f.Entry, Pod: f.Pod, Err: err})
		}
	}
}

// LogRemovals logs each entry with the data needed to restore it. Call it before the entries are removed.
func LogRemovals(log *zap.Logger, target string, toRemove []*Finding) {
	for _, f := range toRemove {
		log.Info("removing",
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
}
