package app

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/undo"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func compress(text string) []byte {
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	w.Write([]byte(text))
	w.Close()
	return out.Bytes()
}

// createRemoval adds a Removal to the history of a SweepReport. size is what its annotation claims.
func (f *fixture) createRemoval(report, name string, size int, records []byte) {
	f.Helper()
	installOnce(f.T, f.server, deploy.RemovalCRD)
	encoded, _ := json.Marshal(records)
	// Go cannot decode the time, which must not matter.
	f.server.Apply(f, "", fmt.Sprintf(`{"apiVersion": "unstale.dev/v1alpha1", "kind": "Removal", "time": "2026-01-01t00:00:00z", "records": %s,
"metadata": {"name": "%s-%s", "labels": {%q: %q}, "annotations": {%q: "%d"}}}`,
		encoded, f.namespace, name, v1alpha1.ReportLabel, report, v1alpha1.SizeAnnotation, size))
}

// TestUndoFromHistory kills an agent once it has removed entries and an object. Its history must list them, and restore the
// entries exactly. The log is an audit trail at every level, and has no content of the object.
func TestUndoFromHistory(t *testing.T) {
	f := newFixture(t)
	installOnce(t, f.server, deploy.RemovalCRD)
	f.createReport()
	crd := f.installWidgets()
	f.applyWidget(crd, "gone-a", "spec: {password: confidential}")
	before := asYAML(t, f.getPolicyObject().Object["status"])
	f.configure(fmt.Sprintf(`gossip: {bindAddress: %s, insecure: true}
http: {debugAddress: '', metricsAddress: ''}
entries:
%s
objects:
%s`, apiserver.LoopbackIP(), f.policyTarget("trusted: true"), f.widgetTarget(crd, "widgets", "nodeName: {name: {}}")))
	f.run("undo", "--since=1h").expect(t, exitUsage, "no matching undo records")

	agent := f.command("agent", "--node", f.nodes[0], "--log-level=error")
	log := &syncBuffer{}
	agent.Stderr = log
	if err := agent.Start(); err != nil {
		t.Fatal(err)
	}
	var rows string
	apiserver.Eventually(t, "the history has four records", func() error {
		records := 0.0
		rows = ""
		for _, row := range getAsTable(t, f.server, "/apis/unstale.dev/v1alpha1/removals?labelSelector="+v1alpha1.ReportLabel+"="+f.namespace).Rows {
			records += row.Cells[4].(float64)
			rows += f.normalize(fmt.Sprintln(row.Cells[1:]...))
		}
		if records != 4 {
			return fmt.Errorf("got the rows:\n%s", rows)
		}
		return nil
	})
	agent.Process.Kill()
	agent.Wait()
	f.expectKeys(liveKeys)
	result{stdout: rows}.expect(t, exitOK, "TIME widgets NodeNotFound 1 NAMESPACE/gone-a gone-a n0 NAMESPACE\n", "TIME widgets Backup 0 NAMESPACE/gone-a  n0 NAMESPACE\n",
		"TIME nri NodeNotFound ", " NAMESPACE/default gone-")
	result{stderr: log.String()}.expect(t, exitOK, `"removing"`, `"deleting"`).expectAbsent(t, agentStartedMessage, "confidential", "kubectl")
	f.run("undo", writeFile(t, log.String()), "--dry-run").expect(t, exitFailed, "3 to restore", "pass --since and --create-objects instead")

	// status finds the time in the history, even if the SweepReport is new.
	f.server.Delete(t, v1alpha1.SweepReports, "", f.namespace)
	f.createReport()
	r := runCLI(t, "status", f.namespace, "--kubeconfig", f.kubeconfig)
	result{stdout: f.normalize(r.stdout)}.expect(t, exitOK, "Last removal: TIME (", "kubectl get removals.unstale.dev -l 'unstale.dev/report=NAMESPACE,unstale.dev/reason!=Backup'")

	f.run("undo", "--since=1ns", "--yes").expect(t, exitUsage, "no matching undo records")
	r = f.run("undo", "--since=1h", "--node=gone-b", "--yes").expect(t, exitOK, "1 restored")
	result{stdout: f.normalize(r.stdout)}.expect(t, exitOK, "# gone-b: removed at TIME\n")
	f.run("undo", "--since=1h", "--yes").expect(t, exitFailed, "add --create-objects", "2 restored, 1 unchanged, 1 not restored")
	framework.Equal(t, asYAML(t, f.getPolicyObject().Object["status"]), before)
	framework.Equal(t, f.widgetNames(crd), "")
}

