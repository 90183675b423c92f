package scrub

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
)

// TestScrubAfterGracePeriod verifies that only the entries of a released IP are removed, exactly one grace period later
// (azure-container-networking#1503).
func TestScrubAfterGracePeriod(t *testing.T) {
	withFixture(t, "t, other, report report", func(f *fixture) {
		f.updatePods("A run 10.0.0.1 fd00::1", "B run 10.0.0.2")
		for _, m := range f.tables {
			m.put("10.0.0.1", "10.0.0.1,tcp:80", "10.0.0.2", "10.0.0.3", "192.168.0.1", "fd00::1")
			m.cidrs["10.0.0.0/24"] = true
		}
		before := f.tables["report"].String()
		f.wait(time.Hour)
		f.expectEntries("t", "10.0.0.1 10.0.0.1,tcp:80 10.0.0.2 10.0.0.3 192.168.0.1 fd00::1")

		// Pod A releases its IPv4 address. The entries are removed from the enforced tables after exactly 10s.
		f.updatePods("A run fd00::1")
		f.drainSweepTimes()
		f.wait(10*time.Second - 1)
		f.expectEntries("t", "10.0.0.1 10.0.0.1,tcp:80 10.0.0.2 10.0.0.3 192.168.0.1 fd00::1")
		f.wait(1)
		f.expectEntries("t", "10.0.0.2 10.0.0.3 192.168.0.1 fd00::1")
		want := "t 10.0.0.2 = v1\nt 10.0.0.3 = v1\nt 192.168.0.1 = v1\nt fd00::1 = v1\nt 10.0.0.0/24 (CIDR)\n"
		if got := f.tables["t"].String(); got != want {
			t.Errorf("got\n%swant\n%s", got, want)
		}
		f.expectEntries("other", "10.0.0.2 10.0.0.3 192.168.0.1 fd00::1")
		if got := f.tables["report"].String(); got != before {
			t.Errorf("got\n%swant\n%s", got, before)
		}
		finding := f.expectFinding("t", "10.0.0.1", "Remove IPReleased, removed")
		if finding.Pod.UID != "A" || !finding.Since.Equal(time.Now().Add(-10*time.Second)) {
			t.Errorf("unexpected finding: %+v", finding)
		}
		f.expectFinding("report", "10.0.0.1,tcp:80", "Remove IPReleased")
		if got, want := f.loggedRemovals(), "t 10.0.0.1, t 10.0.0.1,tcp:80, other 10.0.0.1, other 10.0.0.1,tcp:80"; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
		if got, want := f.drainSweepTimes(), "1h0m10s"; got != want {
			t.Errorf("got sweeps at %q, want %q", got, want)
		}
	})
}

// TestScrubBecomesIdle verifies that only periodic table checks run once all releases are complete.
func TestScrubBecomesIdle(t *testing.T) {
	withFixture(t, "", func(f *fixture) {
		f.updatePods("A run 10.0.0.1")
		f.tables["t"].put("10.0.0.1")
		f.wait(time.Minute)
		f.deletePods("A")
		f.expectReleases("A 10.0.0.1")
		f.drainSweepTimes()
		f.wait(time.Minute)
		f.expectEntries("t", "")
		f.expectReleases("A 10.0.0.1") // pending in case the writer re-adds the entry
		f.wait(10 * time.Second)
		f.expectReleases("")
		f.wait(30 * time.Minute)
		if got, want := f.drainSweepTimes(), "2m0s 2m10s 7m10s 12m10s 17m10s 22m10s 27m10s 32m10s"; got != want {
			t.Errorf("got sweeps at %q, want %q", got, want)
		}
		f.drainRequests()
		f.wait(time.Hour)
		if got := f.drainRequests(); got != "" {
			t.Errorf("got API requests %q, want none", got)
		}
		if f.tracker.Len() != 0 || len(f.schedule.entries) != 0 {
			t.Errorf("leaked %v pods and schedule entries %v", f.tracker.Len(), f.schedule.entries)
		}
	})
}

// TestScrubIgnoresTransientRelease verifies that an IP that returns within the grace period is kept
// (kubernetes#125370).
func TestScrubIgnoresTransientRelease(t *testing.T) {
	withFixture(t, "", func(f *fixture) {
		f.updatePods("A run 10.0.0.1")
		f.tables["t"].put("10.0.0.1")
		for range 20 {
			f.updatePods("A run")
			f.wait(9 * time.Second)
			f.updatePods("A run 10.0.0.1")
			f.wait(9 * time.Second)
		}
		f.expectEntries("t", "10.0.0.1")
		f.expectReleases("")
		if got := f.loggedRemovals(); got != "" {
			t.Errorf("got %q, want none", got)
		}
	})
}

