package scrub

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/status/verdict"
)

// TestScrubConcurrentClaim verifies that an entry is kept or restored if its IP is claimed at any stage of a sweep.
func TestScrubConcurrentClaim(t *testing.T) {
	claim := map[string]func(*fixture){
		"API pod":            func(s *fixture) { s.setAPIPods("B run 10.0.0.1") },
		"cached pod":         func(s *fixture) { s.UpdatePod(testutil.ParsePod("B", strings.Fields("run 10.0.0.1"))) },
		"cached and API pod": func(s *fixture) { s.updatePods("B run 10.0.0.1") },
		"force-deleted cached pod": func(s *fixture) {
			s.UpdatePod(testutil.ParsePod("B", strings.Fields("run 10.0.0.1")))
			s.DeletePod("B")
		},
		"host IP": func(s *fixture) {
			s.setHost(func(sim *dataplane.HostState) { sim.IPs[testutil.IP("10.0.0.1")] = "eth1" },
				nil)
		},
	}
	when := map[string]func(*fixture, func()){
		"during read": func(s *fixture, fn func()) {
			s.tables["t"].beforeRead = func(context.Context) error { fn(); return nil }
		},
		"after query": func(s *fixture, fn func()) { s.onResponse(func(string) { fn() }) },
		"before removal": func(s *fixture, fn func()) {
			s.tables["t"].beforeRemove = func(context.Context) error { fn(); return nil }
		},
		"after removal": func(s *fixture, fn func()) {
			s.tables["t"].afterRemove = func(context.Context) error { fn(); return nil }
		},
	}
	for claimant, claim := range claim {
		for stage, when := range when {
			t.Run(claimant+" "+stage, func(t *testing.T) {
				withFixture(t, "", func(s *fixture) {
					s.updatePods("A run 10.0.0.1", "C run 10.0.0.3")
					s.tables["t"].put("10.0.0.1", "10.0.0.3")
					before := s.tables["t"].entries["10.0.0.1"]
					s.updatePods("A run", "C run")
					done := false
					when(s, func() {
						if !done && time.Since(s.startTime) >= s.grace {
							done = true
							claim(s)
						}
					})
					s.wait(10 * time.Second)
					s.expectEntries("t", "10.0.0.1")
					if after := s.tables["t"].entries["10.0.0.1"]; fmt.Sprint(after) != fmt.Sprint(before) {
						t.Errorf("entry changed from %+v to %+v", before, after)
					}
					if f, found := s.lastFinding("t", "10.0.0.1"); !found || f.Removed || f.Verdict == verdict.Remove {
						t.Errorf("unexpected finding: %+v", f)
					}
					s.expectFinding("t", "10.0.0.3", "Remove IPReleased, removed")
					// A claim that is detected in time prevents the removal attempt.
					known := stage == "during read" || stage == "after query" &&
						claimant != "API pod" && claimant != "host IP"
					if attempted := strings.Contains(s.loggedRemovals(), "t 10.0.0.1"); attempted == known {
						t.Errorf("unexpected removal attempts: %s", s.loggedRemovals())
					}
				})
			})
		}
	}
}

// TestScrubRetriesRestoredEntry verifies that an entry restored because of a newer release is reevaluated later.
func TestScrubRetriesRestoredEntry(t *testing.T) {
	withFixture(t, "", func(s *fixture) {
		s.updatePods("A run 10.0.0.1")
		s.tables["t"].add(withInterface(9))
		s.updatePods("A run")
		s.updatePods("B run 10.0.0.1")
		s.tables["t"].beforeRemove = func(context.Context) error { s.updatePods("B run"); return nil }
		s.wait(10 * time.Second)
		s.expectFinding("t", "10.0.0.1", "Wait GracePeriodActive")
		s.expectEntries("t", "10.0.0.1")
		s.tables["t"].beforeRemove = nil
		s.updatePods("B run 10.0.0.1")
		s.wait(10 * time.Second)
		s.expectEntries("t", "")
		s.expectFinding("t", "10.0.0.1", "Remove InterfaceDeleted, removed")
	})
}

// TestScrubRemovalFails verifies that ownership is rechecked after a failed removal, which may have taken effect.
func TestScrubRemovalFails(t *testing.T) {
	withFixture(t, "", func(s *fixture) {
		s.updatePods("A run 10.0.0.1")
		s.tables["t"].put("10.0.0.1", "10.0.0.2")
		s.updatePods("A run")
		s.tables["t"].removeErrs["10.0.0.1"] = errors.New("timeout")
		s.tables["t"].afterRemove = func(context.Context) error { // the removal took effect despite the error
			s.tables["t"].remove("10.0.0.1")
			s.setAPIPods("B run 10.0.0.1")
			return nil
		}
		s.wait(10 * time.Second)
		f := s.expectFinding("t", "10.0.0.1", "Keep Unconfirmed")
		if f.Message != "not removed: timeout" {
			t.Errorf("unexpected message: %q", f.Message)
		}
		s.expectEntries("t", "10.0.0.1 10.0.0.2")
	})
}

