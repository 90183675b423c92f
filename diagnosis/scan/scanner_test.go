package scan

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/test/framework"
)

const specNodeNamePath, hostnameLabelPath = "spec.nodeName", "metadata.labels[kubernetes.io/hostname]"

var widgetResource = kube.APIResource{Kind: "Widget"}

var nodeCreationTime = time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)

// newNodes loads Nodes with the given names from a server.
func newNodes(t testing.TB, names ...string) *nodeNames {
	t.Helper()
	list := metav1.PartialObjectMetadataList{
		TypeMeta: metav1.TypeMeta{APIVersion: "meta.k8s.io/v1", Kind: "PartialObjectMetadataList"},
		ListMeta: metav1.ListMeta{ResourceVersion: "1"},
	}
	for _, name := range names {
		node := metav1.ObjectMeta{Name: name, UID: types.UID(name), CreationTimestamp: metav1.NewTime(nodeCreationTime)}
		list.Items = append(list.Items, metav1.PartialObjectMetadata{ObjectMeta: node})
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(list)
	}))
	defer server.Close()
	client, err := kube.NewClient(&rest.Config{Host: server.URL}, "test")
	if err != nil {
		t.Fatal(err)
	}
	tracker := liveness.NewTracker(client, nil)
	nodes, err := ReadNodes(t.Context(), tracker)
	if err != nil {
		t.Fatal(err)
	}
	return newNodeNames(nodes, tracker)
}

// testObject describes a custom resource. All fields are optional.
type testObject struct {
	namespace, name     string
	finalizers          []string
	ownerKind           string
	predatesNodes       bool // created before the Nodes, rather than at the same time
	hostname            string
	labels, annotations map[string]string
	nodeName            string // at the top level
	keep                bool
	terminating         bool
	spec, status        string // JSON
}

// encode returns the object as in a response. defaultName is used if o has no name.
func (o testObject) encode(t *testing.T, defaultName string) *json.RawMessage {
	t.Helper()
	metadata := metav1.ObjectMeta{
		Namespace:         o.namespace,
		Name:              cmp.Or(o.name, defaultName),
		Finalizers:        o.finalizers,
		Labels:            map[string]string{"kubernetes.io/hostname": o.hostname},
		Annotations:       map[string]string{document.KeepAnnotation: strconv.FormatBool(o.keep)},
		CreationTimestamp: metav1.NewTime(nodeCreationTime),
	}
	maps.Copy(metadata.Labels, o.labels)
	maps.Copy(metadata.Annotations, o.annotations)
	if o.ownerKind != "" {
		metadata.OwnerReferences = []metav1.OwnerReference{{APIVersion: "v1", Kind: o.ownerKind, Name: metadata.Name}}
		if o.ownerKind == "DaemonSet" {
			metadata.OwnerReferences[0].APIVersion = "apps/v1"
		}
	}
	if o.terminating {
		metadata.DeletionTimestamp = &metadata.CreationTimestamp
	}
	if o.predatesNodes {
		metadata.CreationTimestamp = metav1.NewTime(nodeCreationTime.AddDate(0, -1, 0))
	}

	spec, status := json.RawMessage(cmp.Or(o.spec, "null")), json.RawMessage(cmp.Or(o.status, "null"))
	data, err := json.Marshal(map[string]any{"metadata": metadata, "spec": spec, "status": status, "nodeName": o.nodeName})
	if err != nil {
		t.Fatalf("encode %+v: %v", o, err)
	}
	return new(json.RawMessage(data))
}

// locationSummary holds the parts of a Location that the tests compare.
type locationSummary struct {
	Path, NodeField, Pattern string
	Existing                 int
	Stale, Unrelated         []string
	Object                   string // NAMESPACE/NAME or NAME; empty if the stale entries are in several objects
}

// tallyObjects returns the tally of the objects. An object without a name is called object-INDEX.
func tallyObjects(t *testing.T, nodes *nodeNames, resource kube.APIResource, objects ...testObject) *tally {
	t.Helper()
	all := newTally(nodes, resource, nil)
	for i, obj := range objects {
		if err := all.add(obj.encode(t, fmt.Sprintf("object-%d", i))); err != nil {
			t.Fatal(err)
		}
	}
	return all
}

// scanObjects returns the locations that a scan finds in the objects.
func scanObjects(t *testing.T, nodes *nodeNames, objects ...testObject) []locationSummary {
	t.Helper()
	return summarize(tallyObjects(t, nodes, widgetResource, objects...).locations(scanQuery))
}

func summarize(locations []Location) (summaries []locationSummary) {
	for _, location := range locations {
		summaries = append(summaries, locationSummary{
			Path:      location.Path,
			NodeField: location.NodeField,
			Pattern:   location.Pattern(),
			Existing:  location.Existing,
			Stale:     location.PossiblyStale,
			Unrelated: location.Unrelated,
			Object:    cache.NewObjectName(location.Object.Namespace, location.Object.Name).String(),
		})
	}
	return summaries
}

