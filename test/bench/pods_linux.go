package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cilium/ebpf"
	"golang.org/x/time/rate"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const (
	mapEntriesPerPod = 40
	// latencySamples is the number of pods that release their IP.
	latencySamples = 100
	// podUpdatesPerSecond is the total rate of unrelated status updates to the remaining pods.
	podUpdatesPerSecond = 20
	largeMapEntries     = 1_000_000
	churnPods           = 2000
	churnWorkers        = 20
	// podSyncDelay is the time allowed for a new agent to list the pods. It only notices the release of an IP that it
	// has seen.
	podSyncDelay = 3 * time.Second
)

var podsBenchmark = benchmark{
	name:        "pods",
	description: fmt.Sprintf("an agent with a BPF map and %d pods: removal latency, memory with a map of %d entries, and updates from the churn of %d pods; requires root", podsPerNode, largeMapEntries, churnPods),
	run:         measurePods,
}

func measurePods(ctx context.Context, r *runner) (err error) {
	dir, unmount, err := r.mountBPFFS()
	if err != nil {
		return err
	}
	defer unmount()
	f, err := r.startPodFixture(ctx, nil)
	if err != nil {
		return err
	}
	defer f.close(&err)
	pinPath := filepath.Join(dir, "map")
	if err := f.measureRemovalLatency(ctx, pinPath); err != nil {
		return fmt.Errorf("measure the removal latency: %w", err)
	}
	if err := f.measureMemory(ctx, pinPath); err != nil {
		return fmt.Errorf("measure memory: %w", err)
	}
	if err := f.measureChurn(ctx, pinPath); err != nil {
		return fmt.Errorf("measure pod churn: %w", err)
	}
	return nil
}

// podMap is a pinned BPF hash map with a fixed number of entries per pod IP; see mapEntriesPerPod.
type podMap struct {
	*ebpf.Map
	pinPath string
}

// newPodMap creates a map with the given number of entries, starting with those of pod 0. The caller must call remove.
func newPodMap(pinPath string, entries int) (*podMap, error) {
	bpfMap, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Hash, KeySize: 14, ValueSize: 56, MaxEntries: uint32(entries)})
	if err != nil {
		return nil, err
	}
	m := &podMap{Map: bpfMap, pinPath: pinPath}
	keys := make([]byte, 0, entries*int(m.KeySize()))
	for i := range entries {
		keys = append(keys, podMapKey(i/mapEntriesPerPod, i%mapEntriesPerPod)...)
	}
	if err := errors.Join(m.Pin(pinPath), putKeys(m.Map, keys)); err != nil {
		m.remove()
		return nil, err
	}
	return m, nil
}

// podMapKey returns the key of entry n of a pod. It starts with the pod's IP.
func podMapKey(pod, n int) []byte {
	return append(podIP(pod), 192, 0, 2, byte(n), 0, 80, byte(n), 7, 6, 0)
}

func (m *podMap) remove() {
	m.Unpin()
	m.Close()
}

// hasEntries reports whether the map has any entry of the pod.
func (m *podMap) hasEntries(pod int) bool {
	value := make([]byte, m.ValueSize())
	for n := range mapEntriesPerPod {
		if m.Lookup(podMapKey(pod, n), value) == nil {
			return true
		}
	}
	return false
}

// kernelConfig returns the fields of the agent's kernel configuration that select the map.
func (m *podMap) kernelConfig() map[string]any {
	return map[string]any{"bpfMaps": []any{map[string]any{
		"name":     "bench",
		"pinPath":  m.pinPath,
		"expect":   map[string]any{"type": "Hash", "keySize": m.KeySize()},
		"scope":    "Node",
		"ipFields": []any{map[string]any{"offset": 0, "size": 4}},
		"writer":   "PerSandbox",
	}}}
}

