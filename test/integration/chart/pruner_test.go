//go:build chart

package chart

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/agent/noderecovery"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// fakeMembers is the set of nodes with a live agent.
type fakeMembers map[string]bool

func (m fakeMembers) Alive(name string) bool                   { return m[name] }
func (m fakeMembers) Ping(_ context.Context, name string) bool { return m[name] }
func (m fakeMembers) Departed() []string                       { return nil }

// TestPruner verifies that the chart's RBAC rules and admission policies let a pruner taint failed Nodes, untaint one that
// recovers, and delete a worker, but not a control plane Node. It uses a fake clock.
func TestPruner(t *testing.T) {
	c := installChart(t, apiserver.Shared(t), testValues(basePresets, metadataTargets))
	self, failed, recovered := apiserver.Unique("self"), apiserver.Unique("failed"), apiserver.Unique("recovered")
	optIn := map[string]string{"unstale.dev/removable": "true"}
	setReady := func(name, value string) {
		t.Helper()
		c.PatchStatus(t, apiserver.Nodes, "", name,
			fmt.Sprintf(`{"status":{"conditions":[{"type":"Ready","status":%q,"lastTransitionTime":%q}]}}`,
				value, time.Now().Add(-time.Hour).UTC().Format(time.RFC3339)))
	}

	// The pruner runs on a healthy control plane Node. The other Nodes failed an hour ago.
	server := apiserver.Unique("server")
	c.CreateNode(t, server, map[string]string{"unstale.dev/removable": "true", "node-role.kubernetes.io/etcd": "true"})
	setReady(server, "Unknown")
	c.CreateNode(t, self, map[string]string{"node-role.kubernetes.io/control-plane": ""})
	setReady(self, "True")
	for _, name := range []string{failed, recovered} {
		c.CreateNode(t, name, optIn)
		setReady(name, "Unknown")
	}

	api := c.serviceAccountConfig(t, "unstale-pruner", self)
	// Wait for the RBAC rules to take effect.
	getRequest("/apis/storage.k8s.io/v1/volumeattachments").waitUntilAllowed(t, api)
	getRequest("/api/v1/persistentvolumes").waitUntilAllowed(t, api)
	getRequest(reportPath).waitUntilAllowed(t, api)
	getLease := getRequest("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/" + failed)
	getLease.waitForResponse(t, api, http.StatusNotFound, "") // allowed, but the Lease does not exist

	client, err := kube.NewClient(api, "unstale-test")
	if err != nil {
		t.Fatal(err)
	}
	options := c.config.RecoveryOptions("unstale-test")
	live := fakeMembers{self: true}
	options.Self = self
	options.Members = live
	recovery := noderecovery.New(options, client, zap.NewNop())
	now := time.Now()
	recovery.Now = func() time.Time { return now }

	// reconcileUntil runs the pruner, in steps of 20 seconds, until done returns nil.
	reconcileUntil := func(desc string, done func() error) {
		t.Helper()
		apiserver.Eventually(t, desc, func() error {
			now = now.Add(20 * time.Second)
			report, hasReport := recovery.Reconcile(t.Context())
			if hasReport && report.State != status.OK {
				t.Fatalf("%s: %s", report.State, report.Message)
			}
			return done()
		})
	}
	tainted := func(name string) bool {
		node := convert[corev1.Node](t, c.Get(t, apiserver.Nodes, "", name))
		return slices.ContainsFunc(node.Spec.Taints, func(taint corev1.Taint) bool { return taint.Value == "unstale" })
	}

	reconcileUntil("the failed Nodes to be tainted", func() error {
		if !tainted(failed) || !tainted(recovered) || !tainted(server) {
			return errors.New("a Node is not tainted")
		}
		return nil
	})

	// One of the Nodes comes back, and so does its agent.
	setReady(recovered, "True")
	live[recovered] = true
	reconcileUntil("the failed Node to be deleted and the recovered one untainted", func() error {
		if c.Exists(t, apiserver.Nodes, "", failed) || tainted(recovered) {
			return errors.New("the failed Node exists, or the recovered one is tainted")
		}
		return nil
	})
	if !tainted(server) {
		t.Error("the control plane Node lost its taint")
	}

	// The policy still keeps a pruner from tainting its own Node.
	own := apiserver.Unique("own")
	c.CreateNode(t, own, map[string]string{"unstale.dev/removable": "true", "node-role.kubernetes.io/etcd": "true"})
	setReady(own, "Unknown")
	jsonPatchRequest("/api/v1/nodes/"+own, addOutOfServiceTaint).
		waitUntilForbidden(t, c.serviceAccountConfig(t, "unstale-pruner", own), "own Node")
}

// TestTaintSelectorWithEmptyValue uses a nodeSelector with an empty label value, as is common for node roles. The
// admission policy must not let a pruner taint a Node that lacks the label.
func TestTaintSelectorWithEmptyValue(t *testing.T) {
	t.Parallel()
	const label = "node-role.kubernetes.io/worker"
	c := installChart(t, apiserver.Start(t), `
config:
  enforce: [nodeRecovery]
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
	jsonPatchRequest("/api/v1/nodes/other", addOutOfServiceTaint).waitUntilForbidden(t, pruner, "not opted in")
	jsonPatchRequest("/api/v1/nodes/selected", addOutOfServiceTaint).waitUntilAllowed(t, pruner)
}

// TestManagementKubeconfig renders the documented values for a separate management cluster. Only the pruners may get the
// kubeconfig, at the path that their configuration names.
func TestManagementKubeconfig(t *testing.T) {
	_, blocks := framework.SplitMarkdown(framework.ReadFile(t, filepath.Join(repoRoot(t), "docs/tasks/enable-node-recovery.md")))
	values := blocks[slices.IndexFunc(blocks, func(b framework.CodeBlock) bool { return strings.Contains(b.Text, "clusterAPI:") })].Text
	objects := renderObjects(t, values+"windows: {enabled: true}")
	directory := path.Dir(parseAgentConfig(t, objects).NodeRecovery.ClusterAPI.Kubeconfig)

	var holders []string
	for name, template := range podTemplates(t, objects) {
		pod := &template.Spec
		hasVolume := slices.ContainsFunc(pod.Volumes, func(v corev1.Volume) bool { return v.Name == "management" })
		hasMount := slices.ContainsFunc(pod.Containers[0].VolumeMounts, func(m corev1.VolumeMount) bool {
			return m.Name == "management" && m.MountPath == directory
		})
		if hasVolume != hasMount {
			t.Errorf("%s: has the volume: %t, mounts it at %s: %t", name, hasVolume, directory, hasMount)
		}
		if !hasVolume {
			continue
		}
		holders = append(holders, name)
		for _, os := range []string{"linux", "windows"} {
			if matchesNode(pod, map[string]string{corev1.LabelOSStable: os}) {
				t.Errorf("%s puts the kubeconfig on a %s worker", name, os)
			}
		}
	}
	if !slices.Equal(holders, []string{"unstale-pruner"}) {
		t.Errorf("%q have the kubeconfig, want only the pruners", holders)
	}

	// No container would start with a mount inside that of the ConfigMap.
	assertRejected(t, "holds the configuration", strings.ReplaceAll(values, "/etc/unstale-management", "/etc/unstale/management"))
	assertRejected(t, "holds the configuration", "extraVolumeMounts: [{name: a, mountPath: /etc/unstale/a}]")
}
