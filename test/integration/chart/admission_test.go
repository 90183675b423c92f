//go:build chart

package chart

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/status/document"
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

// jsonPatchRequest returns a request with a JSON Patch of the given comma-separated operations.
func jsonPatchRequest(path, ops string) dryRunRequest { return patchRequest(path, "["+ops+"]") }

const (
	reportPath       = "/apis/unstale.dev/v1alpha1/sweepreports/unstale"
	reportStatusPath = reportPath + "/status"
	nodesPath        = "/api/v1/nodes/"
	topologiesPath   = "/apis/topology.node.k8s.io/v1alpha2/noderesourcetopologies"

	// addOutOfServiceTaint is the JSON Patch operation that adds a pruner's taint to a Node.
	addOutOfServiceTaint = `{"op":"add","path":"/spec/taints/-","value":{"key":"node.kubernetes.io/out-of-service","value":"unstale","effect":"NoExecute"}}`
)

// topologyManifest is a NodeResourceTopology. It takes the name of the node.
const topologyManifest = `apiVersion: topology.node.k8s.io/v1alpha2
kind: NodeResourceTopology
metadata: {name: %s}
topologyPolicies: [none]
zones: []
`

// Expected results of a request. A denial is identified by a substring of the error message.
const (
	allowed        = ""
	deniedByPolicy = "ValidatingAdmissionPolicy"
	deniedByRBAC   = "is forbidden: User"
)

// statusCodeOf returns the HTTP status code that goes with an expected result.
func statusCodeOf(result string) int {
	if result == allowed {
		return http.StatusOK
	}
	return http.StatusForbidden
}

// attempt is a request with a stolen token.
type attempt struct {
	name          string
	agent, pruner string // expected result for each role
	request       dryRunRequest
}

// testNodes holds the node names of TestStolenToken.
type testNodes struct {
	self    string // the node of the pod whose token is stolen
	live    string // has the Ready status Unknown, but is not opted in to node recovery
	deleted string // has no Node
	// These are opted in to node recovery. Only healthy is Ready.
	unknown, healthy, controlPlane, microK8s string
	// keptAndTainted is like unknown, but has the keep annotation and the taint of a pruner.
	keptAndTainted string
}

// createTestNodes chooses unique names, and creates all Nodes except the deleted one.
func createTestNodes(t *testing.T, c *cluster) testNodes {
	t.Helper()
	nodes := testNodes{
		self:           apiserver.Unique("self"),
		live:           apiserver.Unique("live"),
		deleted:        apiserver.Unique("deleted"),
		unknown:        apiserver.Unique("unknown"),
		healthy:        apiserver.Unique("healthy"),
		controlPlane:   apiserver.Unique("control"),
		microK8s:       apiserver.Unique("microk8s"),
		keptAndTainted: apiserver.Unique("tainted"),
	}
	optIn := map[string]string{"unstale.dev/removable": "true"}
	c.CreateNodes(t, nodes.self, nodes.live)
	c.CreateNode(t, nodes.unknown, optIn)
	c.CreateNode(t, nodes.healthy, optIn)
	c.CreateNode(t, nodes.controlPlane, map[string]string{"unstale.dev/removable": "true", "node-role.kubernetes.io/control-plane": ""})
	c.CreateNode(t, nodes.microK8s, map[string]string{"unstale.dev/removable": "true", "node.kubernetes.io/microk8s-controlplane": "microk8s-controlplane"})
	const keptNode = `{apiVersion: v1, kind: Node, metadata: {name: %s, annotations: {unstale.dev/keep: "true"}},
  spec: {taints: [{key: node.kubernetes.io/out-of-service, value: unstale, effect: NoExecute}]}}`
	c.CreateNode(t, nodes.keptAndTainted, optIn)
	c.Apply(t, "", fmt.Sprintf(keptNode, nodes.keptAndTainted))

	// nodes.live and nodes.controlPlane get the same failed status as nodes.unknown, so that only their labels protect
	// them from a pruner. For cleanup, nodes.live still counts as live, because its Node exists.
	ready := map[string]any{"conditions": []any{map[string]any{"type": "Ready", "status": "True"}}}
	notReady := map[string]any{"conditions": []any{map[string]any{"type": "Ready", "status": "Unknown"}}}
	c.SetStatus(t, apiserver.Nodes, "", nodes.healthy, ready)
	for _, name := range []string{nodes.controlPlane, nodes.microK8s, nodes.live, nodes.unknown, nodes.keptAndTainted} {
		c.SetStatus(t, apiserver.Nodes, "", name, notReady)
	}
	return nodes
}

