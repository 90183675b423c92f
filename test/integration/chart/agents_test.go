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

// agentConfig is the configuration from the chart, as a file for agents on this machine.
func (c *cluster) agentConfig(t *testing.T) string {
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
		var config map[string]any
		if err := yaml.Unmarshal([]byte(text), &config); err != nil {
			t.Fatal(err)
		}
		config["gossip"].(map[string]any)["keyFile"] = key
		config["http"] = map[string]any{"debugAddress": "", "metricsAddress": ""}
		out, err := yaml.Marshal(config)
		if err != nil {
			t.Fatal(err)
		}
		file := filepath.Join(dir, "unstale.yaml")
		if err := os.WriteFile(file, out, 0o600); err != nil {
			t.Fatal(err)
		}
		return file
	}
	t.Fatal("no configuration")
	return ""
}

// path is where a target's resource is listed, or the one object that the target names is read.
func path(target *status.Target) string {
	r, at := target.Resource, ""
	if target.Namespace != "" {
		at = "/namespaces/" + target.Namespace
	}
	if at += "/" + r.Resource; target.Namespace != "" && len(target.Names) == 1 {
		at += "/" + target.Names[0]
	}
	return fmt.Sprintf("/apis/%s/%s%s", r.Group, r.Version, at)
}

// run starts agents with the chart's configuration and the tokens that their pods would have: the first node's is an
// agent, the second one's a pruner. stop ends them, and fails the test if they left a key behind or lacked a right.
func (c *cluster) run(t *testing.T, nodes ...string) (stop func()) {
	t.Helper()
	core, logs := observer.New(zap.InfoLevel)
	file := c.agentConfig(t)
	reads := []string{"/apis/unstale.dev/v1alpha1/sweepreports/unstale"}
	for _, target := range c.config.StatusTargets() {
		if presets.IsServed(t, c.Server, target.Resource.GroupVersion().String()) {
			reads = append(reads, path(&target))
		}
	}
	if c.config.Kernel != nil {
		reads = append(reads, "/api/v1/pods")
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, len(nodes))
	ips := []string{apiserver.LoopbackIP(), apiserver.LoopbackIP()}
	t.Setenv("HOST_IP", ips[0]) // as a pod has it
	for i, node := range nodes {
		api := c.token(t, []string{"unstale", "unstale-pruner"}[i], node)
		for _, read := range reads { // the server knows of the rights
			try{http.MethodGet, read, ""}.expect(t, api, http.StatusOK, "")
		}
		a, err := agent.New(agent.Options{
			ConfigFile: file, Node: node, Role: []gossip.Role{gossip.RoleAgent, gossip.RolePruner}[i], Version: "test",
			API: api, UserAgent: "unstale-test", Log: zap.New(core),
			Gossip: func(o *gossip.Config) {
				o.BindAddress, o.AdvertiseAddress = ips[i], ips[i]
				discover := o.Peers
				o.Peers = func(ctx context.Context) ([]string, error) {
					// no EndpointSlice may hold addresses of loopback
					_, err := discover(ctx)
					return []string{ips[0] + ":7947", ips[1] + ":7947"}, err
				}
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		go func() { ended <- a.Run(ctx) }()
	}
	return func() {
		t.Helper()
		cancel()
		for range nodes {
			if err := <-ended; err != nil {
				t.Errorf("an agent ended with %v", err)
			}
		}
		for _, entry := range logs.All() {
			if text := strings.ToLower(fmt.Sprint(entry.Message, entry.ContextMap())); strings.Contains(text,
				"forbidden") || strings.Contains(text, "not allowed") {
				t.Errorf("an agent lacks a right: %s", text)
			}
		}
	}
}

// leave makes an object for each of the cluster's own targets, with what these nodes have left there.
func (c *cluster) leave(t *testing.T, nodes ...string) {
	t.Helper()
	namespace := c.Namespace(t)
	apply := func(target *status.Target, name, rest string) {
		r := target.Resource
		c.Apply(t, namespace, fmt.Sprintf("apiVersion: %s/%s\nkind: %s\nmetadata: {name: %s%s\n", r.Group, r.Version,
			kindOf(r.Resource), name, rest))
	}
	each := func(format, separator string) string {
		var all []string
		for _, node := range nodes {
			all = append(all, strings.ReplaceAll(format, "NODE", node))
		}
		return strings.Join(all, separator)
	}
	for _, target := range c.own() {
		switch {
		case target.Objects != nil:
			for _, node := range nodes {
				apply(&target, node, "}")
			}
		case target.Name == "annotations":
			apply(&target, "shared", ", annotations: {"+each("NODE: x", ", ")+"}}")
		default:
			var fields []string
			for _, at := range target.Paths {
				fields = append(fields, map[string]string{
					"status.nodes":      "nodes: {" + each("NODE: {}", ", ") + "}",
					"status.failed":     "failed: [" + each("{name: NODE}", ", ") + "]",
					"status.names":      "names: [" + each("NODE", ", ") + "]",
					"status.conditions": "conditions: [" + each("{type: Ready-On-NODE}", ", ") + "]",
					"status.placements": "placements: [" + each("{nodeRef: {name: NODE}}", ", ") + "]",
				}[at.Path.String()])
			}
			apply(&target, "shared", "}\nstatus: {"+strings.Join(fields, ", ")+"}")
		}
	}
}

// left are the objects in which a node still stands and that are to be clean.
func (c *cluster) left(t *testing.T, node string) (objects []string) {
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
		if presets.Count(object, node) > 0 {
			objects = append(objects, object)
		}
	}
	return objects
}

// Agents with the chart's rights, and its policies in force, do all their work: in the resources of every preset what
// departed nodes left goes, and what lives stays.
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
	c := install(t, apiserver.Start(t), values(names, `
  - name: keys-with-pods
    resource: {group: chart.test, version: v1, resource: gadgets}
    paths: [{path: status.nodes}]
    livenessSource: {pods: {labelSelector: with=pods}}
    trusted: true
  - name: annotations
    resource: {group: chart.test, version: v1, resource: gauges}
    paths: [{path: metadata.annotations}]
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
	c.leave(t, append(presets.LiveNodes, presets.DeletedNode)...)
	for _, name := range names {
		presets.Apply(t, c.Server, name)
	}
	text := func() string { return presets.Dump(t, c.Server, c.config.StatusTargets()) }
	before := text()
	stop := c.run(t, nodes...)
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
	apiserver.Eventually(t, "all to be clean", func() error {
		if left := c.left(t, presets.DeletedNode); len(left) > 0 {
			return fmt.Errorf("the gone node still stands in %s", left)
		}
		return nil
	})
	stop()
	after := text()
	for _, name := range presets.KeptNames {
		if was, is := presets.Count(before, name), presets.Count(after, name); was != is {
			t.Errorf("%s stood in %d places, and stands in %d", name, was, is)
		}
	}
	if keys, _, _ := unstructured.NestedMap(c.Get(t, v1alpha1.SweepReports, "", "unstale").Object, "status",
		"nodes"); keys[nodes[0]] != nil || keys[nodes[1]] != nil {
		t.Errorf("keys that are left: %v", keys)
	}
}
