package chart

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/noderecovery"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// fakeMembers is the set of nodes with a live agent.
type fakeMembers map[string]bool

func (m fakeMembers) Alive(name string) bool                   { return m[name] }
func (m fakeMembers) Ping(_ context.Context, name string) bool { return m[name] }
func (m fakeMembers) Departed() []string                       { return nil }

// TestPruner verifies that the chart's RBAC rules and admission policies let a pruner taint two failed Nodes, untaint the
// one that recovers, and delete the other. It uses a fake clock.
func TestPruner(t *testing.T) {
	c := installChart(t, apiserver.Shared(t), testValues(basePresets, metadataTargets+strictPolicies))
	self, failed, recovered := apiserver.Unique("self"), apiserver.Unique("failed"), apiserver.Unique("recovered")
	optIn := map[string]string{"unstale.dev/removable": "true"}
	setReady := func(name, value string) {
		t.Helper()
		c.PatchStatus(t, apiserver.Nodes, "", name,
			fmt.Sprintf(`{"status":{"conditions":[{"type":"Ready","status":%q,"lastTransitionTime":%q}]}}`,
				value, time.Now().Add(-time.Hour).UTC().Format(time.RFC3339)))
	}
	c.CreateNode(t, self, map[string]string{"node-role.kubernetes.io/control-plane": ""})
	setReady(self, "True")
	for _, name := range []string{failed, recovered} {
		c.CreateNode(t, name, optIn)
		setReady(name, "Unknown")
	}

	api := c.serviceAccountConfig(t, "unstale-pruner", self)
	// Wait for the RBAC rules to take effect.
	for path, wantCode := range map[string]int{
		"/apis/storage.k8s.io/v1/volumeattachments":                                http.StatusOK,
		"/apis/unstale.dev/v1alpha1/sweepreports/unstale":                          http.StatusOK,
		"/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/" + failed: http.StatusNotFound,
	} {
		dryRunRequest{http.MethodGet, path, ""}.waitForResponse(t, api, wantCode, "")
	}
	client, err := kube.NewClient(api, "unstale-test")
	if err != nil {
		t.Fatal(err)
	}
	options := c.config.RecoveryOptions("unstale-test")
	live := fakeMembers{self: true}
	options.Self, options.Members = self, live
	recovery := noderecovery.New(options, client, zap.NewNop())
	now := time.Now()
	recovery.Now = func() time.Time { return now }
	reconcileUntil := func(desc string, done func() error) {
		t.Helper()
		apiserver.Eventually(t, desc, func() error {
			now = now.Add(20 * time.Second)
			if report, full := recovery.Reconcile(t.Context()); full && report.State != status.OK {
				t.Fatalf("%s: %s", report.State, report.Message)
			}
			return done()
		})
	}
	tainted := func(name string) bool {
		return strings.Contains(fmt.Sprint(c.Get(t, apiserver.Nodes, "", name).Object["spec"]), "value:unstale")
	}
	reconcileUntil("both Nodes to be tainted", func() error {
		if !tainted(failed) || !tainted(recovered) {
			return errors.New("a Node is not tainted")
		}
		return nil
	})
	setReady(recovered, "True")
	live[recovered] = true
	reconcileUntil("the failed Node to be deleted and the recovered one untainted", func() error {
		if c.Exists(t, apiserver.Nodes, "", failed) || tainted(recovered) {
			return errors.New("the failed Node exists, or the recovered one is tainted")
		}
		return nil
	})
}

// TestTaintSelectorWithEmptyValue verifies that a selector for a label without a value, such as a node role, does not
// admit Nodes that lack the label.
func TestTaintSelectorWithEmptyValue(t *testing.T) {
	t.Parallel()
	const label = "node-role.kubernetes.io/worker"
	c := installChart(t, apiserver.Start(t), `
config:
  mode: Enforce
  presets: []
  nodeRecovery:
    taint: {after: 60s, nodeSelector: {`+label+`: ""}}
`)
	c.CreateNodes(t, "self")
	c.CreateNode(t, "selected", map[string]string{label: ""})
	c.CreateNode(t, "other", map[string]string{"example.com/pool": "storage"})
	for _, name := range []string{"selected", "other"} {
		c.PatchStatus(t, apiserver.Nodes, "", name, `{"status":{"conditions":[{"type":"Ready","status":"Unknown"}]}}`)
	}

	pruner := c.serviceAccountConfig(t, "unstale-pruner", "self")
	const taint = `[{"op":"add","path":"/spec/taints/-","value":{"key":"node.kubernetes.io/out-of-service","value":"unstale","effect":"NoExecute"}}]`
	dryRunRequest{http.MethodPatch, "/api/v1/nodes/other", taint}.waitForResponse(t, pruner, http.StatusForbidden, "not opted in")
	dryRunRequest{http.MethodPatch, "/api/v1/nodes/selected", taint}.waitForResponse(t, pruner, http.StatusOK, "")
}
