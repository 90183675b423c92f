package main

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sync/errgroup"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	// restoreGoalMillis applies to the 99th percentile.
	restoreGoalMillis = 200
	// restoreInterval spreads the samples over many sweeps.
	restoreInterval = 50 * time.Millisecond
	// remoteMembers is the number of other nodes' pods in each set.
	remoteMembers = 10000
)

var restoreLabels = map[string]string{"app": "web", "tier": "front", "team": "a", "version": "1", "env": "prod"}

// restoreSets returns the names of the ipsets that Azure NPM would put the pods in: one for the namespace, one for each
// label key, and one for each label with its value. NPM names a set after the FNV-1a hash of such a description.
func restoreSets() []string {
	sets := []string{"ns-" + namespace}
	for key, value := range restoreLabels {
		sets = append(sets, "podlabel-"+key, "podlabel-"+key+":"+value)
	}
	for i, description := range sets {
		hash := fnv.New32a()
		hash.Write([]byte(description))
		sets[i] = fmt.Sprint("azure-npm-", hash.Sum32())
	}
	return sets
}

// baselineSets returns as many sets as restoreSets. They are written by the baseline, and ignored by the agent.
func baselineSets() (sets []string) {
	for i := range restoreSets() {
		sets = append(sets, fmt.Sprint("baseline-", i))
	}
	return sets
}

var restoreBenchmark = benchmark{
	name: "restore",
	description: fmt.Sprintf("latency from a pod status patch to the last restored ipset member, for %d pods; baseline: a watch that only adds the members; requires root",
		podsPerNode),
	run: measureRestore,
}

// measureRestore runs an agent in a new network namespace, waits until it has removed the pods' IPs from the ipsets, and
// then measures how quickly it restores them.
func measureRestore(ctx context.Context, r *runner) (err error) {
	ns, err := framework.NewNetNS()
	if err != nil {
		return fmt.Errorf("%w; this benchmark requires root", err)
	}
	defer ns.Close()
	f, err := r.startPodFixture(ctx, restoreLabels)
	if err != nil {
		return err
	}
	defer f.close(&err)

	// Make the API server reachable from the namespace, and create the ipsets in it.
	forwardErr := ns.Forward(f.server.Config().Host)
	setsErr := ns.Do(func() error { return createRestoreSets(ctx) })
	if err := errors.Join(forwardErr, setsErr); err != nil {
		return err
	}

	// The agent inherits the network namespace of the thread that starts it.
	var agent *daemon
	err = ns.Do(func() (err error) {
		// The pods' IPs are outside the Node's pod CIDR, so the agent removes them only if they are declared
		// node-local.
		agent, err = f.startAgent(ctx, map[string]any{"nodeLocalIPs": true}, "azure-npm")
		return err
	})
	if err != nil {
		return err
	}
	defer agent.kill()

	if err := f.scrubAllPods(ctx, ns, agent); err != nil {
		return fmt.Errorf("%w; agent log: %s", err, readTail(agent.logFile))
	}
	return f.sampleRestores(ctx, ns)
}

// createRestoreSets creates the agent's and the baseline's ipsets, and fills them with the IPs of other nodes' pods. It
// adds the IPs of the local pods only to the agent's sets.
func createRestoreSets(ctx context.Context) error {
	var commands strings.Builder
	for _, set := range slices.Concat(restoreSets(), baselineSets()) {
		fmt.Fprintf(&commands, "create %s hash:net\n", set)
		for i := range remoteMembers {
			fmt.Fprintf(&commands, "add %s 172.16.%d.%d\n", set, i/256, i%256)
		}
	}
	for _, set := range restoreSets() {
		for i := range podsPerNode {
			fmt.Fprintf(&commands, "add %s %s\n", set, podIP(i))
		}
	}
	return runIPSetScript(ctx, commands.String())
}

// scrubAllPods takes the IPs away from all pods, and waits until the agent has removed them from restoreSets.
func (f *podFixture) scrubAllPods(ctx context.Context, ns *framework.NetNS, agent *daemon) error {
	// The agent only notices the loss of an IP that it has seen. Its journal file shows that it has listed the pods.
	err := pollUntil(ctx, "the agent has listed the pods", time.Minute, restoreInterval, func() (bool, error) {
		_, err := os.Stat(filepath.Join(f.stateDir, "journal"))
		return err == nil, agent.checkRunning()
	})
	if err != nil {
		return err
	}

	f.logf("releasing %d IPs", podsPerNode)
	for i := range podsPerNode {
		if err := f.releaseIP(ctx, i); err != nil {
			return err
		}
	}
	return ns.Do(func() error {
		return pollUntil(ctx, "the pods have left the ipsets", 3*time.Minute, time.Second, allPodIPsRemoved)
	})
}

