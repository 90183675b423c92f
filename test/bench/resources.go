package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"maps"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	resourcesTimeout = 15 * time.Minute // enough for a server on which most patches time out
	firstReadGoal    = 0.5              // seconds from a deletion
	churnInterval    = 2 * time.Second
)

// resourcesShape describes the shared resources of a benchmark.
type resourcesShape struct {
	name         string
	nodes, count int
	keys         int  // per resource, before the first run
	stale        int  // keys per resource that one run removes
	schemaless   bool // otherwise, the API server validates each entry and tracks the manager of each field
	// gracePeriod must exceed the time that the agents need to read all resources. A longer one only adds waiting.
	gracePeriod time.Duration
	ratioGoal   float64 // of the time after the grace period to the baseline's; without one, the goal is a second more
}

var schemalessCRD = apiserver.CRD{Group: "example.com"}

var oneResourceBenchmark = benchmark{
	name:        "one-resource",
	description: "5 agents remove a deleted Node from one NRI policy with 126, 1,000 and 5,000 entries; baseline: a GET and a PATCH",
	run: func(ctx context.Context, r *runner) (err error) {
		for _, n := range []int{126, 1000, 5000} {
			shape := resourcesShape{name: fmt.Sprint("one-resource/", n), nodes: n, count: 1, keys: n, stale: 1, gracePeriod: 5 * time.Second}
			err = errors.Join(err, shape.measure(ctx, r))
		}
		return err
	},
}

var resourcesSchemaBenchmark = benchmark{
	name:        "resources-schema",
	description: "5 agents remove 10 of 1,000 entries from each of 50 NRI policies, with 2,000 Nodes; baseline: a GET-and-PATCH loop; slow",
	slow:        true,
	run:         resourcesShape{name: "resources-schema", nodes: 2000, count: 50, keys: 1000, stale: 10, gracePeriod: 10 * time.Second, ratioGoal: 1.3}.measure,
}

var resourcesBenchmark = benchmark{
	name: "resources",
	description: "5 agents remove 10 of 1,000 short strings from each of 1,000 resources without a schema, with 5,000 Nodes; " +
		"baseline: a GET-and-PATCH loop; slow",
	slow: true,
	run: resourcesShape{
		name: "resources", nodes: 5000, count: 1000, keys: 1000, stale: 10, schemaless: true, gracePeriod: 30 * time.Second, ratioGoal: 1.5,
	}.measure,
}

var churnBenchmark = benchmark{
	name:        "churn",
	description: "5 agents keep up with a Node deletion every 2 s, in the cluster of the benchmark resources; one run; slow",
	slow:        true,
	run:         resourcesShape{name: "churn", nodes: 5000, count: 1000, keys: 1000, schemaless: true, gracePeriod: time.Minute}.measureChurn,
}

// resourcesFixture is shared by all runs of the agents and of the baseline, because creating it takes longer than a run.
type resourcesFixture struct {
	*cluster
	resourcesShape
	resource schema.GroupVersionResource
	kind     string
	entry    any
	agents   daemonGroup
	objects  []string         // names
	common   []string         // Nodes with a key in every object, for the runs to remove
	others   []string         // the remaining Nodes
	removed  sets.Set[string] // keys that must be gone
}

// patchClass returns the class of the requests that remove keys.
func (f *resourcesFixture) patchClass() string {
	return "PATCH " + f.resource.GroupResource().String() + "/status"
}

