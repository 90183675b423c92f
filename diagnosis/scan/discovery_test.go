package scan

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework"
)

// TestListsWithoutExistingNode verifies when another list of the same status shows that a list is about this cluster.
func TestListsWithoutExistingNode(t *testing.T) {
	nodes := newNodes(t, "pool-1", "pool-2")
	const applied = `"applied": ["pool-1"], `
	for name, tc := range map[string]struct {
		statuses []string
		want     []string
	}{
		"field that says node":    {[]string{applied + `"failures": [{"nodeName": "pool-4", "reason": "e-1"}]`}, []string{"status.failures nodeName [pool-4]"}},
		"list that says node":     {[]string{applied + `"failedNodes": [{"name": "pool-4"}]`}, []string{"status.failedNodes name [pool-4]"}},
		"strings that say node":   {[]string{applied + `"failedNodes": ["pool-4"]`}, []string{"status.failedNodes  [pool-4]"}},
		"next to another cluster": {[]string{applied + `"nodes": ["pool-4"]`, `"nodes": ["shop-1"]`}, []string{"status.nodes  [pool-4]"}},

		"field with another name":   {statuses: []string{applied + `"failures": [{"pod": "web-4"}]`}},
		"node pools":                {statuses: []string{applied + `"nodePools": [{"name": "gpu-1"}], "a": [{"nodeGroupName": "gpu-1"}]`}},
		"names of another shape":    {statuses: []string{applied + `"failures": [{"nodeIP": "10.0.0.4"}]`}},
		"map keys":                  {statuses: []string{applied + `"nodes": {"step-1": {}}`}},
		"only map keys name a Node": {statuses: []string{`"applied": {"pool-1": 1}, "nodes": ["pool-4"]`}},
		"Node in another object":    {statuses: []string{`"applied": ["pool-1"]`, `"nodes": ["pool-4"]`}},
		"Node in the same list":     {statuses: []string{`"moves": [{"to": "pool-1", "fromNode": "pool-4"}]`}},
		"one list for each cluster": {statuses: []string{`"clusters": {"c-1": {"nodes": ["pool-1"]}, "c-2": {"nodes": ["shop-1"]}}`}},
		"finished object":           {statuses: []string{applied + `"phase": "Completed", "failedNodes": ["pool-4"]`}},
	} {
		t.Run(name, func(t *testing.T) {
			var objects []testObject
			for _, status := range tc.statuses {
				objects = append(objects, testObject{status: "{" + status + "}"})
			}
			var got []string
			for _, l := range scanObjects(t, nodes, objects...) {
				if len(l.Stale) > 0 {
					got = append(got, fmt.Sprintf("%s %s %v", l.Path, l.NodeField, l.Stale))
				}
			}
			framework.Equal(t, got, tc.want)
		})
	}
}

