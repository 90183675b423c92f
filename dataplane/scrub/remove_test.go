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
	claims := map[string]func(*fixture){
		"API pod":            func(f *fixture) { f.setAPIPods("B run 10.0.0.1") },
		"cached pod":         func(f *fixture) { f.UpdatePod(testutil.ParsePod("B", strings.Fields("run 10.0.0.1"))) },
		"cached and API pod": func(f *fixture) { f.updatePods("B run 10.0.0.1") },
		"force-deleted cached pod": func(f *fixture) {
			f.UpdatePod(testutil.ParsePod("B", strings.Fields("run 10.0.0.1")))
			f.DeletePod("B")
		},
		"host IP": func(f *fixture) {
			f.setHost(func(host *dataplane.HostState) { host.IPs[testutil.IP("10.0.0.1")] = "eth1" },
				nil)
		},
	}
	stages := map[string]func(*fixture, func()){
		"during read": func(f *fixture, fn func()) {
			f.tables["t"].beforeRead = func(context.Context) error { fn(); return nil }
		},
		"after query": func(f *fixture, fn func()) { f.onResponse(func(string) { fn() }) },
		"before removal": func(f *fixture, fn func()) {
			f.tables["t"].beforeRemove = func(context.Context) error { fn(); return nil }
		},
		"after removal": func(f *fixture, fn func()) {
			f.tables["t"].afterRemove = func(context.Context) error { fn(); return nil }
		},
	}
	for claimant, claimIP := range claims {
		for stage, runAtStage := range stages {
			t.Run(claimant+" "+stage, func(t *testing.T) {
				withFixture(t, "", func(f *fixture) {
					f.updatePods("A run 10.0.0.1", "C run 10.0.0.3")
					f.tables["t"].put("10.0.0.1", "10.0.0.3")
					before := f.tables["t"].entries["10.0.0.1"]
					f.updatePods("A run", "C run")
					done := false
					runAtStage(f, func() {
						if !done && time.Since(f.startTime) >= f.gracePeriod {
							done = true
							claimIP(f)
						}
					})
					f.wait(10 * time.Second)
					f.expectEntries("t", "10.0.0.1")
					if after := f.tables["t"].entries["10.0.0.1"]; fmt.Sprint(after) != fmt.Sprint(before) {
						t.Errorf("entry changed from %+v to %+v", before, after)
					}
					if finding, found := f.lastFinding("t", "10.0.0.1"); !found || finding.Removed || finding.Verdict == verdict.Remove {
						t.Errorf("unexpected finding: %+v", finding)
					}
					f.expectFinding("t", "10.0.0.3", "Remove IPReleased, removed")
					// A claim that is detected in time prevents the removal attempt.
					inCache := claimant != "API pod" && claimant != "host IP"
					detectedInTime := stage == "during read" || (stage == "after query" && inCache)
					if attempted := strings.Contains(f.loggedRemovals(), "t 10.0.0.1"); attempted == detectedInTime {
						t.Errorf("unexpected removal attempts: %s", f.loggedRemovals())
					}
				})
			})
		}
	}
}

// TestScrubRetriesRestoredEntry verifies that an entry restored because of a newer release is reevaluated later.
func TestScrubRetriesRestoredEntry(t *testing.T) {
	withFixture(t, "", func(f *fixture) {
		f.updatePods("A run 10.0.0.1")
		f.tables["t"].add(newInterfaceEntry(9))
		f.updatePods("A run")
		f.updatePods("B run 10.0.0.1")
		f.tables["t"].beforeRemove = func(context.Context) error { f.updatePods("B run"); return nil }
		f.wait(10 * time.Second)
		f.expectFinding("t", "10.0.0.1", "Wait GracePeriodActive")
		f.expectEntries("t", "10.0.0.1")

		// Pod B gets the IP back and keeps it during the next removal.
		f.tables["t"].beforeRemove = nil
		f.updatePods("B run 10.0.0.1")
		f.wait(10 * time.Second)
		f.expectEntries("t", "")
		f.expectFinding("t", "10.0.0.1", "Remove InterfaceDeleted, removed")
	})
}

// TestScrubRemovalFails verifies that ownership is rechecked after a failed removal, which may have taken effect.
func TestScrubRemovalFails(t *testing.T) {
	withFixture(t, "", func(f *fixture) {
		f.updatePods("A run 10.0.0.1")
		f.tables["t"].put("10.0.0.1", "10.0.0.2")
		f.updatePods("A run")
		f.tables["t"].removeErrs["10.0.0.1"] = errors.New("timeout")
		f.tables["t"].afterRemove = func(context.Context) error { // the removal took effect despite the error
			f.tables["t"].remove("10.0.0.1")
			f.setAPIPods("B run 10.0.0.1")
			return nil
		}
		f.wait(10 * time.Second)
		finding := f.expectFinding("t", "10.0.0.1", "Keep Unconfirmed")
		if want := "not removed: timeout"; finding.Message != want {
			t.Errorf("got message %q, want %q", finding.Message, want)
		}
		f.expectEntries("t", "10.0.0.1 10.0.0.2")
	})
}