// allPodIPsRemoved reports whether none of restoreSets contains the IP of a local pod. It must be called in the network
// namespace of the sets.
func allPodIPsRemoved() (bool, error) {
	for _, set := range restoreSets() {
		for i := range podsPerNode {
			found, err := netlink.IpsetTest(set, &netlink.IPSetEntry{IP: podIP(i)})
			if err != nil || found {
				return false, err
			}
		}
	}
	return true, nil
}

// sampleRestores reassigns each pod's IP in turn, and records the time until the agent and the baseline have added it
// back to all of their ipsets. Both latencies include the same status patch. Each IP is then released again, so that
// the agent is busy removing earlier IPs while it restores later ones.
func (f *podFixture) sampleRestores(ctx context.Context, ns *framework.NetNS) (err error) {
	client, err := dynamic.NewForConfig(f.server.Config()) // Unlike f.pods, it has no request timeout.
	if err != nil {
		return err
	}
	watchOptions := metav1.ListOptions{FieldSelector: "spec.nodeName=" + f.node, ResourceVersion: "0"}
	watcher, err := client.Resource(apiserver.Pods).Watch(ctx, watchOptions)
	if err != nil {
		return fmt.Errorf("watch pods: %w", err)
	}

	// Run the baseline in the background until this function returns.
	baselineErr := make(chan error, 1)
	go func() { baselineErr <- addWatchedIPs(watcher, ns) }()
	defer func() {
		watcher.Stop()
		err = errors.Join(err, <-baselineErr)
	}()

	f.logf("restoring %d members", podsPerNode)
	times, baseline := make(samples, podsPerNode), make(samples, podsPerNode)
	for i := range podsPerNode {
		var restoreErr error
		times[i], baseline[i], restoreErr = f.timeRestore(ctx, ns, i)
		releaseErr := f.releaseIP(ctx, i)
		sleepErr := sleep(ctx, restoreInterval)
		if err := errors.Join(restoreErr, releaseErr, sleepErr); err != nil {
			return err
		}
	}

	const baselineName = "a watch that only adds the members"
	f.addMetric("restore/latency", "ms", times...).withBaseline(baselineName, baseline...)
	f.addMetric("restore/latencyP99", "ms", times.quantile(0.99)).
		withBaseline(baselineName, baseline.quantile(0.99)).
		wantAtMost(restoreGoalMillis)
	return nil
}

// timeRestore gives a pod its IP back. It returns the milliseconds until all of the agent's sets contain the IP, and
// the milliseconds until all of the baseline's sets do. Both times count from the start of the request.
func (f *podFixture) timeRestore(ctx context.Context, ns *framework.NetNS, pod int) (millis, baselineMillis float64, err error) {
	start := time.Now()
	timeUntilInSets := func(sets []string) (float64, error) {
		for _, set := range sets {
			if err := waitForMember(ctx, ns, set, podIP(pod)); err != nil {
				return 0, err
			}
		}
		return toMillis(time.Since(start)), nil
	}

	var group errgroup.Group
	group.Go(func() error { return f.assignIP(ctx, pod) })
	setsOfAgent, setsOfBaseline := restoreSets(), baselineSets()
	group.Go(func() (err error) {
		millis, err = timeUntilInSets(setsOfAgent)
		return err
	})
	group.Go(func() (err error) {
		baselineMillis, err = timeUntilInSets(setsOfBaseline)
		return err
	})
	err = group.Wait()
	return millis, baselineMillis, err
}

// addWatchedIPs is the baseline. For each pod event with an IP, it adds that IP to baselineSets, until the watch stops.
func addWatchedIPs(watcher watch.Interface, ns *framework.NetNS) error {
	for event := range watcher.ResultChan() {
		pod, ok := event.Object.(*unstructured.Unstructured)
		if !ok {
			continue // an error event
		}
		ip, _, _ := unstructured.NestedString(pod.Object, "status", "podIP")
		if ip == "" {
			continue
		}

		entry := &netlink.IPSetEntry{IP: net.ParseIP(ip).To4()}
		err := ns.Do(func() error {
			var errs []error
			for _, set := range baselineSets() {
				if err := netlink.IpsetAdd(set, entry); err != nil {
					errs = append(errs, err)
				}
			}
			return errors.Join(errs...)
		})
		if err != nil {
			return fmt.Errorf("add %s to the baseline sets: %w", ip, err)
		}
	}
	return nil
}

// waitForMember polls an ipset in the network namespace every millisecond until it contains ip.
func waitForMember(ctx context.Context, ns *framework.NetNS, set string, ip net.IP) error {
	condition := fmt.Sprintf("ipset %s contains %s", set, ip)
	return pollUntil(ctx, condition, time.Minute, time.Millisecond, func() (bool, error) {
		var found bool
		err := ns.Do(func() (err error) {
			found, err = netlink.IpsetTest(set, &netlink.IPSetEntry{IP: ip})
			return err
		})
		return found, err
	})
}