// lossyTable reports that each removal lost a newer entry.
type lossyTable struct{ *memTable }

func (t lossyTable) Remove(_ context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	outcomes := make([]dataplane.Outcome, len(entries))
	for i := range outcomes {
		outcomes[i] = dataplane.Outcome{Result: dataplane.Conflict,
			Err: errors.New("a newer entry was removed, and the map is full")}
	}
	return outcomes
}

// TestScrubNewerEntryLost verifies that the loss of a newer entry is logged and the removal is retried.
func TestScrubNewerEntryLost(t *testing.T) {
	withFixture(t, "", func(s *fixture) {
		s.targets[0].Table = lossyTable{s.tables["t"]}
		s.configure()
		s.updatePods("A run 10.0.0.1")
		s.tables["t"].put("10.0.0.1")
		s.updatePods("A run")
		s.wait(10 * time.Second)
		f := s.expectFinding("t", "10.0.0.1", "Wait Modified")
		if f.Message != "a newer entry was removed, and the map is full" {
			t.Errorf("unexpected message: %q", f.Message)
		}
		if s.logs.FilterMessage("a newer entry was lost").FilterField(zap.String("target", "t")).Len() != 1 {
			t.Errorf("unexpected logs: %v", s.logs.All())
		}
		s.targets[0].Table = s.tables["t"]
		s.configure()
		s.wait(2 * time.Second)
		s.expectEntries("t", "")
	})
}

// TestScrubRecreatedEntry verifies that ErrRecreated is not treated as a restore failure.
func TestScrubRecreatedEntry(t *testing.T) {
	withFixture(t, "", func(s *fixture) {
		s.updatePods("A run 10.0.0.1")
		s.tables["t"].put("10.0.0.1")
		s.updatePods("A run")
		s.tables["t"].afterRemove = func(context.Context) error { s.setAPIPods("B run 10.0.0.1"); return nil }
		s.tables["t"].beforeRestore = func(context.Context) error { return fmt.Errorf("connection: %w", dataplane.ErrRecreated) }
		s.wait(10 * time.Second)
		s.expectEntries("t", "")
		f := s.expectFinding("t", "10.0.0.1", "Keep IPInUse, removed")
		if f.Message != "removed, though right after its removal pod ns/b now holds the IP and may own the entry; connection: the entry is recreated on demand" {
			t.Errorf("unexpected message: %q", f.Message)
		}
		if s.logs.FilterMessage("failed to restore entry").Len() != 0 {
			t.Error("ErrRecreated was logged as a restore failure")
		}
	})
}

// TestScrubRefreshesLiveState verifies that ownership is queried again after a slow table.
func TestScrubRefreshesLiveState(t *testing.T) {
	for name, test := range map[string]struct {
		latency  time.Duration
		requests string
	}{
		"quick": {time.Second, "node node node"},
		"slow":  {time.Second + 1, "node node node node"},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, "t, u", func(s *fixture) {
				s.updatePods("A run 10.0.0.1", "B run 10.0.0.2")
				s.tables["t"].put("10.0.0.1", "10.0.0.2")
				s.tables["u"].put("10.0.0.1", "10.0.0.2")
				s.updatePods("A run", "B run")
				s.tables["t"].afterRemove = func(context.Context) error {
					s.sleep(test.latency)
					if test.latency > time.Second {
						s.setAPIPods("C run 10.0.0.1")
					}
					return nil
				}
				s.drainRequests()
				s.wait(15 * time.Second)
				if got := s.drainRequests(); got != test.requests {
					t.Errorf("got requests %s, want %s", got, test.requests)
				}
				if test.latency > time.Second { // C took the IP during the removal from the first table
					s.expectEntries("t", "10.0.0.1")
					s.expectEntries("u", "10.0.0.1")
					s.expectFinding("u", "10.0.0.1", "Keep IPInUse")
				} else {
					s.expectEntries("t", "")
					s.expectEntries("u", "")
				}
			})
		})
	}
}

