package undo

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	jsonpatch "gopkg.in/evanphx/json-patch.v4"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/test/framework"
)

var (
	widgets = schema.GroupVersionResource{Group: "example.com", Version: "v1", Resource: "widgets"}
	gadgets = widgets.GroupVersion().WithResource("gadgets")

	mapPath  = document.FieldPath{"status", "map"}
	listPath = document.FieldPath{"status", "list"}

	// listItemPattern attributes a list item such as "a-x" to node "a".
	listItemPattern = regexp.MustCompile(`^(\w+)-`)

	testOptions = Options{
		ClusterUID:    "cluster",
		CreateObjects: true,
		Targets: []status.Target{
			sharedWidgetTarget("entries",
				document.EntryPath{Path: mapPath, NodeField: document.FieldPath{"node"}},
				document.EntryPath{Path: listPath, Pattern: listItemPattern},
			),
			// Two more targets cover the item "a-x". The first attributes it to node "a" too, and the second to node "a-x".
			sharedWidgetTarget("overlapping", document.EntryPath{Path: listPath, Pattern: regexp.MustCompile(`^(\w+)-x$`)}),
			sharedWidgetTarget("plain", document.EntryPath{Path: listPath, Pattern: regexp.MustCompile(`^(\w+-x)$`)}),
			{
				Name:          "objects",
				Resource:      gadgets,
				Namespace:     "ns",
				LabelSelector: "app=a",
				Objects:       &status.Objects{NodeName: status.NodeNameSource{Name: true}, MatchAnnotations: map[string]string{"role": "r"}},
			},
		},
	}
)

// sharedWidgetTarget returns a target for entries in the widget ns/shared.
func sharedWidgetTarget(name string, paths ...document.EntryPath) status.Target {
	return status.Target{Name: name, Resource: widgets, Namespace: "ns", Names: []string{"shared"}, Paths: paths}
}

// Fragments of records. A record must fit on one line.
const (
	recordHeader = `{"apiVersion": "unstale.dev/v1alpha1", "kind": "UndoRecord", "clusterUID": "cluster", ` +
		`"time": "2026-07-01T12:00:00Z", "target": "entries", "node": "a", `
	widgetRef = `"object": {"group": "example.com", "version": "v1", "resource": "widgets", ` +
		`"namespace": "ns", "name": "shared", "uid": "u"}, `
	gadgetRef = `"object": {"group": "example.com", "version": "v1", "resource": "gadgets", ` +
		`"namespace": "ns", "name": "a", "uid": "u"}, `
)

// Valid records for node "a", from which the tests derive others with mustReplace.
const (
	// The key of mapRecord has the two characters that a JSON Pointer must escape.
	mapRecord    = recordHeader + widgetRef + `"entries": [{"path": "status.map", "key": "k/~", "value": {"node": "a"}}]}`
	listRecord   = recordHeader + widgetRef + `"entries": [{"path": "status.list", "index": 1, "value": "a-x"}]}`
	objectRecord = recordHeader + gadgetRef + `"manifest": {"apiVersion": "example.com/v1", "kind": "Gadget", ` +
		`"metadata": {"name": "a", "namespace": "ns", "uid": "u", "annotations": {"role": "r"}, "labels": {"app": "a"}}}}`
)

// mustReplace replaces all occurrences of a substring. It panics if there is none, because the test case would be void.
func mustReplace(text, old, replacement string) string {
	if !strings.Contains(text, old) {
		panic("substring not found: " + old)
	}
	return strings.ReplaceAll(text, old, replacement)
}

// mustRead parses the lines of an undo file, and fails the test if any is malformed.
func mustRead(t *testing.T, lines ...string) []status.UndoRecord {
	t.Helper()
	file := readLines(t, lines...)
	if file.Problems.Count > 0 {
		t.Fatal(file.Problems)
	}
	return file.Records
}

// limitedWriter fails once it has accepted limit bytes.
type limitedWriter struct {
	bytes.Buffer
	limit int
}

// Write accepts up to the remaining limit of bytes, and fails like a full disk if p does not fit.
func (w *limitedWriter) Write(p []byte) (int, error) {
	n, _ := w.Buffer.Write(p[:min(len(p), w.limit)])
	w.limit -= n
	if n < len(p) {
		return n, errors.New("no space left on device")
	}
	return n, nil
}

