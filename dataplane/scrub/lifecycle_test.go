package scrub

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
)

// TestScrubShutdown verifies that cancellation finishes the removal in progress and starts no new ones.
func TestScrubShutdown(t *testing.T) {
	withFixture(t, "t, u", func(f *fixture) {
		prepare := func() {
			f.updatePods("A run 10.0.0.1")
			f.tables["t"].put("10.0.0.1")
			f.tables["u"].put("10.0.0.1")
			f.updatePods("A run")
		}

		// Canceled while reading a table: nothing is queried, removed or reported.
		prepare()
		f.tables["t"].beforeRead = func(ctx context.Context) error { f.cancel(); return ctx.Err() }
		f.wait(10 * time.Second)
		f.expectEntries("t", "10.0.0.1")
		f.expectEntries("u", "10.0.0.1")
		f.shutDown()
		if got := f.drainRequests(); got != "" {
			t.Errorf("got API requests %q, want none", got)
		}
		if _, reported := f.lastFinding("u", "10.0.0.1"); reported {
			t.Error("an interrupted sweep was reported")
		}
		f.tables["t"].beforeRead = nil

		// Canceled after a removal, as another pod takes the IP: the entry is still restored.
		f.start()
		f.UpdatePod(testutil.ParsePod("A", []string{"run"}))
		f.MarkSynced()
		f.configure()
		f.expectReleases("A 10.0.0.1") // loaded from the journal
		f.tables["t"].afterRemove = func(context.Context) error { f.cancel(); f.setAPIPods("B run 10.0.0.1"); return nil }
		f.wait(10 * time.Second)
		f.expectEntries("t", "10.0.0.1") // restored
		f.expectEntries("u", "10.0.0.1") // not attempted
		f.shutDown()
		f.deleteAPIPods("B")

		// Canceled after a removal from the first table: the second table is left alone.
		f.start()
		f.UpdatePod(testutil.ParsePod("A", []string{"run"}))
		f.MarkSynced()
		f.configure()
		f.tables["t"].afterRemove = func(context.Context) error { f.cancel(); return nil }
		f.wait(10 * time.Second)
		f.expectEntries("t", "")
		f.expectEntries("u", "10.0.0.1")
		f.shutDown()

		// Canceled at the start of a removal: that removal completes.
		f.start()
		f.tables["t"].put("10.0.0.1")
		f.UpdatePod(testutil.ParsePod("A", []string{"run"}))
		f.MarkSynced()
		f.configure()
		f.tables["t"].beforeRemove = func(ctx context.Context) error { f.cancel(); return ctx.Err() }
		f.tables["t"].afterRemove = nil
		f.wait(10 * time.Second)
		f.expectEntries("t", "") // a removal in progress is not canceled
		f.expectEntries("u", "10.0.0.1")
		f.shutDown()

		f.start() // the next agent removes the remaining entry
		f.UpdatePod(testutil.ParsePod("A", []string{"run"}))
		f.MarkSynced()
		f.configure()
		f.wait(10 * time.Second)
		f.expectEntries("u", "")
	})
}

// TestScrubTableBlocks verifies that a blocked table does not block pod updates or journal writes.
func TestScrubTableBlocks(t *testing.T) {
	withFixture(t, "", func(f *fixture) {
		f.updatePods("A run 10.0.0.1")
		f.tables["t"].put("10.0.0.1", "10.0.0.2")
		f.tables["t"].beforeRead = func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }
		f.updatePods("A run")
		f.wait(15 * time.Second)
		f.updatePods("B run 10.0.0.2")
		f.deletePods("B")
		f.configure()
		f.expectReleases("A 10.0.0.1, B 10.0.0.2")
		f.wait(time.Second)
		if checkpoint, err := JournalDir(f.dir).Load(); err != nil || len(checkpoint.Pods) != 2 {
			t.Errorf("unexpected journal %+v, error %v", checkpoint, err)
		}
		f.shutDown()
		f.tables["t"].beforeRead = nil
		f.start()
		f.UpdatePod(testutil.ParsePod("A", []string{"run"}))
		f.MarkSynced()
		f.configure()
		f.wait(time.Minute)
		f.expectEntries("t", "")
	})
}

