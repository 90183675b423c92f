package sweep

import (
	"cmp"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/verdict"
	"github.com/unstale/unstale/test/framework/apiserver"
)

var byLabel = status.NodeNameSource{Label: "node"}

// newObjectFixture returns a fixture whose target consists of objects that are named after their nodes.
func newObjectFixture(t *testing.T, nodes int, names ...string) *fixture {
	t.Helper()
	f := newFixture(t, nodes, "")
	f.target.Paths, f.target.Objects = nil, &status.Objects{NodeName: status.NodeNameSource{Name: true}, DeletesPerSecond: 1000}
	f.createObjects(names...)
	return f
}

// createObjects creates objects that can be selected both by name and by label.
func (f *fixture) createObjects(nodes ...string) {
	for _, node := range nodes {
		f.applyObject(node, "labels: {node: "+node+"}", "")
	}
}

func ownerRef(apiVersion, kind, name string, uid types.UID) string {
	return fmt.Sprintf("{apiVersion: %q, kind: %s, name: %q, uid: %q}", apiVersion, kind, name, uid)
}

func ownedBy(refs ...string) string { return "ownerReferences: [" + strings.Join(refs, ", ") + "]" }

// createOwnerPod returns an owner reference to a new pod named "owner".
func (f *fixture) createOwnerPod() string {
	return ownerRef("v1", "Pod", "owner", f.server.CreatePod(f, f.target.Namespace, "owner", "gone", nil).GetUID())
}

func TestNodeNameSources(t *testing.T) {
	for field, tc := range map[string]struct{ metadata, spec string }{
		"metadata.labels.node":          {metadata: "labels: {node: NODE}"},
		"metadata.annotations.node":     {metadata: "annotations: {node: NODE}"},
		"metadata.ownerReferences.Node": {metadata: ownedBy(ownerRef("v1", "Node", "NODE", "u"))},
		"spec.nodeName":                 {spec: "spec: {nodeName: NODE}"},
	} {
		t.Run(field, func(t *testing.T) {
			f := newObjectFixture(t, 1)
			f.target.Objects.NodeName = status.NodeNameSource{Field: strings.Split(field, ".")}
			for name, node := range map[string]string{"a": "live-0", "b": "gone", "c": "gone"} {
				f.applyObject(name, strings.ReplaceAll(tc.metadata, "NODE", node), strings.ReplaceAll(tc.spec, "NODE", node))
			}
			f.applyObject("d", "labels: {other: gone}, "+ownedBy(ownerRef("v1", "Pod", "gone", "u")), "spec: {nodeName: {a: b}}")
			f.applyObject("e", "", "")
			removed, _ := f.drain()
			expectEqual(t, "removed", removed, 2)
			f.expectRemaining("a", "d", "e")
		})
	}
}

