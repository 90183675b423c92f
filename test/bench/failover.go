package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"time"

	"golang.org/x/sync/errgroup"
	"k8s.io/apimachinery/pkg/util/sets"
)

const (
	failoverGracePeriod = 2 * time.Second
	// failoverJitter randomizes the kill relative to gossip probes (1s) and Lease renewals (2s).
	failoverJitter = 2 * time.Second
)

// failoverSizes exceed activeAgents, so the successor can be an agent that must first wait for settleTime. memberlist suspects
// a member for longer in a larger cluster.
var failoverSizes = []int{8, 100}

var failoverBenchmark = benchmark{
	name: "failover",
	description: fmt.Sprintf("%v agents, from SIGKILL of a resource's owner to a removal by its successor, minus the grace period; "+
		"baseline: a Deployment with %d replicas and a Lease", failoverSizes, baselineReplicas),
	run: func(ctx context.Context, r *runner) (err error) {
		for _, size := range failoverSizes {
			err = errors.Join(err, r.measureFailover(ctx, size))
		}
		return err
	},
}

// measureFailover measures how long a stale key remains after the owner of its policy is killed. The baseline uses
// Lease-based leader election. Both run concurrently, since they mostly wait.
func (r *runner) measureFailover(ctx context.Context, agents int) (err error) {
	candidate, err := r.buildBaseline(ctx, "candidate")
	if err != nil {
		return err
	}
	c, err := r.startCluster(ctx)
	if err != nil {
		return err
	}
	defer c.close(&err)
	nodes := nodeNames(agents)
	if err := c.createNodes(ctx, nodes...); err != nil {
		return err
	}

	times, baseline := make(samples, r.runs), make(samples, r.runs)
	for run := range r.runs {
		log.Printf("%d agents, run %d of %d", agents, run+1, r.runs)
		group, ctx := errgroup.WithContext(ctx)
		group.Go(func() (err error) {
			// The name determines which agents become the policy's owner and its successor.
			policy := fmt.Sprint("policy-", run)
			opts := entriesOptions{names: []string{policy}, gracePeriod: failoverGracePeriod}
			times[run], err = c.timeFailover(ctx, policy, nodes, func() (daemonGroup, error) {
				return r.startAgents(ctx, c, nodes, opts.config())
			})
			return err
		})
		group.Go(func() (err error) {
			// The killed leader of the previous run still holds its Lease.
			name := fmt.Sprint("baseline-", run)
			baseline[run], err = c.timeFailover(ctx, name, nodes, func() (daemonGroup, error) {
				return r.startCandidates(ctx, c, candidate, "-lease", name, "-policy", name, "-grace-period", failoverGracePeriod.String())
			})
			return err
		})
		if err := group.Wait(); err != nil {
			return err
		}
	}
	r.addMetric(fmt.Sprintf("failover/%dAgents/time", agents), "s", times...).withBaseline(baselineDeployment, baseline...)
	return nil
}

// timeFailover measures how long a stale key remains after its owner is killed. It creates a policy, and calls the
// start function to launch the daemons. Once a daemon is elected to clean up the policy, timeFailover adds a stale key
// and kills that daemon. The result is the seconds until another daemon has removed the key, minus the grace period.
func (c *cluster) timeFailover(
	ctx context.Context, policy string, nodes []string, start func() (daemonGroup, error),
) (float64, error) {
	if err := c.createPolicy(ctx, policy, nodes); err != nil {
		return 0, err
	}
	daemons, err := start()
	if err != nil {
		return 0, err
	}
	defer daemons.kill()
	// The processes share the CPUs, so many take longer to join. The random part of the wait varies the moment of the kill
	// relative to gossip probes and Lease renewals.
	timeToJoin := time.Duration(len(nodes)) * time.Second / 10
	owner, err := daemons.waitForOwner(ctx, settleTime+timeToJoin+rand.N(failoverJitter))
	if err != nil {
		return 0, err
	}

	stale := nodeName(len(nodes)) // the first name that has no Node
	if err := c.addPolicyKeys(ctx, policy, stale); err != nil {
		return 0, err
	}
	graceEnd := time.Now().Add(failoverGracePeriod)
	daemonGroup{owner}.kill()
	var keys sets.Set[string]
	err = pollUntil(ctx, "the stale key is removed from "+policy, 3*time.Minute, 20*time.Millisecond, func() (done bool, err error) {
		keys, err = c.getPolicyKeys(ctx, policy)
		return !keys.Has(stale), err
	})
	elapsed := time.Since(graceEnd)
	switch {
	case err != nil:
		return 0, err
	case elapsed < 0:
		return 0, fmt.Errorf("the stale key was removed from %s %s before the end of its grace period", policy, -elapsed)
	case !keys.Equal(sets.New(nodes...)):
		return 0, fmt.Errorf("policy %s has the keys %v, want %v", policy, sets.List(keys), nodes)
	}
	return elapsed.Seconds(), nil
}
