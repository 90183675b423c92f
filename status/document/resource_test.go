package document

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// resourcePrefix is the start of a resource's JSON, up to its status.
const resourcePrefix = `{"metadata":{"namespace":"ns","name":"r","uid":"u"},`

// entryValue is the NodeField that selects the value of the entry itself.
var entryValue = FieldPath{}

// mustParsePath parses the text form of a FieldPath, and panics if it is invalid.
func mustParsePath(text string) FieldPath {
	path, err := ParseFieldPath(text)
	if err != nil {
		panic(err)
	}
	return path
}

// TestParseResource verifies that entries are found in each supported layout, with their node name, their position
// and their unmodified JSON. An entry without a node name is still returned. The entries of a map are sorted by
// their key, not by their node name.
func TestParseResource(t *testing.T) {
	type entry struct {
		pathIndex int
		node      string
		index     int
		raw       string
	}
	statusNodes := mustParsePath("status.nodes")
	tests := []struct {
		name  string
		json  string
		paths []EntryPath
		want  []entry
	}{
		{
			name:  "map",
			json:  resourcePrefix + `"status":{"nodes":{"b":{"x":1.0},"a":{}}}}`,
			paths: []EntryPath{{Path: statusNodes}},
			want: []entry{
				{node: "a", index: noIndex, raw: `{}`},
				{node: "b", index: noIndex, raw: `{"x":1.0}`},
			},
		},
		{
			name:  "list of objects",
			json:  resourcePrefix + `"status":{"nodes":[{"name":"b"},{"name":"a","y":null}]}}`,
			paths: []EntryPath{{Path: statusNodes, NodeField: FieldPath{"name"}}},
			want: []entry{
				{node: "b", index: 0, raw: `{"name":"b"}`},
				{node: "a", index: 1, raw: `{"name":"a","y":null}`},
			},
		},
		{
			name:  "list of strings",
			json:  resourcePrefix + `"status":{"nodes":["b","a","b"]}}`,
			paths: []EntryPath{{Path: statusNodes}},
			want: []entry{
				{node: "b", index: 0, raw: `"b"`},
				{node: "a", index: 1, raw: `"a"`},
				{node: "b", index: 2, raw: `"b"`},
			},
		},
		{
			name: "two paths",
			json: resourcePrefix + `"status":{"ok":["a"],"bad":{"a":2}}}`,
			paths: []EntryPath{
				{Path: mustParsePath("status.ok"), NodeField: entryValue},
				{Path: mustParsePath("status.bad")},
			},
			want: []entry{
				{pathIndex: 0, node: "a", index: 0, raw: `"a"`},
				{pathIndex: 1, node: "a", index: noIndex, raw: `2`},
			},
		},
		{
			name:  "items without a name",
			json:  resourcePrefix + `"status":{"nodes":[{"name":7},{},null,"x",{"name":"a"}]}}`,
			paths: []EntryPath{{Path: statusNodes, NodeField: FieldPath{"name"}}},
			want: []entry{
				{node: "", index: 0, raw: `{"name":7}`},
				{node: "", index: 1, raw: `{}`},
				{node: "", index: 2, raw: `null`},
				{node: "", index: 3, raw: `"x"`},
				{node: "a", index: 4, raw: `{"name":"a"}`},
			},
		},
		{
			name:  "non-string items",
			json:  resourcePrefix + `"status":{"nodes":[1,null,{"name":"a"},"a"]}}`,
			paths: []EntryPath{{Path: statusNodes, NodeField: entryValue}},
			want: []entry{
				{node: "", index: 0, raw: `1`},
				{node: "", index: 1, raw: `null`},
				{node: "", index: 2, raw: `{"name":"a"}`},
				{node: "a", index: 3, raw: `"a"`},
			},
		},
		{
			name:  "segment with dots",
			json:  resourcePrefix + `"status":{"example.com/x":{"a":1}}}`,
			paths: []EntryPath{{Path: mustParsePath("status[example.com/x]")}},
			want:  []entry{{node: "a", index: noIndex, raw: `1`}},
		},
		{
			name:  "no status",
			json:  resourcePrefix + `"spec":{}}`,
			paths: []EntryPath{{Path: statusNodes}},
		},
		{
			name:  "null path",
			json:  resourcePrefix + `"status":{"nodes":null}}`,
			paths: []EntryPath{{Path: statusNodes}},
		},
		{
			// Per-pod placements (kruise#2582).
			name:  "node name in a map value",
			json:  resourcePrefix + `"status":{"pods":{"web-0":{"on":{"node":"a"}},"web-1":{"on":{}}}}}`,
			paths: []EntryPath{{Path: mustParsePath("status.pods"), NodeField: FieldPath{"on", "node"}}},
			want: []entry{
				{node: "a", index: noIndex, raw: `{"on":{"node":"a"}}`},
				{node: "", index: noIndex, raw: `{"on":{}}`},
			},
		},
		{
			// Per-zone conditions (ovn-kubernetes#6478).
			name: "pattern on a field",
			json: resourcePrefix + `"status":{"c":[{"type":"Ready-In-Zone-a"},{"type":"Ready"}]}}`,
			paths: []EntryPath{{
				Path:      mustParsePath("status.c"),
				NodeField: FieldPath{"type"},
				Pattern:   regexp.MustCompile(`^Ready-In-Zone-(.+)$`),
			}},
			want: []entry{
				{node: "a", index: 0, raw: `{"type":"Ready-In-Zone-a"}`},
				{node: "", index: 1, raw: `{"type":"Ready"}`},
			},
		},
		{
			name:  "pattern on a key",
			json:  resourcePrefix + `"status":{"m":{"on-a":1,"b":2}}}`,
			paths: []EntryPath{{Path: mustParsePath("status.m"), Pattern: regexp.MustCompile(`^on-(.+)$`)}},
			want: []entry{
				{node: "", index: noIndex, raw: `2`},
				{node: "a", index: noIndex, raw: `1`},
			},
		},
		{
			// Per-zone messages (ovn-kubernetes#5679).
			name:  "pattern on a string",
			json:  resourcePrefix + `"status":{"m":["a: broken","all is well"]}}`,
			paths: []EntryPath{{Path: mustParsePath("status.m"), Pattern: regexp.MustCompile(`^([^:]+):`)}},
			want: []entry{
				{node: "a", index: 0, raw: `"a: broken"`},
				{node: "", index: 1, raw: `"all is well"`},
			},
		},
		{
			name: "pattern on an annotation value",
			json: `{"metadata":{"name":"r","uid":"u","annotations":{"x":"{\"node\":\"a\"}","y":"z"}}}`,
			paths: []EntryPath{{
				Path:      mustParsePath(AnnotationsPath),
				NodeField: entryValue,
				Pattern:   regexp.MustCompile(`"node":"([^"]+)"`),
			}},
			want: []entry{
				{node: "a", index: noIndex, raw: `"{\"node\":\"a\"}"`},
				{node: "", index: noIndex, raw: `"z"`},
			},
		},
		{
			name:  "empty key",
			json:  resourcePrefix + `"status":{"nodes":{"":1}}}`,
			paths: []EntryPath{{Path: statusNodes}},
			want:  []entry{{node: "", index: noIndex, raw: `1`}},
		},
		{
			name:  "escapes are preserved",
			json:  resourcePrefix + `"status":{"nodes":{"a":"\u003c\u00e9"}}}`,
			paths: []EntryPath{{Path: statusNodes}},
			want:  []entry{{node: "a", index: noIndex, raw: `"\u003c\u00e9"`}},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			var got []entry
			for _, e := range mustParse(t, test.json, test.paths).Entries {
				got = append(got, entry{pathIndex: e.PathIndex, node: e.Node, index: e.Index, raw: string(e.Raw)})
			}
			if !slices.Equal(got, test.want) {
				t.Errorf("got  %+v\nwant %+v", got, test.want)
			}
		})
	}
}

