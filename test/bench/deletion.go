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
	if err := errors.Join(c.installReport(ctx), c.createNodesAndPolicies(ctx, nodes, unstalePolicy, baselinePolicy)); err != nil {
		return err
	}
	agents, err := r.startAgents(ctx, c.server.Kubeconfig, live[:activeAgents],
		entriesOptions{names: []string{unstalePolicy}, gracePeriod: deletionGracePeriod, report: reportName}.agentOptions())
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
		w, err := c.client.Resource(apiserver.Nodes).Watch(ctx, metav1.ListOptions{FieldSelector: "metadata.name=" + node, ResourceVersion: "0"})
		if err != nil {
			return fmt.Errorf("watch Node %s: %w", node, err)
		}
		graceEnd := time.Now().Add(deletionGracePeriod)
		group, ctx := errgroup.WithContext(ctx)
		context.AfterFunc(ctx, w.Stop)
		group.Go(func() error { return c.deleteNodes(ctx, node) })
		group.Go(func() error { return c.removeAfterDeletion(ctx, w, node) })
		for policy, results := range map[string]samples{unstalePolicy: times, baselinePolicy: baseline} {
			group.Go(func() (err error) {
				results[run], err = c.timeKeyRemoval(ctx, policy, node, graceEnd)
				return err
			})
		}
		if err := group.Wait(); err != nil {
			return err
		}
	}
	r.addMetric("deletion/timeAfterGrace", "s", times...).withBaseline("a Node watch, a timer and one PATCH", baseline...).wantAtMost(deletionGoal.Seconds())
	return c.verifyAndDeletePolicy(ctx, unstalePolicy, live)
}

// removeAfterDeletion is the baseline. It removes the node's key one grace period after w reports a deletion.
func (c *cluster) removeAfterDeletion(ctx context.Context, w watch.Interface, node string) error {
	for event := range w.ResultChan() {
		if event.Type == watch.Deleted {
			return errors.Join(sleep(ctx, deletionGracePeriod), c.removePolicyKeys(ctx, baselinePolicy, node))
		}
	}
	return errors.New("the baseline's Node watch ended early")
}