// TestLocations verifies which maps, lists and object names are recognized as per-node entries.
func TestLocations(t *testing.T) {
	nodes := newNodes(t, "n1", "n2", "n3", "default")
	tests := map[string]struct {
		objects []testObject
		want    []locationSummary
	}{
		// Recognized: each of these cases yields one location.
		"map keys": {
			objects: []testObject{{namespace: "ns", name: "a", status: `{"nodes": {"n1": {}, "n2": {}, "gone1": {}}}`}},
			want:    []locationSummary{{Path: "status.nodes", Existing: 2, Stale: []string{"gone1"}, Object: "ns/a"}},
		},
		"list of strings": {
			objects: []testObject{{status: `{"attached": ["n1", "n2", "gone1"]}`}},
			want:    []locationSummary{{Path: "status.attached", Existing: 2, Stale: []string{"gone1"}, Object: "object-0"}},
		},
		"list of objects": {
			objects: []testObject{{status: `{"pool": {"members": [
				{"node": "n1", "state": "Ready"},
				{"node": "n2", "state": "Ready"},
				{"node": "gone1", "state": "Ready"}
			]}}`}},
			want: []locationSummary{
				{Path: "status.pool.members", NodeField: "node", Existing: 2, Stale: []string{"gone1"}, Object: "object-0"},
			},
		},
		"nested field of list items": {
			objects: []testObject{{status: `{"a": [{"ref": {"name": "n1"}}, {"ref": {"name": "n2"}}]}`}},
			want:    []locationSummary{{Path: "status.a", NodeField: "ref.name", Existing: 2}},
		},
		"several objects": {
			objects: []testObject{
				{status: `{"nodes": {"n1": {}, "gone1": {}}}`},
				{status: `{"nodes": {"n2": {}, "gone1": {}}}`},
			},
			want: []locationSummary{{Path: "status.nodes", Existing: 2, Stale: []string{"gone1"}}},
		},
		// A key that is not a lowercase or camelCase word, such as "img:1", is data. Such keys share the path segment "*".
		"lists below data keys": {
			objects: []testObject{{status: `{"failures": {"img:1": [{"node": "n1"}], "img:2": [{"node": "n2"}]}}`}},
			want:    []locationSummary{{Path: "status.failures.*", NodeField: "node", Existing: 2}},
		},
		"objects named after Nodes": {
			objects: []testObject{{name: "n1"}, {name: "n2"}, {name: "gone1"}},
			want:    []locationSummary{{Path: objectNamePath, Existing: 2, Stale: []string{"gone1"}, Object: "gone1"}},
		},
		"exactly half are existing Nodes": {
			objects: []testObject{{status: `{"a": ["n1", "n2", "x1", "y1"]}`}},
			want:    []locationSummary{{Path: "status.a", Existing: 2, Stale: []string{"x1", "y1"}, Object: "object-0"}},
		},

		"one existing Node in a field that says so": {
			objects: []testObject{{status: `{"nodeRefs": [{"name": "n1"}, {"name": "gone1"}]}`}},
			want: []locationSummary{
				{Path: "status.nodeRefs", NodeField: "name", Existing: 1, Stale: []string{"gone1"}, Object: "object-0"},
			},
		},
		"hostname label with owners and finalizers": {
			objects: []testObject{
				{hostname: "n1", ownerKind: "App", finalizers: []string{"f"}},
				{hostname: "old-pool.a1", ownerKind: "App", finalizers: []string{"f"}},
			},
			want: []locationSummary{{Path: hostnameLabelPath, Existing: 1, Stale: []string{"old-pool.a1"}, Object: "object-1"}},
		},
		"node named in several ways": {
			objects: []testObject{
				{name: "n1", hostname: "n1", spec: `{"nodeName": "n1"}`, status: `{"nodes": ["n1"]}`},
				{name: "n2", hostname: "n2", spec: `{"nodeName": "n2"}`, status: `{"nodes": ["n2"]}`},
				{hostname: "n3", spec: `{"nodeName": "n3"}`, finalizers: []string{"a.io/n3"}},
				{hostname: "n1", spec: `{"nodeName": "n1"}`, finalizers: []string{"a.io/n1"}},
				{name: "gone1", hostname: "gone1", spec: `{"nodeName": "gone1"}`, status: `{"nodes": ["gone1"]}`},
			},
			want: []locationSummary{{Path: specNodeNamePath, Existing: 3, Stale: []string{"gone1"}, Object: "gone1"}},
		},
		"spec of another shape": {
			objects: []testObject{{spec: `"text"`, hostname: "n1"}, {spec: `{"nodeName": [1]}`, hostname: "n2"}},
			want:    []locationSummary{{Path: hostnameLabelPath, Existing: 2}},
		},
		// The existing Nodes of a kept object still reveal the location.
		"kept object": {
			objects: []testObject{{keep: true, status: `{"a": ["n1", "n2", "gone1", "gone2"]}`}, {status: `{"a": ["n1", "gone2"]}`}},
			want:    []locationSummary{{Path: "status.a", Existing: 2, Stale: []string{"gone2"}}},
		},
		"list without an existing Node": {
			objects: []testObject{{status: `{"a": ["n1", "n2", "gone1"]}`}, {status: `{"a": ["gone1", "shop1"]}`}},
			want:    []locationSummary{{Path: "status.a", Existing: 2, Stale: []string{"gone1"}}},
		},
		"finished objects": {
			objects: []testObject{
				{hostname: "n1"},
				{hostname: "gone1", status: `{"phase": "Running", "conditions": [{"type": "Completed", "status": "Unknown"}]}`},
				{hostname: "gone2", status: `{"phase": "Succeeded"}`},
				{hostname: "gone3", status: `{"completionTime": "2026-07-01T12:00:00Z"}`},
				{hostname: "gone4", status: `{"conditions": [{"type": "Complete", "status": "True"}]}`},
			},
			want: []locationSummary{{Path: hostnameLabelPath, Existing: 1, Stale: []string{"gone1"}, Object: "object-1"}},
		},
		"node in the status": {
			objects: []testObject{{status: `{"nodeName": "n1"}`}, {status: `{"nodeName": "gone1"}`}},
			want:    []locationSummary{{Path: statusNodeNamePath, Existing: 1, Stale: []string{"gone1"}, Object: "object-1"}},
		},
		"machines that have registered, here and in other clusters": {
			objects: []testObject{
				{hostname: "n1", status: `{"providerID": "a", "nodeName": "n1"}`},
				{hostname: "gone1", status: `{"providerID": "b", "nodeName": "gone1", "phase": "Failed"}`},
				{hostname: "n4", status: `{"providerID": "c"}`},
				{namespace: "shop", status: `{"providerID": "d", "nodeName": "shop1"}`},
				{spec: `{"clusterName": "lab"}`, status: `{"providerID": "e", "nodeName": "lab1"}`},
			},
			want: []locationSummary{{Path: statusNodeNamePath, Existing: 1, Stale: []string{"gone1"}, Object: "object-1"}},
		},
		"records of nodes, here and in other clusters": {
			objects: []testObject{
				{namespace: "local", status: `{"nodeName": "n1"}`},
				{namespace: "local", status: `{"nodeName": "gone1"}`},
				{namespace: "shop", status: `{"nodeName": "shop1"}`},
				{namespace: "local", spec: `{"clusterName": "lab"}`, status: `{"nodeName": "lab1"}`},
			},
			want: []locationSummary{{Path: statusNodeNamePath, Existing: 1, Stale: []string{"gone1"}, Object: "local/object-1"}},
		},
		"records of another cluster that also have the label": {
			objects: []testObject{
				{namespace: "local", hostname: "n1", status: `{"nodeName": "n1"}`},
				{namespace: "shop", hostname: "shop1", status: `{"nodeName": "shop1"}`},
			},
			want: []locationSummary{{Path: hostnameLabelPath, Existing: 1}},
		},
		"a kept record of another cluster does not hide a local one": {
			objects: []testObject{
				{status: `{"nodeName": "n1"}`}, {status: `{"nodeName": "gone1"}`}, {namespace: "shop", keep: true, status: `{"nodeName": "gone1"}`},
			},
			want: []locationSummary{{Path: statusNodeNamePath, Existing: 1, Stale: []string{"gone1"}}},
		},
		"status.nodeName of several shapes": {
			objects: []testObject{
				{status: `{"nodeName": "n1"}`}, {status: `{"nodeName": "gone1"}`}, {status: `{"nodeName": [{"id": "n2"}, {"id": "n3"}, {"id": "gone2"}]}`},
			},
			want: []locationSummary{
				{Path: statusNodeNamePath, Existing: 1, Stale: []string{"gone1"}, Object: "object-1"},
				{Path: statusNodeNamePath, NodeField: "id", Existing: 2, Stale: []string{"gone2"}, Object: "object-2"},
			},
		},
		"ordinary word": {
			objects: []testObject{{name: "n1"}, {name: "n2"}, {name: "global"}},
			want:    []locationSummary{{Path: objectNamePath, Existing: 2, Unrelated: []string{"global"}}},
		},
		"objects of a Node, a DaemonSet or a Namespace": {
			objects: []testObject{{name: "n1", ownerKind: "Node"}, {name: "n2", ownerKind: "DaemonSet"}, {name: "gone1", ownerKind: "Namespace"}},
			want:    []locationSummary{{Path: objectNamePath, Existing: 2, Stale: []string{"gone1"}, Object: "gone1"}},
		},
		"spec.node": {
			objects: []testObject{{spec: `{"node": "n1"}`}, {spec: `{"node": "gone1"}`}, {spec: `{"node": {"size": "gone2"}}`}},
			want:    []locationSummary{{Path: "spec.node", Existing: 1, Stale: []string{"gone1"}, Object: "object-1"}},
		},
		"nodeName at the top level": {
			objects: []testObject{{nodeName: "n1"}, {nodeName: "gone1"}},
			want:    []locationSummary{{Path: "nodeName", Existing: 1, Stale: []string{"gone1"}, Object: "object-1"}},
		},
		"two labels with the same Nodes": {
			objects: []testObject{{labels: map[string]string{"b.io/node": "n1", "a.io/node": "n1"}}},
			want:    []locationSummary{{Path: "metadata.labels[a.io/node]", Existing: 1}},
		},
		"label with a role, which hides no finalizer": {
			objects: []testObject{{labels: map[string]string{"node": "worker"}, finalizers: []string{"a.io/worker-n1", "a.io/worker-n2"}}},
			want:    []locationSummary{{Path: "metadata.finalizers", Pattern: `^a\.io/worker-(.+)$`, Existing: 2}},
		},
		"names of any shape in spec.nodeName": {
			objects: []testObject{{spec: `{"nodeName": "n1"}`}, {spec: `{"nodeName": "old-1"}`}, {spec: `{"nodeName": "old-2"}`}},
			want:    []locationSummary{{Path: specNodeNamePath, Existing: 1, Stale: []string{"old-1", "old-2"}}},
		},
		"the source that names the most Nodes": {
			objects: []testObject{{hostname: "n1", spec: `{"nodeName": "n1"}`}, {hostname: "n2"}, {hostname: "gone1"}},
			want:    []locationSummary{{Path: hostnameLabelPath, Existing: 2, Stale: []string{"gone1"}, Object: "object-2"}},
		},
		// It is no evidence, but neither does it count against the location, as "x" and "y" do.
		"Node whose name is a word": {
			objects: []testObject{{status: `{"a": ["default", "n1", "n2", "x", "y"]}`}},
			want:    []locationSummary{{Path: "status.a", Existing: 2, Unrelated: []string{"x", "y"}}},
		},
		"key with a digit is data": {
			objects: []testObject{{status: `{"racks": {"rack1": ["n1"], "rack2": ["n2"]}}`}},
			want:    []locationSummary{{Path: "status.racks.*", Existing: 2}},
		},
		"other signs that an object has finished": {
			objects: []testObject{
				{hostname: "n1"},
				{hostname: "gone1", status: `{"state": "Completed"}`},
				{hostname: "gone2", status: `{"phase": "Canceled", "completionTimestamp": "2026-07-01T12:00:00Z"}`},
				{hostname: "gone3", status: `{"phase": "Error", "finishedAt": "2026-07-01T12:00:00Z"}`},
			},
			want: []locationSummary{{Path: hostnameLabelPath, Existing: 1}},
		},
		"the condition Failed does not finish an object": {
			objects: []testObject{{status: `{"nodes": ["n1", "gone1"], "conditions": [{"type": "Failed", "status": "True"}]}`}},
			want:    []locationSummary{{Path: "status.nodes", Existing: 1, Stale: []string{"gone1"}, Object: "object-0"}},
		},
		"a terminating object may be stuck, although it has finished": {
			objects: []testObject{{terminating: true, finalizers: []string{"f"}, status: `{"nodes": ["n1", "gone1"], "phase": "Completed"}`}},
			want:    []locationSummary{{Path: "status.nodes", Existing: 1, Stale: []string{"gone1"}, Object: "object-0"}},
		},

		// Not recognized: the remaining cases yield no location.
		// The field of the second list would count, as it says "node", if its items did not name a Node in another field.
		"secondary field": {
			objects: []testObject{
				{status: `{"applied": ["n1"], "moves": [{"fromNode": "gone1"}]}`}, {status: `{"moves": [{"to": "n1"}]}`},
			},
		},
		"hosts of a hypervisor in spec.node": {
			objects: []testObject{{spec: `{"node": "pve1"}`}, {spec: `{"node": "pve2"}`}},
		},
		"mostly hosts outside the cluster in spec.node": {
			objects: []testObject{{spec: `{"node": "n1"}`}, {spec: `{"node": "db1.example"}`}, {spec: `{"node": "db2.example"}`}},
		},
		"mostly names in upper case": {
			objects: []testObject{{status: `{"a": ["n1", "n2", "X1", "Y1", "Z1"]}`}},
		},
		"one existing Node only": {
			objects: []testObject{{status: `{"a": {"n1": {}, "gone1": {}}}`}},
		},
		"only nodes of another cluster": {
			objects: []testObject{{hostname: "x1", status: `{"nodes": ["x2", "x3"]}`}},
		},
		"Machine that is provisioning": {
			objects: []testObject{
				{hostname: "n1", spec: `{"providerID": "a"}`}, {hostname: "n2", spec: `{"providerID": "b"}`}, {hostname: "n4"},
			},
		},
		"NodeClaim that is provisioning": {
			objects: []testObject{{hostname: "n1", status: `{"providerID": "a"}`}, {hostname: "n2"}, {hostname: "n4"}},
		},
		"labeled objects older than their Nodes": {
			objects: []testObject{{hostname: "n1", predatesNodes: true}, {hostname: "n2", predatesNodes: true}, {hostname: "n4"}},
		},
		"mostly unrelated names": {
			objects: []testObject{{status: `{"a": ["n1", "n2", "x", "y", "z"]}`}},
		},
		// Per-node state has one item per Node. A list that names a Node twice more likely records where workloads run.
		"workload placement": {
			objects: []testObject{{status: `{"a": [{"node": "n1"}, {"node": "n2"}, {"node": "n1"}]}`}},
		},
		// If most Node names have a digit, one without, such as "default", may match by accident and does not count.
		"common word as Node name": {
			objects: []testObject{{status: `{"a": ["default", "n1"]}`}, {status: `{"a": ["default"]}`}},
		},
		// The key "x-1" is data, so its value describes a single entry. The keys within an entry are not searched.
		"map below a data key": {
			objects: []testObject{{status: `{"nodes": {"x-1": {"n1": {}, "n2": {}}}}`}},
		},
		// The field previousNode looks per-node, but currentNode names n1 twice, which rules out the whole list.
		"placement in a sibling field": {
			objects: []testObject{{status: `{"a": [
				{"currentNode": "n1", "previousNode": "n2"},
				{"currentNode": "n1", "previousNode": "n3"}
			]}`}},
		},
		// Finalizers, an owner such as a MachineSet, or being older than the Node suggest that an object is a machine.
		"objects with finalizers": {
			objects: []testObject{{name: "n1", finalizers: []string{"f"}}, {name: "n2", finalizers: []string{"f"}}},
		},
		"objects with other owners": {
			objects: []testObject{{name: "n1", ownerKind: "MachineSet"}, {name: "n2", ownerKind: "MachineSet"}},
		},
		"objects older than their Nodes": {
			objects: []testObject{{name: "n1", predatesNodes: true}, {name: "n2", predatesNodes: true}},
		},
		"missing or non-object status": {
			objects: []testObject{{}, {status: `"Ready"`}, {status: `[["n1"], ["n2"]]`}, {status: `{"a": null}`}},
		},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			framework.Equal(t, scanObjects(t, nodes, tc.objects...), tc.want)
		})
	}
}

