//go:build chart

package chart

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// firstDay is a cluster with an operator that has four kinds of per-node state: the keys of a map, conditions and finalizers in a
// Pool, and Members that the Pool owns.
type firstDay struct {
	*testing.T
	*cluster
	pools, members apiserver.CRD
	dir            string
	values         map[string]any // the chart's value config
}

// TestFirstDay follows an operator from init to an enforced cleanup and its undo, with the chart's permissions and policies. Nobody
// writes a target, and no command gets --config.
func TestFirstDay(t *testing.T) {
	t.Parallel()
	d := newFirstDay(t, "agent", "worker-1", "worker-2", "worker-3")
	before := d.stateOf("worker-3")
	framework.Equal(t, before, "condition condition finalizer key object")

	var generated map[string]any
	config := d.expect(0, "init", d.pools.GVR().GroupResource().String(), d.members.GVR().GroupResource().String())
	framework.Equal(t, yaml.Unmarshal([]byte(config), &generated), nil)
	d.values = map[string]any{"presets": []string{}, "gracePeriod": "1s", "entries": generated["entries"], "objects": generated["objects"]}
	d.upgrade()
	d.deliverConfig()
	d.startAgent("agent")
	d.waitFor(0, "Healthy", "status", "--exit-code")
	d.expect(0, "scan", "--exit-code")

	d.DeleteNode(t, "worker-3")
	d.waitFor(0, "Remove 4 entries and 1 object", "plan")
	d.waitFor(3, `worker-3 +deleted`, "scan", "--exit-code")
	d.waitFor(0, `Remove 4 entries and 1 object: +unstale sweep .*--config=configmap:unstale/unstale`, "why", "worker-3")
	framework.Equal(t, d.stateOf("worker-3"), before)

	// A pipeline can wait for the upgrade.
	d.values["enforce"] = []string{"*"}
	d.upgrade()
	d.expect(3, "status", "--exit-code")
	d.deliverConfig()
	if status := d.waitFor(0, "Healthy", "status", "--exit-code"); strings.Contains(status, " Report\n") {
		t.Errorf("status passes while a target only reports:\n%s", status)
	}
	d.waitFor(0, "0 stale, 0 blocked, 0 unverified, 5 removed", "status", "--exit-code")
	framework.Equal(t, []string{d.stateOf("worker-3"), d.stateOf("worker-2")}, []string{"", before})
	d.expect(0, "scan", "--exit-code")

	d.values["paused"] = true
	d.upgrade()
	d.deliverConfig()
	d.waitFor(0, "PAUSED: Agents remove nothing, because", "status")
	d.waitFor(0, "4 to restore", "undo", "--since=1h", "--create-objects", "--dry-run")
	next := regexp.MustCompile(`Restore the file: +unstale (.*)`).FindStringSubmatch(d.expect(1, "undo", "--since=1h", "--create-objects", "--yes"))
	if next == nil {
		t.Fatal("undo has written no file for the object")
	}
	d.expect(0, append(strings.Fields(next[1]), "--yes")...)
	framework.Equal(t, d.stateOf("worker-3"), before)
}

func newFirstDay(t *testing.T, nodes ...string) *firstDay {
	d := &firstDay{
		T: t, cluster: &cluster{Server: apiserver.Start(t)}, dir: t.TempDir(),
		pools:   apiserver.CRD{Group: "cache.example.com", Plural: "pools", Kind: "Pool"},
		members: apiserver.CRD{Group: "cache.example.com", Plural: "members", Kind: "Member"},
	}
	d.Install(t, d.pools.YAML()+"\n---\n"+d.members.YAML())
	d.CreateNodes(t, nodes...)
	forEachNode := func(item string) string {
		var items []string
		for _, node := range nodes {
			items = append(items, strings.ReplaceAll(item, "NODE", node))
		}
		return strings.Join(items, ", ")
	}
	pool := d.Apply(t, "default", fmt.Sprintf(
		"{apiVersion: cache.example.com/v1, kind: Pool, metadata: {name: main, finalizers: [%s]}, status: {nodes: {%s}, nodeConditions: [%s]}}",
		forEachNode("cache.example.com/node-NODE"), forEachNode("NODE: {size: 1}"),
		forEachNode("{node: NODE, type: Ready, status: 'True'}, {node: NODE, type: Synced, status: 'True'}")))[0]
	for _, node := range nodes {
		d.Apply(t, "default", fmt.Sprintf(`{apiVersion: cache.example.com/v1, kind: Member, spec: {nodeName: %s}, metadata: {name: main-%[1]s,
			labels: {app: cache}, ownerReferences: [{apiVersion: cache.example.com/v1, kind: Pool, name: main, uid: %s, controller: true}]}}`, node, pool.GetUID()))
	}
	return d
}

