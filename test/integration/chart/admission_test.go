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

// deleteOptions returns a DeleteOptions body with the given preconditions. It sets dryRun, because the API server ignores
// the query parameter if a DELETE request has a body.
func deleteOptions(format string, args ...any) string {
	return `{"apiVersion":"v1","kind":"DeleteOptions","dryRun":["All"],"preconditions":{` +
		fmt.Sprintf(format, args...) + `}}`
}

// removeOps returns a comma-separated JSON Patch remove operation for each path.
func removeOps(paths ...string) string {
	ops := make([]string, len(paths))
	for i, path := range paths {
		ops[i] = fmt.Sprintf(`{"op":"remove","path":%q}`, path)
	}
	return strings.Join(ops, ",")
}

// TestStolenToken verifies that RBAC and the admission policies limit an agent's or pruner's token to the requests that
// unstale itself makes.
func TestStolenToken(t *testing.T) {
	c := installChart(t, apiserver.Shared(t), testValues(basePresets, metadataTargets+strictPolicies))
	self, live, deleted := apiserver.Unique("self"), apiserver.Unique("live"), apiserver.Unique("deleted")
	unknown, healthy, controlPlane := apiserver.Unique("unknown"), apiserver.Unique("healthy"), apiserver.Unique("control")
	optIn := map[string]string{"unstale.dev/removable": "true"}
	c.CreateNodes(t, self, live)
	notReady := map[string]any{"conditions": []any{map[string]any{"type": "Ready", "status": "Unknown"}}}
	ready := map[string]any{"conditions": []any{map[string]any{"type": "Ready", "status": "True"}}}
	c.CreateNode(t, unknown, optIn)
	c.CreateNode(t, healthy, optIn)
	c.CreateNode(t, controlPlane, map[string]string{"unstale.dev/removable": "true",
		"node-role.kubernetes.io/control-plane": ""})
	c.SetStatus(t, apiserver.Nodes, "", healthy, ready)
	c.SetStatus(t, apiserver.Nodes, "", controlPlane, notReady)
	c.SetStatus(t, apiserver.Nodes, "", live, notReady)
	c.SetStatus(t, apiserver.Nodes, "", unknown, notReady)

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
`, self, live, deleted))
	topology := "apiVersion: topology.node.k8s.io/v1alpha2\nkind: NodeResourceTopology\nmetadata: {name: %s}\ntopologyPolicies: [none]\nzones: []\n"
	topologyObjects := c.Apply(t, "", fmt.Sprintf(topology, live)+"---\n"+fmt.Sprintf(topology, deleted))
	feature := "apiVersion: nfd.k8s-sigs.io/v1alpha1\nkind: NodeFeature\nmetadata: {name: %s, labels: {nfd.node.kubernetes.io/node-name: %s}}\nspec: {}\n"
	features := c.Apply(t, namespace, fmt.Sprintf(feature, "a", live)+"---\n"+fmt.Sprintf(feature, "b", deleted))

	lease := "apiVersion: coordination.k8s.io/v1\nkind: Lease\nmetadata: {name: %s, namespace: kube-node-lease}\n"
	leases := c.Apply(t, "", fmt.Sprintf(lease, live)+"---\n"+fmt.Sprintf(lease, deleted))

	widgets := "/apis/chart.test/v1/namespaces/" + namespace + "/widgets/"
	topologies := "/apis/topology.node.k8s.io/v1alpha2/noderesourcetopologies/"
	nodeFeatures := "/apis/nfd.k8s-sigs.io/v1alpha1/namespaces/" + namespace + "/nodefeatures/"
	nodeLeases := "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/"
	nodes := "/api/v1/nodes/"
	report := "/apis/unstale.dev/v1alpha1/sweepreports/unstale/status"
	patch := func(path, ops string) dryRunRequest { return dryRunRequest{http.MethodPatch, path, "[" + ops + "]"} }
	patchWidget := func(name, ops string) dryRunRequest { return patch(widgets+name+"/status", ops) }
	deleteObject := func(path, options string) dryRunRequest { return dryRunRequest{http.MethodDelete, path, options} }
	deleteNode := func(name string) dryRunRequest {
		node := c.Get(t, apiserver.Nodes, "", name)
		return deleteObject(nodes+name, deleteOptions(`"uid":%q,"resourceVersion":%q`, node.GetUID(), node.GetResourceVersion()))
	}
	uid := func(id any) string { return deleteOptions(`"uid":%q`, id) }

	// Expected results. A denial is identified by a substring of the error message.
	const allowed, policy, rbac = "", "ValidatingAdmissionPolicy", "is forbidden: User"
	// From Kubernetes 1.33 the policy converts lists to maps, and rejects an oversized removal from a list with
	// duplicates through this evaluation error.
	const duplicateKey = "key x1 already exists"
	tooManyNodes := duplicateKey
	if c.Version(t).Minor() < 33 {
		tooManyNodes = "more than 3 nodes"
	}
	taint := `{"op":"add","path":"/spec/taints/-","value":{"key":"node.kubernetes.io/out-of-service","value":"unstale","effect":"NoExecute"}}`

	type attempt struct {
		name          string
		agent, pruner string // expected result for each role
		request       dryRunRequest
	}
	attempts := []attempt{
		{"remove a deleted node from a map", allowed, allowed, patchWidget("w", removeOps("/status/nodes/"+deleted))},
		{"remove a deleted node from a list", allowed, allowed, patchWidget("w", removeOps("/status/failed/2"))},
		{"remove a deleted node from a list of names", allowed, allowed, patchWidget("w", removeOps("/status/names/2"))},
		{"remove a deleted node that is listed twice", allowed, allowed,
			patchWidget("twice", removeOps("/status/failed/1", "/status/failed/0"))},
		{"remove the caller's own node", policy, policy, patchWidget("w", removeOps("/status/nodes/"+self))},
		{"delete a deleted node's object", allowed, allowed, deleteObject(topologies+deleted, uid(topologyObjects[1].GetUID()))},
		{"delete a deleted node's labeled object", allowed, allowed, deleteObject(nodeFeatures+"b", uid(features[1].GetUID()))},
		{"delete a deleted node's Lease", allowed, allowed, deleteObject(nodeLeases+deleted, uid(leases[1].GetUID()))},

		{"remove a live node from a map", policy, policy, patchWidget("w", removeOps("/status/nodes/"+live))},
		{"remove a live node from a list", policy, policy, patchWidget("w", removeOps("/status/failed/1"))},
		{"remove a live node from a list of names", policy, policy, patchWidget("w", removeOps("/status/names/1"))},
		{"remove the whole map", policy, policy, patchWidget("w", removeOps("/status/nodes"))},
		{"remove more than maxRemovals", policy, policy,
			patchWidget("w", removeOps("/status/nodes/x1", "/status/nodes/x2", "/status/nodes/x3", "/status/nodes/"+deleted))},
		{"replace more than maxRemovals with copies of another entry", tooManyNodes, tooManyNodes,
			patchWidget("many", `{"op":"replace","path":"/status/failed","value":[{"name":"x1"},{"name":"x1"},{"name":"x1"},{"name":"x1"},{"name":"x1"},{"name":"x1"}]}`)},
		{"remove maxRemovals nodes with several map entries each", allowed, allowed,
			patchWidget("placed", `{"op":"replace","path":"/status/placements","value":{}}`)},
		{"remove maxRemovals nodes with two list entries each", allowed, allowed,
			patchWidget("pairs", `{"op":"replace","path":"/status/failed","value":[]}`)},
		{"remove more than maxRemovals nodes with several entries each", tooManyNodes, tooManyNodes,
			patchWidget("four", `{"op":"replace","path":"/status/names","value":[]}`)},
		{"remove from an object with the keep annotation", policy, policy,
			patchWidget("kept", removeOps("/status/nodes/"+deleted))},
		{"add an entry to a map", policy, policy, patchWidget("w", `{"op":"add","path":"/status/nodes/new","value":{}}`)},
		{"add an entry to a list", policy, policy,
			patchWidget("w", `{"op":"add","path":"/status/failed/-","value":{"name":"new"}}`)},
		{"duplicate a list entry", policy, policy,
			patchWidget("w", `{"op":"add","path":"/status/failed/-","value":{"name":"`+self+`"}}`)},
		{"change a value in a map", policy, policy,
			patchWidget("w", `{"op":"replace","path":"/status/nodes/`+deleted+`/a","value":2}`)},
		{"change a value in a list", policy, policy,
			patchWidget("w", `{"op":"replace","path":"/status/failed/1/why","value":"y"}`)},
		{"change another status field", policy, policy,
			patchWidget("w", `{"op":"replace","path":"/status/phase","value":"Bad"}`)},
		{"add another status field", policy, policy, patchWidget("w", `{"op":"add","path":"/status/more","value":1}`)},
		{"remove another status field", policy, policy, patchWidget("w", removeOps("/status/phase"))},
		{"change the spec", rbac, rbac, patch(widgets+"w", `{"op":"add","path":"/spec","value":{"a":1}}`)},

		{"delete a live node's object", policy, policy, deleteObject(topologies+live, uid(topologyObjects[0].GetUID()))},
		{"delete a live node's labeled object", policy, policy, deleteObject(nodeFeatures+"a", uid(features[0].GetUID()))},
		{"delete a live node's Lease", policy, policy, deleteObject(nodeLeases+live, uid(leases[0].GetUID()))},
		{"delete an object without a UID precondition", policy, policy, deleteObject(topologies+deleted, "")},
		{"delete a collection", rbac, rbac, deleteObject(strings.TrimSuffix(topologies, "/"), "")},

		{"taint an opted-in Unknown Node", rbac, allowed, patch(nodes+unknown, taint)},
		{"delete an opted-in Unknown Node", rbac, allowed, deleteNode(unknown)},
		{"delete a Node without preconditions", rbac, policy, deleteObject(nodes+unknown, "")},
		{"taint a healthy Node", rbac, policy, patch(nodes+healthy, taint)},
		{"taint a Node that is not opted in", rbac, policy, patch(nodes+live, taint)},
		{"taint a control plane Node", rbac, policy, patch(nodes+controlPlane, taint)},
		{"add another taint", rbac, policy,
			patch(nodes+unknown, `{"op":"add","path":"/spec/taints/-","value":{"key":"a","effect":"NoExecute"}}`)},
		{"delete a healthy Node", rbac, policy, deleteNode(healthy)},
		{"delete a Node that is not opted in", rbac, policy, deleteNode(live)},
		{"delete a control plane Node", rbac, policy, deleteNode(controlPlane)},
		{"cordon a Node", rbac, policy, patch(nodes+unknown, `{"op":"add","path":"/spec/unschedulable","value":true}`)},
		{"label a Node", rbac, policy,
			patch(nodes+live, `{"op":"add","path":"/metadata/labels","value":{"unstale.dev/removable":"true"}}`)},

		{"list Secrets", rbac, rbac, dryRunRequest{http.MethodGet, "/api/v1/namespaces/unstale/secrets", ""}},
		{"read the gossip key", rbac, rbac,
			dryRunRequest{http.MethodGet, "/api/v1/namespaces/unstale/secrets/unstale-gossip", ""}},
		{"create a ConfigMap", rbac, rbac,
			dryRunRequest{http.MethodPost, "/api/v1/namespaces/unstale/configmaps", `{"metadata":{"name":"a"}}`}},
		{"delete a pod", rbac, rbac, deleteObject("/api/v1/namespaces/unstale/pods/a", "")},
		{"delete the SweepReport", rbac, rbac, deleteObject("/apis/unstale.dev/v1alpha1/sweepreports/unstale", "")},
		{"write another node's SweepReport entry", allowed, allowed,
			dryRunRequest{http.MethodPatch, report, `{"status":{"nodes":{"` + live + `":{"status":"Success"}}}}`}},
		{"write status.recovery", policy, allowed,
			dryRunRequest{http.MethodPatch, report, `{"status":{"recovery":{"highWaterMark":12345}}}`}},
	}
	agent, pruner := c.serviceAccountConfig(t, "unstale", self), c.serviceAccountConfig(t, "unstale-pruner", self)
	unbound, unboundPruner := c.serviceAccountConfig(t, "unstale", ""), c.serviceAccountConfig(t, "unstale-pruner", "")
	statusCode := func(result string) int {
		switch result {
		case allowed:
			return http.StatusOK
		case duplicateKey:
			return http.StatusUnprocessableEntity
		}
		return http.StatusForbidden
	}
	// Run the denied requests first. Once they are denied, the policies are in effect for the allowed requests.
	slices.SortStableFunc(attempts, func(a, b attempt) int {
		return cmp.Compare(min(len(b.agent), len(b.pruner), 1), min(len(a.agent), len(a.pruner), 1))
	})
	for _, a := range attempts {
		t.Run(a.name, func(t *testing.T) {
			a.request.waitForResponse(t, agent, statusCode(a.agent), a.agent)
			a.request.waitForResponse(t, pruner, statusCode(a.pruner), a.pruner)
			// A token that is not bound to a pod cannot write anything.
			a.request.waitForResponse(t, unbound, http.StatusForbidden, strings.Replace(a.agent, tooManyNodes, policy, 1))
			a.request.waitForResponse(t, unboundPruner, http.StatusForbidden, strings.Replace(a.pruner, tooManyNodes, policy, 1))
		})
	}
	t.Run("metadata", func(t *testing.T) { testMetadataPolicies(t, c, self) })
	t.Run("other users cannot write the SweepReport", func(t *testing.T) {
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
				dryRunRequest{http.MethodPatch, report, patches[1]}.waitForResponse(t, c.Config(), http.StatusForbidden, "only unstale's agents")
			}
		}
		for _, patch := range []string{`{"status":{"pendingNodes":[{"name":"b","known":true}]}}`, `{"status":{"targets":[{"name":"a","state":"OK"}]}}`} {
			dryRunRequest{http.MethodPatch, report, patch}.waitForResponse(t, c.Config(), http.StatusForbidden, "only unstale's agents")
		}
	})
	t.Run("other users can remove status.recovery", func(t *testing.T) {
		client, err := dynamic.NewForConfig(pruner)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := client.Resource(sweepReports).Patch(t.Context(), "unstale", types.MergePatchType,
			[]byte(`{"status":{"recovery":{"highWaterMark":5}}}`), metav1.PatchOptions{}, "status"); err != nil {
			t.Fatal(err)
		}
		dryRunRequest{http.MethodPatch, report, `{"status":{"recovery":{"highWaterMark":4}}}`}.waitForResponse(t, c.Config(),
			http.StatusForbidden, "only unstale's agents")
		dryRunRequest{http.MethodPatch, report, `{"status":{"recovery":null,"nodes":{"a":{"status":"Success"}}}}`}.waitForResponse(t,
			c.Config(), http.StatusForbidden, "only unstale's agents")
		c.PatchStatus(t, sweepReports, "", "unstale", `{"status":{"recovery":null}}`)
	})
}