// TestNodeNamesWithoutDigits verifies that plain words count as node names in a cluster whose Nodes are named that way.
func TestNodeNamesWithoutDigits(t *testing.T) {
	nodes := newNodes(t, "alpha", "beta", "gamma")
	got := scanObjects(t, nodes, testObject{status: `{"nodes": {"alpha": {}, "beta": {}, "delta": {}}}`})
	framework.Equal(t, got, []locationSummary{
		{Path: "status.nodes", Existing: 2, Stale: []string{"delta"}, Object: "object-0"},
	})
}

// TestNodeNamesAreData verifies that the key of an existing Node is no field name, even if it looks like one.
func TestNodeNamesAreData(t *testing.T) {
	got := scanObjects(t, newNodes(t, "alpha", "beta"), testObject{status: `{"peers": {"alpha": {"alpha": 1, "beta": 1, "latency": 1}}}`})
	framework.Equal(t, got, nil)
}

// TestShortHostNames verifies that the first part of a Node's name also gives the shape of deleted nodes' names.
func TestShortHostNames(t *testing.T) {
	got := scanObjects(t, newNodes(t, "w-1.example.com", "w-2.example.com"), testObject{status: `{"a": ["w-1", "w-2", "w-3", "w-4", "w-5"]}`})
	framework.Equal(t, got, []locationSummary{{Path: "status.a", Existing: 2, Stale: []string{"w-3", "w-4", "w-5"}, Object: "object-0"}})
}

