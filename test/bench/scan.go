package main

import (
	"context"
	"fmt"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	scanNodes   = 5000
	scanCRDs    = 30
	scanObjects = 20_000 // of all CRDs together
	// The first object of scanStaleCRDs CRDs has an entry for every Node, and for scanDeletedNodes deleted ones.
	scanStaleCRDs    = 5
	scanDeletedNodes = 50

	scanTimeGoal   = 10        // seconds
	scanMemoryGoal = 150 << 20 // bytes
)

var scanBenchmark = benchmark{
	name:        "scan",
	description: fmt.Sprintf("unstale without arguments, with %d Nodes and %d objects of %d CRDs that have no preset", scanNodes, scanObjects, scanCRDs),
	run:         measureScan,
}

func measureScan(ctx context.Context, r *runner) (err error) {
	c, err := r.startCluster(ctx)
	if err != nil {
		return err
	}
	defer c.close(&err)
	nodes := nodeNames(r.scaled(scanNodes))
	r.logf("creating %d Nodes and %d objects", len(nodes), r.scaled(scanObjects))
	if err := c.createNodes(ctx, nodes...); err != nil {
		return err
	}
	if err := parallelize(ctx, setupWorkers, scanCRDs, func(ctx context.Context, i int) error {
		return c.createScanObjects(ctx, i, r.scaled(scanObjects/scanCRDs), nodes)
	}); err != nil {
		return err
	}

	want := fmt.Sprintf("%d deleted nodes left %d entries behind", scanDeletedNodes, scanDeletedNodes*scanStaleCRDs)
	var runs []measurement
	for range r.runs + 1 {
		c.unstaleProxy.Reset()
		u, out, err := r.runUnstale(ctx, "--kubeconfig", c.unstaleProxy.kubeconfig)
		if err != nil {
			return err
		}
		if !strings.Contains(string(out), want) {
			return fmt.Errorf("the scan's output does not contain %q: %s", want, out)
		}
		runs = append(runs, measurement{usage: u, traffic: c.unstaleProxy.readTraffic()})
	}
	runs = runs[1:] // the first run warms up the API server
	r.addMetric("scan/time", "s", collectSamples(runs, wallSeconds)...).wantAtMost(scanTimeGoal)
	r.addMetric("scan/requests", "requests", collectSamples(runs, totalRequests)...)
	if hasMemory(runs) {
		r.addMetric("scan/peakMemory", "bytes", collectSamples(runs, memoryBytes)...).wantAtMost(scanMemoryGoal)
	}
	return nil
}

// createScanObjects installs the CRD with the given index and creates count objects, each of which refers to a node.
func (c *cluster) createScanObjects(ctx context.Context, crdIndex, count int, nodes []string) error {
	crd := apiserver.CRD{Group: fmt.Sprintf("scan-%d.example.com", crdIndex), ClusterScoped: true}
	if err := c.installCRD(ctx, crd.YAML(), crd.GVR()); err != nil {
		return err
	}
	client := c.client.Resource(crd.GVR())
	for i := range count {
		name := fmt.Sprint("object-", i)
		object, err := client.Create(ctx, &unstructured.Unstructured{Object: map[string]any{
			"apiVersion": crd.Group + "/v1", "kind": "Widget", "metadata": map[string]any{"name": name},
		}}, metav1.CreateOptions{})
		if err != nil {
			return fmt.Errorf("create %s: %w", name, err)
		}
		status := map[string]any{
			"phase":      "Ready",
			"node":       nodes[i%len(nodes)],
			"conditions": []any{map[string]any{"type": "Ready", "status": "True"}},
		}
		if i == 0 && crdIndex < scanStaleCRDs {
			status["nodes"] = newScanEntries(nodes)
		}
		object.Object["status"] = status
		if _, err := client.UpdateStatus(ctx, object, metav1.UpdateOptions{}); err != nil {
			return fmt.Errorf("update the status of %s: %w", name, err)
		}
	}
	return nil
}

// newScanEntries returns an entry for each of the nodes, and scanDeletedNodes stale entries.
func newScanEntries(nodes []string) map[string]any {
	entries := map[string]any{}
	for _, node := range nodes {
		entries[node] = map[string]any{"ready": true}
	}
	for i := range scanDeletedNodes {
		entries[fmt.Sprintf("gone-%d.example.com", i)] = map[string]any{"ready": true}
	}
	return entries
}