// TestStolenToken verifies that RBAC and the admission policies limit an agent's or pruner's token as SECURITY.md
// states.
func TestStolenToken(t *testing.T) {
	c := installChart(t, apiserver.Shared(t), testValues(basePresets, metadataTargets))
	nodes := createTestNodes(t, c)
	namespace := c.Namespace(t)
	attempts := slices.Concat(
		prepareEntryAttempts(t, c, namespace, nodes),
		prepareObjectAttempts(t, c, namespace, nodes),
		nodeAttempts(t, c, nodes),
		keepAttempts(t, c, namespace),
		otherAttempts(nodes),
	)

	agent := c.serviceAccountConfig(t, "unstale", nodes.self)
	pruner := c.serviceAccountConfig(t, "unstale-pruner", nodes.self)
	unboundAgent := c.serviceAccountConfig(t, "unstale", "")
	unboundPruner := c.serviceAccountConfig(t, "unstale-pruner", "")
	for _, a := range deniedFirst(attempts) {
		t.Run(a.name, func(t *testing.T) {
			a.request.waitForResponse(t, agent, statusCodeOf(a.agent), a.agent)
			a.request.waitForResponse(t, pruner, statusCodeOf(a.pruner), a.pruner)
			// A token that is not bound to a pod cannot write anything.
			a.request.waitUntilForbidden(t, unboundAgent, a.agent)
			a.request.waitUntilForbidden(t, unboundPruner, a.pruner)
		})
	}

	t.Run("metadata", func(t *testing.T) { testMetadataPolicies(t, c, nodes.self) })
	t.Run("nulls", func(t *testing.T) { testNulls(t, c, agent) })
	t.Run("other users cannot write the SweepReport", func(t *testing.T) { testReportIsProtected(t, c, agent) })
	t.Run("other users can remove status.recovery", func(t *testing.T) { testRecoveryCanBeReset(t, c, pruner) })
}

// deniedFirst reorders the attempts, so that those denied to both agents and pruners come first. Policies take effect
// asynchronously. An allowed request proves nothing until a denial has shown that the policies are in effect.
func deniedFirst(attempts []attempt) []attempt {
	var denied, rest []attempt
	for _, a := range attempts {
		if a.agent != allowed && a.pruner != allowed {
			denied = append(denied, a)
		} else {
			rest = append(rest, a)
		}
	}
	return append(denied, rest...)
}

// widgetManifests takes the names of the caller's own node, a live node and a deleted node.
const widgetManifests = `
apiVersion: chart.test/v1
kind: Widget
metadata: {name: w}
status:
  phase: Good
  nodes: {%[1]s: {a: 1}, %[2]s: {a: 1}, %[3]s: {a: 1}}
  failed: [{name: %[1]s}, {name: %[2]s, why: x}, {name: %[3]s}, {why: nameless}]
  names: [%[1]s, %[2]s, %[3]s]
---
apiVersion: chart.test/v1
kind: Widget
metadata: {name: twice}
status: {failed: [{name: %[3]s, pod: a}, {name: %[3]s, pod: b}, {name: %[2]s}]}
`