// expand returns the template for each number from first to last, with # replaced by the number.
func expand(template string, first, last int) []string {
	var texts []string
	for i := first; i <= last; i++ {
		texts = append(texts, strings.ReplaceAll(template, "#", strconv.Itoa(i)))
	}
	return texts
}

// expandObjects returns a copy of template for each number from first to last, with # in its name replaced by the number.
func expandObjects(template testObject, first, last int) []testObject {
	var objects []testObject
	for _, name := range expand(template.name, first, last) {
		obj := template
		obj.name = name
		objects = append(objects, obj)
	}
	return objects
}

// objectWithEntries returns a slice with one object. The object's status is the format string, with %s replaced by the
// comma-separated entries.
func objectWithEntries(format string, entries ...[]string) []testObject {
	joined := strings.Join(slices.Concat(entries...), ", ")
	return []testObject{{status: fmt.Sprintf(format, joined)}}
}

// TestMostlyStaleLocations covers locations in which most names have no Node. A leak of deleted nodes must be reported,
// whereas an inventory of machines or a list of other names must not be reported.
func TestMostlyStaleLocations(t *testing.T) {
	// The cluster has two node pools: worker-1 to worker-3, and cpu-pool-1 to cpu-pool-10.
	const liveWorkers = 3
	nodes := newNodes(t, slices.Concat(expand("worker-#", 1, liveWorkers), expand("cpu-pool-#", 1, 10))...)

	for name, tc := range map[string]struct {
		objects     []testObject
		wantPath    string
		wantEntries int
	}{
		"3 live and 500 deleted": {
			objects:     objectWithEntries(`{"nodes": {%s}}`, expand(`"worker-#": {}`, 1, 503)),
			wantPath:    "status.nodes",
			wantEntries: 503,
		},
		"3 live and 500 deleted, in a pool of 10": {
			objects:     objectWithEntries(`{"nodes": {%s}}`, expand(`"cpu-pool-#": {}`, 8, 510)),
			wantPath:    "status.nodes",
			wantEntries: 503,
		},
		"field name in snake case": {
			objects:     objectWithEntries(`{"node_status": {%s}}`, expand(`"worker-#": {}`, 1, 7)),
			wantPath:    "status.node_status",
			wantEntries: 7,
		},
		// The objects are named after nodes, and the four lost-# have no Node.
		"4 of 7 objects": {
			objects: slices.Concat(
				expandObjects(testObject{name: "lost-#"}, 1, 4),
				expandObjects(testObject{name: "worker-#"}, 1, 3)),
			wantPath:    objectNamePath,
			wantEntries: 7,
		},
		// The 100 names of old.pool resemble no Node, but the 500 deleted workers outnumber them.
		"a deleted pool with other names": {
			objects:     objectWithEntries(`{"nodes": [%s]}`, expand(`"old.pool.#"`, 1, 100), expand(`"worker-#"`, 1, 503)),
			wantPath:    "status.nodes",
			wantEntries: 603,
		},
	} {
		t.Run("reported/"+name, func(t *testing.T) {
			locations := scanObjects(t, nodes, tc.objects...)
			if len(locations) != 1 {
				t.Fatalf("got %d locations, want 1", len(locations))
			}
			got := locations[0]
			framework.Equal(t, got.Existing+len(got.Stale), tc.wantEntries)
			got.Stale, got.Object = nil, "" // TestLocations covers these
			framework.Equal(t, got, locationSummary{Path: tc.wantPath, Existing: liveWorkers})
		})
	}

	for name, objects := range map[string][]testObject{
		// Most of the names without a Node, the 50 a.b.#, do not resemble the name of any Node.
		"other names differ": objectWithEntries(`{"a": [%s]}`,
			expand(`"worker-#"`, 1, 3),
			expand(`"web-7d9f8-#"`, 1, 9),
			expand(`"a.b.#"`, 1, 50)),
		// The rest list machines, as shown by their age or their finalizers.
		"inventory that is older than its Nodes": expandObjects(testObject{name: "worker-#", predatesNodes: true}, 1, 50),
		"inventory with finalizers": expandObjects(
			testObject{name: "worker-#", finalizers: []string{"example.com/deprovision"}}, 1, 50),
	} {
		t.Run("not reported/"+name, func(t *testing.T) {
			framework.Equal(t, scanObjects(t, nodes, objects...), nil)
		})
	}
}