// TestListsThatRepeatNodes verifies which lists with several items for one node are per-node state.
func TestListsThatRepeatNodes(t *testing.T) {
	nodes := newNodes(t, "n1", "n2")
	const ready, synced = `"type": "Ready", "status": "True"`, `"type": "Synced", "status": "False"`
	for name, tc := range map[string]struct {
		path  string
		items []string // each is repeated for n1, n2 and n7, which replace the #
		extra string   // another item
		want  bool
	}{
		"conditions":                {path: "conditions", items: []string{ready, synced}, want: true},
		"conditions with messages":  {path: "nodes", items: []string{ready + `, "message": "# is up"`, synced + `, "message": "# lags"`}, want: true},
		"a condition of one node":   {path: "conditions", items: []string{ready}, extra: `"node": "n1", ` + synced, want: true},
		"a condition of no node":    {path: "conditions", items: []string{ready, synced}, extra: ready, want: true},
		"the same devices":          {path: "links", items: []string{`"name": "eth0"`, `"name": "eth1"`}, want: true},
		"the same checks":           {path: "results", items: []string{`"check": "dns", "state": "ok"`, `"check": "mtu", "state": "ok"`}, want: true},
		"a condition twice":         {path: "conditions", items: []string{ready, synced}, extra: `"node": "n1", ` + ready},
		"history of conditions":     {path: "conditionHistory", items: []string{ready, synced}},
		"the same upgrades":         {path: "nodes", items: []string{`"version": "1", "endedAt": "a"`, `"version": "2", "endedAt": "b"`}},
		"backups":                   {path: "backups", items: []string{`"day": "mon"`, `"day": "tue"`}},
		"conditions of pods":        {path: "conditions", items: []string{ready + `, "podName": "web-#"`, synced + `, "podName": "web-#"`}},
		"named workloads":           {path: "vms", items: []string{`"name": "a-#", "size": "small"`, `"name": "b-#", "size": "large"`}},
		"members of a database":     {path: "topology", items: []string{`"dns": "a-#", "role": "primary"`, `"dns": "b-#", "role": "standby"`}},
		"members with an ID":        {path: "topology", items: []string{`"id": "a-#", "type": "primary"`, `"id": "b-#", "type": "standby"`}},
		"tasks in the same phases":  {path: "tasks", items: []string{`"task": "a-#", "phase": "Running"`, `"task": "b-#", "phase": "Pending"`}},
		"steps that only one took":  {path: "steps", items: []string{`"action": "drain"`}, extra: `"node": "n1", "action": "reboot"`},
		"types without a condition": {path: "runs", items: []string{`"type": "Drain", "status": "Done"`}, extra: `"node": "n1", "type": "Reboot", "status": "Done"`},
	} {
		t.Run(name, func(t *testing.T) {
			items := []string{"{" + tc.extra + "}"}
			for _, node := range []string{"n1", "n2", "n7"} {
				for _, item := range tc.items {
					items = append(items, strings.ReplaceAll(`{"node": "#", `+item+"}", "#", node))
				}
			}
			var want []locationSummary
			if tc.want {
				want = []locationSummary{{Path: "status." + tc.path, NodeField: "node", Existing: 2, Stale: []string{"n7"}, Object: "object-0"}}
			}
			framework.Equal(t, scanObjects(t, nodes, testObject{status: `{"` + tc.path + `": [` + strings.Join(items, ",") + "]}"}), want)
		})
	}
}

// TestNamesInConditionTypes has the types of one object's conditions in each string.
func TestNamesInConditionTypes(t *testing.T) {
	nodes := newNodes(t, "pool-1", "pool-2")
	const live = "Ready Ready-pool-1 Ready-pool-2 "
	for name, tc := range map[string]struct{ objects, want []string }{
		"prefix":          {[]string{live + "Ready-pool-7 Ready-global"}, []string{"type ^Ready-(.+)$ [pool-7]"}},
		"suffix":          {[]string{"pool-1/Up pool-2/Up pool-7/Up"}, []string{"type ^(.+)/Up$ [pool-7]"}},
		"two patterns":    {[]string{live + "Up.pool-1 Up.pool-2 Up.pool-7"}, []string{"type ^Ready-(.+)$ []", `type ^Up\.(.+)$ [pool-7]`}},
		"no separators":   {[]string{"NodeReady Nodepool-1Ready Nodepool-2Ready Nodepool-17Ready"}, []string{"type ^Node(.+)Ready$ [pool-17]"}},
		"the whole type":  {[]string{"pool-1 pool-2 pool-7"}, []string{"type  [pool-7]"}},
		"another cluster": {[]string{live, "Ready-shop-1"}, []string{"type ^Ready-(.+)$ []"}},
		"one Node":        {objects: []string{"Ready-pool-1 Ready-step-2"}},
		"quotes":          {objects: []string{"it's-pool-1 it's-pool-2 it's-pool-7"}},
	} {
		t.Run(name, func(t *testing.T) {
			var objects []testObject
			for _, types := range tc.objects {
				objects = append(objects, testObject{status: `{"conditions": [{"type": "` + strings.Join(strings.Fields(types), `"}, {"type": "`) + `"}]}`})
			}
			var got []string
			for _, l := range scanObjects(t, nodes, objects...) {
				got = append(got, fmt.Sprintf("%s %s %v", l.NodeField, l.Pattern, l.Stale))
			}
			framework.Equal(t, got, tc.want)
		})
	}
}

