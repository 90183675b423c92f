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
	withFixture(t, "t, other, report report", func(s *fixture) {
		s.updatePods("A run 10.0.0.1 fd00::1", "B run 10.0.0.2")
		for _, m := range s.tables {
			m.put("10.0.0.1", "10.0.0.1,tcp:80", "10.0.0.2", "10.0.0.3", "192.168.0.1", "fd00::1")
			m.cidrs["10.0.0.0/24"] = true
		}
		before := s.tables["report"].String()
		s.wait(time.Hour)
		s.expectEntries("t", "10.0.0.1 10.0.0.1,tcp:80 10.0.0.2 10.0.0.3 192.168.0.1 fd00::1")

		s.updatePods("A run fd00::1")
		s.drainSweepTimes()
		s.wait(10*time.Second - 1)
		s.expectEntries("t", "10.0.0.1 10.0.0.1,tcp:80 10.0.0.2 10.0.0.3 192.168.0.1 fd00::1")
		s.wait(1)
		s.expectEntries("t", "10.0.0.2 10.0.0.3 192.168.0.1 fd00::1")
		want := "t 10.0.0.2 = v1\nt 10.0.0.3 = v1\nt 192.168.0.1 = v1\nt fd00::1 = v1\nt 10.0.0.0/24 (CIDR)\n"
		if got := s.tables["t"].String(); got != want {
			t.Errorf("got\n%swant\n%s", got, want)
		}
		s.expectEntries("other", "10.0.0.2 10.0.0.3 192.168.0.1 fd00::1")
		if got := s.tables["report"].String(); got != before {
			t.Errorf("got\n%swant\n%s", got, before)
		}
		f := s.expectFinding("t", "10.0.0.1", "Remove IPReleased, removed")
		if f.Pod.UID != "A" || !f.Since.Equal(time.Now().Add(-10*time.Second)) {
			t.Errorf("unexpected finding: %+v", f)
		}
		s.expectFinding("report", "10.0.0.1,tcp:80", "Remove IPReleased")
		if got := s.loggedRemovals(); got != "t 10.0.0.1, t 10.0.0.1,tcp:80, other 10.0.0.1, other 10.0.0.1,tcp:80" {
			t.Errorf("unexpected result: %v", got)
		}
		if got := s.drainSweepTimes(); got != "1h0m10s" {
			t.Errorf("unexpected sweep times: %s", got)
		}
	})
}

// TestScrubBecomesIdle verifies that only periodic table checks run once all releases are complete.
func TestScrubBecomesIdle(t *testing.T) {
	withFixture(t, "", func(s *fixture) {
		s.updatePods("A run 10.0.0.1")
		s.tables["t"].put("10.0.0.1")
		s.wait(time.Minute)
		s.deletePods("A")
		s.expectReleases("A 10.0.0.1")
		s.drainSweepTimes()
		s.wait(time.Minute)
		s.expectEntries("t", "")
		s.expectReleases("A 10.0.0.1") // pending in case the writer re-adds the entry
		s.wait(10 * time.Second)
		s.expectReleases("")
		s.wait(30 * time.Minute)
		if got := s.drainSweepTimes(); got != "2m0s 2m10s 7m10s 12m10s 17m10s 22m10s 27m10s 32m10s" {
			t.Errorf("unexpected sweep times: %s", got)
		}
		s.drainRequests()
		s.wait(time.Hour)
		if got := s.drainRequests(); got != "" {
			t.Errorf("unexpected API requests: %s", got)
		}
		if s.tracker.Len() != 0 || len(s.schedule.entries) != 0 {
			t.Errorf("leaked %v pods and schedule entries %v", s.tracker.Len(), s.schedule.entries)
		}
	})
}

// TestScrubIgnoresTransientRelease verifies that an IP that returns within the grace period is kept
// (kubernetes#125370).
func TestScrubIgnoresTransientRelease(t *testing.T) {
	withFixture(t, "", func(s *fixture) {
		s.updatePods("A run 10.0.0.1")
		s.tables["t"].put("10.0.0.1")
		for range 20 {
			s.updatePods("A run")
			s.wait(9 * time.Second)
			s.updatePods("A run 10.0.0.1")
			s.wait(9 * time.Second)
		}
		s.expectEntries("t", "10.0.0.1")
		s.expectReleases("")
		if got := s.loggedRemovals(); got != "" {
			t.Errorf("unexpected result: %v", got)
		}
	})
}