// TestScrubForceDeletedPod verifies that entries are kept for the termination grace period plus 30s, unless the
// containers were observed to stop.
func TestScrubForceDeletedPod(t *testing.T) {
	withFixture(t, "", func(f *fixture) {
		f.updatePods("A run grace=45s 10.0.0.1", "B run grace=45s 10.0.0.2")
		f.tables["t"].put("10.0.0.1", "10.0.0.2")
		f.updatePods("B run stopped terminating grace=45s 10.0.0.2")
		f.deletePods("A", "B")
		f.wait(10 * time.Second)
		f.expectEntries("t", "10.0.0.1")
		f.wait(65*time.Second - 1)
		f.expectEntries("t", "10.0.0.1")
		f.wait(1)
		f.expectEntries("t", "")
	})
}

// TestScrubSandboxLost verifies that sandbox loss is reported immediately, but scrubbed only if it persists and the
// target opts in.
func TestScrubSandboxLost(t *testing.T) {
	withFixture(t, "t, scrub scrub, both scrub report", func(f *fixture) {
		f.updatePods("A run 10.0.0.1", "B run 10.0.0.2", "C run 10.0.0.3")
		for _, m := range f.tables {
			m.put("10.0.0.1", "10.0.0.2", "10.0.0.3")
		}
		f.wait(time.Minute)
		f.drainSweepTimes()

		// All three pods lose their sandboxes. That is reported immediately, without API requests.
		f.updatePods("A run sandboxlost 10.0.0.1", "B run sandboxlost 10.0.0.2", "C run sandboxlost 10.0.0.3")
		synctest.Wait()
		if got, want := f.drainSweepTimes(), "1m0s"; got != want {
			t.Errorf("got sweeps at %q, want %q", got, want)
		}
		if got := f.drainRequests(); got != "" {
			t.Errorf("got API requests %q, want none", got)
		}
		f.expectFinding("t", "10.0.0.1", "Keep SandboxLost")
		f.expectFinding("scrub", "10.0.0.1", "Wait SandboxLost")
		f.expectFinding("both", "10.0.0.1", "Wait SandboxLost")

		// B and C recover within the grace period, so only A's entry is removed, and only from the enforced table that opts in.
		f.wait(5 * time.Second)
		f.updatePods("B run 10.0.0.2")
		f.setAPIPods("C run 10.0.0.3") // recovered, but the watch lags
		f.wait(5*time.Second - 1)
		f.expectEntries("scrub", "10.0.0.1 10.0.0.2 10.0.0.3")
		f.wait(1)
		f.expectEntries("scrub", "10.0.0.2 10.0.0.3")
		f.expectFinding("scrub", "10.0.0.1", "Remove SandboxLost, removed")
		f.expectFinding("scrub", "10.0.0.3", "Keep IPInUse")
		f.expectFinding("both", "10.0.0.1", "Remove SandboxLost")
		f.expectEntries("t", "10.0.0.1 10.0.0.2 10.0.0.3")
		f.expectEntries("both", "10.0.0.1 10.0.0.2 10.0.0.3")

		// A's release is tracked until its sandbox is back.
		f.updatePods("C run 10.0.0.3")
		f.wait(time.Hour)
		f.expectEntries("scrub", "10.0.0.2 10.0.0.3")
		f.expectReleases("A 10.0.0.1") // the sandbox is still lost
		f.updatePods("A run 10.0.0.1")
		f.expectReleases("")
	})
}

// TestScrubSandboxLostSharedIP verifies that an IP is scrubbed only after the sandbox loss of every holder was
// observed.
func TestScrubSandboxLostSharedIP(t *testing.T) {
	withFixture(t, "t scrub", func(f *fixture) {
		f.tables["t"].put("10.0.0.1", "10.0.0.2")
		f.updatePods("A run sandboxlost 10.0.0.1", "C run sandboxlost 10.0.0.2", "D run sandboxlost 10.0.0.2")
		f.setAPIPods("B run sandboxlost 10.0.0.1") // not observed yet
		f.wait(10 * time.Second)
		f.expectFinding("t", "10.0.0.1", "Keep IPInUse")
		f.expectFinding("t", "10.0.0.2", "Remove SandboxLost, removed") // both grace periods have expired
		f.expectEntries("t", "10.0.0.1")
	})
}

