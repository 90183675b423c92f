package app

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// scan returns the result of a scan of the fixture's namespace, or of why if args start with it.
func (f *fixture) scan(args ...string) *printer.Scan {
	f.Helper()
	var scan printer.Scan
	f.run(append(args, "-n", f.namespace, "-o", "json")...).expect(f.T, exitOK).decode(f.T, &scan)
	return &scan
}

// expectScan checks the number of entries that targets attribute to deleted nodes, and of those that are possibly stale.
func (f *fixture) expectScan(ofDeletedNodes, possiblyStale int) *printer.Scan {
	f.Helper()
	scan := f.scan()
	guessed := 0
	for _, guess := range scan.PossiblyStale {
		guessed += guess.Entries
	}
	if int(scan.Stale+scan.Blocked) != ofDeletedNodes || guessed != possiblyStale {
		f.Errorf("want %d entries of deleted nodes and %d possibly stale ones, got:\n%s", ofDeletedNodes, possiblyStale, asYAML(f.T, scan))
	}
	return scan
}

// tableRows returns the rows of a scan's table, with " | " between the cells.
func (r result) tableRows() []string {
	_, table, _ := strings.Cut(r.stdout, "\nNODE ")
	table, _, _ = strings.Cut(table, "\n\n")
	var rows []string
	for _, line := range strings.Split(table, "\n")[1:] {
		cells := slices.DeleteFunc(strings.Split(line, "  "), func(cell string) bool { return cell == "" })
		rows = append(rows, strings.ReplaceAll(strings.Join(cells, " | "), "|  ", "| "))
	}
	return rows
}

// startDeletion deletes an object in the fixture's namespace, without waiting for its finalizers or its kubelet.
func (f *fixture) startDeletion(resource schema.GroupVersionResource, name string) {
	f.Helper()
	if err := f.server.Dynamic().Resource(resource).Namespace(f.namespace).Delete(f.Context(), name, metav1.DeleteOptions{}); err != nil {
		f.Fatal(err)
	}
}

const cleanText, cleanScopeText = "Nothing was found in them", "which has no findings"

