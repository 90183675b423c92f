package app

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"go.uber.org/zap"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/sweep"
	"github.com/unstale/unstale/status/undo"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const appliedStatusSchema = `{type: object, properties: {
  other: {type: string},
  nodes: {type: object, additionalProperties: {type: object, properties: {a: {type: integer}, b: {type: integer}}}},
  items: {type: array, x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [node, port],
    items: {type: object, required: [node, port], properties: {node: {type: string}, port: {type: integer}, a: {type: integer}}}},
  set: {type: array, x-kubernetes-list-type: set, items: {type: string}},
  list: {type: array, items: {type: string}},
  atomic: {type: object, x-kubernetes-map-type: atomic, additionalProperties: {type: integer}}}}`

// appliedWidget is the Widget "shared", whose entries are written with server-side apply.
type appliedWidget struct {
	*fixture
	crd apiserver.CRD
}

func newAppliedWidget(t *testing.T, path string) appliedWidget {
	f := newFixture(t)
	w := appliedWidget{f, f.installCRDWithStatus(appliedStatusSchema)}
	f.applyWidget(w.crd, "shared", "")
	f.configure("entries:\n" + f.widgetTarget(w.crd, "widgets", "paths: [{path: "+path+"}]"))
	return w
}

// tryApply applies the status or the metadata, without forcing conflicts. LIVE stands for the name of a Node that exists.
func (w appliedWidget) tryApply(manager, fields string) error {
	var subresources []string
	if strings.HasPrefix(fields, "status") {
		subresources = []string{"status"}
	}
	patch := fmt.Appendf(nil, "{apiVersion: %s/v1, kind: Widget, %s}", w.crd.Group, strings.ReplaceAll(fields, "LIVE", w.nodes[0]))
	_, err := w.server.Dynamic().Resource(w.crd.GVR()).Namespace(w.namespace).
		Patch(w.Context(), "shared", types.ApplyPatchType, patch, metav1.PatchOptions{FieldManager: manager}, subresources...)
	return err
}

func (w appliedWidget) mustApply(manager, fields string) {
	w.Helper()
	if err := w.tryApply(manager, fields); err != nil {
		w.Fatalf("apply %s as %s: %v", fields, manager, err)
	}
}

// owners returns the fields of each manager.
func (w appliedWidget) owners() map[string]string {
	owners := map[string]string{}
	for _, m := range w.getWidget(w.crd, "shared").GetManagedFields() {
		fields, _ := json.Marshal(m.FieldsV1)
		owners[fmt.Sprint(m.Manager, " ", m.Operation, " ", m.Subresource)] = document.Canonical(fields)
	}
	return owners
}

func (w appliedWidget) content() string { return comparableYAML(w.T, w.getWidget(w.crd, "shared")) }

// editRecords returns a copy of an undo file in which edit has changed each entry.
func (w appliedWidget) editRecords(file string, edit func(*status.RemovedEntry)) string {
	records := w.readRecords(file)
	for _, record := range records {
		for i := range record.Entries {
			edit(&record.Entries[i])
		}
	}
	return w.writeRecords(records...)
}

