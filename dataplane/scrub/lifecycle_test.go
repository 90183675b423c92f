package scrub

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/journal"
	"github.com/unstale/unstale/dataplane/podip"
)

// expectJournalPods checks the UIDs of the pods in the saved journal, in order.
func (f *fixture) expectJournalPods(want ...string) {
	f.Helper()
	checkpoint, err := journal.Dir(f.dir).Load()
	testutil.NoError(f.T, err)
	var got []string
	for _, p := range checkpoint.Pods {
		got = append(got, p.UID)
	}
	if !slices.Equal(got, want) {
		f.Errorf("got pods %v in the journal, want %v", got, want)
	}
}

// blockJournalSaves makes saving the journal fail, by creating a directory in place of its temporary file.
func (f *fixture) blockJournalSaves() {
	f.Helper()
	testutil.NoError(f.T, os.Mkdir(filepath.Join(f.dir, "journal.new"), 0o700))
}

// unblockJournalSaves undoes blockJournalSaves.
func (f *fixture) unblockJournalSaves() {
	f.Helper()
	testutil.NoError(f.T, os.Remove(filepath.Join(f.dir, "journal.new")))
}

// TestScrubShutdown verifies that a canceled Scrubber finishes the removal in progress and starts no other removal. The
// sweep covers table "t" and then table "u". The test stops a series of agents, each at a different stage of that
// sweep. Each new agent starts with "A run", which lists no IP, and so finds that pod A has released the IP in the
// journal.
func TestScrubShutdown(t *testing.T) {
	withTargets(t, []targetSpec{{name: "t"}, {name: "u"}}, func(f *fixture) {
		f.updatePods("A run 10.0.0.1")
		f.tables["t"].put("10.0.0.1")
		f.tables["u"].put("10.0.0.1")
		f.releaseIPsOf("A")

		// Canceled while reading a table: nothing is queried, removed or reported.
		f.tables["t"].beforeRead = func(ctx context.Context) error {
			f.cancel()
			return ctx.Err()
		}
		f.wait(gracePeriod)
		f.expectEntries("t", "10.0.0.1")
		f.expectEntries("u", "10.0.0.1")
		f.shutDown()
		f.expectNoRequests()
		if _, reported := f.lastFinding("u", "10.0.0.1"); reported {
			t.Error("an interrupted sweep was reported")
		}
		f.tables["t"].beforeRead = nil

		// Canceled after a removal, as another pod takes the IP: the entry is still restored.
		f.startWithPods([]podip.Pod{parsePodSpec("A run")})
		f.expectReleases("A 10.0.0.1") // loaded from the journal
		f.tables["t"].afterRemove = func() {
			f.cancel()
			f.setAPIPods("B run 10.0.0.1")
		}
		f.wait(gracePeriod)
		f.expectEntries("t", "10.0.0.1") // restored
		f.expectEntries("u", "10.0.0.1") // not attempted
		f.shutDown()
		f.deleteAPIPods("B")

		// Canceled after a removal from the first table: the second table is left alone.
		f.startWithPods([]podip.Pod{parsePodSpec("A run")})
		f.tables["t"].afterRemove = func() { f.cancel() }
		f.wait(gracePeriod)
		f.expectNoEntries("t")
		f.expectEntries("u", "10.0.0.1")
		f.shutDown()

		// Canceled at the start of a removal: that removal completes.
		f.tables["t"].put("10.0.0.1")
		f.startWithPods([]podip.Pod{parsePodSpec("A run")})
		f.tables["t"].beforeRemove = func(ctx context.Context) error {
			f.cancel()
			return ctx.Err()
		}
		f.tables["t"].afterRemove = nil
		f.wait(gracePeriod)
		f.expectNoEntries("t") // a removal in progress is not canceled
		f.expectEntries("u", "10.0.0.1")
		f.shutDown()

		// The next agent removes the remaining entry.
		f.startWithPods([]podip.Pod{parsePodSpec("A run")})
		f.wait(gracePeriod)
		f.expectNoEntries("u")
	})
}

