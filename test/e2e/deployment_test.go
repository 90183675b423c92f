//go:build linux && e2e

package e2e

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// deploymentValues is for a second release, whose target the DaemonSet's agents do not know.
const deploymentValues = `
kind: Deployment
image: {tag: dev, pullPolicy: Never}
config:
  enforce: [widgets]
  gracePeriod: 1s
  report: {name: single}
  presets: []
  entries:
  - {name: widgets, resource: {group: single.example.com, version: v1, resource: widgets}, paths: [{path: status.nodes}], trusted: true}
`

// TestDeployment verifies that the chart's Deployment runs in a restricted namespace, and removes a deleted Node's entry. When
// its own node loses power, it must go on elsewhere, and an upgrade must not wait for the pod on that node. The history
// must still show the first removal, and restore it.
func TestDeployment(t *testing.T) {
	c := useCluster(t)
	const namespace, release = "restricted", "unstale-single"
	helm := func(args ...string) {
		logStep("$ helm %s", strings.Join(args, " "))
		cmd := exec.Command("helm", append(args, "--namespace", namespace, "--kubeconfig", c.Kubeconfig)...)
		cmd.Stdin = strings.NewReader(deploymentValues)
		runCommand(t, cmd)
	}
	rollOut := func(tag string) {
		helm("upgrade", "--install", release, os.Getenv("UNSTALE_CHART"), "--values=-", "--set=image.tag="+tag)
		c.kubectl(t, "rollout", "status", "--namespace", namespace, "deployment/"+release, "--timeout=5m")
	}
	queryPods := func(jsonPath string) string {
		return c.query("pods", "--namespace", namespace, "--selector=app.kubernetes.io/component=agent", "-o=jsonpath="+jsonPath)
	}

	crd := apiserver.CRD{Group: "single.example.com"}
	c.Install(t, crd.YAML())
	defer c.Uninstall(t, crd.GVR())
	c.Apply(t, "default", `{apiVersion: single.example.com/v1, kind: Widget, metadata: {name: a}, status: {nodes: {node-1: {}, node-2: {}, node-3: {}}}}`)
	waitForEntries := func(description string, want ...string) {
		waitFor(t, description, func() error {
			nodes, _, _ := unstructured.NestedMap(c.Get(t, crd.GVR(), "default", "a").Object, "status", "nodes")
			if got := slices.Sorted(maps.Keys(nodes)); !slices.Equal(got, want) {
				return fmt.Errorf("got the entries %v, want %v", got, want)
			}
			return nil
		})
	}

	c.Apply(t, "", "{apiVersion: v1, kind: Namespace, metadata: {name: "+namespace+", labels: {pod-security.kubernetes.io/enforce: restricted}}}")
	rollOut("dev")
	defer helm("uninstall", release)
	c.kubectl(t, "wait", "--for=condition=Ready", "sweepreport/single", "--timeout=5m")
	pod, node, _ := strings.Cut(queryPods("{.items[0].metadata.name} {.items[0].spec.nodeName}"), " ")
	host := c.machines[slices.IndexFunc(c.machines, func(m *machine) bool { return m.name() == node })]
	deleted := c.machines[2] // not node-1, whose label the other tests need
	if deleted == host {
		deleted = c.machines[1]
	}
	remaining := slices.DeleteFunc([]string{"node-1", "node-2", "node-3"}, func(name string) bool { return name == deleted.name() })

	// The agent keeps running without its kubelet. Stopping that now overlaps the first removal with the wait for the eviction.
	host.stopKubelet(t)
	c.writers.allowRemoval(t, deleted)
	deleted.powerOff(t)
	c.kubectl(t, "delete", "node", deleted.name())
	waitForEntries("the agent to remove the entry of "+deleted.name(), remaining...)
	waitFor(t, "the agent to save its history", func() error {
		if agents := c.query("removals", "--selector=unstale.dev/report=single", "-o=jsonpath={.items[*].agent}"); agents != node {
			return fmt.Errorf("the history has removals by %q", agents)
		}
		return nil
	})

	host.powerOff(t)
	c.PatchStatus(t, crd.GVR(), "default", "a", `{"status": {"nodes": {"gone": {}}}}`)
	waitForEntries("the agent's replacement to remove a new stale entry", remaining...)

	// The first pod stays, because no kubelet confirms that it has stopped.
	rollOut("next")
	framework.Equal(t, c.Exists(t, apiserver.Pods, namespace, pod), true)
	framework.Equal(t, queryPods(`{.items[?(@.spec.containers[0].image=="ghcr.io/unstale/unstale:next")].status.phase}`), "Running")

	r := &reader{T: t, cluster: c, dir: t.TempDir()}
	r.run("kubectl annotate widgets.single.example.com a unstale.dev/keep=true")
	undo := strings.TrimSpace(r.blocks(undoGuide, "Undo the removals of agents")[0].Text)
	undo += " --config configmap:" + namespace + "/" + release // this is the second release
	row := regexp.MustCompile(`\d{4}-\d\d-\d\dT\S+Z +widgets +NodeNotFound +1 +default/a +` + deleted.name() + `\b`)
	if out := r.run(undo + " --node " + deleted.name()); !row.MatchString(out) {
		t.Error("kubectl does not list the removal")
	}
	if out := r.run(r.blocks(undoGuide, "The history")[0].Text); !strings.Contains(out, `"target":"widgets","node":"`+deleted.name()) {
		t.Error("the records do not name the deleted node")
	}
	waitForEntries("the entry to be restored", "node-1", "node-2", "node-3")
}
