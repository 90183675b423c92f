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

func TestRemovalPatch(t *testing.T) {
	paths := entryPaths("status.nodes", "status.list|name", "status[a/b~c]|.")
	for _, test := range []struct {
		name, json string
		want       []string
	}{
		{"map without annotations", resourcePrefix + `"status":{"nodes":{"a":{"x":"<é>"}}}}`, []string{
			`{"op":"test","path":"/metadata/uid","value":"u"}`,
			`{"op":"test","path":"/metadata/annotations","value":null}`,
			`{"op":"test","path":"/status/nodes/a","value":{"x":"<é>"}}`,
			`{"op":"remove","path":"/status/nodes/a"}`,
		}},
		{"multiple paths, list items in descending order",
			resourcePrefix + `"status":{"list":[{"name":"a"},{"name":"b"}],"a/b~c":["a","b","a"],"nodes":{"b":null}}}`, []string{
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
			}},
		{"unrelated annotations", `{"metadata":{"name":"r","uid":"u","annotations":{"x":"y"}}}`, []string{
			`{"op":"test","path":"/metadata/uid","value":"u"}`,
			`{"op":"test","path":"/metadata/annotations/unstale.dev~1keep","value":null}`,
		}},
		{"keep annotation is not true", `{"metadata":{"name":"r","uid":"u","annotations":{"unstale.dev/keep":"no"}}}`, []string{
			`{"op":"test","path":"/metadata/uid","value":"u"}`,
			`{"op":"test","path":"/metadata/annotations/unstale.dev~1keep","value":"no"}`,
		}},
	} {
		t.Run(test.name, func(t *testing.T) {
			r := mustParse(t, test.json, paths)
			got := string(Encode(RemovalPatch(r, paths, r.Entries)))
			if want := "[" + strings.Join(test.want, ",") + "]\n"; got != want {
				t.Errorf("got  %s\nwant %s", got, want)
			}
		})
	}
}
