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
	name: "pods",
	description: fmt.Sprintf("an agent with a BPF map and %d pods: removal latency, memory with a map of %d entries, and updates from the churn of %d pods; requires root",
		podsPerNode, largeMapEntries, churnPods),
	run: measurePods,
}

// measurePods measures an agent that removes a pod's BPF map entries after the pod loses its IP. It records the agent's
// latency, the agent's memory with a large map, and the number of relevant pod updates. Each step uses a new agent and
// a new map.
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
	// The key size is that of podMapKey. The values are all zero.
	bpfMap, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Hash, KeySize: 14, ValueSize: 56, MaxEntries: uint32(entries)})
	if err != nil {
		return nil, err
	}
	m := &podMap{Map: bpfMap, pinPath: pinPath}

	keys := make([]byte, 0, entries*int(m.KeySize()))
	for i := range entries {
		pod, n := i/mapEntriesPerPod, i%mapEntriesPerPod
		keys = append(keys, podMapKey(pod, n)...)
	}
	if err := pinAndFillMap(m.Map, pinPath, keys); err != nil {
		m.remove()
		return nil, err
	}
	return m, nil
}

// podMapKey returns the key of entry n of a pod, in the format of a connection table: the pod's IP, a peer IP, two
// ports, the protocol and flags. The agent examines only the pod's IP; the rest makes the keys distinct.
func podMapKey(pod, n int) []byte {
	return append(podIP(pod),
		192, 0, 2, byte(n), // peer IP
		0, 80, byte(n), 7, // ports
		6, 0, // TCP, no flags
	)
}

// remove unpins and closes the map, which deletes it.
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
		"scope":    "Node",                                        // the map holds only the IPs of local pods
		"ipFields": []any{map[string]any{"offset": 0, "size": 4}}, // each key starts with the pod's IPv4 address
		"writer":   "PerSandbox",                                  // required for removals: each new pod gets new entries
	}}}
}

// measureRemovalLatency takes the IP away from one pod at a time, while the other pods keep receiving status updates.
// It records the time until the agent has removed the pod's last map entry, minus the grace period.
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
	wg.Go(func() { f.updateOtherPods(ctx) })
	defer func() {
		cancel()
		wg.Wait()
	}()
	if err := sleep(ctx, podSyncDelay); err != nil {
		return err
	}

	const (
		podsPerLogLine = 20
		maxPauseMillis = 200 // bounds the random pause between two samples
	)
	var latencies samples
	for pod := range latencySamples {
		if pod%podsPerLogLine == 0 {
			f.logf("releasing IP %d of %d", pod+1, latencySamples)
		}
		elapsed, err := f.timeEntryRemoval(ctx, m, agent, pod)
		if err != nil {
			return err
		}
		latencies = append(latencies, toMillis(elapsed-kernelGracePeriod))

		pause := time.Duration(rand.N(maxPauseMillis)) * time.Millisecond
		if err := sleep(ctx, pause); err != nil {
			return err
		}
	}

	slices.Sort(latencies)
	f.addMetric("pods/latencyP50", "ms", latencies[latencySamples/2])
	f.addMetric("pods/latencyP99", "ms", latencies[latencySamples*99/100])
	f.addMetric("pods/latency", "ms", latencies...)
	return nil
}

// timeEntryRemoval removes the IP from a pod's status, and returns the time until the map has no entries of that pod.
func (f *podFixture) timeEntryRemoval(ctx context.Context, m *podMap, agent *daemon, pod int) (time.Duration, error) {
	if err := f.releaseIP(ctx, pod); err != nil {
		return 0, err
	}
	start := time.Now()
	err := pollUntil(ctx, "the entries of "+podName(pod)+" are removed", time.Minute, time.Millisecond, func() (bool, error) {
		return !m.hasEntries(pod), nil
	})
	if err != nil {
		return 0, fmt.Errorf("%w; agent log: %s", err, readTail(agent.logFile))
	}
	return time.Since(start), nil
}

// updateOtherPods generates background load until ctx is done. It patches the status of the pods that keep their IP,
// and ignores errors.
func (f *podFixture) updateOtherPods(ctx context.Context) {
	// The first latencySamples pods lose their IP, so cycle through the remaining ones.
	const otherPods = podsPerNode - latencySamples
	limiter := rate.NewLimiter(podUpdatesPerSecond, 1)
	for n := 0; ; n++ {
		if err := limiter.Wait(ctx); err != nil {
			return
		}
		pod := latencySamples + n%otherPods
		_ = f.patchStatus(ctx, pod, fmt.Sprintf(`"message": "update %d"`, n))
	}
}

