package app

import (
	"bytes"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"go.uber.org/zap"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestUndoReadsLog verifies that undo restores from what the agents' logger writes, in each of its formats.
func TestUndoReadsLog(t *testing.T) {
	for _, format := range []string{logFormatJSON, logFormatConsole} {
		t.Run(format, func(t *testing.T) {
			f := newFixture(t)
			var log bytes.Buffer
			logger := newLogger(&log, format, zap.InfoLevel).With(zap.String("node", f.nodes[0]))
			logger.Info("started")
			f.run("undo", writeFile(t, log.String())).expect(t, exitUsage, "this log has no removals")
			f.run("undo", writeFile(t, "")).expect(t, exitUsage, "is empty")

			undoLog := status.UndoLog{ClusterUID: f.clusterUID(), Logger: logger.Named("sweep")}.ForTarget("nri")
			if err := undoLog.Write(verdict.NodeNotFound, f.sweepToRecords()...); err != nil {
				t.Fatal(err)
			}
			text := log.String()
			f.run("undo", writeFile(t, text[:len(text)-10]), "--dry-run").expect(t, exitFailed, "line 4: malformed undo record", "2 to restore")
			f.run("undo", writeFile(t, asPowerShellSaves(text+"panic: x\n"+text)), "--yes").
				expect(t, exitOK, "ignored 1 line that no agent has logged, beginning with line 5", "3 restored")
			f.expectKeys(allKeys)
		})
	}
}

// TestPrintedUndoRestores pastes the command of a sweep, for a file whose name resembles a flag, and for deeply nested entries.
func TestPrintedUndoRestores(t *testing.T) {
	f := newFixture(t)
	crd := f.installWidgets()
	nested := func(levels int) (value any) {
		value = "x"
		for range levels {
			value = map[string]any{"a": value}
		}
		return value
	}
	f.applyWidget(crd, "shared", "")
	f.server.SetStatus(t, crd.GVR(), f.namespace, "shared", map[string]any{
		"nodes": map[string]any{f.nodes[0]: 1, f.nodes[1]: 1, "gone-a": nested(100), "gone-b": nested(1000)},
	})
	before := fmt.Sprint(f.getWidget(crd, "shared").Object["status"])
	f.configure("entries:\n" + f.widgetTarget(crd, "widgets", "paths: [{path: status.nodes}]"))

	sweep := f.command("sweep", "--yes", "--undo-file=-x.jsonl")
	undo := newCommand(t, append(runCommand(t, sweep).expect(t, exitOK, "Removed 2 of 2").suggestions(t)[0], "--yes")...)
	undo.Dir = sweep.Dir
	framework.ReadFile(t, filepath.Join(sweep.Dir, "-x.jsonl"))
	runCommand(t, undo).expect(t, exitOK, "2 restored")
	framework.Equal(t, fmt.Sprint(f.getWidget(crd, "shared").Object["status"]), before)
}

// TestUndoCreatesObjectsConcurrently holds each creation until all have arrived, and then loses their responses. One name has been
// taken since the plan.
func TestUndoCreatesObjectsConcurrently(t *testing.T) {
	f := newFixture(t)
	crd := f.installWidgets()
	bodies := map[string]string{"plain": "spec: {a: 1}", "taken": "spec: {a: 1}", "with-status": "status: {gpus: 8}"}
	before := map[string]string{}
	for name, body := range bodies {
		f.applyWidget(crd, name, body)
		before[name] = comparableYAML(t, f.getWidget(crd, name))
	}
	f.configure("objects:\n" + f.widgetTarget(crd, "widgets", "nodeName: {name: {}}"))
	file := f.sweepToFile()

	var arrived sync.WaitGroup
	arrived.Add(len(bodies))
	take := sync.OnceFunc(func() { f.applyWidget(crd, "taken", "spec: {a: 2}") })
	f.proxy.SetFault(apiserver.On("CREATE widgets."+crd.Group, &apiserver.Fault{DropResponse: true, Before: func(*http.Request) {
		take()
		arrived.Done()
		arrived.Wait()
	}}))
	f.run("undo", file, "--yes", "--create-objects").expect(t, exitFailed, "2 restored", "node taken: an object with this name exists")
	before["taken"] = strings.Replace(before["taken"], "a: 1", "a: 2", 1)
	for name, want := range before {
		framework.Equal(t, comparableYAML(t, f.getWidget(crd, name)), want)
	}
}
