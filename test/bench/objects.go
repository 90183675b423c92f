package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	nodeFeatureLabel = "nfd.node.kubernetes.io/node-name"

	objectsIdleNodes = 1000
	objectsIdleTime  = 5 * time.Minute
	objectsRenewal   = 5 * time.Minute // the kubelet's default nodeStatusReportFrequency

	objectsLargeCount = 5000
	objectsLargeAlive = 100
	objectsElements   = 1300 // features of an object, which make 130 KB with its managedFields not counted

	departureNodes = 5
	departureGrace = 5 * time.Second

	collectorWhat = "informer on all Nodes, list of all objects, delete by name"
)

var objectsIdle = benchmark{
	name: "objects-idle",
	about: fmt.Sprintf("%d Nodes that renew their status every %s, %d objects, %s with nothing to do, beside a "+
		"collector with an informer",
		objectsIdleNodes, objectsRenewal, objectsIdleNodes, objectsIdleTime),
	slow: true,
	run:  measureObjectsIdle,
}

var objectsMemory = benchmark{
	name: "objects-memory",
	about: fmt.Sprintf("%d objects of 130 KB, %d of them orphans: memory, requests and time, beside a collector "+
		"with an informer",
		objectsLargeCount, objectsLargeCount-objectsLargeAlive),
	slow: true,
	run:  measureObjectsMemory,
}

var objectsDeparture = benchmark{
	name: "objects-departure",
	about: fmt.Sprintf("%d agents; from the deletion of a killed agent's Node to that of its object, less grace, "+
		"beside a collector with an informer", departureNodes),
	run: measureObjectsDeparture,
}

// startObjects starts a control plane with Nodes and an object for each and for each orphan.
func (s *session) startObjects(ctx context.Context, nodes, orphans []string, elements int) (*cluster, error) {
	c, err := s.startCluster(ctx)
	if err != nil {
		return nil, err
	}
	if err := c.createObjects(ctx, s, nodes, orphans, elements); err != nil {
		return nil, errors.Join(err, c.close())
	}
	return c, nil
}

func (c *cluster) createObjects(ctx context.Context, s *session, nodes, orphans []string, elements int) error {
	definition := &unstructured.Unstructured{}
	if err := yaml.Unmarshal([]byte(apiserver.NodeFeatureCRD), &definition.Object); err != nil {
		return fmt.Errorf("decode the definition: %w", err)
	}
	if _, err := c.client.Resource(apiserver.CRDs).Create(ctx, definition, metav1.CreateOptions{}); err != nil {
		return fmt.Errorf("create %s: %w", definition.GetName(), err)
	}
	s.logf("create %d Nodes", len(nodes))
	if err := c.createNodes(ctx, newNodes(nodes)); err != nil {
		return err
	}
	err := await(ctx, "the objects' definition is served", installLimit, 50*time.Millisecond, func() (bool, error) {
		_, err := c.features().List(ctx, metav1.ListOptions{Limit: 1})
		return err == nil, nil
	})
	if err != nil {
		return err
	}
	return c.createAllFeatures(ctx, s, append(append([]string{}, nodes...), orphans...), elements)
}

// createAllFeatures makes an object for each of the nodes, several at a time.
func (c *cluster) createAllFeatures(ctx context.Context, s *session, all []string, elements int) error {
	s.logf("create %d objects", len(all))
	return parallelize(ctx, nodeWriters, len(all), func(ctx context.Context, i int) error { return c.createFeature(ctx, all[i], elements) })
}

// createFeature makes a node's object as Node Feature Discovery's worker does.
func (c *cluster) createFeature(ctx context.Context, node string, elements int) error {
	features := map[string]any{}
	for i := range elements {
		features[fmt.Sprintf("feature-%04d.example.com/of-this-node", i)] = strings.Repeat("x", 40)
	}
	o := &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": "nfd.k8s-sigs.io/v1alpha1", "kind": "NodeFeature",
		"metadata": map[string]any{
			"name": node, "labels": map[string]any{nodeFeatureLabel: node},
			"ownerReferences": []any{map[string]any{"apiVersion": "apps/v1", "kind": "DaemonSet", "name": "nfd-worker",
				"uid": "1"}},
		},
		"spec": map[string]any{"features": map[string]any{
			"attributes": map[string]any{"all": map[string]any{"elements": features}}}},
	}}
	if _, err := c.features().Create(ctx, o, metav1.CreateOptions{FieldManager: "nfd-worker"}); err != nil {
		return fmt.Errorf("create the object of %s: %w", node, err)
	}
	return nil
}

