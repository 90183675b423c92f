package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// The nodes at the start of the demo.
var (
	liveNodes    = []string{"node-1", "node-2", "node-3", "node-4", "node-5"}
	deletedNodes = []string{"node-6", "node-7", "node-8"}
	allNodes     = slices.Concat(liveNodes, deletedNodes)
)

const (
	// stoppedNode is the node whose agent gets SIGTERM.
	stoppedNode = "node-2"
	// prunerNode runs the agent that recovers Nodes. The demo never stops it, because a successor would restart the wait.
	prunerNode = "node-5"
	// kernelNode is the only node whose agent scrubs kernel tables, because all agents share one network namespace.
	kernelNode = "node-9"
)

// newNodes replace the nodes that the demo shuts down.
var newNodes = []string{kernelNode, "node-10", "node-11"}

// heartbeats is an invented resource whose writers refresh their keys, as clearOnStop requires. NRI plugins do not.
var heartbeats = apiserver.CRD{Group: "example.com", Plural: "heartbeats", Kind: "Heartbeat", ClusterScoped: true}

const heartbeatManifest = `apiVersion: example.com/v1
kind: Heartbeat
metadata: {name: storage}
status: {nodes: {node-1: ok, node-2: ok, node-3: ok, node-4: ok, node-5: ok}}`

// commonConfig is the configuration of the CLI, and the start of each agent's.
const commonConfig = `apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
gracePeriod: %s
presets: [%s]
entries:
- name: heartbeats
  resource: {group: example.com, version: v1, resource: heartbeats}
  paths: [{path: status.nodes}]
  clearOnStop: true
`

// At least half of the peers must keep running, and one of these two is prunerNode. The thresholds of node recovery are the
// lowest that have an effect. The pruner lists the Nodes every sweepInterval, but at most every 15 seconds.
const agentConfig = commonConfig + `enforce: ["*", nodeRecovery]
sweepInterval: 5s
gossip: {bindAddress: 127.0.0.1, port: %d, keyFile: %q, peers: ["127.0.0.1:%d", "127.0.0.1:%d"]}
http: {debugAddress: "127.0.0.1:%d", metricsAddress: ""}
nodeRecovery:
  taint: {after: 1m}
  prune: {after: 61s, minReadyEtcdMembers: 0}
  infrastructure:
  - resource: {group: example.com, version: v1, resource: virtualmachines}
    match: {providerID: spec.providerID}
`

// Each agent has its own ports, because macOS has only one loopback address. They are below the range that Linux and macOS use for
// outgoing connections.
func gossipPort(node string) int { return 17947 + agentIndex(node) }
func debugPort(node string) int  { return 27950 + agentIndex(node) }

func agentIndex(node string) int { return slices.Index(slices.Concat(liveNodes, newNodes), node) }

func (d *demo) keyFile() string { return filepath.Join(d.dir, "gossip.key") }

// startAgentsOn starts an agent for each node, and waits until the SweepReport lists all of them.
func (d *demo) startAgentsOn(ctx context.Context, nodes []string) error {
	for _, node := range nodes {
		presets, kernelConfig, role := "nri-plugins", "", "agent"
		if node == kernelNode && d.network.isPrivate() { // never touch the tables of the host
			kernelConfig = fmt.Sprintf("kernel: {nodeLocalIPs: true, stateDir: %q, runtimeEndpoint: %q}\n", filepath.Join(d.dir, "state"), d.runtime.Endpoint)
			presets += ", azure-npm"
			if d.network.bpfErr == nil { // otherwise, /sys/fs/bpf can be the host's
				presets += ", aws-network-policy"
			}
		}
		if node == prunerNode {
			role = "pruner"
		}
		config := fmt.Sprintf(agentConfig, gracePeriod, presets,
			gossipPort(node), d.keyFile(), gossipPort("node-4"), gossipPort(prunerNode), debugPort(node)) + kernelConfig
		if err := d.network.do(func() error { return d.agents.start(node, role, config) }); err != nil {
			return err
		}
	}
	return d.cluster.waitForAgents(ctx, nodes...)
}

