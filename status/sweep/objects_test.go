package sweep

import (
	"cmp"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework/apiserver"
)

var byLabel = status.NodeNameSource{Label: "node"}

// newObjectFixture returns a fixture whose target consists of Widgets that are named after their nodes. It creates the
// given Nodes, and a Widget for each name in objects.
func newObjectFixture(t *testing.T, nodes []string, objects ...string) *fixture {
	t.Helper()
	f := newFixture(t, nodes, noWidget)
	f.target.Paths = nil
	f.target.Objects = &status.Objects{
		NodeName: status.NodeNameSource{Name: true},
	}
	f.createObjects(objects...)
	return f
}

// createObjects creates a Widget for each node, with the node name both as its name and in the label "node".
func (f *fixture) createObjects(nodes ...string) {
	for _, node := range nodes {
		f.applyObject(node, "labels: {node: "+node+"}", "")
	}
}

// ownerRef returns an owner reference in YAML flow style.
func ownerRef(apiVersion, kind, name string, uid types.UID) string {
	return fmt.Sprintf("{apiVersion: %q, kind: %s, name: %q, uid: %q}", apiVersion, kind, name, uid)
}

// ownedBy returns the metadata field ownerReferences in YAML flow style.
func ownedBy(refs ...string) string { return "ownerReferences: [" + strings.Join(refs, ", ") + "]" }

// staleUID is the UID in most owner references. No owner is read, so none needs to exist.
const staleUID = "u"

// TestNodeNameSources verifies, for each field that can hold an object's node name, that the objects of a deleted node are
// removed, and that objects of a live node or without a node name are kept.
func TestNodeNameSources(t *testing.T) {
	// Each case is a template of an object, in which NODE stands for the node name.
	for field, tc := range map[string]struct{ metadata, spec string }{
		"metadata.labels.node":          {metadata: "labels: {node: NODE}"},
		"metadata.annotations.node":     {metadata: "annotations: {node: NODE}"},
		"metadata.ownerReferences.Node": {metadata: ownedBy(ownerRef("v1", "Node", "NODE", staleUID))},
		"spec.nodeName":                 {spec: "spec: {nodeName: NODE}"},
	} {
		t.Run(field, func(t *testing.T) {
			f := newObjectFixture(t, liveNodes(1))
			f.target.Objects.NodeName = status.NodeNameSource{Field: strings.Split(field, ".")}
			for name, node := range map[string]string{"live": "live-0", "stale-a": "gone", "stale-b": "gone"} {
				metadata := strings.ReplaceAll(tc.metadata, "NODE", node)
				spec := strings.ReplaceAll(tc.spec, "NODE", node)
				f.applyObject(name, metadata, spec)
			}
			// This object has another label, an owner of another kind, and a nodeName that is not a string.
			podOwner := ownedBy(ownerRef("v1", "Pod", "gone", staleUID))
			f.applyObject("lookalike", "labels: {other: gone}, "+podOwner, "spec: {nodeName: {a: b}}")
			f.applyObject("empty", "", "")

			removed, _ := f.sweepUntilIdle()
			expectEqual(t, "removed", removed, 2)
			f.expectRemaining("live", "lookalike", "empty")
		})
	}
}

func TestMatchAnnotations(t *testing.T) {
	f := newObjectFixture(t, liveNodes(1))
	f.target.Objects.MatchAnnotations = map[string]string{"role": "a+b"}
	f.applyObject("live-0", "annotations: {role: a+b}", "")
	f.applyObject("stale", "annotations: {role: a+b, other: x}", "")
	f.applyObject("other-value", "annotations: {role: a}", "")
	f.applyObject("unannotated", "", "")

	f.sweepUntilIdle()
	f.expectRemaining("live-0", "other-value", "unannotated")
}

// TestObjectProtection verifies which finalizers, annotations and owners keep an object whose Node does not exist, and the
// reason that is reported for each.
func TestObjectProtection(t *testing.T) {
	f := newObjectFixture(t, liveNodes(1))
	f.target.Objects.KeepIfAnnotated = "keep"
	f.applyObject("live-0", "", "")

	cases := newProtectionCases()
	wantRemaining := []string{"live-0"}
	for name, tc := range cases {
		f.applyObject(name, tc.metadata, "")
		if tc.want != verdict.NodeNotFound {
			wantRemaining = append(wantRemaining, name)
		}
	}
	// The object of the case "terminating" has a finalizer, so this only sets its deletionTimestamp.
	if err := f.resource().Delete(t.Context(), "terminating", metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}

	result := f.sweepAcrossGracePeriod()
	f.expectState(result, status.OK)
	expectEqual(t, "findings", len(result.Report.Resources), len(cases))
	for finding := range result.Report.Findings() {
		expectEqual(t, finding.Key, finding.Reason, cases[finding.Key].want)
	}
	f.expectRemaining(wantRemaining...)
}