// measureMemory compares the peak RSS of two agents. One agent scans a large map, and the other has no kernel tables.
func (f *podFixture) measureMemory(ctx context.Context, pinPath string) error {
	peaks, baseline := make(samples, f.runs), make(samples, f.runs)
	for run := range f.runs {
		f.logf("memory: run %d of %d", run+1, f.runs)
		var err error
		baseline[run], err = f.measurePeakRSS(ctx, nil)
		if err != nil {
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

// measurePeakRSS starts an agent, makes it scan its kernel tables, and returns the agent's peak RSS in bytes. To
// trigger the scan, measurePeakRSS takes the IP away from a pod. It gives the IP back for the next run.
//
// kernel holds the fields of the agent's kernel configuration. An agent with tables must log a removal, which proves
// that the scan took place. If kernel is nil, the agent has no tables and must log no removal.
func (f *podFixture) measurePeakRSS(ctx context.Context, kernel map[string]any) (float64, error) {
	const (
		pod       = podsPerNode - 1 // still has its IP after measureRemovalLatency
		sweepTime = 5 * time.Second // allows for the grace period and the scan
	)
	agent, err := f.startAgent(ctx, kernel)
	if err != nil {
		return 0, err
	}
	defer agent.kill()

	syncErr := sleep(ctx, podSyncDelay)
	releaseErr := f.releaseIP(ctx, pod)
	sweepErr := sleep(ctx, sweepTime)
	if err := errors.Join(syncErr, releaseErr, sweepErr); err != nil {
		return 0, err
	}

	log, err := os.ReadFile(agent.logFile)
	if err != nil {
		return 0, err
	}
	removed := bytes.Contains(log, []byte(`"entry removed"`))
	wantRemoved := kernel != nil
	if removed != wantRemoved {
		return 0, fmt.Errorf("the agent logged a removal: %t, want %t; log: %s", removed, wantRemoved, readTail(agent.logFile))
	}

	peak := readPeakRSS(agent.pid())
	exitErr := agent.checkRunning()
	assignErr := f.assignIP(ctx, pod)
	return float64(peak), errors.Join(exitErr, assignErr)
}

// measureChurn creates and deletes many pods. It records how many pod updates the agent received, and how many updates
// were relevant. An update is relevant if the agent passes it on to the code that cleans up kernel tables.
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
	err = parallelize(ctx, churnWorkers, churnPods, func(ctx context.Context, i int) error {
		return f.simulatePodLifecycle(ctx, firstPod+i)
	})
	if err != nil {
		return err
	}
	if err := sleep(ctx, time.Second); err != nil { // lets the agent receive the last updates
		return err
	}

	counts, err := scrapePodUpdates(ctx)
	if err != nil {
		return err
	}
	// Each pod is written at least nine times, so fewer than five updates per pod mean that the measurement is broken.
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
func (f *podFixture) simulatePodLifecycle(ctx context.Context, pod int) error {
	if err := f.simulatePodStartup(ctx, pod); err != nil {
		return err
	}
	if pod%100 == 0 {
		if err := f.releaseIP(ctx, pod); err != nil {
			return err
		}
	}
	return f.simulatePodShutdown(ctx, pod)
}

// simulatePodStartup creates a pod, and updates its status step by step until it has an IP and is ready.
func (f *podFixture) simulatePodStartup(ctx context.Context, pod int) error {
	if err := f.createPod(ctx, pod); err != nil {
		return err
	}
	if err := f.patchContainerState(ctx, pod, metav1.ConditionFalse, `{"waiting": {"reason": "ContainerCreating"}}`); err != nil {
		return err
	}
	if err := f.patchStatus(ctx, pod, `"startTime": "2026-01-01T00:00:00Z"`); err != nil {
		return err
	}
	if err := f.assignIP(ctx, pod); err != nil {
		return err
	}
	return f.patchContainerState(ctx, pod, metav1.ConditionTrue, `{"running": {}}`)
}

// simulatePodShutdown deletes a pod gracefully. Like a kubelet, it then reports that the pod has terminated, and removes
// it with a second deletion that has no grace period.
func (f *podFixture) simulatePodShutdown(ctx context.Context, pod int) error {
	if err := f.pods.Delete(ctx, podName(pod), metav1.DeleteOptions{}); err != nil {
		return err
	}
	if err := f.patchContainerState(ctx, pod, metav1.ConditionFalse, `{"terminated": {"exitCode": 0}}`); err != nil {
		return err
	}
	if err := f.patchStatus(ctx, pod, `"phase": "Succeeded"`); err != nil {
		return err
	}
	return f.pods.Delete(ctx, podName(pod), *metav1.NewDeleteOptions(0))
}

// patchContainerState sets the readiness of a pod and of its container, and the container's state, given as JSON.
func (f *podFixture) patchContainerState(ctx context.Context, pod int, ready metav1.ConditionStatus, state string) error {
	const template = `
			"conditions": [{"type": "PodReadyToStartContainers", "status": %[1]q}, {"type": "Ready", "status": %[1]q}],
			"containerStatuses": [{"name": "main", "image": "i", "imageID": "", "ready": %[2]t, "restartCount": 0, "state": %[3]s}]`
	containerReady := ready == metav1.ConditionTrue
	return f.patchStatus(ctx, pod, fmt.Sprintf(template, ready, containerReady, state))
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
	return parsePodUpdates(string(body)), nil
}

// parsePodUpdates sums the series of unstale_kernel_pod_updates_total in metrics, which is in the Prometheus text format.
func parsePodUpdates(metrics string) podUpdateCounts {
	const seriesFormat = `unstale_kernel_pod_updates_total{has_ip=%q,relevant=%q} %f`
	var counts podUpdateCounts
	for line := range strings.Lines(metrics) {
		var hasIP, relevant string
		var value float64
		if _, err := fmt.Sscanf(line, seriesFormat, &hasIP, &relevant, &value); err != nil {
			continue // a comment or another metric
		}
		counts.total += value
		if relevant == "true" {
			counts.relevant += value
			if hasIP == "false" {
				counts.relevantWithoutIP += value
			}
		}
	}
	return counts
}