// measure alternates between the baseline and the deletion of Nodes that have a key in every resource. It also checks
// that only stale keys are removed, after the grace period, with one successful patch per resource.
//
// A run ends when the stale keys are gone. Its time runs from the deletion of the Nodes until the last patch completes,
// minus the grace period. It therefore includes any delay in noticing the deletion, and all retries. CPU times count from
// the deletion.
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
	defer f.agents.kill()

	baselineName := fmt.Sprintf("GET and merge PATCH, %d workers", min(len(f.objects), activeAgents*agentWorkers))
	var baselineTimes, baselineCPU samples
	var runs []measurement
	for keys := range slices.Chunk(f.common, 2*s.stale) {
		log.Printf("%s: run %d of %d", s.name, len(runs)+1, r.runs)
		f.removed.Insert(keys...)
		extra, stale := keys[:s.stale], keys[s.stale:]

		if err := c.collectGarbage(ctx); err != nil {
			return err
		}
		start, serverCPU := time.Now(), readCPUTime(c.server.PID())
		if err := f.runBaseline(ctx, extra); err != nil {
			return fmt.Errorf("run the baseline: %w", err)
		}
		baselineTime := time.Since(start)
		baselineTimes = append(baselineTimes, baselineTime.Seconds())
		baselineCPU = append(baselineCPU, (readCPUTime(c.server.PID()) - serverCPU).Seconds())

		if err := c.collectGarbage(ctx); err != nil {
			return err
		}
		deletedAt, serverCPU, agentCPU := time.Now(), readCPUTime(c.server.PID()), f.agents.cpuTime()
		graceEnd := deletedAt.Add(f.gracePeriod)
		if err := errors.Join(c.forgetRequests(), c.deleteNodes(ctx, stale...), sleep(ctx, time.Until(graceEnd.Add(baselineTime)))); err != nil {
			return err
		}
		serverCPUAtEnd, agentCPUAtEnd, err := f.waitForRemoval(ctx, stale, deletedAt)
		if err != nil {
			return err
		}
		serverCPU, agentCPU = serverCPUAtEnd-serverCPU, agentCPUAtEnd-agentCPU

		// A patch takes effect before it is logged, so wait for those that are still in flight.
		end := time.Now()
		if err := sleep(ctx, writeWindow); err != nil {
			return err
		}
		requests, err := c.readRequests("unstale", deletedAt, end)
		if err != nil {
			return err
		}
		runs = append(runs, measurement{requests: requests})
		maxPatches := slices.Max(slices.Collect(maps.Values(f.countSuccessfulPatches(requests))))
		var failedPatches, rejectedPatches, patchesDuringGrace int
		var timeToFirstRead, timeToFirstPatch, timeAfterGrace time.Duration
		for _, req := range requests {
			if req.class() == "GET "+f.resource.GroupResource().String() && req.succeeded() { // it starts the grace period of the resource's keys
				timeToFirstRead = cmp.Or(timeToFirstRead, req.StageTimestamp.Sub(deletedAt))
			}
			if req.class() != f.patchClass() {
				continue
			}
			if !req.succeeded() {
				failedPatches++
			}
			if req.rejected() { // a second owner's patch would be, because it tests the entries that the first has removed
				rejectedPatches++
			}
			timeToFirstPatch = cmp.Or(timeToFirstPatch, req.RequestReceivedTimestamp.Sub(graceEnd))
			timeAfterGrace = req.StageTimestamp.Sub(graceEnd)
			if req.RequestReceivedTimestamp.Before(graceEnd) {
				patchesDuringGrace++
			}
		}

		r.addSample(s.name+"/timeAfterGrace", "s", timeAfterGrace.Seconds()).withBaseline(baselineName, baselineTimes...).wantRatioAtMost(s.ratioGoal)
		if s.ratioGoal == 0 {
			r.addSample(s.name+"/timeAboveBaseline", "s", (timeAfterGrace - baselineTime).Seconds()).wantAtMost(1)
		}
		r.addSample(s.name+"/timeToFirstRead", "s", timeToFirstRead.Seconds()).wantAtMost(firstReadGoal)
		r.addSample(s.name+"/timeToFirstPatch", "s", timeToFirstPatch.Seconds())
		r.addSample(s.name+"/serverCPU", "s", serverCPU.Seconds()).withBaseline(baselineName, baselineCPU...)
		r.addSample(s.name+"/agentCPU", "s", agentCPU.Seconds())
		r.addSample(s.name+"/patchesDuringGrace", "patches", float64(patchesDuringGrace)).requireAtMost(0)
		r.addSample(s.name+"/maxSuccessfulPatchesPerResource", "patches", float64(maxPatches)).requireAtMost(1)
		r.addSample(s.name+"/failedPatches", "patches", float64(failedPatches))
		r.addSample(s.name+"/rejectedPatches", "patches", float64(rejectedPatches)).wantAtMost(0)
	}
	err = f.verify(ctx, r)
	addRequestsByClass(comparison[measurement]{runner: r, prefix: s.name, runs: runs})
	return err
}