func TestObjectProtection(t *testing.T) {
	f := newObjectFixture(t, 1)
	f.target.Objects.KeepAnnotation, f.target.Objects.KeepValue = "keep", "always"
	f.applyObject("live-0", "", "")
	livePod, deletedPod := f.createOwnerPod(), ownerRef("v1", "Pod", "deleted", "u")
	liveNode := ownerRef("v1", "Node", "live-0", f.server.Get(t, kube.Nodes, "", "live-0").GetUID())
	widgetUID := f.server.Get(t, f.target.Resource, f.target.Namespace, "live-0").GetUID()
	type testCase struct {
		metadata string
		want     verdict.Reason
	}
	cases := map[string]testCase{
		"finalizer":        {"finalizers: [example.com/f]", verdict.HasFinalizers},
		"terminating":      {"finalizers: [example.com/f]", verdict.DeletionInProgress},
		"keep-if":          {"annotations: {keep: always}", verdict.KeepIfMatched},
		"keep-if-mismatch": {"annotations: {keep: never}", verdict.NodeNotFound},
		"annotated":        {`annotations: {unstale.dev/keep: "true"}`, verdict.KeptByAnnotation},
		"deleted-owner":    {ownedBy(deletedPod), verdict.NodeNotFound},
		"replaced-owner":   {ownedBy(deletedPod, ownerRef("v1", "Pod", "owner", "old")), verdict.NodeNotFound},
		"first-owner":      {ownedBy(livePod, deletedPod), verdict.OwnerExists},
		"last-owner":       {ownedBy(deletedPod, livePod), verdict.OwnerExists},
		"daemonset":        {ownedBy(ownerRef("apps/v1", "DaemonSet", "d", "u")), verdict.NodeNotFound},
		"own-node":         {ownedBy(ownerRef("v1", "Node", "own-node", "u")), verdict.NodeNotFound},
		"deleted-node":     {ownedBy(ownerRef("v1", "Node", "deleted", "u")), verdict.NodeNotFound},
		"replaced-node":    {ownedBy(ownerRef("v1", "Node", "live-0", "old")), verdict.NodeNotFound},
		"two-nodes":        {ownedBy(ownerRef("v1", "Node", "two-nodes", "u"), liveNode), verdict.OwnerExists},
		"old-version":      {ownedBy(ownerRef("example.com/v1alpha1", "Widget", "live-0", widgetUID)), verdict.OwnerExists},
		"old-version-gone": {ownedBy(ownerRef("example.com/v1alpha1", "Widget", "deleted", "u")), verdict.NodeNotFound},
		"unknown-kind":     {ownedBy(ownerRef("v1", "Unknown", "x", "u")), verdict.Unconfirmed},
		"unknown-group":    {ownedBy(ownerRef("unknown.example.com/v1", "Widget", "x", "u")), verdict.Unconfirmed},
		"invalid-group":    {ownedBy(ownerRef("../v1", "Pod", "x", "u")), verdict.Unconfirmed},
	}
	for i, name := range []string{"../secrets/x", "..", "a/b", "%2e%2e", ".", "../../x"} {
		cases[fmt.Sprint("invalid-name-", i)] = testCase{ownedBy(ownerRef("v1", "Pod", name, "u")), verdict.Unconfirmed}
	}
	kept := []string{"live-0"}
	for name, tc := range cases {
		f.applyObject(name, tc.metadata, "")
		if tc.want != verdict.NodeNotFound {
			kept = append(kept, name)
		}
	}
	if err := f.resource().Delete(t.Context(), "terminating", metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	result := f.sweepTwice()
	f.expectState(result, status.OK)
	expectEqual(t, "findings", len(result.Report.Resources), len(cases))
	for finding := range result.Report.Findings() {
		expectEqual(t, finding.Key, finding.Reason, cases[finding.Key].want)
	}
	f.expectRemaining(kept...)
	f.expectRequests("GET secrets", 0)
}

func TestIgnoreOwnerKinds(t *testing.T) {
	f := newObjectFixture(t, 1)
	f.applyObject("cluster", "", "")
	uid := f.server.Get(t, f.target.Resource, f.target.Namespace, "cluster").GetUID()
	cluster, pod := ownerRef(f.target.Resource.GroupVersion().String(), "Widget", "cluster", uid), f.createOwnerPod()
	f.target.LabelSelector = "app=exporter"
	f.target.Objects.IgnoreOwnerKinds = []schema.GroupKind{{Group: f.target.Resource.Group, Kind: "Widget"}, {Group: "example.com", Kind: "Pod"}, {Kind: "Secret"}}
	for name, metadata := range map[string]string{
		"gone":          ownedBy(cluster),
		"other-version": ownedBy(ownerRef(f.target.Resource.Group+"/v1alpha1", "Widget", "cluster", uid)),
		"live-0":        ownedBy(cluster),
		"second-owner":  ownedBy(cluster, pod), // the pod shares only its group or only its kind with an ignored kind
		"finalizer":     ownedBy(cluster) + ", finalizers: [example.com/f]",
	} {
		f.applyObject(name, "labels: {app: exporter}, "+metadata, "")
	}
	f.applyObject("unselected", "labels: {app: storage}, "+ownedBy(cluster), "")
	f.expectFindings(f.sweepTwice(), "finalizer=Keep/HasFinalizers", "gone=Remove/NodeNotFound", "other-version=Remove/NodeNotFound", "second-owner=Keep/OwnerExists")
	f.expectRemaining("cluster", "finalizer", "live-0", "second-owner", "unselected")
}

// A report-only target assumes that an owner exists if reading it is forbidden, because the RBAC rules of a target
// cover only owners that are pods.
func TestReportOnlyTargetToleratesForbiddenOwner(t *testing.T) {
	f := newObjectFixture(t, 1)
	f.target.Objects.ReportOnly = true
	f.applyObject("gone", ownedBy(ownerRef("v1", "Secret", "owner", "u")), "")
	f.proxy.SetFault(apiserver.On("GET secrets", deniedError))
	result := f.sweep()
	f.expectState(result, status.OK)
	f.expectFindings(result, "gone=Keep/OwnerExists")
}

// An object's grace period starts only after its owner is deleted. The pod garbage collector deletes an owning pod
// about a minute after its Node.
func TestGracePeriodStartsAfterOwnerDeletion(t *testing.T) {
	f := newObjectFixture(t, 1)
	f.applyObject("gone", ownedBy(f.createOwnerPod()), "")
	result := f.sweep()
	f.expectFindings(result, "gone=Keep/OwnerExists")
	f.server.Delete(t, kube.Pods, f.target.Namespace, "owner")
	f.expectFindings(f.sweepAfter(result.RequeueAfter), "gone=Wait/GracePeriodActive")
	f.sweepAfter(time.Minute)
	f.expectRemaining()
}

func TestOwnersAreCached(t *testing.T) {
	f := newObjectFixture(t, 1)
	f.target.Mode = status.Report
	f.applyObject("owned", ownedBy(f.createOwnerPod()), "")
	f.applyObject("gone", ownedBy(ownerRef("v1", "Pod", "deleted", "u")), "")
	f.sweep()
	f.sweepAfter(20 * time.Minute)
	f.proxy.Reset()
	f.expectFindings(f.sweepAfter(5*time.Minute), "gone=Remove/NodeNotFound", "owned=Keep/OwnerExists")
	expectEqual(t, "requests", len(f.proxy.Requests()), 1)
	f.server.Delete(t, kube.Pods, f.target.Namespace, "owner")
	f.createNodes("gone")
	f.expectFindings(f.sweepAfter(time.Hour), "owned=Wait/GracePeriodActive")
}

func TestUnreadableOwners(t *testing.T) {
	f := newObjectFixture(t, 1)
	blocked := numbered("gone-%d", 7)
	for _, name := range blocked {
		f.applyObject(name, ownedBy(ownerRef("v1", "Secret", name, "u")), "")
	}
	f.applyObject("other", ownedBy(ownerRef("v1", "Pod", "deleted", "u")), "")
	f.proxy.SetFault(apiserver.On("GET secrets", deniedError))
	f.expectState(f.sweep(), status.Forbidden)
	f.expectRequests("GET secrets", 1)
	f.expectRequests("GET /api/v1", 2)

	f.proxy.Reset()
	f.proxy.SetFault(apiserver.On("GET secrets", serverError))
	f.expectState(f.sweepAfter(time.Minute), status.Unavailable, "get secrets")
	f.expectRequests("GET secrets", 5)
	f.expectRemaining(blocked...)
	f.proxy.SetFault(nil)
	f.drain()
	f.expectRemaining()
}

func TestWriteBetweenListAndDelete(t *testing.T) {
	for name, tc := range map[string]struct {
		write     func(*fixture)
		want      string
		remaining []string
	}{
		"modified": {func(f *fixture) { f.applyObject("gone", "", "spec: {v: 1}") }, "gone=Wait/Modified", []string{"gone"}},
		// See rancher#43686.
		"recreated": {func(f *fixture) { f.deleteObject("gone"); f.createObjects("gone") }, "gone=Wait/Modified", []string{"gone"}},
		"deleted":   {func(f *fixture) { f.deleteObject("gone") }, "gone=Keep/NodeNotFound", nil},
	} {
		t.Run(name, func(t *testing.T) {
			f := newObjectFixture(t, 1, "gone")
			f.proxy.SetFault(apiserver.On(deleteWidget, runBefore(func() { tc.write(f) })).Times(1))
			result := f.sweepTwice()
			f.expectState(result, status.OK)
			f.expectFindings(result, tc.want)
			expectEqual(t, "removed", result.Report.Removed(), 0)
			f.sweepAfter(time.Second)
			f.sweepAfter(time.Minute - 1)
			f.expectRemaining(tc.remaining...)
		})
	}
}

// A list that fails on a later page must not cause a deletion (node-feature-discovery#2408).
func TestIncompleteObjectList(t *testing.T) {
	f := newObjectFixture(t, 1, "gone-a", "gone-b", "live-0")
	f.expireGracePeriod()
	for _, fault := range []*apiserver.Fault{expiredError, serverError, apiserver.HTMLNotFound, {Truncate: true, TruncateAfter: 100}} {
		f.proxy.SetFault(paginate(listWidgets, fault))
		result := f.sweep()
		f.expectState(result, status.Unavailable)
		f.expectFindings(result)
	}
	f.expectNoWrites()
	f.proxy.SetFault(paginate(listWidgets, nil))
	f.sweep()
	f.expectRemaining("live-0")
}

func TestDeleteFails(t *testing.T) {
	type testCase struct {
		fault     *apiserver.Fault
		state     status.State
		remaining []string
	}
	cases := map[string]testCase{
		"429":                {apiserver.RetryAfterFault(429, metav1.StatusReasonTooManyRequests, "busy", 1), status.Unavailable, []string{"gone-a", "gone-b"}},
		"500":                {serverError, status.Unavailable, []string{"gone-a"}},
		"request dropped":    {&apiserver.Fault{Drop: true}, status.Unavailable, []string{"gone-a"}},
		"response lost":      {&apiserver.Fault{DropResponse: true}, status.Unavailable, nil},
		"response truncated": {&apiserver.Fault{Truncate: true, TruncateAfter: 20}, status.Unavailable, nil},
	}
	for _, code := range []int{400, 403, 409, 413, 422} { // a webhook can use any code
		cases[fmt.Sprint(code)] = testCase{apiserver.StatusFault(code, "", "denied"), status.Forbidden, []string{"gone-a"}}
	}
	for name, tc := range cases {
		t.Run(name, func(t *testing.T) {
			f := newObjectFixture(t, 1, "gone-a", "gone-b")
			f.proxy.SetFault(apiserver.On(deleteWidget, tc.fault).Times(1))
			result := f.sweepTwice()
			f.expectState(result, tc.state)
			expectEqual(t, "reason", result.Report.Resources[0].Findings[0].Reason, verdict.Unconfirmed)
			f.expectRemaining(tc.remaining...)
			removed, _ := f.drain()
			expectEqual(t, "removed by the retry", removed, len(tc.remaining))
			f.expectRemaining()
		})
	}
}

func TestUndeletableObjectsDoNotStarveOthers(t *testing.T) {
	denied := numbered("denied-%d", 6)
	f := newObjectFixture(t, 1, append(denied, "gone-a", "gone-b")...)
	failOnce := onURL(deleteWidget, "/gone-b", serverError).Times(1)
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		return cmp.Or(onURL(deleteWidget, "/denied-", deniedError)(r), failOnce(r))
	})
	f.expectState(f.sweepTwice(), status.Forbidden, "denied by policy")
	f.expectRequests(deleteWidget, 5)
	for range 3 {
		f.sweepAfter(BatchInterval)
	}
	f.expectRemaining(denied...)
}

