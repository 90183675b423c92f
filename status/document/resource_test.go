package document

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
)

// resourcePrefix is the start of a resource's JSON, up to its status.
const resourcePrefix = `{"metadata":{"namespace":"ns","name":"r","uid":"u"},`

// entryPaths parses specs of the form path, path|nodeField or path|nodeField|pattern.
func entryPaths(specs ...string) []EntryPath {
	var all []EntryPath
	for _, spec := range specs {
		parts := append(strings.SplitN(spec, "|", 3), "", "")
		path, err := ParseFieldPath(parts[0])
		if err != nil {
			panic(err)
		}
		entryPath := EntryPath{Path: path}
		if parts[1] == "." {
			entryPath.NodeField = FieldPath{}
		} else if parts[1] != "" {
			entryPath.NodeField, _ = ParseFieldPath(parts[1])
		}
		if parts[2] != "" {
			entryPath.Pattern = regexp.MustCompile(parts[2])
		}
		all = append(all, entryPath)
	}
	return all
}

func TestParseResource(t *testing.T) {
	for _, test := range []struct {
		name  string
		json  string
		paths []EntryPath
		want  string // entries as pathIndex:node:index:raw
	}{
		{"map", resourcePrefix + `"status":{"nodes":{"b":{"x":1.0},"a":{}}}}`, entryPaths("status.nodes"),
			`0:a:-1:{} 0:b:-1:{"x":1.0}`},
		{"list of objects", resourcePrefix + `"status":{"nodes":[{"name":"b"},{"name":"a","y":null}]}}`, entryPaths("status.nodes|name"),
			`0:b:0:{"name":"b"} 0:a:1:{"name":"a","y":null}`},
		{"list of strings", resourcePrefix + `"status":{"nodes":["b","a","b"]}}`, entryPaths("status.nodes"),
			`0:b:0:"b" 0:a:1:"a" 0:b:2:"b"`},
		{"two paths", resourcePrefix + `"status":{"ok":["a"],"bad":{"a":2}}}`, entryPaths("status.ok|.", "status.bad"),
			`0:a:0:"a" 1:a:-1:2`},
		{"items without a name", resourcePrefix + `"status":{"nodes":[{"name":7},{},null,"x",{"name":"a"}]}}`,
			entryPaths("status.nodes|name"), `0::0:{"name":7} 0::1:{} 0::2:null 0::3:"x" 0:a:4:{"name":"a"}`},
		{"non-string items", resourcePrefix + `"status":{"nodes":[1,null,{"name":"a"},"a"]}}`, entryPaths("status.nodes|."),
			`0::0:1 0::1:null 0::2:{"name":"a"} 0:a:3:"a"`},
		{"segment with dots", resourcePrefix + `"status":{"example.com/x":{"a":1}}}`, entryPaths("status[example.com/x]"),
			`0:a:-1:1`},
		{"no status", resourcePrefix + `"spec":{}}`, entryPaths("status.nodes"), ``},
		{"null path", resourcePrefix + `"status":{"nodes":null}}`, entryPaths("status.nodes"), ``},
		// Per-pod placements (kruise#2582).
		{"node name in a map value",
			resourcePrefix + `"status":{"pods":{"web-0":{"on":{"node":"a"}},"web-1":{"on":{}}}}}`,
			entryPaths("status.pods|on.node"), `0:a:-1:{"on":{"node":"a"}} 0::-1:{"on":{}}`},
		// Per-zone conditions (ovn-kubernetes#6478).
		{"pattern on a field", resourcePrefix + `"status":{"c":[{"type":"Ready-In-Zone-a"},{"type":"Ready"}]}}`,
			entryPaths("status.c|type|^Ready-In-Zone-(.+)$"), `0:a:0:{"type":"Ready-In-Zone-a"} 0::1:{"type":"Ready"}`},
		{"pattern on a key", resourcePrefix + `"status":{"m":{"on-a":1,"b":2}}}`, entryPaths("status.m||^on-(.+)$"),
			`0::-1:2 0:a:-1:1`},
		// Per-zone messages (ovn-kubernetes#5679).
		{"pattern on a string", resourcePrefix + `"status":{"m":["a: broken","all is well"]}}`, entryPaths("status.m||^([^:]+):"),
			`0:a:0:"a: broken" 0::1:"all is well"`},
		{"pattern on an annotation value", `{"metadata":{"name":"r","uid":"u","annotations":{"x":"{\"node\":\"a\"}","y":"z"}}}`,
			entryPaths(`metadata.annotations|.|"node":"([^"]+)"`),
			`0:a:-1:"{\"node\":\"a\"}" 0::-1:"z"`},
		{"empty key", resourcePrefix + `"status":{"nodes":{"":1}}}`, entryPaths("status.nodes"), `0::-1:1`},
		{"escapes are preserved", resourcePrefix + `"status":{"nodes":{"a":"\u003c\u00e9"}}}`, entryPaths("status.nodes"),
			`0:a:-1:"\u003c\u00e9"`},
	} {
		t.Run(test.name, func(t *testing.T) {
			r, err := ParseResource([]byte(test.json), test.paths)
			if err != nil {
				t.Fatal(err)
			}
			var got []string
			for _, e := range r.Entries {
				got = append(got, fmt.Sprintf("%d:%s:%d:%s", e.PathIndex, e.Node, e.Index, e.Raw))
			}
			if strings.Join(got, " ") != test.want {
				t.Errorf("got  %s\nwant %s", strings.Join(got, " "), test.want)
			}
		})
	}
}