// waitForRemoval waits until the keys are gone from all resources, and returns the total CPU times of the API server and
// of the agents at that point. Only a read shows that the keys are gone, because a patch that timed out may still have
// been applied, and one that succeeded may have removed only some of them.
//
// Reads compete with the agents for the server, so there are none until every resource has had a patch since start. Each
// check then stops at the first resource that still has one of the keys. Resources with a successful patch come last, so
// that they are normally read after the agents have finished.
func (f *resourcesFixture) waitForRemoval(ctx context.Context, keys []string, start time.Time) (serverCPU, agentCPU time.Duration, err error) {
	pending := slices.Clone(f.objects)
	err = pollUntil(ctx, "the stale keys are gone", resourcesTimeout, time.Second, func() (bool, error) {
		serverCPU, agentCPU = readCPUTime(f.server.PID()), f.agents.cpuTime() // before this check's reads add to them
		requests, err := f.readRequests("unstale", start, time.Now())
		if err := errors.Join(err, f.agents.checkRunning()); err != nil {
			return false, err
		}
		patches := f.countSuccessfulPatches(requests)
		if len(patches) < len(f.objects) {
			return false, nil // a resource has had no patch yet, not even a failed one
		}
		slices.SortStableFunc(pending, func(a, b string) int { return cmp.Compare(patches[a], patches[b]) })
		for ; len(pending) > 0; pending = pending[1:] {
			entries, err := f.getEntries(ctx, slices.Index(f.objects, pending[0]))
			if err != nil {
				return false, err
			}
			if sets.KeySet(entries).HasAny(keys...) {
				return false, sleep(ctx, writeWindow) // leave the server to the retries
			}
		}
		return true, nil
	})
	return serverCPU, agentCPU, err
}

// countSuccessfulPatches returns the number of successful patches by resource name. A resource whose patches all failed
// has an entry of 0.
func (f *resourcesFixture) countSuccessfulPatches(requests []request) map[string]int {
	counts := map[string]int{}
	for _, req := range requests {
		if req.class() != f.patchClass() {
			continue
		}
		count := counts[req.ObjectRef.Name]
		if req.succeeded() {
			count++
		}
		counts[req.ObjectRef.Name] = count
	}
	return counts
}

// measureChurn deletes a Node at every churnInterval, for two and a half grace periods. The rates cover the time from
// the end of the first grace period to the end of the deletions, in which the agents both find and remove stale keys.
func (s resourcesShape) measureChurn(ctx context.Context, r *runner) (err error) {
	c, err := r.startCluster(ctx)
	if err != nil {
		return err
	}
	defer c.close(&err)
	f, err := r.newResourcesFixture(ctx, c, s)
	if err != nil {
		return err
	}
	defer f.agents.kill()

	// At full scale, each of these Nodes has a key in 19 to 38 resources. That involves all agents in nearly every
	// deletion, without saturating the API server with patches.
	count := int(f.gracePeriod * 5 / 2 / churnInterval)
	stale := f.others[count : 2*count]
	f.removed.Insert(stale...)
	log.Printf("deleting %d Nodes, one every %s", count, churnInterval)
	start := time.Now()
	for i, node := range stale {
		next := start.Add(time.Duration(i+1) * churnInterval)
		if err := errors.Join(c.deleteNodes(ctx, node), sleep(ctx, time.Until(next))); err != nil {
			return err
		}
	}
	graceEnd, end := start.Add(f.gracePeriod), time.Now()
	// Under churn, the agents notice a deletion up to half a grace period late.
	if err := errors.Join(sleep(ctx, 2*f.gracePeriod), f.agents.checkRunning()); err != nil {
		return err
	}

	duringGrace, graceErr := c.readRequests("unstale", start, graceEnd)
	requests, err := c.readRequests("unstale", graceEnd, end)
	if err := errors.Join(graceErr, err); err != nil {
		return err
	}
	var nodeLists float64
	for _, req := range requests {
		if req.class() == "LIST nodes" && !strings.Contains(req.RequestURI, "continue=") {
			nodeLists++
		}
	}
	minutes := end.Sub(graceEnd).Minutes()
	r.addMetric("churn/requestsPerMinute", "requests", float64(len(requests))/minutes)
	r.addMetric("churn/patchesPerMinute", "patches", float64(countByClass(requests)[f.patchClass()])/minutes)
	r.addMetric("churn/nodeListsPerAgentAndMinute", "lists", nodeLists/activeAgents/minutes).wantAtMost(2)
	r.addMetric("churn/patchesDuringGrace", "patches", float64(countByClass(duringGrace)[f.patchClass()])).requireAtMost(0)
	return f.verify(ctx, r)
}

