package sweep

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestOwnerReferencesCauseNoOtherRequests verifies that the owner references of a target's objects do not choose what unstale
// reads, and so can neither fail the target nor make it ask for permissions.
func TestOwnerReferencesCauseNoOtherRequests(t *testing.T) {
	f := newObjectFixture(t, liveNodes(1), "gone")
	owners := map[string]string{
		"secret":       ownerRef("v1", "Secret", "x", staleUID),
		"role":         ownerRef("rbac.authorization.k8s.io/v1", "ClusterRole", "x", staleUID),
		"aggregated":   ownerRef("metrics.k8s.io/v1beta1", "PodMetrics", "x", staleUID),
		"not-readable": ownerRef("authentication.k8s.io/v1", "TokenReview", "x", staleUID),
		"pod":          ownerRef("v1", "Pod", "x", staleUID),
	}
	var kept []string
	for name, owner := range owners {
		f.applyObject(name, ownedBy(owner), "")
		kept = append(kept, name)
	}

	result := f.sweepAcrossGracePeriod()
	f.expectState(result, status.OK)
	expectEqual(t, "message", result.Report.Message, "")
	for finding := range result.Report.Findings() {
		if finding.Key != "gone" {
			expectEqual(t, finding.Key, finding.Reason, verdict.OwnerExists)
		}
	}
	f.expectRemaining(kept...)
	for class := range f.proxy.Counts() {
		if !strings.Contains(class, "nodes") && !strings.Contains(class, "example.com") && class != listClaims {
			t.Errorf("got the request %s, want only requests for Nodes, claims and the target", class)
		}
	}
}

// TestHostileContent verifies that content that the API server accepts from a tenant neither fails a target nor inflates
// its report.
func TestHostileContent(t *testing.T) {
	const size = 200_000
	deep := strings.Repeat("[", 5000) + strings.Repeat("]", 5000)
	huge := strings.Repeat("x", size)
	check := func(f *fixture, wantRemoved int) {
		f.Helper()
		result := f.sweepAcrossGracePeriod()
		f.expectState(result, status.OK)
		expectEqual(f, "removed", result.Report.Removed(), wantRemoved)
		if report := must(json.Marshal(result.Report)); len(report) > size/10 {
			f.Errorf("got a report of %d bytes: %.2000s", len(report), report)
		}
	}

	t.Run("objects", func(t *testing.T) {
		f := newObjectFixture(t, liveNodes(1))
		f.target.Objects.NodeName = status.NodeNameSource{Field: document.FieldPath{"spec", "node"}}
		f.opts.Undo.Save = func(...status.UndoRecord) error { return nil } // reads the manifests
		f.applyObject("deep", "", "spec: {node: gone, x: "+deep+"}")
		f.applyObject("deep-name", "", "spec: {node: "+deep+"}")
		f.applyObject("huge-name", "", "spec: {node: "+huge+"}")
		f.applyObject("huge-owner", ownedBy(ownerRef("v1", huge, huge, staleUID)), "spec: {node: gone}")
		f.applyObject("other-case", "", "spec: {node: gone}\nMetadata: 1")
		check(f, 2)
		f.expectRemaining("deep-name", "huge-name", "huge-owner")
	})

	t.Run("entries", func(t *testing.T) {
		f := newFixture(t, liveNodes(1), noWidget)
		f.setPaths(entryPathByField("status.nodes", "node"))
		f.applyWidget("deep", fmt.Sprintf("{nodes: [{node: gone, x: %s}, {node: %[1]s}, {node: %s}]}", deep, huge))
		f.applyObject("other-case", "", "status: {nodes: [{node: gone}]}\nMetadata: 1")
		check(f, 2)
	})

	t.Run("time in managedFields", func(t *testing.T) {
		configMaps := corev1.SchemeGroupVersion.WithResource("configmaps")
		for _, field := range []document.FieldPath{{"metadata", "name"}, {"data", "node"}} {
			f := newObjectFixture(t, nil)
			f.createNodes(apiserver.Unique("live"))
			f.target.Resource = configMaps
			f.target.Objects.NodeName = status.NodeNameSource{Field: field}
			f.server.Apply(t, f.target.Namespace, "{apiVersion: v1, kind: ConfigMap, metadata: {name: gone}, data: {node: gone}}")
			f.setUndecodableTime(configMaps, "gone")
			check(f, 1)
		}
	})
}

// setUndecodableTime writes a time that the API server returns with a five-digit year, which metav1.Time rejects.
func (f *fixture) setUndecodableTime(resource schema.GroupVersionResource, name string) {
	f.Helper()
	// The API server ignores a write that changes only the time.
	patch := []byte(`[
		{"op": "replace", "path": "/metadata/managedFields/0/manager", "value": "tenant"},
		{"op": "replace", "path": "/metadata/managedFields/0/time", "value": "9999-12-31T23:59:59-23:00"}]`)
	client := f.server.Dynamic().Resource(resource).Namespace(f.target.Namespace)
	obj := must(client.Patch(f.Context(), name, types.JSONPatchType, patch, metav1.PatchOptions{}))
	if text := string(must(obj.MarshalJSON())); !strings.Contains(text, `"10000-`) {
		f.Logf("this API server does not return the time: %s", text)
	}
}