// TestScrubForceDeletedPod verifies that entries are kept for the termination grace period plus 30s, unless the
// containers were observed to stop.
func TestScrubForceDeletedPod(t *testing.T) {
	withFixture(t, "", func(s *fixture) {
		s.updatePods("A run grace=45s 10.0.0.1", "B run grace=45s 10.0.0.2")
		s.tables["t"].put("10.0.0.1", "10.0.0.2")
		s.updatePods("B run stopped terminating grace=45s 10.0.0.2")
		s.deletePods("A", "B")
		s.wait(10 * time.Second)
		s.expectEntries("t", "10.0.0.1")
		s.wait(65*time.Second - 1)
		s.expectEntries("t", "10.0.0.1")
		s.wait(1)
		s.expectEntries("t", "")
	})
}

// TestScrubSandboxLost verifies that sandbox loss is reported immediately, but scrubbed only if it persists and the
// target opts in.
func TestScrubSandboxLost(t *testing.T) {
	withFixture(t, "t, scrub scrub, both scrub report", func(s *fixture) {
		s.updatePods("A run 10.0.0.1", "B run 10.0.0.2", "C run 10.0.0.3")
		for _, m := range s.tables {
			m.put("10.0.0.1", "10.0.0.2", "10.0.0.3")
		}
		s.wait(time.Minute)
		s.drainSweepTimes()
		s.updatePods("A run sandboxlost 10.0.0.1", "B run sandboxlost 10.0.0.2", "C run sandboxlost 10.0.0.3")
		synctest.Wait()
		if got := s.drainSweepTimes(); got != "1m0s" {
			t.Errorf("unexpected sweep times: %s", got)
		}
		if got := s.drainRequests(); got != "" {
			t.Errorf("unexpected API requests: %s", got)
		}
		s.expectFinding("t", "10.0.0.1", "Keep SandboxLost")
		s.expectFinding("scrub", "10.0.0.1", "Wait SandboxLost")
		s.expectFinding("both", "10.0.0.1", "Wait SandboxLost")
		s.wait(5 * time.Second)
		s.updatePods("B run 10.0.0.2")
		s.setAPIPods("C run 10.0.0.3") // recovered, but the watch lags
		s.wait(5*time.Second - 1)
		s.expectEntries("scrub", "10.0.0.1 10.0.0.2 10.0.0.3")
		s.wait(1)
		s.expectEntries("scrub", "10.0.0.2 10.0.0.3")
		s.expectFinding("scrub", "10.0.0.1", "Remove SandboxLost, removed")
		s.expectFinding("scrub", "10.0.0.3", "Keep IPInUse")
		s.expectFinding("both", "10.0.0.1", "Remove SandboxLost")
		s.expectEntries("t", "10.0.0.1 10.0.0.2 10.0.0.3")
		s.expectEntries("both", "10.0.0.1 10.0.0.2 10.0.0.3")
		s.updatePods("C run 10.0.0.3")
		s.wait(time.Hour)
		s.expectEntries("scrub", "10.0.0.2 10.0.0.3")
		s.expectReleases("A 10.0.0.1") // the sandbox is still lost
		s.updatePods("A run 10.0.0.1")
		s.expectReleases("")
	})
}

// TestScrubSandboxLostSharedIP verifies that an IP is scrubbed only after the sandbox loss of every holder was
// observed.
func TestScrubSandboxLostSharedIP(t *testing.T) {
	withFixture(t, "t scrub", func(s *fixture) {
		s.tables["t"].put("10.0.0.1", "10.0.0.2")
		s.updatePods("A run sandboxlost 10.0.0.1", "C run sandboxlost 10.0.0.2", "D run sandboxlost 10.0.0.2")
		s.setAPIPods("B run sandboxlost 10.0.0.1") // not observed yet
		s.wait(10 * time.Second)
		s.expectFinding("t", "10.0.0.1", "Keep IPInUse")
		s.expectFinding("t", "10.0.0.2", "Remove SandboxLost, removed") // both grace periods have expired
		s.expectEntries("t", "10.0.0.1")
	})
}