// TestScrubWaitsForSync verifies that nothing is removed or saved before the initial sync (cilium#19367, cilium#29667).
func TestScrubWaitsForSync(t *testing.T) {
	dir := t.TempDir()
	before := podip.Checkpoint{BootID: "boot",
		Pods: []podip.PodRecord{{PodRef: podip.PodRef{Namespace: "ns", Name: "a", UID: "A"},
			PrimaryIPs: testutil.ParsePod("A", []string{"10.0.0.1"}).IPs}}}
	if err := JournalDir(dir).Save(before); err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, dir, "")
		f.tables["t"].put("10.0.0.1", "10.0.0.2")
		f.start()
		f.configure()
		f.updatePods("B run 10.0.0.2")
		f.updatePods("B run")
		f.wait(time.Hour)
		f.shutDown()
		f.expectEntries("t", "10.0.0.1 10.0.0.2")
		if got := f.drainSweepTimes() + f.drainRequests(); got != "" {
			t.Errorf("got sweeps or API requests before the initial sync: %s", got)
		}
		if checkpoint, err := JournalDir(dir).Load(); err != nil || fmt.Sprint(checkpoint) != fmt.Sprint(before) {
			t.Errorf("unexpected journal %+v, error %v", checkpoint, err)
		}
		f.start()
		f.configure()
		f.UpdatePod(testutil.ParsePod("B", []string{"run"}))
		f.MarkSynced()
		f.wait(30 * time.Second)
		f.expectEntries("t", "10.0.0.2") // B's IP was never journaled
		f.shutDown()
	})
}

// TestScrubAfterCrash verifies that an IP released while the agent is down is scrubbed (aws-network-policy-agent#620),
// but only with a valid journal.
func TestScrubAfterCrash(t *testing.T) {
	for name, test := range map[string]struct {
		journal func(t *testing.T, file string)
		want    string
	}{
		"valid journal": {func(*testing.T, string) {}, "10.0.0.2 10.0.0.3"},
		"missing journal": {func(t *testing.T, file string) { testutil.NoError(t, os.Remove(file)) },
			"10.0.0.1 10.0.0.2 10.0.0.3 10.0.0.4"},
		"corrupt journal": {func(t *testing.T, file string) { testutil.NoError(t, os.Truncate(file, 200)) },
			"10.0.0.1 10.0.0.2 10.0.0.3 10.0.0.4"},
		"node rebooted": {func(t *testing.T, file string) { changeBootID(t, file) },
			"10.0.0.1 10.0.0.2 10.0.0.3 10.0.0.4"},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, "", func(f *fixture) {
				f.updatePods("A run 10.0.0.1", "B run 10.0.0.2", "D run 10.0.0.4")
				f.tables["t"].put("10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4")
				f.wait(time.Second)
				kept := testutil.Must(os.ReadFile(filepath.Join(f.dir, journalName)))
				f.shutDown()
				// Simulate a crash by undoing the save on shutdown.
				testutil.NoError(t, os.WriteFile(filepath.Join(f.dir, journalName), kept, 0o600))
				test.journal(t, filepath.Join(f.dir, journalName))
				f.deleteAPIPods("D")
				f.start()
				f.updatePods("A run", "B run 10.0.0.2")
				f.MarkSynced()
				f.configure()
				f.wait(time.Hour)
				f.expectEntries("t", test.want)
			})
		})
	}
}

// changeBootID rewrites a journal file as if it had been saved before a reboot.
func changeBootID(t *testing.T, file string) {
	d := JournalDir(filepath.Dir(file))
	checkpoint, err := d.Load()
	testutil.NoError(t, err)
	checkpoint.BootID = "another"
	testutil.NoError(t, d.Save(checkpoint))
}

