package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	gcObjects = 2000
	gcAgents  = 20
	gcDead    = 10 // half of them have an agent
	gcReborn  = 4  // Nodes that are deleted and registered again at once
	gcGrace   = time.Minute
	// gcCopies is the group of the objects that are ours to clean: the same ones once more.
	gcCopies = "copies.example.com"
)

var nfdGC = benchmark{
	name: "nfd-gc",
	about: fmt.Sprintf("%d objects, %d dead nodes, half of them with an agent, beside Node Feature Discovery's own "+
		"collector, whose path NFD_GC has", gcObjects, gcDead),
	slow: true,
	run:  measureNFDGC,
}

// measureNFDGC lets both sides look after the same Nodes at the same time, each with a copy of the objects.
func measureNFDGC(ctx context.Context, s *session) (err error) {
	program := os.Getenv("NFD_GC")
	if program == "" {
		return errors.New("set NFD_GC to the path of nfd-gc")
	}
	nodes := nodeNames(gcObjects)
	c, err := s.startObjects(ctx, nodes, nil, 20)
	if err != nil {
		return err
	}
	defer c.closing(&err)
	for _, crd := range []string{apiserver.NodeResourceTopologyCRD,
		strings.ReplaceAll(apiserver.NodeFeatureCRD, apiserver.NodeFeatures.Group, gcCopies)} {
		if err := c.install(ctx, crd); err != nil {
			return err
		}
	}
	ours := apiserver.NodeFeatures.GroupResource().WithVersion(apiserver.NodeFeatures.Version)
	ours.Group = gcCopies
	if err := c.copyFeatures(ctx, s, ours); err != nil {
		return err
	}
	agents, err := s.startObjectAgents(ctx, c, gcCopies, nodes[:gcAgents], gcGrace, 50)
	if err != nil {
		return err
	}
	defer agents.kill()
	dir, err := os.MkdirTemp(s.scratch, "nfd-gc-")
	if err != nil {
		return err
	}
	collector, err := startDaemon(ctx, dir, "nfd-gc", program, "-kubeconfig", c.beside.kubeconfig, "-port", "18080")
	if err != nil {
		return err
	}
	defer collector.kill()
	if err := pause(ctx, gcGrace); err != nil { // the owner can change until all agents have reached the minimum age
		return err
	}
	owner, err := agents.awaitOwner(ctx, 2*settleTime)
	if err != nil {
		return err
	}

	c.ours.proxy.Reset()
	c.beside.proxy.Reset()
	memory, beside := watchMemory(owner.cmd.Process.Pid), watchMemory(collector.cmd.Process.Pid)
	var dead []string
	for _, agent := range agents {
		if agent != owner && len(dead) < gcDead/2 {
			dead = append(dead, agent.name)
			agent.kill()
		}
	}
	dead = append(dead, nodes[gcObjects-gcDead/2:]...)
	for _, node := range dead {
		if err := c.client.Resource(apiserver.Nodes).Delete(ctx, node, metav1.DeleteOptions{}); err != nil {
			return err
		}
	}
	took := map[schema.GroupVersionResource][]time.Duration{ours: make([]time.Duration, len(dead)),
		apiserver.NodeFeatures: make([]time.Duration, len(dead))}
	begun := time.Now()
	err = await(ctx, "the objects of the dead nodes are gone", 15*time.Minute, 100*time.Millisecond, func() (bool, error) {
		all := true
		for resource, times := range took {
			for i, node := range dead {
				if times[i] > 0 {
					continue
				}
				if there, err := c.has(ctx, resource, node); err != nil {
					return false, err
				} else if !there {
					times[i] = time.Since(begun)
				}
				all = all && times[i] > 0
			}
		}
		return all, nil
	})
	if err != nil {
		return err
	}
	a, b := trafficNow(c.ours.proxy), trafficNow(c.beside.proxy)

	reborn := nodes[gcObjects/2:][:gcReborn]
	for _, node := range reborn {
		if err := c.client.Resource(apiserver.Nodes).Delete(ctx, node, metav1.DeleteOptions{}); err != nil {
			return err
		}
	}
	if err := c.createNodes(ctx, newNodes(reborn)); err != nil {
		return err
	}
	if err := pause(ctx, 2*gcGrace); err != nil {
		return err
	}
	wrong := map[schema.GroupVersionResource]float64{}
	for resource := range took {
		for _, node := range reborn {
			if there, err := c.has(ctx, resource, node); err != nil {
				return err
			} else if !there {
				wrong[resource]++
			}
		}
	}

	compare := func(figure, unit string, ours, theirs float64) {
		s.compare("nfd-gc/"+figure, unit, samples{ours}, "nfd-gc", samples{theirs})
	}
	half := len(dead) / 2
	for i, figure := range []string{"time, with an agent", "time, without one"} {
		compare(figure, "s", longest(took[ours][i*half:][:half]), longest(took[apiserver.NodeFeatures][i*half:][:half]))
	}
	compare("requests", "requests", requestCount(a), requestCount(b))
	compare("received", "bytes", bytesIn(a), bytesIn(b))
	compare("memory", "bytes", float64(memory()), float64(beside()))
	compare("objects of living nodes deleted", "objects", wrong[ours], wrong[apiserver.NodeFeatures])
	return nil
}

// longest is the longest of the times, in seconds.
func longest(times []time.Duration) float64 {
	var most time.Duration
	for _, t := range times {
		most = max(most, t)
	}
	return most.Seconds()
}

// has reports whether a node's object is there.
func (c *cluster) has(ctx context.Context, resource schema.GroupVersionResource, node string) (bool, error) {
	_, err := c.client.Resource(resource).Namespace(namespace).Get(ctx, node, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return false, nil
	}
	return err == nil, err
}

// copyFeatures makes each of the objects once more in another group.
func (c *cluster) copyFeatures(ctx context.Context, s *session, to schema.GroupVersionResource) error {
	list, err := c.features().List(ctx, metav1.ListOptions{})
	if err != nil {
		return err
	}
	s.logf("copy %d objects", len(list.Items))
	for i := range list.Items {
		o := &list.Items[i]
		o.SetAPIVersion(to.GroupVersion().String())
		o.SetResourceVersion("")
		o.SetUID("")
		o.SetManagedFields(nil)
		if _, err := c.client.Resource(to).Namespace(namespace).Create(ctx, o, metav1.CreateOptions{}); err != nil {
			return fmt.Errorf("copy the object of %s: %w", o.GetName(), err)
		}
	}
	return nil
}