// TestScrubSandboxLostInCluster verifies that the cluster lookup ignores the local pod that lost its sandbox, but not
// remote pods.
func TestScrubSandboxLostInCluster(t *testing.T) {
	withFixture(t, "t cluster scrub", func(s *fixture) {
		s.tables["t"].put("10.0.0.1", "10.0.0.2")
		s.updatePods("A run sandboxlost 10.0.0.1", "B run sandboxlost 10.0.0.2")
		s.setRemotePod("X run sandboxlost 10.0.0.2")
		s.wait(10 * time.Second)
		s.expectFinding("t", "10.0.0.1", "Remove SandboxLost, removed")
		s.expectFinding("t", "10.0.0.2", "Keep IPInUseOnOtherNode")
		s.expectEntries("t", "10.0.0.2")
	})
}

// TestScrubInBatches verifies that the batch limit counts IPs, oldest first, and that full batches are one second
// apart.
func TestScrubInBatches(t *testing.T) {
	withFixture(t, "", func(s *fixture) {
		s.limit = 3
		s.configure()
		for i := range 8 {
			p := fmt.Sprintf("P%d run 10.0.0.%d", i, i+1)
			s.updatePods(p)
			s.tables["t"].put(fmt.Sprintf("10.0.0.%d", i+1), fmt.Sprintf("10.0.0.%d,tcp:80", i+1))
		}
		s.wait(time.Minute)
		s.drainSweepTimes()
		for i := range 8 {
			s.updatePods(fmt.Sprintf("P%d run", i))
		}
		s.wait(10 * time.Second)
		s.expectEntries("t", "10.0.0.4 10.0.0.4,tcp:80 10.0.0.5 10.0.0.5,tcp:80 10.0.0.6 10.0.0.6,tcp:80 10.0.0.7 10.0.0.7,tcp:80 10.0.0.8 10.0.0.8,tcp:80")
		s.wait(time.Second - 1)
		s.expectEntries("t", "10.0.0.4 10.0.0.4,tcp:80 10.0.0.5 10.0.0.5,tcp:80 10.0.0.6 10.0.0.6,tcp:80 10.0.0.7 10.0.0.7,tcp:80 10.0.0.8 10.0.0.8,tcp:80")
		s.wait(1)
		s.expectEntries("t", "10.0.0.7 10.0.0.7,tcp:80 10.0.0.8 10.0.0.8,tcp:80")
		s.wait(time.Second)
		s.expectEntries("t", "")
		s.wait(time.Minute)
		if got := s.drainSweepTimes(); got != "1m10s 1m11s 1m12s 1m20s 1m21s 1m22s" {
			t.Errorf("unexpected sweep times: %s", got)
		}
		s.expectReleases("")
	})
}

// TestScrubModes verifies that Report mode removes nothing and that mode changes apply to pending releases.
func TestScrubModes(t *testing.T) {
	withFixture(t, "t report", func(s *fixture) {
		s.updatePods("A run 10.0.0.1", "B run 10.0.0.2")
		s.tables["t"].put("10.0.0.1", "10.0.0.2")
		s.deletePods("A")
		s.wait(2 * time.Minute)
		s.expectEntries("t", "10.0.0.1 10.0.0.2")
		s.expectFinding("t", "10.0.0.1", "Remove PodNotFound")
		if got := s.loggedRemovals(); got != "" {
			t.Errorf("unexpected removals in Report mode: %s", got)
		}
		s.drainSweepTimes()
		s.wait(15 * time.Minute)
		if got := strings.Count(s.drainSweepTimes(), " "); got != 2 {
			t.Errorf("got %d sweeps, want 3", got+1)
		}
		s.targets[0].Enforce = true
		s.configure()
		synctest.Wait()
		s.expectEntries("t", "10.0.0.2")
		s.deletePods("B")
		s.wait(59 * time.Second)
		s.targets = []Target{s.targets[0]}
		s.targets[0].Enforce = false
		s.configure()
		s.wait(time.Hour)
		s.expectEntries("t", "10.0.0.2")
	})
}