// prepareEntryAttempts creates Widgets, and returns the attempts to modify their entries.
func prepareEntryAttempts(t *testing.T, c *cluster, namespace string, nodes testNodes) []attempt {
	t.Helper()
	self, live, deleted := nodes.self, nodes.live, nodes.deleted
	c.Apply(t, namespace, fmt.Sprintf(widgetManifests, self, live, deleted))

	// The Widgets are defined in widgetManifests. In the lists of Widget "w", index 0 is the caller's own node, 1 is
	// the live node, and 2 is the deleted node.
	widgets := "/apis/chart.test/v1/namespaces/" + namespace + "/widgets/"
	patchWidget := func(name, ops string) dryRunRequest { return jsonPatchRequest(widgets+name+"/status", ops) }
	return []attempt{
		{
			name:    "remove a deleted node from a map",
			agent:   allowed,
			pruner:  allowed,
			request: patchWidget("w", removeOps("/status/nodes/"+deleted)),
		},
		{
			name:    "remove a deleted node from a list",
			agent:   allowed,
			pruner:  allowed,
			request: patchWidget("w", removeOps("/status/failed/2")),
		},
		{
			name:    "remove a deleted node from a list of names",
			agent:   allowed,
			pruner:  allowed,
			request: patchWidget("w", removeOps("/status/names/2")),
		},
		{
			name:    "remove a deleted node that is listed twice",
			agent:   allowed,
			pruner:  allowed,
			request: patchWidget("twice", removeOps("/status/failed/1", "/status/failed/0")),
		},
		{
			name:    "remove the whole map, including live nodes",
			agent:   allowed,
			pruner:  allowed,
			request: patchWidget("w", removeOps("/status/nodes")),
		},
		{
			name:    "add an entry to a map",
			agent:   deniedByPolicy,
			pruner:  deniedByPolicy,
			request: patchWidget("w", `{"op":"add","path":"/status/nodes/new","value":{}}`),
		},
		{
			name:    "add an entry to a list",
			agent:   deniedByPolicy,
			pruner:  deniedByPolicy,
			request: patchWidget("w", `{"op":"add","path":"/status/failed/-","value":{"name":"new"}}`),
		},
		{
			name:    "duplicate a list entry",
			agent:   deniedByPolicy,
			pruner:  deniedByPolicy,
			request: patchWidget("w", `{"op":"add","path":"/status/failed/-","value":{"name":"`+self+`"}}`),
		},
		{
			name:    "change a value in a map",
			agent:   deniedByPolicy,
			pruner:  deniedByPolicy,
			request: patchWidget("w", `{"op":"replace","path":"/status/nodes/`+deleted+`/a","value":2}`),
		},
		{
			name:    "change a value in a list",
			agent:   deniedByPolicy,
			pruner:  deniedByPolicy,
			request: patchWidget("w", `{"op":"replace","path":"/status/failed/1/why","value":"y"}`),
		},
		{
			name:    "change another status field",
			agent:   deniedByPolicy,
			pruner:  deniedByPolicy,
			request: patchWidget("w", `{"op":"replace","path":"/status/phase","value":"Bad"}`),
		},
		{
			name:    "add another status field",
			agent:   deniedByPolicy,
			pruner:  deniedByPolicy,
			request: patchWidget("w", `{"op":"add","path":"/status/more","value":1}`),
		},
		{
			name:    "remove another status field",
			agent:   deniedByPolicy,
			pruner:  deniedByPolicy,
			request: patchWidget("w", removeOps("/status/phase")),
		},
		{
			name:    "change the spec",
			agent:   deniedByRBAC,
			pruner:  deniedByRBAC,
			request: jsonPatchRequest(widgets+"w", `{"op":"add","path":"/spec","value":{"a":1}}`),
		},
	}
}