// TestScrubTableBlocks verifies that a blocked table does not block pod updates or journal writes.
func TestScrubTableBlocks(t *testing.T) {
	withFixture(t, func(f *fixture) {
		f.updatePods("A run 10.0.0.1")
		f.tables["t"].put("10.0.0.1", "10.0.0.2")

		// The sweep of A's IP blocks until the agent stops.
		f.tables["t"].beforeRead = func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		}
		f.releaseIPsOf("A")
		f.wait(15 * time.Second)

		// Pod updates and journal writes still work.
		f.updatePods("B run 10.0.0.2")
		f.deletePods("B")
		f.expectReleases("A 10.0.0.1", "B 10.0.0.2")
		f.wait(time.Second)
		f.expectJournalPods("A", "B")

		// The next agent removes the entries of both IPs.
		f.shutDown()
		f.tables["t"].beforeRead = nil
		f.startWithPods([]podip.Pod{parsePodSpec("A run")}) // pod A has no IP, and pod B no longer exists
		f.wait(time.Minute)
		f.expectNoEntries("t")
	})
}

// TestScrubWaitsForSync verifies that nothing is removed or saved before the initial sync (cilium#19367, cilium#29667).
func TestScrubWaitsForSync(t *testing.T) {
	dir := t.TempDir()

	// According to the journal, pod A has 10.0.0.1. The pod no longer exists.
	before := podip.Checkpoint{
		BootID: "boot",
		Pods: []podip.PodRecord{{
			PodRef: podip.PodRef{Namespace: "ns", Name: "a", UID: "A"},
			IPs:    testutil.HeldIPs(testutil.IP("10.0.0.1")),
		}},
	}
	if err := journal.Dir(dir).Save(before); err != nil {
		t.Fatal(err)
	}

	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, dir, targetSpec{name: "t"})
		f.tables["t"].put("10.0.0.1", "10.0.0.2")

		// The first agent never syncs. It acts neither on the absence of pod A nor on B's release of its IP.
		f.start()
		f.updatePods("B run 10.0.0.2")
		f.releaseIPsOf("B")
		f.wait(time.Hour)
		f.shutDown()
		f.expectEntries("t", "10.0.0.1", "10.0.0.2")
		f.expectAtMostSweeps(0)
		f.expectNoRequests()
		checkpoint, err := journal.Dir(dir).Load()
		if err != nil || fmt.Sprint(checkpoint) != fmt.Sprint(before) {
			t.Errorf("unexpected journal %+v, error %v", checkpoint, err)
		}

		// The second agent syncs, finds that pod A was deleted, and removes its entry.
		f.start()
		f.setCachedPod("B run") // pod B still has no IP
		f.MarkSynced()
		f.wait(30 * time.Second)
		f.expectEntries("t", "10.0.0.2") // B's IP was never journaled
		f.shutDown()
	})
}

// TestScrubAfterCrash verifies that an IP released while the agent is down is scrubbed,
// but only with a valid journal.
func TestScrubAfterCrash(t *testing.T) {
	allEntries := []string{"10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"}
	for name, test := range map[string]struct {
		changeJournal func(t *testing.T, file string)
		wantEntries   []string
	}{
		"valid journal": {
			changeJournal: func(*testing.T, string) {},
			wantEntries:   []string{"10.0.0.2", "10.0.0.3"}, // one IP is still in use, and no pod ever had the other
		},
		"missing journal": {
			changeJournal: func(t *testing.T, file string) { testutil.NoError(t, os.Remove(file)) },
			wantEntries:   allEntries,
		},
		"corrupt journal": {
			changeJournal: func(t *testing.T, file string) { testutil.NoError(t, os.Truncate(file, 200)) }, // cut off its end
			wantEntries:   allEntries,
		},
		"node rebooted": {
			changeJournal: changeBootID,
			wantEntries:   allEntries,
		},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(f *fixture) {
				f.updatePods("A run 10.0.0.1", "B run 10.0.0.2", "D run 10.0.0.4") // no pod ever has 10.0.0.3
				f.tables["t"].put(allEntries...)
				f.wait(time.Second)

				// Simulate a crash by undoing the save on shutdown.
				file := filepath.Join(f.dir, "journal")
				beforeShutdown := testutil.Must(os.ReadFile(file))
				f.shutDown()
				testutil.NoError(t, os.WriteFile(file, beforeShutdown, 0o600))
				test.changeJournal(t, file)

				// The next agent finds that pod D was deleted, and that pod A has released its IP: "A run" lists no IP.
				f.deleteAPIPods("D")
				f.start()
				f.updatePods("A run", "B run 10.0.0.2")
				f.MarkSynced()
				f.wait(time.Hour)
				f.expectEntries("t", test.wantEntries...)
			})
		})
	}
}

