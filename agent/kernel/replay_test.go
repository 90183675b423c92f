package kernel

import (
	"context"
	"errors"
	"fmt"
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

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/dataplane"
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
	r.transcript = append(r.transcript, fmt.Sprintf("%7.1fs  ", time.Since(r.start).Seconds())+fmt.Sprintf(format, args...))
}

// ListNodePods implements scrub.Cluster.
func (r *replay) ListNodePods(context.Context) ([]podip.Pod, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	pods := []podip.Pod{agentPod}
	for _, w := range r.pods {
		pods = append(pods, w.pod)
	}
	return pods, nil
}

func (r *replay) ListPodsByIP(ctx context.Context, ip netip.Addr) ([]podip.Pod, error) {
	pods, err := r.ListNodePods(ctx)
	return slices.DeleteFunc(pods, func(p podip.Pod) bool { return len(p.IPs) == 0 || p.IPs[0] != ip }), err
}

func (r *replay) ListPoliciesForPod(context.Context, podip.PodRef) ([]string, error) {
	return nil, errors.New("unexpected call to ListPoliciesForPod")
}

func (r *replay) PodCIDRs(context.Context) ([]netip.Prefix, error) { return nil, nil }

// Sandboxes implements scrub.Runtime.
func (r *replay) Sandboxes(context.Context) ([]podip.Sandbox, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return append(slices.Clone(r.sandboxes), podip.Sandbox{Pod: agentPod.PodRef, Ready: true}), nil
}

// agentPod is the agent's own pod, which is always present on the node.
var agentPod = podip.Pod{PodRef: podip.PodRef{Namespace: "unstale", Name: "agent", UID: "agent"},
	Phase: podip.PodRunning, HostNetwork: true}

func (t *replayTable) Read(_ context.Context, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, ip := range slices.SortedFunc(maps.Keys(t.entries), netip.Addr.Compare) {
		if filter == nil || filter.Has(ip) {
			visit(dataplane.Entry{Table: t.name, IP: ip, Text: ip.String(), Key: ip.AsSlice(),
				Value: []byte(t.entries[ip])})
		}
	}
	return nil
}

func (t *replayTable) Remove(_ context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	t.mu.Lock()
	defer t.mu.Unlock()
	outcomes := make([]dataplane.Outcome, len(entries))
	for i, e := range entries {
		switch owner, ok := t.entries[e.IP]; {
		case !ok:
			outcomes[i].Result = dataplane.NotFound
		case owner != string(e.Value):
			outcomes[i].Result = dataplane.Conflict
		default:
			outcomes[i].Result = dataplane.Removed
			delete(t.entries, e.IP)
			if slices.ContainsFunc(t.sandboxes, func(s podip.Sandbox) bool {
				return s.Ready && slices.Contains(s.IPs, e.IP)
			}) {
				t.unsafeRemovals++
				t.logf("%s: %s REMOVED WHILE IN USE BY A SANDBOX", t.name, e.Text)
			}
		}
	}
	return outcomes
}

func (t *replayTable) Restore(_ context.Context, entries []dataplane.Entry) error {
	t.Errorf("unexpected restore of %v", entries)
	return nil
}

// recordDecisions appends changed decisions to the transcript.
func (r *replay) recordDecisions(reports []scrub.TargetReport, _ time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, report := range reports {
		for _, f := range report.Findings {
			text := fmt.Sprint(f.Verdict, " ", f.Reason)
			if f.Removed {
				text += ", removed"
			}
			if r.tables[i].lastDecision[f.IP] != text {
				r.tables[i].lastDecision[f.IP] = text
				r.logf("%s: %s %s", report.Target, f.Text, text)
			}
		}
	}
}

// applyEvent replays one recorded event.
func (r *replay) applyEvent(event node.Event) {
	r.mu.Lock()
	switch {
	case event.Action != "":
		r.logf("-- %s", event.Action)
	case event.Sandboxes != nil:
		r.setSandboxesLocked(*event.Sandboxes)
	case event.Pod != nil:
		object, err := (&podClient{}).trimPod(event.Pod)
		if err != nil {
			r.Fatal(err)
		}
		newPod := object.(*watchedPod)
		oldPod := r.pods[newPod.Name]
		text := fmt.Sprint(event.Type, " ", newPod.Name, " ", newPod.pod.Phase, " ", newPod.pod.IPs)
		for i, ok := range []bool{newPod.pod.HostNetwork, newPod.pod.Terminating, newPod.pod.SandboxLost, newPod.pod.Stopped} {
			if ok {
				text += []string{" hostNetwork", " terminating", " sandbox lost", " stopped"}[i]
			}
		}
		r.logf("%s", text)
		if event.Type == "DELETED" {
			delete(r.pods, newPod.Name)
			r.mu.Unlock()
			r.handler.onDelete(newPod)
			return
		}
		r.pods[newPod.Name] = newPod
		r.mu.Unlock()
		r.handler.onUpdate(oldPod, newPod)
		return
	}
	r.mu.Unlock()
}

