//go:build linux && e2e

package e2e

import (
	"fmt"
	"os/exec"
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestUninstallClearsKeys verifies that a fresh installation becomes Healthy, and that uninstalling it as documented
// leaves no key in a target with clearOnStop, even if the agents have lost their Service.
func TestUninstallClearsKeys(t *testing.T) {
	c := useCluster(t)
	c.installed = false // the next test reinstalls the chart
	uninstall := func() {
		runCommand(t, exec.Command("helm", "uninstall", "unstale", "--namespace", "unstale", "--kubeconfig", c.Kubeconfig))
		waitFor(t, "the agents to exit", func() error {
			if pods := c.query("pods", "--namespace", "unstale", "-o=name"); pods != "" {
				return fmt.Errorf("remaining pods: %s", pods)
			}
			return nil
		})
	}
	uninstall()

	crd := apiserver.CRD{Group: "cleared.example.com"}
	c.Install(t, crd.YAML())
	defer c.Uninstall(t, crd.GVR())
	c.Apply(t, "default", `{apiVersion: cleared.example.com/v1, kind: Widget, metadata: {name: a}, status: {nodes: {node-1: {}, node-2: {}, node-3: {}}}}`)
	countKeys := func() int {
		nodes, _, _ := unstructured.NestedMap(c.Get(t, crd.GVR(), "default", "a").Object, "status", "nodes")
		return len(nodes)
	}
	const target = "config.entries[0]."
	c.helmUpgrade(t, target+"name=cleared", target+"clearOnStop=true", target+"paths[0].path=status.nodes",
		target+"resource.group="+crd.Group, target+"resource.version=v1", target+"resource.resource=widgets")
	c.waitForAgents(t)
	c.kubectl(t, "wait", `--for=jsonpath={.status.conditions[?(@.type=="Ready")].reason}=OK`, "sweepreport/unstale", "--timeout=5m")
	c.kubectl(t, "delete", "services", "--namespace", "unstale", "--all", "--cascade=foreground")
	framework.Equal(t, countKeys(), len(c.machines))

	r := &reader{T: t, cluster: c, dir: t.TempDir()}
	r.run(r.blocks(uninstallGuide, "With clearOnStop")[0].Text)
	uninstall()
	framework.Equal(t, countKeys(), 0)
}
