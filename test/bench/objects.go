package main

import (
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
	objectsCount     = 5000
	objectsLive      = 100
	objectsFeatures  = 1300 // per object, which yields 130 KB
	nodeFeatureLabel = "nfd.node.kubernetes.io/node-name"
	// objectsRequestsGoal limits all requests of the agent, divided by the objects that it deletes. Each takes a GET of its Node, the
	// deletion and an Event, and each batch lists the objects.
	objectsRequestsGoal = 3.5
)

var objectsMemoryBenchmark = benchmark{
	name:        "objects-memory",
	description: "one agent deletes 4,900 of 5,000 objects of 130 KB; baseline: a collector with a Node informer; slow",
	slow:        true,
	run:         measureObjectsMemory,
}

var objectsConfig = map[string]any{
	"enforce":     []string{"nfd-features"},
	"gracePeriod": "5s",
	"maxRemovals": 4500,
	"maxStale":    "100%", // do not delay the deletions when most objects are stale
	"report":      map[string]any{"name": ""},
	"objects": []any{map[string]any{
		"name":     "nfd-features",
		"resource": map[string]any{"group": apiserver.NodeFeatures.Group, "version": "v1alpha1", "resource": "nodefeatures"},
		"nodeName": map[string]any{"label": nodeFeatureLabel},
		"trusted":  true, // delete an object even if no agent has ever seen its Node
	}},
}

func measureObjectsMemory(ctx context.Context, r *runner) error {
	collector, err := r.buildBaseline(ctx, "collector")
	if err != nil {
		return err
	}
	runs, baseline := make([]measurement, r.runs), make([]measurement, r.runs)
	for run := range r.runs {
		log.Printf("run %d of %d: agent", run+1, r.runs)
		runs[run], err = r.measureObjectDeletion(ctx, "unstale", func(c *cluster) (daemonGroup, error) {
			return r.startAgents(ctx, c, nodeNames(1), objectsConfig)
		})
		if err != nil {
			return err
		}
		log.Printf("run %d of %d: collector", run+1, r.runs)
		baseline[run], err = r.measureObjectDeletion(ctx, "collector", func(c *cluster) (daemonGroup, error) {
			d, err := r.startDaemon(ctx, "collector", collector, "-kubeconfig", c.server.Kubeconfig)
			return daemonGroup{d}, err
		})
		if err != nil {
			return err
		}
	}

	results := comparison[measurement]{
		runner:       r,
		prefix:       "objects-memory",
		baselineName: "a collector with a Node informer",
		runs:         runs,
		baseline:     baseline,
	}
	results.addMetric("peakMemory", "bytes", memoryBytes).wantAtMost(busyMemoryGoal)
	results.addMetric("time", "s", wallSeconds)
	results.addMetric("cpu", "s", cpuSeconds)
	results.addMetric("requests", "requests", totalRequests)
	deleted := float64(r.scaled(objectsCount) - r.scaled(objectsLive))
	results.addMetric("requestsPerDeletedObject", "requests", func(m measurement) float64 { return totalRequests(m) / deleted }).
		wantAtMost(objectsRequestsGoal)
	addRequestsByClass(results)
	return nil
}

// measureObjectDeletion fills a new control plane, calls start to launch one process, and measures it until it has
// deleted the stale objects. It fails if the object of a live node is deleted.
func (r *runner) measureObjectDeletion(
	ctx context.Context, userAgent string, start func(*cluster) (daemonGroup, error),
) (_ measurement, err error) {
	c, err := r.startCluster(ctx)
	if err != nil {
		return measurement{}, err
	}
	defer c.close(&err)
	names := nodeNames(r.scaled(objectsCount))
	live := names[:r.scaled(objectsLive)]
	log.Printf("creating %d Nodes and %d objects", len(live), len(names))
	crdErr := c.installCRD(ctx, apiserver.NodeFeatureCRD, apiserver.NodeFeatures)
	if err := errors.Join(crdErr, c.createNodes(ctx, live...)); err != nil {
		return measurement{}, err
	}
	objects := c.client.Resource(apiserver.NodeFeatures).Namespace(namespace)
	err = parallelize(ctx, setupWorkers, len(names), func(ctx context.Context, i int) error {
		_, err := objects.Create(ctx, newNodeFeature(names[i]), metav1.CreateOptions{FieldManager: "nfd-worker"})
		return err
	})
	if err != nil {
		return measurement{}, fmt.Errorf("create the objects: %w", err)
	}

	startTime := time.Now()
	process, err := start(c)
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
	result := measurement{wall: time.Since(startTime), cpu: readCPUTime(process[0].pid()), memory: process.maxPeakRSS()}

	for _, name := range live {
		if _, err := objects.Get(ctx, name, metav1.GetOptions{}); err != nil {
			return measurement{}, fmt.Errorf("get the object of a live node: %w", err)
		}
	}
	result.requests, err = c.readRequests(userAgent, startTime, startTime.Add(result.wall))
	return result, err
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