// TestKeysOfAnnotationsAndLabels has the keys of one object in each string.
func TestKeysOfAnnotationsAndLabels(t *testing.T) {
	nodes := newNodes(t, "pool-1", "pool-2")
	const live = "a.io/pool-1 a.io/pool-2 "
	for name, tc := range map[string]struct {
		objects []string
		status  string
		want    []string
	}{
		"deleted node":            {objects: []string{live + "a.io/pool-7 b.io/pool-8"}, want: []string{"pool-7"}},
		"suffix":                  {objects: []string{"pool-1.a.io/seen pool-2.a.io/seen pool-7.a.io/seen"}, want: []string{"pool-7"}},
		"one Node in each object": {objects: []string{"a.io/pool-1 a.io/pool-7", "a.io/pool-2"}, want: []string{"pool-7"}},

		"settings with the prefix": {objects: []string{live + "a.io/version a.io/last-run a.io/sha256 a.io/v1.2 a.io/Config-2"}},
		"second key of each Node":  {objects: []string{live + "a.io/pool-1-time a.io/pool-2-time"}},
		"another cluster":          {objects: []string{live, "a.io/shop-1 a.io/shop-2"}},
		"only another cluster":     {objects: []string{"a.io/shop-1 a.io/shop-2 a.io/shop-3"}},
		"Node in another pattern":  {objects: []string{live, "b.io/pool-1 a.io/shop-1"}},
		"one Node":                 {objects: []string{"a.io/pool-1 a.io/step-2"}},
		"finished object":          {objects: []string{live + "a.io/pool-7"}, status: `{"phase": "Completed"}`},
	} {
		for _, path := range []string{"metadata.annotations", "metadata.labels"} {
			t.Run(name+"/"+path, func(t *testing.T) {
				var objects []testObject
				for _, text := range tc.objects {
					keys := map[string]string{}
					for key := range strings.FieldsSeq(text) {
						keys[key] = "true"
					}
					obj := testObject{annotations: keys, status: tc.status}
					if path == "metadata.labels" {
						obj.annotations, obj.labels = nil, keys
					}
					objects = append(objects, obj)
				}
				var got []string
				for _, l := range scanObjects(t, nodes, objects...) {
					framework.Equal(t, l.Path, path)
					got = append(got, l.Stale...)
				}
				framework.Equal(t, got, tc.want)
			})
		}
	}
}

// TestNoTargetForOneOfTwoNodeFields covers a list in which either field could be the node that an entry belongs to.
func TestNoTargetForOneOfTwoNodeFields(t *testing.T) {
	obj := testObject{status: `{"applied": ["n1"], "moves": [{"fromNode": "n4", "toNode": "n5"}]}`}
	var ambiguous []bool
	for _, location := range tallyObjects(t, newNodes(t, "n1", "n2"), widgetResource, obj).locations(scanQuery) {
		ambiguous = append(ambiguous, location.Ambiguous)
	}
	framework.Equal(t, ambiguous, []bool{true, true})
}

// TestKindSaysNode covers a small cluster, in which only one object is named after an existing Node.
func TestKindSaysNode(t *testing.T) {
	nodes := newNodes(t, "n1", "n2")
	found := []locationSummary{{Path: objectNamePath, Existing: 1, Stale: []string{"n3"}, Object: "n3"}}
	for kind, want := range map[string][]locationSummary{"SriovFecNodeConfig": found, "Node": found, "Backup": nil, "NodePool": nil} {
		t.Run(kind, func(t *testing.T) {
			scan := func(a, b string) []locationSummary {
				return summarize(tallyObjects(t, nodes, kube.APIResource{Kind: kind}, testObject{name: a}, testObject{name: b}).locations(scanQuery))
			}
			framework.Equal(t, scan("n1", "n3"), want)
			framework.Equal(t, scan("n3", "n4"), nil)
		})
	}
}