// stateOf lists the kinds of state that a node has.
func (d *firstDay) stateOf(node string) string {
	pool := d.Get(d.T, d.pools.GVR(), "default", "main")
	status := pool.Object["status"].(map[string]any)
	kinds := slices.Repeat([]string{"condition"}, strings.Count(toYAML(d.T, status["nodeConditions"]), node))
	if slices.Contains(pool.GetFinalizers(), "cache.example.com/node-"+node) {
		kinds = append(kinds, "finalizer")
	}
	if status["nodes"].(map[string]any)[node] != nil {
		kinds = append(kinds, "key")
	}
	if _, err := d.Dynamic().Resource(d.members.GVR()).Namespace("default").Get(d.Context(), "main-"+node, metav1.GetOptions{}); err == nil {
		kinds = append(kinds, "object")
	}
	return strings.Join(kinds, " ")
}

func (d *firstDay) upgrade() {
	d.cluster = installChart(d.T, d.Server, toYAML(d.T, map[string]any{"config": d.values}))
}

// deliverConfig does what a kubelet does with a changed ConfigMap. It also keeps the agent on loopback.
func (d *firstDay) deliverConfig() {
	var cfg map[string]any
	framework.Equal(d.T, yaml.Unmarshal([]byte(agentConfigText(d.T, d.objects)), &cfg), nil)
	cfg["gossip"], cfg["http"] = map[string]any{"insecure": true}, map[string]any{"debugAddress": "", "metricsAddress": ""}
	next := filepath.Join(d.dir, "next.yaml")
	writeFile(d.T, next, toYAML(d.T, cfg))
	framework.Equal(d.T, os.Rename(next, filepath.Join(d.dir, "unstale.yaml")), nil)
}

func (d *firstDay) command(args ...string) *exec.Cmd {
	cmd := exec.CommandContext(d.Context(), os.Args[0], args...)
	cmd.Env, cmd.Dir = append(os.Environ(), runCLIEnv+"=1", "KUBECONFIG="+d.Kubeconfig), d.dir
	return cmd
}

func (d *firstDay) startAgent(node string) {
	token := d.serviceAccountConfig(d.T, "unstale", node)
	for _, path := range d.agentReadPaths(d.T) {
		getRequest(path).waitUntilAllowed(d.T, token)
	}
	agent := d.command("agent", "--config", "unstale.yaml", "--node", node, "--kubeconfig", apiserver.WriteKubeconfig(d.T, token))
	agent.Env = append(agent.Env, "HOST_IP="+apiserver.LoopbackIP())
	framework.Equal(d.T, agent.Start(), nil)
	d.Cleanup(func() { _ = agent.Wait() }) // the test's context has killed it
}

// try returns the standard output of a command, and an error unless its exit code is the given one and its output matches.
func (d *firstDay) try(code int, pattern string, args ...string) (string, error) {
	var stderr strings.Builder
	cmd := d.command(args...)
	cmd.Stderr = &stderr
	out, _ := cmd.Output()
	if cmd.ProcessState.ExitCode() != code || !regexp.MustCompile(pattern).Match(out) {
		return "", fmt.Errorf("unstale %q exits with %d, want %d and %q:\n%s%s", args, cmd.ProcessState.ExitCode(), code, pattern, out, &stderr)
	}
	return string(out), nil
}

func (d *firstDay) expect(code int, args ...string) string {
	d.Helper()
	out, err := d.try(code, "", args...)
	if err != nil {
		d.Fatal(err)
	}
	return out
}

func (d *firstDay) waitFor(code int, pattern string, args ...string) (out string) {
	d.Helper()
	apiserver.Eventually(d.T, "the output of "+args[0], func() (err error) {
		out, err = d.try(code, pattern, args...)
		return err
	})
	return out
}