// saveHistory saves the records that add queues, as an agent of the fixture's SweepReport does.
func (f *fixture) saveHistory(add func(*undo.History)) {
	f.Helper()
	installOnce(f.T, f.server, deploy.RemovalCRD)
	client, err := kube.NewClient(f.server.Config(), "test")
	if err != nil {
		f.Fatal(err)
	}
	history := undo.NewHistory(undo.HistoryOptions{Client: client, Agent: "a", Report: func() string { return f.namespace }, Logger: zap.NewNop()})
	add(history)
	ctx, cancel := context.WithTimeout(f.Context(), framework.Timeout)
	defer cancel()
	if err := history.Drain(ctx); err != nil {
		f.Fatal(err)
	}
}

// sweepToRecords sweeps, and returns the undo records.
func (f *fixture) sweepToRecords() []status.UndoRecord {
	f.Helper()
	return f.readRecords(f.sweepToFile())
}

func (f *fixture) readRecords(name string) []status.UndoRecord {
	f.Helper()
	file, err := undo.Read(strings.NewReader(framework.ReadFile(f.T, name)))
	if err != nil {
		f.Fatal(err)
	}
	return file.Records
}

// TestUndoSaysWhatItLeavesOut has a history with two records in the fixture's namespace, and one in another. All are 30 hours old.
func TestUndoSaysWhatItLeavesOut(t *testing.T) {
	f := newFixture(t)
	records := f.sweepToRecords()
	f.saveHistory(func(*undo.History) {})
	f.run("undo", "--since=1h").expect(t, exitUsage, "undo file", "crashed").expectAbsent(t, "left out", "longer --since")

	for i := range records {
		records[i].Time = time.Now().Add(-30 * time.Hour)
	}
	records[0].Object.Namespace = "other"
	f.saveHistory(func(h *undo.History) { h.Add(verdict.NodeNotFound, records...) })
	f.run("undo", "--since=1d").expect(t, exitUsage, "longer --since")
	f.run("undo", "--since=1d7h", "-n", "unstale").expect(t, exitUsage, "left out 3 records outside the namespace unstale", "-A").expectAbsent(t, "crashed")
	f.run("undo", "--since=2d", "--dry-run", "-n", f.namespace).expect(t, exitOK, "2 to restore", "left out 1 record outside")
	f.run("undo", "--since=30.5h", "--dry-run", "-n", f.namespace, "-A").expect(t, exitFailed, "2 to restore, 0 unchanged, 1 cannot").expectAbsent(t, "left out")
}

// TestUnconfirmedIsNoRemoval verifies that status does not count a write whose result is unknown, and that undo restores its
// entry. An attempt to delete an object must not make undo fail.
func TestUnconfirmedIsNoRemoval(t *testing.T) {
	f := newFixture(t)
	records := f.sweepToRecords()
	records[2].Entries = nil
	f.createReport()
	f.saveHistory(func(h *undo.History) { h.AddUnconfirmed(verdict.NodeNotFound, records[1:]...) })
	showStatus := func() result { return runCLI(t, "status", f.namespace, "--kubeconfig", f.kubeconfig) }
	showStatus().expect(t, exitOK).expectAbsent(t, "Last removal")
	f.run("undo", "--since=1h", "--yes").expect(t, exitOK, "1 restored", "left out 1 attempt")
	f.expectKeys("gone-b n0 n1")

	f.saveHistory(func(h *undo.History) { h.Add(verdict.NodeNotFound, records[0]) })
	showStatus().expect(t, exitOK, "Last removal")
}

