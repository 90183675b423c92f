package app

import (
	"net/http"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// taintUnknownNode adds unstale's out-of-service taint and an unrelated one.
func (f *recoveryFixture) taintUnknownNode() {
	f.Helper()
	const patch = `{"spec": {"taints": [
		{"key": "node.kubernetes.io/out-of-service", "value": "unstale", "effect": "NoExecute"},
		{"key": "unrelated", "effect": "NoSchedule"}
	]}}`
	nodes := f.server.Dynamic().Resource(apiserver.Nodes)
	_, err := nodes.Patch(f.Context(), f.unknownNode, types.MergePatchType, []byte(patch), metav1.PatchOptions{})
	if err != nil {
		f.Fatal(err)
	}
}

// TestUntaint verifies that untaint removes only unstale's taint, and reports a Node that it cannot patch.
func TestUntaint(t *testing.T) {
	f := newRecoveryFixture(t)
	untaint := func() result { return runCLI(t, "untaint", "--kubeconfig", f.kubeconfig) }
	untaint().expect(t, exitOK, "no Node has the taint")

	f.taintUnknownNode()
	runCLI(t, "untaint", "--dry-run", "--kubeconfig", f.kubeconfig).expect(t, exitOK, "node/"+f.unknownNode+" untainted (dry run)")
	f.expectNoWrites()
	untaint().expect(t, exitOK, "node/"+f.unknownNode+" untainted")
	node := string(f.server.GetJSON(t, "/api/v1/nodes/"+f.unknownNode))
	if strings.Contains(node, "out-of-service") || !strings.Contains(node, `"key":"unrelated"`) {
		t.Errorf("got Node %s, want only the unrelated taint", node)
	}

	f.taintUnknownNode()
	f.proxy.SetFault(apiserver.On("PATCH nodes",
		apiserver.StatusFault(http.StatusForbidden, metav1.StatusReasonForbidden, "denied by a policy")))
	untaint().expect(t, exitFailed, "Node "+f.unknownNode, "denied by a policy")
}

// TestUntaintUsage verifies that untaint takes no configuration file, and reports a missing kubeconfig.
func TestUntaintUsage(t *testing.T) {
	runCLI(t, "untaint", "--config", "x").expect(t, exitUsage, "unknown flag")
	runCLI(t, "untaint", "--kubeconfig", "/nonexistent").expect(t, exitUsage, "/nonexistent")
}