// showPlan creates a policy with stale entries, and shows that "unstale plan" finds them without changing anything.
func (d *demo) showPlan(ctx context.Context) error {
	printLine("Many products keep state for each node, and leave it behind when the Node is deleted. NRI plugins, for example, keep")
	printLine("an entry in a shared policy and an object per node. Here, node-1 to node-5 exist, while node-6 to node-8 are deleted.")
	if err := d.cluster.createNodes(ctx, liveNodes); err != nil {
		return err
	}
	// All CRDs are created now, because the API server delays the creation of objects while their CRD is new.
	for _, crd := range []string{
		apiserver.TopologyAwarePolicyCRD, apiserver.NodeResourceTopologyCRD, heartbeats.YAML(), virtualMachines.YAML(),
		deploy.RemovalCRD, deploy.SweepReportCRD,
	} {
		if err := d.cluster.create(ctx, apiserver.CRDs, "", crd); err != nil {
			return err
		}
	}
	if err := d.cluster.createPolicy(ctx, policyName, allNodes); err != nil {
		return err
	}
	if err := d.cluster.create(ctx, heartbeats.GVR(), "", heartbeatManifest); err != nil {
		return err
	}
	if err := d.cluster.createTopologies(ctx, allNodes); err != nil {
		return err
	}

	config := fmt.Sprintf(commonConfig, gracePeriod, "nri-plugins") + `enforce: ["*"]`
	if err := os.WriteFile(filepath.Join(d.dir, "unstale.yaml"), []byte(config), 0o600); err != nil {
		return err
	}
	if _, err := d.cli.show(ctx, exitStale, planArgs...); err != nil {
		return err
	}
	if err := d.cluster.verifyEntries(ctx, allNodes); err != nil {
		return err
	}
	printCheck("The plan is only a preview: the policy still has all eight entries.")
	return nil
}

// showFirstSweep starts the agents, and waits until they have removed the entries of the deleted nodes.
func (d *demo) showFirstSweep(ctx context.Context) (err error) {
	printLine("An agent starts on each node. The agents find each other by gossip, and elect one owner to clean up each resource.")
	printLine("The owner waits for a grace period in case a Node returns. The demo sets it to %s, and the default is a minute.", gracePeriod)
	if d.monitor, err = d.cluster.startSafetyMonitor(ctx, liveNodes); err != nil {
		return err
	}
	if err := d.cluster.create(ctx, v1alpha1.SweepReports, "", deploy.SweepReport); err != nil {
		return err
	}
	if err := os.WriteFile(d.keyFile(), []byte(gossip.GenerateKey()+"\n"), 0o600); err != nil {
		return err
	}
	if err := d.startAgentsOn(ctx, liveNodes); err != nil {
		return err
	}

	if err := d.cluster.waitForEntries(ctx, liveNodes); err != nil {
		return err
	}
	remover, err := d.agents.findRemover(deletedNodes[0])
	if err != nil {
		return err
	}
	printCheck("The agent on %s removed the entries of the deleted nodes. The other five are unchanged.", remover)
	return nil
}

// showClearOnStop stops an agent with SIGTERM, and verifies that this clears its key only where clearOnStop is set. It then
// deletes the Node, and waits until the node's entry has left the policy too.
func (d *demo) showClearOnStop(ctx context.Context) error {
	printLine("An agent can remove its node's key as it shuts down, without waiting for the Node to be deleted. The setting")
	printLine("clearOnStop enables that for a resource whose keys are refreshed regularly: here a Heartbeat, with a key for each node.")
	if err := d.cluster.verifyHeartbeats(ctx, liveNodes); err != nil {
		return err
	}
	code, err := d.agents.stop(stoppedNode, syscall.SIGTERM)
	if err != nil {
		return err
	}
	if code != 0 {
		return fmt.Errorf("the agent on %s exited with code %d", stoppedNode, code)
	}
	remaining := d.agents.nodes()
	if err := d.cluster.verifyHeartbeats(ctx, remaining); err != nil {
		return err
	}
	printCheck("The agent on %s got SIGTERM and exited. Its key is gone, and the other four remain.", stoppedNode)

	if _, err := d.cluster.getNode(ctx, stoppedNode); err != nil {
		return err
	}
	if err := d.cluster.verifyEntries(ctx, liveNodes); err != nil {
		return err
	}
	printCheck("The Node %s still exists, and so does its entry in the policy, for which clearOnStop is not set.", stoppedNode)

	d.monitor.allowRemoval(stoppedNode)
	if err := d.cluster.deleteNode(ctx, stoppedNode); err != nil {
		return err
	}
	if err := d.cluster.waitForEntries(ctx, remaining); err != nil {
		return err
	}
	printCheck("Once the Node was deleted, that entry was removed too.")
	return nil
}

