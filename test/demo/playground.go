package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// watcher is the configuration of the agent that is left running, which only reports.
const watcher = `apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
sweepInterval: 5s
presets: [nri-plugins, nfd, kubernetes]
gossip: {bindAddress: 127.0.0.1, insecure: true}
`

// page is where the watcher's page is, by default.
const page = "127.0.0.1:9810"

// pools is a resource that no preset knows.
var pools = apiserver.CRD{Group: "example.com", Plural: "gpupools", Kind: "GPUPool"}

// keep makes 24 nodes, and what 3 deleted ones have left, with an agent that only reports. It returns after Enter or
// Ctrl-C.
func (c *cluster) keep(ctx context.Context, f *fleet) error {
	var nodes []string
	for i := range 24 {
		nodes = append(nodes, fmt.Sprintf("worker-%d", i+1))
	}
	gone := []string{"worker-25", "worker-26", "worker-27"}
	if err := c.leaveBehind(ctx, nodes, gone); err != nil {
		return err
	}
	// The agents from before were killed, and would stand in the report for an hour.
	if _, err := c.client.Resource(sweepReports).Patch(ctx, report, types.MergePatchType, []byte(`{"status": null}`),
		metav1.PatchOptions{}, "status"); err != nil {
		return fmt.Errorf("empty the SweepReport: %w", err)
	}
	file := filepath.Join(f.dir, "watcher.yaml")
	if err := os.WriteFile(file, []byte(watcher), 0o600); err != nil {
		return err
	}
	if err := f.run(nodes[0], file); err != nil {
		return err
	}
	if err := retry(ctx, "wait for the agent's report", func() error {
		status, err := c.getReport(ctx)
		if err != nil {
			return err
		}
		if _, ok := status.Nodes[nodes[0]]; !ok {
			return errors.New("the agent is not listed")
		}
		if t := status.Target("nfd-features"); t == nil || t.Stale != int64(len(gone)) {
			return fmt.Errorf("unexpected status of nfd-features: %+v", t)
		}
		return nil
	}); err != nil {
		return f.explain(err)
	}
	fmt.Printf(`
Three more nodes are gone, and have left entries behind. An agent looks on, and removes nothing. Try:

    export KUBECONFIG=%s
    %[2]s                  # what is left?
    %[2]s why worker-25    # where, and why?
    %[2]s sweep            # remove it, after a minute's grace; undo puts it back

The agent's page is http://127.0.0.1:9810/. All of this runs until you press Enter (or Ctrl-C).
`, f.tool.kubeconfig, f.tool.program)
	enter := make(chan struct{})
	go func() {
		if _, err := bufio.NewReader(os.Stdin).ReadString('\n'); err == nil { // without a terminal, until a signal
			close(enter)
		}
	}()
	select {
	case <-enter:
	case <-ctx.Done():
	}
	fmt.Println("Stopping the API server and removing its data.")
	return nil
}

// leaveBehind makes Nodes, and what products have written for these and for nodes that are gone.
func (c *cluster) leaveBehind(ctx context.Context, nodes, gone []string) error {
	all := slices.Concat(nodes, gone)
	each := func(format, separator string) string {
		var texts []string
		for _, node := range all {
			texts = append(texts, strings.ReplaceAll(format, "NODE", node))
		}
		return strings.Join(texts, separator)
	}
	if err := c.createNodes(ctx, nodes); err != nil {
		return err
	}
	for _, definition := range []string{apiserver.NodeFeatureCRD, pools.YAML()} {
		if err := c.create(ctx, apiserver.CRDs, "", definition); err != nil {
			return err
		}
	}
	for _, node := range all {
		if err := c.create(ctx, apiserver.NodeFeatures, namespace, strings.ReplaceAll(`apiVersion: nfd.k8s-sigs.io/v1alpha1
kind: NodeFeature
metadata: {name: NODE, labels: {nfd.node.kubernetes.io/node-name: NODE}}
spec: {}`, "NODE", node)); err != nil {
			return err
		}
	}
	if err := c.create(ctx, apiserver.TopologyAwarePolicies, namespace, `apiVersion: config.nri/v1alpha1
kind: TopologyAwarePolicy
metadata: {name: workers}
spec: {}
status: {nodes: {`+each(`NODE: {status: Success, generation: 1, errors: "", timestamp: "2026-07-01T12:00:00Z"}`, ", ")+
		"}}"); err != nil {
		return err
	}
	return c.create(ctx, pools.GVR(), "default", "{apiVersion: example.com/v1, kind: GPUPool, metadata: {name: a100}, "+
		"status: {nodes: {"+each("NODE: {ready: true}", ", ")+"}}}")
}
