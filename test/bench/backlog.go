package main

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"github.com/unstale/unstale/status/sweep"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	backlogLiveKeys    = 20
	backlogStaleKeys   = 4000
	backlogGracePeriod = time.Second      // the minimum that the configuration allows
	backlogGoal        = 15 * time.Second // in addition to the grace period
)

var backlogBenchmark = benchmark{
	name: "backlog",
	description: fmt.Sprintf("unstale sweep of %d stale and %d live keys; baseline: one patch that verifies nothing",
		backlogStaleKeys, backlogLiveKeys),
	run: measureBacklog,
}

// measureBacklog measures the time and the requests that "unstale sweep" needs to remove thousands of stale keys from
// one policy. The baseline removes them with a single patch. Each measurement starts with a new copy of the policy.
func measureBacklog(ctx context.Context, r *runner) (err error) {
	c, err := r.startCluster(ctx)
	if err != nil {
		return err
	}
	defer c.close(&err)
	keys := nodeNames(backlogLiveKeys + backlogStaleKeys)
	live, stale := keys[:backlogLiveKeys], keys[backlogLiveKeys:]
	if err := c.createNodes(ctx, live...); err != nil {
		return err
	}

	// withNewPolicy creates the policy, calls removeStaleKeys, and checks that exactly the live keys remain.
	withNewPolicy := func(removeStaleKeys func() error) error {
		if err := c.createPolicy(ctx, unstalePolicy, keys); err != nil {
			return err
		}
		if err := removeStaleKeys(); err != nil {
			return err
		}
		return c.verifyAndDeletePolicy(ctx, unstalePolicy, live)
	}

	sweeps, baseline := make([]measurement, r.runs), make(samples, r.runs)
	for run := range r.runs {
		r.logf("run %d of %d", run+1, r.runs)
		err := withNewPolicy(func() (err error) {
			sweeps[run], err = r.measureSweep(ctx, c)
			return err
		})
		if err != nil {
			return err
		}

		err = withNewPolicy(func() error {
			start := time.Now()
			err := c.removePolicyKeys(ctx, unstalePolicy, stale...)
			baseline[run] = time.Since(start).Seconds()
			return err
		})
		if err != nil {
			return err
		}
	}

	r.addMetric("backlog/time", "s", collectSamples(sweeps, wallSeconds)...).
		withBaseline("one patch that verifies nothing", baseline...).wantAtMost(backlogGoal.Seconds())
	r.addMetric("backlog/requests", "requests", collectSamples(sweeps, totalRequests)...)
	r.addMetric("backlog/batches", "batches", collectSamples(sweeps, successfulPatches)...)
	return nil
}

// measureSweep runs unstale sweep on the policies of all namespaces, and returns its resource usage and API traffic.
// The wall time excludes the grace period.
func (r *runner) measureSweep(ctx context.Context, c *cluster) (measurement, error) {
	target := newEntriesTarget(apiserver.TopologyAwarePolicies, nil)
	// A target without a namespace covers all of them.
	delete(target, "namespace")
	config := map[string]any{"gracePeriod": backlogGracePeriod.String(), "entries": []any{target}}
	configFile := filepath.Join(r.tempDir, "config.yaml")
	if err := writeConfig(configFile, config); err != nil {
		return measurement{}, err
	}

	c.unstaleProxy.Reset()
	undoFile := filepath.Join(r.tempDir, apiserver.Unique("undo"))
	used, _, err := r.runUnstale(ctx, "sweep", "--yes",
		"--kubeconfig", c.unstaleProxy.kubeconfig,
		"--config", configFile,
		"--max-stale=100%", // nearly all keys are stale, which the default limit treats as suspicious
		fmt.Sprint("--batch-size=", sweep.DefaultBatchSize),
		"--undo-file", undoFile)
	used.wall -= backlogGracePeriod
	return measurement{usage: used, traffic: c.unstaleProxy.readTraffic()}, err
}