// TestScrubChecksTables verifies that table state is checked periodically and on reconfiguration.
func TestScrubChecksTables(t *testing.T) {
	withFixture(t, "", func(s *fixture) {
		s.wait(time.Minute)
		s.configure()
		s.wait(time.Second)
		if got := s.drainSweepTimes(); got != "0s 1m0s" {
			t.Errorf("unexpected sweep times: %s", got)
		}
		s.updatePods("A run grace=1h 10.0.0.1")
		s.deletePods("A") // its containers may keep running
		s.wait(11 * time.Minute)
		if got := s.drainSweepTimes(); got != "6m0s 11m0s" {
			t.Errorf("unexpected sweep times: %s", got)
		}
	})
}

// TestScrubReconfigure verifies that a new grace period applies to pending releases, and that no sweeps run without
// targets.
func TestScrubReconfigure(t *testing.T) {
	withFixture(t, "", func(s *fixture) {
		s.updatePods("A run 10.0.0.1", "B run 10.0.0.2", "C run 10.0.0.3")
		s.tables["t"].put("10.0.0.1", "10.0.0.2", "10.0.0.3")
		s.updatePods("A run")
		s.wait(5 * time.Second)
		s.grace = 20 * time.Second
		s.configure()
		s.wait(15*time.Second - 1)
		s.expectEntries("t", "10.0.0.1 10.0.0.2 10.0.0.3")
		s.wait(1)
		s.expectEntries("t", "10.0.0.2 10.0.0.3")
		s.updatePods("B run")
		s.wait(5 * time.Second)
		s.grace = 2 * time.Second
		s.configure()
		synctest.Wait()
		s.expectEntries("t", "10.0.0.3")
		s.updatePods("C run")
		s.Configure(nil, s.grace, s.limit, nil)
		s.drainSweepTimes()
		s.wait(time.Hour)
		s.expectEntries("t", "10.0.0.3")
		if got := s.drainSweepTimes(); got != "" {
			t.Errorf("unexpected sweep times: %s", got)
		}
		s.configure()
		synctest.Wait()
		s.expectEntries("t", "")
	})
}

// TestScrubCooldown verifies that a slow table is not read continuously.
func TestScrubCooldown(t *testing.T) {
	withFixture(t, "", func(s *fixture) {
		s.tables["t"].beforeRead = func(context.Context) error { s.sleep(3 * time.Second); return nil }
		for i := range 60 {
			s.updatePods(fmt.Sprintf("P%d run 10.0.0.%d", i, i+1))
			s.tables["t"].put(fmt.Sprintf("10.0.0.%d", i+1))
			s.updatePods(fmt.Sprintf("P%d run", i))
			s.wait(time.Second)
		}
		s.wait(time.Minute)
		s.expectEntries("t", "")
		if n := len(strings.Fields(s.drainSweepTimes())); n > 9 { // each sweep takes 15s including its cooldown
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
			withFixture(t, "bad, t", func(s *fixture) {
				s.updatePods("A run 10.0.0.1", "B run 10.0.0.2")
				s.tables["t"].put("10.0.0.1", "10.0.0.2")
				s.tables["bad"].put("10.0.0.1", "10.0.0.2")
				s.tables["bad"].setReadErr(test.err)
				synctest.Wait()
				s.wait(recheckInterval)
				s.expectState("bad", test.state, test.wantMessage)
				s.expectState("t", dataplane.StateOK, "")
				s.updatePods("A run")
				s.wait(10 * time.Second)
				s.expectEntries("t", "10.0.0.2")
				s.expectEntries("bad", "10.0.0.2") // partial results are valid
				s.tables["bad"].put("10.0.0.1")
				s.wait(14 * time.Second)
				s.expectEntries("bad", "10.0.0.2") // removed by the next sweep
				s.wait(time.Hour)
				if test.completes {
					s.expectReleases("")
					return
				}
				s.expectReleases("A 10.0.0.1")
				s.tables["bad"].beforeRead = func(context.Context) error { return test.err }
				s.tables["bad"].put("10.0.0.1")
				s.drainSweepTimes()
				s.wait(time.Hour)
				s.expectEntries("bad", "10.0.0.1 10.0.0.2")
				if n := len(strings.Fields(s.drainSweepTimes())); n > 13 {
					t.Errorf("got %d sweeps in an hour, want at most 13", n)
				}
				s.tables["bad"].beforeRead = nil
				s.tables["bad"].setReadErr(nil)
				s.wait(recheckInterval)
				s.expectState("bad", dataplane.StateOK, "")
				s.expectEntries("bad", "10.0.0.2")
				s.wait(time.Minute)
				s.expectReleases("")
			})
		})
	}
}

