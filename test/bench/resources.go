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
	rest               *rest.RESTClient
	objects            []string // names
	live, stale, extra []string // node names
	livePerObject      int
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
	baseline := time.Since(start)

	gracePeriod := max(resourcesGracePeriod/time.Duration(r.scale), 5*time.Second)
	r.logf("starting the agents, with a grace period of %s", gracePeriod)
	agents, err := r.startAgents(ctx, c.server.Kubeconfig, f.live[:activeAgents], entriesOptions{gracePeriod: gracePeriod, report: reportName, resource: resourcesCRD.GVR()}.agentOptions())
	if err != nil {
		return err
	}
	defer agents.kill()
	if err := c.waitForReady(ctx, len(agents), gracePeriod); err != nil {
		return errors.Join(err, agents.checkRunning())
	}

	r.logf("deleting %d Nodes", len(f.stale))
	deleted := time.Now()
	if err := c.deleteNodes(ctx, f.stale...); err != nil {
		return err
	}
	var firstSweep, lastLog time.Duration
	err = pollUntil(ctx, "all stale keys are removed", resourcesTimeout, reportPollInterval, func() (bool, error) {
		report, err := c.getReport(ctx)
		if err != nil {
			return false, err
		}
		elapsed := time.Since(deleted)
		if firstSweep == 0 && int(report.Stale+report.Removed) >= len(f.objects)*len(f.stale) {
			firstSweep = elapsed
		}
		if elapsed-lastLog >= progressInterval {
			lastLog = elapsed
			r.logf("%d stale, %d removed, %d problems", report.Stale, report.Removed, report.Problems)
		}
		target := report.Target(policyTarget)
		allRemoved := firstSweep > 0 && report.Stale == 0
		targetOK := target != nil && target.State == v1alpha1.OK
		return allRemoved && targetOK, agents.checkRunning()
	})
	if err != nil && !errors.Is(err, errTimeout) { // after a timeout, staleKeysLeft fails the run
		return err
	}
	peak := agents.maxPeakRSS()
	agents.kill()

	r.logf("verifying the resources")
	staleLeft, liveLost, err := f.verify(ctx)
	if err != nil {
		return err
	}
	patches := map[string]int{}
	maxPatches := 0
	patchesDuringGrace := 0
	finished := deleted
	requests, err := audit.countMatching("unstale", deleted, time.Now(), func(e *auditEvent) bool {
		if e.class() == "PATCH widgets.example.com/status" {
			patches[e.ObjectRef.Name]++
			maxPatches = max(maxPatches, patches[e.ObjectRef.Name])
			finished = e.StageTimestamp // events are logged in order of completion
			if e.RequestReceivedTimestamp.Sub(deleted) < gracePeriod {
				patchesDuringGrace++
			}
		}
		return true
	})
	if err != nil {
		return err
	}

	r.addMetric("resources/staleKeysLeft", "keys", float64(staleLeft)).requireAtMost(0)
	r.addMetric("resources/liveKeysLost", "keys", float64(liveLost)).requireAtMost(0)
	r.addMetric("resources/patchesDuringGrace", "patches", float64(patchesDuringGrace)).requireAtMost(0)
	r.addMetric("resources/maxPatchesPerResource", "patches", float64(maxPatches)).requireAtMost(1)
	if peak > 0 {
		r.addMetric("resources/maxAgentMemory", "bytes", float64(peak)).wantAtMost(busyMemoryGoal)
	}
	r.addMetric("resources/firstSweep", "s", cmp.Or(firstSweep, finished.Sub(deleted)).Seconds()).wantAtMost(gracePeriod.Seconds())
	r.addMetric("resources/timeAfterGrace", "s", (finished.Sub(deleted)-gracePeriod).Seconds()).
		withBaseline(fmt.Sprintf("GET and merge PATCH, %d workers", activeAgents*agentWorkers), baseline.Seconds()).wantRatioAtMost(2)
	addRequestsByClass(comparison[measurement]{runner: r, prefix: "resources", runs: []measurement{{traffic: traffic{requests: requests}}}})
	return nil
}

// newResourcesFixture creates the Nodes and the objects. The extra keys have no Node.
func (r *runner) newResourcesFixture(ctx context.Context, c *cluster) (*resourcesFixture, error) {
	client, err := rest.UnversionedRESTClientFor(dynamic.ConfigFor(c.server.Config()))
	if err != nil {
		return nil, err
	}
	keys := max(r.scaled(resourcesKeys), 3*resourcesStale) // stays below maxStale
	names := nodeNames(max(r.scaled(resourcesNodes), keys) + resourcesStale)
	extra, nodes := names[:resourcesStale], names[resourcesStale:]
	f := &resourcesFixture{
		cluster: c, rest: client, extra: extra, stale: nodes[:resourcesStale], live: nodes[resourcesStale:], livePerObject: keys - resourcesStale,
	}
	for i := range r.scaled(resourcesCount) {
		f.objects = append(f.objects, fmt.Sprintf("policy-%04d", i))
	}
	r.logf("creating %d Nodes and %d resources", len(nodes), len(f.objects))
	if err := errors.Join(c.installCRD(ctx, resourcesCRD.YAML(), resourcesCRD.GVR()), c.installReport(ctx), c.createNodes(ctx, nodes...)); err != nil {
		return nil, err
	}
	return f, parallelize(ctx, setupWorkers, len(f.objects), func(ctx context.Context, i int) error {
		widget := fmt.Appendf(nil, `{"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": %q}}`, f.objects[i])
		if err := f.rest.Post().AbsPath(path.Dir(f.objectPath(i))).Body(widget).Do(ctx).Error(); err != nil {
			return err
		}
		return f.setKeys(ctx, i, slices.Concat(f.liveKeys(i), f.stale, f.extra), resourcesEntry)
	})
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

// runBaseline removes the extra keys. It decodes no response, checks no Node, and sets no precondition.
func (f *resourcesFixture) runBaseline(ctx context.Context) error {
	return parallelize(ctx, activeAgents*agentWorkers, len(f.objects), func(ctx context.Context, i int) error {
		if err := f.rest.Get().AbsPath(f.objectPath(i)).Do(ctx).Error(); err != nil {
			return err
		}
		return f.setKeys(ctx, i, f.extra, nil)
	})
}

// verify counts the keys that should have been removed, and the live keys that are missing or were modified.
func (f *resourcesFixture) verify(ctx context.Context) (staleLeft, liveLost int64, err error) {
	want, err := json.Marshal(resourcesEntry)
	if err != nil {
		return 0, 0, err
	}
	var left, lost atomic.Int64
	err = parallelize(ctx, setupWorkers, len(f.objects), func(ctx context.Context, i int) error {
		body, err := f.rest.Get().AbsPath(f.objectPath(i)).DoRaw(ctx)
		if err != nil {
			return err
		}
		var object struct {
			Status struct{ Nodes map[string]json.RawMessage }
		}
		if err := json.Unmarshal(body, &object); err != nil {
			return err
		}
		for _, key := range f.liveKeys(i) {
			if !bytes.Equal(object.Status.Nodes[key], want) {
				lost.Add(1)
			}
			delete(object.Status.Nodes, key)
		}
		left.Add(int64(len(object.Status.Nodes)))
		return nil
	})
	return left.Load(), lost.Load(), err
}
