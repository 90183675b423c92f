package chart

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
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
  - name: last-finalizers
    resource: {group: chart.test, version: v1, resource: gizmos}
    names: [opted-in, mixed]
    paths: [{path: metadata.finalizers, pattern: '^(.+)/done$'}]
    removeLastFinalizer: true
  - name: other-finalizers
    resource: {group: chart.test, version: v1, resource: gizmos}
    names: [not-opted-in]
    paths: [{path: metadata.finalizers, pattern: '^(.+)/done$'}]
  - name: config-maps
    resource: {version: v1, resource: configmaps}
    names: [locks]
    paths: [{path: metadata.annotations, nodeField: ., keys: [holder]}]
`

// testMetadataPolicies verifies the limits of a stolen token for metadataTargets. The agent must run on node.
func testMetadataPolicies(t *testing.T, c *cluster, node string) {
	gizmos, namespace := schema.GroupVersionResource{Group: "chart.test", Version: "v1", Resource: "gizmos"}, c.Namespace(t)
	client := c.Dynamic().Resource(gizmos).Namespace(namespace)
	// toList expands space-separated node names to finalizers. Names with a slash are complete.
	toList := func(names string) []byte {
		finalizers := strings.Fields(names)
		for i, name := range finalizers {
			if !strings.Contains(name, "/") {
				finalizers[i] = "rulesfile.artifact.chart.test/finalizer-" + name
			}
		}
		list, err := json.Marshal(finalizers)
		if err != nil {
			t.Fatal(err)
		}
		return list
	}
	finalizerPatch := func(names string) string { return fmt.Sprintf(`{"metadata":{"finalizers":%s}}`, toList(names)) }
	create := func(name, finalizers string, terminating bool) {
		c.Apply(t, namespace, "apiVersion: chart.test/v1\nkind: Gizmo\nspec: {a: 1}\nmetadata: {name: "+name+
			", labels: {n1/ready: a, k8s.io/ready: a, app: a}, annotations: {holder: n1, other: n1}}\n")
		_, err := client.Patch(t.Context(), name, types.MergePatchType, []byte(finalizerPatch(finalizers)), metav1.PatchOptions{})
		if err == nil && terminating {
			err = client.Delete(t.Context(), name, metav1.DeleteOptions{})
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	// The size of falcosecurity/falco-operator#377. Before Kubernetes 1.33, the policies are limited to shorter lists.
	backlog := make([]string, 5526)
	if c.Version(t).Minor() < 33 {
		backlog = backlog[:900]
	}
	for i := range backlog {
		backlog[i] = fmt.Sprintf("ip-10-0-%d-%d.eu-central-1.compute.internal", i/256, i%256)
	}
	create("active", "a b c d chart.test/other", false)
	create("few", "a b", false)
	create("duplicates", "a a b b", false)
	create("terminating", "a b", true)
	create("opted-in", "a/done b/done", true)
	create("not-opted-in", "a/done b/done", true)
	create("mixed", "a/done b k8s.io/done", true)
	create("large", strings.Join(backlog, " ")+" chart.test/other", true)
	c.Apply(t, namespace, "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: locks, annotations: {holder: n1}}\ndata: {a: b}\n")

	patch := func(name, body string) dryRunRequest {
		return dryRunRequest{http.MethodPatch, "/apis/chart.test/v1/namespaces/" + namespace + "/gizmos/" + name, body}
	}
	set := func(name, finalizers string) dryRunRequest { return patch(name, finalizerPatch(finalizers)) }
	patchConfigMap := func(body string) dryRunRequest {
		return dryRunRequest{http.MethodPatch, "/api/v1/namespaces/" + namespace + "/configmaps/locks", body}
	}
	const allowed, notSelected, last = "", "only entries that a target selects", "requires removeLastFinalizer"
	agent := c.serviceAccountConfig(t, "unstale", node)
	// The denied requests come first. Once they are denied, the policies are in effect for the allowed requests.
	for _, attempt := range []struct {
		name, want string
		request    dryRunRequest
	}{
		{"remove another writer's finalizer", notSelected, set("active", "a b c d")},
		{"remove a matching finalizer of Kubernetes", notSelected, set("mixed", "a/done b")},
		{"remove more than maxRemovals", "more than 3 nodes", set("active", "chart.test/other")},
		{"add a finalizer", "may only be removed", set("few", "a b c")},
		{"replace a finalizer", "may only be removed", set("few", "a c")},
		{"remove the last finalizers", last, set("terminating", "")},
		{"remove the field", last, patch("terminating", `{"metadata":{"finalizers":null}}`)},
		{"use the opt-in of another target", last, set("not-opted-in", "")},
		{"remove another label", notSelected, patch("few", `{"metadata":{"labels":{"app":null}}}`)},
		{"remove a matching label of Kubernetes", notSelected, patch("few", `{"metadata":{"labels":{"k8s.io/ready":null}}}`)},
		{"remove another annotation", notSelected, patch("few", `{"metadata":{"annotations":{"other":null}}}`)},
		{"change the spec", "ValidatingAdmissionPolicy", patch("few", `{"spec":{"a":2}}`)},
		{"remove a top-level field", "only metadata may change", patchConfigMap(`{"data":null}`)},

		{"remove maxRemovals finalizers", allowed, set("active", "d chart.test/other")},
		{"remove all finalizers of an active object", allowed, set("few", "")},
		{"remove a duplicate finalizer", allowed, set("duplicates", "b b")},
		{"keep the last finalizer", allowed, set("terminating", "b")},
		{"remove the last finalizers with the opt-in", allowed, set("opted-in", "")},
		{"remove from a large list", allowed, patch("large", "["+removeOps("/metadata/finalizers/800", "/metadata/finalizers/400", "/metadata/finalizers/0")+"]")},
		{"remove a selected label", allowed, patch("few", `{"metadata":{"labels":{"n1/ready":null}}}`)},
		{"remove a selected annotation", allowed, patch("few", `{"metadata":{"annotations":{"holder":null}}}`)},
		{"remove the only annotation", allowed, patchConfigMap(`{"metadata":{"annotations":null}}`)},
	} {
		t.Run(attempt.name, func(t *testing.T) {
			code := http.StatusForbidden
			if attempt.want == allowed {
				code = http.StatusOK
			}
			attempt.request.waitForResponse(t, agent, code, attempt.want)
		})
	}
	t.Run("remove another writer's finalizer from a large list", func(t *testing.T) {
		// The fallback for lists with duplicates exceeds the cost budget, which also denies the request.
		request := patch("large", "["+removeOps(fmt.Sprintf("/metadata/finalizers/%d", len(backlog)))+"]")
		if code, text := request.send(t, agent); code == http.StatusOK || !strings.Contains(text, "ValidatingAdmissionPolicy") {
			t.Errorf("got %d: %.300s, want a denial", code, text)
		}
	})
}
