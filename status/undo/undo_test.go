package undo

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	jsonpatch "gopkg.in/evanphx/json-patch.v4"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/test/framework"
)

var (
	widgets = schema.GroupVersionResource{Group: "example.com", Version: "v1", Resource: "widgets"}
	gadgets = widgets.GroupVersion().WithResource("gadgets")

	testOptions = Options{ClusterUID: "cluster", CreateObjects: true, Targets: []status.Target{
		{Name: "entries", Resource: widgets, Namespace: "ns", Names: []string{"shared"}, Paths: []document.EntryPath{
			{Path: document.FieldPath{"status", "map"}, NodeField: document.FieldPath{"node"}},
			{Path: document.FieldPath{"status", "list"}, Pattern: regexp.MustCompile(`^(\w+)-`)},
		}},
		{Name: "overlapping", Resource: widgets, Namespace: "ns", Names: []string{"shared"}, Paths: []document.EntryPath{
			{Path: document.FieldPath{"status", "list"}, Pattern: regexp.MustCompile(`^(\w+)-x$`)},
		}},
		{Name: "plain", Resource: widgets, Namespace: "ns", Names: []string{"shared"}, Paths: []document.EntryPath{{Path: document.FieldPath{"status", "list"}, Pattern: regexp.MustCompile(`^(\w+-x)$`)}}},
		{Name: "objects", Resource: gadgets, Namespace: "ns", LabelSelector: "app=a", Objects: &status.Objects{NodeName: status.NodeNameSource{Name: true}}},
	}}
)

const (
	recordHeader = `{"apiVersion": "unstale.dev/v1alpha1", "kind": "UndoRecord", "clusterUID": "cluster", "time": "2026-07-01T12:00:00Z", "target": "entries", "node": "a", `
	widgetRecord = recordHeader + `"object": {"group": "example.com", "version": "v1", "resource": "widgets", "namespace": "ns", "name": "shared", "uid": "u"}, `
	mapRecord    = widgetRecord + `"entries": [{"path": "status.map", "key": "k/~", "value": {"node": "a"}}]}`
	listRecord   = widgetRecord + `"entries": [{"path": "status.list", "index": 1, "value": "a-x"}]}`
	gadgetRecord = recordHeader + `"object": {"group": "example.com", "version": "v1", "resource": "gadgets", "namespace": "ns", "name": "a", "uid": "u"}, `
	objectRecord = gadgetRecord + `"manifest": {"apiVersion": "example.com/v1", "kind": "Gadget", "metadata": {"name": "a", "namespace": "ns", "uid": "u", "labels": {"app": "a"}}}}`
)

// mustReplace replaces pairs of substrings, each of which must occur.
func mustReplace(text string, pairs ...string) string {
	for i := 0; i < len(pairs); i += 2 {
		if !strings.Contains(text, pairs[i]) {
			panic("substring not found: " + pairs[i])
		}
		text = strings.ReplaceAll(text, pairs[i], pairs[i+1])
	}
	return text
}

func mustRead(t *testing.T, lines ...string) []status.UndoRecord {
	t.Helper()
	records, malformed, err := Read(strings.NewReader(strings.Join(lines, "\n")))
	if err := errors.Join(append(malformed, err)...); err != nil {
		t.Fatal(err)
	}
	return records
}

func TestRead(t *testing.T) {
	records, malformed, err := Read(strings.NewReader(strings.Join([]string{
		mapRecord,
		`2026-07-01T12:00:00Z {"msg": "removing", "undo": ` + listRecord + "}",
		`2026-07-01T12:00:00Z info sweep deleting {"key": "a", "undo": ` + objectRecord + "}",
		"", "not JSON", `{"msg": "removing", "key": "0a", "value": "00ff"}`,
		mapRecord[:100],
		mustReplace(mapRecord, "v1alpha1", "v2"),
		mustReplace(mapRecord, `"k/~"`, "7"),
	}, "\n")))
	if err != nil || len(records) != 3 || len(malformed) != 3 || !strings.HasPrefix(malformed[0].Error(), "line 7: ") {
		t.Errorf("got %d records, malformed lines %v and error %v", len(records), malformed, err)
	}
}

// limitedWriter fails once it has accepted limit bytes.
type limitedWriter struct {
	bytes.Buffer
	limit int
}

func (w *limitedWriter) Write(p []byte) (int, error) {
	n, _ := w.Buffer.Write(p[:min(len(p), w.limit)])
	w.limit -= n
	if n < len(p) {
		return n, errors.New("no space left on device")
	}
	return n, nil
}

