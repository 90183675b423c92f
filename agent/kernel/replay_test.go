package kernel

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/journal"
	"github.com/unstale/unstale/dataplane/npm"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/node"
)

// replay feeds recorded kubelet and container runtime state to a scrubber. It implements scrub.Cluster and
// scrub.Runtime, and simulates a writer that adds an entry for each sandbox IP and never removes it.
type replay struct {
	*testing.T
	scrubber *scrub.Scrubber
	handler  podHandler
	start    time.Time
	tables   []*replayTable

	mu             sync.Mutex
	pods           map[string]*watchedPod // API server state by pod name; guarded by mu
	sandboxes      []podip.Sandbox        // guarded by mu
	namespaceSet   string                 // Azure NPM's set for the namespace of the recorded pods; guarded by mu
	transcript     []string               // guarded by mu
	unsafeRemovals int                    // removals of an IP held by a ready sandbox; guarded by mu
}

// replayTable is a fake kernel table with one entry per IP.
type replayTable struct {
	*replay
	name         string
	entries      map[netip.Addr]string // owner's pod UID; guarded by mu
	lastDecision map[netip.Addr]string // guarded by mu
}

// logf appends a timestamped line to the transcript. The caller must hold r.mu while the scrubber is running.
func (r *replay) logf(format string, args ...any) {
	timestamp := fmt.Sprintf("%7.1fs  ", time.Since(r.start).Seconds())
	r.transcript = append(r.transcript, timestamp+fmt.Sprintf(format, args...))
}

// ListNodePods implements scrub.Cluster. It returns the agent's own pod and the recorded pods that currently exist.
func (r *replay) ListNodePods(context.Context) ([]podip.Pod, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	pods := []podip.Pod{agentPod}
	for _, w := range r.pods {
		pods = append(pods, w.pod)
	}
	return pods, nil
}

func (r *replay) EndpointPods(context.Context, netip.Addr) ([]podip.PodRef, error) {
	return nil, errors.New("unexpected call to EndpointPods")
}

func (r *replay) PodCIDRs(ctx context.Context) ([]netip.Prefix, error) {
	return (&podClient{nodeLocalIPs: true}).PodCIDRs(ctx)
}

// Sandboxes implements scrub.Runtime. It returns the recorded sandboxes, and one for the agent's own pod.
func (r *replay) Sandboxes(context.Context) ([]podip.Sandbox, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return append(slices.Clone(r.sandboxes), podip.Sandbox{Pod: agentPod.PodRef, Ready: true}), nil
}

// agentPod is the agent's own pod, which is always present on the node.
var agentPod = podip.Pod{
	PodRef:      podip.PodRef{Namespace: "unstale", Name: "agent", UID: "agent"},
	Phase:       podip.PodRunning,
	HostNetwork: true,
}

// Read implements dataplane.Table. It visits entries in IP order, and uses the UID of the owning pod as their value.
func (t *replayTable) Read(_ context.Context, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, ip := range slices.SortedFunc(maps.Keys(t.entries), netip.Addr.Compare) {
		if filter.Has(ip) {
			ownerUID := t.entries[ip]
			visit(dataplane.Entry{Table: t.namespaceSet, IP: ip, Text: ip.String(), Key: ip.AsSlice(), Value: []byte(ownerUID)})
		}
	}
	return nil
}

// Remove implements dataplane.Table. It deletes an entry only if the entry's owner has not changed since Read. A
// deletion counts as unsafe if a ready sandbox has the entry's IP.
func (t *replayTable) Remove(_ context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	t.mu.Lock()
	defer t.mu.Unlock()
	outcomes := make([]dataplane.Outcome, len(entries))
	for i, e := range entries {
		ownerUID, exists := t.entries[e.IP]
		switch {
		case !exists:
			outcomes[i].Result = dataplane.NotFound
		case ownerUID != string(e.Value):
			outcomes[i].Result = dataplane.Conflict
		default:
			outcomes[i].Result = dataplane.Removed
			delete(t.entries, e.IP)
			inUse := slices.ContainsFunc(t.sandboxes, func(s podip.Sandbox) bool {
				return s.Ready && slices.Contains(s.IPs, e.IP)
			})
			if inUse {
				t.unsafeRemovals++
				t.logf("%s: %s REMOVED WHILE IN USE BY A SANDBOX", t.name, e.Text)
			}
		}
	}
	return outcomes
}

// Lookup implements npm.SetStore.
func (t *replayTable) Lookup(_ context.Context, entries []dataplane.Entry) ([]dataplane.Presence, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	presences := slices.Repeat([]dataplane.Presence{dataplane.Absent}, len(entries))
	for i, e := range entries {
		if _, exists := t.entries[e.IP]; exists {
			presences[i] = dataplane.Present
		}
	}
	return presences, nil
}

func (t *replayTable) Restore(_ context.Context, entries []dataplane.Entry) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.name != "npm" {
		t.Errorf("unexpected restore of %v", entries)
	}
	for _, e := range entries {
		if _, exists := t.entries[e.IP]; !exists {
			t.entries[e.IP] = string(e.Value)
		}
	}
	return nil
}

