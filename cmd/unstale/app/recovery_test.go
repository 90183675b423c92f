package app

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/test/framework/apiserver"
	chartest "github.com/unstale/unstale/test/integration/chart"
)

// newRecoveryFixture is a cluster with a Ready Node, and one that has been Unknown for an hour and is opted in, and a
// configuration with more of nodeRecovery. Callers must not be parallel tests: node recovery lists all Nodes.
func newRecoveryFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{T: t, server: installCRD(t)}
	for _, name := range []string{"ready", "unknown"} {
		node := apiserver.Unique(name)
		f.nodes = append(f.nodes, node)
		f.server.CreateNode(t, node, map[string]string{"unstale.dev/removable": "true"})
		f.server.PatchStatus(t, apiserver.Nodes, "", node,
			fmt.Sprintf(`{"status": {"conditions": [{"type": "Ready", "status": %q, "lastTransitionTime": %q}]}}`,
				map[string]string{"ready": "True", "unknown": "Unknown"}[name],
				time.Now().Add(-time.Hour).UTC().Format(time.RFC3339)))
	}
	f.proxy = f.server.Proxy(t)
	f.kubeconfig = f.proxy.Kubeconfig(t)
	return f
}

func (f *fixture) recovery(text string) {
	f.Helper()
	f.config = writeFile(f.T, "apiVersion: unstale.dev/v1alpha1\nkind: AgentConfiguration\nnodeRecovery: "+text+"\n")
}

// plan tells what would become of Nodes that are Unknown, and when, and writes nothing.
func TestPlanOfNodes(t *testing.T) {
	f := newRecoveryFixture(t)
	f.recovery("{prune: {after: 10m, minReadyEtcdMembers: 0, maxUnhealthy: 100%}}")
	r := f.run("plan", "--exit-code")
	r.expect(t, exitAttention, "nodeRecovery", f.nodes[1], "Prune", "UnknownTimeoutExceeded", "Unknown for 1h",
		"Keep NodeReady 1")
	if strings.Contains(r.stdout, f.nodes[0]) {
		t.Errorf("a Ready Node is shown:\n%s", r.stdout)
	}
	f.recovery("{prune: {after: 2h, minReadyEtcdMembers: 0, maxUnhealthy: 100%}}")
	r = f.run("plan", "--exit-code", "-o", "json")
	r.expect(t, exitOK)
	var plan struct {
		Targets []struct {
			Target, Kind, State string
			Resources           []struct {
				Name     string
				Findings []struct {
					Key, Verdict, Reason string
					NotBefore            time.Time
				}
			}
		}
	}
	if err := json.Unmarshal([]byte(r.stdout), &plan); err != nil {
		t.Fatal(err)
	}
	if len(plan.Targets) != 1 || plan.Targets[0].Kind != "nodeRecovery" || len(plan.Targets[0].Resources) != 2 {
		t.Fatalf("%+v", plan)
	}
	var notBefore time.Time
	for _, resource := range plan.Targets[0].Resources {
		finding := resource.Findings[0]
		if resource.Name != finding.Key {
			t.Errorf("%+v", resource)
		}
		if finding.Key == f.nodes[1] {
			notBefore = finding.NotBefore
		}
		if finding.Key == f.nodes[1] && (finding.Verdict != "Keep" || finding.Reason != "BelowThreshold" ||
			finding.NotBefore.Before(time.Now().Add(58*time.Minute)) || finding.NotBefore.After(time.Now().Add(62*time.Minute))) {
			t.Errorf("%+v", finding)
		}
	}
	f.run("plan").expect(t, exitOK, "not before "+notBefore.UTC().Format("2006"))
	for _, request := range f.proxy.Requests() {
		if request.Method != "GET" {
			t.Errorf("%s %s", request.Method, request.Path)
		}
	}
	f.recovery("{prune: {after: 10m, minReadyEtcdMembers: 0, maxUnhealthy: 100%}, infrastructure: [{name: hosts, " +
		"resource: {group: no.such, version: v1, resource: hosts}, match: {annotation: a/b}}], clusterAPI: " +
		"{kubeconfig: /nonexistent}}")
	// no Node names anything there
	f.run("plan").expect(t, exitFailed, "Prune", "infrastructure hosts: the API group no.such is not installed",
		"clusterAPI: ", "/nonexistent")
}

// taint gives the Node that is Unknown our taint, and another.
func (f *fixture) taint() {
	f.Helper()
	patch := []byte(
		`{"spec": {"taints": [{"key": "node.kubernetes.io/out-of-service", "value": "unstale", "effect": "NoExecute"}, {"key": "a", "effect": "NoSchedule"}]}}`)
	if _, err := f.server.Dynamic().Resource(apiserver.Nodes).Patch(f.Context(), f.nodes[1], types.MergePatchType,
		patch, metav1.PatchOptions{}); err != nil {
		f.Fatal(err)
	}
}

// untaint takes our taint off, and says which Nodes had it, or why it could not.
func TestUntaint(t *testing.T) {
	f := newRecoveryFixture(t)
	untaint := func() result { return runCLI(t, "untaint", "--kubeconfig", f.proxy.Kubeconfig(t)) }
	untaint().expect(t, exitOK, "no Node has the taint")
	f.taint()
	untaint().expect(t, exitOK, "node/"+f.nodes[1]+" untainted")
	if text := string(f.server.GetJSON(t, "/api/v1/nodes/"+f.nodes[1])); strings.Contains(text, "out-of-service") ||
		!strings.Contains(text, `"key":"a"`) {
		t.Error(text)
	}
	f.taint()
	f.proxy.SetFault(apiserver.On("PATCH nodes", apiserver.StatusFault(403, metav1.StatusReasonForbidden,
		"not on my watch")))
	untaint().expect(t, exitFailed, "Node "+f.nodes[1], "not on my watch")
	runCLI(t, "untaint", "--config", "x").expect(t, exitUsage, "unknown flag")
	runCLI(t, "untaint", "--kubeconfig", "/nonexistent").expect(t, exitUsage, "/nonexistent")
}

// The Job that the chart's uninstall ends with does its work, with the rights that the chart gives it.
func TestUninstallHook(t *testing.T) {
	f := newRecoveryFixture(t)
	text, err := chartest.Template(t, "config: {nodeRecovery: {}}", "--show-only", "templates/untaint-job.yaml")
	if err != nil {
		t.Fatal(err)
	}
	f.server.Apply(t, "", "apiVersion: v1\nkind: Namespace\nmetadata: {name: unstale}\n")
	var account string
	var args []string
	for _, obj := range f.server.Apply(t, "unstale", text) {
		if obj.GetKind() == "Job" {
			pod, _, _ := unstructured.NestedMap(obj.Object, "spec", "template", "spec")
			account, _ = pod["serviceAccountName"].(string)
			args, _, _ = unstructured.NestedStringSlice(pod["containers"].([]any)[0].(map[string]any), "args")
		}
	}
	f.taint()
	kubeconfig := apiserver.WriteKubeconfig(t, f.server.Token(t, "unstale", account, nil))
	f.server.WaitForNodeAccess(t, "system:serviceaccount:unstale:"+account, "patch")
	runCLI(t, append(args, "--kubeconfig", kubeconfig)...).expect(t, exitOK, "node/"+f.nodes[1]+" untainted")
}