// TestFinalizerLocations verifies which pattern is derived from the finalizers of one object.
// A case without want must yield no location.
func TestFinalizerLocations(t *testing.T) {
	nodes := newNodes(t, "node-1", "node-2", "node-1-gpu")
	const prefixPattern = `^a\.io/f-(.+)$`

	for name, tc := range map[string]struct {
		finalizers []string
		want       *locationSummary // without Path and Object, which are the same in all cases
	}{
		"prefix": {
			finalizers: []string{"a.io/f-node-1", "a.io/f-node-2", "a.io/f-node-10", "b.io/f-audit-2"},
			want:       &locationSummary{Pattern: prefixPattern, Existing: 2, Stale: []string{"node-10"}},
		},
		"suffix": {
			finalizers: []string{"node-1-done", "node-2-done", "node-3-done", "in-use"},
			want:       &locationSummary{Pattern: "^(.+)-done$", Existing: 2, Stale: []string{"node-3"}},
		},
		// The first finalizer also contains node-1, but must count for node-1-gpu.
		"longest Node name": {
			finalizers: []string{"a.io/f-node-1-gpu", "a.io/f-node-2", "a.io/f-node-3"},
			want:       &locationSummary{Pattern: prefixPattern, Existing: 2, Stale: []string{"node-3"}},
		},
		"mostly stale": {
			finalizers: []string{"a.io/f-node-1", "a.io/f-node-2", "a.io/f-node-3", "a.io/f-node-4", "a.io/f-node-5"},
			want: &locationSummary{
				Pattern: prefixPattern, Existing: 2, Stale: []string{"node-3", "node-4", "node-5"},
			},
		},
		// The pattern would also match "cleanup", which, unlike the Node names, has no digit.
		"ordinary finalizer": {
			finalizers: []string{"a.io/f-node-1", "a.io/f-node-2", "a.io/f-cleanup"},
			want: &locationSummary{
				Pattern: prefixPattern, Existing: 2, Unrelated: []string{"cleanup"},
			},
		},
		// The pattern would extract "b-node-2" from a finalizer that belongs to the existing node-2.
		"longer prefix, live": {
			finalizers: []string{"a.io/f-node-1", "a.io/f-node-2", "a.io/f-b-node-2"},
			want: &locationSummary{
				Pattern: prefixPattern, Existing: 2, Unrelated: []string{"b-node-2"},
			},
		},
		// "v2" has a digit, but lacks the dash of the Node names.
		"another naming scheme": {
			finalizers: []string{"a.io/f-node-1", "a.io/f-node-2", "a.io/f-v2"},
			want:       &locationSummary{Pattern: prefixPattern, Existing: 2, Stale: []string{"v2"}},
		},

		// A pattern requires two existing Nodes with the same text around their names, set off by separators.
		"one existing Node only": {finalizers: []string{"a.io/f-node-1", "a.io/f-node-3"}},
		"different prefixes":     {finalizers: []string{"a.io/f-node-1", "b.io/f-node-2"}},
		"inside other words":     {finalizers: []string{"a.io/xnode-1", "a.io/xnode-2", "a.io/node-10", "a.io/node-20"}},
	} {
		t.Run(name, func(t *testing.T) {
			var want []locationSummary
			if tc.want != nil {
				tc.want.Path = "metadata.finalizers"
				if tc.want.Stale != nil {
					tc.want.Object = "a"
				}
				want = append(want, *tc.want)
			}
			framework.Equal(t, scanObjects(t, nodes, testObject{name: "a", finalizers: tc.finalizers}), want)
		})
	}
}