// lossyTable simulates entries that are updated during their removal and cannot be restored.
type lossyTable struct{ *memTable }

func (t lossyTable) Remove(_ context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	outcomes := make([]dataplane.Outcome, len(entries))
	for i := range outcomes {
		outcomes[i] = dataplane.Outcome{Result: dataplane.Conflict,
			Err: errors.New("a newer entry was removed, and the map is full")}
	}
	return outcomes
}

// TestScrubNewerEntryLost verifies that losing a concurrently updated entry is logged, and that the removal is retried.
func TestScrubNewerEntryLost(t *testing.T) {
	withFixture(t, "", func(f *fixture) {
		f.targets[0].Table = lossyTable{f.tables["t"]}
		f.configure()
		f.updatePods("A run 10.0.0.1")
		f.tables["t"].put("10.0.0.1")
		f.updatePods("A run")
		f.wait(10 * time.Second)
		finding := f.expectFinding("t", "10.0.0.1", "Wait Modified")
		if want := "a newer entry was removed, and the map is full"; finding.Message != want {
			t.Errorf("got message %q, want %q", finding.Message, want)
		}
		if f.logs.FilterMessageSnippet("updated during its removal").FilterField(zap.String("target", "t")).Len() != 1 {
			t.Errorf("unexpected logs: %v", f.logs.All())
		}
		f.targets[0].Table = f.tables["t"]
		f.configure()
		f.wait(2 * time.Second)
		f.expectEntries("t", "")
	})
}

// TestScrubRecreatedEntry verifies that ErrRecreated is not treated as a restore failure.
func TestScrubRecreatedEntry(t *testing.T) {
	withFixture(t, "", func(f *fixture) {
		f.updatePods("A run 10.0.0.1")
		f.tables["t"].put("10.0.0.1")
		f.updatePods("A run")
		f.tables["t"].afterRemove = func(context.Context) error { f.setAPIPods("B run 10.0.0.1"); return nil }
		f.tables["t"].beforeRestore = func(context.Context) error { return fmt.Errorf("connection: %w", dataplane.ErrRecreated) }
		f.wait(10 * time.Second)
		f.expectEntries("t", "")
		finding := f.expectFinding("t", "10.0.0.1", "Keep IPInUse, removed")
		if want := "no longer confirmed stale after removal: pod ns/b now holds the IP and may own the entry; connection: the entry is recreated on demand"; finding.Message != want {
			t.Errorf("got message %q, want %q", finding.Message, want)
		}
		if f.logs.FilterMessage("failed to restore entry").Len() != 0 {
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
			withFixture(t, "t, u", func(f *fixture) {
				f.updatePods("A run 10.0.0.1", "B run 10.0.0.2")
				f.tables["t"].put("10.0.0.1", "10.0.0.2")
				f.tables["u"].put("10.0.0.1", "10.0.0.2")
				f.updatePods("A run", "B run")
				f.tables["t"].afterRemove = func(context.Context) error {
					time.Sleep(test.latency)
					if test.latency > time.Second {
						f.setAPIPods("C run 10.0.0.1")
					}
					return nil
				}
				f.drainRequests()
				f.wait(15 * time.Second)
				if got := f.drainRequests(); got != test.requests {
					t.Errorf("got requests %s, want %s", got, test.requests)
				}
				if test.latency > time.Second { // C took the IP during the removal from the first table
					f.expectEntries("t", "10.0.0.1")
					f.expectEntries("u", "10.0.0.1")
					f.expectFinding("u", "10.0.0.1", "Keep IPInUse")
				} else {
					f.expectEntries("t", "")
					f.expectEntries("u", "")
				}
			})
		})
	}
}

