package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"path"
	"slices"
	"sync/atomic"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	resourcesKeys  = 1000 // per resource, including the stale ones
	resourcesStale = 10
	// resourcesGracePeriod is the default. It must exceed the time that the agents need to observe all stale keys.
	resourcesGracePeriod = time.Minute
	resourcesTimeout     = 5 * time.Minute
	// resourcesRatioGoal is the maximum ratio of the agents' time after the grace period to the baseline's time.
	resourcesRatioGoal = 2
	// churnInterval is the time between two Node deletions in the second phase.
	churnInterval = 2 * time.Second
)

// resourcesShape describes the shared resources of a benchmark.
type resourcesShape struct {
	name         string
	nodes, count int
	resource     schema.GroupVersionResource
	kind         string
	entry        any
	churn        bool // run the second phase
}

var schemalessCRD = apiserver.CRD{Group: "example.com"}

var resourcesBenchmark = benchmark{
	name: "resources",
	description: "5 agents remove 10 of 1,000 short strings from each of 1,000 resources without a schema, with 5,000 Nodes, " +
		"and then keep up with a Node deletion every 2 s; baseline: a GET-and-PATCH loop; one run; slow",
	slow: true,
	run:  resourcesShape{name: "resources", nodes: 5000, count: 1000, resource: schemalessCRD.GVR(), kind: "Widget", entry: "Ready", churn: true}.measure,
}

// The API server validates each entry of a schema, and tracks the manager of each field, so a write costs it far more.
var resourcesSchemaBenchmark = benchmark{
	name: "resources-schema",
	description: "5 agents remove 10 of 1,000 entries from each of 50 resources with the status schema of the NRI plugins, with 2,000 Nodes; " +
		"baseline: a GET-and-PATCH loop; one run; slow",
	slow: true,
	run: resourcesShape{
		name: "resources-schema", nodes: 2000, count: 50, resource: apiserver.TopologyAwarePolicies, kind: "TopologyAwarePolicy", entry: newPolicyEntry(),
	}.measure,
}

// patchClass returns the class of the requests that remove keys.
func (s resourcesShape) patchClass() string {
	return "PATCH " + s.resource.GroupResource().String() + "/status"
}

// resourcesFixture is shared with the baseline, because creating the resources takes as long as cleaning them. Each resource
// starts with 10 extra keys, which the baseline removes before the agents start.
type resourcesFixture struct {
	*cluster
	resourcesShape
	objects       []string // names
	live          []string // names of the Nodes that the first phase keeps
	stale         []string // names of the Nodes that are deleted; the agents remove their keys
	extra         []string // keys without a Node, which the baseline removes
	churned       []string // names in live whose Nodes the second phase has deleted
	livePerObject int
}