// TestScrubSandboxLostInCluster verifies that the cluster lookup ignores the local pod that lost its sandbox, but not
// remote pods.
func TestScrubSandboxLostInCluster(t *testing.T) {
	withFixture(t, "t cluster scrub", func(f *fixture) {
		f.tables["t"].put("10.0.0.1", "10.0.0.2")
		f.updatePods("A run sandboxlost 10.0.0.1", "B run sandboxlost 10.0.0.2")
		f.setRemotePod("X run sandboxlost 10.0.0.2")
		f.wait(10 * time.Second)
		f.expectFinding("t", "10.0.0.1", "Remove SandboxLost, removed")
		f.expectFinding("t", "10.0.0.2", "Keep IPInUseOnOtherNode")
		f.expectEntries("t", "10.0.0.2")
	})
}

// TestScrubInBatches verifies that the batch limit counts IPs, oldest first, and that full batches are one second
// apart.
func TestScrubInBatches(t *testing.T) {
	withFixture(t, "", func(f *fixture) {
		f.maxIPs = 3
		f.configure()
		for i := range 8 {
			p := fmt.Sprintf("P%d run 10.0.0.%d", i, i+1)
			f.updatePods(p)
			f.tables["t"].put(fmt.Sprintf("10.0.0.%d", i+1), fmt.Sprintf("10.0.0.%d,tcp:80", i+1))
		}
		f.wait(time.Minute)
		f.drainSweepTimes()
		for i := range 8 {
			f.updatePods(fmt.Sprintf("P%d run", i))
		}
		f.wait(10 * time.Second)
		f.expectEntries("t", "10.0.0.4 10.0.0.4,tcp:80 10.0.0.5 10.0.0.5,tcp:80 10.0.0.6 10.0.0.6,tcp:80 10.0.0.7 10.0.0.7,tcp:80 10.0.0.8 10.0.0.8,tcp:80")
		f.wait(time.Second - 1)
		f.expectEntries("t", "10.0.0.4 10.0.0.4,tcp:80 10.0.0.5 10.0.0.5,tcp:80 10.0.0.6 10.0.0.6,tcp:80 10.0.0.7 10.0.0.7,tcp:80 10.0.0.8 10.0.0.8,tcp:80")
		f.wait(1)
		f.expectEntries("t", "10.0.0.7 10.0.0.7,tcp:80 10.0.0.8 10.0.0.8,tcp:80")
		f.wait(time.Second)
		f.expectEntries("t", "")
		f.wait(time.Minute)
		if got, want := f.drainSweepTimes(), "1m10s 1m11s 1m12s 1m20s 1m21s 1m22s"; got != want {
			t.Errorf("got sweeps at %q, want %q", got, want)
		}
		f.expectReleases("")
	})
}

// TestScrubModes verifies that Report mode removes nothing and that mode changes apply to pending releases.
func TestScrubModes(t *testing.T) {
	withFixture(t, "t report", func(f *fixture) {
		f.updatePods("A run 10.0.0.1", "B run 10.0.0.2")
		f.tables["t"].put("10.0.0.1", "10.0.0.2")
		f.deletePods("A")
		f.wait(2 * time.Minute)
		f.expectEntries("t", "10.0.0.1 10.0.0.2")
		f.expectFinding("t", "10.0.0.1", "Remove PodNotFound")
		if got := f.loggedRemovals(); got != "" {
			t.Errorf("unexpected removals in Report mode: %s", got)
		}
		f.drainSweepTimes()
		f.wait(15 * time.Minute)
		if got := strings.Count(f.drainSweepTimes(), " "); got != 2 {
			t.Errorf("got %d sweeps, want 3", got+1)
		}
		f.targets[0].Enforce = true
		f.configure()
		synctest.Wait()
		f.expectEntries("t", "10.0.0.2")
		f.deletePods("B")
		f.wait(59 * time.Second)
		f.targets = []Target{f.targets[0]}
		f.targets[0].Enforce = false
		f.configure()
		f.wait(time.Hour)
		f.expectEntries("t", "10.0.0.2")
	})
}

// TestScrubChecksTables verifies that table state is checked periodically and on reconfiguration.
func TestScrubChecksTables(t *testing.T) {
	withFixture(t, "", func(f *fixture) {
		f.wait(time.Minute)
		f.configure()
		f.wait(time.Second)
		if got, want := f.drainSweepTimes(), "0s 1m0s"; got != want {
			t.Errorf("got sweeps at %q, want %q", got, want)
		}
		f.updatePods("A run grace=1h 10.0.0.1")
		f.deletePods("A") // its containers may keep running
		f.wait(11 * time.Minute)
		if got, want := f.drainSweepTimes(), "6m0s 11m0s"; got != want {
			t.Errorf("got sweeps at %q, want %q", got, want)
		}
	})
}