// appliedEntries has a case for each kind of entry. The manager "gone" applies the entry, and another one applies a live field.
var appliedEntries = []struct{ name, path, live, entry, changed, released string }{
	{
		"finalizer", `metadata.finalizers, pattern: '^example\.com/on-(.+)$'`, "metadata: {finalizers: [example.com/on-LIVE]}",
		"metadata: {finalizers: [example.com/on-gone-a]}", "metadata: {finalizers: [example.com/on-gone-a, example.com/x]}", "metadata: {}",
	},
	{
		"label", `metadata.labels, pattern: '^example\.com/on-(.+)$'`, "metadata: {labels: {x: a}}",
		"metadata: {labels: {example.com/on-gone-a: a}}", "metadata: {labels: {example.com/on-gone-a: b}}", "metadata: {}",
	},
	{
		"only annotation", "metadata.annotations, nodeField: ., keys: [holder]", "metadata: {labels: {x: a}}",
		"metadata: {annotations: {holder: gone-a}}", "metadata: {annotations: {holder: gone-a.example.com}}", "metadata: {}",
	},
	{
		"map", "status.nodes", "status: {nodes: {LIVE: {a: 1}}}",
		"status: {nodes: {gone-a: {a: 1, b: 1}}}", "status: {nodes: {gone-a: {a: 2}}}", "status: {}",
	},
	{
		"list with keys", "status.items, nodeField: node", "status: {items: [{node: LIVE, port: 1}]}",
		"status: {items: [{node: gone-a, port: 1, a: 1}, {node: gone-a, port: 2}]}", "status: {items: [{node: gone-a, port: 1, a: 2}]}", "status: {}",
	},
	{"set", "status.set", "status: {set: [LIVE]}", "status: {set: [gone-a]}", "status: {set: [gone-a, x]}", "status: {}"},
	{"atomic list", "status.list", "status: {other: x}", "status: {list: [LIVE, gone-a]}", "status: {list: [gone-a]}", "status: {}"},
	{"atomic map", "status.atomic", "status: {other: x}", "status: {atomic: {LIVE: 1, gone-a: 1}}", "status: {atomic: {gone-a: 2}}", "status: {}"},
}

// TestUndoGivesEntriesBack verifies that after an undo, every field has the owners that it had before the sweep.
func TestUndoGivesEntriesBack(t *testing.T) {
	for _, test := range appliedEntries {
		t.Run(test.name, func(t *testing.T) {
			w := newAppliedWidget(t, test.path)
			w.mustApply("alive", test.live) // it sorts first in managedFields
			without := w.content()
			w.mustApply("gone", test.entry)
			owners, content := w.owners(), w.content()

			file := w.sweepToFile()
			w.run("undo", file, "--yes").expect(t, exitOK, "# applied by gone\n", "1 restored")
			framework.Equal(t, w.content(), content)
			framework.Equal(t, w.owners(), owners)
			w.run("undo", file, "--yes").expect(t, exitOK, "0 to restore, 1 unchanged")

			w.mustApply("gone", test.changed)
			w.mustApply("gone", test.released)
			framework.Equal(t, w.content(), without)
		})
	}
}

// TestUndoOfLastOwnedField uses a resource that the sweep leaves without managedFields.
func TestUndoOfLastOwnedField(t *testing.T) {
	for _, test := range appliedEntries {
		t.Run(test.name, func(t *testing.T) {
			w := newAppliedWidget(t, test.path)
			w.mustApply("gone", test.entry)
			w.run("undo", w.sweepToFile(), "--yes").expect(t, exitOK, "1 restored")
			w.mustApply("live", test.live)
			w.mustApply("gone", test.released)
			if content := w.content(); strings.Contains(content, "gone-a") {
				t.Errorf("the entry was not released:\n%s", content)
			}
		})
	}
}

// TestUndoLeavesEntriesUnowned uses records without managers, as earlier versions wrote them.
func TestUndoLeavesEntriesUnowned(t *testing.T) {
	for _, test := range appliedEntries {
		t.Run(test.name, func(t *testing.T) {
			w := newAppliedWidget(t, test.path)
			w.mustApply("live", test.live)
			without := w.content()
			w.mustApply("gone", test.entry)
			file := w.editRecords(w.sweepToFile(), func(e *status.RemovedEntry) { e.Managers = nil })
			w.run("undo", file, "--yes").expect(t, exitOK, "1 restored")
			w.run("undo", file, "--yes").expect(t, exitOK, "0 to restore, 1 unchanged")

			// Another manager's release does not take the unowned entry along.
			w.mustApply("live", test.released)
			if content := w.content(); !strings.Contains(content, "gone-a") {
				t.Fatalf("the restored entry is gone:\n%s", content)
			}
			w.mustApply("live", test.live)

			// The applier needs no force, and can release what it has applied again.
			w.mustApply("gone", test.entry)
			w.mustApply("gone", test.changed)
			w.mustApply("gone", test.released)
			framework.Equal(t, w.content(), without)
		})
	}
}