func TestParseResourceErrors(t *testing.T) {
	for _, test := range []struct {
		name, json, want string
		paths            []EntryPath
		layout           bool
	}{
		{"neither a map nor a list", resourcePrefix + `"status":{"nodes":"a"}}`, "is neither a map nor a list",
			entryPaths("status.nodes"), true},
		{"scalar parent", resourcePrefix + `"status":{"nodes":7}}`, "status.nodes has no fields",
			entryPaths("status.nodes.deep"), true},
		{"no uid", `{"metadata":{"name":"r"}}`, "no metadata.uid", nil, false},
		{"not JSON", `<html>`, "invalid character", nil, false},
		{"truncated", resourcePrefix + `"status":{"nodes":{"a":`, "unexpected end", entryPaths("status.nodes"), false},
		{"top-level array", `[]`, "cannot unmarshal", nil, false},
	} {
		t.Run(test.name, func(t *testing.T) {
			_, err := ParseResource([]byte(test.json), test.paths)
			if err == nil || !strings.Contains(err.Error(), test.want) {
				t.Fatalf("got %v, want an error with %q", err, test.want)
			}
			var layout *LayoutError
			if errors.As(err, &layout) != test.layout {
				t.Errorf("got LayoutError = %t, want %t", !test.layout, test.layout)
			}
		})
	}
}

func TestKept(t *testing.T) {
	for value, want := range map[string]bool{`"true"`: true, `"false"`: false, `""`: false, `"True"`: false} {
		r, err := ParseResource([]byte(`{"metadata":{"name":"r","uid":"u","annotations":{"unstale.dev/keep":`+value+
			`}}}`), nil)
		if err != nil {
			t.Fatal(err)
		}
		if r.Kept() != want {
			t.Errorf("%s: kept %v, want %v", value, r.Kept(), want)
		}
	}
}

// Any resource that parses yields a removal patch that is valid JSON, and one field manager result per entry.
func FuzzParseResource(f *testing.F) {
	f.Add([]byte(resourcePrefix + `"status":{"nodes":{"a":{"x":[1,2]}},"l":[{"name":"a"}],"s":["a"]}}`))
	f.Add([]byte(`{"metadata":{"name":"r","uid":"u","annotations":{"unstale.dev/keep":"true"}},"status":{"l":[null]}}`))
	f.Add([]byte(`{"metadata":{"name":"\ud800","uid":"\\"},"status":{"nodes":{"~/":0}}}`))
	paths := entryPaths("status.nodes", "status.l|name", "status.s|.")
	f.Fuzz(func(t *testing.T, data []byte) {
		r, err := ParseResource(data, paths)
		if err != nil {
			return
		}
		if patch := Encode(RemovalPatch(r, paths, r.Entries)); !json.Valid(patch) {
			t.Errorf("invalid JSON patch: %s", patch)
		}
		if managers := r.FieldManagers(paths, r.Entries); len(managers) != len(r.Entries) {
			t.Errorf("got %d field managers for %d entries", len(managers), len(r.Entries))
		}
	})
}
