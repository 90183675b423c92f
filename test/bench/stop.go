package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"sync"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/test/framework/agentfleet"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	stopAgents = 1000
	// stopBaselineClients limits the size of the baseline. With 1,000 clients, the API server needs 3 to 12 GB.
	stopBaselineClients = 300
	stopBaselineTimeout = 10 * time.Second
	stopPolicy          = "default"
	stopPatchesGoal     = 29
	stopRemovalsGoal    = 99
)

var stopBenchmark = benchmark{
	name:        "stop",
	description: "1,000 agents get SIGTERM within 1 s; baseline: 300 agents that each patch their own key",
	run:         measureStop,
}

type stopResult struct {
	keysLeft     int
	patches      int           // the maximum for any one resource
	lastPatch    time.Duration // from the last SIGTERM until the last patch completed, ignoring rejected ones
	serverMemory int64         // peak RSS of the API server in bytes
	failedExits  int
	removals     int // in the history
	unrecorded   int // cleared keys that the history lacks
}

// measureStop uses a new control plane for each run, and for the baseline.
func measureStop(ctx context.Context, r *runner) (err error) {
	agents := max(r.scaled(stopAgents), 2*activeAgents)
	runs := make([]stopResult, r.runs)
	for run := range runs {
		log.Printf("run %d of %d", run+1, r.runs)
		if runs[run], err = r.stopFleet(ctx, agents); err != nil {
			return err
		}
	}
	log.Print("running the baseline")
	clients := min(agents, stopBaselineClients)
	baseline, err := r.stopSelfPatchingClients(ctx, clients)
	if err != nil {
		return err
	}

	results := comparison[stopResult]{
		runner:       r,
		prefix:       "stop",
		baselineName: fmt.Sprintf("%d agents that each patch their own key once, with a timeout of %s", clients, stopBaselineTimeout),
		runs:         runs,
		baseline:     []stopResult{baseline},
	}
	results.addMetric("keysLeft", "keys", func(s stopResult) float64 { return float64(s.keysLeft) }).requireAtMost(0)
	results.addMetric("patchesPerResource", "patches", func(s stopResult) float64 { return float64(s.patches) }).
		wantAtMost(stopPatchesGoal)
	results.addMetric("serverMemory", "bytes", func(s stopResult) float64 { return float64(s.serverMemory) })
	if baseline.keysLeft > 0 { // it never finished, so it has no time to compare with
		results.baseline = nil
	}
	results.addMetric("time", "s", func(s stopResult) float64 { return s.lastPatch.Seconds() })
	failedExits := collectSamples(runs, func(s stopResult) float64 { return float64(s.failedExits) })
	r.addMetric("stop/failedExits", "agents", failedExits...).wantAtMost(0)
	r.addMetric("stop/removals", "objects", collectSamples(runs, func(s stopResult) float64 { return float64(s.removals) })...).wantAtMost(stopRemovalsGoal)
	r.addMetric("stop/unrecorded", "keys", collectSamples(runs, func(s stopResult) float64 { return float64(s.unrecorded) })...).requireAtMost(0)
	return nil
}

// stopFleet stops agents that must each clear their key from the SweepReport and from a policy.
func (r *runner) stopFleet(ctx context.Context, agents int) (_ stopResult, err error) {
	f, err := r.startFleet(ctx, fleetOptions{
		entriesOptions: entriesOptions{names: []string{stopPolicy}, gracePeriod: 10 * time.Second, report: reportName, clearOnStop: true},
		agents:         agents,
		// Shutdown cleanup does not rely on failure detection. A cold start saturates the shared CPUs, so probes would time
		// out, and the false suspicions and their refutations would prolong the overload.
		probeSlowdown: 120,
	})
	if err != nil {
		return stopResult{}, err
	}
	defer f.close(&err)

	log.Print("stopping the agents")
	exitErrs := make([]error, agents)
	result, err := f.measureShutdown(ctx, agentfleet.UserAgent, agents, func(i int) { exitErrs[i] = f.agents.Stop(f.nodes[i]) })
	if err != nil {
		return stopResult{}, err
	}
	for i, exitErr := range exitErrs {
		if exitErr != nil {
			log.Printf("agent %s: %v", f.nodes[i], exitErr)
			result.failedExits++
		}
	}
	report, err := f.getReport(ctx)
	if err != nil {
		return stopResult{}, err
	}
	result.keysLeft += len(report.Nodes)

	history, err := f.client.Resource(v1alpha1.Removals).List(ctx, metav1.ListOptions{})
	if err != nil {
		return stopResult{}, err
	}
	result.removals, result.unrecorded = len(history.Items), agents
	for _, removal := range history.Items {
		result.unrecorded -= int(removal.Object["count"].(int64))
	}
	return result, nil
}

