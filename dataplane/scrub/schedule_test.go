package scrub

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
)

const grace = 10 * time.Second

// aLoss of an address 10.0.0.n.
func aLoss(n int, reason dataplane.Reason, since time.Duration) *podip.Release {
	return &podip.Release{
		Pod: podip.PodRef{Namespace: "ns", Name: fmt.Sprint("p", n), UID: fmt.Sprint("P", n)}, IP: netip.AddrFrom4([4]byte{10, 0, 0, byte(n)}),
		Primary: true,
		Reason:  reason, Since: testutil.Epoch.Add(since), NotBefore: testutil.Epoch.Add(since),
	}
}

// checkNext checks when the next pass is due, counted from noon; a negative time is never.
func checkNext(t *testing.T, g *schedule, what string, want time.Duration) {
	t.Helper()
	at, ok := g.next()
	if !ok {
		at = testutil.Epoch.Add(-1)
	}
	if at.Sub(testutil.Epoch) != want {
		t.Errorf("%s: the next pass is at %s, want %s", what, at.Sub(testutil.Epoch), want)
	}
}

func dueAt(g *schedule, releases []*podip.Release, after time.Duration, limit int) string {
	var due []string
	for a := range g.dueIPs(releases, testutil.Epoch.Add(after), limit) {
		due = append(due, a.String())
	}
	slices.Sort(due)
	return fmt.Sprint(due)
}

func TestAgendaFirstLook(t *testing.T) {
	g := newSchedule()
	checkNext(t, g, "nothing released", -1)
	gone := aLoss(1, dataplane.PodGone, 0)
	gone.NotBefore = testutil.Epoch.Add(time.Minute)
	lost, sandbox := aLoss(2, dataplane.AddressLost, 5*time.Second), aLoss(3, dataplane.SandboxLost, 7*time.Second)

	g.update([]*podip.Release{gone}, grace)
	checkNext(t, g, "when its containers cannot run any more", time.Minute)
	g.update([]*podip.Release{gone, lost}, grace)
	checkNext(t, g, "when the grace is over", 15*time.Second)
	g.update([]*podip.Release{gone, lost, sandbox}, grace)
	checkNext(t, g, "a lost sandbox is reported at once", 7*time.Second)
	all := []*podip.Release{gone, lost, sandbox}
	if got := dueAt(g, all, 15*time.Second-1, 9); got != "[10.0.0.3]" {
		t.Error(got)
	}
	if got := dueAt(g, all, 15*time.Second, 9); got != "[10.0.0.2 10.0.0.3]" {
		t.Error(got)
	}
	g.update([]*podip.Release{gone}, grace)
	checkNext(t, g, "the others ended", time.Minute)
	if got := dueAt(g, all, time.Hour, 9); got != "[10.0.0.1]" {
		t.Errorf("what is not in the schedule is not due: %s", got)
	}
	g.update(nil, grace)
	if g.update([]*podip.Release{gone}, grace); len(g.entries) != 1 {
		t.Errorf("%d entries", len(g.entries))
	}
	checkNext(t, g, "it came back as a new one", time.Minute)
}