func TestWriterRecoversFromPartialWrite(t *testing.T) {
	out := &limitedWriter{limit: 100}
	writer, records := NewWriter(out), mustRead(t, mapRecord, listRecord)
	for range 2 {
		if writer.Write(records[0]) == nil {
			t.Fatal("got no error from a full disk")
		}
	}
	out.limit = 10000
	if err := writer.Write(records[1]); err != nil {
		t.Fatal(err)
	}
	if got, _, _ := Read(out); len(got) != 1 || got[0].Entries[0].Path != "status.list" {
		t.Errorf("got %+v, want the second record", got)
	}
}

// unsyncableFile fails like a file system that allocates blocks only when it syncs.
type unsyncableFile struct{ *os.File }

func (unsyncableFile) Sync() error { return syscall.ENOSPC }

func TestWriterSyncs(t *testing.T) {
	file, err := os.Create(filepath.Join(t.TempDir(), "undo"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	if err := NewWriter(unsyncableFile{file}).Write(mustRead(t, mapRecord)...); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("got %v, want the error of Sync", err)
	}
}

func TestValidate(t *testing.T) {
	const noTarget = "no target allows"
	for name, tc := range map[string]struct{ record, wantErr string }{
		"map entry":                {mapRecord, ""},
		"list item":                {listRecord, ""},
		"object":                   {objectRecord, ""},
		"renamed target":           {mustReplace(mapRecord, `"target": "entries"`, `"target": "x"`), ""},
		"another cluster":          {mustReplace(mapRecord, `"cluster",`, `"x",`), "another cluster"},
		"no UID":                   {mustReplace(mapRecord, `"u"`, `""`), "does not identify"},
		"deep nesting":             {mustReplace(mapRecord, `{"node": "a"}`, `{"node": "a", "x": `+strings.Repeat("[", 5000)+strings.Repeat("]", 5000)+"}"), "nesting"},
		"invalid field manager":    {mustReplace(mapRecord, `"key"`, `"fieldManager": {"name": "a\u0007"}, "key"`), "invalid field manager"},
		"no node":                  {mustReplace(mapRecord, `"a"`, `""`), "no valid node"},
		"deleted by an agent":      {mustReplace(objectRecord, `"manifest"`, `"ignored"`), "no manifest"},
		"another resource":         {mustReplace(mapRecord, "widgets", "secrets"), noTarget},
		"another version":          {mustReplace(mapRecord, `"v1"`, `"v2"`), noTarget},
		"another namespace":        {mustReplace(mapRecord, `"ns"`, `"x"`), noTarget},
		"another name":             {mustReplace(mapRecord, "shared", "x"), noTarget},
		"another path":             {mustReplace(mapRecord, "status.map", "spec.map"), noTarget},
		"parent path":              {mustReplace(mapRecord, "status.map", "status"), noTarget},
		"entry of another node":    {mustReplace(mapRecord, `{"node": "a"}`, `{"node": "b"}`), noTarget},
		"item outside the pattern": {mustReplace(listRecord, "a-x", "a"), noTarget},
		"key and index":            {mustReplace(listRecord, `"index"`, `"key": "a-x", "index"`), noTarget},
		"no value":                 {mustReplace(mapRecord, `"value"`, `"ignored"`), noTarget},
		"object of entry target":   {mustReplace(objectRecord, "gadgets", "widgets"), noTarget},
		"unselected object":        {mustReplace(objectRecord, `"app": "a"`, `"app": "b"`), noTarget},
		"manifest with other name": {mustReplace(objectRecord, `{"name": "a"`, `{"name": "b"`), noTarget},
		"duplicate metadata":       {mustReplace(objectRecord, `{"app": "a"}}`, `{"app": "a"}}, "metadata": {"name": "a", "namespace": "ns", "uid": "u"}`), noTarget},
		"manifest in other group":  {mustReplace(objectRecord, "example.com/v1", "v1"), noTarget},
	} {
		_, err := validateRecord(&mustRead(t, tc.record)[0], &testOptions)
		if (err == nil) != (tc.wantErr == "") || !strings.Contains(fmt.Sprint(err), tc.wantErr) {
			t.Errorf("%s: got %v, want %q", name, err, tc.wantErr)
		}
	}
}

func widgetWithStatus(statusJSON string) []byte {
	return fmt.Appendf(nil, `{"metadata": {"name": "shared", "uid": "u", "resourceVersion": "7"}, "spec": {"x": 1}, "status": %s}`, statusJSON)
}

// applyChanges applies the patch for the changes with the API server's JSON Patch library.
func applyChanges(t *testing.T, resource []byte, changes []*Change) ([]byte, *entriesDiff) {
	t.Helper()
	diff := diffEntries(resource, nil, changes)
	if len(diff.operations) == 0 {
		return resource, diff
	}
	_, text := diff.nextPatch(changes)
	patch, err := jsonpatch.DecodePatch(text)
	if err == nil {
		resource, err = patch.Apply(resource)
	}
	if err != nil {
		t.Fatalf("apply %s: %v", text, err)
	}
	return resource, diff
}

func TestDiffEntries(t *testing.T) {
	later := func(record string, pairs ...string) string {
		return mustReplace(record, append(pairs, "12:00", "13:00")...)
	}
	for name, tc := range map[string]struct {
		records      []string
		before, want string
		wantErr      error
	}{
		"missing key":          {[]string{mapRecord}, `{"map": {}}`, `{"map":{"k/~":{"node":"a"}}}`, nil},
		"missing parents":      {[]string{mapRecord, listRecord}, `null`, `{"list":["a-x"],"map":{"k/~":{"node":"a"}}}`, nil},
		"existing key":         {[]string{mapRecord}, `{"map": {"k/~": {"node": "a"}}}`, "", nil},
		"modified entry":       {[]string{mapRecord}, `{"map": {"k/~": {"node": "a", "x": 1}}}`, "", errEntryConflict},
		"key of other node":    {[]string{mapRecord}, `{"map": {"k/~": {"node": "b"}}}`, "", errEntryConflict},
		"key removed twice":    {[]string{mapRecord, later(mapRecord, `{"node": "a"}`, `{"node": "a", "x": 2}`)}, `{}`, `{"map":{"k/~":{"node":"a","x":2}}}`, nil},
		"keys of two records":  {[]string{mapRecord, later(mapRecord, "k/~", "l")}, `{}`, `{"map":{"k/~":{"node":"a"},"l":{"node":"a"}}}`, nil},
		"item removed twice":   {[]string{listRecord, later(listRecord, "a-x", "a-y")}, `{}`, `{"list":["a-y"]}`, nil},
		"item of two names":    {[]string{listRecord, mustReplace(listRecord, `"node": "a"`, `"node": "a-x"`)}, `{}`, `{"list":["a-x"]}`, nil},
		"key of two nodes":     {[]string{mapRecord, later(mapRecord, `"a"`, `"b"`)}, `{}`, `{"map":{"k/~":{"node":"b"}}}`, errKeyReused},
		"key in a list":        {[]string{mapRecord}, `{"map": []}`, "", errWrongLayout},
		"position":             {[]string{listRecord}, `{"list": ["b-1", "c-1"]}`, `{"list":["b-1","a-x","c-1"]}`, nil},
		"negative index":       {[]string{mustReplace(listRecord, `: 1`, `: -5`)}, `{"list": ["b-1"]}`, `{"list":["a-x","b-1"]}`, nil},
		"rewritten item":       {[]string{listRecord}, `{"list": ["a-y"]}`, "", errEntryConflict},
		"duplicate record":     {[]string{listRecord, listRecord}, `{}`, `{"list":["a-x"]}`, nil},
		"equal items":          {[]string{mustReplace(listRecord, `}]`, `}, {"path": "status.list", "index": 2, "value": "a-x"}]`)}, `{"list": ["a-x"]}`, `{"list":["a-x","a-x"]}`, nil},
		"item of two targets":  {[]string{listRecord, later(listRecord, `"target": "entries"`, `"target": "overlapping"`)}, `{}`, `{"list":["a-x"]}`, nil},
		"items of two targets": {[]string{mustReplace(listRecord, "a-x", "a-y"), later(listRecord, `"target": "entries"`, `"target": "overlapping"`)}, `{}`, `{"list":["a-x","a-y"]}`, nil},
	} {
		t.Run(name, func(t *testing.T) {
			changes := collectChanges(mustRead(t, tc.records...), &testOptions)
			after, diff := applyChanges(t, widgetWithStatus(tc.before), changes)
			if tc.want == "" {
				tc.want = document.Canonical([]byte(tc.before))
			}
			got, _ := document.Lookup(after, document.FieldPath{"status"})
			framework.Equal(t, document.Canonical(got), tc.want)
			if err := diff.errs[changes[0]]; !errors.Is(err, tc.wantErr) {
				t.Errorf("got error %v, want %v", err, tc.wantErr)
			}
			if again := diffEntries(after, nil, changes); len(again.operations) > 0 {
				t.Errorf("a second run would write %s", document.Encode(again.operations))
			}
		})
	}
}

// FuzzUndo verifies that no input can write outside of the targets, or alter existing data.
func FuzzUndo(f *testing.F) {
	for _, seed := range []string{
		mapRecord, listRecord, objectRecord, mapRecord + "\n" + listRecord, `{"undo": ` + mapRecord + "}",
		mustReplace(mapRecord, "status.map", "spec"), mustReplace(mapRecord, "k/~", "../../spec"), mustReplace(mapRecord, "k/~", "live"), mustReplace(mapRecord, "k/~", ""),
		mustReplace(mapRecord, `"key"`, `"fieldManager": {"name": "live", "operation": "Apply"}, "key"`),
		mustReplace(listRecord, `"index"`, `"fieldManager": {"name": "new", "operation": "Apply"}, "index"`),
		mustReplace(listRecord, `"index": 1`, `"key": "a-0"`), mustReplace(objectRecord, "gadgets", "clusterrolebindings"), mustReplace(objectRecord, `"ns"`, `"kube-system"`),
	} {
		f.Add(seed)
	}
	resource := widgetWithStatus(`{"map": {"live": {"node": "live"}}, "list": ["live-1", "other"], "phase": "Ready"}`)
	f.Fuzz(func(t *testing.T, input string) {
		records, _, err := Read(strings.NewReader(input))
		if err != nil {
			t.Fatal(err)
		}
		plan := &Plan{Changes: collectChanges(records, &testOptions)}
		for _, group := range plan.pendingGroups() {
			c := group[0]
			if c.Path == "" {
				saved, _ := decodeObject(c.sources[0].Manifest)
				if obj := withoutGeneratedFields(saved); c.Object.Ref().Resource != gadgets || c.Object.Namespace != "ns" || obj.GetNamespace() != "ns" ||
					obj.GetAPIVersion() != "example.com/v1" || obj.GetName() != c.Node || obj.GetLabels()["app"] != "a" {
					t.Fatalf("accepted the object %+v: %v", c.Object, obj)
				}
				continue
			}
			if c.Object.Ref().String() != "widgets.example.com shared in namespace ns" {
				t.Fatalf("accepted entries for %+v", c.Object)
			}
			after, _ := applyChanges(t, resource, group)
			if got := withoutAdditions(t, after); got != document.Canonical(resource) {
				t.Fatalf("got %s, want only additions to %s", after, resource)
			}
			checkTransfers(t, after, group)
		}
	})
}

// checkTransfers verifies that restoring field managers moves only the fields that undo owns within the targets' paths.
func checkTransfers(t *testing.T, resource []byte, changes []*Change) {
	obj, _ := decodeObject(resource)
	entry := func(manager, operation, fields string) any {
		return map[string]any{"manager": manager, "operation": operation, "subresource": "status", "fieldsType": "FieldsV1", "fieldsV1": json.RawMessage(fields)}
	}
	obj.Object["metadata"].(map[string]any)["managedFields"] = []any{
		entry("live", "Apply", `{"f:status": {"f:map": {"f:live": {}}}}`),
		entry(fieldManager, "Update", `{"f:status": {"f:phase": {}, "f:list": {}, "f:map": {"f:k/~": {}}}}`),
	}
	diff := diffEntries(mustMarshal(obj.Object), nil, changes)
	if len(diff.transfers) == 0 {
		return
	}
	operations := transferOperations(&diff.metadata, changes, diff.transfers)
	var managedFields []metav1.ManagedFieldsEntry
	if err := json.Unmarshal(operations[1].Value, &managedFields); err != nil || len(operations) != 2 || operations[1].Path != "/metadata/managedFields" {
		t.Fatalf("got %s and error %v", document.Encode(operations), err)
	}
	for i := range managedFields {
		set := document.ParseFieldSet(&managedFields[i])
		ownsLive, ownsPhase := set.At(document.FieldPath{"status", "map", "live"}) != nil, set.At(document.FieldPath{"status", "phase"}) != nil
		if len(set) != 1 || ownsLive != (i == 0) || ownsPhase != (i == 1) {
			t.Fatalf("got managedFields %s", operations[1].Value)
		}
	}
}

// withoutAdditions removes the entries that the targets attribute to nodes other than "live".
func withoutAdditions(t *testing.T, raw []byte) string {
	obj, err := decodeObject(raw)
	if err != nil {
		t.Fatal(err)
	}
	entries, _, _ := unstructured.NestedMap(obj.Object, "status", "map")
	for key, value := range entries {
		if fields, _ := value.(map[string]any); key != "live" && fields["node"] != nil {
			delete(entries, key)
		}
	}
	items, _, _ := unstructured.NestedSlice(obj.Object, "status", "list")
	var kept []any
	for _, item := range items {
		text, _ := item.(string)
		if match := testOptions.Targets[0].Paths[1].Pattern.FindStringSubmatch(text); match == nil || text == "live-1" && len(kept) == 0 {
			kept = append(kept, item)
		}
	}
	fields := obj.Object["status"].(map[string]any)
	fields["map"], fields["list"] = entries, kept
	text, _ := json.Marshal(obj.Object)
	return document.Canonical(text)
}
