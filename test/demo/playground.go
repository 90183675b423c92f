package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// debugAddress is the default address of an agent's status page.
const debugAddress = "127.0.0.1:9810"

// playgroundConfig configures the playground's agent, which runs in the default Report mode.
const playgroundConfig = `apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
sweepInterval: 5s
presets: [nri-plugins, nfd, kubernetes]
gossip: {bindAddress: 127.0.0.1, insecure: true}
`

// playgroundHelp is printed once the playground is ready. screenshots.sh waits for its last line.
const playgroundHelp = `
The cluster now has 24 more Nodes, and stale entries of three deleted ones. An agent is running in Report mode. Try:

    export KUBECONFIG=%s
    %[2]s                  # list the deleted nodes
    %[2]s why worker-25    # explain the entries of one node
    %[2]s sweep            # remove them after a one-minute grace period; "undo" restores them

The status page is at http://%s/. Press Enter or Ctrl-C to stop.
`

const nodeFeatureManifest = `apiVersion: nfd.k8s-sigs.io/v1alpha1
kind: NodeFeature
metadata: {name: %s, labels: {nfd.node.kubernetes.io/node-name: %[1]s}}
spec: {}`

const gpuPoolManifest = `apiVersion: example.com/v1
kind: GPUPool
metadata: {name: a100}
status: {nodes: {%s}}`

// gpuPools is a resource that no preset covers, so that the CLI has something to discover.
var gpuPools = apiserver.CRD{Group: "example.com", Plural: "gpupools", Kind: "GPUPool"}

// runPlayground adds new stale entries to the cluster, and runs one agent until the user presses Enter or ctx is done.
func (d *demo) runPlayground(ctx context.Context) error {
	// These nodes must match playgroundHelp. The deleted ones get per-node state, but no Node.
	const liveCount = 24
	var live []string
	for i := range liveCount {
		live = append(live, fmt.Sprintf("worker-%d", i+1))
	}
	deleted := []string{"worker-25", "worker-26", "worker-27"}
	if err := d.cluster.createNodes(ctx, live); err != nil {
		return err
	}
	if err := d.cluster.createPerNodeState(ctx, slices.Concat(live, deleted)); err != nil {
		return err
	}

	agentNode := live[0]
	if err := d.startPlaygroundAgent(ctx, agentNode, len(deleted)); err != nil {
		return d.agents.withLogs(err)
	}

	fmt.Printf(playgroundHelp, d.cli.kubeconfig, d.cli.binary, debugAddress)
	waitForEnter(ctx)
	fmt.Println("Stopping the API server and removing its data.")
	return nil
}

// startPlaygroundAgent starts an agent on node, and waits until it reports the expected number of stale NodeFeatures.
func (d *demo) startPlaygroundAgent(ctx context.Context, node string, wantStale int) error {
	// The previous agents were killed, so they did not remove themselves from the SweepReport.
	reports := d.cluster.client.Resource(v1alpha1.SweepReports)
	clearStatus := []byte(`{"status": null}`)
	_, err := reports.Patch(ctx, reportName, types.MergePatchType, clearStatus, metav1.PatchOptions{}, "status")
	if err != nil {
		return fmt.Errorf("reset the SweepReport: %w", err)
	}

	if err := d.agents.start(node, playgroundConfig); err != nil {
		return err
	}
	if err := d.cluster.waitForAgents(ctx, node); err != nil {
		return err
	}
	return d.cluster.waitForReport(ctx, func(report *v1alpha1.SweepReportStatus) error {
		// The nfd preset in playgroundConfig defines this target.
		if target := report.Target("nfd-features"); target == nil || target.Stale != int64(wantStale) {
			return fmt.Errorf("unexpected status of nfd-features: %+v", target)
		}
		return nil
	})
}

// createPerNodeState creates a NodeFeature for each node, and a TopologyAwarePolicy and a GPUPool with an entry for each.
func (c *cluster) createPerNodeState(ctx context.Context, nodes []string) error {
	for _, crd := range []string{apiserver.NodeFeatureCRD, gpuPools.YAML()} {
		if err := c.create(ctx, apiserver.CRDs, "", crd); err != nil {
			return err
		}
	}

	for _, node := range nodes {
		manifest := fmt.Sprintf(nodeFeatureManifest, node)
		if err := c.create(ctx, apiserver.NodeFeatures, metav1.NamespaceSystem, manifest); err != nil {
			return err
		}
	}
	if err := c.createPolicy(ctx, "workers", nodes); err != nil {
		return err
	}
	return c.createGPUPool(ctx, nodes)
}

// createGPUPool creates a GPUPool with an entry for each node.
func (c *cluster) createGPUPool(ctx context.Context, nodes []string) error {
	var entries []string
	for _, node := range nodes {
		entries = append(entries, node+": {ready: true}")
	}
	manifest := fmt.Sprintf(gpuPoolManifest, strings.Join(entries, ", "))
	return c.create(ctx, gpuPools.GVR(), metav1.NamespaceDefault, manifest)
}

// waitForEnter blocks until a line is read from stdin or ctx is done. If stdin is closed, it waits only for ctx.
func waitForEnter(ctx context.Context) {
	pressed := make(chan struct{})
	go func() {
		_, err := bufio.NewReader(os.Stdin).ReadString('\n')
		if err == nil {
			close(pressed)
		}
	}()
	select {
	case <-pressed:
	case <-ctx.Done():
	}
}