// TestTallyIsBounded verifies that the tally stops tracking the names at a location once too many of them
// resemble no Node, and that map keys that are not API field names do not each become a location.
func TestTallyIsBounded(t *testing.T) {
	const (
		// Each object adds a new name at two locations: the key k-# to status, and image:# to status.images. Each location
		// is abandoned soon after dissimilarMargin names.
		maxNames = 3 * dissimilarMargin
		// The locations are the object names, status and status.images. The bound allows for one more.
		maxStats = 4
	)
	s := newTally(newNodes(t, "n1", "n2"), widgetResource, nil)
	for _, text := range expand(`{"status": {"images": ["image:#"], "k-#": {"x": 1}}}`, 1, 10*dissimilarMargin) {
		var obj object
		if err := json.Unmarshal([]byte(text), &obj); err != nil {
			t.Fatal(err)
		}
		s.addObject(&obj)
	}
	if s.size > maxNames || len(s.places) > maxStats {
		t.Errorf("tracking %d names at %d locations, want at most %d and %d", s.size, len(s.places), maxNames, maxStats)
	}
}

// sampleStatus is the status of a custom resource without per-node entries. NODE1 to NODE3 stand for existing Nodes.
type sampleStatus struct{ origin, status string }

// readSampleStatuses parses testdata/others.txt, in which a line holds an origin (a project and a kind), followed by a
// status in JSON.
func readSampleStatuses(t *testing.T) []sampleStatus {
	t.Helper()
	var samples []sampleStatus
	for line := range strings.Lines(framework.ReadFile(t, "testdata/others.txt")) {
		start := strings.Index(line, "{")
		if strings.HasPrefix(line, "#") || start < 0 {
			continue
		}
		samples = append(samples, sampleStatus{origin: strings.TrimSpace(line[:start]), status: line[start:]})
	}
	return samples
}

