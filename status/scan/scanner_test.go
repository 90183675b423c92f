package scan

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strconv"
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
		line := strings.TrimSpace(fmt.Sprintf("%s[%s] %d of %d, stale %s %s", l.Path, l.NodeField+l.Pattern(),
			l.Existing, l.Entries, strings.Join(l.Stale, ","), strings.Trim(l.Object.String(), "/")))
		if l.Uncertain {
			line += " uncertain"
		}
		lines = append(lines, strings.Join(append([]string{line}, l.Unrelated...), " unrelated "))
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

		"one existing Node only": {[]string{` | {"nodes": {"n1": {}}}`}, ""},
		"mostly unrelated names": {[]string{` | {"a": ["n1", "n2", "x", "y", "z"]}`}, ""},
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

// expand returns the template for each number from first to last, with # replaced by the number.
func expand(template string, first, last int) []string {
	var texts []string
	for i := first; i <= last; i++ {
		texts = append(texts, strings.ReplaceAll(template, "#", strconv.Itoa(i)))
	}
	return texts
}

func join(lists ...[]string) string { return strings.Join(slices.Concat(lists...), ", ") }

func TestMostlyStaleLocations(t *testing.T) {
	nodes := newNodes(slices.Concat(expand("worker-#", 1, 3), expand("cpu-pool-#", 1, 10))...)
	const older = `, "creationTimestamp": "2026-06-01T12:00:00Z"`
	for name, tc := range map[string]struct {
		objects []string
		want    string // prefix of the only location, which must be uncertain
	}{
		"3 live and 500 deleted": {[]string{` | {"nodes": {` + join(expand(`"worker-#": {}`, 1, 503)) + `}}`}, "status.nodes[] 3 of 503"},
		"4 of 7 objects":         {slices.Concat(expand(`"name": "lost-#"`, 1, 4), expand(`"name": "worker-#"`, 1, 3)), "[] 3 of 7"},
		"a deleted pool with other names": {
			[]string{` | {"nodes": [` + join(expand(`"old.pool.#"`, 1, 100), expand(`"worker-#"`, 1, 503)) + `]}`}, "status.nodes[] 3 of 603"},
		"live and deleted nodes are available": {
			[]string{` | {"nodes": {` + join(expand(`"worker-#": "Available"`, 1, 50)) + `}}`}, "status.nodes[] 3 of 50"},
		"deleted nodes are failed": {
			[]string{` | {"nodes": {` + join(expand(`"worker-#": "Ready"`, 1, 3), expand(`"worker-#": "Failed"`, 4, 50)) + `}}`}, "status.nodes[] 3 of 50"},

		"few of the similar Nodes":               {[]string{` | {"a": [` + join(expand(`"cpu-pool-#"`, 9, 50)) + `]}`}, ""},
		"other names differ":                     {[]string{` | {"a": [` + join(expand(`"worker-#"`, 1, 3), expand(`"web-7d9f8-#"`, 1, 9), expand(`"a.b.#"`, 1, 50)) + `]}`}, ""},
		"inventory that is older than its Nodes": {expand(`"name": "worker-#"`+older, 1, 50), ""},
		"inventory with finalizers":              {expand(`"name": "worker-#", "finalizers": ["example.com/deprovision"]`, 1, 50), ""},
		"inventory of objects with states": {slices.Concat(
			expand(`"name": "worker-#" | {"provisioning": {"state": "provisioned"}}`, 1, 3),
			expand(`"name": "worker-#" | {"provisioning": {"state": "available"}}`, 4, 50)), ""},
		"inventory in a list": {[]string{` | {"hosts": [` + join(
			expand(`{"name": "worker-#", "state": "InUse"}`, 1, 3), expand(`{"name": "worker-#", "state": "Spare"}`, 4, 50)) + `]}`}, ""},
	} {
		got := scanObjects(t, nodes, tc.objects...)
		switch {
		case tc.want == "":
			if got != "" {
				t.Errorf("%s: got %.200q, want no locations", name, got)
			}
		case strings.Contains(got, "\n"):
			t.Errorf("%s: got %.200q, want only one location", name, got)
		case !strings.HasPrefix(got, tc.want+",") || !strings.HasSuffix(got, " uncertain"):
			t.Errorf("%s: got %.200q, want an uncertain location that starts with %q", name, got, tc.want)
		}
	}
}

func TestFinalizerLocations(t *testing.T) {
	nodes := newNodes("node-1", "node-2", "node-1-gpu")
	const prefixed = `metadata.finalizers[^a\.io/f-(.+)$] `
	long := "node-" + strings.Repeat("7", 56)
	for name, tc := range map[string]struct{ finalizers, want string }{
		"prefix":                 {"a.io/f-node-1 a.io/f-node-2 a.io/f-node-10 b.io/f-audit-2", prefixed + "2 of 3, stale node-10 a"},
		"suffix":                 {"node-1-done node-2-done node-3-done in-use", "metadata.finalizers[^(.+)-done$] 2 of 3, stale node-3 a"},
		"longest Node name":      {"a.io/f-node-1-gpu a.io/f-node-2 a.io/f-node-3", prefixed + "2 of 3, stale node-3 a"},
		"mostly stale":           {"a.io/f-node-1 a.io/f-node-2 a.io/f-node-3 a.io/f-node-4 a.io/f-node-5", prefixed + "2 of 5, stale node-3,node-4,node-5 a uncertain"},
		"ordinary finalizer":     {"a.io/f-node-1 a.io/f-node-2 a.io/f-cleanup", prefixed + "2 of 2, stale  a uncertain unrelated a.io/f-cleanup"},
		"longer prefix, live":    {"a.io/f-node-1 a.io/f-node-2 a.io/f-b-node-2", prefixed + "2 of 2, stale  a uncertain unrelated a.io/f-b-node-2"},
		"another naming scheme":  {"a.io/f-node-1 a.io/f-node-2 a.io/f-v2", prefixed + "2 of 3, stale v2 a uncertain"},
		"possibly hashed":        {"a.io/f-node-1 a.io/f-node-2 a.io/f-" + long, prefixed + "2 of 3, stale " + long + " a uncertain"},
		"one existing Node only": {"a.io/f-node-1 a.io/f-node-3", ""},
		"different prefixes":     {"a.io/f-node-1 b.io/f-node-2", ""},
		"inside other words":     {"a.io/xnode-1 a.io/xnode-2 a.io/node-10 a.io/node-20", ""},
	} {
		object := `"name": "a", "finalizers": ["` + strings.ReplaceAll(tc.finalizers, " ", `", "`) + `"]`
		if got := scanObjects(t, nodes, object); got != tc.want {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}

func TestScannerMemoryIsBounded(t *testing.T) {
	s := newScanner(newNodes("n1", "n2"))
	for _, text := range expand(`{"status": {"images": ["image:#"], "k-#": {"x": 1}}}`, 1, 10*dissimilarMargin) {
		var o object
		if err := json.Unmarshal([]byte(text), &o); err != nil {
			t.Fatal(err)
		}
		s.addObject(&o)
	}
	if s.tracked > 3*dissimilarMargin || len(s.stats) > 4 {
		t.Errorf("tracking %d names at %d locations, want at most %d and 4", s.tracked, len(s.stats), 3*dissimilarMargin)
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