func (c *cluster) verifyHeartbeats(ctx context.Context, want []string) error {
	object, err := c.client.Resource(heartbeats.GVR()).Get(ctx, "storage", metav1.GetOptions{})
	if err != nil {
		return fmt.Errorf("get the Heartbeat: %w", err)
	}
	keys, _, _ := unstructured.NestedMap(object.Object, "status", "nodes")
	if got := slices.Sorted(maps.Keys(keys)); !slices.Equal(got, want) {
		return fmt.Errorf("the Heartbeat has keys for %v, want %v", got, want)
	}
	return nil
}

// showHistory lists the history, and previews how it would restore an entry.
func (d *demo) showHistory(ctx context.Context) error {
	printLine("The agents record these removals in the cluster, in batches, so that you can review them and restore an entry.")
	// The next step kills agents, which would lose the records that they have not saved yet.
	const wantRecords = 4*2 + 1 // an entry and an object for each of four deleted nodes, and one key in the Heartbeat
	err := retry(ctx, "wait for the history", func() error {
		removals, err := d.cluster.client.Resource(v1alpha1.Removals).List(ctx, metav1.ListOptions{})
		if err != nil {
			return err
		}
		var records int64
		for _, removal := range removals.Items {
			count, _, _ := unstructured.NestedInt64(removal.Object, "count")
			records += count
		}
		if records < wantRecords {
			return fmt.Errorf("got %d records, want %d", records, wantRecords)
		}
		return nil
	})
	if err != nil {
		return err
	}
	table, err := d.cluster.listRemovals(ctx)
	if err != nil {
		return err
	}
	printLine("$ kubectl get removals")
	printOutput(table)

	output, err := d.cli.show(ctx, exitOK,
		"undo", "--since", "1h", "--node", deletedNodes[0], "--namespace", policyNamespace, "--dry-run", "--config", "unstale.yaml")
	if err != nil {
		return err
	}
	if !strings.Contains(output, "1 to restore") {
		return fmt.Errorf("the history cannot restore the entry of %s", deletedNodes[0])
	}
	printCheck("The history has all %d removals, and can restore the entry of %s.", wantRecords, deletedNodes[0])
	return nil
}

// showNodeFailure kills the policy's owner and another agent, and deletes their Nodes. It verifies that a new owner removes
// both entries, and that no entry of a live node has been lost since the agents started.
func (d *demo) showNodeFailure(ctx context.Context) error {
	owner, err := d.cluster.waitForOwner(ctx)
	if err != nil {
		return err
	}
	other := slices.DeleteFunc(d.agents.nodes(), func(node string) bool { return node == owner || node == prunerNode })[0]
	printLine("Cleanup must go on when an owner fails. The agents on %s, which owns the policy, and on %s get SIGKILL.", owner, other)
	printLine("Their Nodes are deleted. The other agents first have to notice the failure, and then elect a new owner.")

	start := time.Now()
	for _, node := range []string{other, owner} {
		d.monitor.allowRemoval(node)
		if _, err := d.agents.stop(node, syscall.SIGKILL); err != nil {
			return err
		}
		if err := d.cluster.deleteNode(ctx, node); err != nil {
			return err
		}
	}
	if err := d.cluster.waitForEntries(ctx, d.agents.nodes()); err != nil {
		return err
	}
	remover, err := d.agents.findRemover(owner)
	if err != nil {
		return err
	}
	printCheck("The agent on %s took over, and both entries were gone after %.0fs.", remover, time.Since(start).Seconds())

	versions, err := d.monitor.stop()
	if err != nil {
		return err
	}
	// The objects can have another owner than the policy, which may finish a little later.
	err = retry(ctx, "wait for the deletion of stale objects", func() error {
		_, err := d.cli.run(ctx, exitOK, planArgs...)
		return err
	})
	if err != nil {
		return err
	}
	printCheck("Nothing stale is left, and all %d updates of the policy so far kept the entries of live nodes.", versions)
	return nil
}

// showNewNodes replaces the three lost nodes, and asks one of the new agents who owns the policy.
func (d *demo) showNewNodes(ctx context.Context) error {
	printLine("New agents join the others on their own. Each serves a status page, and a debug endpoint with the same facts as JSON.")
	// One at a time, because the pruner restarts its wait unless most Ready Nodes have an agent.
	for _, node := range newNodes {
		if err := d.cluster.createNodes(ctx, []string{node}); err != nil {
			return err
		}
		if err := d.startAgentsOn(ctx, []string{node}); err != nil {
			return err
		}
	}
	if err := errors.Join(d.cluster.addEntries(ctx, newNodes), d.cluster.createTopologies(ctx, newNodes)); err != nil {
		return err
	}
	printCheck("The agents on %s have joined.", strings.Join(newNodes, ", "))
	return d.showDebugEndpoint(ctx)
}