func TestNodeDeletedDuringBacklog(t *testing.T) {
	f := newObjectFixture(t, 2, "gone-a", "gone-b", "live-0", "live-1")
	f.target.MaxRemovals = 1
	f.sweepTwice()
	f.deleteNodes("live-1")
	f.drain()
	f.expectRemaining("live-0")
}

func TestMassDeletionDuringBacklog(t *testing.T) {
	live := numbered("live-%d", 6)
	f := newObjectFixture(t, 7, append(live, "gone-a", "gone-b", "gone-c")...)
	f.target.MaxRemovals, f.target.MaxStale, f.opts.AllFindings = 1, 50, true
	f.sweepTwice()
	f.deleteNodes(live...)
	f.expectState(f.sweepAfter(BatchInterval), status.TooManyStale)
}

func TestTruncatedLabel(t *testing.T) {
	f := newObjectFixture(t, 1, "gone", strings.Repeat("a", 63), strings.Repeat("b", 63))
	f.target.Objects.NodeName = byLabel
	f.createNodes(strings.Repeat("a", 70))
	f.drain()
	f.expectRemaining(strings.Repeat("a", 63), strings.Repeat("b", 63))
}

// Objects that do not belong to nodes can use the same label (trivy-operator#1660).
func TestLabelSelector(t *testing.T) {
	f := newObjectFixture(t, 1)
	f.target.Objects.NodeName, f.target.LabelSelector, f.opts.FullListInterval = byLabel, "kind=Node", time.Hour
	f.applyObject("node", "labels: {kind: Node, node: gone}", "")
	f.applyObject("replicaset", "labels: {kind: ReplicaSet, node: gone}", "")
	f.drain()
	f.expectRemaining("replicaset")
}

