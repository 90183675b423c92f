package scrub

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
)

// The tests of the schedule give all times as offsets from testutil.Epoch.

// noBatchLimit is a limit on the IPs per sweep that no test reaches.
const noBatchLimit = 99

// newRelease returns a release at the given offset from testutil.Epoch.
func newRelease(ip string, reason verdict.Reason, since time.Duration) *podip.Release {
	return &podip.Release{
		Pod:       podip.PodRef{Namespace: "ns", Name: "pod-" + ip, UID: "uid-" + ip},
		IP:        testutil.IP(ip),
		Reason:    reason,
		Since:     testutil.Epoch.Add(since),
		NotBefore: testutil.Epoch.Add(since),
	}
}

// expectNextSweep checks when the next sweep is due. desc describes the situation in the failure message.
func expectNextSweep(t *testing.T, sched *schedule, desc string, want time.Duration) {
	t.Helper()
	at, ok := sched.next()
	if !ok {
		t.Errorf("%s: no sweep is scheduled, want one at %s", desc, want)
	} else if got := at.Sub(testutil.Epoch); got != want {
		t.Errorf("%s: next sweep is at %s, want %s", desc, got, want)
	}
}

// expectNoSweep checks that no sweep is scheduled.
func expectNoSweep(t *testing.T, sched *schedule) {
	t.Helper()
	if at, ok := sched.next(); ok {
		t.Errorf("next sweep is at %s, want none", at.Sub(testutil.Epoch))
	}
}

// expectDueIPs checks which IPs a sweep at the given time would cover, if it can take at most limit. want must be sorted.
func expectDueIPs(t *testing.T, sched *schedule, releases []*podip.Release, now time.Duration, limit int, want ...string) {
	t.Helper()
	var got []string
	for ip := range sched.dueIPs(releases, testutil.Epoch.Add(now), limit) {
		got = append(got, ip.String())
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("got due IPs %v at %s with limit %d, want %v", got, now, limit, want)
	}
}

// finishSweep reschedules r after a sweep that had the given result. It returns true if r needs no further sweeps.
func finishSweep(sched *schedule, r *podip.Release, result sweepResult, now time.Duration) (done bool) {
	return sched.reschedule(r, result, r.ReadyAt(gracePeriod), testutil.Epoch.Add(now), gracePeriod)
}

// TestScheduleFirstSweep verifies when a released IP is first swept: after the grace period, not before the pod's containers
// must have stopped, and immediately for a lost sandbox. It also verifies that update drops releases that are no longer
// listed.
func TestScheduleFirstSweep(t *testing.T) {
	sched := newSchedule()
	expectNoSweep(t, sched)

	// The IPs are released at 0s, 5s and 7s, and the grace period is 10s. The containers of the deleted pod may run for a
	// minute.
	deleted := newRelease("10.0.0.1", verdict.PodNotFound, 0)
	deleted.NotBefore = testutil.Epoch.Add(time.Minute)
	released := newRelease("10.0.0.2", verdict.IPReleased, 5*time.Second)
	sandboxLost := newRelease("10.0.0.3", verdict.SandboxLost, 7*time.Second)

	sched.update([]*podip.Release{deleted}, gracePeriod)
	expectNextSweep(t, sched, "NotBefore", time.Minute)
	sched.update([]*podip.Release{deleted, released}, gracePeriod)
	expectNextSweep(t, sched, "grace period", 15*time.Second)
	sched.update([]*podip.Release{deleted, released, sandboxLost}, gracePeriod)

	all := []*podip.Release{deleted, released, sandboxLost}
	expectDueIPs(t, sched, all, 15*time.Second-time.Nanosecond, noBatchLimit)
	expectDueIPs(t, sched, all, 17*time.Second, noBatchLimit, "10.0.0.2", "10.0.0.3")

	// Releases that are no longer listed are no longer due.
	sched.update([]*podip.Release{deleted}, gracePeriod)
	expectNextSweep(t, sched, "other releases completed", time.Minute)
	expectDueIPs(t, sched, all, time.Hour, noBatchLimit, "10.0.0.1")

	// A release can be dropped and added again.
	sched.update(nil, gracePeriod)
	sched.update([]*podip.Release{deleted}, gracePeriod)
	if len(sched.entries) != 1 {
		t.Errorf("got %d entries, want 1", len(sched.entries))
	}
	expectNextSweep(t, sched, "release added again", time.Minute)
}