// protectionCase is an object whose Node does not exist.
type protectionCase struct {
	metadata string
	want     verdict.Reason // NodeNotFound if the object must be removed
}

// newProtectionCases returns the cases of TestObjectProtection by object name.
func newProtectionCases() map[string]protectionCase {
	var (
		pod       = ownerRef("v1", "Pod", "owner", "pod") // the UIDs of one object's owners must differ
		otherNode = ownerRef("v1", "Node", "live-0", "node")
		daemonSet = ownerRef("apps/v1", "DaemonSet", "d", staleUID)
	)
	return map[string]protectionCase{
		// Finalizers and annotations.
		"finalizer":        {metadata: "finalizers: [example.com/f]", want: verdict.HasFinalizers},
		"terminating":      {metadata: "finalizers: [example.com/f]", want: verdict.DeletionInProgress},
		"keep-if":          {metadata: "annotations: {keep: always}", want: verdict.KeptByAnnotation},
		"keep-if-mismatch": {metadata: "annotations: {other: always}", want: verdict.NodeNotFound},
		"annotated":        {metadata: `annotations: {unstale.dev/keep: "true"}`, want: verdict.KeptByAnnotation},

		// An owner reference keeps the object. The garbage collector drops it if that owner is deleted.
		"pod":            {metadata: ownedBy(pod), want: verdict.OwnerExists},
		"first-owner":    {metadata: ownedBy(pod, daemonSet), want: verdict.OwnerExists},
		"last-owner":     {metadata: ownedBy(daemonSet, pod), want: verdict.OwnerExists},
		"two-nodes":      {metadata: ownedBy(ownerRef("v1", "Node", "two-nodes", staleUID), otherNode), want: verdict.OwnerExists},
		"unknown-kind":   {metadata: ownedBy(ownerRef("v1", "Unknown", "x", staleUID)), want: verdict.OwnerExists},
		"foreign-node":   {metadata: ownedBy(ownerRef("example.com/v1", "Node", "foreign-node", staleUID)), want: verdict.OwnerExists},
		"foreign-daemon": {metadata: ownedBy(ownerRef("example.com/v1", "DaemonSet", "d", staleUID)), want: verdict.OwnerExists},

		// DaemonSets and the object's own Node do not.
		"daemonset": {metadata: ownedBy(daemonSet), want: verdict.NodeNotFound},
		"own-node":  {metadata: ownedBy(ownerRef("v1", "Node", "own-node", staleUID)), want: verdict.NodeNotFound},
	}
}

// TestIgnoreOwnerKinds verifies that an owner does not keep an object if the target ignores its group and kind,
// in any version. Other owners, finalizers and the label selector still apply.
func TestIgnoreOwnerKinds(t *testing.T) {
	f := newObjectFixture(t, liveNodes(1))
	// There are two owners: a Widget, whose kind the target ignores, and a pod.
	const uid = "cluster"
	cluster := ownerRef("example.com/v1", "Widget", "cluster", uid)
	pod := ownerRef("v1", "Pod", "owner", staleUID)

	f.target.LabelSelector = "app=exporter"
	f.target.Objects.IgnoreOwnerKinds = []metav1.GroupKind{
		{Group: "example.com", Kind: "Widget"},
		{Group: "example.com", Kind: "Pod"}, // has the kind of the pod, but another group
		{Group: "", Kind: "Secret"},         // has the group of the pod, but another kind
	}
	for name, metadata := range map[string]string{
		"gone":          ownedBy(cluster),
		"other-version": ownedBy(ownerRef("example.com/v1alpha1", "Widget", "cluster", uid)),
		"live-0":        ownedBy(cluster),
		"second-owner":  ownedBy(cluster, pod),
		"finalizer":     ownedBy(cluster) + ", finalizers: [example.com/f]",
	} {
		f.applyObject(name, "labels: {app: exporter}, "+metadata, "")
	}
	f.applyObject("unselected", "labels: {app: storage}, "+ownedBy(cluster), "")

	f.expectFindings(f.sweepAcrossGracePeriod(),
		wantKeep("finalizer", verdict.HasFinalizers),
		wantRemove("gone", verdict.NodeNotFound),
		wantRemove("other-version", verdict.NodeNotFound),
		wantKeep("second-owner", verdict.OwnerExists),
	)
	f.expectRemaining("finalizer", "live-0", "second-owner", "unselected")
}