// setSandboxesLocked replaces the sandboxes and adds entries for newly assigned IPs. The caller must hold r.mu.
func (r *replay) setSandboxesLocked(sandboxes []node.Sandbox) {
	oldOwners := map[netip.Addr]string{}
	for _, s := range r.sandboxes {
		for _, ip := range s.IPs {
			oldOwners[ip] = s.Pod.UID
		}
	}
	r.sandboxes = nil
	var texts []string
	for _, s := range sandboxes {
		sandbox := podip.Sandbox{Pod: podip.PodRef{Namespace: s.Namespace, Name: s.Name, UID: s.UID},
			Ready: s.Ready}
		for _, text := range s.IPs {
			ip := netip.MustParseAddr(text)
			sandbox.IPs = append(sandbox.IPs, ip)
			if oldOwners[ip] != s.UID {
				for _, t := range r.tables {
					t.entries[ip] = s.UID
				}
			}
		}
		r.sandboxes = append(r.sandboxes, sandbox)
		text := fmt.Sprint(s.Name, " ", sandbox.IPs)
		if !s.Ready {
			text += " not ready"
		}
		texts = append(texts, text)
	}
	slices.Sort(texts)
	r.logf("sandboxes: %s", strings.Join(texts, ", "))
}

// runReplay replays a recording and advances the clock by five minutes. It returns the transcript, the number of
// entries removed while their IP was in use, and the number of stale entries that remain.
func runReplay(t *testing.T, recording []node.Event, useRuntime bool) (transcript string, unsafeRemovals, leaked int) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		r := &replay{T: t, pods: map[string]*watchedPod{}, start: time.Now()}
		var targets []scrub.Target
		for _, target := range []scrub.Target{{Name: "table"}, {Name: "scrub", ScrubOnSandboxLoss: true}} {
			target.Writer.Behavior = scrub.PerSandbox
			table := &replayTable{replay: r, name: target.Name, entries: map[netip.Addr]string{},
				lastDecision: map[netip.Addr]string{}}
			target.Table = table
			target.Scope = scrub.ScopeNode
			target.Enforce = true
			r.tables, targets = append(r.tables, table), append(targets, target)
		}
		var err error
		r.scrubber, err = scrub.New(scrub.Options{
			Cluster: r, Host: func() (dataplane.HostState, error) { return dataplane.HostState{}, nil },
			Journal: scrub.JournalDir(dir), BootID: "boot",
			OnReports: r.recordDecisions, Log: zap.NewNop(), Now: time.Now,
		})
		if err != nil {
			t.Fatal(err)
		}
		r.handler = (&Cleaner{Options: Options{Metrics: NewMetrics(prometheus.NewRegistry()),
			Config: &config.Kernel{}}}).newPodHandler(r.scrubber)
		ctx, stop := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { r.scrubber.Run(ctx) })
		r.scrubber.MarkSynced()
		var runtime scrub.Runtime
		if useRuntime {
			runtime = r
		}
		r.scrubber.Configure(targets, 10*time.Second, 64, runtime)
		for _, event := range recording {
			time.Sleep(time.Until(r.start.Add(event.At)))
			synctest.Wait()
			r.applyEvent(event)
			synctest.Wait()
		}
		time.Sleep(5 * time.Minute)
		synctest.Wait()
		stop()
		wg.Wait()
		for _, table := range r.tables {
			for _, ip := range slices.SortedFunc(maps.Keys(table.entries), netip.Addr.Compare) {
				r.logf("%s: %s remains", table.name, ip)
				if !slices.ContainsFunc(r.sandboxes, func(s podip.Sandbox) bool {
					return slices.Contains(s.IPs, ip)
				}) {
					leaked++
				}
			}
		}
		transcript = strings.Join(r.transcript, "\n") + "\n"
		unsafeRemovals = r.unsafeRemovals
	})
	return transcript, unsafeRemovals, leaked
}

// TestKubeletRecordings replays sandbox crashes, network failures and pod deletions captured by test/tools/record. An entry
// must be kept while a sandbox holds its IP and removed afterward. Use -update to rewrite the transcripts in
// testdata/kubelet.
func TestKubeletRecordings(t *testing.T) {
	files, err := filepath.Glob("testdata/kubelet/*.jsonl")
	if err != nil || len(files) < 14 {
		t.Fatalf("found %d recordings (error: %v), want at least 14", len(files), err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".jsonl"), func(t *testing.T) {
			f, err := os.Open(file)
			if err != nil {
				t.Fatal(err)
			}
			defer f.Close()
			recording, err := node.ReadRecording(f)
			if err != nil {
				t.Fatal(err)
			}
			var transcripts string
			for _, useRuntime := range []bool{false, true} {
				transcript, unsafeRemovals, leaked := runReplay(t, recording, useRuntime)
				// If the kubelet is down for longer than the pod's grace period plus 30s, only the runtime can report
				// that a force-deleted pod is still running.
				wantUnsafe := !useRuntime && strings.Contains(file, "force-deletion-kubelet-down")
				if (unsafeRemovals > 0) != wantUnsafe || leaked > 0 {
					t.Errorf("useRuntime=%v: got %d unsafe removals (expected: %v) and %d leaked entries (want 0):\n%s",
						useRuntime, unsafeRemovals, wantUnsafe, leaked, transcript)
				}
				transcripts += fmt.Sprintf("# container runtime enabled: %v\n%s\n", useRuntime, transcript)
			}
			framework.AssertGolden(t, strings.TrimSuffix(file, ".jsonl")+".txt", transcripts)
		})
	}
}