// TestWriterRecoversFromPartialWrite verifies that an incomplete line in a stream, which cannot be truncated, does not
// corrupt the next record.
func TestWriterRecoversFromPartialWrite(t *testing.T) {
	records := mustRead(t, mapRecord, listRecord)
	lost, saved := records[0], records[1]
	out := &limitedWriter{limit: 100} // less than one record
	writer := NewWriter(out)

	// The first attempt writes a part of the record, and the second writes nothing.
	for range 2 {
		if err := writer.Write(lost); err == nil {
			t.Fatal("got no error from a full disk")
		}
	}

	// Once there is space again, the next record must be readable.
	out.limit = 10000
	if err := writer.Write(saved); err != nil {
		t.Fatal(err)
	}
	got := readLines(t, out.String()).Records
	if len(got) != 1 || got[0].Entries[0].Path != "status.list" {
		t.Errorf("got %+v, want the second record", got)
	}
}

// unsyncableFile fails like a file system that allocates blocks only when it syncs.
type unsyncableFile struct{ *os.File }

func (unsyncableFile) Sync() error { return syscall.ENOSPC }

// TestWriterSyncs verifies that Write fails if a record cannot be synced to disk, even if the Writer did not create the
// file.
func TestWriterSyncs(t *testing.T) {
	file, err := os.Create(filepath.Join(t.TempDir(), "undo"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	writer := NewWriter(unsyncableFile{file})
	err = writer.Write(mustRead(t, mapRecord)...)
	if !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("got %v, want the error of Sync", err)
	}
}

// TestValidate verifies that a record is accepted only if it is well-formed and a target could have produced it.
//
// Each case modifies one of three valid records for node "a". mapRecord and listRecord hold an entry of status.map and
// status.list in the widget ns/shared, whose UID is "u". objectRecord holds the gadget ns/a, which its target selects by
// the label app=a.
func TestValidate(t *testing.T) {
	const noTarget = "no target allows"
	deeplyNested := strings.Repeat("[", maxDepth) + strings.Repeat("]", maxDepth)
	tests := []struct {
		name    string
		record  string
		wantErr string // a substring of the error, or empty if the record is valid
	}{
		{name: "map entry", record: mapRecord},
		{name: "list item", record: listRecord},
		{name: "object", record: objectRecord},
		{name: "renamed target", record: mustReplace(mapRecord, `"target": "entries"`, `"target": "x"`)},
		{name: "another cluster", record: mustReplace(mapRecord, `"cluster",`, `"x",`), wantErr: "another cluster"},
		{name: "no UID", record: mustReplace(mapRecord, `"u"`, `""`), wantErr: "does not identify"},
		{
			name:    "deep nesting",
			record:  mustReplace(mapRecord, `{"node": "a"}`, `{"node": "a", "x": `+deeplyNested+"}"),
			wantErr: "nesting",
		},
		{
			name: "many items at a great depth",
			record: mustReplace(mapRecord, `{"node": "a"}`,
				`{"node": "a", "x": `+strings.Repeat("[", 100)+strings.Repeat("1,", 10000)+"1"+strings.Repeat("]", 100)+"}"),
		},
		{
			name:    "deep manifest with padding",
			record:  mustReplace(objectRecord, `"kind": "Gadget"`, `"x": "`+strings.Repeat("x", 3<<20)+`", "y": `+deeplyNested),
			wantErr: "nesting",
		},
		{name: "no node", record: mustReplace(mapRecord, `"a"`, `""`), wantErr: "no valid node"},
		{name: "another resource", record: mustReplace(mapRecord, "widgets", "secrets"), wantErr: noTarget},
		{name: "another version", record: mustReplace(mapRecord, `"v1"`, `"v2"`), wantErr: noTarget},
		{name: "another namespace", record: mustReplace(mapRecord, `"ns"`, `"x"`), wantErr: noTarget},
		{name: "another name", record: mustReplace(mapRecord, "shared", "x"), wantErr: noTarget},
		{name: "another path", record: mustReplace(mapRecord, "status.map", "spec.map"), wantErr: noTarget},
		{name: "parent path", record: mustReplace(mapRecord, "status.map", "status"), wantErr: noTarget},
		{name: "entry of another node", record: mustReplace(mapRecord, `{"node": "a"}`, `{"node": "b"}`), wantErr: noTarget},
		{name: "item outside the pattern", record: mustReplace(listRecord, "a-x", "a"), wantErr: noTarget},
		{name: "key and index", record: mustReplace(listRecord, `"index"`, `"key": "a-x", "index"`), wantErr: noTarget},
		{name: "no value", record: mustReplace(mapRecord, `"value"`, `"ignored"`), wantErr: noTarget},
		{name: "object of entry target", record: mustReplace(objectRecord, "gadgets", "widgets"), wantErr: noTarget},
		{name: "unmatched annotation", record: mustReplace(objectRecord, `"role": "r"`, `"role": "s"`), wantErr: noTarget},
		{name: "unselected object", record: mustReplace(objectRecord, `"app": "a"`, `"app": "b"`), wantErr: noTarget},
		{
			name:    "manifest with other name",
			record:  mustReplace(objectRecord, `{"name": "a"`, `{"name": "b"`),
			wantErr: noTarget,
		},
		{
			name:    "duplicate metadata",
			record:  mustReplace(objectRecord, `{"app": "a"}}`, `{"app": "a"}}, "metadata": {"name": "a", "namespace": "ns", "uid": "u"}`),
			wantErr: noTarget,
		},
		{name: "manifest in other group", record: mustReplace(objectRecord, "example.com/v1", "v1"), wantErr: noTarget},
	}
	for _, tc := range tests {
		t.Run(tc.name, func(t *testing.T) {
			record := mustRead(t, tc.record)[0]
			_, err := validateRecord(&record, &testOptions)
			switch {
			case tc.wantErr == "" && err != nil:
				t.Errorf("got error %v, want none", err)
			case tc.wantErr != "" && (err == nil || !strings.Contains(err.Error(), tc.wantErr)):
				t.Errorf("got error %v, want %q", err, tc.wantErr)
			}
		})
	}
}

// widgetWithStatus returns the JSON of the widget that mapRecord and listRecord refer to.
func widgetWithStatus(statusJSON string) []byte {
	const metadata = `{"name": "shared", "uid": "u", "resourceVersion": "7"}`
	return fmt.Appendf(nil, `{"metadata": %s, "spec": {"x": 1}, "status": %s}`, metadata, statusJSON)
}

// applyChanges adds the missing entries of the changes to a resource, using the API server's JSON Patch library. It
// returns the patched resource, and the diff from which the patch was built.
func applyChanges(t *testing.T, resource []byte, changes []*restoration) ([]byte, *entriesDiff) {
	t.Helper()
	diff := diffEntries(resource, nil, changes)
	if len(diff.operations) == 0 {
		return resource, diff
	}

	text := diff.nextPatch()
	patch, err := jsonpatch.DecodePatch(text)
	if err != nil {
		t.Fatalf("decode %s: %v", text, err)
	}
	patched, err := patch.Apply(resource)
	if err != nil {
		t.Fatalf("apply %s: %v", text, err)
	}
	return patched, diff
}

// TestDiffEntries verifies the status that results from restoring records to a widget, and that a second run would write
// nothing.
//
// Both base records are for node "a", and were written at 12:00. mapRecord holds the key "k/~" of status.map, and
// listRecord holds the item "a-x" at index 1 of status.list. A map entry belongs to the node in its "node" field, and a
// list item to the node before its hyphen.
func TestDiffEntries(t *testing.T) {
	anHourLater := func(record string) string { return mustReplace(record, "12:00", "13:00") }
	// A later record of the same item, from a second target that also covers status.list.
	laterOverlappingRecord := anHourLater(mustReplace(listRecord, `"target": "entries"`, `"target": "overlapping"`))
	tests := []struct {
		name       string
		records    []string
		status     string
		wantStatus string
		wantErr    error // of the first change, in the order of paths and nodes
	}{
		{
			name:       "missing key is added",
			records:    []string{mapRecord},
			status:     `{"map": {}}`,
			wantStatus: `{"map":{"k/~":{"node":"a"}}}`,
		},
		{
			name:       "missing parents are created",
			records:    []string{mapRecord, listRecord},
			status:     `null`,
			wantStatus: `{"list":["a-x"],"map":{"k/~":{"node":"a"}}}`,
		},
		{
			name:       "existing entry needs no write",
			records:    []string{mapRecord},
			status:     `{"map": {"k/~": {"node": "a"}}}`,
			wantStatus: `{"map": {"k/~": {"node": "a"}}}`,
		},
		{
			name:       "modified entry is not overwritten",
			records:    []string{mapRecord},
			status:     `{"map": {"k/~": {"node": "a", "x": 1}}}`,
			wantStatus: `{"map": {"k/~": {"node": "a", "x": 1}}}`,
			wantErr:    errEntryConflict,
		},
		{
			name:       "key of another node is not overwritten",
			records:    []string{mapRecord},
			status:     `{"map": {"k/~": {"node": "b"}}}`,
			wantStatus: `{"map": {"k/~": {"node": "b"}}}`,
			wantErr:    errEntryConflict,
		},
		{
			name:       "later removal of a key wins",
			records:    []string{mapRecord, anHourLater(mustReplace(mapRecord, `{"node": "a"}`, `{"node": "a", "x": 2}`))},
			status:     `{}`,
			wantStatus: `{"map":{"k/~":{"node":"a","x":2}}}`,
		},
		{
			name:       "keys of two records are merged",
			records:    []string{mapRecord, anHourLater(mustReplace(mapRecord, "k/~", "l"))},
			status:     `{}`,
			wantStatus: `{"map":{"k/~":{"node":"a"},"l":{"node":"a"}}}`,
		},
		{
			name:       "later removal from a list wins",
			records:    []string{listRecord, anHourLater(mustReplace(listRecord, "a-x", "a-y"))},
			status:     `{}`,
			wantStatus: `{"list":["a-y"]}`,
		},
		{
			// A third target uses the whole item as the node name.
			name:       "item recorded for two nodes is added once",
			records:    []string{listRecord, mustReplace(listRecord, `"node": "a"`, `"node": "a-x"`)},
			status:     `{}`,
			wantStatus: `{"list":["a-x"]}`,
		},
		{
			name:       "key of two nodes goes to the later one",
			records:    []string{mapRecord, anHourLater(mustReplace(mapRecord, `"a"`, `"b"`))},
			status:     `{}`,
			wantStatus: `{"map":{"k/~":{"node":"b"}}}`,
			wantErr:    errKeyReused,
		},
		{
			name:       "key cannot be added to a list",
			records:    []string{mapRecord},
			status:     `{"map": []}`,
			wantStatus: `{"map": []}`,
			wantErr:    errWrongLayout,
		},
		{
			name:       "item is inserted at its recorded index",
			records:    []string{listRecord},
			status:     `{"list": ["b-1", "c-1"]}`,
			wantStatus: `{"list":["b-1","a-x","c-1"]}`,
		},
		{
			name:       "negative index inserts at the front",
			records:    []string{mustReplace(listRecord, `"index": 1`, `"index": -5`)},
			status:     `{"list": ["b-1"]}`,
			wantStatus: `{"list":["a-x","b-1"]}`,
		},
		{
			// Node "a" has another item now.
			name:       "rewritten item is a conflict",
			records:    []string{listRecord},
			status:     `{"list": ["a-y"]}`,
			wantStatus: `{"list": ["a-y"]}`,
			wantErr:    errEntryConflict,
		},
		{
			name:       "duplicate record is restored once",
			records:    []string{listRecord, listRecord},
			status:     `{}`,
			wantStatus: `{"list":["a-x"]}`,
		},
		{
			name:       "equal items are counted",
			records:    []string{mustReplace(listRecord, `}]`, `}, {"path": "status.list", "index": 2, "value": "a-x"}]`)},
			status:     `{"list": ["a-x"]}`,
			wantStatus: `{"list":["a-x","a-x"]}`,
		},
		{
			name:       "item recorded by two targets is added once",
			records:    []string{listRecord, laterOverlappingRecord},
			status:     `{}`,
			wantStatus: `{"list":["a-x"]}`,
		},
		{
			name:       "items of two targets are merged",
			records:    []string{mustReplace(listRecord, "a-x", "a-y"), laterOverlappingRecord},
			status:     `{}`,
			wantStatus: `{"list":["a-x","a-y"]}`,
		},
	}
	for _, tc := range tests {
		t.Run(tc.name, func(t *testing.T) {
			changes := collectChanges(mustRead(t, tc.records...), &testOptions)
			after, diff := applyChanges(t, widgetWithStatus(tc.status), changes)

			gotStatus, _ := document.Lookup(after, document.FieldPath{"status"})
			framework.Equal(t, document.Canonical(gotStatus), document.Canonical([]byte(tc.wantStatus)))
			if err := diff.errs[changes[0]]; !errors.Is(err, tc.wantErr) {
				t.Errorf("got error %v, want %v", err, tc.wantErr)
			}
			if again := diffEntries(after, nil, changes); len(again.operations) > 0 {
				t.Errorf("a second run would write %s", document.Encode(again.operations))
			}
		})
	}
}

// FuzzUndo verifies that no input can write outside of the targets, or alter existing data. It takes the input as an undo
// file, as the records of a Removal, and as what those decompress to.
//
// The targets allow entries in status.map and status.list of the widget ns/shared, and gadgets in the namespace ns. The
// widget already has entries of the node "live". The seeds replace parts of valid records, such as the map key "k/~".
func FuzzUndo(f *testing.F) {
	seeds := []string{
		// Valid input.
		mapRecord,
		listRecord,
		objectRecord,
		mapRecord + "\n" + listRecord,
		// Attempts to write other fields, or to overwrite a live entry.
		mustReplace(mapRecord, "status.map", "spec"),
		mustReplace(mapRecord, "k/~", "../../spec"),
		mustReplace(mapRecord, "k/~", "live"),
		mustReplace(mapRecord, "k/~", ""),
		// A map key for a list.
		mustReplace(listRecord, `"index": 1`, `"key": "a-0"`),
		// Attempts to create objects outside of the target.
		mustReplace(objectRecord, "gadgets", "clusterrolebindings"),
		mustReplace(objectRecord, `"ns"`, `"kube-system"`),
	}
	for _, seed := range seeds {
		f.Add([]byte(seed))
		f.Add(compress([]byte(seed)))
	}
	f.Add(compress([]byte(mapRecord))[:50])
	f.Add(compress([]byte(mapRecord + strings.Repeat(" ", 2*maxRecordsBytes))))

	resource := widgetWithStatus(`{"map": {"live": {"node": "live"}}, "list": ["live-1", "other"], "phase": "Ready"}`)
	f.Fuzz(func(t *testing.T, input []byte) {
		var records []status.UndoRecord
		if file, err := Read(bytes.NewReader(input)); err == nil {
			records = file.Records
		}
		for _, compressed := range [][]byte{input, compress(input)} {
			decoded := 0
			_ = decodeRecords(base64.StdEncoding.EncodeToString(compressed), func(record *status.UndoRecord, size int) {
				if decoded += size; decoded > maxRecordsBytes {
					t.Fatalf("got %d bytes from a Removal", decoded)
				}
				records = append(records, *record)
			})
		}

		plan := &Plan{changes: collectChanges(records, &testOptions)}
		for _, group := range plan.pendingGroups() {
			first := group[0]
			if first.restoresObject() {
				checkObjectIsInTarget(t, first)
				continue
			}

			if first.Object.Ref().String() != "widgets.example.com shared in namespace ns" {
				t.Fatalf("accepted entries for %+v", first.Object)
			}
			after, _ := applyChanges(t, resource, group)
			if got := withoutAdditions(t, after); got != document.Canonical(resource) {
				t.Fatalf("got %s, want only additions to %s", after, resource)
			}
		}
	})
}

// checkObjectIsInTarget verifies that the change would create an object that the target "objects" in testOptions
// selects. The object must be a gadget in the namespace "ns", have the label app=a, and be named after its node.
func checkObjectIsInTarget(t *testing.T, c *restoration) {
	t.Helper()
	obj := c.newManifest()
	isGadget := c.Object.Ref().Resource == gadgets && obj.GetAPIVersion() == "example.com/v1"
	inNamespace := c.Object.Namespace == "ns" && obj.GetNamespace() == "ns"
	isSelected := obj.GetLabels()["app"] == "a"
	if !isGadget || !inNamespace || !isSelected || obj.GetName() != c.Node {
		t.Fatalf("accepted the object %+v: %v", c.Object, obj)
	}
}

// withoutAdditions returns the canonical JSON of FuzzUndo's resource, without the entries that undo may have added. It
// removes every entry that belongs to a node, except the original map key "live" and the original list item "live-1".
//
// A map entry belongs to a node if the entry has a "node" field. A list item belongs to a node if the item matches
// listItemPattern.
func withoutAdditions(t *testing.T, raw []byte) string {
	t.Helper()
	obj, err := decodeObject(raw)
	if err != nil {
		t.Fatal(err)
	}

	entries, _, _ := unstructured.NestedMap(obj.Object, "status", "map")
	for key, value := range entries {
		fields, _ := value.(map[string]any)
		if key != "live" && fields["node"] != nil {
			delete(entries, key)
		}
	}

	items, _, _ := unstructured.NestedSlice(obj.Object, "status", "list")
	var keptItems []any
	for _, item := range items {
		text, _ := item.(string)
		isOriginalLiveItem := text == "live-1" && len(keptItems) == 0 // any further copy is an addition
		if isOriginalLiveItem || !listItemPattern.MatchString(text) {
			keptItems = append(keptItems, item)
		}
	}

	statusFields := obj.Object["status"].(map[string]any)
	statusFields["map"] = entries
	statusFields["list"] = keptItems
	return document.Canonical(mustMarshal(obj.Object))
}
