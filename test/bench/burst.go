package main

import (
	"context"
	"strings"
	"time"
)

const (
	// burstCheckpoint is the time after the last event at which the pending keys are first counted.
	burstCheckpoint = 10 * time.Second
	// auditDelay allows the API server to finish requests that their clients have abandoned. It logs them only then.
	auditDelay = 5 * time.Second
)

// burst is a scenario in which many clients must each update or remove their key in the same objects at about the same
// time.
type burst struct {
	client    string           // product name in the clients' User-Agent header
	histories []*objectHistory // of the objects that they write
	// trigger starts the writes, and returns the time of the last event that causes one.
	trigger func() (lastEvent time.Time, err error)
	// countPending returns the keys of one object that remain to be written, given its revisions since the trigger.
	countPending func([]revision) int
	// timeout limits the wait for pending keys after the last event. The wait always lasts until burstCheckpoint.
	timeout time.Duration
}

// burstResult is the outcome of a burst. Times are relative to the last event. If keys remain pending, they cover the
// whole measurement.
type burstResult struct {
	keysLeftAtCheckpoint int           // pending after burstCheckpoint
	keysLeft             int           // pending at the end
	timeToAll            time.Duration // until no keys were pending
	timeTo99Percent      time.Duration // until at most 1% were pending
	bytesWritten         int           // total size of all new revisions
	serverMemory         int64         // peak RSS of the API server in bytes; 0 if the platform does not report it
	// The following fields are the maximum for any one object.
	patches       int
	failedPatches int
	keyWrites     int // keys added, changed or removed
}

// measureBurst triggers the burst and waits until all keys have been written, or until it times out. It then computes
// the result from the recorded revisions and the audit log. A timeout is not an error; it shows up in keysLeft.
func (c *cluster) measureBurst(ctx context.Context, audit auditLog, b burst) (result burstResult, err error) {
	start := time.Now()
	// Poll the API server's current RSS, because the peak that the kernel reports would include the setup.
	pid := c.server.PID()
	stopTracking := trackMax(50*time.Millisecond, func() int64 {
		current, _ := readUsage(pid)
		return current.memory
	})
	defer func() { result.serverMemory = stopTracking() }()

	lastEvent, err := b.trigger()
	if err != nil {
		return result, err
	}
	if err := b.waitForWrites(ctx, start, lastEvent); err != nil {
		return result, err
	}
	end := time.Now()
	result = b.summarizeRevisions(start, lastEvent, end)

	if err := sleep(ctx, auditDelay); err != nil {
		return result, err
	}
	requests, err := audit.countRequests(b.client, start, end)
	if err != nil {
		return result, err
	}
	failures, err := audit.countMatching(b.client, start, end, (*auditEvent).failed)
	result.patches = maxStatusPatches(requests)
	result.failedPatches = maxStatusPatches(failures)
	return result, err
}

// countPendingAt returns how many keys were still unwritten at time t, summed over all objects. It ignores the
// revisions up to start, which is when the burst was triggered.
func (b burst) countPendingAt(start, t time.Time) int {
	pending := 0
	for _, history := range b.histories {
		pending += b.countPending(history.between(start, t))
	}
	return pending
}

// waitForWrites waits until the burst's keys are written. It waits at least burstCheckpoint, and then gives up once
// b.timeout has passed. Both durations count from lastEvent, the last event that makes a client write. waitForWrites
// fails only if ctx is done.
func (b burst) waitForWrites(ctx context.Context, start, lastEvent time.Time) error {
	checkpoint := lastEvent.Add(burstCheckpoint)
	if err := sleep(ctx, time.Until(checkpoint)); err != nil {
		return err
	}
	for b.countPendingAt(start, time.Now()) > 0 && time.Since(lastEvent) < b.timeout {
		if err := sleep(ctx, 100*time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}

// summarizeRevisions computes a result from the revisions that were observed between start and end. The times in the
// result count from lastEvent. That is the last event that makes a client write, such as the last SIGTERM. The caller
// must fill in the patch counts and the server's memory.
func (b burst) summarizeRevisions(start, lastEvent, end time.Time) burstResult {
	result := burstResult{
		keysLeftAtCheckpoint: b.countPendingAt(start, lastEvent.Add(burstCheckpoint)),
		keysLeft:             b.countPendingAt(start, end),
		// Both times start at the full duration, and drop to the time of the first revision that meets their threshold.
		timeToAll:       end.Sub(lastEvent),
		timeTo99Percent: end.Sub(lastEvent),
	}
	initiallyPending := b.countPendingAt(start, start)
	onePercent := initiallyPending / 100

	for _, history := range b.histories {
		keyWrites := 0
		for _, rev := range history.between(start, end) {
			keyWrites += rev.added + rev.changed + rev.removed
			result.bytesWritten += rev.size

			pending := b.countPendingAt(start, rev.observedAt)
			elapsed := max(0, rev.observedAt.Sub(lastEvent))
			if pending == 0 {
				result.timeToAll = min(result.timeToAll, elapsed)
			}
			if pending <= onePercent {
				result.timeTo99Percent = min(result.timeTo99Percent, elapsed)
			}
		}
		result.keyWrites = max(result.keyWrites, keyWrites)
	}
	return result
}

// maxStatusPatches returns the highest number of status patches for any one resource type. A burst writes only one
// object of each type, so this is also the highest number for any one object.
func maxStatusPatches(counts requestCounts) (highest int) {
	for class, n := range counts {
		if strings.HasPrefix(class, "PATCH ") && strings.HasSuffix(class, "/status") {
			highest = max(highest, n)
		}
	}
	return highest
}
