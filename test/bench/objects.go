package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/dynamic"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// The objects benchmarks clean up the NodeFeatures of Node Feature Discovery, of which there is one per node.
const (
	nodeFeatureLabel = "nfd.node.kubernetes.io/node-name"
	// smallObjectFeatures and largeObjectFeatures are the number of features per object. The latter yields 130 KB.
	smallObjectFeatures = 20
	largeObjectFeatures = 1300
	objectsGracePeriod  = 5 * time.Second
	defaultMaxRemovals  = 50
	collectorName       = "a collector with a Node informer"

	objectsIdleNodes  = 1000
	objectsIdleWindow = 5 * time.Minute
	// nodeStatusInterval is the kubelet's default nodeStatusReportFrequency.
	nodeStatusInterval = 5 * time.Minute

	objectsMemoryCount       = 5000
	objectsMemoryLive        = 100
	objectsMemoryMaxRemovals = 4500

	departureAgents = 5
)

var objectsBenchmarks = []benchmark{
	{
		name: "objects-departure",
		description: fmt.Sprintf("%d agents, from the deletion of a killed agent's Node to the deletion of its object, minus the grace period; baseline: %s",
			departureAgents, collectorName),
		run: measureObjectsDeparture,
	},
	{
		name: "objects-idle",
		description: fmt.Sprintf("%s of one idle agent with %d objects and Nodes that report their status; baseline: %s",
			objectsIdleWindow, objectsIdleNodes, collectorName),
		slow: true,
		run:  measureObjectsIdle,
	},
	{
		name:        "objects-memory",
		description: fmt.Sprintf("one agent deletes %d of %d objects of 130 KB; baseline: %s", objectsMemoryCount-objectsMemoryLive, objectsMemoryCount, collectorName),
		slow:        true,
		run:         measureObjectsMemory,
	},
}

// startNodeFeatureCluster starts a control plane. Each live name gets a Node and a NodeFeature. Each stale name gets
// only a NodeFeature. Every NodeFeature has the given number of features. The caller must close the cluster.
func (r *runner) startNodeFeatureCluster(ctx context.Context, live, stale []string, features int) (_ *cluster, err error) {
	c, err := r.startCluster(ctx)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			c.close(&err)
		}
	}()

	all := slices.Concat(live, stale)
	r.logf("creating %d Nodes and %d objects", len(live), len(all))
	crdErr := c.installCRD(ctx, apiserver.NodeFeatureCRD, apiserver.NodeFeatures)
	nodesErr := c.createNodes(ctx, live...)
	if err := errors.Join(crdErr, nodesErr); err != nil {
		return nil, err
	}
	err = parallelize(ctx, setupWorkers, len(all), func(ctx context.Context, i int) error {
		return c.createNodeFeature(ctx, all[i], features)
	})
	if err != nil {
		return nil, err
	}
	return c, nil
}

func (c *cluster) nodeFeatures() dynamic.ResourceInterface {
	return c.client.Resource(apiserver.NodeFeatures).Namespace(namespace)
}

// createNodeFeature creates the NodeFeature of a node with the given number of features, as nfd-worker does.
func (c *cluster) createNodeFeature(ctx context.Context, node string, features int) error {
	elements := map[string]any{}
	for i := range features {
		name := fmt.Sprintf("feature-%04d.example.com/of-this-node", i)
		elements[name] = strings.Repeat("x", 40) // only the size matters
	}
	attributes := map[string]any{"all": map[string]any{"elements": elements}}
	// The owning DaemonSet does not exist. All nodes share this owner, so unstale may still delete the object.
	owner := map[string]any{"apiVersion": "apps/v1", "kind": "DaemonSet", "name": "nfd-worker", "uid": "1"}
	object := &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": "nfd.k8s-sigs.io/v1alpha1",
		"kind":       "NodeFeature",
		"metadata": map[string]any{
			"name":            node,
			"labels":          map[string]any{nodeFeatureLabel: node},
			"ownerReferences": []any{owner},
		},
		"spec": map[string]any{"features": map[string]any{"attributes": attributes}},
	}}

	if _, err := c.nodeFeatures().Create(ctx, object, metav1.CreateOptions{FieldManager: "nfd-worker"}); err != nil {
		return fmt.Errorf("create NodeFeature %s: %w", node, err)
	}
	return nil
}

// verifyNodeFeatures waits until only the NodeFeatures of the live nodes remain. It fails immediately if the NodeFeature
// of a live node is missing.
func (c *cluster) verifyNodeFeatures(ctx context.Context, live []string) error {
	return pollUntil(ctx, "only the objects of live nodes remain", time.Minute, time.Second, func() (bool, error) {
		remaining, err := c.listNodeFeatureNames(ctx)
		if err != nil {
			return false, err
		}
		missing := sets.New(live...).Difference(remaining)
		if len(missing) > 0 {
			return false, fmt.Errorf("the objects of live nodes were deleted: %v", sets.List(missing))
		}
		return len(remaining) == len(live), nil
	})
}

