//go:build chart

package chart

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	appsv1 "k8s.io/api/apps/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/agent"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/integration/presets"
)

// writeAgentConfig writes the chart's agent configuration to a file, and returns the file's path. It substitutes a
// temporary gossip key and disables the HTTP endpoints, so that agents can run in this process.
func (c *cluster) writeAgentConfig(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	keyFile := filepath.Join(dir, "gossip.key")
	writeFile(t, keyFile, gossip.GenerateKey()+"\n")

	var cfg map[string]any
	if err := yaml.Unmarshal([]byte(agentConfigText(t, c.objects)), &cfg); err != nil {
		t.Fatal(err)
	}
	cfg["gossip"].(map[string]any)["keyFile"] = keyFile
	cfg["http"] = map[string]any{"debugAddress": "", "metricsAddress": ""}

	file := filepath.Join(dir, "unstale.yaml")
	writeFile(t, file, toYAML(t, cfg))
	return file
}

// readPath returns the API path that an agent reads for a target. That is the path of a single object if the target has
// a namespace and names. Otherwise, it is the path of the collection.
func readPath(target *status.Target) string {
	gvr := target.Resource
	prefix := "/apis/" + gvr.Group + "/" + gvr.Version
	if gvr.Group == "" {
		prefix = "/api/v1"
	}
	if target.Namespace == "" {
		return prefix + "/" + gvr.Resource
	}
	collection := prefix + "/namespaces/" + target.Namespace + "/" + gvr.Resource
	if len(target.Names) > 0 {
		return collection + "/" + target.Names[0]
	}
	return collection
}

