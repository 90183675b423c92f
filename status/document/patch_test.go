package document

import (
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/runtime/schema"
)

func mustParse(t *testing.T, json string, at []EntryPath) *Resource {
	t.Helper()
	r, err := ParseResource([]byte(json), at)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func TestRemovalPatch(t *testing.T) {
	at := entryPaths("status.nodes", "status.list|name", "status[a/b~c]|.")
	for _, test := range []struct {
		name, json string
		want       []string
	}{
		{"a map, without annotations", head + `"status":{"nodes":{"a":{"x":"<é>"}}}}`, []string{
			`{"op":"test","path":"/metadata/uid","value":"u"}`,
			`{"op":"test","path":"/metadata/annotations","value":null}`,
			`{"op":"test","path":"/status/nodes/a","value":{"x":"<é>"}}`,
			`{"op":"remove","path":"/status/nodes/a"}`,
		}},
		{"lists from the highest index down, paths in order",
			head + `"status":{"list":[{"name":"a"},{"name":"b"}],"a/b~c":["a","b","a"],"nodes":{"b":null}}}`, []string{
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
			r := mustParse(t, test.json, at)
			got := string(Encode(RemovalPatch(r, at, r.Entries)))
			if want := "[" + strings.Join(test.want, ",") + "]\n"; got != want {
				t.Errorf("got  %s\nwant %s", got, want)
			}
		})
	}
}

func TestRestoreCommand(t *testing.T) {
	at := entryPaths("status.nodes", "status.list|name")
	r := mustParse(t, head+`"status":{"nodes":{"a":{"errors":"it's"}},"list":[{"name":"b"}]}}`, at)
	things := schema.GroupVersionResource{Group: "g.io", Version: "v1", Resource: "things"}
	for i, want := range []string{
		`kubectl patch things.v1.g.io r --namespace ns --subresource status --type json --patch '[{"op":"test","path":"/status/nodes/a","value":null},{"op":"add","path":"/status/nodes/a","value":{"errors":"it'\''s"}}]'`,
		`kubectl patch things.v1.g.io r --namespace ns --subresource status --type json --patch '[{"op":"add","path":"/status/list/-","value":{"name":"b"}}]'`,
	} {
		if got := RestoreCommand(things, "status", at, r, r.Entries[i]); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
	// C1 control characters and bidirectional marks are escaped.
	hostile := Entry{Key: "a\u202eb", Index: -1, Raw: Quote("\u009b2J \U000e0041 \u00e9")}
	if got, want := RestoreCommand(things, "status", at, r, hostile), `"path":"/status/nodes/a\u202eb","value":"\u009b2J `+
		`\udb40\udc41 é"}]'`; !strings.HasSuffix(got, want) {
		t.Errorf("got  %s\nwant …%s", got, want)
	}
	long := Entry{Key: "a", Index: -1, Raw: Quote(strings.Repeat("x", maxArgumentLength))}
	if got := RestoreCommand(things, "status", at, r, long); !strings.HasPrefix(got, "printf %s '[{") ||
		!strings.HasSuffix(got, " --type json --patch-file /dev/stdin") {
		t.Errorf("an entry too long for an argument: %s…%s", got[:40], got[len(got)-80:])
	}
}