// listNodeFeatureNames returns the names of all NodeFeatures. It lists them in pages, because they can be large.
func (c *cluster) listNodeFeatureNames(ctx context.Context) (sets.Set[string], error) {
	names := sets.New[string]()
	opts := metav1.ListOptions{Limit: 100}
	for {
		list, err := c.nodeFeatures().List(ctx, opts)
		if err != nil {
			return nil, fmt.Errorf("list NodeFeatures: %w", err)
		}
		for _, object := range list.Items {
			names.Insert(object.GetName())
		}
		opts.Continue = list.GetContinue()
		if opts.Continue == "" {
			return names, nil
		}
	}
}

// objectAgentOptions configures agents in Enforce mode that delete stale NodeFeatures.
type objectAgentOptions struct {
	group       string        // API group of the NodeFeatures; defaults to that of Node Feature Discovery
	gracePeriod time.Duration // defaults to objectsGracePeriod
	maxRemovals int           // defaults to defaultMaxRemovals
}

// startObjectAgents starts an agent for each node. The agents clean up NodeFeatures, and connect through the cluster's
// unstaleProxy.
func (r *runner) startObjectAgents(ctx context.Context, c *cluster, nodes []string, opts objectAgentOptions) (daemonGroup, error) {
	group := cmp.Or(opts.group, apiserver.NodeFeatures.Group)
	target := map[string]any{
		"name":             "nfd-features",
		"resource":         map[string]any{"group": group, "version": "v1alpha1", "resource": "nodefeatures"},
		"nodeName":         map[string]any{"label": nodeFeatureLabel},
		"trusted":          true, // delete an object even if no agent has ever seen its Node
		"deletesPerSecond": 100,  // the QPS limit of the baseline
	}
	fields := map[string]any{
		"mode":        "Enforce",
		"gracePeriod": cmp.Or(opts.gracePeriod, objectsGracePeriod).String(),
		"maxRemovals": cmp.Or(opts.maxRemovals, defaultMaxRemovals),
		"maxStale":    "100%", // do not delay the deletions when most objects are stale
		"objects":     []any{target},
	}
	return r.startAgents(ctx, c.unstaleProxy.kubeconfig, nodes, agentOptions{seeds: 1, fields: fields})
}

// startCollector starts the baseline, a conventional garbage collector for NodeFeatures; see baselines/collector. It
// connects through the cluster's baselineProxy.
func (r *runner) startCollector(ctx context.Context, c *cluster) (*daemon, error) {
	binary, err := r.buildBinary(ctx, collectorPackage)
	if err != nil {
		return nil, err
	}
	return r.startDaemon(ctx, "collector", binary, "-kubeconfig", c.baselineProxy.kubeconfig)
}

// reportNodeStatuses simulates the kubelets of the nodes until ctx is done. It then returns the first error, if any.
func (c *cluster) reportNodeStatuses(ctx context.Context, nodes []string) error {
	var group errgroup.Group
	for _, node := range nodes {
		group.Go(func() error { return c.reportNodeStatus(ctx, node) })
	}
	return group.Wait()
}

// reportNodeStatus updates the heartbeat time of a Node at every nodeStatusInterval, starting at a random offset. It
// returns nil when ctx is done, or the error of a failed update.
func (c *cluster) reportNodeStatus(ctx context.Context, node string) error {
	nodes := c.client.Resource(apiserver.Nodes)
	opts := metav1.PatchOptions{FieldManager: "kubelet"}
	delay := rand.N(nodeStatusInterval)
	for {
		if err := sleep(ctx, delay); err != nil {
			return nil // canceling ctx is the normal way to stop
		}
		delay = nodeStatusInterval

		now := time.Now().UTC().Format(time.RFC3339)
		patch := fmt.Appendf(nil, `{"status": {"conditions": [{"type": "Ready", "lastHeartbeatTime": %q}]}}`, now)
		_, err := nodes.Patch(ctx, node, types.StrategicMergePatchType, patch, opts, "status")
		if err != nil && ctx.Err() == nil {
			return fmt.Errorf("patch the status of Node %s: %w", node, err)
		}
	}
}

