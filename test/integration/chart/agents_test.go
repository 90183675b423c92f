package chart

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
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
	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/integration/presets"
)

// writeAgentConfig adapts the chart's agent configuration for in-process agents, and returns the path of the file.
func (c *cluster) writeAgentConfig(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	key := filepath.Join(dir, "gossip.key")
	if err := os.WriteFile(key, []byte(gossip.GenerateKey()+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, obj := range c.objects {
		text, ok, _ := unstructured.NestedString(obj.Object, "data", "unstale.yaml")
		if !ok {
			continue
		}
		var cfg map[string]any
		if err := yaml.Unmarshal([]byte(text), &cfg); err != nil {
			t.Fatal(err)
		}
		cfg["gossip"].(map[string]any)["keyFile"] = key
		cfg["http"] = map[string]any{"debugAddress": "", "metricsAddress": ""}
		out, err := yaml.Marshal(cfg)
		if err != nil {
			t.Fatal(err)
		}
		file := filepath.Join(dir, "unstale.yaml")
		if err := os.WriteFile(file, out, 0o600); err != nil {
			t.Fatal(err)
		}
		return file
	}
	t.Fatal("the chart rendered no agent configuration")
	return ""
}

// readPath returns the API path that an agent reads for a target: the collection, or the object if the target names one.
func readPath(target *status.Target) string {
	r, path := target.Resource, ""
	if target.Namespace != "" {
		path = "/namespaces/" + target.Namespace
	}
	if path += "/" + r.Resource; target.Namespace != "" && len(target.Names) == 1 {
		path += "/" + target.Names[0]
	}
	return fmt.Sprintf("/apis/%s/%s%s", r.Group, r.Version, path)
}

// startAgents starts in-process agents with the chart's configuration and pod-bound tokens: an agent on the first node,
// and a pruner on the optional second. stop shuts them down, and fails the test if one failed or was denied a request.
func (c *cluster) startAgents(t *testing.T, nodes ...string) (stop func()) {
	t.Helper()
	core, logs := observer.New(zap.InfoLevel)
	file := c.writeAgentConfig(t)
	reads := []string{"/apis/unstale.dev/v1alpha1/sweepreports/unstale"}
	for _, target := range c.config.StatusTargets() {
		if presets.IsServed(t, c.Server, target.Resource.GroupVersion().String()) {
			reads = append(reads, readPath(&target))
		}
	}
	if c.config.Kernel != nil {
		reads = append(reads, "/api/v1/pods")
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, len(nodes))
	ips := []string{apiserver.LoopbackIP(), apiserver.LoopbackIP()}
	t.Setenv("HOST_IP", ips[0]) // set by the downward API in a pod
	for i, node := range nodes {
		api := c.serviceAccountConfig(t, []string{"unstale", "unstale-pruner"}[i], node)
		for _, read := range reads { // wait for the RBAC rules to take effect
			dryRunRequest{http.MethodGet, read, ""}.waitForResponse(t, api, http.StatusOK, "")
		}
		a, err := agent.New(agent.Options{
			ConfigFile: file, Node: node, Role: []gossip.Role{gossip.RoleAgent, gossip.RolePruner}[i], Version: "test",
			API: api, UserAgent: "unstale-test", Log: zap.New(core),
			Gossip: func(o *gossip.Config) {
				o.BindAddress, o.AdvertiseAddress = ips[i], ips[i]
				discover := o.Peers
				o.Peers = func(ctx context.Context) ([]string, error) {
					// Run discovery to exercise its RBAC rule, but ignore the result: EndpointSlices cannot hold loopback IPs.
					_, err := discover(ctx)
					return []string{ips[0] + ":7947", ips[1] + ":7947"}, err
				}
			},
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
		for _, entry := range logs.All() {
			text := strings.ToLower(fmt.Sprint(entry.Message, entry.ContextMap()))
			if strings.Contains(text, "forbidden") || strings.Contains(text, "not allowed") {
				t.Errorf("an agent was denied a request: %s", text)
			}
		}
	}
}

// createCustomTargetState creates entries or objects for the given nodes in each custom target.
func (c *cluster) createCustomTargetState(t *testing.T, nodes ...string) {
	t.Helper()
	namespace := c.Namespace(t)
	apply := func(target *status.Target, name, rest string) {
		r := target.Resource
		c.Apply(t, namespace, fmt.Sprintf("apiVersion: %s/%s\nkind: %s\nmetadata: {name: %s%s\n", r.Group, r.Version,
			kindOf(r.Resource), name, rest))
	}
	perNode := func(format, separator string) string {
		var all []string
		for _, node := range nodes {
			all = append(all, strings.ReplaceAll(format, "NODE", node))
		}
		return strings.Join(all, separator)
	}
	for _, target := range c.customTargets() {
		switch {
		case target.Objects != nil:
			for _, node := range nodes {
				apply(&target, node, "}")
			}
		case target.Name == "annotations":
			apply(&target, "shared", ", annotations: {"+perNode("on-NODE: x", ", ")+"}}")
		default:
			var fields []string
			for _, entryPath := range target.Paths {
				fields = append(fields, map[string]string{
					"status.nodes":      "nodes: {" + perNode("NODE: {}", ", ") + "}",
					"status.failed":     "failed: [" + perNode("{name: NODE}", ", ") + "]",
					"status.names":      "names: [" + perNode("NODE", ", ") + "]",
					"status.conditions": "conditions: [" + perNode("{type: Ready-On-NODE}", ", ") + "]",
					"status.placements": "placements: [" + perNode("{nodeRef: {name: NODE}}", ", ") + "]",
				}[entryPath.Path.String()])
			}
			apply(&target, "shared", "}\nstatus: {"+strings.Join(fields, ", ")+"}")
		}
	}
}

// objectsMentioning returns the objects that still mention node. It ignores targets that only report, or whose grace
// period outlasts the test.
func (c *cluster) objectsMentioning(t *testing.T, node string) (objects []string) {
	t.Helper()
	reported := map[schema.GroupVersionResource]bool{}
	for _, target := range c.config.StatusTargets() {
		if target.Mode == status.Report {
			reported[target.Resource] = true
		}
	}
	all := presets.Dump(t, c.Server, slices.DeleteFunc(c.config.StatusTargets(),
		func(t status.Target) bool { return reported[t.Resource] || t.GracePeriod > time.Minute }))
	for object := range strings.Lines(all) {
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

func testAgentsWork(t *testing.T, extraValues string) {
	var names []string
	for _, p := range config.Presets() {
		if len(p.Entries)+len(p.Objects) > 0 {
			names = append(names, p.Name)
		}
	}
	c := installChart(t, apiserver.Start(t), testValues(names, `
  - name: keys-with-pods
    resource: {group: chart.test, version: v1, resource: gadgets}
    paths: [{path: status.nodes}]
    livenessSource: {pods: {labelSelector: with=pods}}
    trusted: true
  - name: annotations
    resource: {group: chart.test, version: v1, resource: gauges}
    paths: [{path: metadata.annotations, pattern: "^on-(.+)$"}]
    trusted: true
  objects:
  - name: objects-with-pods
    resource: {group: chart.test, version: v1, resource: gears}
    nodeName: {name: {}}
    livenessSource: {pods: {labelSelector: with=pods}}
    trusted: true
`+extraValues))
	nodes := []string{apiserver.Unique("agent"), apiserver.Unique("pruner")}
	c.CreateNodes(t, slices.Concat(nodes, presets.LiveNodes, []string{presets.DeletedNode})...)
	for _, node := range presets.LiveNodes {
		c.CreatePod(t, c.Namespace(t), "p", node, map[string]string{"with": "pods"})
	}
	c.createCustomTargetState(t, append(presets.LiveNodes, presets.DeletedNode)...)
	for _, name := range names {
		presets.Apply(t, c.Server, name)
	}
	dump := func() string { return presets.Dump(t, c.Server, c.config.StatusTargets()) }
	before := dump()
	stop := c.startAgents(t, nodes...)
	apiserver.Eventually(t, "all targets and both agents in the SweepReport", func() error {
		var report v1alpha1.SweepReport
		if err := json.Unmarshal(c.GetJSON(t, "/apis/unstale.dev/v1alpha1/sweepreports/unstale"), &report); err != nil {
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
		if agents := report.Status.Nodes; !agents[nodes[0]].Applied || !agents[nodes[1]].Applied {
			return fmt.Errorf("got agents %v, want %v", agents, nodes)
		}
		if !meta.IsStatusConditionTrue(report.Status.Conditions, v1alpha1.ConditionReady) {
			return fmt.Errorf("not Ready: %v", report.Status.Conditions)
		}
		return nil
	})
	c.DeleteNode(t, presets.DeletedNode)
	apiserver.Eventually(t, "the state of the deleted node to be removed", func() error {
		if remaining := c.objectsMentioning(t, presets.DeletedNode); len(remaining) > 0 {
			return fmt.Errorf("the deleted node is still in %s", remaining)
		}
		return nil
	})
	stop()
	after := dump()
	for _, name := range presets.KeptNames {
		if want, got := presets.Count(before, name), presets.Count(after, name); got != want {
			t.Errorf("%s occurs %d times after the cleanup, want %d", name, got, want)
		}
	}
	keys, _, _ := unstructured.NestedMap(c.Get(t, v1alpha1.SweepReports, "", "unstale").Object, "status", "nodes")
	if keys[nodes[0]] != nil || keys[nodes[1]] != nil {
		t.Errorf("the stopped agents left entries in the SweepReport: %v", keys)
	}
}
