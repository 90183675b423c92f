package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	deletionNodes  = 100
	deletionGrace  = 5 * time.Second
	deletionGoal   = 3 * time.Second // after the grace period
	baselinePolicy = "baseline"

	removalTimeout      = 3 * time.Minute
	removalPollInterval = 20 * time.Millisecond
)

var deletion = benchmark{
	name:  "deletion",
	about: "from the deletion of a Node without an agent to the removal of its entry, minus the grace period, at the default resync interval",
	run:   measureDeletion,
}

// measureDeletion has both sides react to the same Node deletions, each in its own policy.
func measureDeletion(ctx context.Context, s *session) (err error) {
	c, err := s.startCluster(ctx)
	if err != nil {
		return err
	}
	defer c.closing(&err)
	nodes := nodeNames(deletionNodes + s.runs)
	live, toDelete := nodes[:deletionNodes], nodes[deletionNodes:]
	if err := errors.Join(c.installReport(ctx), c.populate(ctx, nodes, policyName, baselinePolicy)); err != nil {
		return err
	}
	agents, err := s.startAgents(ctx, c.server.Kubeconfig, live[:activeAgents],
		agentsConfig{policies: []string{policyName}, grace: deletionGrace, report: reportName})
	if err != nil {
		return err
	}
	defer agents.kill()
	if err := c.waitForReady(ctx, len(agents), deletionGrace); err != nil {
		return errors.Join(err, agents.running())
	}

	ours, baseline := make(samples, s.runs), make(samples, s.runs)
	for run, node := range toDelete {
		s.logf("run %d of %d", run+1, s.runs)
		w, err := c.client.Resource(apiserver.Nodes).Watch(ctx, metav1.ListOptions{FieldSelector: "metadata.name=" + node, ResourceVersion: "0"})
		if err != nil {
			return fmt.Errorf("watch Node %s: %w", node, err)
		}
		graceEnd := time.Now().Add(deletionGrace)
		group, ctx := errgroup.WithContext(ctx)
		context.AfterFunc(ctx, w.Stop)
		group.Go(func() error { return c.deleteNodes(ctx, node) })
		group.Go(func() error { return c.removeAfterDeletion(ctx, w, node) })
		for policy, times := range map[string]samples{policyName: ours, baselinePolicy: baseline} {
			group.Go(func() (err error) {
				times[run], err = c.timeRemoval(ctx, policy, node, graceEnd)
				return err
			})
		}
		if err := group.Wait(); err != nil {
			return err
		}
	}
	s.compare("deletion/timeAfterGrace", "s", ours, "a Node watch, a timer and one PATCH", baseline)
	s.within(deletionGoal.Seconds())
	return c.expectKeys(ctx, policyName, live)
}

// removeAfterDeletion is the baseline. It removes the node's key one grace period after w reports a deletion.
func (c *cluster) removeAfterDeletion(ctx context.Context, w watch.Interface, node string) error {
	for event := range w.ResultChan() {
		if event.Type == watch.Deleted {
			return errors.Join(pause(ctx, deletionGrace), c.removeEntries(ctx, baselinePolicy, []string{node}))
		}
	}
	return errors.New("the baseline's Node watch ended early")
}

// timeRemoval returns the seconds from graceEnd until the key is removed. An earlier removal is an error.
func (c *cluster) timeRemoval(ctx context.Context, policy, key string, graceEnd time.Time) (float64, error) {
	err := await(ctx, "the stale key is removed from "+policy, removalTimeout, removalPollInterval, func() (bool, error) {
		object, err := c.policies().Get(ctx, policy, metav1.GetOptions{})
		if err != nil {
			return false, err
		}
		_, found, err := unstructured.NestedFieldNoCopy(object.Object, "status", "nodes", key)
		return !found, err
	})
	elapsed := time.Since(graceEnd)
	if err == nil && elapsed < 0 {
		err = fmt.Errorf("key %s was removed from %s %s before the end of its grace period", key, policy, -elapsed)
	}
	return elapsed.Seconds(), err
}

// expectKeys deletes a policy, and returns an error unless it had exactly these keys.
func (c *cluster) expectKeys(ctx context.Context, policy string, want []string) error {
	got, err := c.takePolicy(ctx, policy)
	if diff := sets.KeySet(got).SymmetricDifference(sets.New(want...)); err == nil && len(diff) > 0 {
		return fmt.Errorf("policy %s has missing or unexpected keys: %v", policy, sets.List(diff))
	}
	return err
}