// TestScrubReconfigure verifies that a new grace period applies to pending releases, and that no sweeps run without
// targets.
func TestScrubReconfigure(t *testing.T) {
	withFixture(t, "", func(f *fixture) {
		f.updatePods("A run 10.0.0.1", "B run 10.0.0.2", "C run 10.0.0.3")
		f.tables["t"].put("10.0.0.1", "10.0.0.2", "10.0.0.3")
		f.updatePods("A run")
		f.wait(5 * time.Second)
		f.gracePeriod = 20 * time.Second
		f.configure()
		f.wait(15*time.Second - 1)
		f.expectEntries("t", "10.0.0.1 10.0.0.2 10.0.0.3")
		f.wait(1)
		f.expectEntries("t", "10.0.0.2 10.0.0.3")
		f.updatePods("B run")
		f.wait(5 * time.Second)
		f.gracePeriod = 2 * time.Second
		f.configure()
		synctest.Wait()
		f.expectEntries("t", "10.0.0.3")
		f.updatePods("C run")
		f.Configure(nil, f.gracePeriod, f.maxIPs, nil)
		f.drainSweepTimes()
		f.wait(time.Hour)
		f.expectEntries("t", "10.0.0.3")
		if got := f.drainSweepTimes(); got != "" {
			t.Errorf("got sweeps at %q, want none", got)
		}
		f.configure()
		synctest.Wait()
		f.expectEntries("t", "")
	})
}

// TestScrubCooldown verifies that a slow table is not read continuously.
func TestScrubCooldown(t *testing.T) {
	withFixture(t, "", func(f *fixture) {
		f.tables["t"].beforeRead = func(context.Context) error { time.Sleep(3 * time.Second); return nil }
		for i := range 60 {
			f.updatePods(fmt.Sprintf("P%d run 10.0.0.%d", i, i+1))
			f.tables["t"].put(fmt.Sprintf("10.0.0.%d", i+1))
			f.updatePods(fmt.Sprintf("P%d run", i))
			f.wait(time.Second)
		}
		f.wait(time.Minute)
		f.expectEntries("t", "")
		if n := len(strings.Fields(f.drainSweepTimes())); n > 9 { // each sweep takes 15s including its cooldown
			t.Errorf("got %d sweeps, want at most 9", n)
		}
	})
}

// TestScrubTableStates verifies that an unreadable table is reported and retried without blocking other tables.
func TestScrubTableStates(t *testing.T) {
	for name, test := range map[string]struct {
		err         error
		state       dataplane.TableState
		wantMessage string
		completes   bool // the release completes despite the error
	}{
		"not installed": {&dataplane.TableError{State: dataplane.StateNotInstalled, Message: "no set matches"},
			dataplane.StateNotInstalled, "no set matches", true},
		"forbidden": {&dataplane.TableError{State: dataplane.StateForbidden, Message: "needs CAP_NET_ADMIN"},
			dataplane.StateForbidden, "needs CAP_NET_ADMIN",
			false},
		"unavailable": {fmt.Errorf("read: %w", &dataplane.TableError{State: dataplane.StateUnavailable,
			Message: "interrupted"}), dataplane.StateUnavailable,
			"interrupted", false},
		"invalid": {&dataplane.TableError{State: dataplane.StateInvalid, Message: "key size 8"},
			dataplane.StateInvalid, "key size 8", false},
		"untyped error": {errors.New("injected error"), dataplane.StateUnavailable, "injected error", false},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, "bad, t", func(f *fixture) {
				f.updatePods("A run 10.0.0.1", "B run 10.0.0.2")
				f.tables["t"].put("10.0.0.1", "10.0.0.2")
				f.tables["bad"].put("10.0.0.1", "10.0.0.2")
				f.tables["bad"].setReadErr(test.err)
				synctest.Wait()
				f.wait(recheckInterval)
				f.expectState("bad", test.state, test.wantMessage)
				f.expectState("t", dataplane.StateOK, "")
				f.updatePods("A run")
				f.wait(10 * time.Second)
				f.expectEntries("t", "10.0.0.2")
				f.expectEntries("bad", "10.0.0.2") // partial results are valid
				f.tables["bad"].put("10.0.0.1")
				f.wait(14 * time.Second)
				f.expectEntries("bad", "10.0.0.2") // removed by the next sweep
				f.wait(time.Hour)
				if test.completes {
					f.expectReleases("")
					return
				}
				f.expectReleases("A 10.0.0.1")
				f.tables["bad"].beforeRead = func(context.Context) error { return test.err }
				f.tables["bad"].put("10.0.0.1")
				f.drainSweepTimes()
				f.wait(time.Hour)
				f.expectEntries("bad", "10.0.0.1 10.0.0.2")
				if n := len(strings.Fields(f.drainSweepTimes())); n > 13 {
					t.Errorf("got %d sweeps in an hour, want at most 13", n)
				}
				f.tables["bad"].beforeRead = nil
				f.tables["bad"].setReadErr(nil)
				f.wait(recheckInterval)
				f.expectState("bad", dataplane.StateOK, "")
				f.expectEntries("bad", "10.0.0.2")
				f.wait(time.Minute)
				f.expectReleases("")
			})
		})
	}
}