// measureRemovalLatency releases one IP at a time, and measures the time until its last map entry is removed, minus the
// grace period.
func (f *podFixture) measureRemovalLatency(ctx context.Context, pinPath string) error {
	m, err := newPodMap(pinPath, podsPerNode*mapEntriesPerPod)
	if err != nil {
		return err
	}
	defer m.remove()
	agent, err := f.startAgent(ctx, m.kernelConfig())
	if err != nil {
		return err
	}
	defer agent.kill()
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() { f.updateOtherPods(ctx) })
	if err := sleep(ctx, podSyncDelay); err != nil {
		return err
	}

	var latencies samples
	for i := range latencySamples {
		if i%20 == 0 {
			f.logf("releasing IP %d of %d", i+1, latencySamples)
		}
		if err := f.releaseIP(ctx, i); err != nil {
			return err
		}
		start := time.Now()
		if err := pollUntil(ctx, "the entries of "+podName(i)+" are removed", time.Minute, time.Millisecond, func() (bool, error) {
			return !m.hasEntries(i), nil
		}); err != nil {
			return fmt.Errorf("%w; agent log: %s", err, readTail(agent.logFile))
		}
		latencies = append(latencies, toMillis(time.Since(start)-kernelGracePeriod))
		if err := sleep(ctx, time.Duration(rand.N(200))*time.Millisecond); err != nil {
			return err
		}
	}
	slices.Sort(latencies)
	f.addMetric("pods/latencyP50", "ms", latencies[latencySamples/2])
	f.addMetric("pods/latencyP99", "ms", latencies[latencySamples*99/100])
	f.addMetric("pods/latency", "ms", latencies...)
	return nil
}

// updateOtherPods generates background load until ctx is done. It patches the status of the pods that keep their IP,
// and ignores errors.
func (f *podFixture) updateOtherPods(ctx context.Context) {
	limiter := rate.NewLimiter(podUpdatesPerSecond, 1)
	for n := 0; limiter.Wait(ctx) == nil; n++ {
		_ = f.patchStatus(ctx, latencySamples+n%(podsPerNode-latencySamples), fmt.Sprintf(`"message": "update %d"`, n))
	}
}

// measureMemory compares the peak RSS of an agent that scans a large map with that of one without kernel tables.
func (f *podFixture) measureMemory(ctx context.Context, pinPath string) error {
	peaks, baseline := make(samples, f.runs), make(samples, f.runs)
	for run := range f.runs {
		f.logf("memory: run %d of %d", run+1, f.runs)
		var err error
		if baseline[run], err = f.measurePeakRSS(ctx, nil); err != nil {
			return err
		}
		m, err := newPodMap(pinPath, largeMapEntries)
		if err != nil {
			return err
		}
		peaks[run], err = f.measurePeakRSS(ctx, m.kernelConfig())
		m.remove()
		if err != nil {
			return err
		}
	}
	f.addMetric("pods/memory", "bytes", peaks...).withBaseline("an agent without kernel tables", baseline...)
	return nil
}

// measurePeakRSS starts an agent, triggers a sweep by releasing an IP, and returns the agent's peak RSS in bytes. It
// then assigns the IP again for the next run.
func (f *podFixture) measurePeakRSS(ctx context.Context, kernel map[string]any) (float64, error) {
	agent, err := f.startAgent(ctx, kernel)
	if err != nil {
		return 0, err
	}
	defer agent.kill()
	const pod = podsPerNode - 1
	if err := errors.Join(sleep(ctx, podSyncDelay), f.releaseIP(ctx, pod), sleep(ctx, 5*time.Second)); err != nil {
		return 0, err
	}
	log, err := os.ReadFile(agent.logFile)
	if err != nil {
		return 0, err
	}
	if removed, want := bytes.Contains(log, []byte(`"entry removed"`)), kernel != nil; removed != want {
		return 0, fmt.Errorf("the agent logged a removal: %t, want %t; log: %s", removed, want, readTail(agent.logFile))
	}
	return float64(readPeakRSS(agent.pid())), errors.Join(agent.checkRunning(), f.assignIP(ctx, pod))
}

