//go:build chart

package chart

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/agent"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/integration/presets"
)

// writeAgentConfig writes the chart's agent configuration to a file, and returns the file's path. It substitutes a
// temporary gossip key and disables the HTTP endpoints, so that agents can run in this process.
func (c *cluster) writeAgentConfig(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	keyFile := filepath.Join(dir, "gossip.key")
	if err := os.WriteFile(keyFile, []byte(gossip.GenerateKey()+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	var cfg map[string]any
	if err := yaml.Unmarshal([]byte(agentConfigText(t, c.objects)), &cfg); err != nil {
		t.Fatal(err)
	}
	cfg["gossip"].(map[string]any)["keyFile"] = keyFile
	cfg["http"] = map[string]any{"debugAddress": "", "metricsAddress": ""}
	text, err := yaml.Marshal(cfg)
	if err != nil {
		t.Fatal(err)
	}

	file := filepath.Join(dir, "unstale.yaml")
	if err := os.WriteFile(file, text, 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// readPath returns the API path that an agent reads for a target. That is the path of a single object if the target has
// a namespace and exactly one name. Otherwise, it is the path of the collection.
func readPath(target *status.Target) string {
	gvr := target.Resource
	prefix := "/apis/" + gvr.Group + "/" + gvr.Version
	if target.Namespace == "" {
		return prefix + "/" + gvr.Resource
	}
	collection := prefix + "/namespaces/" + target.Namespace + "/" + gvr.Resource
	if len(target.Names) == 1 {
		return collection + "/" + target.Names[0]
	}
	return collection
}

// agentReadPaths returns the API paths of the SweepReport and the targets, which an agent must be able to read.
func (c *cluster) agentReadPaths(t *testing.T) []string {
	t.Helper()
	paths := []string{reportPath}
	for _, target := range c.config.StatusTargets() {
		if presets.IsServed(t, c.Server, target.Resource.GroupVersion().String()) {
			paths = append(paths, readPath(&target))
		}
	}
	if c.config.Kernel != nil {
		paths = append(paths, "/api/v1/pods")
	}
	return paths
}

// startAgents starts in-process agents with the chart's configuration and pod-bound tokens. The first node gets a
// regular agent. The optional second node gets a pruner. The returned function shuts the agents down, and fails the
// test if an agent failed or was denied a request.
func (c *cluster) startAgents(t *testing.T, nodes ...string) (stop func()) {
	t.Helper()
	core, logs := observer.New(zap.InfoLevel)
	configFile := c.writeAgentConfig(t)
	readPaths := c.agentReadPaths(t)
	agentIP, prunerIP := apiserver.LoopbackIP(), apiserver.LoopbackIP()
	t.Setenv("HOST_IP", agentIP) // set by the downward API in a pod
	pods := []struct {
		serviceAccount string
		role           gossip.Role
		ip             string
	}{
		{serviceAccount: "unstale", role: gossip.RoleAgent, ip: agentIP},
		{serviceAccount: "unstale-pruner", role: gossip.RolePruner, ip: prunerIP},
	}

	const defaultGossipPort = ":7947"
	peers := []string{agentIP + defaultGossipPort, prunerIP + defaultGossipPort}

	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, len(nodes))
	for i, node := range nodes {
		pod := pods[i]
		api := c.serviceAccountConfig(t, pod.serviceAccount, node)
		for _, path := range readPaths { // wait for the RBAC rules to take effect
			getRequest(path).waitUntilAllowed(t, api)
		}
		a, err := agent.New(agent.Options{
			ConfigFile: configFile,
			Node:       node,
			Role:       pod.role,
			Version:    "test",
			API:        api,
			UserAgent:  "unstale-test",
			Log:        zap.New(core),
			Gossip:     func(cfg *gossip.Config) { gossipOnLoopback(cfg, pod.ip, peers...) },
		})
		if err != nil {
			t.Fatal(err)
		}
		go func() { done <- a.Run(ctx) }()
	}

	return func() {
		t.Helper()
		cancel()
		for range nodes {
			if err := <-done; err != nil {
				t.Errorf("agent failed: %v", err)
			}
		}
		assertNoDenials(t, logs)
	}
}

// gossipOnLoopback makes an agent listen on the given IP and join the given peers. Peer discovery still runs, in order
// to exercise its RBAC rule. The discovered addresses are ignored, because EndpointSlices cannot hold loopback IPs.
func gossipOnLoopback(cfg *gossip.Config, ip string, peers ...string) {
	cfg.BindAddress = ip
	cfg.AdvertiseAddress = ip
	discover := cfg.Peers
	cfg.Peers = func(ctx context.Context) ([]string, error) {
		_, err := discover(ctx)
		return slices.Clone(peers), err
	}
}

// assertNoDenials fails the test if an agent has logged that a request was denied.
func assertNoDenials(t *testing.T, logs *observer.ObservedLogs) {
	t.Helper()
	for _, entry := range logs.All() {
		text := strings.ToLower(fmt.Sprint(entry.Message, entry.ContextMap()))
		if strings.Contains(text, "forbidden") || strings.Contains(text, "not allowed") {
			t.Errorf("an agent was denied a request: %s", text)
		}
	}
}

// createCustomTargetState creates state for the given nodes in each target that does not come from a preset:
//   - An object target gets one object per node.
//   - An entry target gets one object named "shared", with entries for all nodes.
func (c *cluster) createCustomTargetState(t *testing.T, nodes ...string) {
	t.Helper()
	// joinPerNode repeats template for each node, with the node's name in place of NODE.
	joinPerNode := func(template string) string {
		var entries []string
		for _, node := range nodes {
			entries = append(entries, strings.ReplaceAll(template, "NODE", node))
		}
		return strings.Join(entries, ", ")
	}
	statusFieldByPath := map[string]string{
		"status.nodes":      "nodes: {" + joinPerNode("NODE: {}") + "}",
		"status.failed":     "failed: [" + joinPerNode("{name: NODE}") + "]",
		"status.names":      "names: [" + joinPerNode("NODE") + "]",
		"status.conditions": "conditions: [" + joinPerNode("{type: Ready-On-NODE}") + "]",
		"status.placements": "placements: [" + joinPerNode("{nodeRef: {name: NODE}}") + "]",
	}

	namespace := c.Namespace(t)
	for _, target := range c.customTargets() {
		gvr := target.Resource
		header := fmt.Sprintf("apiVersion: %s/%s\nkind: %s\n", gvr.Group, gvr.Version, kindOf(gvr.Resource))
		switch {
		case target.Objects != nil:
			for _, node := range nodes {
				c.Apply(t, namespace, header+"metadata: {name: "+node+"}\n")
			}
		case target.Name == "annotations": // in extraTargets; its keys have the form on-NODE
			c.Apply(t, namespace, header+"metadata: {name: shared, annotations: {"+joinPerNode("on-NODE: x")+"}}\n")
		default:
			var fields []string
			for _, entryPath := range target.Paths {
				fields = append(fields, statusFieldByPath[entryPath.Path.String()])
			}
			c.Apply(t, namespace, header+"metadata: {name: shared}\nstatus: {"+strings.Join(fields, ", ")+"}\n")
		}
	}
}

// objectsMentioning returns the JSON of the targets' objects that still mention the given node. It ignores the state
// that the agents are not expected to remove:
//   - resources that have a target in Report mode;
//   - targets whose grace period outlasts the test;
//   - objects that the test data marks as kept.
func (c *cluster) objectsMentioning(t *testing.T, node string) []string {
	t.Helper()
	reportOnly := map[schema.GroupVersionResource]bool{}
	for _, target := range c.config.StatusTargets() {
		if target.Mode == status.Report {
			reportOnly[target.Resource] = true
		}
	}
	targets := slices.DeleteFunc(c.config.StatusTargets(), func(target status.Target) bool {
		return reportOnly[target.Resource] || target.GracePeriod > time.Minute
	})

	var objects []string
	for object := range strings.Lines(presets.Dump(t, c.Server, targets)) {
		if presets.Count(object, node) > 0 && !strings.Contains(object, presets.KeptAnnotation) {
			objects = append(objects, object)
		}
	}
	return objects
}

// TestAgentsWork verifies that the chart's RBAC rules and admission policies let agents remove the state of a deleted
// node in every preset, and that the state of live nodes is kept.
func TestAgentsWork(t *testing.T) {
	t.Run("default policies", func(t *testing.T) { testAgentsWork(t, "") })
	t.Run("strict policies", func(t *testing.T) { testAgentsWork(t, strictPolicies) })
}

// extraTargets extends testValues with targets for status keys, annotations and objects.
const extraTargets = `
  - name: extra-keys
    resource: {group: chart.test, version: v1, resource: gadgets}
    paths: [{path: status.nodes}]
    trusted: true
  - name: annotations
    resource: {group: chart.test, version: v1, resource: gauges}
    paths: [{path: metadata.annotations, pattern: "^on-(.+)$"}]
    trusted: true
  objects:
  - name: extra-objects
    resource: {group: chart.test, version: v1, resource: gears}
    nodeName: {name: {}}
    trusted: true
`

// testAgentsWork runs TestAgentsWork with additional chart values.
func testAgentsWork(t *testing.T, extraValues string) {
	// Create state for two live nodes and for one that is about to be deleted, in every target.
	presetNames := presets.Names()
	c := installChart(t, apiserver.Start(t), testValues(presetNames, extraTargets+extraValues))
	agentNodes := []string{apiserver.Unique("agent"), apiserver.Unique("pruner")}
	nodesWithState := slices.Concat(presets.LiveNodes, []string{presets.DeletedNode})
	c.CreateNodes(t, slices.Concat(agentNodes, nodesWithState)...)
	c.createCustomTargetState(t, nodesWithState...)
	for _, name := range presetNames {
		presets.Apply(t, c.Server, name)
	}
	before := presets.Dump(t, c.Server, c.config.StatusTargets())

	// Delete the Node once the agents have swept every target, and wait for the cleanup.
	stop := c.startAgents(t, agentNodes...)
	apiserver.Eventually(t, "all targets and both agents in the SweepReport", func() error {
		return c.checkReportIsComplete(t, agentNodes)
	})
	c.DeleteNode(t, presets.DeletedNode)
	apiserver.Eventually(t, "the state of the deleted node to be removed", func() error {
		if remaining := c.objectsMentioning(t, presets.DeletedNode); len(remaining) > 0 {
			return fmt.Errorf("the deleted node is still in %s", remaining)
		}
		return nil
	})
	stop()

	// All other state must be intact, and the agents must have removed themselves from the SweepReport.
	after := presets.Dump(t, c.Server, c.config.StatusTargets())
	for _, name := range presets.KeptNames {
		if want, got := presets.Count(before, name), presets.Count(after, name); got != want {
			t.Errorf("%s occurs %d times after the cleanup, want %d", name, got, want)
		}
	}
	report := c.Get(t, v1alpha1.SweepReports, "", "unstale")
	entries, _, _ := unstructured.NestedMap(report.Object, "status", "nodes")
	for _, node := range agentNodes {
		if entries[node] != nil {
			t.Errorf("the stopped agent on %s left its entry in the SweepReport: %v", node, entries)
		}
	}
}

// checkReportIsComplete returns an error unless the SweepReport shows all of the following:
//   - Every target is OK, or NotInstalled if the target's API is too new for the server.
//   - The agents on the given nodes have applied their configuration.
//   - The Ready condition is true.
func (c *cluster) checkReportIsComplete(t *testing.T, agentNodes []string) error {
	var report v1alpha1.SweepReport
	if err := json.Unmarshal(c.GetJSON(t, reportPath), &report); err != nil {
		return err
	}
	for _, target := range c.config.StatusTargets() {
		want := status.OK
		if !presets.IsServed(t, c.Server, target.Resource.GroupVersion().String()) {
			want = status.NotInstalled
		}
		if got := report.Status.Target(target.Name); got == nil || got.State != want {
			return fmt.Errorf("%s: got %+v, want state %s", target.Name, got, want)
		}
	}
	for _, node := range agentNodes {
		if !report.Status.Nodes[node].Applied {
			return fmt.Errorf("got agents %v, want %v", report.Status.Nodes, agentNodes)
		}
	}
	if !meta.IsStatusConditionTrue(report.Status.Conditions, v1alpha1.ConditionReady) {
		return fmt.Errorf("not Ready: %v", report.Status.Conditions)
	}
	return nil
}