// measureObjectsIdle compares the API traffic, CPU time and memory of one agent and of the collector while no object is
// stale and the Nodes report their status. Both are measured over the same period, in the same cluster.
func measureObjectsIdle(ctx context.Context, r *runner) (err error) {
	nodes := nodeNames(r.scaled(objectsIdleNodes))
	window := objectsIdleWindow / time.Duration(r.scale)
	c, err := r.startNodeFeatureCluster(ctx, nodes, nil, smallObjectFeatures)
	if err != nil {
		return err
	}
	defer c.close(&err)

	agents, err := r.startObjectAgents(ctx, c, nodes[:1], objectAgentOptions{})
	if err != nil {
		return err
	}
	defer agents.kill()
	collector, err := r.startCollector(ctx, c)
	if err != nil {
		return err
	}
	defer collector.kill()

	kubeletCtx, stopKubelets := context.WithCancel(ctx)
	kubeletErr := make(chan error)
	go func() { kubeletErr <- c.reportNodeStatuses(kubeletCtx, nodes) }()
	defer func() {
		stopKubelets()
		err = errors.Join(err, <-kubeletErr)
	}()

	r.logf("waiting for the agent to become the owner")
	// A newly elected agent takes over only after settleTime, so an owner that lasts twice as long is stable.
	if _, err := agents.waitForOwner(ctx, 2*settleTime); err != nil {
		return err
	}

	results := comparison[measurement]{runner: r, prefix: "objects-idle", baselineName: collectorName}
	for run := range r.runs {
		r.logf("run %d of %d: %s", run+1, r.runs, window)
		finishAgent := startMeasurement(agents, c.unstaleProxy)
		finishCollector := startMeasurement(daemonGroup{collector}, c.baselineProxy)
		if err := sleep(ctx, window); err != nil {
			return err
		}
		results.runs = append(results.runs, finishAgent())
		results.baseline = append(results.baseline, finishCollector())
		if err := errors.Join(agents.checkRunning(), collector.checkRunning()); err != nil {
			return err
		}
	}

	results.addMetric("requests", "requests", totalRequests)
	results.addMetric("received", "bytes", receivedBytes)
	results.addMetric("cpu", "ms", cpuMillis)
	if hasMemory(results.runs, results.baseline) {
		results.addMetric("memory", "bytes", memoryBytes).wantAtMost(idleMemoryGoal)
	}
	return nil
}

// startMeasurement returns a function that reports the median usage of the daemons and the traffic through the proxy
// since this call.
func startMeasurement(daemons daemonGroup, p proxy) (finish func() measurement) {
	trafficBefore := p.readTraffic()
	usageBefore := daemons.readUsages()
	return func() measurement {
		usageAfter := daemons.readUsages()
		trafficAfter := p.readTraffic()
		return measurement{usage: medianUsage(usageBefore, usageAfter), traffic: trafficAfter.since(trafficBefore)}
	}
}

// measureObjectsMemory compares the peak memory, time and API traffic that an agent and the collector need to delete
// large stale objects. Each measurement uses a new control plane.
func measureObjectsMemory(ctx context.Context, r *runner) error {
	if _, err := r.buildBinary(ctx, collectorPackage); err != nil { // must not count toward the collector's time
		return err
	}
	names := nodeNames(r.scaled(objectsMemoryCount))
	liveCount := r.scaled(objectsMemoryLive)
	live, stale := names[:liveCount], names[liveCount:]
	startAgent := func(c *cluster) (daemonGroup, proxy, error) {
		// Run a single agent, because there is a single collector.
		agents, err := r.startObjectAgents(ctx, c, live[:1], objectAgentOptions{maxRemovals: objectsMemoryMaxRemovals})
		return agents, c.unstaleProxy, err
	}
	startCollector := func(c *cluster) (daemonGroup, proxy, error) {
		collector, err := r.startCollector(ctx, c)
		return daemonGroup{collector}, c.baselineProxy, err
	}

	results := comparison[measurement]{runner: r, prefix: "objects-memory", baselineName: collectorName}
	for run := range r.runs {
		r.logf("run %d of %d: agent", run+1, r.runs)
		agent, err := r.measureLargeDeletion(ctx, live, stale, startAgent)
		if err != nil {
			return err
		}
		r.logf("run %d of %d: collector", run+1, r.runs)
		collector, err := r.measureLargeDeletion(ctx, live, stale, startCollector)
		if err != nil {
			return err
		}
		results.runs = append(results.runs, agent)
		results.baseline = append(results.baseline, collector)
	}

	results.addMetric("peakMemory", "bytes", memoryBytes).wantAtMost(busyMemoryGoal)
	results.addMetric("time", "s", wallSeconds)
	results.addMetric("cpu", "s", cpuSeconds)
	results.addMetric("received", "bytes", receivedBytes)
	results.addMetric("requests", "requests", totalRequests)
	addRequestsByClass(results)
	return nil
}

