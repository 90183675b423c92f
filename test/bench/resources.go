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
	// resourcesGrace is the default. It must exceed resources/firstPass, in which the agents start the grace periods.
	resourcesGrace   = time.Minute
	resourcesTimeout = 10 * time.Minute
)

// resourcesCRD has no schema, and its entries are short strings. With the NRI plugins' CRD and entries, the API server
// needs about a second of CPU for each write.
var resourcesCRD = apiserver.CRD{Group: "example.com"}

const resourcesEntry = "Ready"

var resources = benchmark{
	name:  "resources",
	about: "5 agents remove 10 of 1,000 keys from each of 1,000 resources, with 5,000 Nodes; baseline: a GET-and-PATCH loop; one run",
	slow:  true,
	run:   measureResources,
}

// resourcesFixture serves both sides, because creating the resources takes as long as cleaning them. Each resource
// starts with 10 extra keys, which the baseline removes before the agents start.
type resourcesFixture struct {
	*cluster
	rest               *rest.RESTClient
	policies           []string
	live, stale, extra []string // node names
	livePerPolicy      int
}

// measureResources measures from the deletion of the Nodes plus the grace period until the last patch completes. The
// result therefore includes any delay in noticing the deletion.
func measureResources(ctx context.Context, s *session) (err error) {
	c, audit, err := s.startAudited(ctx)
	if err != nil {
		return err
	}
	defer c.closing(&err)
	f, err := s.newResourcesFixture(ctx, c)
	if err != nil {
		return err
	}

	s.logf("run the baseline")
	start := time.Now()
	if err := f.runBaseline(ctx); err != nil {
		return fmt.Errorf("run the baseline: %w", err)
	}
	baseline := time.Since(start)

	grace := max(resourcesGrace/time.Duration(s.scale), 5*time.Second)
	s.logf("start the agents, with a grace period of %s", grace)
	agents, err := s.startAgents(ctx, c.server.Kubeconfig, f.live[:activeAgents], agentsConfig{grace: grace, report: reportName, resource: resourcesCRD.GVR()})
	if err != nil {
		return err
	}
	defer agents.kill()
	if err := c.waitForReady(ctx, len(agents), grace); err != nil {
		return errors.Join(err, agents.running())
	}

	s.logf("delete %d Nodes", len(f.stale))
	deleted := time.Now()
	if err := c.deleteNodes(ctx, f.stale...); err != nil {
		return err
	}
	var firstPass, lastLog time.Duration
	err = await(ctx, "all stale keys are removed", resourcesTimeout, reportPollInterval, func() (bool, error) {
		report, err := c.getReport(ctx)
		if err != nil {
			return false, err
		}
		elapsed := time.Since(deleted)
		if firstPass == 0 && int(report.Stale+report.Removed) >= len(f.policies)*len(f.stale) {
			firstPass = elapsed
		}
		if elapsed-lastLog >= labProgress {
			lastLog = elapsed
			s.logf("%d stale, %d removed, %d problems", report.Stale, report.Removed, report.Problems)
		}
		target := report.Target(policyTarget)
		return firstPass > 0 && report.Stale == 0 && target != nil && target.State == v1alpha1.OK, agents.running()
	})
	if err != nil && !errors.Is(err, errTimeout) { // after a timeout, staleKeysLeft fails the run
		return err
	}
	peak := agents.peakMemory()
	agents.kill()

	s.logf("verify the resources")
	staleLeft, liveLost, err := f.verify(ctx)
	if err != nil {
		return err
	}
	patches, maxPatches, early, finished := map[string]int{}, 0, 0, deleted
	requests, err := audit.countsOf("unstale", deleted, time.Now(), func(e *auditEvent) bool {
		if e.class() == "PATCH widgets.example.com/status" {
			patches[e.ObjectRef.Name]++
			maxPatches, finished = max(maxPatches, patches[e.ObjectRef.Name]), e.StageTimestamp // logged in order of completion
			if e.RequestReceivedTimestamp.Sub(deleted) < grace {
				early++
			}
		}
		return true
	})
	if err != nil {
		return err
	}

	s.add("resources/staleKeysLeft", "keys", samples{float64(staleLeft)})
	s.requireZero()
	s.add("resources/liveKeysLost", "keys", samples{float64(liveLost)})
	s.requireZero()
	s.add("resources/patchesDuringGrace", "patches", samples{float64(early)})
	s.requireZero()
	s.add("resources/maxPatchesPerResource", "patches", samples{float64(maxPatches)})
	s.requireAtMost(1)
	if peak > 0 {
		s.add("resources/maxAgentMemory", "bytes", samples{float64(peak)})
		s.within(busyMemoryGoal)
	}
	s.add("resources/firstPass", "s", samples{cmp.Or(firstPass, finished.Sub(deleted)).Seconds()})
	s.within(grace.Seconds())
	s.compare("resources/timeAfterGrace", "s", samples{(finished.Sub(deleted) - grace).Seconds()},
		fmt.Sprintf("GET and merge PATCH, %d workers", activeAgents*agentWorkers), samples{baseline.Seconds()})
	s.withinRatio(2)
	s.addRequests("resources/requests", []measurement{{requests: requests}})
	return nil
}