// TestNoFalsePositives verifies that the statuses of unrelated projects yield no locations with any Node naming scheme.
// Where a sample status mentions a node, it has one of the placeholders NODE1, NODE2 and NODE3.
func TestNoFalsePositives(t *testing.T) {
	samples := readSampleStatuses(t)
	if len(samples) < 40 { // guards against passing because the file was parsed incorrectly
		t.Errorf("read %d kinds from the test data, want at least 40", len(samples))
	}

	for scheme, names := range map[string][]string{
		"numbered":       {"node-1", "node-2", "node-3"},
		"without digits": {"alpha", "beta", "gamma"},
		"IP addresses":   {"10.0.1.7", "10.0.2.7", "10.0.3.7"},
		"common words":   {"default", "main", "worker-3"},
		"fully qualified": {
			"ip-10-0-1-7.eu-central-1.compute.internal",
			"ip-10-0-2-7.eu-central-1.compute.internal",
			"ip-10-0-3-7.eu-central-1.compute.internal",
		},
	} {
		t.Run(scheme, func(t *testing.T) {
			nodes := newNodes(t, names...)
			replacer := strings.NewReplacer("NODE1", names[0], "NODE2", names[1], "NODE3", names[2])
			for _, sample := range samples {
				// Scan two objects, so that their statistics are combined.
				obj := testObject{status: replacer.Replace(sample.status)}
				// An object with status.nodeName or status.nodeRef does belong to that node.
				isOwnNode := func(l locationSummary) bool { return IsRegisteredNodeField(l.Path) && len(l.Stale) == 0 }
				if got := slices.DeleteFunc(scanObjects(t, nodes, obj, obj), isOwnNode); len(got) > 0 {
					t.Errorf("%s: got locations %+v, want none", sample.origin, got)
				}
			}
		})
	}
}

