package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"slices"
	"sync/atomic"
	"time"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	resourcesNodes = 5000
	resourcesCount = 1000
	resourcesKeys  = 1000 // per resource, including the stale ones
	resourcesStale = 10
	// resourcesGracePeriod is the default. It must exceed resources/firstSweep, the time that the agents need to
	// observe all stale keys.
	resourcesGracePeriod = time.Minute
	resourcesTimeout     = 10 * time.Minute
	// resourcesRatioGoal is the maximum ratio of the agents' time after the grace period to the baseline's time.
	resourcesRatioGoal = 2
)

// resourcesCRD has no schema, and its entries are short strings. With the NRI plugins' CRD and entries, the API server
// needs about a second of CPU for each write.
var resourcesCRD = apiserver.CRD{Group: "example.com"}

const resourcesEntry = "Ready"

var resourcesBenchmark = benchmark{
	name:        "resources",
	description: "5 agents remove 10 of 1,000 keys from each of 1,000 resources, with 5,000 Nodes; baseline: a GET-and-PATCH loop; one run",
	slow:        true,
	run:         measureResources,
}

// resourcesFixture is shared with the baseline, because creating the resources takes as long as cleaning them. Each resource
// starts with 10 extra keys, which the baseline removes before the agents start.
type resourcesFixture struct {
	*cluster
	rest          *rest.RESTClient
	objects       []string // names
	live          []string // names of the Nodes that are kept
	stale         []string // names of the Nodes that are deleted; the agents remove their keys
	extra         []string // keys without a Node, which the baseline removes
	livePerObject int
}

// measureResources deletes Nodes that have a key in many resources, and measures how the agents clean up: time, memory
// and requests. It also checks that only stale keys are removed, after the grace period, with one patch per resource.
//
// The time runs from the deletion of the Nodes until the last patch completes, minus the grace period. It therefore
// includes any delay in noticing the deletion.
func measureResources(ctx context.Context, r *runner) (err error) {
	c, audit, err := r.startAuditedCluster(ctx)
	if err != nil {
		return err
	}
	defer c.close(&err)
	f, err := r.newResourcesFixture(ctx, c)
	if err != nil {
		return err
	}

	r.logf("running the baseline")
	start := time.Now()
	if err := f.runBaseline(ctx); err != nil {
		return fmt.Errorf("run the baseline: %w", err)
	}
	result := resourcesResult{baselineTime: time.Since(start)}

	// The grace period shrinks with the -scale flag, down to 5 seconds.
	gracePeriod := max(resourcesGracePeriod/time.Duration(r.scale), 5*time.Second)
	r.logf("starting the agents, with a grace period of %s", gracePeriod)
	opts := entriesOptions{gracePeriod: gracePeriod, report: reportName, resource: resourcesCRD.GVR()}
	// Only activeAgents agents are elected to clean up, so there is no need to start more.
	agents, err := r.startAgents(ctx, c.server.Kubeconfig, f.live[:activeAgents], opts.agentOptions())
	if err != nil {
		return err
	}
	defer agents.kill()
	if err := c.waitForReady(ctx, len(agents), gracePeriod); err != nil {
		return errors.Join(err, agents.checkRunning())
	}

	r.logf("deleting %d Nodes", len(f.stale))
	deletedAt := time.Now()
	if err := c.deleteNodes(ctx, f.stale...); err != nil {
		return err
	}
	result.firstSweep, err = r.waitForResourcesCleanup(ctx, f, agents, deletedAt)
	if err != nil && !errors.Is(err, errTimeout) { // after a timeout, staleKeysLeft fails the run
		return err
	}
	result.peakRSS = agents.maxPeakRSS()
	agents.kill()

	r.logf("verifying the resources")
	result.staleKeysLeft, result.liveKeysLost, err = f.countWrongKeys(ctx)
	if err != nil {
		return err
	}
	result.audit, err = summarizeResourcesAudit(audit, deletedAt, gracePeriod)
	if err != nil {
		return err
	}
	r.addResourcesMetrics(result, gracePeriod)
	return nil
}