// TestParseResourceErrors verifies that invalid input is rejected, and that the error is a LayoutError only if a valid
// resource does not match the configured path.
func TestParseResourceErrors(t *testing.T) {
	tests := []struct {
		name            string
		json            string
		paths           []EntryPath
		wantErr         string
		wantLayoutError bool
	}{
		{
			name:            "neither a map nor a list",
			json:            resourcePrefix + `"status":{"nodes":"a"}}`,
			paths:           []EntryPath{{Path: mustParsePath("status.nodes")}},
			wantErr:         "is neither a map nor a list",
			wantLayoutError: true,
		},
		{
			name:            "scalar parent",
			json:            resourcePrefix + `"status":{"nodes":7}}`,
			paths:           []EntryPath{{Path: mustParsePath("status.nodes.deep")}},
			wantErr:         "status.nodes has no fields",
			wantLayoutError: true,
		},
		{
			name:    "truncated",
			json:    resourcePrefix + `"status":{"nodes":{"a":`,
			paths:   []EntryPath{{Path: mustParsePath("status.nodes")}},
			wantErr: "unexpected end",
		},
		{name: "no uid", json: `{"metadata":{"name":"r"}}`, wantErr: "no metadata.uid"},
		{name: "not JSON", json: `<html>`, wantErr: "invalid character"},
		{name: "top-level array", json: `[]`, wantErr: "cannot unmarshal"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			_, err := ParseResource([]byte(test.json), test.paths)
			if err == nil || !strings.Contains(err.Error(), test.wantErr) {
				t.Fatalf("got %v, want an error with %q", err, test.wantErr)
			}
			if _, isLayoutError := errors.AsType[*LayoutError](err); isLayoutError != test.wantLayoutError {
				t.Errorf("got LayoutError = %t, want %t", isLayoutError, test.wantLayoutError)
			}
		})
	}
}

