package scrub

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/verdict"
)

const gracePeriod = 10 * time.Second

// newRelease returns a release of 10.0.0.n.
func newRelease(n int, reason verdict.Reason, since time.Duration) *podip.Release {
	return &podip.Release{
		Pod:     podip.PodRef{Namespace: "ns", Name: fmt.Sprint("p", n), UID: fmt.Sprint("P", n)},
		IP:      netip.AddrFrom4([4]byte{10, 0, 0, byte(n)}),
		Primary: true,
		Reason:  reason, Since: testutil.Epoch.Add(since), NotBefore: testutil.Epoch.Add(since),
	}
}

// checkNext checks the next sweep time, relative to testutil.Epoch. -1 means that none is scheduled.
func checkNext(t *testing.T, sched *schedule, desc string, want time.Duration) {
	t.Helper()
	at, ok := sched.next()
	if !ok {
		at = testutil.Epoch.Add(-1)
	}
	if at.Sub(testutil.Epoch) != want {
		t.Errorf("%s: next sweep is at %s, want %s", desc, at.Sub(testutil.Epoch), want)
	}
}

// dueAt formats the sorted IPs that are due at the given offset from testutil.Epoch.
func dueAt(sched *schedule, releases []*podip.Release, after time.Duration, limit int) string {
	var due []string
	for ip := range sched.dueIPs(releases, testutil.Epoch.Add(after), limit) {
		due = append(due, ip.String())
	}
	slices.Sort(due)
	return fmt.Sprint(due)
}

func TestScheduleFirstSweep(t *testing.T) {
	sched := newSchedule()
	checkNext(t, sched, "nothing released", -1)
	deleted := newRelease(1, verdict.PodNotFound, 0)
	deleted.NotBefore = testutil.Epoch.Add(time.Minute)
	released, sandbox := newRelease(2, verdict.IPReleased, 5*time.Second), newRelease(3, verdict.SandboxLost, 7*time.Second)

	sched.update([]*podip.Release{deleted}, gracePeriod)
	checkNext(t, sched, "NotBefore", time.Minute)
	sched.update([]*podip.Release{deleted, released}, gracePeriod)
	checkNext(t, sched, "grace period", 15*time.Second)
	sched.update([]*podip.Release{deleted, released, sandbox}, gracePeriod)
	checkNext(t, sched, "sandbox loss is due immediately", 7*time.Second)
	all := []*podip.Release{deleted, released, sandbox}
	if got, want := dueAt(sched, all, 15*time.Second-1, 9), "[10.0.0.3]"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if got, want := dueAt(sched, all, 15*time.Second, 9), "[10.0.0.2 10.0.0.3]"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	sched.update([]*podip.Release{deleted}, gracePeriod)
	checkNext(t, sched, "other releases completed", time.Minute)
	if got := dueAt(sched, all, time.Hour, 9); got != "[10.0.0.1]" {
		t.Errorf("got due IPs %s, want only the scheduled IP", got)
	}
	sched.update(nil, gracePeriod)
	sched.update([]*podip.Release{deleted}, gracePeriod)
	if len(sched.entries) != 1 {
		t.Errorf("got %d entries, want 1", len(sched.entries))
	}
	checkNext(t, sched, "release added again", time.Minute)
}

// TestScheduleCooldown verifies that the cooldown scales with sweep duration, within bounds, and is longer after a full
// batch.
func TestScheduleCooldown(t *testing.T) {
	for limit, want := range map[int]time.Duration{2: pollInterval, 3: minCooldown} {
		sched := newSchedule()
		all := []*podip.Release{newRelease(1, verdict.IPReleased, 0), newRelease(2, verdict.IPReleased, 0),
			newRelease(2, verdict.PodNotFound, 0),
			newRelease(3, verdict.IPReleased, 0)}
		sched.update(append(all, newRelease(4, verdict.IPReleased, time.Hour)), gracePeriod)
		sched.dueIPs(all, testutil.Epoch.Add(gracePeriod), limit)
		sched.startCooldown(testutil.Epoch.Add(time.Hour), 0)
		checkNext(t, sched, fmt.Sprint("batch limit ", limit), time.Hour+want)
		sched.dueIPs(all, testutil.Epoch.Add(gracePeriod), 3)
		sched.startCooldown(testutil.Epoch.Add(time.Hour), 0)
		checkNext(t, sched, "backlog drained", time.Hour+minCooldown)
	}
	for took, want := range map[time.Duration]time.Duration{
		-time.Second: minCooldown, 0: minCooldown, 12 * time.Millisecond: minCooldown,
		13 * time.Millisecond: 52 * time.Millisecond,
		15*time.Second - 1:    time.Minute - 4, time.Hour: maxCooldown,
	} {
		sched := newSchedule()
		sched.startCooldown(testutil.Epoch.Add(time.Hour), took)
		checkNext(t, sched, "idle", -1)
		r := newRelease(1, verdict.IPReleased, 0)
		sched.update([]*podip.Release{r}, gracePeriod)
		checkNext(t, sched, fmt.Sprint("overdue, sweep took ", took), time.Hour+want)
		later := newRelease(2, verdict.IPReleased, 2*time.Hour)
		sched.update([]*podip.Release{later}, gracePeriod)
		checkNext(t, sched, "due after the cooldown", 2*time.Hour+gracePeriod)
	}
}