func TestPartialLists(t *testing.T) {
	for selector, source := range map[string]status.NodeNameSource{"node in (live-1)": byLabel, "metadata.name=live-1": {Name: true}} {
		t.Run(selector, func(t *testing.T) {
			f := newObjectFixture(t, 2, "live-0", "live-1")
			f.target.Objects.NodeName, f.opts.FullListInterval = source, time.Hour
			step := func(wantLists string, wantKept int, wantFindings ...string) {
				t.Helper()
				f.proxy.Reset()
				result := f.sweepAfter(time.Minute)
				f.expectFindings(result, wantFindings...)
				var lists []string
				for _, r := range f.proxy.Matching(listWidgets) {
					lists = append(lists, cmp.Or(r.Query.Get("labelSelector"), r.Query.Get("fieldSelector"), "all"))
				}
				expectEqual(t, "lists", strings.Join(lists, ";"), wantLists)
				expectEqual(t, "kept", result.Report.Count(verdict.Keep), wantKept)
			}
			step("all", 2)
			step("", 2)
			f.deleteNodes("live-1")
			step(selector, 1, "live-1=Wait/GracePeriodActive")
			step(selector, 1, "live-1=Remove/NodeNotFound")

			// Only a full list finds the objects of a node that was never observed.
			f.createObjects("unknown")
			step(selector, 1)
			f.clock.Step(time.Hour)
			step("all", 1, "unknown=Wait/GracePeriodActive")
			f.proxy.SetFault(apiserver.On(listWidgets, serverError).Times(1))
			f.expectState(f.sweepAfter(time.Minute), status.Unavailable)
			step("all", 1, "unknown=Remove/NodeNotFound")
		})
	}
}