// startObjectAgents starts unstale agent for each of the nodes, through the proxy of our side, for the node features of
// an API group.
func (s *session) startObjectAgents(ctx context.Context, c *cluster, group string, nodes []string, grace time.Duration,
	maxRemovals int) (f fleet, err error) {
	dir, err := os.MkdirTemp(s.scratch, "object-agents-")
	if err != nil {
		return nil, fmt.Errorf("make a folder for the agents: %w", err)
	}
	key := filepath.Join(dir, "gossip-key")
	if err := os.WriteFile(key, []byte(gossip.GenerateKey()+"\n"), 0o600); err != nil {
		return nil, fmt.Errorf("write the gossip key: %w", err)
	}
	for i, node := range nodes {
		text, err := json.Marshal(map[string]any{
			"apiVersion": "unstale.dev/v1alpha1", "kind": "AgentConfiguration", "mode": "Enforce",
			"gracePeriod": grace.String(), "maxRemovals": maxRemovals, "maxStale": "100%",
			"gossip": map[string]any{"bindAddress": gossipAddress(i), "port": gossipPort, "keyFile": key,
				"peers": []string{fmt.Sprintf("%s:%d", gossipAddress(0), gossipPort)}},
			"http": map[string]any{"debugAddress": "", "metricsAddress": ""}, "report": map[string]any{"name": ""},
			"objects": []any{map[string]any{
				"name": "nfd-features", "resource": map[string]any{"group": group, "version": "v1alpha1",
					"resource": "nodefeatures"},
				"nodeName": map[string]any{"label": nodeFeatureLabel}, "trusted": true,
				"deletesPerSecond": 100, // the QPS limit of the baseline
			}},
		})
		if err != nil {
			return f, fmt.Errorf("encode the configuration: %w", err)
		}
		path := filepath.Join(dir, node+".yaml")
		if err := os.WriteFile(path, text, 0o600); err != nil {
			return f, fmt.Errorf("write the configuration: %w", err)
		}
		agent, err := startDaemon(ctx, dir, node, s.unstale, "agent", "--config", path, "--node", node, "--kubeconfig",
			c.ours.kubeconfig)
		if err != nil {
			return f, err
		}
		f = append(f, agent)
	}
	return f, nil
}

func (s *session) buildCollector(ctx context.Context) (string, error) {
	return s.buildAsReleased(ctx, "collector", filepath.Join("test", "bench", "candidate", "collector"))
}

// startCollector starts what stands beside.
func (s *session) startCollector(ctx context.Context, c *cluster) (*daemon, error) {
	program, err := s.buildCollector(ctx)
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp(s.scratch, "collector-")
	if err != nil {
		return nil, fmt.Errorf("make a folder for the collector: %w", err)
	}
	return startDaemon(ctx, dir, "collector", program, "-kubeconfig", c.beside.kubeconfig)
}

// renew makes each Node renew its status until ctx ends, past the proxies, as kubelets do.
func (c *cluster) renew(ctx context.Context, nodes []string, failed chan<- error) {
	var renewing sync.WaitGroup
	for _, node := range nodes {
		renewing.Go(func() {
			for wait := rand.N(objectsRenewal); pause(ctx, wait) == nil; wait = objectsRenewal {
				patch := fmt.Sprintf(`{"status": {"conditions": [{"type": "Ready", "lastHeartbeatTime": %q}]}}`,
					time.Now().UTC().Format(time.RFC3339))
				_, err := c.client.Resource(apiserver.Nodes).Patch(ctx, node, types.StrategicMergePatchType,
					[]byte(patch), metav1.PatchOptions{FieldManager: "kubelet"}, "status")
				if err != nil && ctx.Err() == nil {
					select {
					case failed <- fmt.Errorf("renew the status of %s: %w", node, err):
					default:
					}
				}
			}
		})
	}
	renewing.Wait()
}