// TestScrubRestoresAfterFailedRecheck verifies that an entry is restored if the ownership recheck fails, and
// that restore errors are reported.
func TestScrubRestoresAfterFailedRecheck(t *testing.T) {
	withFixture(t, "", func(f *fixture) {
		f.updatePods("A run 10.0.0.1")
		f.tables["t"].put("10.0.0.1")
		f.updatePods("A run")
		f.tables["t"].afterRemove = func(context.Context) error { f.setAPIError(errors.New("injected error")); return nil }
		f.wait(10 * time.Second)
		f.expectEntries("t", "10.0.0.1")
		finding := f.expectFinding("t", "10.0.0.1", "Keep Unconfirmed")
		if want := "restored after removal: cannot confirm that the IP is unused: injected error"; !strings.HasPrefix(finding.Message, want) {
			t.Errorf("got message %q, want prefix %q", finding.Message, want)
		}

		// The retry removes the entry again. This time a new pod has the IP, and the restore fails.
		f.setAPIError(nil)
		f.tables["t"].afterRemove = func(context.Context) error { f.setAPIPods("B run 10.0.0.1"); return nil }
		f.tables["t"].beforeRestore = func(context.Context) error { return errors.New("full") }
		f.wait(2 * time.Second)
		f.expectEntries("t", "")
		finding = f.expectFinding("t", "10.0.0.1", "Keep Unconfirmed")
		if want := "; the restore failed: full"; !strings.HasSuffix(finding.Message, want) {
			t.Errorf("got message %q, want suffix %q", finding.Message, want)
		}
		if got := f.logs.FilterMessage("failed to restore entry").Len(); got != 1 {
			t.Errorf("got %d logs of a failed restore, want 1", got)
		}
	})
}

func TestRestoreDoesNotOverwriteReaddedEntry(t *testing.T) {
	withFixture(t, "", func(f *fixture) {
		f.updatePods("A run 10.0.0.1")
		f.tables["t"].put("10.0.0.1")
		f.updatePods("A run")
		f.tables["t"].afterRemove = func(context.Context) error {
			f.setAPIPods("B run 10.0.0.1")
			f.tables["t"].put("10.0.0.1")
			f.tables["t"].modifyValue("10.0.0.1")
			return nil
		}
		f.wait(10 * time.Second)
		if got, want := f.tables["t"].String(), "t 10.0.0.1 = v1'\n"; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

// TestScrubRemovesReaddedEntry verifies that an entry re-added by a lagging writer is removed again.
func TestScrubRemovesReaddedEntry(t *testing.T) {
	withFixture(t, "", func(f *fixture) {
		f.updatePods("A run 10.0.0.1")
		f.tables["t"].put("10.0.0.1")
		f.updatePods("A run")
		f.wait(10 * time.Second)
		f.expectEntries("t", "")
		for range 5 {
			f.wait(time.Second)
			f.tables["t"].put("10.0.0.1", "10.0.0.1,tcp:80")
			f.wait(9*time.Second - 1)
			f.expectEntries("t", "10.0.0.1 10.0.0.1,tcp:80")
			f.wait(1)
			f.expectEntries("t", "")
		}
		f.wait(10 * time.Second)
		f.expectReleases("")
		f.tables["t"].put("10.0.0.1") // the release is complete, so the entry cannot be attributed
		f.wait(time.Hour)
		f.expectEntries("t", "10.0.0.1")
	})
}

// TestScrubAlreadyRemoved verifies that an entry that its writer removes first is not reported as removed.
func TestScrubAlreadyRemoved(t *testing.T) {
	withFixture(t, "", func(f *fixture) {
		f.updatePods("A run 10.0.0.1")
		f.tables["t"].put("10.0.0.1")
		f.updatePods("A run")
		f.tables["t"].beforeRemove = func(context.Context) error { f.tables["t"].remove("10.0.0.1"); return nil }
		f.drainRequests()
		f.wait(10 * time.Second)
		finding := f.expectFinding("t", "10.0.0.1", "Remove IPReleased")
		if want := "; already removed by another process"; !strings.HasSuffix(finding.Message, want) || f.drainRequests() != "node" {
			t.Errorf("got message %q, want it to contain %q", finding.Message, want)
		}
		f.wait(recheckInterval)
		f.expectReleases("")
	})
}

// TestScrubLogsBeforeRemoval verifies that an entry's raw bytes are logged, and the write confirmed, before its
// removal.
func TestScrubLogsBeforeRemoval(t *testing.T) {
	withFixture(t, "", func(f *fixture) {
		f.updatePods("A run 10.0.0.1")
		f.tables["t"].put("10.0.0.1")
		f.updatePods("A run")
		var order []string
		f.setRecorder(func() (func() error, error) {
			order = append(order, fmt.Sprint("opened, logged ", f.logs.FilterMessage("removing").Len()))
			return func() error {
				order = append(order, fmt.Sprint("written, logged ", f.logs.FilterMessage("removing").Len()))
				return nil
			}, nil
		})
		f.tables["t"].beforeRemove = func(context.Context) error { order = append(order, "removed"); return nil }
		f.wait(10 * time.Second)
		if got, want := strings.Join(order, ", "), "opened, logged 0, written, logged 1, removed"; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
		fields := f.logs.FilterMessage("removing").All()[0].ContextMap()
		if got, want := fmt.Sprint(fields), "map[entry:10.0.0.1 ip:10.0.0.1 key:31302e302e302e31 pod:ns/a reason:IPReleased table:t target:t uid:A value:7631]"; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}
