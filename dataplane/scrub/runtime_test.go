package scrub

import (
	"context"
	"errors"
	"net/netip"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/verdict"
)

// withRuntime runs fn with a Scrubber that queries a container runtime.
func withRuntime(t *testing.T, targets string, fn func(f *fixture, r *fakeRuntime)) {
	t.Helper()
	withFixture(t, targets, func(f *fixture) {
		f.runtime = &fakeRuntime{}
		f.runtime.setSandboxes()
		f.updatePods("Z host run 192.168.0.1") // lets the Scrubber verify the runtime
		f.configure()
		f.wait(time.Second)
		fn(f, f.runtime)
	})
}

// TestRuntimeConfirmsSandboxRemoval verifies that a force-deleted pod is scrubbed as soon as its sandbox is removed.
func TestRuntimeConfirmsSandboxRemoval(t *testing.T) {
	withRuntime(t, "", func(f *fixture, r *fakeRuntime) {
		f.updatePods("A run 10.0.0.1")
		r.setSandboxes("A 10.0.0.1")
		f.tables["t"].put("10.0.0.1")
		f.deletePods("A")
		f.wait(10 * time.Second)
		f.expectFinding("t", "10.0.0.1", "Wait SandboxRunning")
		r.setSandboxes("B 10.0.0.2") // A's sandbox is removed 10s after the pod
		f.wait(2 * time.Second)
		f.expectFinding("t", "10.0.0.1", "Remove PodNotFound, removed")
		f.expectEntries("t", "")
	})
}

// TestRuntimeLateEntry verifies that a release remains pending while the deleted pod's containers may still run.
func TestRuntimeLateEntry(t *testing.T) {
	withRuntime(t, "", func(f *fixture, r *fakeRuntime) {
		f.updatePods("A run 10.0.0.1")
		r.setSandboxes("A 10.0.0.1")
		f.deletePods("A")
		f.wait(15 * time.Second)
		f.tables["t"].put("10.0.0.1")
		r.setSandboxes()
		f.wait(45 * time.Second)
		f.expectEntries("t", "")
		f.expectReleases("A 10.0.0.1")
		f.wait(10 * time.Second)
		f.expectReleases("")
	})
}

// TestRuntimeSandboxHoldsIP verifies that entries are kept, and rechecked with backoff, while a sandbox holds the IP.
func TestRuntimeSandboxHoldsIP(t *testing.T) {
	withRuntime(t, "", func(f *fixture, r *fakeRuntime) {
		f.updatePods("A run 10.0.0.1")
		r.setSandboxes("A 10.0.0.1")
		f.tables["t"].put("10.0.0.1")
		f.deletePods("A")

		// At first the agent waits for the sandbox, and doubles the interval between its checks.
		f.wait(9 * time.Second)
		f.drainSweepTimes()
		f.wait(time.Minute)
		if got, want := f.drainSweepTimes(), "11s 13s 17s 25s 41s"; got != want {
			t.Errorf("got sweeps at %q, want %q", got, want)
		}
		f.expectFinding("t", "10.0.0.1", "Wait SandboxRunning")

		// The sandbox outlives the termination grace period.
		f.wait(5 * time.Minute)
		finding := f.expectFinding("t", "10.0.0.1", "Keep SandboxExists")
		if want := "a sandbox of pod ns/a holds the IP"; finding.Message != want {
			t.Errorf("got %q, want %q", finding.Message, want)
		}
		f.expectEntries("t", "10.0.0.1")

		// A stopped sandbox protects the entry until its network is torn down.
		r.setSandboxes("A stopped 10.0.0.1")
		f.wait(5 * time.Minute)
		finding = f.expectFinding("t", "10.0.0.1", "Keep SandboxExists")
		if want := "a sandbox of pod ns/a (stopped, network not torn down) holds the IP"; finding.Message != want {
			t.Errorf("got %q, want %q", finding.Message, want)
		}

		// The sandbox is removed.
		r.setSandboxes()
		f.wait(5 * time.Minute)
		f.expectEntries("t", "")
	})
}

// TestRuntimeClaims verifies that a sandbox's claim on an IP overrides the API server's view.
func TestRuntimeClaims(t *testing.T) {
	for name, test := range map[string]struct{ podUpdate, sandbox string }{
		"status has no IP":                {"A run", "A 10.0.0.1"},
		"sandbox reported lost":           {"A run 10.0.0.1 sandboxlost", "A 10.0.0.1"},
		"sandbox outlives finished pod":   {"A succeeded 10.0.0.1", "A 10.0.0.1"},
		"IP reused":                       {"A run", "B 10.0.0.1"},
		"IP reused as secondary":          {"A run", "B fd00::9 10.0.0.1"},
		"static pod with a different UID": {"", "0123 10.0.0.1"},
	} {
		t.Run(name, func(t *testing.T) {
			withRuntime(t, "t scrub", func(f *fixture, r *fakeRuntime) {
				f.updatePods("A run 10.0.0.1")
				f.tables["t"].put("10.0.0.1")
				r.setSandboxes(test.sandbox)
				if test.podUpdate == "" {
					f.deletePods("A")
				} else {
					f.updatePods(test.podUpdate)
				}
				f.wait(time.Hour)
				f.expectFinding("t", "10.0.0.1", "Keep SandboxExists")
				r.setSandboxes("C 10.0.0.3")
				f.wait(time.Hour)
				f.expectEntries("t", "")
			})
		})
	}
}