// TestScrubRestores verifies that an entry is restored if the ownership recheck fails, and that restore errors are
// reported.
func TestScrubRestores(t *testing.T) {
	withFixture(t, "", func(s *fixture) {
		s.updatePods("A run 10.0.0.1")
		s.tables["t"].put("10.0.0.1")
		s.updatePods("A run")
		s.tables["t"].afterRemove = func(context.Context) error { s.setAPIError(errors.New("injected error")); return nil }
		s.wait(10 * time.Second)
		s.expectEntries("t", "10.0.0.1")
		f := s.expectFinding("t", "10.0.0.1", "Keep Unconfirmed")
		if !strings.HasPrefix(f.Message,
			"restored because right after its removal cannot confirm that the IP is unused: injected error") {
			t.Errorf("unexpected message: %q", f.Message)
		}
		s.setAPIError(nil)
		s.tables["t"].afterRemove = func(context.Context) error { s.setAPIPods("B run 10.0.0.1"); return nil }
		s.tables["t"].beforeRestore = func(context.Context) error { return errors.New("full") }
		s.wait(2 * time.Second)
		s.expectEntries("t", "")
		f = s.expectFinding("t", "10.0.0.1", "Keep Unconfirmed")
		if !strings.HasSuffix(f.Message, ", but the restore failed: full") ||
			s.logs.FilterMessage("failed to restore entry").Len() != 1 {
			t.Errorf("unexpected message: %q", f.Message)
		}
	})
	// A restore does not overwrite an entry that the writer re-added.
	withFixture(t, "", func(s *fixture) {
		s.updatePods("A run 10.0.0.1")
		s.tables["t"].put("10.0.0.1")
		s.updatePods("A run")
		s.tables["t"].afterRemove = func(context.Context) error {
			s.setAPIPods("B run 10.0.0.1")
			s.tables["t"].put("10.0.0.1")
			s.tables["t"].modifyValue("10.0.0.1")
			return nil
		}
		s.wait(10 * time.Second)
		if got := s.tables["t"].String(); got != "t 10.0.0.1 = v1'\n" {
			t.Errorf("unexpected result: %v", got)
		}
	})
}

// TestScrubLateWriter verifies that an entry re-added by a lagging writer is removed again.
func TestScrubLateWriter(t *testing.T) {
	withFixture(t, "", func(s *fixture) {
		s.updatePods("A run 10.0.0.1")
		s.tables["t"].put("10.0.0.1")
		s.updatePods("A run")
		s.wait(10 * time.Second)
		s.expectEntries("t", "")
		for range 5 {
			s.wait(time.Second)
			s.tables["t"].put("10.0.0.1", "10.0.0.1,tcp:80")
			s.wait(9*time.Second - 1)
			s.expectEntries("t", "10.0.0.1 10.0.0.1,tcp:80")
			s.wait(1)
			s.expectEntries("t", "")
		}
		s.wait(10 * time.Second)
		s.expectReleases("")
		s.tables["t"].put("10.0.0.1") // the release is complete, so the entry cannot be attributed
		s.wait(time.Hour)
		s.expectEntries("t", "10.0.0.1")
	})
}

// TestScrubAlreadyRemoved verifies that an entry that its writer removes first is not reported as removed.
func TestScrubAlreadyRemoved(t *testing.T) {
	withFixture(t, "", func(s *fixture) {
		s.updatePods("A run 10.0.0.1")
		s.tables["t"].put("10.0.0.1")
		s.updatePods("A run")
		s.tables["t"].beforeRemove = func(context.Context) error { s.tables["t"].remove("10.0.0.1"); return nil }
		s.drainRequests()
		s.wait(10 * time.Second)
		f := s.expectFinding("t", "10.0.0.1", "Remove IPReleased")
		if !strings.HasSuffix(f.Message, "; already removed by another process") || s.drainRequests() != "node" {
			t.Errorf("unexpected message: %q", f.Message)
		}
		s.wait(recheckInterval)
		s.expectReleases("")
	})
}

// TestScrubLogsBeforeRemoval verifies that an entry's raw bytes are logged, and the write confirmed, before its
// removal.
func TestScrubLogsBeforeRemoval(t *testing.T) {
	withFixture(t, "", func(s *fixture) {
		s.updatePods("A run 10.0.0.1")
		s.tables["t"].put("10.0.0.1")
		s.updatePods("A run")
		var order []string
		s.setRecorder(func() (func() error, error) {
			order = append(order, fmt.Sprint("opened, logged ", s.logs.FilterMessage("removing").Len()))
			return func() error {
				order = append(order, fmt.Sprint("written, logged ", s.logs.FilterMessage("removing").Len()))
				return nil
			}, nil
		})
		s.tables["t"].beforeRemove = func(context.Context) error { order = append(order, "removed"); return nil }
		s.wait(10 * time.Second)
		if got := strings.Join(order, ", "); got != "opened, logged 0, written, logged 1, removed" {
			t.Errorf("unexpected result: %v", got)
		}
		fields := s.logs.FilterMessage("removing").All()[0].ContextMap()
		if got := fmt.Sprint(fields); got != "map[address:10.0.0.1 entry:10.0.0.1 key:31302e302e302e31 pod:ns/a reason:IPReleased table:t target:t uid:A value:7631]" {
			t.Errorf("unexpected result: %v", got)
		}
	})
}
