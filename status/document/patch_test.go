package document

import (
	"strings"
	"testing"
)

func mustParse(t *testing.T, json string, paths []EntryPath) *Resource {
	t.Helper()
	r, err := ParseResource([]byte(json), paths)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// TestRemovalPatch verifies the exact bytes of the patch that removes all entries of a resource. It must test the UID
// and the keep annotation first, and test each entry before removing it. A test for null asserts that an annotation,
// or the whole map of annotations, is still missing.
func TestRemovalPatch(t *testing.T) {
	paths := []EntryPath{
		{Path: mustParsePath("status.nodes")},
		{Path: mustParsePath("status.list"), NodeField: FieldPath{"name"}},
		{Path: mustParsePath("status[a/b~c]"), NodeField: entryValue}, // must be escaped in a JSON Pointer
	}
	tests := []struct {
		name    string
		json    string
		wantOps []string
	}{
		{
			name: "map without annotations",
			json: resourcePrefix + `"status":{"nodes":{"a":{"x":"<é>"}}}}`,
			wantOps: []string{
				`{"op":"test","path":"/metadata/uid","value":"u"}`,
				`{"op":"test","path":"/metadata/annotations","value":null}`,
				`{"op":"test","path":"/status/nodes/a","value":{"x":"<é>"}}`,
				`{"op":"remove","path":"/status/nodes/a"}`,
			},
		},
		{
			name: "multiple paths, list items in descending order",
			json: resourcePrefix + `"status":{"list":[{"name":"a"},{"name":"b"}],"a/b~c":["a","b","a"],"nodes":{"b":null}}}`,
			wantOps: []string{
				`{"op":"test","path":"/metadata/uid","value":"u"}`,
				`{"op":"test","path":"/metadata/annotations","value":null}`,
				`{"op":"test","path":"/status/nodes/b","value":null}`,
				`{"op":"remove","path":"/status/nodes/b"}`,
				`{"op":"test","path":"/status/list/1","value":{"name":"b"}}`,
				`{"op":"remove","path":"/status/list/1"}`,
				`{"op":"test","path":"/status/list/0","value":{"name":"a"}}`,
				`{"op":"remove","path":"/status/list/0"}`,
				`{"op":"test","path":"/status/a~1b~0c/2","value":"a"}`,
				`{"op":"remove","path":"/status/a~1b~0c/2"}`,
				`{"op":"test","path":"/status/a~1b~0c/1","value":"b"}`,
				`{"op":"remove","path":"/status/a~1b~0c/1"}`,
				`{"op":"test","path":"/status/a~1b~0c/0","value":"a"}`,
				`{"op":"remove","path":"/status/a~1b~0c/0"}`,
			},
		},
		{
			// This resource and the next have no entries, so their patches hold only the two initial tests.
			name: "unrelated annotations",
			json: `{"metadata":{"name":"r","uid":"u","annotations":{"x":"y"}}}`,
			wantOps: []string{
				`{"op":"test","path":"/metadata/uid","value":"u"}`,
				`{"op":"test","path":"/metadata/annotations/unstale.dev~1keep","value":null}`,
			},
		},
		{
			name: "keep annotation is false",
			json: `{"metadata":{"name":"r","uid":"u","annotations":{"unstale.dev/keep":"false"}}}`,
			wantOps: []string{
				`{"op":"test","path":"/metadata/uid","value":"u"}`,
				`{"op":"test","path":"/metadata/annotations/unstale.dev~1keep","value":"false"}`,
			},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			r := mustParse(t, test.json, paths)
			ops := RemovalPatch(r, paths, r.Entries)
			got := string(Encode(ops))
			want := "[" + strings.Join(test.wantOps, ",") + "]"
			if got != want {
				t.Errorf("got  %s\nwant %s", got, want)
			}
		})
	}
}