// Between passes lies a rest: the longer they take the longer it is, within bounds. It is longer where a pass could not
// take all that was due.
func TestAgendaRests(t *testing.T) {
	for limit, want := range map[int]time.Duration{2: pollInterval, 3: minCooldown} {
		g := newSchedule()
		all := []*podip.Release{aLoss(1, dataplane.AddressLost, 0), aLoss(2, dataplane.AddressLost, 0), aLoss(2, dataplane.PodGone, 0),
			aLoss(3, dataplane.AddressLost, 0)}
		g.update(append(all, aLoss(4, dataplane.AddressLost, time.Hour)), grace)
		g.dueIPs(all, testutil.Epoch.Add(grace), limit)
		g.startCooldown(testutil.Epoch.Add(time.Hour), 0)
		checkNext(t, g, fmt.Sprint("a pass of ", limit), time.Hour+want)
		g.dueIPs(all, testutil.Epoch.Add(grace), 3)
		g.startCooldown(testutil.Epoch.Add(time.Hour), 0)
		checkNext(t, g, "and then one of all", time.Hour+minCooldown)
	}
	for took, want := range map[time.Duration]time.Duration{
		-time.Second: minCooldown, 0: minCooldown, 12 * time.Millisecond: minCooldown,
		13 * time.Millisecond: 52 * time.Millisecond,
		15*time.Second - 1:    time.Minute - 4, time.Hour: maxCooldown,
	} {
		g := newSchedule()
		g.startCooldown(testutil.Epoch.Add(time.Hour), took)
		checkNext(t, g, "nothing to do", -1)
		r := aLoss(1, dataplane.AddressLost, 0)
		g.update([]*podip.Release{r}, grace)
		checkNext(t, g, fmt.Sprint("due long ago, and the pass took ", took), time.Hour+want)
		later := aLoss(2, dataplane.AddressLost, 2*time.Hour)
		g.update([]*podip.Release{later}, grace)
		checkNext(t, g, "due after the rest", 2*time.Hour+grace)
	}
}

// Another configuration makes all due, also what waits for its grace, and forgets earlier failures.
func TestAgendaAgain(t *testing.T) {
	g := newSchedule()
	r := aLoss(1, dataplane.AddressLost, 0)
	g.update([]*podip.Release{r}, grace)
	for range 3 {
		g.reschedule(r, sweepResult{failed: true}, r.ReadyAt(grace), testutil.Epoch, grace)
	}
	checkNext(t, g, "after three failures", 8*time.Second)
	g.makeAllDue(testutil.Epoch.Add(3 * time.Second))
	checkNext(t, g, "again", 3*time.Second)
	g.reschedule(r, sweepResult{failed: true}, r.ReadyAt(grace), testutil.Epoch, grace)
	checkNext(t, g, "failed for the first time", initialBackoff)
}

// A pass takes what is due the longest, and as many addresses as it may, each with all its losses.
func TestAgendaTakesTheLongestDue(t *testing.T) {
	g := newSchedule()
	var releases []*podip.Release
	for i := range 5 {
		releases = append(releases, aLoss(i+1, dataplane.AddressLost, time.Duration(i)*time.Second))
	}
	twin := aLoss(2, dataplane.PodGone, 9*time.Second)
	releases = append(releases, twin)
	g.update(releases, grace)
	if got := dueAt(g, releases, 30*time.Second, 2); got != "[10.0.0.1 10.0.0.2]" {
		t.Error(got)
	}
	// What was lost first was looked at in vain, so it is due the last.
	g.reschedule(releases[0], sweepResult{failed: true}, releases[0].ReadyAt(grace), testutil.Epoch.Add(30*time.Second), grace)
	g.reschedule(releases[1], sweepResult{waiting: true}, releases[1].ReadyAt(grace), testutil.Epoch.Add(30*time.Second), grace)
	g.reschedule(twin, sweepResult{waiting: true}, twin.ReadyAt(grace), testutil.Epoch.Add(30*time.Second), grace)
	if got := dueAt(g, releases, 40*time.Second, 3); got != "[10.0.0.3 10.0.0.4 10.0.0.5]" {
		t.Errorf("the same ones come first again: %s", got)
	}
	if got := dueAt(g, releases, 40*time.Second, 99); got != "[10.0.0.1 10.0.0.2 10.0.0.3 10.0.0.4 10.0.0.5]" {
		t.Error(got)
	}
	if got := dueAt(g, releases, 40*time.Second, 0); got != "[]" {
		t.Error(got)
	}
}