// resourcesResult is the outcome of the resources benchmark.
type resourcesResult struct {
	baselineTime  time.Duration
	firstSweep    time.Duration // see waitForResourcesCleanup
	peakRSS       int64         // of any agent, in bytes; 0 if the platform does not report it
	staleKeysLeft int64
	liveKeysLost  int64
	audit         resourcesAudit
}

// waitForResourcesCleanup polls the SweepReport until the report shows that the agents have removed all stale keys.
//
// firstSweep is the time from deletedAt until the report first counted every such key as stale or removed. firstSweep
// is 0 if the report never did. It is valid even if err is non-nil.
func (r *runner) waitForResourcesCleanup(
	ctx context.Context, f *resourcesFixture, agents daemonGroup, deletedAt time.Time,
) (firstSweep time.Duration, err error) {
	staleKeys := len(f.objects) * len(f.stale)
	var lastLog time.Duration
	err = pollUntil(ctx, "all stale keys are removed", resourcesTimeout, reportPollInterval, func() (bool, error) {
		report, err := f.getReport(ctx)
		if err != nil {
			return false, err
		}
		elapsed := time.Since(deletedAt)
		if firstSweep == 0 && int(report.Stale+report.Removed) >= staleKeys {
			firstSweep = elapsed
		}
		if elapsed-lastLog >= progressInterval {
			lastLog = elapsed
			r.logf("%d stale, %d removed, %d problems", report.Stale, report.Removed, report.Problems)
		}

		// The report also has no stale keys before the agents have noticed the deletion.
		allRemoved := firstSweep > 0 && report.Stale == 0
		target := report.Target(policyTarget)
		targetOK := target != nil && target.State == v1alpha1.OK
		return allRemoved && targetOK, agents.checkRunning()
	})
	return firstSweep, err
}

// resourcesAudit describes the requests that the agents sent after the Nodes were deleted.
type resourcesAudit struct {
	requests              requestCounts
	maxPatchesPerResource int
	patchesDuringGrace    int
	timeToLastPatch       time.Duration // from the deletion until the last patch completed; 0 if there was none
}

// summarizeResourcesAudit reads the agents' requests from the audit log. It starts at deletedAt, when the Nodes were
// deleted. It counts the requests by class, and records how often and when the agents patched the objects.
func summarizeResourcesAudit(audit auditLog, deletedAt time.Time, gracePeriod time.Duration) (resourcesAudit, error) {
	var summary resourcesAudit
	patchesByResource := map[string]int{}
	// Count every request, and examine the patches in the same pass over the log.
	requests, err := audit.countMatching("unstale", deletedAt, time.Now(), func(e *auditEvent) bool {
		if e.class() == "PATCH widgets.example.com/status" {
			patchesByResource[e.ObjectRef.Name]++
			summary.maxPatchesPerResource = max(summary.maxPatchesPerResource, patchesByResource[e.ObjectRef.Name])
			summary.timeToLastPatch = e.StageTimestamp.Sub(deletedAt) // events are logged in order of completion
			if e.RequestReceivedTimestamp.Sub(deletedAt) < gracePeriod {
				summary.patchesDuringGrace++
			}
		}
		return true
	})
	summary.requests = requests
	return summary, err
}