// TestUndoKeepsSharedOwnership uses an entry whose fields have two appliers and an updater, of which one applier has other fields too.
func TestUndoKeepsSharedOwnership(t *testing.T) {
	w := newAppliedWidget(t, "status.nodes")
	w.server.PatchStatus(t, w.crd.GVR(), w.namespace, "shared", `{"status": {"nodes": {"gone-a": {"a": 1}}}}`)
	w.mustApply("first", "status: {other: x, nodes: {gone-a: {a: 1}, LIVE: {a: 1}}}")
	w.mustApply("second", "status: {nodes: {gone-a: {b: 1}, gone-b: {b: 1}}}")
	owners := w.owners()
	w.run("undo", w.sweepToFile(), "--yes").expect(t, exitOK, "# applied by first, second\n", "2 restored")
	framework.Equal(t, w.owners(), owners)
}

// TestAgentsRecordManagers clears an entry as a stopping agent does, and restores it from the history and from the log.
func TestAgentsRecordManagers(t *testing.T) {
	for _, source := range []string{"history", "log"} {
		t.Run(source, func(t *testing.T) {
			w := newAppliedWidget(t, "status.nodes")
			w.mustApply("live", "status: {other: x}")
			w.mustApply("gone", "status: {nodes: {gone-a: {a: 1}}}")
			owners := w.owners()

			client, err := kube.NewClient(w.server.Config(), "unstale")
			if err != nil {
				t.Fatal(err)
			}
			target := status.Target{
				Resource: w.crd.GVR(), Namespace: w.namespace, Mode: status.Enforce, Paths: []document.EntryPath{{Path: document.FieldPath{"status", "nodes"}}},
			}
			var log bytes.Buffer
			logger := newLogger(&log, logFormatJSON, zap.InfoLevel)
			w.saveHistory(func(history *undo.History) {
				opts := sweep.ClearOptions{Undo: status.UndoLog{ClusterUID: w.clusterUID(), Logger: logger, History: history}}
				if _, err := sweep.ClearNodes(t.Context(), client, target, opts, "gone-a"); err != nil {
					t.Fatal(err)
				}
			})

			input := "--since=1h"
			if source == "log" {
				input = writeFile(t, log.String())
			}
			w.run("undo", input, "--yes").expect(t, exitOK, "1 restored")
			framework.Equal(t, w.owners(), owners)
		})
	}
}

// TestUndoOfAtomicList verifies who owns an atomic list after a removal, and that its latest owner comes before a recorded one.
func TestUndoOfAtomicList(t *testing.T) {
	w := newAppliedWidget(t, "status.list")
	w.mustApply("old", "status: {list: [LIVE, gone-a, gone-b]}")
	file := w.sweepToFile("--batch-size=1")
	if err := w.tryApply("old", "status: {list: [x]}"); !apierrors.IsConflict(err) {
		t.Errorf("got %v, want the conflict that the documentation describes", err)
	}
	w.run("undo", file, "--yes").expect(t, exitOK, "2 restored")
	w.mustApply("old", "status: {other: x}")

	w.mustApply("new", "status: {list: [LIVE]}")
	owners := w.owners()
	w.run("undo", file, "--yes").expect(t, exitOK, "2 restored")
	framework.Equal(t, w.owners(), owners)
}

// TestUndoRestoresItemsBesideRewrittenOne lets a node write one of its two items again.
func TestUndoRestoresItemsBesideRewrittenOne(t *testing.T) {
	w := newAppliedWidget(t, "status.items, nodeField: node")
	w.mustApply("first", "status: {items: [{node: gone-a, port: 1, a: 1}]}")
	w.mustApply("second", "status: {items: [{node: gone-a, port: 2, a: 1}]}")
	file := w.sweepToFile()
	w.mustApply("first", "status: {items: [{node: gone-a, port: 1, a: 2}]}")

	w.run("undo", file, "--yes").expect(t, exitOK, "written again is left as it is", "1 restored")
	framework.Equal(t, fmt.Sprint(w.getWidget(w.crd, "shared").Object["status"]), "map[items:[map[a:2 node:gone-a port:1] map[a:1 node:gone-a port:2]]]")

	w.mustApply("second", "status: {items: [{node: gone-a, port: 2, a: 2}]}")
	w.run("undo", file, "--yes").expect(t, exitFailed, "exists with a different value")
}