// TestRuntimeUnavailable verifies that a runtime error prevents removals and API requests, and that an idle Scrubber
// does not query the runtime.
func TestRuntimeUnavailable(t *testing.T) {
	withRuntime(t, "", func(f *fixture, r *fakeRuntime) {
		f.updatePods("A run 10.0.0.1", "B run 10.0.0.2")
		f.tables["t"].put("10.0.0.1", "10.0.0.2")
		r.setError(errors.New("runtime unavailable"))
		f.drainRequests()
		f.updatePods("A run")
		f.wait(time.Hour)
		finding := f.expectFinding("t", "10.0.0.1", "Keep Unconfirmed")
		if want := "cannot confirm that the IP is unused: runtime unavailable"; finding.Message != want {
			t.Errorf("got message %q, want %q", finding.Message, want)
		}
		if got := f.drainRequests(); got != "" {
			t.Errorf("got API requests %q, want none", got)
		}

		// The runtime recovers, and is no longer queried once the entry is removed.
		r.setError(nil)
		f.wait(10 * time.Minute)
		f.expectEntries("t", "10.0.0.2")
		callsBefore := r.calls
		f.wait(time.Hour)
		if r.calls != callsBefore {
			t.Error("runtime was queried with no pending releases")
		}
	})
}

// TestRuntimeWrongEndpoint verifies that a runtime with none of the node's pods, such as a separate Docker daemon, is
// not trusted.
func TestRuntimeWrongEndpoint(t *testing.T) {
	withRuntime(t, "", func(f *fixture, r *fakeRuntime) {
		f.updatePods("A run 10.0.0.1", "B run 10.0.0.2")
		f.tables["t"].put("10.0.0.1", "10.0.0.2")
		r.mu.Lock()
		r.sandboxes = nil
		r.mu.Unlock()
		f.deletePods("A")
		f.wait(10 * time.Second)
		finding := f.expectFinding("t", "10.0.0.1", "Keep Unconfirmed")
		if want := "cannot confirm that the IP is unused: the container runtime has none of the 2 pods that run on this node; set kernel.runtimeEndpoint to the kubelet's endpoint"; finding.Message != want {
			t.Errorf("got %q, want %q", finding.Message, want)
		}
		f.deletePods("B", "Z") // without running pods, the runtime cannot be verified
		f.wait(40 * time.Second)
		f.expectEntries("t", "10.0.0.1 10.0.0.2")
		f.wait(2 * time.Minute)
		f.expectEntries("t", "")
	})
}

// TestRuntimeRecheck verifies that an entry is restored if a sandbox holds its IP right after the removal.
func TestRuntimeRecheck(t *testing.T) {
	withRuntime(t, "", func(f *fixture, r *fakeRuntime) {
		f.updatePods("A run 10.0.0.1")
		f.tables["t"].put("10.0.0.1")
		f.tables["t"].afterRemove = func(context.Context) error { r.setSandboxes("B 10.0.0.1"); return nil }
		f.updatePods("A run")
		f.wait(10 * time.Second)
		f.expectFinding("t", "10.0.0.1", "Keep SandboxExists")
		f.expectEntries("t", "10.0.0.1")
	})
}

// TestRuntimeDisabled verifies that the termination grace period applies while no runtime is configured.
func TestRuntimeDisabled(t *testing.T) {
	withRuntime(t, "", func(f *fixture, r *fakeRuntime) {
		f.updatePods("A run 10.0.0.1")
		f.tables["t"].put("10.0.0.1")
		f.deletePods("A")
		f.wait(5 * time.Second)
		f.runtime = nil
		f.configure()
		f.wait(24 * time.Second)
		f.expectFinding("t", "10.0.0.1", "Wait TerminationPending")
		f.runtime = r
		f.configure()
		f.wait(time.Second)
		f.expectEntries("t", "")
	})
}

// TestPlanQueriesRuntime verifies that Plan honors sandbox claims and runtime errors.
func TestPlanQueriesRuntime(t *testing.T) {
	r := &fakeRuntime{}
	table := newMemTable(t, "t")
	table.put("10.0.0.1", "10.0.0.2")
	journal := podip.Checkpoint{Pods: []podip.PodRecord{{PodRef: podip.PodRef{Namespace: "ns", Name: "a", UID: "A"},
		PrimaryIPs: []netip.Addr{testutil.IP("10.0.0.1"), testutil.IP("10.0.0.2")}}}}
	host := func() (dataplane.HostState, error) { return dataplane.HostState{}, nil }
	plan := func() (reasons []verdict.Reason) {
		reports := Plan(t.Context(), []Target{{Name: "t", Table: table, Writer: Writer{Behavior: PerSandbox},
			Scope: ScopeNode}}, journal,
			&Snapshot{Node: []podip.Pod{testutil.ParsePod("Z", []string{"host", "run"})}, Runtime: r}, host,
			time.Second, testutil.Epoch)
		for _, finding := range reports[0].Findings {
			reasons = append(reasons, finding.Reason)
		}
		return reasons
	}
	r.setSandboxes("B 10.0.0.1")
	if got := plan(); len(got) != 2 || got[0] != verdict.SandboxExists || got[1] != verdict.PodNotFound {
		t.Errorf("got reasons %v, want [SandboxExists PodNotFound]", got)
	}
	r.setError(errors.New("runtime unavailable"))
	if got := plan(); len(got) != 2 || got[0] != verdict.Unconfirmed || got[1] != verdict.Unconfirmed {
		t.Errorf("got reasons %v, want [Unconfirmed Unconfirmed]", got)
	}
}