// TestScanOfDeadNodesAndPods gives each kind of troubled node a healthy neighbor that looks like it.
func TestScanOfDeadNodesAndPods(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t))
	f.configure("")
	f.server.Delete(t, apiserver.TopologyAwarePolicies, f.namespace, "default")
	ago := func(d time.Duration) string { return time.Now().Add(-d).UTC().Format(time.RFC3339) }
	applyNode := func(name, ready string, age time.Duration, subnet int) {
		f.server.Apply(t, "", fmt.Sprintf(`{apiVersion: v1, kind: Node, metadata: {name: %s}, spec: {podCIDR: 10.1.%d.0/24},
			status: {conditions: [{type: Ready, status: %q, lastTransitionTime: %q}]}}`, name, subnet, ready, ago(age)))
	}
	applyPod := func(name, node, ip, metadata string) {
		f.applyLabeled("v1", "Pod", name, metadata, fmt.Sprintf(`spec: {nodeName: %s, containers: [{name: c, image: none}]},
			status: {phase: Running, podIP: %s, startTime: %q}`, node, ip, ago(100*time.Hour)))
	}
	applyAttachment := func(node string) {
		f.applyLabeled("storage.k8s.io/v1", "VolumeAttachment", "csi-"+node, "",
			"spec: {attacher: example.com, nodeName: "+node+", source: {persistentVolumeName: data}}, status: {attached: true}")
	}
	run := func(args ...string) result { return f.run(append(args, "-l", "test="+f.namespace)...) }
	const owner = "ownerReferences: [{apiVersion: apps/v1, kind: StatefulSet, name: db, uid: abc, controller: true}]"

	for i, node := range []string{"healthy-1", "healthy-2", "healthy-3"} {
		applyNode(node, "True", 80*time.Hour, i+1)
		applyPod(fmt.Sprint("db-", i+1), node, fmt.Sprintf("10.1.%d.5", i+1), owner)
	}
	clean := run("--exit-code").expect(t, exitOK, cleanScopeText, "The nodes themselves were not examined")
	clean.expectAbsent(t, cleanText)
	framework.Equal(t, strings.Count(clean.stdout+clean.stderr, "\n"), 5)
	f.run("-n", f.namespace).expect(t, exitOK, cleanScopeText).expectAbsent(t, cleanText)
	applyNode("joining", "False", time.Second, 4)
	f.run("--exit-code").expect(t, exitOK, "Briefly not Ready: joining\n", "unstale why joining").expectAbsent(t, cleanText)

	applyNode("dead", "Unknown", 80*time.Hour, 5)
	applyPod("db-0", "dead", "10.1.5.5", owner)
	applyAttachment("dead")
	applyPod("held", "lost", "10.1.6.5", "finalizers: [example.com/drain]")
	applyNode("replaced", "True", time.Hour, 7)
	applyPod("earlier", "replaced", "10.1.99.5", "")
	for _, pod := range []string{"db-0", "held"} {
		f.startDeletion(apiserver.Pods, pod)
	}

	scan := run("--exit-code").expect(t, exitAttention, "unstale why dead")
	framework.Equal(t, scan.tableRows(), []string{
		"dead | Unknown for 3d | 1 pod, 1 attachment | StatefulSet " + f.namespace + "/db",
		"lost | deleted | 1 pod | -",
		"replaced | replaced? | 1 pod | -",
	})
	scan.expectAbsent(t, "unstale sweep", cleanText, cleanScopeText)
	framework.Equal(t, run("scan").expect(t, exitOK).stdout, scan.stdout)

	run("why", "dead").expect(t, exitOK, "Unknown for 3d", "/db-0", "csi-dead", "run twice", "Then run again:  unstale why dead")
	step := f.scan("why", "dead").Nodes[0].NextStep // the user's --namespace is not for kubectl
	framework.Equal(t, step.Command,
		"kubectl taint node dead node.kubernetes.io/out-of-service=nodeshutdown:NoExecute --kubeconfig="+f.kubeconfig+" --context=test")
	run("why", "lost").expect(t, exitOK, "is deleted", "example.com/drain")
	run("why", "replaced").expect(t, exitOK, "10.1.99.5")
	run("why", "joining").expect(t, exitOK, "NotReady for ").expectAbsent(t, "kubectl")
	run("why", "healthy-1").expect(t, exitOK, "Ready for 3d").expectAbsent(t, "Next step", "db-1")
	applyNode("empty", "Unknown", time.Hour, 8)
	run("why", "empty", "-n", f.namespace).expect(t, exitOK, "whole cluster", "Then run again:  unstale why empty").expectAbsent(t, "--namespace=", "--selector=")
	f.sweep().expect(t, exitOK)
	f.expectNoWrites()

	f.proxy.SetFault(apiserver.On("LIST pods", forbiddenFault("list", "pods")))
	f.run("-l", "test=none").expect(t, exitOK, "1 could not be read").expectAbsent(t, cleanText, cleanScopeText)
	f.run("-l", "test=none", "--exit-code", "-o", "wide").expect(t, exitFailed, "Not checked (forbidden): pods")
}

// TestScanAfterConsolidation verifies that a DaemonSet's pod does not list its deleted Node, but still proves the name.
func TestScanAfterConsolidation(t *testing.T) {
	f := newFixture(t)
	crd := f.installOwnWidgets()
	f.configure("entries:\n" + strings.Replace(f.widgetTarget(crd, "widgets", "paths: [{path: status.nodes}]"), "trusted: true", "trusted: false", 1))
	f.applyLabeled("v1", "Pod", "proxy", "ownerReferences: [{apiVersion: apps/v1, kind: DaemonSet, name: proxy, uid: u, controller: true}]",
		`spec: {nodeName: drained-1, containers: [{name: c, image: none}]}, status: {phase: Running, startTime: "2020-01-01T00:00:00Z"}`)
	f.applyWidgetWithMetadata(crd, "claim", "finalizers: [example.com/termination]", "status: {providerID: a, nodeName: drained-1}")
	f.startDeletion(crd.GVR(), "claim")
	f.run("--exit-code", "-n", f.namespace).expect(t, exitOK)
	f.run("why", "drained-1", "-n", f.namespace).expect(t, exitOK, "is deleted").expectAbsent(t, "proxy")

	f.applyWidget(crd, "pool", "status: {nodes: [drained-1]}")
	f.run("--exit-code", "-n", f.namespace).expect(t, exitAttention, "--node=drained-1")
}