// TestUndoFinishesHandover verifies that undo reports a failure of its second write, and that the next run makes that write.
func TestUndoFinishesHandover(t *testing.T) {
	w := newAppliedWidget(t, "status.nodes")
	w.mustApply("live", "status: {other: x}")
	w.mustApply("gone", "status: {nodes: {gone-a: {a: 1}}}")
	owners := w.owners()
	file := w.sweepToFile()

	mainResource := "PATCH widgets." + w.crd.Group
	w.proxy.SetFault(apiserver.On(mainResource, forbiddenFault("patch", "widgets")))
	w.run("undo", file, "--yes").expect(t, exitOK, "1 restored", "run undo again with access to the main resource")
	w.proxy.SetFault(apiserver.On(mainResource, apiserver.StatusFault(http.StatusInternalServerError, metav1.StatusReasonInternalError, "down")))
	w.run("undo", file, "--yes").expect(t, exitFailed, "still belong to the field manager", "until you run undo again")
	w.proxy.SetFault(nil)
	w.run("undo", file, "--yes").expect(t, exitOK, "1 restored")
	framework.Equal(t, w.owners(), owners)
}

// TestHandoverKeepsConcurrentApply lets the entry's manager apply another field right before undo writes managedFields.
func TestHandoverKeepsConcurrentApply(t *testing.T) {
	w := newAppliedWidget(t, "status.nodes")
	w.mustApply("gone", "status: {set: [x], nodes: {gone-a: {a: 1}}}")
	file := w.sweepToFile()
	w.proxy.SetFault(apiserver.On("PATCH widgets."+w.crd.Group, &apiserver.Fault{Before: func(*http.Request) {
		if err := w.tryApply("gone", "status: {other: x}"); err != nil {
			t.Error(err)
		}
	}}).Times(1))
	w.run("undo", file, "--yes").expect(t, exitOK, "1 restored")
	framework.Equal(t, w.owners()["gone Apply status"], `{"f:status":{"f:nodes":{"f:gone-a":{".":{},"f:a":{}}},"f:other":{}}}`)
}

// TestForgedManagers verifies that a record cannot change who owns anything but its own entry.
func TestForgedManagers(t *testing.T) {
	w := newAppliedWidget(t, "status.nodes")
	w.mustApply("live", "status: {other: x, nodes: {LIVE: {a: 1}}}")
	w.mustApply("gone", "status: {nodes: {gone-a: {a: 1}}}")
	want := w.owners()
	want["forged Apply status"] = want["gone Apply status"]
	delete(want, "gone Apply status")
	file := w.sweepToFile()

	everything := fmt.Appendf(nil, `{"f:spec": {}, "f:status": {".": {}, "f:other": {}, "f:nodes": {".": {}, "f:%s": {"f:a": {}}, `+
		`"f:gone-a": {".": {}, "f:a": {}, "f:b": {}}}}}`, w.nodes[0])
	forged := w.editRecords(file, func(e *status.RemovedEntry) { e.Managers[0].Manager, e.Managers[0].Fields = "forged", everything })
	w.proxy.SetFault(apiserver.On("PATCH widgets."+w.crd.Group, forbiddenFault("patch", "widgets")).Times(1))
	w.run("undo", forged, "--yes").expect(t, exitOK, "1 restored", "run undo again")

	// A record that repeats a live entry restores nothing, and so gets nothing, even while undo owns another entry.
	record := w.newRecord(w.crd.GVR(), w.getWidget(w.crd, "shared"))
	record.Node = w.nodes[0]
	thief := document.FieldManager{ManagerID: document.ManagerID{Manager: "thief", Operation: "Apply"}, Fields: everything}
	record.Entries = []status.RemovedEntry{{Path: "status.nodes", Key: &record.Node, Value: []byte(`{"a": 1}`), Managers: []document.FieldManager{thief}}}
	w.run("undo", w.writeRecords(record), "--yes").expect(t, exitOK, "0 to restore, 1 unchanged")

	w.run("undo", forged, "--yes").expect(t, exitOK, "# applied by forged\n", "1 restored")
	framework.Equal(t, w.owners(), want)
}