// TestScrubTooManyReleases verifies that the oldest releases beyond MaxReleases are dropped and logged.
func TestScrubTooManyReleases(t *testing.T) {
	withFixture(t, "t report", func(s *fixture) {
		a := testutil.IP("10.0.0.0")
		s.updateTracker(func(now time.Time) { // in one update, because each one reschedules all releases
			for i := range podip.MaxReleases + 2 {
				a = a.Next()
				uid := fmt.Sprint("P", i)
				s.tracker.Update(testutil.ParsePod(uid, []string{"run", a.String()}), now)
				s.tracker.Delete(uid, now)
			}
		})
		s.tables["t"].put("10.0.0.1", "10.0.0.2", "10.0.0.3")
		s.wait(recheckInterval)
		if all := s.logs.FilterMessageSnippet("dropping the oldest").All(); len(all) != 2 ||
			all[0].ContextMap()["ip"] != "10.0.0.1" || all[1].ContextMap()["pod"] != "ns/p1" {
			t.Errorf("unexpected logs: %v", all)
		}
		if n := len(s.Releases()); n > podip.MaxReleases {
			t.Errorf("got %d releases, want at most MaxReleases", n)
		}
	})
}

// TestScrubUnderLoad verifies that tables converge without deadlock under pod churn and concurrent writes.
func TestScrubUnderLoad(t *testing.T) {
	withFixture(t, "t, u cluster, v scrub", func(s *fixture) {
		ctx, stop := context.WithCancel(context.Background())
		done := make(chan struct{})
		go func() { // continuously rewrites a live pod's entries
			defer close(done)
			for i := 0; ctx.Err() == nil; i++ {
				for _, m := range s.tables {
					m.put("10.0.9.9", fmt.Sprintf("10.0.9.9,tcp:%d", i%5))
					if !m.has("10.0.9.9") {
						s.Error("a live pod's entry is missing")
					}
					m.remove(fmt.Sprintf("10.0.9.9,tcp:%d", (i+2)%5))
				}
				s.sleep(7 * time.Millisecond)
			}
		}()
		s.updatePods("Z run 10.0.9.9")
		workers := make(chan struct{})
		for w := range 4 {
			go func() {
				for i := range 50 {
					uid, a := fmt.Sprintf("P%d-%d", w, i), fmt.Sprintf("10.0.%d.%d", w, i%10+1)
					s.updatePods(uid + " run grace=1s " + a)
					for _, m := range s.tables {
						m.put(a, a+",tcp:80")
					}
					s.sleep(time.Duration(w+1) * 90 * time.Millisecond)
					if i%3 == 0 {
						s.updatePods(uid + " run grace=1s")
					}
					s.Releases()
					s.deletePods(uid)
				}
				workers <- struct{}{}
			}()
		}
		for range 4 {
			<-workers
		}
		s.wait(2 * time.Minute)
		stop()
		<-done
		for name, m := range s.tables {
			for text := range strings.FieldsSeq(m.entryTexts()) {
				if !strings.HasPrefix(text, "10.0.9.9") {
					t.Errorf("stale entry in %s: %s", name, text)
				}
			}
			if !m.has("10.0.9.9") {
				t.Errorf("%s has lost a live pod's entry", name)
			}
		}
		s.expectReleases("")
	})
}

// TestScrubIsQuiet verifies that an idle Scrubber logs nothing.
func TestScrubIsQuiet(t *testing.T) {
	withFixture(t, "", func(s *fixture) {
		s.updatePods("A run 10.0.0.1")
		s.wait(time.Hour)
		if all := s.logs.All(); len(all) != 0 {
			t.Errorf("unexpected logs: %v", all)
		}
	})
}
