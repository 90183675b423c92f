package scan

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"
)

var nodeCreationTime = time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)

func newNodes(names ...string) Nodes {
	nodes := Nodes{}
	for _, name := range names {
		nodes[name] = nodeCreationTime
	}
	return nodes
}

// scanObjects scans objects in the format `metadata | status` and returns one line per location.
func scanObjects(t *testing.T, nodes Nodes, objects ...string) string {
	t.Helper()
	s := newScanner(nodes)
	for i, text := range objects {
		metadata, status, _ := strings.Cut(text, " | ")
		if metadata == "" {
			metadata = fmt.Sprintf(`"name": "object-%d"`, i)
		}
		if status == "" {
			status = "null"
		}
		var o object
		if err := json.Unmarshal(fmt.Appendf(nil, `{"metadata": {%s}, "status": %s}`, metadata, status), &o); err != nil {
			t.Fatalf("%s: %v", text, err)
		}
		if o.Metadata.CreationTimestamp.IsZero() {
			o.Metadata.CreationTimestamp = nodeCreationTime
		}
		s.addObject(&o)
	}
	var lines []string
	for _, l := range s.locations() {
		lines = append(lines, strings.TrimSpace(fmt.Sprintf("%s[%s] %d of %d, stale %s %s", l.Path, l.NodeField,
			l.Existing, l.Entries, strings.Join(l.Stale, ","), strings.Trim(l.Object.String(), "/"))))
	}
	return strings.Join(lines, "\n")
}

func TestLocations(t *testing.T) {
	nodes := newNodes("n1", "n2", "n3", "default")
	for name, tc := range map[string]struct {
		objects []string
		want    string
	}{
		"map keys": {[]string{`"name": "a", "namespace": "ns" | {"nodes": {"n1": {}, "n2": {}, "gone1": {}}}`},
			"status.nodes[] 2 of 3, stale gone1 ns/a"},
		"list of strings": {[]string{` | {"attached": ["n1", "n2", "gone1"]}`},
			"status.attached[] 2 of 3, stale gone1 object-0"},
		"list of objects": {[]string{` | {"pool": {"members": [{"node": "n1", "state": "Ready"}, {"node": "n2", "state": "Ready"}, {"node": "gone1", "state": "Ready"}]}}`},
			"status.pool.members[node] 2 of 3, stale gone1 object-0"},
		"nested field of list items": {[]string{` | {"a": [{"ref": {"name": "n1"}}, {"ref": {"name": "n2"}}]}`},
			"status.a[ref.name] 2 of 2, stale  object-0"},
		"several objects": {[]string{` | {"nodes": {"n1": {}, "gone1": {}}}`,
			` | {"nodes": {"n2": {}, "gone1": {}}}`},
			"status.nodes[] 2 of 4, stale gone1"},
		"lists below data keys": {[]string{` | {"failures": {"img:1": [{"node": "n1"}], "img:2": [{"node": "n2"}]}}`},
			"status.failures.*[node] 2 of 2, stale  object-0"},
		"objects named after Nodes": {[]string{`"name": "n1"`, `"name": "n2"`, `"name": "gone1"`}, "[] 2 of 3, stale gone1"},

		"one existing Node only":            {[]string{` | {"nodes": {"n1": {}}}`}, ""},
		"less than half are existing Nodes": {[]string{` | {"a": ["n1", "n2", "x", "y", "z"]}`}, ""},
		"exactly half are existing Nodes": {[]string{` | {"a": ["n1", "n2", "x", "y"]}`},
			"status.a[] 2 of 4, stale x,y object-0"},
		"workload placement": {[]string{` | {"a": [{"node": "n1"}, {"node": "n2"}, {"node": "n1"}]}`},
			""},
		"common word as Node name": {[]string{` | {"a": ["default", "n1"]}`, ` | {"a": ["default"]}`}, ""},
		"map below a data key":     {[]string{` | {"nodes": {"x-1": {"n1": {}, "n2": {}}}}`}, ""},
		"placement in a sibling field": {[]string{` | {"a": [{"on": "n1", "was": "n2"}, {"on": "n1", "was": "n3"}]}`},
			""},
		"objects with finalizers": {[]string{`"name": "n1", "finalizers": ["f"]`,
			`"name": "n2", "finalizers": ["f"]`}, ""},
		"objects with other owners": {[]string{`"name": "n1", "ownerReferences": [{"kind": "MachineSet"}]`,
			`"name": "n2", "ownerReferences": [{"kind": "MachineSet"}]`}, ""},
		"objects older than their Nodes": {
			[]string{`"name": "n1", "creationTimestamp": "2026-06-01T12:00:00Z"`,
				`"name": "n2", "creationTimestamp": "2026-06-01T12:00:00Z"`}, ""},
		"missing or non-object status": {[]string{``, ` | "Ready"`, ` | [["n1"], ["n2"]]`, ` | {"a": null}`},
			""},
	} {
		if got := scanObjects(t, nodes, tc.objects...); got != tc.want {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}

func TestNodeNamesWithoutDigits(t *testing.T) {
	nodes := newNodes("alpha", "beta", "gamma")
	got := scanObjects(t, nodes, ` | {"nodes": {"alpha": {}, "beta": {}, "delta": {}}}`)
	if want := "status.nodes[] 2 of 3, stale delta object-0"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestScannerMemoryIsBounded(t *testing.T) {
	s := newScanner(newNodes("n1", "n2"))
	for i := range 1000 {
		var o object
		if err := json.Unmarshal(fmt.Appendf(nil, `{"status": {"images": ["a%d"], "k%d": {"x": 1}}}`, i, i), &o); err != nil {
			t.Fatal(err)
		}
		s.addObject(&o)
	}
	if n := len(s.stats[locationKey{"status.images", ""}].entries); n > 4 || len(s.stats) > 4 {
		t.Errorf("tracking %d strings and %d locations, want at most 4 each", n, len(s.stats))
	}
}

// The statuses of unrelated projects yield no locations with any Node naming scheme.
func TestNoFalsePositives(t *testing.T) {
	file, err := os.ReadFile("testdata/others.txt")
	if err != nil {
		t.Fatal(err)
	}
	kinds := 0
	for _, nodes := range [][]string{{"node-1", "node-2", "node-3"}, {"alpha", "beta", "gamma"},
		{"ip-10-0-1-7.eu-central-1.compute.internal", "ip-10-0-2-7.eu-central-1.compute.internal",
			"ip-10-0-3-7.eu-central-1.compute.internal"}, {"10.0.1.7", "10.0.2.7", "10.0.3.7"},
		{"default", "main", "worker-3"}} {
		kinds = 0
		for line := range strings.Lines(string(file)) {
			start := strings.Index(line, "{")
			if strings.HasPrefix(line, "#") || start < 0 {
				continue
			}
			kinds++
			status := strings.NewReplacer("NODE1", nodes[0], "NODE2", nodes[1], "NODE3", nodes[2]).Replace(line[start:])
			// Use two objects to exercise aggregation.
			if got := scanObjects(t, newNodes(nodes...), " | "+strings.TrimSpace(status), " | "+strings.TrimSpace(status)); got != "" {
				t.Errorf("%s with Nodes such as %s: got locations %q, want none", line[:start], nodes[0], got)
			}
		}
	}
	if kinds < 40 {
		t.Errorf("read %d kinds from the test data, want at least 40", kinds)
	}
}