// TestWhyNamesNodeRecovery verifies that why attributes only a confirmed deletion of a missing Node to node recovery.
func TestWhyNamesNodeRecovery(t *testing.T) {
	f := newFixture(t)
	deleted, tainted := apiserver.Unique("deleted"), apiserver.Unique("tainted")
	record := func(node string) status.UndoRecord {
		return status.UndoRecord{TypeMeta: status.UndoRecordType, Time: time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC), Target: v1alpha1.RecoveryTarget, Node: node}
	}
	f.saveHistory(func(h *undo.History) {
		h.Add("NodeDeleted", record(deleted), record(f.nodes[0]))
		h.Add("NodeTainted", record(tainted))
		h.AddUnconfirmed("NodeDeleted", record(tainted))
	})
	const attribution = "node recovery deleted"
	f.run("why", deleted).expect(t, exitOK, attribution, "2026-07-01T12:00:00Z")
	f.run("why", tainted).expect(t, exitOK).expectAbsent(t, attribution)
	f.run("why", f.nodes[0]).expect(t, exitOK).expectAbsent(t, attribution) // it has registered again
}

// TestWhyLeadsToUndo removes the state of a Node, which then registers again, and runs the printed command.
func TestWhyLeadsToUndo(t *testing.T) {
	f := newFixture(t)
	node, other := apiserver.Unique("returned"), apiserver.Unique("new")
	f.addKeys(node)
	f.setReport(f.nodes[0], 0, v1alpha1.TargetStatus{Name: "nri", Result: v1alpha1.Result{Mode: v1alpha1.Report}})
	const imminent = "the agents are about to remove"
	why := func(name string) result { return f.run("why", name, "-n", f.namespace).expect(t, exitOK) }
	why(node).expectAbsent(t, imminent)
	f.setReport(f.nodes[0], 0, v1alpha1.TargetStatus{Name: "nri", Result: v1alpha1.Result{Mode: v1alpha1.Enforce}})
	why(node).expect(t, exitOK, imminent, "pause the agents")
	why(f.nodes[0]).expectAbsent(t, imminent)

	records := f.sweepToRecords()
	record := records[slices.IndexFunc(records, func(r status.UndoRecord) bool { return r.Node == node })]
	tooEarly, tooLate := record, record
	record.Time = time.Now().Add(-5 * time.Hour)
	tooEarly.Node, tooEarly.Time = other, time.Now().Add(-25*time.Hour)
	tooLate.Node, tooLate.Time = other, time.Now().Add(time.Hour) // as with clearOnStop
	f.saveHistory(func(h *undo.History) { h.Add(verdict.NodeNotFound, record, tooEarly, tooLate) })
	why(node).expectAbsent(t, " undo ")
	f.createNodes(node, other)
	why(other).expectAbsent(t, " undo ")

	commands := why(node).expect(t, exitOK, "only if this is the same machine").suggestions(t)
	if len(commands) != 1 {
		t.Fatalf("got the commands %q, want one", commands)
	}
	runCLI(t, append(commands[0], "--yes")...).expect(t, exitOK, "1 restored", "only in its log").expectAbsent(t, "pause them")
	why(node).expectAbsent(t, " undo ")
}

// TestReturnedNodeGetsNoLock verifies that neither why nor undo --since gives a lock back to a Node that would not release it.
func TestReturnedNodeGetsNoLock(t *testing.T) {
	f := newFixture(t)
	node := apiserver.Unique("returned")
	f.addKeys(node)
	records := f.sweepToRecords()
	f.saveHistory(func(h *undo.History) { h.Add(verdict.NodeNotFound, records...) })
	f.configure("entries:\n" + f.policyTarget("trusted: true, lock: true"))
	f.createNodes(node)

	f.run("why", node, "-n", f.namespace).expect(t, exitOK).expectAbsent(t, " undo ")
	f.run("undo", "--since=1h", "--yes").expect(t, exitOK, "left out the lock of "+node, "3 restored")
	f.expectKeys(allKeys)
}