// addResourcesMetrics records the metrics of the resources benchmark, starting with the correctness goals.
func (r *runner) addResourcesMetrics(result resourcesResult, gracePeriod time.Duration) {
	audit := result.audit
	r.addMetric("resources/staleKeysLeft", "keys", float64(result.staleKeysLeft)).requireAtMost(0)
	r.addMetric("resources/liveKeysLost", "keys", float64(result.liveKeysLost)).requireAtMost(0)
	r.addMetric("resources/patchesDuringGrace", "patches", float64(audit.patchesDuringGrace)).requireAtMost(0)
	r.addMetric("resources/maxPatchesPerResource", "patches", float64(audit.maxPatchesPerResource)).requireAtMost(1)
	if result.peakRSS > 0 {
		r.addMetric("resources/maxAgentMemory", "bytes", float64(result.peakRSS)).wantAtMost(busyMemoryGoal)
	}

	// The agents should find all stale keys within one grace period. If the report never accounted for all of them,
	// fall back to the time of the last patch.
	firstSweep := cmp.Or(result.firstSweep, audit.timeToLastPatch)
	r.addMetric("resources/firstSweep", "s", firstSweep.Seconds()).wantAtMost(gracePeriod.Seconds())

	timeAfterGrace := audit.timeToLastPatch - gracePeriod
	baselineName := fmt.Sprintf("GET and merge PATCH, %d workers", activeAgents*agentWorkers)
	r.addMetric("resources/timeAfterGrace", "s", timeAfterGrace.Seconds()).
		withBaseline(baselineName, result.baselineTime.Seconds()).
		wantRatioAtMost(resourcesRatioGoal)

	run := measurement{traffic: traffic{requests: audit.requests}}
	addRequestsByClass(comparison[measurement]{runner: r, prefix: "resources", runs: []measurement{run}})
}

// newResourcesFixture creates the CRD, the SweepReport, the Nodes and the objects.
func (r *runner) newResourcesFixture(ctx context.Context, c *cluster) (*resourcesFixture, error) {
	client, err := rest.UnversionedRESTClientFor(dynamic.ConfigFor(c.server.Config()))
	if err != nil {
		return nil, err
	}

	// At any scale, at most a third of the keys are stale, which stays below the agents' maxStale limit.
	keysPerObject := max(r.scaled(resourcesKeys), 3*resourcesStale)
	nodeCount := max(r.scaled(resourcesNodes), keysPerObject)
	// The extra names get no Node, and the baseline removes their keys. The benchmark later deletes as many Nodes, so
	// the agents and the baseline remove the same number of keys.
	names := nodeNames(resourcesStale + nodeCount)
	extra, nodes := names[:resourcesStale], names[resourcesStale:]
	f := &resourcesFixture{
		cluster:       c,
		rest:          client,
		extra:         extra,
		stale:         nodes[:resourcesStale],
		live:          nodes[resourcesStale:],
		livePerObject: keysPerObject - resourcesStale,
	}
	for i := range r.scaled(resourcesCount) {
		f.objects = append(f.objects, fmt.Sprintf("policy-%04d", i))
	}

	r.logf("creating %d Nodes and %d resources", len(nodes), len(f.objects))
	crdErr := c.installCRD(ctx, resourcesCRD.YAML(), resourcesCRD.GVR())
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
	widget := fmt.Appendf(nil, `{"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": %q}}`, f.objects[i])
	collectionPath := path.Dir(f.objectPath(i))
	if err := f.rest.Post().AbsPath(collectionPath).Body(widget).Do(ctx).Error(); err != nil {
		return err
	}
	keys := slices.Concat(f.liveKeys(i), f.stale, f.extra)
	return f.setKeys(ctx, i, keys, resourcesEntry)
}

// liveKeys returns the live keys of object i. Together, the objects cover all Nodes.
func (f *resourcesFixture) liveKeys(i int) []string {
	// Each object gets a window of the live Nodes. The windows are evenly spaced from the first Node to the last.
	lastStart := len(f.live) - f.livePerObject
	start := i * lastStart / max(len(f.objects)-1, 1)
	return f.live[start : start+f.livePerObject]
}

func (f *resourcesFixture) objectPath(i int) string {
	gvr := resourcesCRD.GVR()
	return path.Join("/apis", gvr.Group, gvr.Version, "namespaces", namespace, gvr.Resource, f.objects[i])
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
	want, err := json.Marshal(resourcesEntry)
	if err != nil {
		return 0, 0, err
	}
	var left, lost atomic.Int64
	err = parallelize(ctx, setupWorkers, len(f.objects), func(ctx context.Context, i int) error {
		entries, err := f.getEntries(ctx, i)
		if err != nil {
			return err
		}
		for _, key := range f.liveKeys(i) {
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
