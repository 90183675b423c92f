package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sync/errgroup"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"

	"github.com/unstale/unstale/test/apiserver"
	"github.com/unstale/unstale/test/netns"
)

const (
	restoreGoalMillis = 200
	// restoreInterval spreads the samples over many sweeps.
	restoreInterval = 50 * time.Millisecond
	// baselineSet is written by the bare watch, and ignored by the agent.
	baselineSet = "baseline"
)

// restoreSet is the Azure NPM set of the pods' namespace. The suffix is a hash of "ns-bench".
const restoreSet = "azure-npm-1hc3aonhubn1ix7psao3"

var restoreBenchmark = benchmark{
	name: "restore",
	about: fmt.Sprintf("latency from a pod status patch to the restored ipset member, for %d pods, compared with a bare watch (goal: p99 under %d ms); as root",
		nodePods, restoreGoalMillis),
	run: measureRestore,
}

func measureRestore(ctx context.Context, s *session) (err error) {
	ns, err := netns.New()
	if err != nil {
		return fmt.Errorf("%w; this benchmark needs root", err)
	}
	defer ns.Close()
	c, err := s.startCluster(ctx, "--disable-admission-plugins=ServiceAccount")
	if err != nil {
		return err
	}
	defer c.closing(&err)
	k := &podBench{session: s, cluster: c, node: nodeName(0), presets: []string{"azure-npm"},
		pods: c.client.Resource(apiserver.Pods).Namespace(namespace)}
	if err := errors.Join(c.createNodes(ctx, newNodes([]string{k.node})), k.fillNode(ctx),
		ns.Forward(c.server.Config().Host), ns.Do(createRestoreSets)); err != nil {
		return err
	}
	var agent *daemon
	if err := ns.Do(func() (err error) {
		agent, err = k.startAgent(ctx, "agent", map[string]any{"nodeLocalIPs": true})
		return err
	}); err != nil {
		return err
	}
	defer agent.kill()
	if err := k.scrubAllPods(ctx, ns, agent); err != nil {
		return fmt.Errorf("%w; agent log: %s", err, tail(agent.log))
	}
	return k.sampleRestores(ctx, ns)
}

// createRestoreSets creates restoreSet with the IPs of all pods, and an empty baselineSet.
func createRestoreSets() error {
	for _, set := range []string{restoreSet, baselineSet} {
		if err := netlink.IpsetCreate(set, "hash:net", netlink.IpsetCreateOptions{}); err != nil {
			return fmt.Errorf("create ipset %s: %w", set, err)
		}
	}
	for i := range nodePods {
		if err := netlink.IpsetAdd(restoreSet, &netlink.IPSetEntry{IP: podAddress(i)}); err != nil {
			return fmt.Errorf("fill ipset %s: %w", restoreSet, err)
		}
	}
	return nil
}

// scrubAllPods releases the IPs of all pods, and waits until the agent has emptied restoreSet.
func (k *podBench) scrubAllPods(ctx context.Context, ns *netns.Namespace, agent *daemon) error {
	if err := await(ctx, "the agent has listed the pods", time.Minute, restoreInterval, func() (bool, error) {
		_, err := os.Stat(filepath.Join(agent.cmd.Dir, "state", "journal"))
		return err == nil, agent.running()
	}); err != nil {
		return err
	}
	k.logf("release %d IPs", nodePods)
	for i := range nodePods {
		if err := k.releaseIP(ctx, i); err != nil {
			return err
		}
	}
	return ns.Do(func() error {
		return await(ctx, "the ipset is empty", 3*time.Minute, restoreInterval, func() (bool, error) {
			set, err := netlink.IpsetList(restoreSet)
			return err == nil && len(set.Entries) == 0, err
		})
	})
}

// sampleRestores returns each pod's IP in turn. The agent and the baseline react to the same patch, and both latencies
// include the request. Each IP is then released again, so that restores compete with sweeps.
func (k *podBench) sampleRestores(ctx context.Context, ns *netns.Namespace) (err error) {
	client, err := dynamic.NewForConfig(k.cluster.server.Config()) // Unlike k.pods, it has no request timeout.
	if err != nil {
		return err
	}
	watcher, err := client.Resource(apiserver.Pods).Watch(ctx,
		metav1.ListOptions{FieldSelector: "spec.nodeName=" + k.node, ResourceVersion: "0"})
	if err != nil {
		return fmt.Errorf("watch pods: %w", err)
	}
	baselineErr := make(chan error, 1)
	go func() { baselineErr <- addWatchedIPs(watcher, ns) }()
	defer func() {
		watcher.Stop()
		err = errors.Join(err, <-baselineErr)
	}()

	k.logf("restore %d members", nodePods)
	ours, baseline := make(samples, nodePods), make(samples, nodePods)
	for i := range nodePods {
		start := time.Now()
		var group errgroup.Group
		group.Go(func() error { return k.run(ctx, i) })
		for set, latencies := range map[string]samples{restoreSet: ours, baselineSet: baseline} {
			group.Go(func() error {
				err := waitForMember(ctx, ns, set, podAddress(i))
				latencies[i] = millis(time.Since(start))
				return err
			})
		}
		if err := errors.Join(group.Wait(), k.releaseIP(ctx, i), pause(ctx, restoreInterval)); err != nil {
			return err
		}
	}
	slices.Sort(ours)
	slices.Sort(baseline)
	const description, p99 = "a bare watch that adds the member", nodePods * 99 / 100
	k.compare("restore/latency", "ms", ours, description, baseline)
	k.compare("restore/latencyP99", "ms", samples{ours[p99]}, description, samples{baseline[p99]})
	k.within(restoreGoalMillis)
	return nil
}

// addWatchedIPs adds pod IPs to baselineSet until the watch stops.
func addWatchedIPs(watcher watch.Interface, ns *netns.Namespace) error {
	for event := range watcher.ResultChan() {
		pod, ok := event.Object.(*unstructured.Unstructured)
		if !ok {
			continue
		}
		if ip, _, _ := unstructured.NestedString(pod.Object, "status", "podIP"); ip != "" {
			entry := &netlink.IPSetEntry{IP: net.ParseIP(ip).To4()}
			if err := ns.Do(func() error { return netlink.IpsetAdd(baselineSet, entry) }); err != nil {
				return fmt.Errorf("add %s to ipset %s: %w", ip, baselineSet, err)
			}
		}
	}
	return nil
}

// waitForMember polls an ipset every millisecond until it contains ip.
func waitForMember(ctx context.Context, ns *netns.Namespace, set string, ip net.IP) error {
	return await(ctx, fmt.Sprintf("ipset %s contains %s", set, ip), time.Minute, time.Millisecond,
		func() (found bool, err error) {
			err = ns.Do(func() (err error) {
				found, err = netlink.IpsetTest(set, &netlink.IPSetEntry{IP: ip})
				return err
			})
			return found, err
		})
}