func TestAgendaPassedBy(t *testing.T) {
	at := 20 * time.Second // the look; the grace is over
	for _, test := range []struct {
		name   string
		reason dataplane.Reason
		result sweepResult
		want   time.Duration // of the next look, after this one; negative: done
	}{
		{"nothing found", dataplane.AddressLost, sweepResult{}, -1},
		{"nothing found, and the sandbox may come back", dataplane.SandboxLost, sweepResult{}, recheckInterval},
		{"failed", dataplane.AddressLost, sweepResult{failed: true}, initialBackoff},
		{"failed in part", dataplane.AddressLost, sweepResult{failed: true, removed: true, kept: true, waiting: true}, initialBackoff},
		{"removed: somebody may add it again", dataplane.AddressLost, sweepResult{removed: true}, grace},
		{"removed in part", dataplane.PodGone, sweepResult{removed: true, kept: true, waiting: true}, grace},
		{"a lost sandbox's removed", dataplane.SandboxLost, sweepResult{removed: true}, grace},
		{"waits", dataplane.AddressLost, sweepResult{waiting: true}, pollInterval},
		{"waits in part", dataplane.AddressLost, sweepResult{waiting: true, kept: true}, pollInterval},
		{"kept", dataplane.AddressLost, sweepResult{kept: true}, recheckInterval},
	} {
		g := newSchedule()
		r := aLoss(1, test.reason, 0)
		if g.reschedule(r, test.result, r.ReadyAt(grace), testutil.Epoch.Add(at), grace) {
			t.Errorf("%s: done with what is not in the schedule", test.name)
		}
		g.update([]*podip.Release{r}, grace)
		done := g.reschedule(r, test.result, r.ReadyAt(grace), testutil.Epoch.Add(at), grace)
		if done != (test.want < 0) {
			t.Errorf("%s: done %v", test.name, done)
		}
		if !done {
			checkNext(t, g, test.name, at+test.want)
		}
	}
	// Before the grace is over all but a failure is looked at again when it is.
	for _, result := range []sweepResult{{}, {waiting: true}, {kept: true}} {
		for _, reason := range []dataplane.Reason{dataplane.AddressLost, dataplane.SandboxLost} {
			g := newSchedule()
			r := aLoss(1, reason, 0)
			r.NotBefore = testutil.Epoch.Add(time.Minute)
			g.update([]*podip.Release{r}, grace)
			if g.reschedule(r, result, r.ReadyAt(grace), testutil.Epoch.Add(time.Minute-1), grace) {
				t.Error("done before its time")
			}
			checkNext(t, g, fmt.Sprintf("%s %+v before its time", reason, result), time.Minute)
		}
	}
}

// What stays is looked at less and less often, until the configuration is another.
func TestAgendaKeeps(t *testing.T) {
	g := newSchedule()
	r := aLoss(1, dataplane.AddressLost, 0)
	g.update([]*podip.Release{r}, grace)
	now := time.Hour
	for _, want := range []time.Duration{5, 10, 20, 40, 60, 60} {
		if g.reschedule(r, sweepResult{kept: true}, r.ReadyAt(grace), testutil.Epoch.Add(now), grace) {
			t.Error("done")
		}
		checkNext(t, g, "kept", now+want*time.Minute)
		now += want * time.Minute
	}
	g.makeAllDue(testutil.Epoch.Add(now))
	g.reschedule(r, sweepResult{kept: true}, r.ReadyAt(grace), testutil.Epoch.Add(now), grace)
	checkNext(t, g, "kept with another configuration", now+5*time.Minute)
}

// The pause after failures doubles up to five minutes, and a look that ends begins anew.
func TestAgendaBacksOff(t *testing.T) {
	g := newSchedule()
	r := aLoss(1, dataplane.AddressLost, 0)
	g.update([]*podip.Release{r}, grace)
	now := time.Minute
	for _, want := range []time.Duration{2, 4, 8, 16, 32, 64, 128, 256, 300, 300} {
		if g.reschedule(r, sweepResult{failed: true}, r.ReadyAt(grace), testutil.Epoch.Add(now), grace) {
			t.Error("done")
		}
		checkNext(t, g, "failed", now+want*time.Second)
		now += want * time.Second
	}
	g.reschedule(r, sweepResult{kept: true}, r.ReadyAt(grace), testutil.Epoch.Add(now), grace)
	g.reschedule(r, sweepResult{failed: true}, r.ReadyAt(grace), testutil.Epoch.Add(now), grace)
	checkNext(t, g, "failed after one that ended", now+initialBackoff)
}