// TestScheduleMakeAllDue verifies that makeAllDue overrides the grace period and resets the backoff.
func TestScheduleMakeAllDue(t *testing.T) {
	sched := newSchedule()
	r := newRelease(1, verdict.IPReleased, 0)
	sched.update([]*podip.Release{r}, gracePeriod)
	for range 3 {
		sched.reschedule(r, sweepResult{failed: true}, r.ReadyAt(gracePeriod), testutil.Epoch, gracePeriod)
	}
	checkNext(t, sched, "after three failures", 8*time.Second)
	sched.makeAllDue(testutil.Epoch.Add(3 * time.Second))
	checkNext(t, sched, "after makeAllDue", 3*time.Second)
	sched.reschedule(r, sweepResult{failed: true}, r.ReadyAt(gracePeriod), testutil.Epoch, gracePeriod)
	checkNext(t, sched, "backoff reset", initialBackoff)
}

// TestScheduleOldestFirst verifies that a batch takes the most overdue IPs, and counts each IP once.
func TestScheduleOldestFirst(t *testing.T) {
	sched := newSchedule()
	var releases []*podip.Release
	for i := range 5 {
		releases = append(releases, newRelease(i+1, verdict.IPReleased, time.Duration(i)*time.Second))
	}
	twin := newRelease(2, verdict.PodNotFound, 9*time.Second)
	releases = append(releases, twin)
	sched.update(releases, gracePeriod)
	if got, want := dueAt(sched, releases, 30*time.Second, 2), "[10.0.0.1 10.0.0.2]"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	// Rescheduled releases move to the back of the queue.
	sched.reschedule(releases[0], sweepResult{failed: true}, releases[0].ReadyAt(gracePeriod),
		testutil.Epoch.Add(30*time.Second), gracePeriod)
	sched.reschedule(releases[1], sweepResult{waiting: true}, releases[1].ReadyAt(gracePeriod),
		testutil.Epoch.Add(30*time.Second), gracePeriod)
	sched.reschedule(twin, sweepResult{waiting: true}, twin.ReadyAt(gracePeriod), testutil.Epoch.Add(30*time.Second), gracePeriod)
	if got := dueAt(sched, releases, 40*time.Second, 3); got != "[10.0.0.3 10.0.0.4 10.0.0.5]" {
		t.Errorf("got due IPs %s, want only IPs that were not rescheduled", got)
	}
	if got, want := dueAt(sched, releases, 40*time.Second, 99), "[10.0.0.1 10.0.0.2 10.0.0.3 10.0.0.4 10.0.0.5]"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if got, want := dueAt(sched, releases, 40*time.Second, 0), "[]"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestScheduleReschedule(t *testing.T) {
	at := 20 * time.Second // sweep time, after the grace period
	for _, test := range []struct {
		name   string
		reason verdict.Reason
		result sweepResult
		want   time.Duration // delay until the next sweep; negative if done
	}{
		{"nothing found", verdict.IPReleased, sweepResult{}, -1},
		{"nothing found, sandbox lost", verdict.SandboxLost, sweepResult{}, recheckInterval},
		{"failed", verdict.IPReleased, sweepResult{failed: true}, initialBackoff},
		{"partly failed", verdict.IPReleased, sweepResult{failed: true, removed: true, kept: true, waiting: true},
			initialBackoff},
		{"removed", verdict.IPReleased, sweepResult{removed: true}, gracePeriod},
		{"partly removed", verdict.PodNotFound, sweepResult{removed: true, kept: true, waiting: true}, gracePeriod},
		{"removed, sandbox lost", verdict.SandboxLost, sweepResult{removed: true}, gracePeriod},
		{"waiting", verdict.IPReleased, sweepResult{waiting: true}, pollInterval},
		{"partly waiting", verdict.IPReleased, sweepResult{waiting: true, kept: true}, pollInterval},
		{"kept", verdict.IPReleased, sweepResult{kept: true}, recheckInterval},
	} {
		sched := newSchedule()
		r := newRelease(1, test.reason, 0)
		if sched.reschedule(r, test.result, r.ReadyAt(gracePeriod), testutil.Epoch.Add(at), gracePeriod) {
			t.Errorf("%s: completed an unscheduled release", test.name)
		}
		sched.update([]*podip.Release{r}, gracePeriod)
		done := sched.reschedule(r, test.result, r.ReadyAt(gracePeriod), testutil.Epoch.Add(at), gracePeriod)
		if done != (test.want < 0) {
			t.Errorf("%s: reschedule() = %v, want %v", test.name, done, test.want < 0)
		}
		if !done {
			checkNext(t, sched, test.name, at+test.want)
		}
	}
	// A release that is not ready yet is rescheduled for its ready time.
	for _, result := range []sweepResult{{}, {waiting: true}, {kept: true}} {
		for _, reason := range []verdict.Reason{verdict.IPReleased, verdict.SandboxLost} {
			sched := newSchedule()
			r := newRelease(1, reason, 0)
			r.NotBefore = testutil.Epoch.Add(time.Minute)
			sched.update([]*podip.Release{r}, gracePeriod)
			if sched.reschedule(r, result, r.ReadyAt(gracePeriod), testutil.Epoch.Add(time.Minute-1), gracePeriod) {
				t.Error("release completed before it was ready")
			}
			checkNext(t, sched, fmt.Sprintf("%s %+v before ready time", reason, result), time.Minute)
		}
	}
}

// TestScheduleKeptBackoff verifies that kept entries are rechecked with exponential backoff until reconfiguration.
func TestScheduleKeptBackoff(t *testing.T) {
	sched := newSchedule()
	r := newRelease(1, verdict.IPReleased, 0)
	sched.update([]*podip.Release{r}, gracePeriod)
	now := time.Hour
	for _, want := range []time.Duration{5, 10, 20, 40, 60, 60} {
		if sched.reschedule(r, sweepResult{kept: true}, r.ReadyAt(gracePeriod), testutil.Epoch.Add(now), gracePeriod) {
			t.Error("release completed unexpectedly")
		}
		checkNext(t, sched, "kept", now+want*time.Minute)
		now += want * time.Minute
	}
	sched.makeAllDue(testutil.Epoch.Add(now))
	sched.reschedule(r, sweepResult{kept: true}, r.ReadyAt(gracePeriod), testutil.Epoch.Add(now), gracePeriod)
	checkNext(t, sched, "kept after reconfiguration", now+5*time.Minute)
}

// TestScheduleFailureBackoff verifies that the backoff doubles up to five minutes and resets on success.
func TestScheduleFailureBackoff(t *testing.T) {
	sched := newSchedule()
	r := newRelease(1, verdict.IPReleased, 0)
	sched.update([]*podip.Release{r}, gracePeriod)
	now := time.Minute
	for _, want := range []time.Duration{2, 4, 8, 16, 32, 64, 128, 256, 300, 300} {
		if sched.reschedule(r, sweepResult{failed: true}, r.ReadyAt(gracePeriod), testutil.Epoch.Add(now), gracePeriod) {
			t.Error("release completed unexpectedly")
		}
		checkNext(t, sched, "failed", now+want*time.Second)
		now += want * time.Second
	}
	sched.reschedule(r, sweepResult{kept: true}, r.ReadyAt(gracePeriod), testutil.Epoch.Add(now), gracePeriod)
	sched.reschedule(r, sweepResult{failed: true}, r.ReadyAt(gracePeriod), testutil.Epoch.Add(now), gracePeriod)
	checkNext(t, sched, "failed after a success", now+initialBackoff)
}