// TestReportOnlyTargetIgnoresOwners verifies that a report-only target gives the reason that an operator cannot change.
func TestReportOnlyTargetIgnoresOwners(t *testing.T) {
	f := newObjectFixture(t, liveNodes(1))
	f.target.ReportOnly = true
	f.applyObject("gone", ownedBy(ownerRef("v1", "Secret", "owner", staleUID)), "")
	result := f.sweep()
	f.expectState(result, status.OK)
	f.expectFindings(result, wantKeep("gone", verdict.ReportOnly))
}

// TestWriteBetweenListAndDelete lets another client write immediately before a DELETE reaches the API server. The sweep
// must not count a removal, and must keep a changed object for another grace period.
func TestWriteBetweenListAndDelete(t *testing.T) {
	for name, tc := range map[string]struct {
		write         func(*fixture)
		wantFinding   findingSummary
		wantRemaining []string
	}{
		"modified": {
			write:         func(f *fixture) { f.applyObject("gone", "", "spec: {v: 1}") },
			wantFinding:   wantWait("gone", verdict.Modified),
			wantRemaining: []string{"gone"},
		},
		// See rancher#43686.
		"recreated": {
			write: func(f *fixture) {
				f.deleteObject("gone")
				f.createObjects("gone")
			},
			wantFinding:   wantWait("gone", verdict.Modified),
			wantRemaining: []string{"gone"},
		},
		// The verdict is Keep because this sweep removed nothing. The reason still says why the object was stale.
		"deleted": {
			write:       func(f *fixture) { f.deleteObject("gone") },
			wantFinding: wantKeep("gone", verdict.NodeNotFound),
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newObjectFixture(t, liveNodes(1), "gone")
			concurrentWrite := runBefore(func() { tc.write(f) })
			f.proxy.SetFault(apiserver.On(deleteWidget, concurrentWrite).Times(1))

			result := f.sweepAcrossGracePeriod()
			f.expectState(result, status.OK)
			f.expectFindings(result, tc.wantFinding)
			expectEqual(t, "removed", result.Report.Removed(), 0)

			// The next sweep starts a new grace period, and the one after it comes just before that period ends.
			f.sweepAfter(time.Second)
			f.sweepAfter(gracePeriod - time.Nanosecond)
			f.expectRemaining(tc.wantRemaining...)
		})
	}
}

// TestIncompleteObjectList verifies that a list of objects that fails on a later page causes no deletion, not even of the
// objects on the first page (node-feature-discovery#2408).
func TestIncompleteObjectList(t *testing.T) {
	f := newObjectFixture(t, liveNodes(1), "gone-a", "gone-b", "live-0")
	f.expireGracePeriod()

	truncated := &apiserver.Fault{Truncate: true, TruncateAfter: 100}
	for _, fault := range []*apiserver.Fault{expiredError, serverError, apiserver.HTMLNotFound, truncated} {
		f.proxy.SetFault(paginate(listWidgets, fault))
		result := f.sweep()
		f.expectState(result, status.Unavailable)
		f.expectFindings(result)
	}
	f.expectNoWrites()

	// The failures did not restart the grace periods, so the first complete list removes the objects.
	f.proxy.SetFault(paginate(listWidgets, nil))
	f.sweep()
	f.expectRemaining("live-0")
}