func TestUndoSinceUsage(t *testing.T) {
	f := newFixture(t)
	for _, args := range [][]string{{}, {"--since=1h", "file"}, {"--since=0"}, {"--since=-1h"}} {
		f.run(append([]string{"undo"}, args...)...).expect(t, exitUsage, "pass either --since")
	}
	f.run("undo", "--since=1x").expect(t, exitUsage, "such as 30m, 12h or 2d")
	f.proxy.SetFault(apiserver.On("LIST removals.unstale.dev", apiserver.StatusFault(http.StatusNotFound, metav1.StatusReasonNotFound, "")))
	f.run("undo", "--since=1h").expect(t, exitUsage, "pass its undo file").expectAbsent(t, "unstale crd")
	f.proxy.SetFault(apiserver.On("LIST removals.unstale.dev", apiserver.StatusFault(http.StatusForbidden, metav1.StatusReasonForbidden, "")))
	f.run("undo", "--since=1h").expect(t, exitFailed, "read the history")
	f.config = writeFile(t, configHeader+"report: {name: ''}")
	f.run("undo", "--since=1h").expect(t, exitUsage, "keep no history")
}

// TestUndoSurvivesHostileRemovals verifies that forged, damaged, oversized and highly compressed Removals write nothing outside the
// targets, and do not hide an intact one. Neither does undo restore old records, or those of another release.
func TestUndoSurvivesHostileRemovals(t *testing.T) {
	// The test runs alone, because the API server abandons a patch after 34 seconds, whatever the client's timeout. While the
	// server is busy with many other tests, the 3 MB that undo sends here can take longer.
	f := newFixtureOn(t, emptyServer(t))
	crd := f.installWidgets()
	f.applyWidget(crd, "gone-a", "spec: {}")
	f.configure("entries:\n" + f.policyTarget("trusted: true") + "\nobjects:\n" + f.widgetTarget(crd, "widgets", "nodeName: {name: {}}"))
	lines := map[string]string{}
	for line := range strings.Lines(framework.ReadFile(t, f.sweepToFile())) {
		for _, part := range []string{`"key":"gone-a"`, `"key":"gone-b"`, `"key":"gone-c"`, `"manifest"`} {
			if strings.Contains(line, part) {
				lines[strings.Trim(part[strings.LastIndex(part, ":")+1:], `"`)] = line
			}
		}
	}
	forged := f.forgeRecords()
	for i := range forged {
		forged[i].Time = time.Now()
	}
	old := strings.Replace(lines["gone-b"], `"time":"2`, `"time":"1`, 1)

	own := func(name string, records []byte) { f.createRemoval(f.namespace, name, 0, records) }
	own("a-forged", compress(framework.ReadFile(t, f.writeRecords(forged...))))
	own("a-manifest", compress(lines["manifest"]))
	own("a-no-gzip", []byte(lines["gone-b"]))
	own("a-truncated", compress(lines["gone-b"])[:100])
	own("a-no-json", compress(lines["gone-b"]+"\x1b[2J\n"))
	own("a-bomb", compress(strings.TrimSpace(lines["gone-b"])+strings.Repeat(" ", 64<<20)))
	for _, node := range []string{"big-1", "big-2", "big-3"} { // each is valid, but together they exceed etcd's limit
		own("a-"+node, compress(strings.NewReplacer("broken", strings.Repeat("x", 1000<<10), "gone-b", node).Replace(lines["gone-b"])))
	}
	own("m-intact", compress(old+lines["gone-a"]))
	f.createRemoval("other-"+f.namespace, "other", 0, compress(lines["gone-c"]))
	r := f.run("undo", "--since=1h", "--yes", "--create-objects").expect(t, exitFailed, "2 restored", "no target allows", "exceed 4 MiB")
	framework.Equal(t, strings.Count(r.stdout, "is damaged"), 4)
	r.expectAbsent(t, "left out")
	f.expectKeys("big-1 gone-a n0 n1")
	framework.Equal(t, f.widgetNames(crd), "")

	// Each of these takes 3 KB in the cluster, and more than 20 MB in memory.
	flood := compress(strings.Replace(lines["gone-b"], `"entries":[`, `"entries":[`+strings.Repeat("{},", 300_000), 1))
	for i := range 6 {
		own(fmt.Sprint("b-flood-", i), flood)
		own(fmt.Sprint("z-flood-", i), flood)
	}
	client, err := kube.NewClient(f.server.Config(), "test")
	if err != nil {
		t.Fatal(err)
	}
	history, err := undo.ReadHistory(t.Context(), client, f.namespace, time.Now().Add(-time.Hour), func(*status.UndoRecord) bool { return true })
	if err != nil {
		t.Fatal(err)
	}
	entries, hasIntact := 0, false
	for _, record := range history.Records {
		entries += len(record.Entries)
		hasIntact = hasIntact || (record.Node == "gone-a" && len(record.Entries) == 1)
	}
	if entries > 700_000 || !hasIntact {
		t.Errorf("got %d entries in memory; the intact record is among them: %t", entries, hasIntact)
	}
}

