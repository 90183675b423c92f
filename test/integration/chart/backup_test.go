//go:build chart

package chart

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status/undo"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestDeletedObjectOutlivesAgent kills an agent that has only the chart's permissions, once it has deleted an object. The commands
// that undo prints must restore that object with its status.
func TestDeletedObjectOutlivesAgent(t *testing.T) {
	t.Parallel()
	const targets = "gracePeriod: 1s, enforce: [own], objects: [{name: own, trusted: true, namespace: unstale, nodeName: {name: {}}, " +
		"resource: {group: backup.test, version: v1, resource: widgets}}]"
	crd, server := apiserver.CRD{Group: "backup.test"}, apiserver.Start(t)
	server.Install(t, crd.YAML())
	c := installChart(t, server, "config: {presets: [], "+targets+"}")
	c.CreateNodes(t, "agent")
	c.Apply(t, "unstale", "{apiVersion: backup.test/v1, kind: Widget, metadata: {name: gone}, spec: {size: 3}, status: {phase: Ready}}")
	before := c.Get(t, crd.GVR(), "unstale", "gone")

	dir := t.TempDir()
	config := filepath.Join(dir, "unstale.yaml")
	writeFile(t, config, fmt.Sprintf(`{apiVersion: unstale.dev/v1alpha1, kind: AgentConfiguration, %s,
gossip: {bindAddress: %s, insecure: true}, http: {debugAddress: "", metricsAddress: ""}}`, targets, apiserver.LoopbackIP()))
	command := func(args ...string) *exec.Cmd {
		cmd := exec.Command(os.Args[0], args...)
		cmd.Env, cmd.Dir = append(os.Environ(), runCLIEnv+"=1"), dir
		return cmd
	}
	token := apiserver.WriteKubeconfig(t, c.serviceAccountConfig(t, "unstale", "agent"))
	agent := command("agent", "--config", config, "--node", "agent", "--kubeconfig", token)
	if err := agent.Start(); err != nil {
		t.Fatal(err)
	}
	defer agent.Process.Kill()
	apiserver.Eventually(t, "the deletion", func() error {
		if c.Exists(t, crd.GVR(), "unstale", "gone") {
			return errors.New("the object exists")
		}
		return nil
	})
	agent.Process.Kill()
	agent.Wait()
	// The agent may have been faster than the signal.
	records := metav1.ListOptions{LabelSelector: undo.RemovalSelector("unstale")}
	framework.Equal(t, c.Dynamic().Resource(v1alpha1.Removals).DeleteCollection(t.Context(), metav1.DeleteOptions{}, records), nil)

	out, _ := command("undo", "--since=1h", "--create-objects", "--yes", "--config", config, "--kubeconfig", c.Kubeconfig).CombinedOutput()
	next := regexp.MustCompile(`Restore the file: +\S+ (.*)`).FindSubmatch(out)
	if next == nil || c.Exists(t, crd.GVR(), "unstale", "gone") {
		t.Fatalf("want only a file to review, got:\n%s", out)
	}
	if out, err := command(append(strings.Fields(string(next[1])), "--yes")...).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	after := c.Get(t, crd.GVR(), "unstale", "gone")
	framework.Equal(t, after.Object["spec"], before.Object["spec"])
	framework.Equal(t, toYAML(t, after.Object["status"]), "phase: Ready\n")
}