// recordDecisions is the scrubber's OnReports callback. It appends a line to the transcript whenever a table's decision
// for an IP changes.
func (r *replay) recordDecisions(reports []scrub.TargetReport, _ time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, report := range reports {
		table := r.tables[i] // reports are in the order of the targets
		for _, f := range report.Findings {
			decision := fmt.Sprint(f.Verdict, " ", f.Reason)
			if f.Removed {
				decision += ", removed"
			}
			if table.lastDecision[f.IP] != decision {
				table.lastDecision[f.IP] = decision
				r.logf("%s: %s %s", report.Target, f.Text, decision)
			}
		}
	}
}

// applyEvent replays one recorded event: an action of the recorder, a new list of sandboxes, or a pod watch event.
func (r *replay) applyEvent(event node.Event) {
	switch {
	case event.Action != "":
		r.mu.Lock()
		defer r.mu.Unlock()
		r.logf("-- %s", event.Action)
	case event.Sandboxes != nil:
		r.setSandboxes(*event.Sandboxes)
	case event.Pod != nil:
		r.applyPodEvent(event)
	}
}

// applyPodEvent updates the fake API server's pods, and then notifies the pod handler as the informer would.
func (r *replay) applyPodEvent(event node.Event) {
	trimmed, err := new(podClient).trimPod(event.Pod)
	if err != nil {
		r.Fatal(err)
	}
	newPod := trimmed.(*watchedPod)
	deleted := event.Type == "DELETED"

	r.mu.Lock()
	r.logf("%s %s", event.Type, describePod(newPod.pod))
	hash := fnv.New32a()
	hash.Write([]byte("ns-" + newPod.Namespace))
	r.namespaceSet = fmt.Sprint("azure-npm-", hash.Sum32())
	oldPod := r.pods[newPod.Name]
	if deleted {
		delete(r.pods, newPod.Name)
	} else {
		r.pods[newPod.Name] = newPod
	}
	r.mu.Unlock()

	if deleted {
		r.handler.onDelete(newPod)
	} else {
		r.handler.onUpdate(oldPod, newPod)
	}
}

// describePod formats a pod for the transcript, such as "web Running [10.0.0.1] terminating".
func describePod(pod podip.Pod) string {
	text := fmt.Sprintf("%s %s %v", pod.Name, pod.Phase, pod.IPs)
	if pod.HostNetwork {
		text += " hostNetwork"
	}
	if pod.Terminating {
		text += " terminating"
	}
	if pod.SandboxLost {
		text += " sandbox lost"
	}
	if pod.Stopped {
		text += " stopped"
	}
	return text
}

// setSandboxes replaces the sandboxes of the fake runtime. Like a network plugin, it adds an entry to every table for
// each IP that has a new owner.
func (r *replay) setSandboxes(recorded []node.Sandbox) {
	r.mu.Lock()
	defer r.mu.Unlock()

	oldOwnerUIDs := map[netip.Addr]string{}
	for _, sandbox := range r.sandboxes {
		for _, ip := range sandbox.IPs {
			oldOwnerUIDs[ip] = sandbox.Pod.UID
		}
	}

	r.sandboxes = nil
	for _, s := range recorded {
		sandbox := podip.Sandbox{Pod: podip.PodRef{Namespace: s.Namespace, Name: s.Name, UID: s.UID}, Ready: s.Ready}
		for _, text := range s.IPs {
			ip := netip.MustParseAddr(text)
			sandbox.IPs = append(sandbox.IPs, ip)
			if oldOwnerUIDs[ip] == s.UID {
				continue
			}
			for _, table := range r.tables {
				table.entries[ip] = s.UID
			}
		}
		r.sandboxes = append(r.sandboxes, sandbox)
	}
	r.logf("sandboxes: %s", describeSandboxes(r.sandboxes))
}

// describeSandboxes formats sandboxes for the transcript, sorted by pod name.
func describeSandboxes(sandboxes []podip.Sandbox) string {
	var texts []string
	for _, sandbox := range sandboxes {
		text := fmt.Sprintf("%s %v", sandbox.Pod.Name, sandbox.IPs)
		if !sandbox.Ready {
			text += " not ready"
		}
		texts = append(texts, text)
	}
	slices.Sort(texts)
	return strings.Join(texts, ", ")
}