// stopSelfPatchingClients measures the baseline. As in the NRI plugins, each client sends one merge patch for its own
// key in a shared policy, and the API server retries the conflicts internally.
func (r *runner) stopSelfPatchingClients(ctx context.Context, count int) (_ stopResult, err error) {
	c, err := r.startCluster(ctx)
	if err != nil {
		return stopResult{}, err
	}
	defer c.close(&err)
	keys := nodeNames(count)
	if err := c.createPolicy(ctx, stopPolicy, keys); err != nil {
		return stopResult{}, err
	}

	// Like a running agent, each client has its own established connection.
	clients := make([]dynamic.ResourceInterface, count)
	for i := range clients {
		config := c.server.Config()
		config.UserAgent = "baseline/1"
		config.Dial = (&net.Dialer{}).DialContext // client-go does not share transports that have a custom dialer
		client, err := dynamic.NewForConfig(config)
		if err != nil {
			return stopResult{}, err
		}
		clients[i] = client.Resource(apiserver.TopologyAwarePolicies).Namespace(namespace)
		if _, err := clients[i].List(ctx, metav1.ListOptions{Limit: 1, LabelSelector: "none=none"}); err != nil {
			return stopResult{}, fmt.Errorf("open a connection: %w", err)
		}
	}

	return c.measureShutdown(ctx, "baseline", count, func(i int) {
		ctx, cancel := context.WithTimeout(ctx, stopBaselineTimeout)
		defer cancel()
		patch := fmt.Appendf(nil, `{"status":{"nodes":{%q:null}}}`, keys[i])
		// A patch that fails shows up in keysLeft.
		_, _ = clients[i].Patch(ctx, stopPolicy, types.MergePatchType, patch, metav1.PatchOptions{}, "status")
	})
}

// measureShutdown calls stop for each of count clients, evenly spaced over one second, and waits for all calls to
// return. The keysLeft of the result are those in stopPolicy.
func (c *cluster) measureShutdown(ctx context.Context, userAgent string, count int, stop func(i int)) (stopResult, error) {
	// The peak that the kernel reports would include the setup.
	stopTracking := trackMemory(c.server.PID(), currentRSS, 50*time.Millisecond)
	start := time.Now()
	var wg sync.WaitGroup
	for i := range count {
		time.Sleep(time.Until(start.Add(time.Second * time.Duration(i) / time.Duration(count))))
		wg.Go(func() { stop(i) })
	}
	lastSignal := time.Now()
	wg.Wait()
	keys, keysErr := c.getPolicyKeys(ctx, stopPolicy)

	// The API server logs the requests that their clients have abandoned only when it has finished them.
	sleepErr := sleep(ctx, 5*time.Second)
	result := stopResult{keysLeft: len(keys), serverMemory: stopTracking()}
	requests, err := c.readRequests(userAgent, start, time.Now())
	patches := map[string]int{}
	for _, req := range requests {
		if req.Verb != "patch" || req.ObjectRef.Subresource != "status" {
			continue
		}
		patches[req.path()]++
		result.patches = max(result.patches, patches[req.path()])
		if !req.rejected() {
			result.lastPatch = max(result.lastPatch, req.StageTimestamp.Sub(lastSignal))
		}
	}
	return result, errors.Join(keysErr, sleepErr, err)
}
