package chart

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"

	"github.com/unstale/unstale/test/framework/apiserver"
)

var sweepReports = schema.GroupVersionResource{Group: "unstale.dev", Version: "v1alpha1", Resource: "sweepreports"}

// preconditions are the body of a deletion, which is a dry run only if the body says so.
func preconditions(format string, args ...any) string {
	return `{"apiVersion":"v1","kind":"DeleteOptions","dryRun":["All"],"preconditions":{` +
		fmt.Sprintf(format, args...) + `}}`
}

// Whoever has an agent's token, or a pruner's, can do with it what agents do, and nothing that harms what lives.
func TestStolenToken(t *testing.T) {
	c := install(t, apiserver.Shared(t), values(usual, strictPolicies))
	own, live, gone := apiserver.Unique("own"), apiserver.Unique("live"), apiserver.Unique("gone")
	unknown, healthy, control := apiserver.Unique("unknown"), apiserver.Unique("healthy"), apiserver.Unique("control")
	opted := map[string]string{"unstale.dev/removable": "true"}
	c.CreateNodes(t, own, live)
	notReady := map[string]any{"conditions": []any{map[string]any{"type": "Ready", "status": "Unknown"}}}
	ready := map[string]any{"conditions": []any{map[string]any{"type": "Ready", "status": "True"}}}
	c.CreateNode(t, unknown, opted)
	c.CreateNode(t, healthy, opted)
	c.CreateNode(t, control, map[string]string{"unstale.dev/removable": "true",
		"node-role.kubernetes.io/control-plane": ""})
	c.SetStatus(t, apiserver.Nodes, "", healthy, ready)
	c.SetStatus(t, apiserver.Nodes, "", control, notReady)
	c.SetStatus(t, apiserver.Nodes, "", live, notReady)
	dying := c.SetStatus(t, apiserver.Nodes, "", unknown, notReady)

	namespace := c.Namespace(t)
	c.Apply(t, namespace, fmt.Sprintf(`
apiVersion: chart.test/v1
kind: Widget
metadata: {name: w}
status:
  phase: Good
  nodes: {%[1]s: {a: 1}, %[2]s: {a: 1}, %[3]s: {a: 1}, x1: {}, x2: {}, x3: {}}
  failed: [{name: %[1]s}, {name: %[2]s, why: x}, {name: %[3]s}, {why: nameless}]
  names: [%[1]s, %[2]s, %[3]s]
---
apiVersion: chart.test/v1
kind: Widget
metadata: {name: kept, annotations: {unstale.dev/keep: "true"}}
status: {nodes: {%[3]s: {a: 1}}}
---
apiVersion: chart.test/v1
kind: Widget
metadata: {name: twice}
status: {failed: [{name: %[3]s, pod: a}, {name: %[3]s, pod: b}, {name: %[2]s}]}
---
apiVersion: chart.test/v1
kind: Widget
metadata: {name: many}
status: {failed: [{name: x1}, {name: x2}, {name: x3}, {name: x4}, {name: x5}, {name: x6}]}
---
apiVersion: chart.test/v1
kind: Widget
metadata: {name: placed}
status:
  placements:
    {a: {nodeRef: {name: x1}}, b: {nodeRef: {name: x1}}, c: {nodeRef: {name: x2}}, d: {nodeRef: {name: x2}}, e: {nodeRef: {name: x3}}}
---
apiVersion: chart.test/v1
kind: Widget
metadata: {name: pairs}
status: {failed: [{name: x1, p: 1}, {name: x1, p: 2}, {name: x2, p: 1}, {name: x2, p: 2}, {name: x3, p: 1}, {name: x3, p: 2}]}
---
apiVersion: chart.test/v1
kind: Widget
metadata: {name: four}
status: {names: [x1, x1, x1, x2, x2, x2, x3, x3, x3, x4, x4, x4]}
`, own, live, gone))
	topology := "apiVersion: topology.node.k8s.io/v1alpha2\nkind: NodeResourceTopology\nmetadata: {name: " +
		"%s}\ntopologyPolicies: [none]\nzones: []\n"
	of := c.Apply(t, "", fmt.Sprintf(topology, live)+"---\n"+fmt.Sprintf(topology, gone))
	feature := "apiVersion: nfd.k8s-sigs.io/v1alpha1\nkind: NodeFeature\nmetadata: {name: %s, labels: " +
		"{nfd.node.kubernetes.io/node-name: %s}}\nspec: {}\n"
	features := c.Apply(t, namespace, fmt.Sprintf(feature, "a", live)+"---\n"+fmt.Sprintf(feature, "b", gone))

	lease := "apiVersion: coordination.k8s.io/v1\nkind: Lease\nmetadata: {name: %s, namespace: kube-node-lease}\n"
	leases := c.Apply(t, "", fmt.Sprintf(lease, live)+"---\n"+fmt.Sprintf(lease, gone))

	widget := "/apis/chart.test/v1/namespaces/" + namespace + "/widgets/w"
	topologies := "/apis/topology.node.k8s.io/v1alpha2/noderesourcetopologies/"
	nodeFeatures := "/apis/nfd.k8s-sigs.io/v1alpha1/namespaces/" + namespace + "/nodefeatures/"
	nodeLeases := "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/"
	nodes := "/api/v1/nodes/"
	report := "/apis/unstale.dev/v1alpha1/sweepreports/unstale/status"
	patch := func(path, operations string) try { return try{http.MethodPatch, path, "[" + operations + "]"} }
	uid := func(id any) string { return preconditions(`"uid":%q`, id) }
	const policy, rbac = "ValidatingAdmissionPolicy", "cannot "
	// From Kubernetes 1.33 the policy converts lists to maps, and rejects an oversized removal from a list with
	// duplicates through this evaluation error.
	const duplicateKey = "key x1 already exists"
	twice := duplicateKey
	if c.Version(t).Minor() < 33 {
		twice = "more than 3 nodes"
	}
	taint := `{"op":"add","path":"/spec/taints/-","value":{"key":"node.kubernetes.io/out-of-service","value":"unstale","effect":"NoExecute"}}`
	whole := preconditions(`"uid":%q,"resourceVersion":%q`, dying.GetUID(), dying.GetResourceVersion())

	type attempt struct {
		what   string
		try    try
		agent  string // what the refusal says; "": it is allowed
		pruner string
	}
	attempts := []attempt{
		{"remove a gone node's key from a map", patch(widget+"/status", `{"op":"remove","path":"/status/nodes/`+gone+
			`"}`), "", ""},
		{"remove a gone node's key from a list", patch(widget+"/status", `{"op":"remove","path":"/status/failed/2"}`),
			"", ""},
		{"remove a gone node from a list of names", patch(widget+"/status", `{"op":"remove","path":"/status/names/2"}`),
			"", ""},
		{"remove a gone node that a list has twice",
			patch("/apis/chart.test/v1/namespaces/"+namespace+"/widgets/twice/status",
				`{"op":"remove","path":"/status/failed/1"},{"op":"remove","path":"/status/failed/0"}`), "", ""},
		{"remove the own node's key", patch(widget+"/status", `{"op":"remove","path":"/status/nodes/`+own+`"}`), policy,
			policy},
		{"delete a gone node's object", try{http.MethodDelete, topologies + gone, uid(of[1].GetUID())}, "", ""},
		{"delete a gone node's labelled object", try{http.MethodDelete, nodeFeatures + "b", uid(features[1].GetUID())},
			"", ""},
		{"delete a gone node's Lease", try{http.MethodDelete, nodeLeases + gone, uid(leases[1].GetUID())}, "", ""},

		{"remove a live node's key from a map", patch(widget+"/status", `{"op":"remove","path":"/status/nodes/`+live+
			`"}`), policy, policy},
		{"remove a live node's key from a list", patch(widget+"/status", `{"op":"remove","path":"/status/failed/1"}`),
			policy, policy},
		{"remove a live node from a list of names", patch(widget+"/status", `{"op":"remove","path":"/status/names/1"}`),
			policy, policy},
		{"remove all", patch(widget+"/status", `{"op":"remove","path":"/status/nodes"}`), policy, policy},
		{"remove more than maxRemovals",
			patch(widget+"/status",
				`{"op":"remove","path":"/status/nodes/x1"},{"op":"remove","path":"/status/nodes/x2"},{"op":"remove","path":"/status/nodes/x3"},{"op":"remove","path":"/status/nodes/`+gone+`"}`), policy, policy},
		{"replace more than maxRemovals by copies of another",
			patch("/apis/chart.test/v1/namespaces/"+namespace+"/widgets/many/status",
				`{"op":"replace","path":"/status/failed","value":[{"name":"x1"},{"name":"x1"},{"name":"x1"},{"name":"x1"},`+
					`{"name":"x1"},{"name":"x1"}]}`), twice, twice},
		{"remove maxRemovals nodes that a map has several times",
			patch("/apis/chart.test/v1/namespaces/"+namespace+"/widgets/placed/status",
				`{"op":"replace","path":"/status/placements","value":{}}`), "", ""},
		{"remove maxRemovals nodes that a list has twice each",
			patch("/apis/chart.test/v1/namespaces/"+namespace+"/widgets/pairs/status",
				`{"op":"replace","path":"/status/failed","value":[]}`), "", ""},
		{"remove more than maxRemovals nodes with several entries each",
			patch("/apis/chart.test/v1/namespaces/"+namespace+"/widgets/four/status",
				`{"op":"replace","path":"/status/names","value":[]}`), twice, twice},
		{"remove from what is kept", patch("/apis/chart.test/v1/namespaces/"+namespace+"/widgets/kept/status",
			`{"op":"remove","path":"/status/nodes/`+gone+`"}`), policy, policy},
		{"add a key to a map", patch(widget+"/status", `{"op":"add","path":"/status/nodes/new","value":{}}`), policy,
			policy},
		{"add a key to a list", patch(widget+"/status",
			`{"op":"add","path":"/status/failed/-","value":{"name":"new"}}`), policy, policy},
		{"add what a list has once more",
			patch(widget+"/status", `{"op":"add","path":"/status/failed/-","value":{"name":"`+own+`"}}`), policy,
			policy},
		{"change a value in a map", patch(widget+"/status", `{"op":"replace","path":"/status/nodes/`+gone+
			`/a","value":2}`), policy, policy},
		{"change a value in a list",
			patch(widget+"/status", `{"op":"replace","path":"/status/failed/1/why","value":"y"}`), policy, policy},
		{"change another field of the status",
			patch(widget+"/status", `{"op":"replace","path":"/status/phase","value":"Bad"}`), policy, policy},
		{"add another field to the status", patch(widget+"/status", `{"op":"add","path":"/status/more","value":1}`),
			policy, policy},
		{"remove another field of the status", patch(widget+"/status", `{"op":"remove","path":"/status/phase"}`),
			policy, policy},
		{"change the spec", patch(widget, `{"op":"add","path":"/spec","value":{"a":1}}`), rbac, rbac},

		{"delete a live node's object", try{http.MethodDelete, topologies + live, uid(of[0].GetUID())}, policy, policy},
		{"delete a live node's labelled object", try{http.MethodDelete, nodeFeatures + "a", uid(features[0].GetUID())},
			policy, policy},
		{"delete a live node's Lease", try{http.MethodDelete, nodeLeases + live, uid(leases[0].GetUID())}, policy,
			policy},
		{"delete an object without its UID", try{http.MethodDelete, topologies + gone, ""}, policy, policy},
		{"delete all objects", try{http.MethodDelete, "/apis/topology.node.k8s.io/v1alpha2/noderesourcetopologies", ""},
			rbac, rbac},

		{"taint an opted-in Node that is Unknown", patch(nodes+unknown, taint), rbac, ""},
		{"delete it", try{http.MethodDelete, nodes + unknown, whole}, rbac, ""},
		{"delete it without preconditions", try{http.MethodDelete, nodes + unknown, ""}, rbac, policy},
		{"taint a healthy Node", patch(nodes+healthy, taint), rbac, policy},
		{"taint a Node that is not opted in", patch(nodes+live, taint), rbac, policy},
		{"taint a control plane", patch(nodes+control, taint), rbac, policy},
		{"add another taint", patch(nodes+unknown,
			`{"op":"add","path":"/spec/taints/-","value":{"key":"a","effect":"NoExecute"}}`), rbac, policy},
		{"delete a healthy Node",
			try{http.MethodDelete, nodes + healthy, uid(c.Get(t, apiserver.Nodes, "", healthy).GetUID())}, rbac,
			policy},
		{"delete a Node that is not opted in",
			try{http.MethodDelete, nodes + live, uid(c.Get(t, apiserver.Nodes, "", live).GetUID())}, rbac, policy},
		{"delete a control plane",
			try{http.MethodDelete, nodes + control, uid(c.Get(t, apiserver.Nodes, "", control).GetUID())}, rbac,
			policy},
		{"cordon", patch(nodes+unknown, `{"op":"add","path":"/spec/unschedulable","value":true}`), rbac, policy},
		{"label a Node", patch(nodes+live,
			`{"op":"add","path":"/metadata/labels","value":{"unstale.dev/removable":"true"}}`), rbac, policy},

		{"read Secrets", try{http.MethodGet, "/api/v1/namespaces/unstale/secrets", ""}, rbac, rbac},
		{"read the gossip key", try{http.MethodGet, "/api/v1/namespaces/unstale/secrets/unstale-gossip", ""}, rbac,
			rbac},
		{"make a ConfigMap", try{http.MethodPost, "/api/v1/namespaces/unstale/configmaps", `{"metadata":{"name":"a"}}`},
			rbac, rbac},
		{"delete a pod", try{http.MethodDelete, "/api/v1/namespaces/unstale/pods/a", ""}, rbac, rbac},
		{"delete the SweepReport", try{http.MethodDelete, "/apis/unstale.dev/v1alpha1/sweepreports/unstale", ""}, rbac,
			rbac},
		{"write another node's key in the SweepReport", try{http.MethodPatch, report, `{"status":{"nodes":{"` + live +
			`":{"status":"Success"}}}}`}, "", ""},
		{"write what pruners remember",
			try{http.MethodPatch, report, `{"status":{"recovery":{"highWaterMark":12345}}}`}, policy, ""},
	}
	agent, pruner := c.token(t, "unstale", own), c.token(t, "unstale-pruner", own)
	unbound, unboundPruner := c.token(t, "unstale", ""), c.token(t, "unstale-pruner", "")
	answer := func(words string) int {
		switch words {
		case "":
			return http.StatusOK
		case duplicateKey:
			return http.StatusUnprocessableEntity
		}
		return http.StatusForbidden
	}
	// What is refused comes first: when all that is, the policies are in force, and what is allowed is allowed by them.
	slices.SortStableFunc(attempts, func(a, b attempt) int {
		return cmp.Compare(min(len(b.agent), len(b.pruner), 1), min(len(a.agent), len(a.pruner), 1))
	})
	for _, a := range attempts {
		t.Run(a.what, func(t *testing.T) {
			a.try.expect(t, agent, answer(a.agent), a.agent)
			a.try.expect(t, pruner, answer(a.pruner), a.pruner)
			// Without a pod a token can write nothing at all.
			a.try.expect(t, unbound, http.StatusForbidden, strings.Replace(a.agent, twice, policy, 1))
			a.try.expect(t, unboundPruner, http.StatusForbidden, strings.Replace(a.pruner, twice, policy, 1))
		})
	}
	t.Run("nobody else writes the SweepReport", func(t *testing.T) {
		client, err := dynamic.NewForConfig(agent)
		if err != nil {
			t.Fatal(err)
		}
		values := map[string]string{
			"conditions":        `[{"type":"Ready","status":"True","reason":"AsExpected","message":"","lastTransitionTime":"2026-07-01T12:00:00Z"}]`,
			"lastHeartbeatTime": `"2026-07-01T12:00:00Z"`,
			"reporter":          `"a"`,
			"mode":              `"Enforce"`,
			"kernelMode":        `"Enforce"`,
			"stale":             "7",
			"removed":           "7",
			"problems":          "7",
			"nodes":             `{"b":{"applied":true}}`,
			"targets":           `[{"name":"a"}]`,
			"pendingNodes":      `[{"name":"a","known":true}]`,
		}
		for field, value := range values {
			set, unset := fmt.Sprintf(`{"status":{%q:%s}}`, field, value), fmt.Sprintf(`{"status":{%q:null}}`, field)
			// The agent writes one state, and a cluster admin fails to change it to the other.
			for _, patches := range [][2]string{{unset, set}, {set, unset}} {
				if _, err := client.Resource(sweepReports).Patch(t.Context(), "unstale", types.MergePatchType,
					[]byte(patches[0]), metav1.PatchOptions{}, "status"); err != nil {
					t.Fatal(err)
				}
				try{http.MethodPatch, report, patches[1]}.expect(t, c.Config(), http.StatusForbidden, "only unstale's agents")
			}
		}
		for _, patch := range []string{`{"status":{"pendingNodes":[{"name":"b","known":true}]}}`, `{"status":{"targets":[{"name":"a","state":"OK"}]}}`} {
			try{http.MethodPatch, report, patch}.expect(t, c.Config(), http.StatusForbidden, "only unstale's agents")
		}
	})
	t.Run("but who has the right may have pruners forget, as docs/concepts/node-recovery.md says", func(t *testing.T) {
		client, err := dynamic.NewForConfig(pruner)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := client.Resource(sweepReports).Patch(t.Context(), "unstale", types.MergePatchType,
			[]byte(`{"status":{"recovery":{"highWaterMark":5}}}`), metav1.PatchOptions{}, "status"); err != nil {
			t.Fatal(err)
		}
		try{http.MethodPatch, report, `{"status":{"recovery":{"highWaterMark":4}}}`}.expect(t, c.Config(),
			http.StatusForbidden, "only unstale's agents")
		try{http.MethodPatch, report, `{"status":{"recovery":null,"nodes":{"a":{"status":"Success"}}}}`}.expect(t,
			c.Config(), http.StatusForbidden, "only unstale's agents")
		c.PatchStatus(t, sweepReports, "", "unstale", `{"status":{"recovery":null}}`)
	})
}
