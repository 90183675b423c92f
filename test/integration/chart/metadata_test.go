//go:build chart

package chart

import (
	"encoding/json"
	"fmt"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
)

// metadataTargets extends testValues with targets for finalizers, labels and annotations.
const metadataTargets = `
  - name: finalizers
    resource: {group: chart.test, version: v1, resource: gizmos}
    paths:
    - {path: metadata.finalizers, pattern: '^rulesfile\.artifact\.chart\.test/finalizer-(.+)$'}
    - {path: metadata.labels, pattern: '^(.+)/ready$'}
    - {path: metadata.annotations, nodeField: ., keys: [holder]}
  - name: named-finalizers
    resource: {group: chart.test, version: v1, resource: gizmos}
    names: [named, mixed]
    paths: [{path: metadata.finalizers, pattern: '^(.+)/done$'}]
  - name: config-maps
    resource: {version: v1, resource: configmaps}
    names: [locks]
    paths: [{path: metadata.annotations, nodeField: ., keys: [holder]}]
  - name: deployment-annotations
    resource: {group: apps, version: v1, resource: deployments}
    paths: [{path: metadata.annotations, nodeField: ., keys: [holder]}]
  - name: deployment-status
    resource: {group: apps, version: v1, resource: deployments}
    paths: [{path: status.conditions, nodeField: type, pattern: "^Ready-On-(.+)$"}]
`

const deploymentManifest = `apiVersion: apps/v1
kind: Deployment
metadata: {name: a, annotations: {holder: n1}}
spec:
  selector: {matchLabels: {app: a}}
  template: {metadata: {labels: {app: a}}, spec: {containers: [{name: a, image: none}]}}
`

// Finalizers for testMetadataPolicies. The target "finalizers" selects those that consist of nodeFinalizerPrefix and a
// node name. No target selects otherFinalizer.
const (
	nodeFinalizerPrefix = "rulesfile.artifact.chart.test/finalizer-"
	nodeA               = nodeFinalizerPrefix + "a"
	nodeB               = nodeFinalizerPrefix + "b"
	nodeC               = nodeFinalizerPrefix + "c"
	nodeD               = nodeFinalizerPrefix + "d"
	otherFinalizer      = "chart.test/other"
)

// finalizersPatch returns a merge patch that replaces an object's finalizers.
func finalizersPatch(t *testing.T, finalizers []string) string {
	t.Helper()
	if finalizers == nil {
		finalizers = []string{} // an empty list, where null would remove the field
	}
	list, err := json.Marshal(finalizers)
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf(`{"metadata":{"finalizers":%s}}`, list)
}

// manyNodeFinalizers returns one finalizer for each of 5,526 nodes, the number in falcosecurity/falco-operator#377.
func manyNodeFinalizers() []string {
	finalizers := make([]string, 5526)
	for i := range finalizers {
		finalizers[i] = fmt.Sprintf("%sip-10-0-%d-%d.eu-central-1.compute.internal", nodeFinalizerPrefix, i/256, i%256)
	}
	return finalizers
}

// createGizmos creates the Gizmos of testMetadataPolicies. All Gizmos have the same labels and annotations. They differ
// in their finalizers and in whether they are terminating. The Gizmo named "large" gets largeFinalizers.
func createGizmos(t *testing.T, c *cluster, namespace string, largeFinalizers []string) {
	t.Helper()
	const manifest = `apiVersion: chart.test/v1
kind: Gizmo
metadata:
  name: %s
  labels: {n1/ready: a, k8s.io/ready: a, app: a}
  annotations: {holder: n1, other: n1}
spec: {a: 1}
`
	resource := schema.GroupVersionResource{Group: "chart.test", Version: "v1", Resource: "gizmos"}
	client := c.Dynamic().Resource(resource).Namespace(namespace)
	// In metadataTargets, the finalizers NODE/done are selected only in "named" and "mixed".
	for _, gizmo := range []struct {
		name        string
		finalizers  []string
		terminating bool
	}{
		{name: "active", finalizers: []string{nodeA, nodeB, nodeC, nodeD, otherFinalizer}},
		{name: "few", finalizers: []string{nodeA, nodeB}},
		{name: "duplicates", finalizers: []string{nodeA, nodeA, nodeB, nodeB}},
		{name: "terminating", finalizers: []string{nodeA, nodeB}, terminating: true},
		{name: "named", finalizers: []string{"a/done", "b/done"}, terminating: true},
		{name: "unnamed", finalizers: []string{"a/done", "b/done"}, terminating: true},
		{name: "shared", finalizers: []string{nodeA, otherFinalizer}, terminating: true},
		{name: "mixed", finalizers: []string{"a/done", nodeB, "k8s.io/done"}, terminating: true},
		{name: "large", finalizers: largeFinalizers, terminating: true},
	} {
		c.Apply(t, namespace, fmt.Sprintf(manifest, gizmo.name))
		patch := []byte(finalizersPatch(t, gizmo.finalizers))
		if _, err := client.Patch(t.Context(), gizmo.name, types.MergePatchType, patch, metav1.PatchOptions{}); err != nil {
			t.Fatal(err)
		}
		if !gizmo.terminating {
			continue
		}
		if err := client.Delete(t.Context(), gizmo.name, metav1.DeleteOptions{}); err != nil {
			t.Fatal(err)
		}
	}
}