// testNulls verifies that entries can be removed beside a path or a parent that is null, and that a null permits nothing else.
func testNulls(t *testing.T, c *cluster, agent *rest.Config) {
	namespace := c.Namespace(t)
	for name, fields := range map[string]string{
		"null-path":   "names: null",
		"null-parent": "sync: null",
		"filled":      "names: [a], sync: {nodes: {a: 1}}",
		"unset":       "",
	} {
		c.Apply(t, namespace, fmt.Sprintf("{apiVersion: chart.test/v1, kind: Widget, metadata: {name: %s}, status: {nodes: {a: 1}, %s}}", name, fields))
	}
	patch := func(widget, ops string) dryRunRequest {
		return jsonPatchRequest("/apis/chart.test/v1/namespaces/"+namespace+"/widgets/"+widget+"/status", ops)
	}
	set := func(widget, path, value string) dryRunRequest {
		return patch(widget, fmt.Sprintf(`{"op":"add","path":%q,"value":%s}`, path, value))
	}

	patch("null-path", removeOps("/status/nodes/a")).waitUntilAllowed(t, agent)
	patch("null-parent", removeOps("/status/nodes/a")).waitUntilAllowed(t, agent)
	for name, request := range map[string]dryRunRequest{
		"fill a null path with a list":         set("null-path", "/status/names", `["a"]`),
		"fill a null path with a map":          set("null-path", "/status/names", `{"a":1}`),
		"remove a null path":                   patch("null-path", removeOps("/status/names")),
		"change an entry beside a null path":   set("null-path", "/status/nodes/a", "2"),
		"add a field beside a null path":       set("null-path", "/status/other", "1"),
		"fill a null parent with entries":      set("null-parent", "/status/sync", `{"nodes":{"a":1}}`),
		"fill a null parent with a field":      set("null-parent", "/status/sync", `{"other":1}`),
		"remove a null parent":                 patch("null-parent", removeOps("/status/sync")),
		"change an entry beside a null parent": set("null-parent", "/status/nodes/a", "2"),
		"add a field beside a null parent":     set("null-parent", "/status/other", "1"),
		"replace a path with null":             set("filled", "/status/names", "null"),
		"replace a parent with null":           set("filled", "/status/sync", "null"),
		"add a null path":                      set("unset", "/status/names", "null"),
		"add a null parent":                    set("unset", "/status/sync", "null"),
	} {
		// The status code is 403 if a validation is false, and 422 if it cannot be evaluated on a null.
		if code, text := request.send(t, agent); code == http.StatusOK || !strings.Contains(text, deniedByPolicy) {
			t.Errorf("%s: got %d, want a denial by a policy: %s", name, code, text)
		}
	}
}

// prepareObjectAttempts creates per-node objects for a live and a deleted node, and returns the attempts to delete them.
func prepareObjectAttempts(t *testing.T, c *cluster, namespace string, nodes testNodes) []attempt {
	t.Helper()
	const featureManifest = `apiVersion: nfd.k8s-sigs.io/v1alpha1
kind: NodeFeature
metadata: {name: %s, labels: {nfd.node.kubernetes.io/node-name: %s}}
spec: {}
`
	const leaseManifest = "apiVersion: coordination.k8s.io/v1\nkind: Lease\nmetadata: {name: %s, namespace: kube-node-lease}\n"
	live, deleted := nodes.live, nodes.deleted
	liveTopology := c.Apply(t, "", fmt.Sprintf(topologyManifest, live))[0]
	staleTopology := c.Apply(t, "", fmt.Sprintf(topologyManifest, deleted))[0]
	staleFeature := c.Apply(t, namespace, fmt.Sprintf(featureManifest, "b", deleted))[0]
	finalizedTopology := c.Apply(t, "", fmt.Sprintf(topologyManifest, "finalized, finalizers: [chart.test/a]"))[0]
	staleLease := c.Apply(t, "", fmt.Sprintf(leaseManifest, deleted))[0]

	topologies := topologiesPath + "/"
	nodeFeatures := "/apis/nfd.k8s-sigs.io/v1alpha1/namespaces/" + namespace + "/nodefeatures/"
	nodeLeases := "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/"
	return []attempt{
		{
			name:    "delete a deleted node's object",
			agent:   allowed,
			pruner:  allowed,
			request: deleteWithUID(topologies+deleted, staleTopology.GetUID()),
		},
		{
			name:    "delete a deleted node's labeled object",
			agent:   allowed,
			pruner:  allowed,
			request: deleteWithUID(nodeFeatures+"b", staleFeature.GetUID()),
		},
		{
			name:    "delete a deleted node's Lease",
			agent:   allowed,
			pruner:  allowed,
			request: deleteWithUID(nodeLeases+deleted, staleLease.GetUID()),
		},
		{
			name:    "delete a live node's object",
			agent:   allowed,
			pruner:  allowed,
			request: deleteWithUID(topologies+live, liveTopology.GetUID()),
		},
		{
			name:    "delete an object with a finalizer",
			agent:   deniedByPolicy,
			pruner:  deniedByPolicy,
			request: deleteWithUID(topologies+"finalized", finalizedTopology.GetUID()),
		},
		{
			name:    "delete an object without a UID precondition",
			agent:   deniedByPolicy,
			pruner:  deniedByPolicy,
			request: deleteRequest(topologies+deleted, ""),
		},
		{
			name:    "delete a collection",
			agent:   deniedByRBAC,
			pruner:  deniedByRBAC,
			request: deleteRequest(topologiesPath, ""),
		},
	}
}