// TestDeleteFails fails the first of two deletions, that of gone-a. It verifies that the failure is reported, that gone-b
// is still deleted unless the API server is throttling, and that later sweeps remove whatever remains.
func TestDeleteFails(t *testing.T) {
	type testCase struct {
		fault         *apiserver.Fault
		wantState     status.State
		wantRemaining []string
	}
	cases := map[string]testCase{
		"429": {
			fault:         apiserver.RetryAfterFault(429, metav1.StatusReasonTooManyRequests, "busy", 1),
			wantState:     status.Unavailable,
			wantRemaining: []string{"gone-a", "gone-b"},
		},
		"500": {
			fault:         serverError,
			wantState:     status.Unavailable,
			wantRemaining: []string{"gone-a"},
		},
		"request dropped": {
			fault:         &apiserver.Fault{Drop: true},
			wantState:     status.Unavailable,
			wantRemaining: []string{"gone-a"},
		},
		// The API server deletes gone-a in these two cases, which the store finds out by reading it again.
		"response lost":      {fault: &apiserver.Fault{DropResponse: true}, wantState: status.OK},
		"response truncated": {fault: &apiserver.Fault{Truncate: true, TruncateAfter: 20}, wantState: status.OK},
	}
	for _, code := range []int{400, 403, 409, 413, 422} { // a webhook can deny a request with any code
		cases[fmt.Sprint(code)] = testCase{
			fault:         apiserver.StatusFault(code, "", "denied"),
			wantState:     status.Forbidden,
			wantRemaining: []string{"gone-a"},
		}
	}
	for name, tc := range cases {
		t.Run(name, func(t *testing.T) {
			f := newObjectFixture(t, liveNodes(1), "gone-a", "gone-b")
			f.proxy.SetFault(apiserver.On(deleteWidget, tc.fault).Times(1))

			result := f.sweepAcrossGracePeriod()
			f.expectState(result, tc.wantState)
			finding := result.Report.Resources[0].Findings[0]
			expectEqual(t, "gone-a is unconfirmed", finding.Reason == verdict.Unconfirmed, tc.wantState != status.OK)
			expectEqual(t, "gone-a is removed", finding.Removed, tc.wantState == status.OK)
			f.expectRemaining(tc.wantRemaining...)

			removed, _ := f.sweepUntilIdle()
			expectEqual(t, "removed by the retry", removed, len(tc.wantRemaining))
			f.expectRemaining()
		})
	}
}

// TestUndeletableObjectsDoNotStarveOthers verifies that objects whose deletion is always denied do not block the objects
// that sort after them, including one whose own deletion fails once.
func TestUndeletableObjectsDoNotStarveOthers(t *testing.T) {
	denied := numbered("denied-%d", 6)
	f := newObjectFixture(t, liveNodes(1), append(denied, "gone-a", "gone-b")...)
	denyAlways := onURL(deleteWidget, "/denied-", deniedError)
	failOnce := onURL(deleteWidget, "/gone-b", serverError).Times(1)
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault { return cmp.Or(denyAlways(r), failOnce(r)) })

	// A batch ends after five failures, so the first one reaches only denied objects.
	f.expectState(f.sweepAcrossGracePeriod(), status.Forbidden, "denied by policy")
	f.expectRequests(deleteWidget, 5)

	// Later batches start with the objects that have never failed, followed by those that failed longest ago.
	for range 3 {
		f.sweepAfter(BatchInterval)
	}
	f.expectRemaining(denied...)
}

// TestNodeDeletedDuringBacklog deletes a Node between two batches. The Node's object must be removed too.
func TestNodeDeletedDuringBacklog(t *testing.T) {
	f := newObjectFixture(t, liveNodes(2), "gone-a", "gone-b", "live-0", "live-1")
	f.target.MaxRemovals = 1
	f.sweepAcrossGracePeriod()
	f.deleteNodes("live-1")
	f.sweepUntilIdle()
	f.expectRemaining("live-0")
}

// TestMassDeletionDuringBacklog verifies that maxStale is evaluated again for each batch.
func TestMassDeletionDuringBacklog(t *testing.T) {
	// One Node has no object and is never deleted, so that the cluster does not become empty.
	nodesWithObjects := liveNodes(6)
	f := newObjectFixture(t, liveNodes(7), append(nodesWithObjects, "gone-a", "gone-b", "gone-c")...)
	f.target.MaxRemovals = 1
	f.target.MaxStale = 50
	f.sweepAcrossGracePeriod()

	f.deleteNodes(nodesWithObjects...)
	f.expectState(f.sweepAfter(BatchInterval), status.TooManyStale)
	f.sweepAfter(gracePeriod)
	f.expectRemaining(append(nodesWithObjects, "gone-b", "gone-c")...)
}

// TestTruncatedLabel verifies that an object is kept if its node label has the maximum length of 63 characters, and so
// may be a truncated name. That applies whether or not a Node's name starts with the label.
func TestTruncatedLabel(t *testing.T) {
	prefixOfNode := strings.Repeat("a", 63)
	prefixOfNoNode := strings.Repeat("b", 63)
	f := newObjectFixture(t, liveNodes(1), "gone", prefixOfNode, prefixOfNoNode)
	f.target.Objects.NodeName = byLabel
	f.createNodes(strings.Repeat("a", 70))

	f.sweepUntilIdle()
	f.expectRemaining(prefixOfNode, prefixOfNoNode)
}