// changeBootID rewrites a journal file as if it had been saved before a reboot.
func changeBootID(t *testing.T, file string) {
	d := journal.Dir(filepath.Dir(file))
	checkpoint, err := d.Load()
	testutil.NoError(t, err)
	checkpoint.BootID = "another"
	testutil.NoError(t, d.Save(checkpoint))
}

// TestScrubSavesJournal verifies that saves are rate-limited, and that a failure is retried and logged once.
func TestScrubSavesJournal(t *testing.T) {
	withFixture(t, func(f *fixture) {
		expectLoggedFailures := func(want int) {
			f.Helper()
			const message = "failed to save journal; IPs released while the agent is down will be missed"
			if got := f.logs.FilterMessage(message).Len(); got != want {
				f.Errorf("failure logged %d times, want %d", got, want)
			}
		}

		// The first update is saved immediately, and later ones after saveInterval.
		f.wait(time.Minute)
		f.updatePods("A run 10.0.0.1")
		synctest.Wait()
		f.expectJournalPods("A")
		f.updatePods("B run 10.0.0.2")
		f.wait(saveInterval - time.Nanosecond)
		f.updatePods("C run 10.0.0.3")
		f.expectJournalPods("A")
		f.wait(time.Nanosecond)
		f.expectJournalPods("A", "B", "C")

		// Repeated failures are logged once, and leave the previous journal intact.
		f.wait(time.Minute)
		f.blockJournalSaves()
		f.updatePods("D run 10.0.0.4")
		f.wait(time.Minute)
		f.updatePods("E run 10.0.0.5")
		f.wait(time.Minute)
		f.expectJournalPods("A", "B", "C")
		expectLoggedFailures(1)

		// The save is retried without another pod update.
		f.unblockJournalSaves()
		f.wait(recheckInterval)
		f.expectJournalPods("A", "B", "C", "D", "E")

		// A failure that follows a success is logged again.
		f.blockJournalSaves()
		f.updatePods("F run 10.0.0.6")
		f.wait(time.Second)
		expectLoggedFailures(2)

		// Shutdown saves the updates that are still waiting for saveInterval.
		f.unblockJournalSaves()
		f.updatePods("G run 10.0.0.7")
		synctest.Wait()
		f.updatePods("H run 10.0.0.8")
		f.shutDown() // saves the journal
		f.expectJournalPods("A", "B", "C", "D", "E", "F", "G", "H")
	})
}

// TestScrubSavesJournalOnShutdown verifies that a failed save is retried on shutdown.
func TestScrubSavesJournalOnShutdown(t *testing.T) {
	withFixture(t, func(f *fixture) {
		f.wait(time.Minute)

		// The save that follows the pod update fails.
		f.blockJournalSaves()
		f.updatePods("A run 10.0.0.1")
		f.wait(time.Second)

		f.unblockJournalSaves()
		f.shutDown()
		f.expectJournalPods("A")
	})
}

// TestScrubSavesCompletedReleases verifies that a deleted pod is dropped from the journal once the Scrubber has finished
// with its IP.
func TestScrubSavesCompletedReleases(t *testing.T) {
	withFixture(t, func(f *fixture) {
		// Pod A is deleted gracefully.
		f.updatePods("A run 10.0.0.1")
		f.updatePods("A run terminating stopped 10.0.0.1")
		f.deletePods("A")

		// The sweep after the grace period finds no entries, so the Scrubber stops tracking the IP, and then saves the journal.
		f.wait(20 * time.Second)
		f.expectNoReleases()
		f.wait(time.Second)
		f.expectJournalPods() // none
	})
}
