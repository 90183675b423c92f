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
	withFixture(t, "t, u", func(s *fixture) {
		prepare := func() {
			s.updatePods("A run 10.0.0.1")
			s.tables["t"].put("10.0.0.1")
			s.tables["u"].put("10.0.0.1")
			s.updatePods("A run")
		}
		prepare()
		s.tables["t"].beforeRead = func(ctx context.Context) error { s.cancel(); return ctx.Err() }
		s.wait(10 * time.Second)
		s.expectEntries("t", "10.0.0.1")
		s.expectEntries("u", "10.0.0.1")
		s.shutDown()
		if got := s.drainRequests(); got != "" {
			t.Errorf("unexpected API requests: %s", got)
		}
		if _, reported := s.lastFinding("u", "10.0.0.1"); reported {
			t.Error("an interrupted sweep was reported")
		}
		s.tables["t"].beforeRead = nil

		s.start()
		s.UpdatePod(testutil.ParsePod("A", []string{"run"}))
		s.MarkSynced()
		s.configure()
		s.expectReleases("A 10.0.0.1") // loaded from the journal
		s.tables["t"].afterRemove = func(context.Context) error { s.cancel(); s.setAPIPods("B run 10.0.0.1"); return nil }
		s.wait(10 * time.Second)
		s.expectEntries("t", "10.0.0.1") // restored
		s.expectEntries("u", "10.0.0.1") // not attempted
		s.shutDown()
		s.deleteAPIPods("B")

		s.start()
		s.UpdatePod(testutil.ParsePod("A", []string{"run"}))
		s.MarkSynced()
		s.configure()
		s.tables["t"].afterRemove = func(context.Context) error { s.cancel(); return nil }
		s.wait(10 * time.Second)
		s.expectEntries("t", "")
		s.expectEntries("u", "10.0.0.1")
		s.shutDown()

		s.start()
		s.tables["t"].put("10.0.0.1")
		s.UpdatePod(testutil.ParsePod("A", []string{"run"}))
		s.MarkSynced()
		s.configure()
		s.tables["t"].beforeRemove = func(ctx context.Context) error { s.cancel(); return ctx.Err() }
		s.tables["t"].afterRemove = nil
		s.wait(10 * time.Second)
		s.expectEntries("t", "") // a removal in progress is not canceled
		s.expectEntries("u", "10.0.0.1")
		s.shutDown()

		s.start() // the next agent removes the remaining entry
		s.UpdatePod(testutil.ParsePod("A", []string{"run"}))
		s.MarkSynced()
		s.configure()
		s.wait(10 * time.Second)
		s.expectEntries("u", "")
	})
}

// TestScrubTableBlocks verifies that a blocked table does not block pod updates or journal writes.
func TestScrubTableBlocks(t *testing.T) {
	withFixture(t, "", func(s *fixture) {
		s.updatePods("A run 10.0.0.1")
		s.tables["t"].put("10.0.0.1", "10.0.0.2")
		s.tables["t"].beforeRead = func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }
		s.updatePods("A run")
		s.wait(15 * time.Second)
		s.updatePods("B run 10.0.0.2")
		s.deletePods("B")
		s.configure()
		s.expectReleases("A 10.0.0.1, B 10.0.0.2")
		s.wait(time.Second)
		if j, err := JournalDir(s.dir).Load(); err != nil || len(j.Pods) != 2 {
			t.Errorf("unexpected journal %+v, error %v", j, err)
		}
		s.shutDown()
		s.tables["t"].beforeRead = nil
		s.start()
		s.UpdatePod(testutil.ParsePod("A", []string{"run"}))
		s.MarkSynced()
		s.configure()
		s.wait(time.Minute)
		s.expectEntries("t", "")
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
		s := newFixture(t, dir, "")
		s.tables["t"].put("10.0.0.1", "10.0.0.2")
		s.start()
		s.configure()
		s.updatePods("B run 10.0.0.2")
		s.updatePods("B run")
		s.wait(time.Hour)
		s.shutDown()
		s.expectEntries("t", "10.0.0.1 10.0.0.2")
		if got := s.drainSweepTimes() + s.drainRequests(); got != "" {
			t.Errorf("unexpected result: %v", got)
		}
		if j, err := JournalDir(dir).Load(); err != nil || fmt.Sprint(j) != fmt.Sprint(before) {
			t.Errorf("unexpected journal %+v, error %v", j, err)
		}
		s.start()
		s.configure()
		s.UpdatePod(testutil.ParsePod("B", []string{"run"}))
		s.MarkSynced()
		s.wait(30 * time.Second)
		s.expectEntries("t", "10.0.0.2") // B's IP was never journaled
		s.shutDown()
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
			withFixture(t, "", func(s *fixture) {
				s.updatePods("A run 10.0.0.1", "B run 10.0.0.2", "D run 10.0.0.4")
				s.tables["t"].put("10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4")
				s.wait(time.Second)
				kept := testutil.Must(os.ReadFile(filepath.Join(s.dir, journalName)))
				s.shutDown()
				// Simulate a crash by undoing the save on shutdown.
				testutil.NoError(t, os.WriteFile(filepath.Join(s.dir, journalName), kept, 0o600))
				test.journal(t, filepath.Join(s.dir, journalName))
				s.deleteAPIPods("D")
				s.start()
				s.updatePods("A run", "B run 10.0.0.2")
				s.MarkSynced()
				s.configure()
				s.wait(time.Hour)
				s.expectEntries("t", test.want)
			})
		})
	}
}