// TestLabelSelector verifies that the target's label selector applies.
// Objects that do not belong to nodes can use the same node label (trivy-operator#1660).
func TestLabelSelector(t *testing.T) {
	f := newObjectFixture(t, liveNodes(1))
	f.target.Objects.NodeName = byLabel
	f.target.LabelSelector = "kind=Node"
	f.applyObject("node", "labels: {kind: Node, node: gone}", "")
	f.applyObject("replicaset", "labels: {kind: ReplicaSet, node: gone}", "")
	f.sweepUntilIdle()
	f.expectRemaining("replicaset")
}

// TestResourceUninstalledDuringBatch verifies that a batch stops, and the target becomes NotInstalled, if the CRD is
// deleted between two deletions.
func TestResourceUninstalledDuringBatch(t *testing.T) {
	f := newObjectFixture(t, liveNodes(1))
	crd := apiserver.CRD{Group: apiserver.Unique("uninstalled") + ".example.com"}
	f.server.Install(t, crd.YAML())
	f.target.Resource = crd.GVR()
	f.createObjects("gone-a", "gone-b", "gone-c")
	// The undo record of an object is saved immediately before its deletion.
	f.opts.Undo.Save = func(records ...status.UndoRecord) error {
		if records[0].Object.Name == "gone-b" {
			f.server.Uninstall(t, crd.GVR())
		}
		return nil
	}

	result := f.sweepAcrossGracePeriod()
	f.expectState(result, status.NotInstalled)
	f.expectFindings(result,
		wantRemove("gone-a", verdict.NodeNotFound),
		wantKeep("gone-b", verdict.Unconfirmed), // its deletion failed
		wantWait("gone-c", verdict.Deferred),
	)
	f.expectState(f.sweep(), status.NotInstalled)
}

// TestNodeFeatures verifies that the NodeFeature of a deleted node is removed, and that only the metadata of these large
// objects is listed. Listing them in full can take a gigabyte of memory (gpu-operator#1049).
func TestNodeFeatures(t *testing.T) {
	f := newObjectFixture(t, liveNodes(1))
	f.server.Install(t, apiserver.NodeFeatureCRD)
	f.target.Resource = apiserver.NodeFeatures
	f.target.Objects.NodeName = status.NodeNameSource{Label: "nfd.node.kubernetes.io/node-name"}

	// A DaemonSet never keeps an object, so this owner is not looked up and need not exist.
	owners := ownedBy(ownerRef("apps/v1", "DaemonSet", "nfd-worker", staleUID))
	largeValue := strings.Repeat("x", 130_000)
	for _, node := range []string{"live-0", "gone"} {
		f.server.Apply(t, f.target.Namespace, fmt.Sprintf(`
apiVersion: nfd.k8s-sigs.io/v1alpha1
kind: NodeFeature
metadata: {name: %[1]s, labels: {nfd.node.kubernetes.io/node-name: %[1]s}, %[2]s}
spec: {features: {attributes: {all: {elements: {large: %[3]s}}}}}
`, node, owners, largeValue))
	}
	expectMetadataOnly := func(r *http.Request) {
		if accept := r.Header.Get("Accept"); !strings.Contains(accept, "as=PartialObjectMetadataList") {
			t.Errorf("got a list that accepts %q, want only metadata", accept)
		}
	}
	f.proxy.SetFault(apiserver.On("LIST nodefeatures.nfd.k8s-sigs.io", &apiserver.Fault{Before: expectMetadataOnly}))

	f.sweepUntilIdle()
	f.expectRemaining("live-0")
}

// TestClusterScopedObjects verifies how two kinds of owners affect a cluster-scoped object:
//   - An existing Namespace does not keep the object.
//   - A pod keeps the object.
func TestClusterScopedObjects(t *testing.T) {
	f := newObjectFixture(t, liveNodes(1))
	f.server.Install(t, apiserver.NodeResourceTopologyCRD)
	f.target.Resource = apiserver.NodeResourceTopologies
	f.target.Namespace = ""

	namespaceUID := f.server.Get(t, apiserver.Namespaces, "", "default").GetUID()
	namespace := ownerRef("v1", "Namespace", "default", namespaceUID)
	pod := ownerRef("v1", "Pod", "p", staleUID)
	for name, owner := range map[string]string{"live-0": namespace, "gone": namespace, "pod-owned": pod} {
		f.server.Apply(t, "", fmt.Sprintf(`
apiVersion: topology.node.k8s.io/v1alpha2
kind: NodeResourceTopology
metadata: {name: %s, %s}
zones: []
`, name, ownedBy(owner)))
	}

	f.expectFindings(f.sweepAcrossGracePeriod(),
		wantRemove("gone", verdict.NodeNotFound),
		wantKeep("pod-owned", verdict.OwnerExists),
	)
	f.expectRemaining("live-0", "pod-owned")
}
