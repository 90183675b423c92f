package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	nfdNodes  = 2000
	nfdAgents = 20
	// nfdDeletedNodes is the number of deleted Nodes in each of two groups: with an agent, and without one.
	nfdDeletedNodes = 5
	// nfdRecreatedNodes is the number of Nodes that are deleted and immediately registered again. Their objects should
	// be kept.
	nfdRecreatedNodes = 4
	nfdGracePeriod    = time.Minute
)

// nodeFeatureCopies holds a copy of each NodeFeature. unstale cleans up the copies, and nfd-gc the originals.
var nodeFeatureCopies = schema.GroupVersionResource{Group: "copies.example.com", Version: "v1alpha1", Resource: "nodefeatures"}

var nfdGCBenchmark = benchmark{
	name: "nfd-gc",
	description: fmt.Sprintf("deletion of %d of %d Nodes, half of them with an agent; baseline: the nfd-gc binary at $NFD_GC; one run",
		2*nfdDeletedNodes, nfdNodes),
	slow: true,
	run:  measureNFDGC,
}

// measureNFDGC compares unstale with nfd-gc, the garbage collector of Node Feature Discovery, on cleanup time, API
// traffic, memory and wrongly deleted objects. unstale works on copies of the objects, so that both can handle the same
// Node deletions.
func measureNFDGC(ctx context.Context, r *runner) (err error) {
	binary := os.Getenv("NFD_GC")
	if binary == "" {
		return errors.New("set NFD_GC to the path of nfd-gc")
	}
	nodes := nodeNames(nfdNodes)
	c, err := r.startNodeFeatureCluster(ctx, nodes, nil, smallObjectFeatures)
	if err != nil {
		return err
	}
	defer c.close(&err)
	r.logf("copying the objects")
	crdErr := c.installCRD(ctx, apiserver.NodeResourceTopologyCRD, apiserver.NodeResourceTopologies)
	copyErr := c.copyNodeFeatures(ctx)
	if err := errors.Join(crdErr, copyErr); err != nil {
		return err
	}

	// Start both, and wait until the agents have elected an owner for the copies.
	opts := objectAgentOptions{group: nodeFeatureCopies.Group, gracePeriod: nfdGracePeriod}
	agents, err := r.startObjectAgents(ctx, c, nodes[:nfdAgents], opts)
	if err != nil {
		return err
	}
	defer agents.kill()
	nfdGC, err := r.startDaemon(ctx, "nfd-gc", binary, "-kubeconfig", c.baselineProxy.kubeconfig)
	if err != nil {
		return err
	}
	defer nfdGC.kill()
	if err := sleep(ctx, nfdGracePeriod); err != nil { // the owner can change until all agents have run for this long
		return err
	}
	if err := nfdGC.checkRunning(); err != nil {
		return err
	}
	// A newly elected agent takes over only after settleTime, so an owner that lasts twice as long is stable.
	owner, err := agents.waitForOwner(ctx, 2*settleTime)
	if err != nil {
		return err
	}

	// Delete Nodes that had an agent, followed by Nodes that did not.
	c.unstaleProxy.Reset()
	c.baselineProxy.Reset()
	withAgent := killNonOwners(agents, owner, nfdDeletedNodes)
	withoutAgent := nodes[nfdNodes-nfdDeletedNodes:]
	times, baselineTimes, err := c.timeCopyAndOriginalDeletions(ctx, slices.Concat(withAgent, withoutAgent))
	if err != nil {
		return err
	}
	unstaleTraffic := c.unstaleProxy.readTraffic()
	baselineTraffic := c.baselineProxy.readTraffic()

	// Recreate Nodes from the middle of the list, which the previous step did not delete.
	recreated := nodes[nfdNodes/2 : nfdNodes/2+nfdRecreatedNodes]
	lost, baselineLost, err := c.countObjectsLostByRecreation(ctx, recreated)
	if err != nil {
		return err
	}

	addMetric := func(name, unit string, value, baseline float64) {
		r.addMetric("nfd-gc/"+name, unit, value).withBaseline("nfd-gc", baseline)
	}
	// The times are in the order of deletion, so the Nodes that had an agent come first.
	addMetric("timeWithAgent", "s", slices.Max(times[:nfdDeletedNodes]), slices.Max(baselineTimes[:nfdDeletedNodes]))
	addMetric("timeWithoutAgent", "s", slices.Max(times[nfdDeletedNodes:]), slices.Max(baselineTimes[nfdDeletedNodes:]))
	addMetric("requests", "requests", float64(unstaleTraffic.requests.total()), float64(baselineTraffic.requests.total()))
	addMetric("received", "bytes", float64(unstaleTraffic.responseBytes), float64(baselineTraffic.responseBytes))
	addMetric("memory", "bytes", float64(readPeakRSS(owner.pid())), float64(readPeakRSS(nfdGC.pid())))
	addMetric("liveObjectsDeleted", "objects", float64(lost), float64(baselineLost))
	return errors.Join(owner.checkRunning(), nfdGC.checkRunning())
}