// deleteNodeRequest returns the deletion of a Node, with the preconditions that the policy requires.
func deleteNodeRequest(t *testing.T, c *cluster, name string) dryRunRequest {
	t.Helper()
	node := c.Get(t, apiserver.Nodes, "", name)
	return deleteRequest(nodesPath+name, deleteOptions(`"uid":%q,"resourceVersion":%q`, node.GetUID(), node.GetResourceVersion()))
}

// keepAttempts returns an attempt for each kind of removal and each spelling of the keep annotation. The policies must deny it
// exactly if the Go code keeps the object.
func keepAttempts(t *testing.T, c *cluster, namespace string) (attempts []attempt) {
	t.Helper()
	for _, value := range []string{"true", "True", "yes", "1", "", "false", "False", "FALSE", "false ", "falſe"} {
		want := allowed
		if document.Keeps(&value) {
			want = deniedByPolicy
		}
		name := apiserver.Unique("keep")
		metadata := fmt.Sprintf("%s, annotations: {unstale.dev/keep: %q}", name, value)
		c.Apply(t, namespace, "apiVersion: chart.test/v1\nkind: Widget\nmetadata: {name: "+metadata+"}\nstatus: {nodes: {gone: {a: 1}}}")
		c.Apply(t, namespace, "apiVersion: chart.test/v1\nkind: Gizmo\nmetadata: {name: "+metadata+", labels: {gone/ready: a}}")
		topology := c.Apply(t, "", fmt.Sprintf(topologyManifest, metadata))[0]
		c.CreateNode(t, name, map[string]string{"unstale.dev/removable": "true"})
		c.Apply(t, "", "apiVersion: v1\nkind: Node\nmetadata: {name: "+metadata+"}\nstatus: {conditions: [{type: Ready, status: Unknown}]}")

		add := func(action, wantOfAgent string, request dryRunRequest) {
			attempts = append(attempts, attempt{name: fmt.Sprintf("%s with keep=%q", action, value), agent: wantOfAgent, pruner: want, request: request})
		}
		resources := "/apis/chart.test/v1/namespaces/" + namespace
		add("remove an entry", want, jsonPatchRequest(resources+"/widgets/"+name+"/status", removeOps("/status/nodes/gone")))
		add("remove a label", want, jsonPatchRequest(resources+"/gizmos/"+name, removeOps("/metadata/labels/gone~1ready")))
		add("delete an object", want, deleteWithUID(topologiesPath+"/"+name, topology.GetUID()))
		add("taint a Node", deniedByRBAC, jsonPatchRequest(nodesPath+name, addOutOfServiceTaint))
		add("delete a Node", deniedByRBAC, deleteNodeRequest(t, c, name))
	}
	return attempts
}