// TestKept verifies that the keep annotation protects with any value but "false".
func TestKept(t *testing.T) {
	if IsKept(map[string]string{"other": "true"}) || mustParse(t, `{"metadata":{"name":"r","uid":"u"}}`, nil).Kept() {
		t.Error("an object without the annotation is kept")
	}
	for value, want := range map[string]bool{"true": true, "True": true, "yes": true, "1": true, "": true, "no": true, "false": false, "False": false} {
		if got := IsKept(map[string]string{KeepAnnotation: value}); got != want {
			t.Errorf("%q: IsKept() = %t, want %t", value, got, want)
		}
		data := fmt.Sprintf(`{"metadata":{"name":"r","uid":"u","annotations":{"unstale.dev/keep":%q}}}`, value)
		if got := mustParse(t, data, nil).Kept(); got != want {
			t.Errorf("%q: Kept() = %t, want %t", value, got, want)
		}
	}
}

// FuzzParseResource verifies that any resource that parses yields a removal patch that is valid JSON.
func FuzzParseResource(f *testing.F) {
	f.Add([]byte(resourcePrefix + `"status":{"nodes":{"a":{"x":[1,2]}},"l":[{"name":"a"}],"s":["a"]}}`))
	f.Add([]byte(`{"metadata":{"name":"r","uid":"u","annotations":{"unstale.dev/keep":"true"}},"status":{"l":[null]}}`))
	f.Add([]byte(`{"metadata":{"name":"\ud800","uid":"\\"},"status":{"nodes":{"~/":0}}}`))
	paths := []EntryPath{
		{Path: mustParsePath("status.nodes")},
		{Path: mustParsePath("status.l"), NodeField: FieldPath{"name"}},
		{Path: mustParsePath("status.s"), NodeField: entryValue},
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		r, err := ParseResource(data, paths)
		if err != nil {
			return
		}
		if patch := Encode(RemovalPatch(r, paths, r.Entries)); !json.Valid(patch) {
			t.Errorf("invalid JSON patch: %s", patch)
		}
	})
}
