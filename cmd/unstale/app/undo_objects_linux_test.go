package app

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/diagnosis/advice"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/undo"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// deleteWidgets creates n Widgets of deleted nodes and sweeps them. It returns their records, which are not in the history yet.
func (f *fixture) deleteWidgets(n int) (apiserver.CRD, []status.UndoRecord) {
	crd := f.installWidgets()
	for i := range n {
		f.applyWidget(crd, fmt.Sprint("gone-", i), fmt.Sprintf("spec: {command: run-%d}\nstatus: {phase: Ready}", i))
	}
	f.configure("maxStale: 100%\nobjects:\n" + f.widgetTarget(crd, "widgets", "nodeName: {name: {}}"))
	return crd, f.sweepToRecords()
}

// createBackup adds the records to the history as a backup, as an agent or a forger would.
func (f *fixture) createBackup(records ...status.UndoRecord) {
	f.Helper()
	name := apiserver.Unique("backup")
	f.createRemoval(f.namespace, name, 0, compress(framework.ReadFile(f.T, f.writeRecords(records...))))
	label := fmt.Appendf(nil, `{"metadata": {"labels": {%q: %q}}}`, v1alpha1.ReasonLabel, v1alpha1.ReasonBackup)
	_, err := f.server.Dynamic().Resource(v1alpha1.Removals).Patch(f.Context(), f.namespace+"-"+name, types.MergePatchType, label, metav1.PatchOptions{})
	framework.Equal(f, err, nil)
}

// TestObjectsFromHistoryNeedPrompt has one backup with a record of the deletion, one without, and one with an unconfirmed record.
func TestObjectsFromHistoryNeedPrompt(t *testing.T) {
	f := newFixture(t)
	crd, records := f.deleteWidgets(3)
	f.createBackup(records...)
	f.saveHistory(func(h *undo.History) {
		h.Add(verdict.NodeNotFound, records[0])
		h.AddUnconfirmed(verdict.NodeNotFound, records[2])
	})

	startInTerminal(t, f.command("undo", "--since=1h")).wait().expect(t, exitFailed, "left out 3 objects", "add --create-objects")
	f.run("undo", "--since=1h", "--create-objects").expect(t, exitUsage, "not a terminal")
	f.run("undo", "--since=1h", "--create-objects", "--yes").expect(t, exitFailed, "--yes would create it unseen")
	f.run("undo", "--since=1h", "--create-objects", "--dry-run", "--node=gone-0").
		expect(t, exitOK, "run-0", "left out 2 records of other nodes").expectAbsent(t, "unconfirmed", "run-1")
	startInTerminal(t, f.command("undo", "--since=1h", "--create-objects")).waitFor(prompt).send("n\n").wait().expect(t, exitOK)
	framework.Equal(t, f.widgetNames(crd), "")

	asking := startInTerminal(t, f.command("undo", "--since=1h", "--create-objects")).waitFor(prompt)
	result{stdout: asking.output}.expect(t, exitOK, "run-0", "run-1", "run-2", "can forge").expectCount(t, "unconfirmed", 2)
	asking.send("y\n").wait().expect(t, exitOK, "3 restored")
	framework.Equal(t, asYAML(t, f.getWidget(crd, "gone-1").Object["status"]), "phase: Ready\n")
	f.run("undo", "--since=1h", "--yes").expect(t, exitOK, "3 unchanged")
}

// TestManyObjectsGoToFile runs the commands that undo prints in place of its question.
func TestManyObjectsGoToFile(t *testing.T) {
	f := newFixture(t)
	crd, records := f.deleteWidgets(advice.MaxPromptedObjects + 1)
	f.createBackup(records...)

	cmd := f.command("undo", "--since=1h", "--create-objects")
	r := startInTerminal(t, cmd).wait().expect(t, exitFailed, "too many for one question")
	r.expectAbsent(t, prompt)
	follow := func(description string) *terminal {
		_, line, _ := strings.Cut(r.stdout, description+":")
		line, _, _ = strings.Cut(line, "\n")
		next := newCommand(t, strings.Fields(line)[1:]...)
		next.Dir = cmd.Dir
		return startInTerminal(t, next)
	}
	follow("Review the file").wait().expect(t, exitOK, "run-0", "run-10", "11 to restore")
	framework.Equal(t, f.widgetNames(crd), "")
	follow("Restore the file").waitFor(prompt).send("y\n").wait().expect(t, exitOK, "11 restored")

	files, _ := filepath.Glob(filepath.Join(cmd.Dir, "unstale-objects-*"))
	framework.Equal(t, len(files), 1)
}