// measure deletes Nodes that have a key in many resources, and measures how the agents clean up: time, memory
// and requests. It also checks that only stale keys are removed, after the grace period, with one patch per resource.
//
// The time runs from the deletion of the Nodes until the last patch completes, minus the grace period. It therefore
// includes any delay in noticing the deletion.
func (s resourcesShape) measure(ctx context.Context, r *runner) (err error) {
	c, err := r.startCluster(ctx)
	if err != nil {
		return err
	}
	defer c.close(&err)
	f, err := r.newResourcesFixture(ctx, c, s)
	if err != nil {
		return err
	}

	log.Print("running the baseline")
	start, serverCPU := time.Now(), readCPUTime(c.server.PID())
	if err := f.runBaseline(ctx); err != nil {
		return fmt.Errorf("run the baseline: %w", err)
	}
	baselineTime, baselineCPU := time.Since(start), readCPUTime(c.server.PID())-serverCPU

	// The grace period shrinks with the -scale flag, down to 5 seconds.
	gracePeriod := max(resourcesGracePeriod/time.Duration(r.scale), 5*time.Second)
	log.Printf("starting the agents, with a grace period of %s", gracePeriod)
	opts := entriesOptions{gracePeriod: gracePeriod, report: reportName, resource: s.resource}
	// Only activeAgents agents are elected to clean up, so there is no need to start more.
	agents, err := r.startAgents(ctx, c, f.live[:activeAgents], opts.config())
	if err != nil {
		return err
	}
	defer agents.kill()
	if err := c.waitForReady(ctx, len(agents), gracePeriod); err != nil {
		return errors.Join(err, agents.checkRunning())
	}

	nodeReads, err := c.trackNodeReads(ctx)
	if err != nil {
		return err
	}
	log.Printf("deleting %d Nodes", len(f.stale))
	deletedAt := time.Now()
	if err := c.deleteNodes(ctx, f.stale...); err != nil {
		return err
	}
	graceEnd := deletedAt.Add(gracePeriod)
	if err := sleep(ctx, time.Until(graceEnd)); err != nil {
		return err
	}
	serverCPU, agentCPU := readCPUTime(c.server.PID()), agents.cpuTime()
	if err := f.waitForRemoval(ctx, agents, f.stale); err != nil {
		return err
	}
	serverCPU, agentCPU = readCPUTime(c.server.PID())-serverCPU, agents.cpuTime()-agentCPU
	if err := nodeReads.addMetrics(ctx, r, s.name, false); err != nil {
		return err
	}

	log.Print("verifying the resources")
	staleKeysLeft, liveKeysLost, err := f.countWrongKeys(ctx)
	if err != nil {
		return err
	}
	requests, err := c.readRequests("unstale", deletedAt, time.Now())
	if err != nil {
		return err
	}
	patches := map[string]int{}
	var maxPatches, patchesDuringGrace int
	var timeToFirstRead, timeToFirstPatch, timeAfterGrace time.Duration
	for _, req := range requests {
		if req.class() == "GET "+s.resource.GroupResource().String() { // it starts the grace period of the resource's keys
			timeToFirstRead = cmp.Or(timeToFirstRead, req.StageTimestamp.Sub(deletedAt))
		}
		if req.class() != s.patchClass() {
			continue
		}
		patches[req.ObjectRef.Name]++
		maxPatches = max(maxPatches, patches[req.ObjectRef.Name])
		timeToFirstPatch = cmp.Or(timeToFirstPatch, req.RequestReceivedTimestamp.Sub(graceEnd))
		timeAfterGrace = req.StageTimestamp.Sub(graceEnd)
		if req.RequestReceivedTimestamp.Before(graceEnd) {
			patchesDuringGrace++
		}
	}

	r.addMetric(s.name+"/staleKeysLeft", "keys", float64(staleKeysLeft)).requireAtMost(0)
	r.addMetric(s.name+"/liveKeysLost", "keys", float64(liveKeysLost)).requireAtMost(0)
	r.addMetric(s.name+"/patchesDuringGrace", "patches", float64(patchesDuringGrace)).requireAtMost(0)
	r.addMetric(s.name+"/maxPatchesPerResource", "patches", float64(maxPatches)).requireAtMost(1)
	r.addMetric(s.name+"/maxAgentMemory", "bytes", float64(agents.maxPeakRSS())).wantAtMost(busyMemoryGoal)
	baselineName := fmt.Sprintf("GET and merge PATCH, %d workers", activeAgents*agentWorkers)
	r.addMetric(s.name+"/timeAfterGrace", "s", timeAfterGrace.Seconds()).withBaseline(baselineName, baselineTime.Seconds()).wantRatioAtMost(resourcesRatioGoal)
	r.addMetric(s.name+"/timeToFirstRead", "s", timeToFirstRead.Seconds())
	r.addMetric(s.name+"/timeToFirstPatch", "s", timeToFirstPatch.Seconds())
	r.addMetric(s.name+"/serverCPU", "s", serverCPU.Seconds()).withBaseline(baselineName, baselineCPU.Seconds())
	r.addMetric(s.name+"/agentCPU", "s", agentCPU.Seconds())
	addRequestsByClass(comparison[measurement]{runner: r, prefix: s.name, runs: []measurement{{requests: requests}}})
	if !s.churn || staleKeysLeft+liveKeysLost > 0 { // after a failure, the second phase would count the same keys again
		return nil
	}
	return f.measureChurn(ctx, r, agents, gracePeriod)
}