// newResourcesFixture creates the Nodes and the objects, starts the agents, and waits until they are ready. The caller must
// kill them.
func (r *runner) newResourcesFixture(ctx context.Context, c *cluster, s resourcesShape) (*resourcesFixture, error) {
	// Each run removes as many keys with the baseline as with the agents. At any scale, those stay below maxStale.
	common := 2 * s.stale * r.runs
	s.keys = max(r.scaled(s.keys), 2*common, 4*activeAgents)
	s.gracePeriod = max(s.gracePeriod/time.Duration(r.scale), 5*time.Second)
	nodes := nodeNames(max(r.scaled(s.nodes), s.keys))
	f := &resourcesFixture{
		cluster: c, resourcesShape: s, common: nodes[:common], others: nodes[common:], removed: sets.New[string](),
		resource: apiserver.TopologyAwarePolicies, kind: "TopologyAwarePolicy", entry: newPolicyEntry(),
	}
	if s.schemaless {
		f.resource, f.kind, f.entry = schemalessCRD.GVR(), "Widget", "Ready"
	}
	for i := range r.scaled(s.count) {
		f.objects = append(f.objects, fmt.Sprintf("policy-%04d", i))
	}

	log.Printf("creating %d Nodes and %d resources", len(nodes), len(f.objects))
	err := errors.Join(c.installCRD(ctx, schemalessCRD.YAML(), schemalessCRD.GVR()), c.createNodes(ctx, nodes...))
	if err != nil {
		return nil, err
	}
	if err := parallelize(ctx, setupWorkers, len(f.objects), f.createObject); err != nil {
		return nil, err
	}

	log.Printf("starting the agents, with a grace period of %s", s.gracePeriod)
	opts := entriesOptions{gracePeriod: s.gracePeriod, report: reportName, resource: f.resource}
	if s.stale > 0 {
		opts.sweepInterval = time.Hour // a resync would be charged to whichever side happens to run
	}
	// Only activeAgents agents are elected to clean up, so there is no need to start more.
	if f.agents, err = r.startAgents(ctx, c, nodes[len(nodes)-activeAgents:], opts.config()); err != nil {
		return nil, err
	}
	if err := c.waitForReady(ctx, activeAgents, s.gracePeriod); err != nil {
		defer f.agents.kill()
		return nil, errors.Join(err, f.agents.checkRunning())
	}
	return f, nil
}

func (f *resourcesFixture) createObject(ctx context.Context, i int) error {
	object := fmt.Appendf(nil, `{"apiVersion": %q, "kind": %q, "metadata": {"name": %q}, "spec": {}}`, f.resource.GroupVersion(), f.kind, f.objects[i])
	collectionPath := path.Dir(f.objectPath(i))
	if err := f.rest.Post().AbsPath(collectionPath).Body(object).Do(ctx).Error(); err != nil {
		return err
	}
	return f.setKeys(ctx, i, f.initialKeys(i), f.entry)
}

// initialKeys returns the common keys, and a window of the other Nodes. The windows of the objects are evenly spaced, and
// together cover all Nodes.
func (f *resourcesFixture) initialKeys(i int) []string {
	size := f.keys - len(f.common)
	start := i * (len(f.others) - size) / max(len(f.objects)-1, 1)
	return slices.Concat(f.common, f.others[start:start+size])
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

// runBaseline removes keys that the agents leave alone, because their Nodes exist. It sends one GET and one PATCH per
// object, with as many workers as all active agents have together. Its duration is a lower bound, because it decodes no
// response, checks no Node, and sets no precondition.
func (f *resourcesFixture) runBaseline(ctx context.Context, keys []string) error {
	return parallelize(ctx, activeAgents*agentWorkers, len(f.objects), func(ctx context.Context, i int) error {
		if err := f.rest.Get().AbsPath(f.objectPath(i)).Do(ctx).Error(); err != nil {
			return err
		}
		return f.setKeys(ctx, i, keys, nil)
	})
}

// verify records the agents' peak memory, the keys that should have been removed, and the live keys that are missing or
// were modified.
func (f *resourcesFixture) verify(ctx context.Context, r *runner) error {
	log.Print("verifying the resources")
	want, err := json.Marshal(f.entry)
	if err != nil {
		return err
	}
	var left, lost atomic.Int64
	err = parallelize(ctx, setupWorkers, len(f.objects), func(ctx context.Context, i int) error {
		entries, err := f.getEntries(ctx, i)
		if err != nil {
			return err
		}
		for _, key := range f.initialKeys(i) {
			if f.removed.Has(key) {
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
	r.addMetric(f.name+"/staleKeysLeft", "keys", float64(left.Load())).requireAtMost(0)
	r.addMetric(f.name+"/liveKeysLost", "keys", float64(lost.Load())).requireAtMost(0)
	r.addMetric(f.name+"/maxAgentMemory", "bytes", float64(f.agents.maxPeakRSS())).wantAtMost(busyMemoryGoal)
	return err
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