// TestScanStatesNoGuessAsFact covers names that anybody can invent, and references that may be a coincidence.
func TestScanStatesNoGuessAsFact(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t))
	f.configure("entries:\n" + f.policyTarget("trusted: false"))
	crd := f.installOwnWidgets()
	for _, name := range []string{"prod-db", "backup-of-gone-a"} {
		f.applyWidgetWithMetadata(crd, name, "finalizers: [example.com/cleanup]", "")
		f.startDeletion(crd.GVR(), name)
	}
	const size = "accessModes: [ReadWriteOnce], "
	f.applyLabeled("v1", "PersistentVolumeClaim", "c", "annotations: {volume.kubernetes.io/selected-node: prod}",
		"spec: {"+size+"resources: {requests: {storage: 1}}}")
	f.applyLabeled("v1", "PersistentVolume", "unset", "", "spec: {"+size+`capacity: {storage: 1}, local: {path: /d},
		nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [""]}]}]}}}`)
	f.applyLabeled("v1", "Pod", "p", "", `spec: {nodeName: gone-a, containers: [{name: c, image: none}]}, status: {startTime: "2020-01-01T00:00:00Z"}`)

	// The pod proves that gone-a was a node. Nothing does for the target's other names.
	scan := f.run().expect(t, exitOK, "Possibly stale", "(2 names)")
	framework.Equal(t, scan.tableRows(), []string{
		"gone-a | deleted | 1 pod, 1 entry, 1 object | maybe deletion of Widget " + f.namespace + "/backup-of-gone-a",
		"prod | not found | 1 claim | -",
	})

	const keep = `{"metadata": {"annotations": {"unstale.dev/keep": "true"}}}`
	policies := f.server.Dynamic().Resource(apiserver.TopologyAwarePolicies).Namespace(f.namespace)
	if _, err := policies.Patch(f.Context(), "default", types.MergePatchType, []byte(keep), metav1.PatchOptions{}); err != nil {
		t.Fatal(err)
	}
	f.run().expect(t, exitOK).expectAbsent(t, "Possibly stale")
}