// measureObjectsIdle counts what both sides ask for and receive at the same time, over the same Nodes.
func measureObjectsIdle(ctx context.Context, s *session) (err error) {
	nodes := nodeNames(s.scaled(objectsIdleNodes))
	window := objectsIdleTime / time.Duration(s.scale)
	c, err := s.startObjects(ctx, nodes, nil, 20)
	if err != nil {
		return err
	}
	defer c.closing(&err)
	agents, err := s.startObjectAgents(ctx, c, apiserver.NodeFeatures.Group, nodes[:1], 5*time.Second, 50)
	if err != nil {
		return err
	}
	defer agents.kill()
	collector, err := s.startCollector(ctx, c)
	if err != nil {
		return err
	}
	defer collector.kill()
	ctx, stop := context.WithCancel(ctx)
	failed, renewed := make(chan error, 1), make(chan struct{})
	go func() { defer close(renewed); c.renew(ctx, nodes, failed) }()
	defer func() { stop(); <-renewed }()
	s.logf("wait until both have settled")
	if _, err := agents.awaitOwner(ctx, 2*settleTime); err != nil {
		return err
	}
	both := append(append(fleet{}, agents...), collector)
	var ours, theirs []measurement
	for run := range s.runs {
		s.logf("run %d of %d: %s", run+1, s.runs, window)
		beginOurs, beginTheirs := trafficNow(c.ours.proxy), trafficNow(c.beside.proxy)
		before, known := both.standing()
		if err := pause(ctx, window); err != nil {
			return err
		}
		after, _ := both.standing()
		a, b := trafficNow(c.ours.proxy).since(beginOurs), trafficNow(c.beside.proxy).since(beginTheirs)
		if known {
			a.usage, b.usage = each(before[:1], after[:1]), each(before[1:], after[1:])
		}
		ours, theirs = append(ours, a), append(theirs, b)
		for _, d := range both {
			if err := d.running(); err != nil {
				return err
			}
		}
		select {
		case err := <-failed:
			return err
		default:
		}
	}
	compare := func(figure, unit string, value func(measurement) float64) {
		s.compare("objects-idle/"+figure, unit, per(1, ours, value), collectorWhat, per(1, theirs, value))
	}
	compare("requests", "requests", requestCount)
	compare("received", "bytes", bytesIn)
	compare("cpu", "ms", cpuMillis)
	if knowsMemory(ours) && knowsMemory(theirs) {
		compare("memory", "bytes", peakBytes)
		s.within(idleMemoryGoal)
	}
	return nil
}

// trafficNow is what went through a proxy so far, also of what still goes on.
func trafficNow(p *apiserver.Proxy) (m measurement) {
	m.traffic(p)
	return m
}

// since is what went through since then.
func (m measurement) since(before measurement) measurement {
	m.sent -= before.sent
	m.received -= before.received
	counts := map[string]int{}
	for class, n := range m.requests {
		if n -= before.requests[class]; n > 0 {
			counts[class] = n
		}
	}
	m.requests = counts
	return m
}

// measureObjectsMemory lets each side delete the orphans among large objects, each on a control plane of its own.
func measureObjectsMemory(ctx context.Context, s *session) error {
	names, live := nodeNames(s.scaled(objectsLargeCount)), s.scaled(objectsLargeAlive)
	nodes, orphans := names[:live], names[live:]
	var ours, theirs []measurement
	if _, err := s.buildCollector(ctx); err != nil { // must not count toward its time
		return err
	}
	for run := range s.runs {
		s.logf("run %d of %d: unstale agent", run+1, s.runs)
		m, err := s.collectLarge(ctx, nodes, orphans, func(c *cluster) (*daemon, error) {
			f, err := s.startObjectAgents(ctx, c, apiserver.NodeFeatures.Group, nodes[:1], 5*time.Second, 4500)
			if err != nil {
				return nil, err
			}
			return f[0], nil
		}, func(c *cluster) *apiserver.Proxy { return c.ours.proxy })
		if err != nil {
			return err
		}
		ours = append(ours, m)
		s.logf("run %d of %d: the collector", run+1, s.runs)
		if m, err = s.collectLarge(ctx, nodes, orphans, func(c *cluster) (*daemon, error) {
			return s.startCollector(ctx, c)
		},
			func(c *cluster) *apiserver.Proxy { return c.beside.proxy }); err != nil {
			return err
		}
		theirs = append(theirs, m)
	}
	compare := func(figure, unit string, value func(measurement) float64) {
		s.compare("objects-memory/"+figure, unit, per(1, ours, value), collectorWhat, per(1, theirs, value))
	}
	compare("peakMemory", "bytes", peakBytes)
	s.within(busyMemoryGoal)
	compare("time", "s", wallSeconds)
	compare("cpu", "s", cpuSeconds)
	compare("received", "bytes", bytesIn)
	compare("requests", "requests", requestCount)
	s.compareRequests("objects-memory/requests", ours, collectorWhat, theirs)
	return nil
}