func changeBootID(t *testing.T, file string) {
	d := JournalDir(filepath.Dir(file))
	j, err := d.Load()
	testutil.NoError(t, err)
	j.BootID = "another"
	testutil.NoError(t, d.Save(j))
}

// TestScrubSavesJournal verifies that saves are rate-limited, and that a failure is retried and logged once.
func TestScrubSavesJournal(t *testing.T) {
	withFixture(t, "", func(s *fixture) {
		written := func() string {
			j, err := JournalDir(s.dir).Load()
			testutil.NoError(t, err)
			var uids []string
			for _, p := range j.Pods {
				uids = append(uids, p.UID)
			}
			return strings.Join(uids, " ")
		}
		s.wait(time.Minute)
		s.updatePods("A run 10.0.0.1")
		synctest.Wait()
		if got := written(); got != "A" {
			t.Errorf("got pods %q after the first update, want A", got)
		}
		s.updatePods("B run 10.0.0.2")
		s.wait(saveInterval - 1)
		s.updatePods("C run 10.0.0.3")
		if got := written(); got != "A" {
			t.Errorf("got pods %q before saveInterval, want A", got)
		}
		s.wait(1)
		if got := written(); got != "A B C" {
			t.Errorf("got pods %q after saveInterval, want A to C", got)
		}
		s.wait(time.Minute)
		testutil.NoError(t, os.Mkdir(filepath.Join(s.dir, "journal.new"), 0o700)) // makes saves fail
		s.updatePods("D run 10.0.0.4")
		s.wait(time.Minute)
		s.updatePods("E run 10.0.0.5")
		s.wait(time.Minute)
		if got := written(); got != "A B C" {
			t.Errorf("got pods %q while saves fail, want A to C", got)
		}
		if n := s.logs.FilterMessage("failed to save journal; IPs released while the agent is down will be missed").Len(); n != 1 {
			t.Errorf("failure logged %d times, want 1", n)
		}
		testutil.NoError(t, os.Remove(filepath.Join(s.dir, "journal.new")))
		s.wait(recheckInterval)
		if got := written(); got != "A B C D E" {
			t.Errorf("got pods %q after the retry, want A to E", got)
		}
		testutil.NoError(t, os.Mkdir(filepath.Join(s.dir, "journal.new"), 0o700))
		s.updatePods("F run 10.0.0.6")
		s.wait(time.Second)
		if n := s.logs.FilterMessage("failed to save journal; IPs released while the agent is down will be missed").Len(); n != 2 {
			t.Errorf("failure logged %d times, want 2", n)
		}
		testutil.NoError(t, os.Remove(filepath.Join(s.dir, "journal.new")))
		s.updatePods("G run 10.0.0.7")
		synctest.Wait()
		s.updatePods("H run 10.0.0.8")
		s.shutDown() // saves the journal
		if got := written(); got != "A B C D E F G H" {
			t.Errorf("got pods %q after shutdown, want A to H", got)
		}
		testutil.NoError(t, os.Remove(filepath.Join(s.dir, journalName)))
		s.start() // no changes to save
		s.MarkSynced()
		s.configure()
		s.wait(time.Minute)
		s.shutDown()
		if names := journalFiles(t, s.dir); len(names) != 0 {
			t.Errorf("got files %v, want none", names)
		}
	})
}

// TestScrubSavesJournalOnShutdown verifies that a failed save is retried on shutdown.
func TestScrubSavesJournalOnShutdown(t *testing.T) {
	withFixture(t, "", func(s *fixture) {
		s.wait(time.Minute)
		testutil.NoError(t, os.Mkdir(filepath.Join(s.dir, "journal.new"), 0o700))
		s.updatePods("A run 10.0.0.1")
		s.wait(time.Second)
		testutil.NoError(t, os.Remove(filepath.Join(s.dir, "journal.new")))
		s.shutDown()
		if j, err := JournalDir(s.dir).Load(); err != nil || len(j.Pods) != 1 {
			t.Errorf("unexpected journal %+v, error %v", j, err)
		}
	})
}

// TestScrubSavesCompletedReleases verifies that completed releases are dropped from the journal.
func TestScrubSavesCompletedReleases(t *testing.T) {
	withFixture(t, "", func(s *fixture) {
		s.updatePods("A run 10.0.0.1")
		s.updatePods("A run terminating stopped 10.0.0.1")
		s.deletePods("A")
		s.wait(20 * time.Second)
		s.expectReleases("")
		s.wait(time.Second)
		if j, err := JournalDir(s.dir).Load(); err != nil || len(j.Pods) != 0 {
			t.Errorf("unexpected journal %+v, error %v", j, err)
		}
	})
}