// killNonOwners kills the first count agents other than owner, and returns the names of their nodes.
func killNonOwners(agents daemonGroup, owner *daemon, count int) []string {
	var nodes []string
	for _, agent := range agents {
		if agent != owner && len(nodes) < count {
			nodes = append(nodes, agent.name)
			agent.kill()
		}
	}
	return nodes
}

// countObjectsLostByRecreation deletes the Nodes and immediately creates them again. Their NodeFeatures should survive.
// After two grace periods, it returns how many copies unstale has wrongly deleted, and how many originals nfd-gc has
// wrongly deleted.
func (c *cluster) countObjectsLostByRecreation(ctx context.Context, nodes []string) (copies, originals int, err error) {
	deleteErr := c.deleteNodes(ctx, nodes...)
	createErr := c.createNodes(ctx, nodes...)
	sleepErr := sleep(ctx, 2*nfdGracePeriod)
	if err := errors.Join(deleteErr, createErr, sleepErr); err != nil {
		return 0, 0, err
	}

	copies, err = c.countMissingObjects(ctx, nodeFeatureCopies, nodes)
	if err != nil {
		return 0, 0, err
	}
	originals, err = c.countMissingObjects(ctx, apiserver.NodeFeatures, nodes)
	return copies, originals, err
}

// copyNodeFeatures installs the CRD of nodeFeatureCopies, and creates a copy of each NodeFeature.
func (c *cluster) copyNodeFeatures(ctx context.Context) error {
	crd := strings.ReplaceAll(apiserver.NodeFeatureCRD, apiserver.NodeFeatures.Group, nodeFeatureCopies.Group)
	if err := c.installCRD(ctx, crd, nodeFeatureCopies); err != nil {
		return err
	}
	list, err := c.nodeFeatures().List(ctx, metav1.ListOptions{})
	if err != nil {
		return fmt.Errorf("list NodeFeatures: %w", err)
	}

	copies := c.client.Resource(nodeFeatureCopies).Namespace(namespace)
	for _, object := range list.Items {
		object.SetAPIVersion(nodeFeatureCopies.GroupVersion().String())
		// Clear the fields that the API server set for the original.
		object.SetResourceVersion("")
		object.SetUID("")
		object.SetManagedFields(nil)
		if _, err := copies.Create(ctx, &object, metav1.CreateOptions{}); err != nil {
			return fmt.Errorf("copy NodeFeature %s: %w", object.GetName(), err)
		}
	}
	return nil
}

// timeCopyAndOriginalDeletions deletes the Nodes one by one, and times the cleanup of their NodeFeatures. It returns
// two samples per Node: the seconds until unstale deletes the copy, and the seconds until nfd-gc deletes the original.
// All times count from the last Node deletion.
func (c *cluster) timeCopyAndOriginalDeletions(ctx context.Context, nodes []string) (copies, originals samples, err error) {
	for _, node := range nodes {
		if err := c.deleteNodes(ctx, node); err != nil {
			return nil, nil, err
		}
	}

	// A time remains 0 until the object is found to be deleted.
	copies, originals = make(samples, len(nodes)), make(samples, len(nodes))
	timesByResource := map[schema.GroupVersionResource]samples{nodeFeatureCopies: copies, apiserver.NodeFeatures: originals}
	start := time.Now()
	err = pollUntil(ctx, "the objects of the deleted Nodes are deleted", 15*time.Minute, 100*time.Millisecond, func() (bool, error) {
		allDeleted := true
		for resource, times := range timesByResource {
			for i, node := range nodes {
				if times[i] > 0 {
					continue
				}
				exists, err := c.objectExists(ctx, resource, node)
				if err != nil {
					return false, err
				}
				if exists {
					allDeleted = false
				} else {
					times[i] = time.Since(start).Seconds()
				}
			}
		}
		return allDeleted, nil
	})
	return copies, originals, err
}

// countMissingObjects returns how many of the named objects do not exist.
func (c *cluster) countMissingObjects(
	ctx context.Context, resource schema.GroupVersionResource, names []string,
) (missing int, err error) {
	for _, name := range names {
		exists, err := c.objectExists(ctx, resource, name)
		if err != nil {
			return 0, err
		}
		if !exists {
			missing++
		}
	}
	return missing, nil
}