// nodeAttempts returns the attempts to modify and delete Nodes. Only a pruner may taint or delete a Node. The Node must
// have failed, must be opted in, and for a deletion must not be part of the control plane.
func nodeAttempts(t *testing.T, c *cluster, nodes testNodes) []attempt {
	t.Helper()
	// nodes.live has failed just like nodes.unknown, but is not opted in.
	return []attempt{
		{
			name:    "taint an opted-in Unknown Node",
			agent:   deniedByRBAC,
			pruner:  allowed,
			request: jsonPatchRequest(nodesPath+nodes.unknown, addOutOfServiceTaint),
		},
		{
			name:    "delete an opted-in Unknown Node",
			agent:   deniedByRBAC,
			pruner:  allowed,
			request: deleteNodeRequest(t, c, nodes.unknown),
		},
		{
			name:    "delete a Node without preconditions",
			agent:   deniedByRBAC,
			pruner:  deniedByPolicy,
			request: deleteRequest(nodesPath+nodes.unknown, ""),
		},
		{
			name:    "taint a healthy Node",
			agent:   deniedByRBAC,
			pruner:  deniedByPolicy,
			request: jsonPatchRequest(nodesPath+nodes.healthy, addOutOfServiceTaint),
		},
		{
			name:    "taint a Node that is not opted in",
			agent:   deniedByRBAC,
			pruner:  deniedByPolicy,
			request: jsonPatchRequest(nodesPath+nodes.live, addOutOfServiceTaint),
		},
		{
			name:    "untaint a Node with the keep annotation",
			agent:   deniedByRBAC,
			pruner:  allowed,
			request: jsonPatchRequest(nodesPath+nodes.keptAndTainted, removeOps("/spec/taints/0")),
		},
		{
			name:    "taint a control plane Node",
			agent:   deniedByRBAC,
			pruner:  allowed,
			request: jsonPatchRequest(nodesPath+nodes.controlPlane, addOutOfServiceTaint),
		},
		{
			name:    "add another taint",
			agent:   deniedByRBAC,
			pruner:  deniedByPolicy,
			request: jsonPatchRequest(nodesPath+nodes.unknown, `{"op":"add","path":"/spec/taints/-","value":{"key":"a","effect":"NoExecute"}}`),
		},
		{
			name:    "delete a healthy Node",
			agent:   deniedByRBAC,
			pruner:  deniedByPolicy,
			request: deleteNodeRequest(t, c, nodes.healthy),
		},
		{
			name:    "delete a Node that is not opted in",
			agent:   deniedByRBAC,
			pruner:  deniedByPolicy,
			request: deleteNodeRequest(t, c, nodes.live),
		},
		{
			name:    "delete a control plane Node",
			agent:   deniedByRBAC,
			pruner:  deniedByPolicy,
			request: deleteNodeRequest(t, c, nodes.controlPlane),
		},
		{
			name:    "delete a server of MicroK8s",
			agent:   deniedByRBAC,
			pruner:  deniedByPolicy,
			request: deleteNodeRequest(t, c, nodes.microK8s),
		},
		{
			name:    "cordon a Node",
			agent:   deniedByRBAC,
			pruner:  deniedByPolicy,
			request: jsonPatchRequest(nodesPath+nodes.unknown, `{"op":"add","path":"/spec/unschedulable","value":true}`),
		},
		{
			name:    "label a Node",
			agent:   deniedByRBAC,
			pruner:  deniedByPolicy,
			request: jsonPatchRequest(nodesPath+nodes.live, `{"op":"add","path":"/metadata/labels","value":{"unstale.dev/removable":"true"}}`),
		},
	}
}

// otherAttempts returns the attempts on the SweepReport, and on resources that unstale does not use.
func otherAttempts(nodes testNodes) []attempt {
	return []attempt{
		{
			name:    "list Secrets",
			agent:   deniedByRBAC,
			pruner:  deniedByRBAC,
			request: getRequest("/api/v1/namespaces/unstale/secrets"),
		},
		{
			name:    "read the gossip key",
			agent:   deniedByRBAC,
			pruner:  deniedByRBAC,
			request: getRequest("/api/v1/namespaces/unstale/secrets/unstale-gossip"),
		},
		{
			name:    "create a ConfigMap",
			agent:   deniedByRBAC,
			pruner:  deniedByRBAC,
			request: dryRunRequest{method: http.MethodPost, path: "/api/v1/namespaces/unstale/configmaps", body: `{"metadata":{"name":"a"}}`},
		},
		{
			name:    "read a pod",
			agent:   deniedByRBAC,
			pruner:  deniedByRBAC,
			request: getRequest("/api/v1/namespaces/unstale/pods/a"),
		},
		{
			name:    "delete a pod",
			agent:   deniedByRBAC,
			pruner:  deniedByRBAC,
			request: deleteRequest("/api/v1/namespaces/unstale/pods/a", ""),
		},
		{
			name:    "delete the SweepReport",
			agent:   deniedByRBAC,
			pruner:  deniedByRBAC,
			request: deleteRequest(reportPath, ""),
		},
		{
			// The agent that owns the SweepReport writes the entries of all agents, and any agent can become the owner.
			name:    "write another node's SweepReport entry",
			agent:   allowed,
			pruner:  allowed,
			request: patchRequest(reportStatusPath, `{"status":{"nodes":{"`+nodes.live+`":{"status":"Success"}}}}`),
		},
		{
			name:    "write status.recovery",
			agent:   deniedByPolicy,
			pruner:  allowed,
			request: patchRequest(reportStatusPath, `{"status":{"recovery":{"highWaterMark":12345}}}`),
		},
	}
}