// TestScrubTooManyReleases verifies that the oldest releases beyond MaxReleases are dropped and logged.
func TestScrubTooManyReleases(t *testing.T) {
	withFixture(t, "t report", func(f *fixture) {
		ip := testutil.IP("10.0.0.0")
		f.updateTracker(func(now time.Time) { // in one update, because each one reschedules all releases
			for i := range podip.MaxReleases + 2 {
				ip = ip.Next()
				uid := fmt.Sprint("P", i)
				f.tracker.Update(testutil.ParsePod(uid, []string{"run", ip.String()}), now)
				f.tracker.Delete(uid, now)
			}
		})
		f.tables["t"].put("10.0.0.1", "10.0.0.2", "10.0.0.3")
		f.wait(recheckInterval)
		if all := f.logs.FilterMessageSnippet("dropping the oldest").All(); len(all) != 2 ||
			all[0].ContextMap()["ip"] != "10.0.0.1" || all[1].ContextMap()["pod"] != "ns/p1" {
			t.Errorf("unexpected logs: %v", all)
		}
		if n := len(f.Releases()); n > podip.MaxReleases {
			t.Errorf("got %d releases, want at most MaxReleases", n)
		}
	})
}

// TestScrubUnderLoad verifies that tables converge without deadlock under pod churn and concurrent writes.
func TestScrubUnderLoad(t *testing.T) {
	withFixture(t, "t, u cluster, v scrub", func(f *fixture) {
		ctx, stop := context.WithCancel(context.Background())
		done := make(chan struct{})
		go func() { // continuously rewrites a live pod's entries
			defer close(done)
			for i := 0; ctx.Err() == nil; i++ {
				for _, m := range f.tables {
					m.put("10.0.9.9", fmt.Sprintf("10.0.9.9,tcp:%d", i%5))
					if !m.has("10.0.9.9") {
						f.Error("a live pod's entry is missing")
					}
					m.remove(fmt.Sprintf("10.0.9.9,tcp:%d", (i+2)%5))
				}
				time.Sleep(7 * time.Millisecond)
			}
		}()
		f.updatePods("Z run 10.0.9.9")
		workers := make(chan struct{})
		for w := range 4 {
			go func() {
				for i := range 50 {
					uid, ip := fmt.Sprintf("P%d-%d", w, i), fmt.Sprintf("10.0.%d.%d", w, i%10+1)
					f.updatePods(uid + " run grace=1s " + ip)
					for _, m := range f.tables {
						m.put(ip, ip+",tcp:80")
					}
					time.Sleep(time.Duration(w+1) * 90 * time.Millisecond)
					if i%3 == 0 {
						f.updatePods(uid + " run grace=1s")
					}
					f.Releases()
					f.deletePods(uid)
				}
				workers <- struct{}{}
			}()
		}
		for range 4 {
			<-workers
		}
		f.wait(2 * time.Minute)
		stop()
		<-done
		for name, m := range f.tables {
			for text := range strings.FieldsSeq(m.entryTexts()) {
				if !strings.HasPrefix(text, "10.0.9.9") {
					t.Errorf("stale entry in %s: %s", name, text)
				}
			}
			if !m.has("10.0.9.9") {
				t.Errorf("%s has lost a live pod's entry", name)
			}
		}
		f.expectReleases("")
	})
}

// TestIdleScrubberLogsNothing verifies that an idle Scrubber logs nothing.
func TestIdleScrubberLogsNothing(t *testing.T) {
	withFixture(t, "", func(f *fixture) {
		f.updatePods("A run 10.0.0.1")
		f.wait(time.Hour)
		if all := f.logs.All(); len(all) != 0 {
			t.Errorf("unexpected logs: %v", all)
		}
	})
}