// newReplay returns a replay without pods, and with two empty tables. Its scrubber keeps a journal in journalDir, and is not running yet.
func newReplay(t *testing.T, journalDir string, useRuntime bool) *replay {
	r := &replay{T: t, pods: map[string]*watchedPod{}, start: time.Now()}
	for _, name := range []string{"table", "npm"} { // the names identify the tables in the transcript
		table := &replayTable{replay: r, name: name, entries: map[netip.Addr]string{}, lastDecision: map[netip.Addr]string{}}
		r.tables = append(r.tables, table)
	}
	var runtime scrub.Runtime
	if useRuntime {
		runtime = r
	}
	scrubber, err := scrub.New(scrub.Options{
		Targets: []scrub.Target{
			{Name: "table", Table: r.tables[0], Scope: scrub.ScopeNode, Enforce: true},
			{Name: "npm", Table: r.tables[1], Strategy: npm.SetStrategy{}, Scope: scrub.ScopeNode, Enforce: true},
		},
		GracePeriod: 10 * time.Second,
		Runtime:     runtime,
		Restorer:    npm.NewRestorer(npm.Options{Sets: r.tables[1]}),
		Cluster:     r,
		Host:        func() (dataplane.HostState, error) { return dataplane.HostState{}, nil },
		Journal:     journal.Dir(journalDir),
		BootID:      "boot",
		OnReports:   r.recordDecisions,
		Log:         zap.NewNop(),
		Now:         time.Now,
	})
	if err != nil {
		t.Fatal(err)
	}
	r.scrubber = scrubber
	r.handler = newPodHandler(scrubber)
	return r
}

// replayResult is the outcome of replaying a recording.
type replayResult struct {
	transcript     string
	unsafeRemovals int // entries that were removed while a ready sandbox had their IP
	leaked         int // entries that remain although no sandbox has their IP
}

// finish appends the remaining entries to the transcript and returns the result. The scrubber must have stopped.
func (r *replay) finish() replayResult {
	leaked := 0
	for _, table := range r.tables {
		for _, ip := range slices.SortedFunc(maps.Keys(table.entries), netip.Addr.Compare) {
			r.logf("%s: %s remains", table.name, ip)
			inUse := slices.ContainsFunc(r.sandboxes, func(s podip.Sandbox) bool { return slices.Contains(s.IPs, ip) })
			if !inUse {
				leaked++
			}
		}
	}
	return replayResult{transcript: strings.Join(r.transcript, "\n") + "\n", unsafeRemovals: r.unsafeRemovals, leaked: leaked}
}

// runReplay replays a recording against a scrubber, on a fake clock. The scrubber has two tables, one with
// tombstones and one without. It can query the container runtime only if useRuntime is true.
func runReplay(t *testing.T, recording []node.Event, useRuntime bool) replayResult {
	const settleTime = 5 * time.Minute // for the scrubber to finish after the last event
	journalDir := t.TempDir()
	var result replayResult
	synctest.Test(t, func(t *testing.T) {
		r := newReplay(t, journalDir, useRuntime)

		ctx, stop := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { r.scrubber.Run(ctx) })
		r.scrubber.MarkSynced()

		// Apply each event at its recorded time. Waiting for the scrubber to go idle makes the transcript deterministic.
		for _, event := range recording {
			synctest.Sleep(time.Until(r.start.Add(event.At)))
			r.applyEvent(event)
			synctest.Wait()
		}
		synctest.Sleep(settleTime)

		stop()
		wg.Wait()
		result = r.finish()
	})
	return result
}

func readRecording(t *testing.T, path string) []node.Event {
	t.Helper()
	file, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	recording, err := node.ReadRecording(file)
	if err != nil {
		t.Fatal(err)
	}
	return recording
}

// TestKubeletRecordings replays sandbox crashes, network failures and pod deletions that test/tools/record captured.
// Each recording runs with and without access to the container runtime. The scrubber must keep an entry while a sandbox
// holds the entry's IP, and must remove the entry afterward. Use -update to rewrite the transcripts in
// testdata/kubelet.
//
// The recordings list a stopped sandbox for as long as containerd reported its IPs. That can be longer than cri.Client would
// return it, as in sandbox-crash-without-network.
func TestKubeletRecordings(t *testing.T) {
	const minRecordings = 14 // guards against a glob that silently misses files
	files, err := filepath.Glob("testdata/kubelet/*.jsonl")
	if err != nil || len(files) < minRecordings {
		t.Fatalf("found %d recordings (error: %v), want at least %d", len(files), err, minRecordings)
	}

	for _, file := range files {
		name := strings.TrimSuffix(filepath.Base(file), ".jsonl")
		t.Run(name, func(t *testing.T) {
			recording := readRecording(t, file)
			var transcripts string
			for _, useRuntime := range []bool{false, true} {
				result := runReplay(t, recording, useRuntime)

				// One recording shows a known limitation. Without the runtime, the scrubber assumes that a force-deleted
				// pod has stopped 30s after its grace period, but a pod keeps running while the kubelet is down.
				wantUnsafe := !useRuntime && name == "force-deletion-kubelet-down"
				gotUnsafe := result.unsafeRemovals > 0
				if gotUnsafe != wantUnsafe || result.leaked > 0 {
					t.Errorf("useRuntime=%v: got %d unsafe removals (expected: %v) and %d leaked entries (want 0):\n%s",
						useRuntime, result.unsafeRemovals, wantUnsafe, result.leaked, result.transcript)
				}
				transcripts += fmt.Sprintf("# container runtime enabled: %v\n%s\n", useRuntime, result.transcript)
			}
			framework.AssertGolden(t, filepath.Join("testdata", "kubelet", name+".txt"), transcripts)
		})
	}
}