// TestScrubSavesJournal verifies that saves are rate-limited, and that a failure is retried and logged once.
func TestScrubSavesJournal(t *testing.T) {
	withFixture(t, "", func(f *fixture) {
		written := func() string {
			checkpoint, err := JournalDir(f.dir).Load()
			testutil.NoError(t, err)
			var uids []string
			for _, p := range checkpoint.Pods {
				uids = append(uids, p.UID)
			}
			return strings.Join(uids, " ")
		}

		// The first update is saved immediately, and later ones after saveInterval.
		f.wait(time.Minute)
		f.updatePods("A run 10.0.0.1")
		synctest.Wait()
		if got := written(); got != "A" {
			t.Errorf("got pods %q after the first update, want A", got)
		}
		f.updatePods("B run 10.0.0.2")
		f.wait(saveInterval - 1)
		f.updatePods("C run 10.0.0.3")
		if got := written(); got != "A" {
			t.Errorf("got pods %q before saveInterval, want A", got)
		}
		f.wait(1)
		if got := written(); got != "A B C" {
			t.Errorf("got pods %q after saveInterval, want A to C", got)
		}

		// Repeated failures are logged once, and leave the previous journal intact.
		f.wait(time.Minute)
		testutil.NoError(t, os.Mkdir(filepath.Join(f.dir, "journal.new"), 0o700)) // makes saves fail
		f.updatePods("D run 10.0.0.4")
		f.wait(time.Minute)
		f.updatePods("E run 10.0.0.5")
		f.wait(time.Minute)
		if got := written(); got != "A B C" {
			t.Errorf("got pods %q while saves fail, want A to C", got)
		}
		if n := f.logs.FilterMessage("failed to save journal; IPs released while the agent is down will be missed").Len(); n != 1 {
			t.Errorf("failure logged %d times, want 1", n)
		}

		// The save is retried without another pod update.
		testutil.NoError(t, os.Remove(filepath.Join(f.dir, "journal.new")))
		f.wait(recheckInterval)
		if got := written(); got != "A B C D E" {
			t.Errorf("got pods %q after the retry, want A to E", got)
		}

		// A failure that follows a success is logged again.
		testutil.NoError(t, os.Mkdir(filepath.Join(f.dir, "journal.new"), 0o700))
		f.updatePods("F run 10.0.0.6")
		f.wait(time.Second)
		if n := f.logs.FilterMessage("failed to save journal; IPs released while the agent is down will be missed").Len(); n != 2 {
			t.Errorf("failure logged %d times, want 2", n)
		}

		// Shutdown saves the updates that are still waiting for saveInterval.
		testutil.NoError(t, os.Remove(filepath.Join(f.dir, "journal.new")))
		f.updatePods("G run 10.0.0.7")
		synctest.Wait()
		f.updatePods("H run 10.0.0.8")
		f.shutDown() // saves the journal
		if got := written(); got != "A B C D E F G H" {
			t.Errorf("got pods %q after shutdown, want A to H", got)
		}

		// An agent without pods writes no journal.
		testutil.NoError(t, os.Remove(filepath.Join(f.dir, journalName)))
		f.start() // no changes to save
		f.MarkSynced()
		f.configure()
		f.wait(time.Minute)
		f.shutDown()
		if names := journalFiles(t, f.dir); len(names) != 0 {
			t.Errorf("got files %v, want none", names)
		}
	})
}

// TestScrubSavesJournalOnShutdown verifies that a failed save is retried on shutdown.
func TestScrubSavesJournalOnShutdown(t *testing.T) {
	withFixture(t, "", func(f *fixture) {
		f.wait(time.Minute)
		testutil.NoError(t, os.Mkdir(filepath.Join(f.dir, "journal.new"), 0o700))
		f.updatePods("A run 10.0.0.1")
		f.wait(time.Second)
		testutil.NoError(t, os.Remove(filepath.Join(f.dir, "journal.new")))
		f.shutDown()
		if checkpoint, err := JournalDir(f.dir).Load(); err != nil || len(checkpoint.Pods) != 1 {
			t.Errorf("unexpected journal %+v, error %v", checkpoint, err)
		}
	})
}

// TestScrubSavesCompletedReleases verifies that completed releases are dropped from the journal.
func TestScrubSavesCompletedReleases(t *testing.T) {
	withFixture(t, "", func(f *fixture) {
		f.updatePods("A run 10.0.0.1")
		f.updatePods("A run terminating stopped 10.0.0.1")
		f.deletePods("A")
		f.wait(20 * time.Second)
		f.expectReleases("")
		f.wait(time.Second)
		if checkpoint, err := JournalDir(f.dir).Load(); err != nil || len(checkpoint.Pods) != 0 {
			t.Errorf("unexpected journal %+v, error %v", checkpoint, err)
		}
	})
}