// measureChurn creates and deletes many pods, and counts how many of their updates the agent passes to the scrubber.
func (f *podFixture) measureChurn(ctx context.Context, pinPath string) error {
	m, err := newPodMap(pinPath, mapEntriesPerPod)
	if err != nil {
		return err
	}
	defer m.remove()
	agent, err := f.startAgent(ctx, m.kernelConfig())
	if err != nil {
		return err
	}
	defer agent.kill()
	f.logf("creating and deleting %d pods", churnPods)
	const firstPod = 1000 // avoids the names and IPs of the existing pods
	if err := parallelize(ctx, churnWorkers, churnPods, func(ctx context.Context, i int) error {
		return f.simulatePodLifecycle(ctx, firstPod+i)
	}); err != nil {
		return err
	}
	if err := sleep(ctx, time.Second); err != nil {
		return err
	}
	counts, err := scrapePodUpdates(ctx)
	if err != nil {
		return err
	}
	if want := 5.0 * churnPods; counts.total < want {
		return fmt.Errorf("the agent counted %v pod updates, want at least %v", counts.total, want)
	}
	f.addMetric("pods/updates", "updates", counts.total)
	f.addMetric("pods/relevantUpdates", "updates", counts.relevant)
	f.addMetric("pods/relevantUpdatesWithoutIP", "% of updates", 100*counts.relevantWithoutIP/counts.total)
	return nil
}

// simulatePodLifecycle creates and deletes a pod, with the status updates that a kubelet would send. One pod in a
// hundred loses its IP while it is running.
func (f *podFixture) simulatePodLifecycle(ctx context.Context, i int) error {
	patchContainer := func(ready metav1.ConditionStatus, state string) error {
		return f.patchStatus(ctx, i, fmt.Sprintf(`
			"conditions": [{"type": "PodReadyToStartContainers", "status": %[1]q}, {"type": "Ready", "status": %[1]q}],
			"containerStatuses": [{"name": "main", "image": "i", "imageID": "", "ready": %[2]t, "restartCount": 0, "state": %[3]s}]`,
			ready, ready == metav1.ConditionTrue, state))
	}
	steps := []func() error{
		func() error { return f.createPod(ctx, i) },
		func() error {
			return patchContainer(metav1.ConditionFalse, `{"waiting": {"reason": "ContainerCreating"}}`)
		},
		func() error { return f.patchStatus(ctx, i, `"startTime": "2026-01-01T00:00:00Z"`) },
		func() error { return f.assignIP(ctx, i) },
		func() error { return patchContainer(metav1.ConditionTrue, `{"running": {}}`) },
		func() error {
			if i%100 != 0 {
				return nil
			}
			return f.releaseIP(ctx, i)
		},
		func() error { return f.pods.Delete(ctx, podName(i), metav1.DeleteOptions{}) },
		func() error { return patchContainer(metav1.ConditionFalse, `{"terminated": {"exitCode": 0}}`) },
		func() error { return f.patchStatus(ctx, i, `"phase": "Succeeded"`) },
		func() error { return f.pods.Delete(ctx, podName(i), *metav1.NewDeleteOptions(0)) },
	}
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// podUpdateCounts holds sums of the agent's unstale_kernel_pod_updates_total metric.
type podUpdateCounts struct {
	total, relevant, relevantWithoutIP float64
}

// scrapePodUpdates reads the counts from the agent's metrics endpoint.
func scrapePodUpdates(ctx context.Context) (counts podUpdateCounts, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+metricsAddress+"/metrics", nil)
	if err != nil {
		return counts, err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return counts, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return counts, err
	}
	for line := range strings.Lines(string(body)) {
		var hasIP, relevant string
		var value float64
		if _, err := fmt.Sscanf(line, `unstale_kernel_pod_updates_total{has_ip=%q,relevant=%q} %f`, &hasIP, &relevant, &value); err != nil {
			continue
		}
		counts.total += value
		if relevant == "true" {
			counts.relevant += value
			if hasIP == "false" {
				counts.relevantWithoutIP += value
			}
		}
	}
	return counts, nil
}