// TestScheduleCooldown verifies the minimum delay between two sweeps. It is proportional to the duration of the last sweep,
// within bounds, and is longer if that sweep could not cover all IPs that were due.
func TestScheduleCooldown(t *testing.T) {
	const sweepEnd = time.Hour // long after the grace period of a release at testutil.Epoch

	for _, test := range []struct {
		name         string
		limit        int
		wantCooldown time.Duration
	}{
		{name: "batch is full", limit: 2, wantCooldown: pollInterval},
		{name: "all due IPs fit", limit: 3, wantCooldown: minCooldown},
	} {
		t.Run(test.name, func(t *testing.T) {
			// Three IPs are due, one of which was released twice. The fourth is not due yet.
			due := []*podip.Release{
				newRelease("10.0.0.1", verdict.IPReleased, 0),
				newRelease("10.0.0.2", verdict.IPReleased, 0),
				newRelease("10.0.0.2", verdict.PodNotFound, 0),
				newRelease("10.0.0.3", verdict.IPReleased, 0),
			}
			sched := newSchedule()
			sched.update(append(due, newRelease("10.0.0.4", verdict.IPReleased, sweepEnd)), gracePeriod)
			runInstantSweep := func(limit int) {
				sched.dueIPs(due, testutil.Epoch.Add(gracePeriod), limit)
				sched.startCooldown(testutil.Epoch.Add(sweepEnd), 0)
			}

			runInstantSweep(test.limit)
			expectNextSweep(t, sched, "first sweep", sweepEnd+test.wantCooldown)
			runInstantSweep(3) // has room for all due IPs
			expectNextSweep(t, sched, "backlog drained", sweepEnd+minCooldown)
		})
	}

	// The cooldown is four times the duration of the sweep, but at least 50ms and at most one minute.
	for _, test := range []struct {
		name          string
		sweepDuration time.Duration
		wantCooldown  time.Duration
	}{
		{
			name:          "clock stepped back",
			sweepDuration: -time.Second,
			wantCooldown:  minCooldown,
		},
		{
			name:          "instant sweep",
			sweepDuration: 0,
			wantCooldown:  minCooldown,
		},
		{
			name:          "just below the minimum",
			sweepDuration: 12 * time.Millisecond,
			wantCooldown:  minCooldown,
		},
		{
			name:          "just above the minimum",
			sweepDuration: 13 * time.Millisecond,
			wantCooldown:  52 * time.Millisecond,
		},
		{
			name:          "just below the maximum",
			sweepDuration: 15*time.Second - time.Nanosecond,
			wantCooldown:  time.Minute - 4*time.Nanosecond,
		},
		{
			name:          "above the maximum",
			sweepDuration: time.Hour,
			wantCooldown:  maxCooldown,
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			sched := newSchedule()
			sched.startCooldown(testutil.Epoch.Add(sweepEnd), test.sweepDuration)
			expectNoSweep(t, sched)

			overdue := newRelease("10.0.0.1", verdict.IPReleased, 0)
			sched.update([]*podip.Release{overdue}, gracePeriod)
			expectNextSweep(t, sched, "overdue", sweepEnd+test.wantCooldown)

			later := newRelease("10.0.0.2", verdict.IPReleased, 2*time.Hour)
			sched.update([]*podip.Release{later}, gracePeriod)
			expectNextSweep(t, sched, "due after the cooldown", 2*time.Hour+gracePeriod)
		})
	}
}

// TestScheduleOldestFirst verifies that a batch takes the most overdue IPs, and counts each IP once.
func TestScheduleOldestFirst(t *testing.T) {
	sched := newSchedule()

	// Five IPs are released one second apart.
	var releases []*podip.Release
	for i := range 5 {
		releases = append(releases, newRelease(fmt.Sprint("10.0.0.", i+1), verdict.IPReleased, time.Duration(i)*time.Second))
	}
	secondRelease := newRelease("10.0.0.2", verdict.PodNotFound, 9*time.Second) // of an IP that is already listed
	releases = append(releases, secondRelease)
	sched.update(releases, gracePeriod)

	// At 30s, all are due, and a batch of two takes the two oldest.
	expectDueIPs(t, sched, releases, 30*time.Second, 2, "10.0.0.1", "10.0.0.2")

	// Rescheduled releases move to the back of the queue. At 40s, check batches with a limit of three, without a limit, and
	// with a limit of zero.
	finishSweep(sched, releases[0], sweepResult{failed: true}, 30*time.Second)
	finishSweep(sched, releases[1], sweepResult{waiting: true}, 30*time.Second)
	finishSweep(sched, secondRelease, sweepResult{waiting: true}, 30*time.Second)
	expectDueIPs(t, sched, releases, 40*time.Second, 3, "10.0.0.3", "10.0.0.4", "10.0.0.5")
	expectDueIPs(t, sched, releases, 40*time.Second, noBatchLimit, "10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4", "10.0.0.5")
	expectDueIPs(t, sched, releases, 40*time.Second, 0) // none
}