// TestDeepObjectsTakeLinearSpace verifies that neither discovery nor the search for a node repeats a long path for each
// value below it. Discovery must admit that it skipped something.
func TestDeepObjectsTakeLinearSpace(t *testing.T) {
	nest := func(level, end string) string {
		return strings.Repeat(level, 3000) + `"n1"` + strings.Repeat(end, 3000)
	}
	for name, value := range map[string]string{
		"maps":       nest(`{"a": "n1", "child": `, "}"),
		"list item":  "[" + nest(`{"a": "n1", "child": `, "}") + "]",
		"a huge key": `{"` + strings.Repeat("k", 50000) + `": {` + strings.Join(expand(`"a_#": ["n1"]`, 1, 3000), ",") + `}}`,
	} {
		var obj object
		if err := json.Unmarshal([]byte(`{"status": {"a": `+value+`}}`), &obj); err != nil {
			t.Fatal(err)
		}
		nodes := newNodes(t, "n1", "n2")
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		s := newTally(nodes, widgetResource, nil)
		s.addObject(&obj)
		node := &Node{}
		search := &search{byName: map[string]*Node{"n1": node}, result: &Result{}}
		mentions := &mentionSearch{matcher: search.newMatcher(), found: map[*Node][]Mention{}}
		mentions.walk(obj.Status)
		fields := mentions.found[node][0].Fields
		runtime.ReadMemStats(&after)

		if allocated := int(after.TotalAlloc - before.TotalAlloc); allocated > 100*len(value) {
			t.Errorf("%s: allocated %d bytes for an object of %d", name, allocated, len(value))
		}
		if !s.incomplete || len(fields) != maxFieldsPerMention {
			t.Errorf("%s: got incomplete %t and %d fields", name, s.incomplete, len(fields))
		}
	}
}

// TestDeletedNameInOtherClusters verifies which objects are offered for a name that is known to be a deleted Node's.
func TestDeletedNameInOtherClusters(t *testing.T) {
	list := testObject{name: "local", status: `{"nodes": ["n1", "n2", "n7"]}`}
	foreignList := testObject{name: "foreign", status: `{"nodes": ["n7", "n8"]}`}
	live := testObject{name: "live", status: `{"providerID": "a", "nodeName": "n1"}`}
	lost := testObject{name: "local", status: `{"providerID": "b", "nodeName": "n7"}`}
	foreign := testObject{namespace: "lab", name: "foreign", status: lost.status}
	records := []testObject{
		{name: "live", status: `{"nodeName": "n1"}`},
		{namespace: "lab", name: "foreign", status: `{"nodeName": "n7"}`},
		{name: "local", status: `{"nodeName": "n7"}`},
	}
	for name, tc := range map[string]struct {
		objects []testObject
		want    string
		spared  bool // a generated target would remove too much
	}{
		"only a list without an existing Node": {objects: []testObject{foreignList}},
		"also a local list":                    {objects: []testObject{foreignList, list}, want: "local", spared: true},
		"machine of another cluster":           {objects: []testObject{live, foreign}},
		"machines of both clusters":            {objects: []testObject{live, foreign, lost}, want: "local", spared: true},
		"record of another cluster":            {objects: records[:2]},
		"records of both clusters":             {objects: records, want: "local", spared: true},
	} {
		t.Run(name, func(t *testing.T) {
			var got []string
			for _, location := range tallyObjects(t, newNodes(t, "n1", "n2"), widgetResource, tc.objects...).locations(whyQuery("n7")) {
				if location.Entries["n7"] > 0 {
					framework.Equal(t, location.wanted.spared, tc.spared)
					for _, object := range location.wanted.objects {
						got = append(got, object.Name)
					}
				}
			}
			framework.Equal(t, strings.Join(got, " "), tc.want)
		})
	}
}
