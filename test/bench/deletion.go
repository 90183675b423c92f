package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	deletionNodes       = 100
	deletionGracePeriod = 5 * time.Second
	deletionGoal        = 3 * time.Second // after the grace period
)

var deletionBenchmark = benchmark{
	name:        "deletion",
	description: "from the deletion of a Node without an agent to the removal of its entry, minus the grace period, at the default resync interval",
	run:         measureDeletion,
}

// measureDeletion deletes one Node per run, and measures the time from the end of the grace period until the Node's key
// is removed. The agents and the baseline handle the same deletions, but clean up separate policies.
func measureDeletion(ctx context.Context, r *runner) (err error) {
	c, err := r.startCluster(ctx)
	if err != nil {
		return err
	}
	defer c.close(&err)
	nodes := nodeNames(deletionNodes + r.runs)
	live, toDelete := nodes[:deletionNodes], nodes[deletionNodes:]
	if err := c.createReportNodesAndPolicies(ctx, nodes, unstalePolicy, baselinePolicy); err != nil {
		return err
	}

	opts := entriesOptions{names: []string{unstalePolicy}, gracePeriod: deletionGracePeriod, report: reportName}
	agents, err := r.startAgents(ctx, c.server.Kubeconfig, live[:activeAgents], opts.agentOptions())
	if err != nil {
		return err
	}
	defer agents.kill()
	if err := c.waitForReady(ctx, len(agents), deletionGracePeriod); err != nil {
		return errors.Join(err, agents.checkRunning())
	}

	times, baseline := make(samples, r.runs), make(samples, r.runs)
	for run, node := range toDelete {
		r.logf("run %d of %d", run+1, r.runs)
		times[run], baseline[run], err = c.timeNodeDeletion(ctx, node)
		if err != nil {
			return err
		}
	}
	r.addMetric("deletion/timeAfterGrace", "s", times...).
		withBaseline("a Node watch, a timer and one PATCH", baseline...).
		wantAtMost(deletionGoal.Seconds())
	return c.verifyAndDeletePolicy(ctx, unstalePolicy, live)
}

// timeNodeDeletion deletes a Node and runs the baseline for it. It returns the seconds from the end of the grace period
// until the agents and the baseline have each removed the Node's key from their policy.
func (c *cluster) timeNodeDeletion(ctx context.Context, node string) (unstaleSeconds, baselineSeconds float64, err error) {
	watchOptions := metav1.ListOptions{FieldSelector: "metadata.name=" + node, ResourceVersion: "0"}
	watcher, err := c.client.Resource(apiserver.Nodes).Watch(ctx, watchOptions)
	if err != nil {
		return 0, 0, fmt.Errorf("watch Node %s: %w", node, err)
	}

	graceEnd := time.Now().Add(deletionGracePeriod)
	group, ctx := errgroup.WithContext(ctx)
	context.AfterFunc(ctx, watcher.Stop) // ctx is canceled on the first error, or when Wait returns
	group.Go(func() error { return c.deleteNodes(ctx, node) })
	group.Go(func() error { return c.removeAfterDeletion(ctx, watcher, node) })
	group.Go(func() (err error) {
		unstaleSeconds, err = c.timeKeyRemoval(ctx, unstalePolicy, node, graceEnd)
		return err
	})
	group.Go(func() (err error) {
		baselineSeconds, err = c.timeKeyRemoval(ctx, baselinePolicy, node, graceEnd)
		return err
	})
	err = group.Wait()
	return unstaleSeconds, baselineSeconds, err
}

// removeAfterDeletion is the baseline. It removes the node's key one grace period after w reports a deletion.
func (c *cluster) removeAfterDeletion(ctx context.Context, w watch.Interface, node string) error {
	for event := range w.ResultChan() {
		if event.Type == watch.Deleted {
			sleepErr := sleep(ctx, deletionGracePeriod)
			removeErr := c.removePolicyKeys(ctx, baselinePolicy, node)
			return errors.Join(sleepErr, removeErr)
		}
	}
	return errors.New("the baseline's Node watch ended early")
}