// TestScheduleReschedule verifies how the result of a sweep determines when an IP is swept next, or that it is finished.
func TestScheduleReschedule(t *testing.T) {
	const sweepTime = 20 * time.Second // after the grace period
	for _, test := range []struct {
		name      string
		reason    verdict.Reason
		result    sweepResult
		wantDone  bool
		wantDelay time.Duration // until the next sweep, unless wantDone is true
	}{
		{
			name:     "nothing found",
			reason:   verdict.IPReleased,
			result:   sweepResult{},
			wantDone: true,
		},
		{
			name:      "nothing found, sandbox lost",
			reason:    verdict.SandboxLost,
			result:    sweepResult{},
			wantDelay: recheckInterval,
		},
		{
			name:      "failed",
			reason:    verdict.IPReleased,
			result:    sweepResult{failed: true},
			wantDelay: retryInterval,
		},
		{
			name:      "partly failed",
			reason:    verdict.IPReleased,
			result:    sweepResult{failed: true, removed: true, kept: true, waiting: true},
			wantDelay: retryInterval,
		},
		{
			name:      "removed",
			reason:    verdict.IPReleased,
			result:    sweepResult{removed: true},
			wantDelay: gracePeriod,
		},
		{
			name:      "partly removed",
			reason:    verdict.PodNotFound,
			result:    sweepResult{removed: true, kept: true, waiting: true},
			wantDelay: gracePeriod,
		},
		{
			name:      "removed, sandbox lost",
			reason:    verdict.SandboxLost,
			result:    sweepResult{removed: true},
			wantDelay: gracePeriod,
		},
		{
			name:      "waiting",
			reason:    verdict.IPReleased,
			result:    sweepResult{waiting: true},
			wantDelay: pollInterval,
		},
		{
			name:      "partly waiting",
			reason:    verdict.IPReleased,
			result:    sweepResult{waiting: true, kept: true},
			wantDelay: pollInterval,
		},
		{
			name:      "kept",
			reason:    verdict.IPReleased,
			result:    sweepResult{kept: true},
			wantDelay: recheckInterval,
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			sched := newSchedule()
			r := newRelease("10.0.0.1", test.reason, 0)

			// The release is ignored until it is added to the schedule.
			if finishSweep(sched, r, test.result, sweepTime) {
				t.Error("completed an unscheduled release")
			}

			sched.update([]*podip.Release{r}, gracePeriod)
			done := finishSweep(sched, r, test.result, sweepTime)
			if done != test.wantDone {
				t.Errorf("reschedule() = %v, want %v", done, test.wantDone)
			}
			if !done {
				expectNextSweep(t, sched, "after the sweep", sweepTime+test.wantDelay)
			}
		})
	}

	// If a sweep runs too early to remove entries, the next sweep runs as soon as removal is allowed.
	t.Run("containers may still run", func(t *testing.T) {
		for _, result := range []sweepResult{{}, {waiting: true}, {kept: true}} {
			for _, reason := range []verdict.Reason{verdict.IPReleased, verdict.SandboxLost} {
				sched := newSchedule()
				r := newRelease("10.0.0.1", reason, 0)
				r.NotBefore = testutil.Epoch.Add(time.Minute)
				sched.update([]*podip.Release{r}, gracePeriod)
				if finishSweep(sched, r, result, time.Minute-time.Nanosecond) {
					t.Error("release completed before it was ready")
				}
				expectNextSweep(t, sched, fmt.Sprintf("%s %+v before ready time", reason, result), time.Minute)
			}
		}
	})
}

// TestScheduleKeptBackoff verifies that kept entries are rechecked with exponential backoff.
func TestScheduleKeptBackoff(t *testing.T) {
	sched := newSchedule()
	r := newRelease("10.0.0.1", verdict.IPReleased, 0)
	sched.update([]*podip.Release{r}, gracePeriod)

	now := time.Hour
	for _, minutes := range []int{5, 10, 20, 40, 60, 60} {
		wantDelay := time.Duration(minutes) * time.Minute
		if finishSweep(sched, r, sweepResult{kept: true}, now) {
			t.Error("release completed unexpectedly")
		}
		expectNextSweep(t, sched, "kept", now+wantDelay)
		now += wantDelay
	}
}

// TestScheduleFailureBackoff verifies that the backoff doubles up to five minutes and resets on success.
func TestScheduleFailureBackoff(t *testing.T) {
	sched := newSchedule()
	r := newRelease("10.0.0.1", verdict.IPReleased, 0)
	sched.update([]*podip.Release{r}, gracePeriod)

	now := time.Minute
	for _, seconds := range []int{2, 4, 8, 16, 32, 64, 128, 256, 300, 300} {
		wantDelay := time.Duration(seconds) * time.Second
		if finishSweep(sched, r, sweepResult{failed: true}, now) {
			t.Error("release completed unexpectedly")
		}
		expectNextSweep(t, sched, "failed", now+wantDelay)
		now += wantDelay
	}

	// A sweep that does not fail resets the backoff.
	finishSweep(sched, r, sweepResult{kept: true}, now)
	finishSweep(sched, r, sweepResult{failed: true}, now)
	expectNextSweep(t, sched, "failed after a success", now+retryInterval)
}