// measureChurn deletes a Node at every churnInterval, for two and a half grace periods. The rates cover the time from
// the end of the first grace period to the end of the deletions, in which the agents both find and remove stale keys.
func (f *resourcesFixture) measureChurn(ctx context.Context, r *runner, agents daemonGroup, gracePeriod time.Duration) error {
	// At full scale, each of these Nodes has a key in 19 to 38 resources. That involves all agents in nearly every
	// deletion, without saturating the API server with patches.
	count := int(gracePeriod * 5 / 2 / churnInterval)
	f.churned = f.live[count : 2*count]
	if err := agents.resetPeakRSS(); err != nil {
		return err
	}

	log.Printf("deleting %d Nodes, one every %s", count, churnInterval)
	var nodeReads *nodeReadTracker
	start := time.Now()
	for i, node := range f.churned {
		var err error
		if nodeReads == nil && time.Duration(i)*churnInterval >= gracePeriod {
			nodeReads, err = f.trackNodeReads(ctx)
		}
		next := start.Add(time.Duration(i+1) * churnInterval)
		if err := errors.Join(err, f.deleteNodes(ctx, node), sleep(ctx, time.Until(next))); err != nil {
			return err
		}
	}
	end := time.Now()
	if err := nodeReads.addMetrics(ctx, r, "resources/churn", true); err != nil {
		return err
	}
	if err := f.waitForRemoval(ctx, agents, f.churned); err != nil {
		return err
	}
	memory := agents.maxPeakRSS()
	agents.kill()

	log.Print("verifying the resources")
	staleKeysLeft, liveKeysLost, keysErr := f.countWrongKeys(ctx)
	duringGrace, graceErr := f.readRequests("unstale", start, start.Add(gracePeriod))
	requests, err := f.readRequests("unstale", nodeReads.start, end)
	if err := errors.Join(keysErr, graceErr, err); err != nil {
		return err
	}
	minutes := end.Sub(nodeReads.start).Minutes()
	r.addMetric("resources/churn/staleKeysLeft", "keys", float64(staleKeysLeft)).requireAtMost(0)
	r.addMetric("resources/churn/liveKeysLost", "keys", float64(liveKeysLost)).requireAtMost(0)
	r.addMetric("resources/churn/patchesDuringGrace", "patches", float64(countByClass(duringGrace)[f.patchClass()])).requireAtMost(0)
	r.addMetric("resources/churn/maxAgentMemory", "bytes", float64(memory)).wantAtMost(busyMemoryGoal)
	r.addMetric("resources/churn/patchesPerMinute", "patches", float64(countByClass(requests)[f.patchClass()])/minutes)
	r.addMetric("resources/churn/requestsPerMinute", "requests", float64(len(requests))/minutes)
	return nil
}

// waitForRemoval waits until no object has any of the keys. A timeout is no error, because staleKeysLeft then fails
// the run.
func (f *resourcesFixture) waitForRemoval(ctx context.Context, agents daemonGroup, keys []string) error {
	// Agents go through the objects in order. Going backward reads few objects until the agents are almost done.
	i := len(f.objects) - 1
	err := pollUntil(ctx, "all stale keys are removed", resourcesTimeout, 2*time.Second, func() (bool, error) {
		for ; i >= 0; i-- {
			entries, err := f.getEntries(ctx, i)
			if err != nil || sets.KeySet(entries).HasAny(keys...) {
				return false, errors.Join(err, agents.checkRunning())
			}
		}
		return true, agents.checkRunning()
	})
	if errors.Is(err, errTimeout) {
		return nil
	}
	return err
}

// newResourcesFixture creates the CRD, the SweepReport, the Nodes and the objects.
func (r *runner) newResourcesFixture(ctx context.Context, c *cluster, s resourcesShape) (*resourcesFixture, error) {
	// At any scale, at most a third of the keys and of the Nodes are stale, which stays below the agents' maxStale limit.
	keysPerObject := max(r.scaled(resourcesKeys), 3*resourcesStale)
	nodeCount := max(r.scaled(s.nodes), 2*keysPerObject)
	// The extra names get no Node, and the baseline removes their keys. The benchmark later deletes as many Nodes, so
	// the agents and the baseline remove the same number of keys.
	names := nodeNames(resourcesStale + nodeCount)
	extra, nodes := names[:resourcesStale], names[resourcesStale:]
	f := &resourcesFixture{
		cluster:        c,
		resourcesShape: s,
		extra:          extra,
		stale:          nodes[:resourcesStale],
		live:           nodes[resourcesStale:],
		livePerObject:  keysPerObject - resourcesStale,
	}
	for i := range r.scaled(s.count) {
		f.objects = append(f.objects, fmt.Sprintf("policy-%04d", i))
	}

	log.Printf("creating %d Nodes and %d resources", len(nodes), len(f.objects))
	crdErr := c.installCRD(ctx, schemalessCRD.YAML(), schemalessCRD.GVR())
	reportErr := c.installReport(ctx)
	nodesErr := c.createNodes(ctx, nodes...)
	if err := errors.Join(crdErr, reportErr, nodesErr); err != nil {
		return nil, err
	}
	return f, parallelize(ctx, setupWorkers, len(f.objects), f.createObject)
}