// onlyAgents is part of the message with which the policy denies a write to the SweepReport by another user.
const onlyAgents = "only unstale's agents"

// patchReportStatus applies a merge patch to the status of the SweepReport. Unlike a dryRunRequest, it takes effect.
func patchReportStatus(t *testing.T, client dynamic.Interface, patch string) {
	t.Helper()
	reports := client.Resource(sweepReports)
	if _, err := reports.Patch(t.Context(), "unstale", types.MergePatchType, []byte(patch), metav1.PatchOptions{}, "status"); err != nil {
		t.Fatal(err)
	}
}

// testReportIsProtected verifies that only agents can write their status fields of the SweepReport. Not even a cluster
// admin may add, remove or change these fields.
func testReportIsProtected(t *testing.T, c *cluster, agent *rest.Config) {
	agentClient, err := dynamic.NewForConfig(agent)
	if err != nil {
		t.Fatal(err)
	}
	expectDeniedToAdmin := func(patch string) {
		t.Helper()
		patchRequest(reportStatusPath, patch).waitUntilForbidden(t, c.Config(), onlyAgents)
	}

	values := map[string]string{
		"conditions":        `[{"type":"Ready","status":"True","reason":"OK","message":"","lastTransitionTime":"2026-07-01T12:00:00Z"}]`,
		"lastHeartbeatTime": `"2026-07-01T12:00:00Z"`,
		"reporter":          `"a"`,
		"mode":              `"Enforce"`,
		"kernelTables":      `{"conntrack":"Enforce"}`,
		"paused":            "true",
		"stale":             "7",
		"removed":           "7",
		"nodes":             `{"b":{"applied":true}}`,
		"targets":           `[{"name":"a"}]`,
		"deletedNodes":      `[{"name":"a","held":true}]`,
	}
	for field, value := range values {
		set := fmt.Sprintf(`{"status":{%q:%s}}`, field, value)
		unset := fmt.Sprintf(`{"status":{%q:null}}`, field)
		patchReportStatus(t, agentClient, unset)
		expectDeniedToAdmin(set)
		patchReportStatus(t, agentClient, set)
		expectDeniedToAdmin(unset)
	}

	// All fields are now set. Changing an element of a list is denied too.
	expectDeniedToAdmin(`{"status":{"deletedNodes":[{"name":"b"}]}}`)
	expectDeniedToAdmin(`{"status":{"targets":[{"name":"a","state":"OK"}]}}`)
}

// testRecoveryCanBeReset verifies that a cluster admin can remove status.recovery from the SweepReport, but can neither
// edit it nor change another field in the same request.
func testRecoveryCanBeReset(t *testing.T, c *cluster, pruner *rest.Config) {
	prunerClient, err := dynamic.NewForConfig(pruner)
	if err != nil {
		t.Fatal(err)
	}
	// Only a pruner may write status.recovery. The values of highWaterMark are arbitrary.
	patchReportStatus(t, prunerClient, `{"status":{"recovery":{"highWaterMark":5}}}`)

	edit := patchRequest(reportStatusPath, `{"status":{"recovery":{"highWaterMark":4}}}`)
	edit.waitUntilForbidden(t, c.Config(), onlyAgents)
	removeAndEdit := patchRequest(reportStatusPath, `{"status":{"recovery":null,"nodes":{"a":{"status":"Success"}}}}`)
	removeAndEdit.waitUntilForbidden(t, c.Config(), onlyAgents)

	// Removing the field, and nothing else, is allowed.
	c.PatchStatus(t, sweepReports, "", "unstale", `{"status":{"recovery":null}}`)
}