// TestScanMentions verifies which references to a deleted node are listed, and where the scan looks for them.
func TestScanMentions(t *testing.T) {
	f := newFixture(t)
	longer := "gone-a-" + f.namespace
	f.createNodes(longer)
	crd := f.installOwnWidgets()
	f.applyWidgetWithMetadata(crd, "drive", `annotations: {kubectl.kubernetes.io/last-applied-configuration: '{"disk": "gone-a"}'}`,
		`spec: {disk: gone-a, script: "drain\ngone-c"}`)
	f.applyWidgetWithMetadata(crd, "held", "finalizers: [example.com/gone-b]", "")
	f.startDeletion(crd.GVR(), "held")
	f.applyWidgetWithMetadata(crd, "reviewed", "annotations: {unstale.dev/keep: 'true'}", "spec: {disk: gone-a}")
	f.applyWidget(crd, "similar", "spec: {disks: [gone-ab, xgone-a, never-1, "+longer+", "+f.nodes[0]+"]}")
	f.applyLabeled("v1", "ConfigMap", "state-gone-a", "", "data: {node: gone-b}")
	f.applyLabeled("v1", "Secret", "key-gone-a", "", "stringData: {node: gone-a}")
	f.applyLabeled("batch/v1", "Job", "upgrade", "annotations: {node: gone-c}",
		"spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: none}]}}}")

	mentions := func(args ...string) (lines []string) {
		for _, node := range f.scan(args...).Nodes {
			for _, m := range node.Mentions {
				lines = append(lines, fmt.Sprint(node.Name, " ", m.Kind, " ", m.Name, " ", m.Fields))
			}
		}
		return lines
	}
	framework.Equal(t, mentions(), []string{
		"gone-b Widget held [metadata.finalizers[0]]",
		"gone-a ConfigMap state-gone-a [metadata.name]",
		"gone-a Widget drive [spec.disk]",
		"gone-c Job upgrade [metadata.annotations.node]",
		"gone-c Widget drive [spec.script]",
	})
	framework.Equal(t, len(f.proxy.Matching("LIST widgets."+crd.Group)), 1)

	f.run("-n", f.namespace).expect(t, exitOK, "deletion of Widget "+f.namespace+"/held").expectAbsent(t, "drive", "upgrade")
	f.run("-n", f.namespace, "-o", "wide").expect(t, exitOK, "drive", "upgrade")
	f.run("why", "gone-a", "-n", f.namespace).expect(t, exitOK, "drive", "reviewed").expectAbsent(t, "similar", "upgrade")
	for _, request := range f.proxy.Requests() {
		if strings.Contains(request.Path, "/secrets") {
			t.Errorf("unexpected request: %s", request.Path)
		}
	}

	f.proxy.Reset()
	framework.Equal(t, mentions("--exclude", "cm,widgets."+crd.Group), []string{"gone-c Job upgrade [metadata.annotations.node]"})
	framework.Equal(t, len(f.proxy.Matching("LIST widgets."+crd.Group)), 0)
	f.run("--exclude", "nonesuch").expect(t, exitUsage)
}

// TestGuessesAreNoDeletedNodes verifies that neither discovery nor an untrusted target yields a row, a hint or exit code 3.
func TestGuessesAreNoDeletedNodes(t *testing.T) {
	f := newFixture(t)
	crd := f.installOwnWidgets()
	f.applyWidget(crd, "main", fmt.Sprintf("status: {nodes: [%s, %s, other-1]}", f.nodes[0], f.nodes[1]))
	f.configure("entries:\n" + f.policyTarget("trusted: false"))
	f.run("-n", f.namespace, "--exit-code").
		expect(t, exitOK, "TopologyAwarePolicy "+f.namespace+"/default (3 names), widgets."+crd.Group+" (1 name)").
		expectAbsent(t, "NODE", " deleted", "unstale sweep", "--node", cleanText, cleanScopeText)
	f.run("why", "gone-a", "-n", f.namespace).expect(t, exitOK, "would keep (UnknownName", "was gone-a a node of this cluster").expectAbsent(t, "is deleted")

	f.createReport()
	f.setDeletedNodes(time.Hour, "gone-a", "tidy-1")
	framework.Equal(t, f.run("-n", f.namespace, "--exit-code").expect(t, exitAttention).tableRows(), []string{"gone-a | deleted | 1 entry"})
}

// TestScanListsConcurrently holds the list of each resource until all of them have started.
func TestScanListsConcurrently(t *testing.T) {
	f := newFixture(t)
	var started sync.WaitGroup
	start := map[string]func(){}
	for _, class := range []string{"LIST configmaps", "LIST jobs.batch", "LIST deployments.apps"} {
		started.Add(1)
		start[class] = sync.OnceFunc(started.Done)
	}
	all := make(chan struct{})
	go func() {
		started.Wait()
		close(all)
	}()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if done := start[apiserver.Class(r)]; done != nil {
			done()
			select {
			case <-all:
			case <-r.Context().Done():
			}
		}
		f.proxy.ServeHTTP(w, r)
	}))
	defer server.Close()
	scan := f.scan("--server", server.URL)
	framework.Equal(t, len(scan.NotChecked), 0)
	framework.Equal(t, slices.Contains(scan.Checked, "jobs.batch"), true)
}