// agentReadPaths returns the API paths of the SweepReport and the targets, which an agent must be able to read.
func (c *cluster) agentReadPaths(t *testing.T) []string {
	t.Helper()
	paths := []string{reportPath}
	for _, target := range c.config.StatusTargets() {
		paths = append(paths, readPath(&target))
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

	// Agents wait for their Service to list one of their nodes. An EndpointSlice cannot hold their loopback IPs.
	c.Apply(t, "unstale", `apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: unstale, labels: {kubernetes.io/service-name: unstale}}
addressType: IPv4
endpoints: [{nodeName: `+nodes[0]+`, addresses: [192.0.2.1]}]
`)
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
// to exercise its RBAC rule.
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

// expandNodes repeats each part of text that is between « and » for every node, with the node's name in place of NODE.
func expandNodes(text string, nodes []string) string {
	return regexp.MustCompile(`«[^»]*»`).ReplaceAllStringFunc(text, func(part string) string {
		var expanded strings.Builder
		for _, node := range nodes {
			expanded.WriteString(strings.ReplaceAll(strings.Trim(part, "«»"), "NODE", node))
		}
		return expanded.String()
	})
}

// shapeTargets extends testValues with a target of every other shape.
const shapeTargets = `
  - name: named
    resource: {group: chart.test, version: v1, resource: gadgets}
    names: [selected]
    paths: [{path: status.nodes}]
    trusted: true
  - name: named-in-namespace
    resource: {group: chart.test, version: v1, resource: gauges}
    namespace: here
    names: [selected]
    paths: [{path: "status.groups[example.com/a].nodes"}]
    trusted: true
  - name: cluster-scoped-with-two-keys
    resource: {group: chart.test, version: v1, resource: clustergadgets}
    names: [selected]
    paths: [{path: status.devices, pattern: "^(.+)/gpu-[01]$"}]
    trusted: true
  - name: finalizers
    resource: {group: chart.test, version: v1, resource: gizmos}
    namespace: here
    paths: [{path: metadata.finalizers, pattern: '^chart\.test/on-(.+)$'}]
    trusted: true
  - name: deployment-metadata
    resource: {group: apps, version: v1, resource: deployments}
    namespace: here
    paths:
    - {path: metadata.labels, pattern: '^chart\.test/on-(.+)$'}
    - {path: metadata.annotations, pattern: '^chart\.test/on-(.+)$'}
    trusted: true
  - name: deployment-status
    resource: {group: apps, version: v1, resource: deployments}
    namespace: here
    paths: [{path: status.conditions, nodeField: type, pattern: "^Ready-On-(.+)$"}]
    trusted: true
  - name: annotation-value
    resource: {version: v1, resource: configmaps}
    namespace: here
    names: [lock]
    paths: [{path: metadata.annotations, nodeField: ., keys: [holder]}]
    trusted: true
  objects:
  - name: by-name
    resource: {group: chart.test, version: v1, resource: clustergears}
    nodeName: {name: {}}
    trusted: true
  - name: by-label
    resource: {group: chart.test, version: v1, resource: gears}
    labelSelector: app=selected
    nodeName: {label: node}
    trusted: true
  - name: by-field
    resource: {group: chart.test, version: v1, resource: levers}
    namespace: here
    nodeName: {field: spec.node}
    trusted: true
`

// shapeState holds the state of the custom targets, for expandNodes. The objects with the annotation KEPT look the same,
// but no target selects them.
const shapeState = `
apiVersion: chart.test/v1
kind: Widget
metadata: {name: all}
status:
  nodes: {«NODE: {a: 1}, »}
  failed: [«{name: NODE, pod: a}, {name: NODE, pod: b}, »]
  names: [«NODE, »]
  conditions: [{type: Ready}, «{type: Ready-On-NODE}, »]
  placements: {«a-NODE: {nodeRef: {name: NODE}}, b-NODE: {nodeRef: {name: NODE}}, »}
  sync: {nodes: {«NODE: 1, »}}
---
{apiVersion: chart.test/v1, kind: Widget, metadata: {name: nulls}, status: {nodes: {«NODE: 1, »}, conditions: null, sync: null}}
---
{apiVersion: chart.test/v1, kind: Gadget, metadata: {name: selected}, status: {nodes: {«NODE: 1, »}}}
---
{apiVersion: chart.test/v1, kind: Gadget, metadata: {name: other, KEPT}, status: {nodes: {«NODE: 1, »}}}
---
{apiVersion: chart.test/v1, kind: Gauge, metadata: {name: selected}, status: {groups: {example.com/a: {nodes: [«NODE, »]}}}}
---
apiVersion: chart.test/v1
kind: Gauge
metadata: {name: selected, namespace: elsewhere, KEPT}
status: {groups: {example.com/a: {nodes: [«NODE, »]}}}
---
{apiVersion: chart.test/v1, kind: Clustergadget, metadata: {name: selected}, status: {devices: {«NODE/gpu-0: 1, NODE/gpu-1: 1, »}}}
---
{apiVersion: chart.test/v1, kind: Gizmo, metadata: {name: a, finalizers: [chart.test/global, «chart.test/on-NODE, »]}}
---
{apiVersion: chart.test/v1, kind: Gizmo, metadata: {name: a, namespace: elsewhere, KEPT, finalizers: [«chart.test/on-NODE, »]}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: a, labels: {global: a, «chart.test/on-NODE: a, »}, annotations: {global: a, «chart.test/on-NODE: a, »}}
spec:
  selector: {matchLabels: {app: a}}
  template: {metadata: {labels: {app: a}}, spec: {containers: [{name: a, image: none}]}}
status: {conditions: [«{type: Ready-On-NODE, status: "True"}, »]}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: lock, annotations: {holder: ` + presets.DeletedNode + `}}}
«---
{apiVersion: chart.test/v1, kind: Clustergear, metadata: {name: NODE}}
---
{apiVersion: chart.test/v1, kind: Gear, metadata: {name: a-NODE, labels: {app: selected, node: NODE}}}
---
{apiVersion: chart.test/v1, kind: Gear, metadata: {name: b-NODE, labels: {app: other, node: NODE}, KEPT}}
---
{apiVersion: chart.test/v1, kind: Lever, metadata: {name: a-NODE}, spec: {node: NODE}}
---
{apiVersion: chart.test/v1, kind: Lever, metadata: {name: a-NODE, namespace: elsewhere, KEPT}, spec: {node: NODE}}
»`

// remainingState returns the JSON of the objects that still mention the deleted node. It ignores the state that the
// agents are not expected to remove:
//   - presets' resources that have a report-only target;
//   - targets whose grace period outlasts the test;
//   - objects that the test data marks as kept.
func (c *cluster) remainingState(t *testing.T) []string {
	t.Helper()
	reportOnly := map[schema.GroupVersionResource]bool{}
	for _, target := range c.config.StatusTargets() {
		if target.ReportOnly {
			reportOnly[target.Resource] = true
		}
	}
	targets := slices.DeleteFunc(c.config.StatusTargets(), func(target status.Target) bool {
		return reportOnly[target.Resource] || target.GracePeriod > time.Minute
	})
	objects := slices.Collect(strings.Lines(presets.Dump(t, c.Server, targets)))
	// A custom target can share its resource with a report-only target of a preset.
	for object := range strings.Lines(presets.Dump(t, c.Server, c.customTargets())) {
		if strings.Contains(object, `"namespace":"here"`) {
			objects = append(objects, object)
		}
	}
	return slices.DeleteFunc(objects, func(object string) bool {
		return presets.Count(object, presets.DeletedNode) == 0 || strings.Contains(object, presets.KeptAnnotation)
	})
}

// TestAgentsWork installs the chart with every preset and every shape of target. With the chart's RBAC rules and admission
// policies, agents must remove the state of a deleted node, and keep all other state.
func TestAgentsWork(t *testing.T) {
	// kured's lock cannot be enforced while Nodes are deleted by label. TestPruner covers that deletion.
	values := strings.Replace(testValues(presets.Names(), shapeTargets), "confirm: Label", "confirm: Infrastructure", 1)
	c := installChart(t, apiserver.Start(t), values)
	agentNodes := []string{apiserver.Unique("agent"), apiserver.Unique("pruner")}
	nodesWithState := slices.Concat(presets.LiveNodes, []string{presets.DeletedNode})
	c.CreateNodes(t, slices.Concat(agentNodes, nodesWithState)...)
	for _, name := range presets.Names() {
		presets.Apply(t, c.Server, name)
	}
	state := strings.ReplaceAll(shapeState, "KEPT", "annotations: {"+presets.KeptAnnotation+": Unselected}")
	c.Apply(t, "here", expandNodes(state, nodesWithState))
	before := presets.Dump(t, c.Server, c.config.StatusTargets())

	// Delete the Node once the policies are in effect and the agents have swept every target.
	unbound := c.serviceAccountConfig(t, "unstale", "")
	patchRequest("/apis/apps/v1/namespaces/here/deployments/a", "{}").waitUntilForbidden(t, unbound, deniedByPolicy)
	stop := c.startAgents(t, agentNodes...)
	apiserver.Eventually(t, "all targets and both agents in the SweepReport", func() error {
		return c.checkReportIsComplete(t, agentNodes)
	})
	c.DeleteNode(t, presets.DeletedNode)
	apiserver.Eventually(t, "the state of the deleted node to be removed", func() error {
		if remaining := c.remainingState(t); len(remaining) > 0 {
			return fmt.Errorf("the deleted node is still in %s", remaining)
		}
		return nil
	})
	stop()

	after := presets.Dump(t, c.Server, c.config.StatusTargets())
	for _, name := range presets.KeptNames {
		if want, got := presets.Count(before, name), presets.Count(after, name); got != want {
			t.Errorf("%s occurs %d times after the cleanup, want %d", name, got, want)
		}
	}
	for object := range strings.Lines(before) {
		if strings.Contains(object, presets.KeptAnnotation) && !strings.Contains(after, object) {
			t.Errorf("modified or deleted: %s", object)
		}
	}
	if history := string(c.GetJSON(t, removalsPath)); !strings.Contains(history, `"nodes":"`+presets.DeletedNode) {
		t.Errorf("the history does not name the deleted node: %.1000s", history)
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
		if got := report.Status.Target(target.Name); got == nil || got.State != status.OK {
			return fmt.Errorf("%s: got %+v, want state OK", target.Name, got)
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

// TestKuredUnderAnotherName verifies that agents are Partial once kured's DaemonSet is not where the preset expects it, and
// that they release its lock after the change that docs/troubleshooting/cleanup.md describes.
func TestKuredUnderAnotherName(t *testing.T) {
	const values = "presets: [kured]\nenforce: [kured]\nsweepInterval: 2s\n"
	const manifest = `apiVersion: apps/v1
kind: DaemonSet
metadata: {name: %s, annotations: {weave.works/kured-node-lock: '{"nodeID":"holder","created":"2026-07-01T12:00:00Z","TTL":0}'}}
spec: {selector: {matchLabels: {app: a}}, template: {metadata: {labels: {app: a}}, spec: {containers: [{name: a, image: none}]}}}`
	daemonSets := appsv1.SchemeGroupVersion.WithResource("daemonsets")
	server := apiserver.Start(t)
	server.CreateNodes(t, "self", "holder")
	createNamespaces(t, server, "kured")
	server.Apply(t, "kube-system", fmt.Sprintf(manifest, "kured"))
	server.Apply(t, "kured", fmt.Sprintf(manifest, "my-release-kured"))

	// start installs the chart with the given configuration, and starts an agent once it may release the lock at the API path.
	start := func(config, path string) (stop func()) {
		c := installChart(t, server, "config:\n  "+strings.ReplaceAll(config, "\n", "\n  "))
		release := jsonPatchRequest(path, removeOps("/metadata/annotations/weave.works~1kured-node-lock"))
		release.waitUntilForbidden(t, c.serviceAccountConfig(t, "unstale", ""), deniedByPolicy)
		release.waitUntilAllowed(t, c.serviceAccountConfig(t, "unstale", "self"))
		stop = c.startAgents(t, "self")
		apiserver.Eventually(t, "the lock to be swept", func() error { return c.checkReportIsComplete(t, []string{"self"}) })
		return stop
	}

	stop := start(values, "/apis/apps/v1/namespaces/kube-system/daemonsets/kured")
	server.Delete(t, daemonSets, "kube-system", "kured")
	apiserver.Eventually(t, "the agents to be Partial", func() error {
		text := string(runCLI(t, server.Kubeconfig, "status"))
		if !strings.Contains(text, "Partial: ") || !strings.Contains(text, "kube-system/kured does not exist") {
			return errors.New(text)
		}
		return nil
	})
	stop()

	preset := string(runCLI(t, server.Kubeconfig, "presets", "kured"))
	_, entries, _ := strings.Cut(preset, "\nentries:")
	edit := strings.NewReplacer("namespace: kube-system", "namespace: kured", "names: [kured]", "names: [my-release-kured]",
		"gracePeriod: 1h", "gracePeriod: 1s") // only for the test
	stop = start(values+"entries:"+edit.Replace(entries), "/apis/apps/v1/namespaces/kured/daemonsets/my-release-kured")
	defer stop()
	runCLI(t, server.Kubeconfig, "status", "--exit-code")
	server.DeleteNode(t, "holder")
	apiserver.Eventually(t, "the lock to be released", func() error {
		if lock, isHeld := server.Get(t, daemonSets, "kured", "my-release-kured").GetAnnotations()["weave.works/kured-node-lock"]; isHeld {
			return errors.New(lock)
		}
		return nil
	})
}

// TestAgentsWithoutTargets verifies that the default installation in a plain cluster becomes Ready, and that the next step in
// the chart's notes works.
func TestAgentsWithoutTargets(t *testing.T) {
	c := &cluster{Server: apiserver.Start(t), objects: renderObjects(t, "")}
	c.config = parseAgentConfig(t, c.objects)
	notes := runHelmScript(t, c.Server, "helm install unstale CHART --namespace unstale --create-namespace")
	c.CreateNodes(t, "self")
	stop := c.startAgents(t, "self")
	defer stop()
	apiserver.Eventually(t, "the SweepReport to be Ready", func() error { return c.checkReportIsComplete(t, []string{"self"}) })

	if text := string(runCLI(t, c.Kubeconfig, "status", "--exit-code")); !strings.Contains(text, "No targets are configured") {
		t.Errorf("the status has no next step:\n%s", text)
	}

	runCLI(t, c.Kubeconfig, findCLIArgs(t, notes, "presets")...)
	runHelmScript(t, c.Server, findHelmCommand(t, notes, "kured"))
	if text := string(runCLI(t, c.Kubeconfig, "validate", "configmap:unstale/unstale", "-o", "yaml")); !strings.Contains(text, "kured-lock") {
		t.Errorf("the printed command added no target:\n%s", text)
	}
}