// collectLarge measures one side from its start until the orphans are gone.
func (s *session) collectLarge(ctx context.Context, nodes, orphans []string, start func(*cluster) (*daemon, error),
	proxy func(*cluster) *apiserver.Proxy) (m measurement, err error) {
	c, err := s.startObjects(ctx, nodes, orphans, objectsElements)
	if err != nil {
		return m, err
	}
	defer c.closing(&err)
	proxy(c).Reset()
	begun := time.Now()
	d, err := start(c)
	if err != nil {
		return m, err
	}
	defer d.kill()
	peak := watchMemory(d.cmd.Process.Pid)
	err = await(ctx, "the orphans are gone", 20*time.Minute, 2*time.Second, func() (bool, error) {
		if err := d.running(); err != nil {
			return false, err
		}
		return proxy(c).Counts()[deleteFeatures] >= len(orphans), nil
	})
	m.memory = peak()
	m.wall = time.Since(begun)
	if u, ok := standing(d.cmd.Process.Pid); ok {
		m.cpu = u.cpu
	}
	if err != nil {
		return m, err
	}
	taken := trafficNow(proxy(c))
	m.requests, m.sent, m.received = taken.requests, taken.sent, taken.received
	return m, c.onlyLeft(ctx, nodes)
}

// deleteFeatures is the class of the deletions of objects.
const deleteFeatures = "DELETE nodefeatures.nfd.k8s-sigs.io"

// onlyLeft fails unless there are objects of these nodes and no others.
func (c *cluster) onlyLeft(ctx context.Context, nodes []string) error {
	return await(ctx, "exactly the living nodes' objects are left", time.Minute, time.Second, func() (bool, error) {
		left := map[string]bool{}
		for next := ""; ; {
			list, err := c.features().List(ctx, metav1.ListOptions{Limit: 100, Continue: next})
			if err != nil {
				return false, fmt.Errorf("list the objects: %w", err)
			}
			for _, o := range list.Items {
				left[o.GetName()] = true
			}
			if next = list.GetContinue(); next == "" {
				break
			}
		}
		for _, node := range nodes {
			if !left[node] {
				return false, fmt.Errorf("the object of %s, which exists, is gone", node)
			}
		}
		return len(left) == len(nodes), nil
	})
}

func (c *cluster) features() dynamic.ResourceInterface {
	return c.client.Resource(apiserver.NodeFeatures).Namespace(namespace)
}

// measureObjectsDeparture kills an agent other than the owner, deletes its Node, and waits until its object is deleted.
// All runs share a control plane, and each consumes one Node per side.
func measureObjectsDeparture(ctx context.Context, s *session) (err error) {
	nodes := nodeNames(departureNodes + 2*s.runs)
	c, err := s.startObjects(ctx, nodes, nil, 20)
	if err != nil {
		return err
	}
	defer c.closing(&err)
	var ours, baseline samples
	for run := range s.runs {
		s.logf("run %d of %d", run+1, s.runs)
		deleted, elapsed, err := s.timeAgentDeparture(ctx, c, nodes[:departureNodes])
		if err != nil {
			return err
		}
		nodes = slices.DeleteFunc(nodes, func(node string) bool { return node == deleted })
		ours = append(ours, (elapsed - departureGrace).Seconds())
	}
	collector, err := s.startCollector(ctx, c)
	if err != nil {
		return err
	}
	defer collector.kill()
	for i, node := range nodes[:s.runs+1] {
		elapsed, err := c.timeDeparture(ctx, node)
		if err != nil {
			return err
		}
		if i > 0 { // the first deletion includes the collector's startup
			baseline = append(baseline, elapsed.Seconds())
		}
	}
	s.compare("objects-departure/time", "s", ours, collectorWhat+", without any grace", baseline)
	return c.onlyLeft(ctx, nodes[s.runs+1:])
}

func (s *session) timeAgentDeparture(ctx context.Context, c *cluster, nodes []string) (deleted string, elapsed time.Duration, err error) {
	f, err := s.startObjectAgents(ctx, c, apiserver.NodeFeatures.Group, nodes, departureGrace, 50)
	if err != nil {
		return "", 0, err
	}
	defer f.kill()
	owner, err := f.awaitOwner(ctx, departureGrace)
	if err != nil {
		return "", 0, err
	}
	victim := f[0]
	if victim == owner {
		victim = f[1]
	}
	victim.kill()
	elapsed, err = c.timeDeparture(ctx, victim.name)
	return victim.name, elapsed, err
}

// timeDeparture deletes a Node, and measures until its object is gone.
func (c *cluster) timeDeparture(ctx context.Context, node string) (time.Duration, error) {
	if err := c.client.Resource(apiserver.Nodes).Delete(ctx, node, metav1.DeleteOptions{}); err != nil {
		return 0, fmt.Errorf("delete Node %s: %w", node, err)
	}
	begun := time.Now()
	err := await(ctx, "the object of the deleted Node is gone", 3*time.Minute, 20*time.Millisecond,
		func() (bool, error) {
			_, err := c.features().Get(ctx, node, metav1.GetOptions{})
			if apierrors.IsNotFound(err) {
				return true, nil
			}
			return false, err
		})
	return time.Since(begun), err
}
