package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/utils/ptr"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// The objects are the NodeFeatures of Node Feature Discovery, of which there is one per node.
const (
	objectsCount     = 500
	objectsLive      = 10
	objectsFeatures  = 1300 // per object, which yields 130 KB
	nodeFeatureLabel = "nfd.node.kubernetes.io/node-name"
	// objectsRequestsGoal limits all requests of the agent, divided by the objects that it deletes. Each takes a GET for its backup, a
	// GET of its Node, the deletion and an Event. Each batch also takes a list of the objects, some dry runs and some Removals.
	objectsRequestsGoal = 4.5
	objectsRatioGoal    = 1.5
	objectsMemoryGoal   = 60e6
	objectsGracePeriod  = 5 * time.Second
)

var objectsBenchmark = benchmark{
	name:        "objects",
	description: "one agent deletes 490 of 500 objects of 130 KB, without pacing; baseline: a collector with a Node informer; slow",
	slow:        true,
	run:         measureObjects,
}

var objectsConfig = map[string]any{
	"enforce":     []string{"nfd-features"},
	"gracePeriod": objectsGracePeriod.String(),
	"maxRemovals": 4500,
	"maxStale":    "100%", // do not delay the deletions when most objects are stale
	"objects": []any{map[string]any{
		"name":     "nfd-features",
		"resource": map[string]any{"group": apiserver.NodeFeatures.Group, "version": "v1alpha1", "resource": "nodefeatures"},
		"nodeName": map[string]any{"label": nodeFeatureLabel},
		"trusted":  true, // delete an object even if no agent has ever seen its Node
	}},
}

func measureObjects(ctx context.Context, r *runner) (err error) {
	collector, err := r.buildBaseline(ctx, "collector")
	if err != nil {
		return err
	}
	c, err := r.startCluster(ctx)
	if err != nil {
		return err
	}
	defer c.close(&err)
	live := nodeNames(r.scaled(objectsLive))
	if err := errors.Join(c.installCRD(ctx, apiserver.NodeFeatureCRD, apiserver.NodeFeatures), c.createNodes(ctx, live...)); err != nil {
		return err
	}
	if err := c.createNodeFeatures(ctx, live); err != nil {
		return err
	}

	runs, baseline := make([]measurement, r.runs), make([]measurement, r.runs)
	for run := range r.runs {
		log.Printf("run %d of %d: agent", run+1, r.runs)
		runs[run], err = r.measureObjectDeletion(ctx, c, "unstale", func() (daemonGroup, error) {
			return r.startAgents(ctx, c, nodeNames(1), objectsConfig)
		})
		if err != nil {
			return err
		}
		runs[run].wall -= objectsGracePeriod
		log.Printf("run %d of %d: collector", run+1, r.runs)
		baseline[run], err = r.measureObjectDeletion(ctx, c, "collector", func() (daemonGroup, error) {
			d, err := r.startDaemon(ctx, "collector", collector, "-kubeconfig", c.server.Kubeconfig)
			return daemonGroup{d}, err
		})
		if err != nil {
			return err
		}
	}

	results := comparison[measurement]{
		runner:       r,
		prefix:       "objects",
		baselineName: "a collector with a Node informer",
		runs:         runs,
		baseline:     baseline,
	}
	results.addMetric("peakMemory", "bytes", memoryBytes).wantAtMost(objectsMemoryGoal)
	results.addMetric("timeAfterGrace", "s", wallSeconds).wantRatioAtMost(objectsRatioGoal)
	results.addMetric("cpu", "s", cpuSeconds)
	results.addMetric("requests", "requests", totalRequests)
	deleted := float64(r.scaled(objectsCount) - r.scaled(objectsLive))
	results.addMetric("requestsPerDeletedObject", "requests", func(m measurement) float64 { return totalRequests(m) / deleted }).
		wantAtMost(objectsRequestsGoal)
	addRequestsByClass(results)
	return nil
}

// measureObjectDeletion creates the stale objects, calls start to launch one process, and waits until it has deleted
// them. It fails if the object of a live node is deleted. The time runs from the first list of the objects, which starts
// an agent's grace period, to the last deletion.
func (r *runner) measureObjectDeletion(ctx context.Context, c *cluster, userAgent string, start func() (daemonGroup, error)) (measurement, error) {
	names := nodeNames(r.scaled(objectsCount))
	live := names[:r.scaled(objectsLive)]
	if err := errors.Join(c.createNodeFeatures(ctx, names[len(live):]), c.collectGarbage(ctx)); err != nil {
		return measurement{}, err
	}
	objects := c.client.Resource(apiserver.NodeFeatures).Namespace(namespace)

	startTime := time.Now()
	process, err := start()
	if err != nil {
		return measurement{}, err
	}
	defer process.kill()
	err = pollUntil(ctx, "the stale objects are deleted", 20*time.Minute, 2*time.Second, func() (bool, error) {
		page, err := objects.List(ctx, metav1.ListOptions{Limit: 1}) // a full list would compete with the process
		if err != nil {
			return false, err
		}
		remaining := len(page.Items) + int(ptr.Deref(page.GetRemainingItemCount(), 0))
		return remaining <= len(live), process.checkRunning()
	})
	if err != nil {
		return measurement{}, err
	}
	result := measurement{cpu: readCPUTime(process[0].pid()), memory: process.maxPeakRSS()}

	for _, name := range live {
		if _, err := objects.Get(ctx, name, metav1.GetOptions{}); err != nil {
			return measurement{}, fmt.Errorf("get the object of a live node: %w", err)
		}
	}
	result.requests, err = c.readRequests(userAgent, startTime, time.Now())
	var firstList time.Time
	for _, req := range result.requests {
		switch req.class() {
		case "LIST " + apiserver.NodeFeatures.GroupResource().String():
			firstList = cmp.Or(firstList, req.RequestReceivedTimestamp)
		case "DELETE " + apiserver.NodeFeatures.GroupResource().String():
			result.wall = req.StageTimestamp.Sub(firstList)
		}
	}
	return result, err
}

func (c *cluster) createNodeFeatures(ctx context.Context, nodes []string) error {
	objects := c.client.Resource(apiserver.NodeFeatures).Namespace(namespace)
	return parallelize(ctx, setupWorkers, len(nodes), func(ctx context.Context, i int) error {
		_, err := objects.Create(ctx, newNodeFeature(nodes[i]), metav1.CreateOptions{FieldManager: "nfd-worker"})
		return err
	})
}

// newNodeFeature returns the NodeFeature of a node, as nfd-worker creates it.
func newNodeFeature(node string) *unstructured.Unstructured {
	elements := map[string]any{}
	for i := range objectsFeatures {
		name := fmt.Sprintf("feature-%04d.example.com/of-this-node", i)
		elements[name] = strings.Repeat("x", 40) // only the size matters
	}
	attributes := map[string]any{"all": map[string]any{"elements": elements}}
	// The owning DaemonSet does not exist. All nodes share this owner, so unstale may still delete the object.
	owner := map[string]any{"apiVersion": "apps/v1", "kind": "DaemonSet", "name": "nfd-worker", "uid": "1"}
	return &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": "nfd.k8s-sigs.io/v1alpha1",
		"kind":       "NodeFeature",
		"metadata": map[string]any{
			"name":            node,
			"labels":          map[string]any{nodeFeatureLabel: node},
			"ownerReferences": []any{owner},
		},
		"spec": map[string]any{"features": map[string]any{"attributes": attributes}},
	}}
}