// TestBackupIsJoinedWithItsDeletion has two versions of one object, which were saved long before its deletion, and a backup that
// no recent record refers to.
func TestBackupIsJoinedWithItsDeletion(t *testing.T) {
	f := newFixture(t)
	_, records := f.deleteWidgets(3)
	f.saveHistory(func(h *undo.History) { h.Add(verdict.NodeNotFound, records[0], records[2]) })
	last, first, unrelated := records[0], records[0], records[1]
	last.Time, first.Time, unrelated.Time = time.Now().Add(-2*time.Hour), time.Now().Add(-3*time.Hour), time.Now().Add(-2*time.Hour)
	first.Manifest = []byte(strings.Replace(string(first.Manifest), "run-0", "outdated", 1))
	f.createBackup(last, first, unrelated)

	f.run("undo", "--since=1h", "--create-objects", "--dry-run").
		expect(t, exitFailed, "run-0", "not in these records: 1 skipped", "room for newer ones", "1 to restore").expectAbsent(t, "outdated", "run-1", "unconfirmed")
}

// TestForgedBackupStaysWithinTargets verifies that a backup adds no entries, and no object that no target selects.
func TestForgedBackupStaysWithinTargets(t *testing.T) {
	f := newFixture(t)
	entries := f.sweepToRecords()
	for i := range entries {
		entries[i].Manifest = []byte("{}")
	}
	f.createBackup(entries...)
	f.run("undo", "--since=1h", "--yes").expect(t, exitUsage, "no matching undo records")

	forged := f.forgeRecords()
	for i := range forged {
		forged[i].Time = time.Now()
	}
	f.createBackup(forged...)
	startInTerminal(t, f.command("undo", "--since=1h", "--create-objects")).wait().expect(t, exitFailed, "no target allows", "0 to restore")
}

// TestUndoOfLogSkipsRestoredObjects has a log with each deletion twice, as after a retry.
func TestUndoOfLogSkipsRestoredObjects(t *testing.T) {
	f := newFixture(t)
	_, records := f.deleteWidgets(2)
	complete := f.writeRecords(records...)
	for i := range records {
		records[i].Manifest = nil
	}
	log := f.writeRecords(slices.Concat(records, records)...)
	f.run("undo", log, "--yes").expect(t, exitFailed, "0 unchanged, 2 cannot be restored")
	f.run("undo", complete, "--yes", "--create-objects").expect(t, exitOK, "2 restored")
	f.run("undo", log, "--yes").expect(t, exitOK, "2 unchanged, 0 cannot be restored")
}

// TestUndoBoundsItsMemory has 16 backups that take a few kilobytes each in the cluster, and a hundred megabytes once they are decoded.
// Half of the objects exist, so that undo compares them.
func TestUndoBoundsItsMemory(t *testing.T) {
	if isRaceBuild() {
		t.Skip("the race detector multiplies the memory")
	}
	f := newFixture(t)
	crd, records := f.deleteWidgets(16)
	for i, record := range records {
		record.Manifest = bytes.Replace(record.Manifest, []byte(`"spec":{`), []byte(`"spec":{"list":[`+strings.Repeat("{},", 1_390_000)+`{}],`), 1)
		f.createBackup(record)
		if i%2 == 0 {
			f.applyWidget(crd, record.Object.Name, "")
		}
	}
	cmd := f.command("undo", "--since=1h", "--create-objects", "--dry-run")
	stdout, err := cmd.StdoutPipe()
	if err := errors.Join(err, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	// The output is written last, and does not fit in the pipe, so the process is still there.
	stdout.Read(make([]byte, 1))
	if peak := peakMemory(t, cmd.Process.Pid); peak > 900<<20 {
		t.Errorf("got a peak RSS of %d MiB, want less than 1 GB", peak>>20)
	}
	text, _ := io.ReadAll(stdout)
	cmd.Wait()
	result{stdout: string(text[max(len(text)-10_000, 0):]), code: cmd.ProcessState.ExitCode()}.
		expect(t, exitFailed, "has different content", "too much to print", "1 to restore")
}