// startCleanerFunc starts one process that deletes the stale NodeFeatures of a cluster. It returns that process as a
// group of one, and the proxy through which it connects.
type startCleanerFunc func(*cluster) (daemonGroup, proxy, error)

// measureLargeDeletion creates a cluster with large objects, and calls the start function to launch a cleaner. It
// measures the cleaner until the cleaner has sent a DELETE for each stale object. It then verifies that exactly the
// live objects remain.
func (r *runner) measureLargeDeletion(ctx context.Context, live, stale []string, start startCleanerFunc) (_ measurement, err error) {
	c, err := r.startNodeFeatureCluster(ctx, live, stale, largeObjectFeatures)
	if err != nil {
		return measurement{}, err
	}
	defer c.close(&err)

	startTime := time.Now()
	process, processProxy, err := start(c)
	if err != nil {
		return measurement{}, err
	}
	defer process.kill()
	err = pollUntil(ctx, "the stale objects are deleted", 20*time.Minute, 2*time.Second, func() (bool, error) {
		deletes := processProxy.Counts()["DELETE nodefeatures.nfd.k8s-sigs.io"]
		return deletes >= len(stale), process.checkRunning()
	})
	if err != nil {
		return measurement{}, err
	}

	result := measurement{
		usage: usage{
			wall:   time.Since(startTime),
			cpu:    process.readUsages()[0].cpu, // the group has only one process
			memory: process.maxPeakRSS(),
		},
		traffic: processProxy.readTraffic(),
	}
	return result, c.verifyNodeFeatures(ctx, live)
}

// measureObjectsDeparture measures the time from the deletion of a Node to the deletion of its NodeFeature, first with
// agents and then with the collector. The agents' time excludes their grace period; the collector has none. All runs
// share a control plane, and each deletes a different Node.
func measureObjectsDeparture(ctx context.Context, r *runner) (err error) {
	// Each run deletes two Nodes: one to measure the agents, and one to measure the collector.
	nodes := nodeNames(departureAgents + 2*r.runs)
	c, err := r.startNodeFeatureCluster(ctx, nodes, nil, smallObjectFeatures)
	if err != nil {
		return err
	}
	defer c.close(&err)

	var times, baseline samples
	for run := range r.runs {
		r.logf("run %d of %d", run+1, r.runs)
		deleted, elapsed, err := r.timeAgentDeparture(ctx, c, nodes[:departureAgents])
		if err != nil {
			return err
		}
		nodes = slices.DeleteFunc(nodes, func(node string) bool { return node == deleted })
		times = append(times, (elapsed - objectsGracePeriod).Seconds())
	}

	collector, err := r.startCollector(ctx, c)
	if err != nil {
		return err
	}
	defer collector.kill()
	// Delete one extra Node. The first deletion does not count, because it includes the collector's startup.
	toDelete, live := nodes[:r.runs+1], nodes[r.runs+1:]
	for i, node := range toDelete {
		elapsed, err := c.timeObjectDeletion(ctx, node)
		if err != nil {
			return err
		}
		if i > 0 {
			baseline = append(baseline, elapsed.Seconds())
		}
	}

	r.addMetric("objects-departure/time", "s", times...).withBaseline(collectorName+" and no grace period", baseline...)
	return c.verifyNodeFeatures(ctx, live)
}

// timeAgentDeparture starts an agent on each node, and waits until an owner is elected to clean up. It then kills
// another agent, and deletes the killed agent's Node. It returns the Node's name, and the time until the Node's
// NodeFeature was deleted.
func (r *runner) timeAgentDeparture(
	ctx context.Context, c *cluster, nodes []string,
) (deleted string, elapsed time.Duration, err error) {
	agents, err := r.startObjectAgents(ctx, c, nodes, objectAgentOptions{})
	if err != nil {
		return "", 0, err
	}
	defer agents.kill()
	owner, err := agents.waitForOwner(ctx, objectsGracePeriod)
	if err != nil {
		return "", 0, err
	}

	victim := agents[0]
	if victim == owner {
		victim = agents[1]
	}
	victim.kill()
	elapsed, err = c.timeObjectDeletion(ctx, victim.name)
	return victim.name, elapsed, err
}

// timeObjectDeletion deletes a Node, and returns the time until its NodeFeature is deleted.
func (c *cluster) timeObjectDeletion(ctx context.Context, node string) (time.Duration, error) {
	if err := c.deleteNodes(ctx, node); err != nil {
		return 0, err
	}
	start := time.Now()
	err := pollUntil(ctx, "the object of "+node+" is deleted", removalTimeout, removalPollInterval, func() (bool, error) {
		exists, err := c.objectExists(ctx, apiserver.NodeFeatures, node)
		return !exists, err
	})
	return time.Since(start), err
}