// createObject creates object i with three kinds of keys: its live keys, the stale keys that the agents will remove,
// and the extra keys that the baseline will remove.
func (f *resourcesFixture) createObject(ctx context.Context, i int) error {
	object := fmt.Appendf(nil, `{"apiVersion": %q, "kind": %q, "metadata": {"name": %q}, "spec": {}}`, f.resource.GroupVersion(), f.kind, f.objects[i])
	collectionPath := path.Dir(f.objectPath(i))
	if err := f.rest.Post().AbsPath(collectionPath).Body(object).Do(ctx).Error(); err != nil {
		return err
	}
	keys := slices.Concat(f.liveKeys(i), f.stale, f.extra)
	return f.setKeys(ctx, i, keys, f.entry)
}

// liveKeys returns the live keys of object i. Together, the objects cover all Nodes.
func (f *resourcesFixture) liveKeys(i int) []string {
	// Each object gets a window of the live Nodes. The windows are evenly spaced from the first Node to the last.
	lastStart := len(f.live) - f.livePerObject
	start := i * lastStart / max(len(f.objects)-1, 1)
	return f.live[start : start+f.livePerObject]
}

func (f *resourcesFixture) objectPath(i int) string {
	return path.Join("/apis", f.resource.Group, f.resource.Version, "namespaces", namespace, f.resource.Resource, f.objects[i])
}

// setKeys sets keys of object i with a merge patch. A nil value removes them.
func (f *resourcesFixture) setKeys(ctx context.Context, i int, keys []string, value any) error {
	patch, err := encodeKeysPatch(keys, value)
	if err != nil {
		return err
	}
	return f.rest.Patch(types.MergePatchType).AbsPath(f.objectPath(i), "status").Body(patch).Do(ctx).Error()
}

// runBaseline removes the keys in f.extra, which exist only for the baseline. It sends one GET and one PATCH per
// object, with as many workers as all active agents have together. Its duration is a lower bound, because it decodes no
// response, checks no Node, and sets no precondition.
func (f *resourcesFixture) runBaseline(ctx context.Context) error {
	return parallelize(ctx, activeAgents*agentWorkers, len(f.objects), func(ctx context.Context, i int) error {
		if err := f.rest.Get().AbsPath(f.objectPath(i)).Do(ctx).Error(); err != nil {
			return err
		}
		return f.setKeys(ctx, i, f.extra, nil)
	})
}

// countWrongKeys reads all objects. It counts the keys that should have been removed, and the live keys that are
// missing or were modified.
func (f *resourcesFixture) countWrongKeys(ctx context.Context) (staleLeft, liveLost int64, err error) {
	want, err := json.Marshal(f.entry)
	if err != nil {
		return 0, 0, err
	}
	churned := sets.New(f.churned...)
	var left, lost atomic.Int64
	err = parallelize(ctx, setupWorkers, len(f.objects), func(ctx context.Context, i int) error {
		entries, err := f.getEntries(ctx, i)
		if err != nil {
			return err
		}
		for _, key := range f.liveKeys(i) {
			if churned.Has(key) {
				continue
			}
			if !bytes.Equal(entries[key], want) {
				lost.Add(1)
			}
			delete(entries, key)
		}
		left.Add(int64(len(entries))) // only keys that are not live remain
		return nil
	})
	return left.Load(), lost.Load(), err
}

// getEntries returns status.nodes of object i.
func (f *resourcesFixture) getEntries(ctx context.Context, i int) (map[string]json.RawMessage, error) {
	body, err := f.rest.Get().AbsPath(f.objectPath(i)).DoRaw(ctx)
	if err != nil {
		return nil, err
	}
	var object struct {
		Status struct{ Nodes map[string]json.RawMessage }
	}
	if err := json.Unmarshal(body, &object); err != nil {
		return nil, err
	}
	return object.Status.Nodes, nil
}