// TestUndoWarnsOfPrunedHistory verifies that only a full history is said to begin too late.
func TestUndoWarnsOfPrunedHistory(t *testing.T) {
	f := newFixture(t)
	records := compress(framework.ReadFile(t, f.sweepToFile()))
	for i := range 23 {
		if i == 22 {
			f.run("undo", "--since=1h", "--dry-run").expect(t, exitOK, "3 to restore").expectAbsent(t, "is full")
		}
		f.createRemoval(f.namespace, fmt.Sprint(i), 1_400_000, records)
	}
	f.run("undo", "--since=1h", "--dry-run").expect(t, exitOK, "3 to restore", "the history is full")
}

// TestLargestRecordIsSaved verifies that the CRD and etcd accept a record of almost 1 MiB that compresses badly.
func TestLargestRecordIsSaved(t *testing.T) {
	f := newFixture(t)
	client, err := kube.NewClient(f.server.Config(), "test")
	if err != nil {
		t.Fatal(err)
	}
	noise := make([]byte, 1<<20-2000)
	random := rand.New(rand.NewPCG(1, 2))
	for i := range noise {
		noise[i] = ']' + byte(random.IntN(256-']')) // valid in a JSON string, although not UTF-8
	}
	copy(noise, "<&>\u2028\u2029") // an encoder must not escape these
	record := status.UndoRecord{
		TypeMeta: status.UndoRecordType, Time: time.Now(), Target: "nri", Node: "gone-a", Object: status.ObjectRef{Name: strings.Repeat("é", 600)},
		Entries: []status.RemovedEntry{{Value: fmt.Appendf(nil, `"%s"`, noise)}},
	}
	f.saveHistory(func(h *undo.History) { h.Add(verdict.NodeNotFound, record) })
	read, err := undo.ReadHistory(t.Context(), client, f.namespace, time.Time{}, func(*status.UndoRecord) bool { return true })
	if err != nil || len(read.Records) != 1 || !bytes.Equal(read.Records[0].Entries[0].Value, record.Entries[0].Value) {
		t.Errorf("the record was not read back: %v", err)
	}
}

// TestCommandsWithWrongClock has agents that have just reported and removed entries, either by the CLI's own clock or by that
// of the Date header.
func TestCommandsWithWrongClock(t *testing.T) {
	const off = 7 * time.Minute
	for name, tc := range map[string]struct{ date, agents time.Duration }{
		"the CLI is behind": {date: off, agents: off},
		"the CLI is ahead":  {date: -off, agents: -off},
		"a proxy is behind": {date: -off},
		"a proxy is ahead":  {date: off},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			records := f.sweepToRecords()
			for i := range records {
				records[i].Time = time.Now().Add(tc.agents)
			}
			records[0].Time = records[0].Time.Add(-10 * time.Minute)
			f.saveHistory(func(h *undo.History) { h.Add(verdict.NodeNotFound, records...) })
			f.setReport(f.nodes[0], -tc.agents)
			f.setReady()
			f.proxy.SetFault(apiserver.OnEach(&apiserver.Fault{DateOffset: tc.date}))

			runCLI(t, "status", f.namespace, "--exit-code", "--kubeconfig", f.kubeconfig).expect(t, exitOK, "Healthy")
			f.run("plan").expectAbsent(t, "outdated")
			if tc.agents <= 0 { // the real API server dates the Removal itself, and is not ahead
				f.run("undo", "--since=5m", "--dry-run").expect(t, exitOK, "2 to restore")
			}
		})
	}
}