func (s *session) newResourcesFixture(ctx context.Context, c *cluster) (*resourcesFixture, error) {
	client, err := rest.UnversionedRESTClientFor(dynamic.ConfigFor(c.server.Config()))
	if err != nil {
		return nil, err
	}
	keys := max(s.scaled(resourcesKeys), 3*resourcesStale) // stays below maxStale
	names := nodeNames(max(s.scaled(resourcesNodes), keys) + resourcesStale)
	extra, nodes := names[:resourcesStale], names[resourcesStale:]
	f := &resourcesFixture{
		cluster: c, rest: client, extra: extra, stale: nodes[:resourcesStale], live: nodes[resourcesStale:], livePerPolicy: keys - resourcesStale,
	}
	for i := range s.scaled(resourcesCount) {
		f.policies = append(f.policies, fmt.Sprintf("policy-%04d", i))
	}
	s.logf("create %d Nodes and %d resources", len(nodes), len(f.policies))
	if err := errors.Join(c.install(ctx, resourcesCRD.YAML()), c.installReport(ctx), c.createNodes(ctx, newNodes(nodes))); err != nil {
		return nil, err
	}
	return f, parallelize(ctx, nodeWriters, len(f.policies), func(ctx context.Context, i int) error {
		widget := fmt.Appendf(nil, `{"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": %q}}`, f.policies[i])
		if err := f.rest.Post().AbsPath(path.Dir(f.policyPath(i))).Body(widget).Do(ctx).Error(); err != nil {
			return err
		}
		return f.setKeys(ctx, i, slices.Concat(f.liveKeys(i), f.stale, f.extra), resourcesEntry)
	})
}

// liveKeys returns the live keys of policy i. Together, the policies cover all Nodes.
func (f *resourcesFixture) liveKeys(i int) []string {
	return f.live[i*(len(f.live)-f.livePerPolicy)/max(len(f.policies)-1, 1):][:f.livePerPolicy]
}

func (f *resourcesFixture) policyPath(i int) string {
	gvr := resourcesCRD.GVR()
	return path.Join("/apis", gvr.Group, gvr.Version, "namespaces", namespace, gvr.Resource, f.policies[i])
}

// setKeys sets keys of policy i with a merge patch. A nil value removes them.
func (f *resourcesFixture) setKeys(ctx context.Context, i int, keys []string, value any) error {
	nodes := map[string]any{}
	for _, key := range keys {
		nodes[key] = value
	}
	patch, err := json.Marshal(map[string]any{"status": map[string]any{"nodes": nodes}})
	if err != nil {
		return err
	}
	return f.rest.Patch(types.MergePatchType).AbsPath(f.policyPath(i), "status").Body(patch).Do(ctx).Error()
}

// runBaseline removes the extra keys. It decodes no response, checks no Node, and sets no precondition.
func (f *resourcesFixture) runBaseline(ctx context.Context) error {
	return parallelize(ctx, activeAgents*agentWorkers, len(f.policies), func(ctx context.Context, i int) error {
		if err := f.rest.Get().AbsPath(f.policyPath(i)).Do(ctx).Error(); err != nil {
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
	err = parallelize(ctx, nodeWriters, len(f.policies), func(ctx context.Context, i int) error {
		body, err := f.rest.Get().AbsPath(f.policyPath(i)).DoRaw(ctx)
		if err != nil {
			return err
		}
		var policy struct {
			Status struct{ Nodes map[string]json.RawMessage }
		}
		if err := json.Unmarshal(body, &policy); err != nil {
			return err
		}
		for _, key := range f.liveKeys(i) {
			if !bytes.Equal(policy.Status.Nodes[key], want) {
				lost.Add(1)
			}
			delete(policy.Status.Nodes, key)
		}
		left.Add(int64(len(policy.Status.Nodes)))
		return nil
	})
	return left.Load(), lost.Load(), err
}