func TestResourceUninstalledDuringBatch(t *testing.T) {
	f := newObjectFixture(t, 1)
	crd := apiserver.CRD{Group: apiserver.Unique("uninstalled") + ".example.com"}
	f.server.Install(t, crd.YAML())
	f.target.Resource = crd.GVR()
	f.createObjects("gone-a", "gone-b", "gone-c")
	f.opts.Undo.Save = func(records ...status.UndoRecord) error {
		if records[0].Object.Name == "gone-b" {
			f.server.Uninstall(t, crd.GVR())
		}
		return nil
	}
	result := f.sweepTwice()
	f.expectState(result, status.NotInstalled)
	f.expectFindings(result, "gone-a=Remove/NodeNotFound", "gone-b=Keep/Unconfirmed", "gone-c=Wait/BatchFull")
	f.expectState(f.sweep(), status.NotInstalled)
}

// Listing full NodeFeatures can take a gigabyte of memory (gpu-operator#1049).
func TestNodeFeatures(t *testing.T) {
	f := newObjectFixture(t, 1)
	f.server.Install(t, apiserver.NodeFeatureCRD)
	f.target.Resource, f.target.Objects.NodeName = apiserver.NodeFeatures, status.NodeNameSource{Label: "nfd.node.kubernetes.io/node-name"}
	const size = 130_000
	for _, node := range []string{"live-0", "gone"} {
		f.server.Apply(t, f.target.Namespace, fmt.Sprintf(`
apiVersion: nfd.k8s-sigs.io/v1alpha1
kind: NodeFeature
metadata: {name: %s, labels: {nfd.node.kubernetes.io/node-name: %[1]s}, %s}
spec: {features: {attributes: {all: {elements: {large: %s}}}}}
`, node, ownedBy(ownerRef("apps/v1", "DaemonSet", "nfd-worker", "u")), strings.Repeat("x", size)))
	}
	f.proxy.SetFault(apiserver.On("LIST nodefeatures.nfd.k8s-sigs.io", &apiserver.Fault{Before: func(r *http.Request) {
		expectEqual(t, "metadata only", strings.Contains(r.Header.Get("Accept"), "as=PartialObjectMetadataList"), true)
	}}))
	f.drain()
	f.expectRemaining("live-0")
}

func TestClusterScopedObjects(t *testing.T) {
	f := newObjectFixture(t, 1)
	f.server.Install(t, apiserver.NodeResourceTopologyCRD)
	f.target.Resource, f.target.Namespace = apiserver.NodeResourceTopologies, ""
	namespace := ownerRef("v1", "Namespace", "default", f.server.Get(t, apiserver.Namespaces, "", "default").GetUID())
	for name, owner := range map[string]string{"live-0": namespace, "gone": namespace, "pod-owned": ownerRef("v1", "Pod", "p", "u")} {
		f.server.Apply(t, "", fmt.Sprintf("apiVersion: topology.node.k8s.io/v1alpha2\nkind: NodeResourceTopology\nmetadata: {name: %s, %s}\nzones: []", name, ownedBy(owner)))
	}
	// The namespace of the pod is unknown.
	f.expectFindings(f.sweepTwice(), "gone=Remove/NodeNotFound", "pod-owned=Keep/Unconfirmed")
	f.expectRemaining("live-0", "pod-owned")
	f.expectRequests("GET pods", 0)
}