// TestMachinesWithNodeRef verifies which labels put a Machine without a Node into another cluster than the other Machines.
func TestMachinesWithNodeRef(t *testing.T) {
	nodes := newNodes(t, "n1", "n2")
	for key, isOtherCluster := range map[string]bool{
		"machine.openshift.io/cluster-api-machineset": false, "machine.openshift.io/cluster-api-machine-role": false, "cluster.x-k8s.io/set-name": false,
		"machine.openshift.io/cluster-api-cluster": true, "cluster.x-k8s.io/cluster-name": true, "a.io/cluster-id": true, "a.io/cluster-uid": true, "clusterName": true,
	} {
		machine := func(node, label string) testObject {
			return testObject{labels: map[string]string{key: label}, spec: `{"providerID": "a"}`, status: `{"nodeRef": {"name": "` + node + `"}}`}
		}
		locations := tallyObjects(t, nodes, widgetResource, machine("n1", "a"), machine("n2", "b"), machine("n3", "c")).locations(scanQuery)
		if len(locations) != 1 || !locations[0].Machines || slices.Equal(locations[0].PossiblyStale, []string{"n3"}) == isOtherCluster {
			t.Errorf("%s: got %+v", key, locations)
		}
	}
}

func TestNodeLabels(t *testing.T) {
	nodes := newNodes(t, "n1", "n2")
	for key, want := range map[string]bool{
		"node": true, "a.io/node": true, "nodeName": true, "a.io/node-name": true, "a.io/node_name": true, "a.io/Node.Name": true, "nodename": true,
		"a.io/node-pool": false, "a.io/source-node": false, "node.a.io/name": false, "nodes": false,
	} {
		got := scanObjects(t, nodes, testObject{labels: map[string]string{key: "n1"}}, testObject{labels: map[string]string{key: "gone1"}})
		if found := len(got) == 1 && slices.Equal(got[0].Stale, []string{"gone1"}); found != want {
			t.Errorf("%s: got %+v, want a finding: %t", key, got, want)
		}
	}
}

// TestConfigMaps verifies that each label in each namespace needs an existing Node, in every command.
func TestConfigMaps(t *testing.T) {
	labeled := func(namespace, name string, keys ...string) testObject {
		obj := testObject{namespace: namespace, labels: map[string]string{}}
		for _, key := range keys {
			obj.labels[key] = name
		}
		return obj
	}
	all := tallyObjects(t, newNodes(t, "n1", "n2"), kube.APIResource{GroupVersionResource: configMaps},
		labeled("a", "n1", "node"), labeled("a", "n2", "node"), labeled("a", "gone1", "node"),
		labeled("a", "n1", "b.io/nodeName"), labeled("a", "gone2", "b.io/nodeName"),
		labeled("a", "gone1", "c.io/node"), labeled("kafka", "gone1", "node"),
		labeled("twice", "n1", "a.io/node", "b.io/node"), labeled("twice", "gone3", "a.io/node", "b.io/node"),
		testObject{name: "n1"}, testObject{name: "n2"}, testObject{name: "gone4"},
		testObject{namespace: "a", labels: map[string]string{"node": "gone5", "b.io/nodeName": "n2"}})
	for _, q := range []query{scanQuery, initQuery, whyQuery("gone1")} {
		var got []string
		for _, l := range all.locations(q) {
			got = append(got, fmt.Sprint(l.Namespace, " ", l.NodeName.Label, l.PossiblyStale))
		}
		want := []string{"a b.io/nodeName[gone2]", "a node[gone1]", "twice a.io/node[gone3]"}
		if q == initQuery { // a target would also cover the object that names an existing Node in another label
			want[1] = "a node[gone1 gone5]"
		}
		framework.Equal(t, got, want)
	}
}

// TestTooManyPlaces verifies that the objects of one tenant cannot silently hide those of the others.
func TestTooManyPlaces(t *testing.T) {
	obj := testObject{labels: map[string]string{}}
	for i, key := range expand("a#.io/node", 0, maxPlaces) {
		obj.labels[key] = fmt.Sprint("x", i)
	}
	framework.Equal(t, tallyObjects(t, newNodes(t, "n1"), kube.APIResource{GroupVersionResource: configMaps}, obj).incomplete, true)
}

