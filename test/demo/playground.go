package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// debugAddress is the default address of an agent's status page.
const debugAddress = "127.0.0.1:7950"

// playgroundConfig configures the playground's agent, which enforces nothing.
const playgroundConfig = `apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
sweepInterval: 5s
presets: [nri-plugins, security-profiles-operator, kured]
gossip: {bindAddress: 127.0.0.1, insecure: true}
`

// playgroundHelp is printed once the playground is ready.
const playgroundHelp = `
The cluster now has a dead Node, and stale entries of three deleted ones. An agent is running, and only reports. Try:

    export KUBECONFIG=%s
    %[2]s                  # list the dead and deleted nodes
    %[2]s why gpu-7        # get the next step for the dead Node (no controller runs here to finish it)
    %[2]s why worker-25    # explain the entries of a deleted one
    %[2]s sweep            # remove them after a one-minute grace period, and write an undo file

The status page is at http://%s/. Press Enter or Ctrl-C to stop.
`

const profileManifest = `apiVersion: security-profiles-operator.x-k8s.io/v1
kind: SeccompProfile
metadata: {name: web, finalizers: [worker-25-deleted]}`

const kuredManifest = `apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: kured
  annotations: {weave.works/kured-node-lock: '{"nodeID":"worker-26","created":"2026-07-01T12:00:00Z","TTL":0}'}
spec:
  selector: {matchLabels: {name: kured}}
  template:
    metadata: {labels: {name: kured}}
    spec: {containers: [{name: kured, image: kured}]}`

const gpuPoolManifest = `apiVersion: example.com/v1
kind: GPUPool
metadata: {name: a100}
status: {nodes: {%s}}`

// gpuPools is a resource that no preset covers, so that the CLI has something to discover.
var gpuPools = apiserver.CRD{Group: "example.com", Plural: "gpupools", Kind: "GPUPool"}

var profiles = apiserver.CRD{
	Group: "security-profiles-operator.x-k8s.io", Plural: "seccompprofiles", Kind: "SeccompProfile", ClusterScoped: true,
}

// runPlayground adds new stale entries to the cluster, and runs one agent until the user presses Enter or ctx is done.
func (d *demo) runPlayground(ctx context.Context) error {
	// These nodes must match playgroundHelp. The deleted ones get per-node state, but no Node.
	const liveCount = 24
	var live []string
	for i := range liveCount {
		live = append(live, fmt.Sprintf("worker-%d", i+1))
	}
	deleted := []string{"worker-25", "worker-26", "worker-27"}
	if err := d.cluster.clearDemo(ctx); err != nil {
		return err
	}
	if err := d.cluster.createDeadNode(ctx, "gpu-7", time.Now().Add(-12*time.Minute)); err != nil {
		return err
	}
	if err := d.cluster.createNodes(ctx, live); err != nil {
		return err
	}
	if err := d.cluster.createPerNodeState(ctx, slices.Concat(live, deleted)); err != nil {
		return err
	}
	if err := d.cluster.createBlockedWork(ctx); err != nil {
		return err
	}
	if err := d.startPlaygroundAgent(ctx, live[0]); err != nil {
		return d.agents.withLogs(err, live[0])
	}

	fmt.Printf(playgroundHelp, d.cli.kubeconfig, d.cli.binary, debugAddress)
	waitForEnter(ctx)
	fmt.Println("Stopping the API server and removing its data.")
	return nil
}

// clearDemo removes the state of the earlier steps that would confuse the playground's output.
func (c *cluster) clearDemo(ctx context.Context) error {
	// The agents were killed, so they did not remove themselves from the SweepReport. It also counts the removals in the
	// history, so the two are cleared together.
	clearStatus := []byte(`{"status": null}`)
	_, err := c.client.Resource(v1alpha1.SweepReports).Patch(ctx, reportName, types.MergePatchType, clearStatus, metav1.PatchOptions{}, "status")
	err = errors.Join(err,
		c.client.Resource(v1alpha1.Removals).DeleteCollection(ctx, metav1.DeleteOptions{}, metav1.ListOptions{}),
		c.client.Resource(apiserver.CRDs).Delete(ctx, heartbeats.Name(), metav1.DeleteOptions{}),
		c.client.Resource(apiserver.CRDs).Delete(ctx, virtualMachines.Name(), metav1.DeleteOptions{}),
		c.deletePod(ctx, stuckPod),
	)
	if err != nil {
		return fmt.Errorf("clear the demo's state: %w", err)
	}
	return nil
}

// startPlaygroundAgent starts an agent on node, and waits until it reports the stale finalizer.
func (d *demo) startPlaygroundAgent(ctx context.Context, node string) error {
	if err := d.agents.start(node, "agent", playgroundConfig); err != nil {
		return err
	}
	if err := d.cluster.waitForAgents(ctx, node); err != nil {
		return err
	}
	return d.cluster.waitForReport(ctx, func(report *v1alpha1.SweepReportStatus) error {
		if target := report.Target("spo-seccomp-profiles"); target == nil || target.Stale != 1 {
			return fmt.Errorf("unexpected status of spo-seccomp-profiles: %+v", target)
		}
		return nil
	})
}

// createBlockedWork creates a deletion and a reboot lock that wait for deleted nodes.
func (c *cluster) createBlockedWork(ctx context.Context) error {
	objects := []struct {
		resource            schema.GroupVersionResource
		namespace, manifest string
	}{
		{apiserver.CRDs, "", profiles.YAML()},
		{profiles.GVR(), "", profileManifest},
		{schema.GroupVersionResource{Group: "apps", Version: "v1", Resource: "daemonsets"}, metav1.NamespaceSystem, kuredManifest},
	}
	for _, o := range objects {
		if err := c.create(ctx, o.resource, o.namespace, o.manifest); err != nil {
			return err
		}
	}

	// The deletion never completes, because no agent removes the finalizer.
	return c.client.Resource(profiles.GVR()).Delete(ctx, "web", metav1.DeleteOptions{})
}

// createPerNodeState creates a TopologyAwarePolicy and a GPUPool with an entry for each node.
func (c *cluster) createPerNodeState(ctx context.Context, nodes []string) error {
	if err := c.createPolicy(ctx, "workers", nodes); err != nil {
		return err
	}
	if err := c.create(ctx, apiserver.CRDs, "", gpuPools.YAML()); err != nil {
		return err
	}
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