// testMetadataPolicies verifies that an agent's token can remove only the finalizers, labels and annotations that
// metadataTargets selects. The token is bound to a pod on the given node.
func testMetadataPolicies(t *testing.T, c *cluster, node string) {
	namespace := c.Namespace(t)
	largeFinalizers := append(manyNodeFinalizers(), otherFinalizer)
	createGizmos(t, c, namespace, largeFinalizers)
	c.Apply(t, namespace, "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: locks, annotations: {holder: n1}}\ndata: {a: b}\n")
	c.Apply(t, namespace, deploymentManifest)
	deployment := "/apis/apps/v1/namespaces/" + namespace + "/deployments/a"
	agent := c.serviceAccountConfig(t, "unstale", node)

	patch := func(gizmo, body string) dryRunRequest {
		return patchRequest("/apis/chart.test/v1/namespaces/"+namespace+"/gizmos/"+gizmo, body)
	}
	// setFinalizers replaces a Gizmo's finalizers, so each case removes the finalizers that it does NOT list. See
	// createGizmos for the initial finalizers of each Gizmo.
	setFinalizers := func(gizmo string, finalizers ...string) dryRunRequest {
		return patch(gizmo, finalizersPatch(t, finalizers))
	}
	patchConfigMap := func(body string) dryRunRequest {
		return patchRequest("/api/v1/namespaces/"+namespace+"/configmaps/locks", body)
	}
	const notSelected = "only entries that a target selects"
	// The denied requests come first. Once they are denied, the policies are in effect for the allowed requests.
	tests := []struct {
		name    string
		want    string // allowed, or a substring of the denial
		request dryRunRequest
	}{
		{
			name:    "remove another writer's finalizer",
			want:    notSelected,
			request: setFinalizers("active", nodeA, nodeB, nodeC, nodeD),
		},
		{
			name:    "remove a matching finalizer of Kubernetes",
			want:    notSelected,
			request: setFinalizers("mixed", "a/done", nodeB),
		},
		{
			name:    "add a finalizer",
			want:    "may only be removed",
			request: setFinalizers("few", nodeA, nodeB, nodeC),
		},
		{
			name:    "replace a finalizer",
			want:    "may only be removed",
			request: setFinalizers("few", nodeA, nodeC),
		},
		{
			name:    "complete a deletion that another writer blocks",
			want:    notSelected,
			request: setFinalizers("shared"),
		},
		{
			name:    "remove the field with another writer's finalizer",
			want:    notSelected,
			request: patch("shared", `{"metadata":{"finalizers":null}}`),
		},
		{
			name:    "complete the deletion of an object outside the target",
			want:    notSelected,
			request: setFinalizers("unnamed"),
		},
		{
			name:    "remove another label",
			want:    notSelected,
			request: patch("few", `{"metadata":{"labels":{"app":null}}}`),
		},
		{
			name:    "remove a matching label of Kubernetes",
			want:    notSelected,
			request: patch("few", `{"metadata":{"labels":{"k8s.io/ready":null}}}`),
		},
		{
			name:    "remove another annotation",
			want:    notSelected,
			request: patch("few", `{"metadata":{"annotations":{"other":null}}}`),
		},
		{
			name:    "change the spec",
			want:    deniedByPolicy,
			request: patch("few", `{"spec":{"a":2}}`),
		},
		{
			name:    "remove a top-level field",
			want:    "other fields in the object",
			request: patchConfigMap(`{"data":null}`),
		},
		{
			name:    "scale a Deployment",
			want:    "other fields in the object",
			request: patchRequest(deployment, `{"spec":{"replicas":0}}`),
		},
		{
			name:    "annotate a Deployment through its status",
			want:    "other fields in metadata",
			request: patchRequest(deployment+"/status", `{"metadata":{"annotations":{"a":"b"}}}`),
		},
		{
			name:    "change a selected annotation",
			want:    "may only be removed",
			request: patchRequest(deployment, `{"metadata":{"annotations":{"holder":"n2"}}}`),
		},
		{
			name:    "remove a selected annotation, which raises the generation",
			want:    allowed,
			request: patchRequest(deployment, `{"metadata":{"annotations":{"holder":null}}}`),
		},
		{
			name:    "reset managedFields",
			want:    allowed,
			request: patchRequest(deployment, `{"metadata":{"managedFields":[{}]}}`),
		},
		{
			name:    "remove several finalizers",
			want:    allowed,
			request: setFinalizers("active", nodeD, otherFinalizer),
		},
		{
			name:    "remove all finalizers of an active object",
			want:    allowed,
			request: setFinalizers("few"),
		},
		{
			name:    "remove a duplicate finalizer",
			want:    allowed,
			request: setFinalizers("duplicates", nodeB, nodeB),
		},
		{
			name:    "keep the last finalizer",
			want:    allowed,
			request: setFinalizers("terminating", nodeB),
		},
		{
			name:    "remove the last finalizers",
			want:    allowed,
			request: setFinalizers("named"),
		},
		{
			name:    "remove from a large list",
			want:    allowed,
			request: patch("large", "["+removeOps("/metadata/finalizers/800", "/metadata/finalizers/400", "/metadata/finalizers/0")+"]"),
		},
		{
			name:    "remove a selected label",
			want:    allowed,
			request: patch("few", `{"metadata":{"labels":{"n1/ready":null}}}`),
		},
		{
			name:    "remove a selected annotation",
			want:    allowed,
			request: patch("few", `{"metadata":{"annotations":{"holder":null}}}`),
		},
		{
			name:    "remove the only annotation",
			want:    allowed,
			request: patchConfigMap(`{"metadata":{"annotations":null}}`),
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			test.request.waitForResponse(t, agent, statusCodeOf(test.want), test.want)
		})
	}

	t.Run("remove another writer's finalizer from a large list", func(t *testing.T) {
		otherFinalizerPath := fmt.Sprintf("/metadata/finalizers/%d", len(largeFinalizers)-1)
		patch("large", "["+removeOps(otherFinalizerPath)+"]").waitUntilForbidden(t, agent, "only entries that a target selects")
	})
}