func TestHungDeletions(t *testing.T) {
	const old, held = `"deletionTimestamp": "2026-07-01T11:59:00Z"`, `"finalizers": ["route.10.0.0.7.example.com"]`
	nodes := newNodes(t, "n1")
	for metadata, want := range map[string]int{
		old + ", " + held: 1,
		old + ", " + held + `, "annotations": {"unstale.dev/keep": "true"}`: 0,
		`"deletionTimestamp": "2026-07-01T12:01:00Z", ` + held:              0,
		old:  0,
		held: 0,
	} {
		framework.Equal(t, len(findHungDeletions(t, nodes, `{"metadata": {"name": "a", `+metadata+`}}`)), want)
	}
}

// findHungDeletions reports the deletions that began before nodeCreationTime.
func findHungDeletions(t *testing.T, nodes *nodeNames, object string) []HungDeletion {
	all := newTally(nodes, widgetResource, nil)
	if err := all.add(new(json.RawMessage(object))); err != nil {
		t.Fatal(err)
	}
	return all.hungDeletions(nodeCreationTime.Add(stuck.LongTime))
}

func TestHungMachines(t *testing.T) {
	const metadata = `{"metadata": {"deletionTimestamp": "2026-07-01T11:59:00Z", "finalizers": ["example.com/f"]}, `
	for rest, want := range map[string]bool{`"spec": {"providerID": "a"}}`: true, `"status": {"providerID": "a"}}`: true, `"spec": {}}`: false} {
		framework.Equal(t, findHungDeletions(t, newNodes(t, "n1"), metadata+rest)[0].Machine, want)
	}
}

// FuzzDiscovery gives the objects of one resource different shapes, as a scan, Find and a search for one name see them.
func FuzzDiscovery(f *testing.F) {
	shapes := []string{
		`{"status": {"nodeName": "n1", "providerID": "a"}}`,
		`{"status": {"nodeName": "n7"}, "spec": {"nodeName": ["n1"]}}`,
		`{"status": {"nodeName": [{"name": "n1"}, {"name": "n2"}, {"name": "n7"}]}}`,
		`{"status": {"nodeName": ["n1", "n2", "n7", 1, null], "nodes": [{"node": "n7"}]}}`,
		`{"status": {"nodeName": {"n1": [], "n2": {}, "n7": 1}, "conditions": [1]}}`,
		`{"metadata": {"namespace": "b", "finalizers": ["a/n1", "a/n2", "a/n7"], "deletionTimestamp": "2020-01-01T00:00:00Z"}, "status": {"nodeName": "n7"}}`,
	}
	for _, a := range shapes {
		for _, b := range shapes {
			f.Add(shapes[0], a, b)
		}
	}
	nodes := newNodes(f, "n1", "n2")
	f.Fuzz(func(t *testing.T, a, b, c string) {
		all, hasString := newTally(nodes, kube.APIResource{Kind: "Node"}, nil), false
		for _, text := range []string{a, b, c} {
			_ = all.add(new(json.RawMessage(text))) // an invalid object is an error
			var obj object
			_ = json.Unmarshal([]byte(text), &obj)
			_, isString := obj.Status["nodeName"].(string)
			hasString = hasString || isString
		}
		for _, q := range []query{scanQuery, initQuery, whyQuery("n7")} {
			for _, l := range all.locations(q) {
				if slices.ContainsFunc(l.PossiblyStale, func(name string) bool { return nodes.hasNode(name) }) {
					t.Errorf("an existing Node is possibly stale: %+v", l)
				}
				if l.isObject() && (l.NodeField != "" || (l.Path == statusNodeNamePath && !hasString)) {
					t.Errorf("entries are taken for whole objects: %+v", l)
				}
				if l.Entries[q.node] > 0 {
					l.manualStep(kube.APIResource{}, q.node, l.wanted.spared)
				}
			}
		}
	})
}
