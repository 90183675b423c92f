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
func withRuntime(t *testing.T, targets string, fn func(s *fixture, r *fakeRuntime)) {
	t.Helper()
	withFixture(t, targets, func(s *fixture) {
		s.runtime = &fakeRuntime{}
		s.runtime.setSandboxes()
		s.updatePods("Z host run 192.168.0.1") // lets the Scrubber verify the runtime
		s.configure()
		s.wait(time.Second)
		fn(s, s.runtime)
	})
}

// TestRuntimeConfirmsSandboxRemoval verifies that a force-deleted pod is scrubbed as soon as its sandbox is removed.
func TestRuntimeConfirmsSandboxRemoval(t *testing.T) {
	withRuntime(t, "", func(s *fixture, r *fakeRuntime) {
		s.updatePods("A run 10.0.0.1")
		r.setSandboxes("A 10.0.0.1")
		s.tables["t"].put("10.0.0.1")
		s.deletePods("A")
		s.wait(10 * time.Second)
		s.expectFinding("t", "10.0.0.1", "Wait SandboxRunning")
		r.setSandboxes("B 10.0.0.2") // A's sandbox is removed 10s after the pod
		s.wait(2 * time.Second)
		s.expectFinding("t", "10.0.0.1", "Remove PodNotFound, removed")
		s.expectEntries("t", "")
	})
}

// TestRuntimeLateEntry verifies that a release remains pending while the deleted pod's containers may still run.
func TestRuntimeLateEntry(t *testing.T) {
	withRuntime(t, "", func(s *fixture, r *fakeRuntime) {
		s.updatePods("A run 10.0.0.1")
		r.setSandboxes("A 10.0.0.1")
		s.deletePods("A")
		s.wait(15 * time.Second)
		s.tables["t"].put("10.0.0.1")
		r.setSandboxes()
		s.wait(45 * time.Second)
		s.expectEntries("t", "")
		s.expectReleases("A 10.0.0.1")
		s.wait(10 * time.Second)
		s.expectReleases("")
	})
}

// TestRuntimeSandboxHoldsIP verifies that entries are kept, and rechecked with backoff, while a sandbox holds the IP.
func TestRuntimeSandboxHoldsIP(t *testing.T) {
	withRuntime(t, "", func(s *fixture, r *fakeRuntime) {
		s.updatePods("A run 10.0.0.1")
		r.setSandboxes("A 10.0.0.1")
		s.tables["t"].put("10.0.0.1")
		s.deletePods("A")
		s.wait(9 * time.Second)
		s.drainSweepTimes()
		s.wait(time.Minute)
		if got := s.drainSweepTimes(); got != "11s 13s 17s 25s 41s" {
			t.Errorf("unexpected sweep times: %s", got)
		}
		s.expectFinding("t", "10.0.0.1", "Wait SandboxRunning")
		s.wait(5 * time.Minute)
		f := s.expectFinding("t", "10.0.0.1", "Keep SandboxExists")
		if want := "a sandbox of pod ns/a holds the IP"; f.Message != want {
			t.Errorf("got %q, want %q", f.Message, want)
		}
		s.expectEntries("t", "10.0.0.1")
		r.setSandboxes("A stopped 10.0.0.1")
		s.wait(5 * time.Minute)
		f = s.expectFinding("t", "10.0.0.1", "Keep SandboxExists")
		if want := "a sandbox of pod ns/a (stopped, network not torn down) holds the IP"; f.Message != want {
			t.Errorf("got %q, want %q", f.Message, want)
		}
		r.setSandboxes()
		s.wait(5 * time.Minute)
		s.expectEntries("t", "")
	})
}

// TestRuntimeClaims verifies that a sandbox's claim on an IP overrides the API server's view.
func TestRuntimeClaims(t *testing.T) {
	for name, test := range map[string]struct{ then, sandbox string }{
		"status has no IP":                {"A run", "A 10.0.0.1"},
		"sandbox reported lost":           {"A run 10.0.0.1 sandboxlost", "A 10.0.0.1"},
		"sandbox outlives finished pod":   {"A succeeded 10.0.0.1", "A 10.0.0.1"},
		"IP reused":                       {"A run", "B 10.0.0.1"},
		"IP reused as secondary":          {"A run", "B fd00::9 10.0.0.1"},
		"static pod with a different UID": {"", "0123 10.0.0.1"},
	} {
		t.Run(name, func(t *testing.T) {
			withRuntime(t, "t scrub", func(s *fixture, r *fakeRuntime) {
				s.updatePods("A run 10.0.0.1")
				s.tables["t"].put("10.0.0.1")
				r.setSandboxes(test.sandbox)
				if test.then == "" {
					s.deletePods("A")
				} else {
					s.updatePods(test.then)
				}
				s.wait(time.Hour)
				s.expectFinding("t", "10.0.0.1", "Keep SandboxExists")
				r.setSandboxes("C 10.0.0.3")
				s.wait(time.Hour)
				s.expectEntries("t", "")
			})
		})
	}
}

// TestRuntimeUnavailable verifies that a runtime error prevents removals and API requests, and that an idle Scrubber
// does not query the runtime.
func TestRuntimeUnavailable(t *testing.T) {
	withRuntime(t, "", func(s *fixture, r *fakeRuntime) {
		s.updatePods("A run 10.0.0.1", "B run 10.0.0.2")
		s.tables["t"].put("10.0.0.1", "10.0.0.2")
		r.setError(errors.New("runtime unavailable"))
		s.drainRequests()
		s.updatePods("A run")
		s.wait(time.Hour)
		f := s.expectFinding("t", "10.0.0.1", "Keep Unconfirmed")
		if f.Message != "cannot confirm that the IP is unused: runtime unavailable" {
			t.Errorf("unexpected message: %q", f.Message)
		}
		if got := s.drainRequests(); got != "" {
			t.Errorf("unexpected API requests: %s", got)
		}
		r.setError(nil)
		s.wait(10 * time.Minute)
		s.expectEntries("t", "10.0.0.2")
		requests := r.calls
		s.wait(time.Hour)
		if r.calls != requests {
			t.Error("runtime was queried with no pending releases")
		}
	})
}

// TestRuntimeWrongEndpoint verifies that a runtime with none of the node's pods, such as a separate Docker daemon, is
// not trusted.
func TestRuntimeWrongEndpoint(t *testing.T) {
	withRuntime(t, "", func(s *fixture, r *fakeRuntime) {
		s.updatePods("A run 10.0.0.1", "B run 10.0.0.2")
		s.tables["t"].put("10.0.0.1", "10.0.0.2")
		r.mu.Lock()
		r.sandboxes = nil
		r.mu.Unlock()
		s.deletePods("A")
		s.wait(10 * time.Second)
		f := s.expectFinding("t", "10.0.0.1", "Keep Unconfirmed")
		if want := "cannot confirm that the IP is unused: the container runtime has none of the 2 pods that run on this node; set kernel.runtimeEndpoint to the kubelet's endpoint"; f.Message != want {
			t.Errorf("got %q, want %q", f.Message, want)
		}
		s.deletePods("B", "Z") // without running pods, the runtime cannot be verified
		s.wait(40 * time.Second)
		s.expectEntries("t", "10.0.0.1 10.0.0.2")
		s.wait(2 * time.Minute)
		s.expectEntries("t", "")
	})
}

// TestRuntimeRecheck verifies that an entry is restored if a sandbox holds its IP right after the removal.
func TestRuntimeRecheck(t *testing.T) {
	withRuntime(t, "", func(s *fixture, r *fakeRuntime) {
		s.updatePods("A run 10.0.0.1")
		s.tables["t"].put("10.0.0.1")
		s.tables["t"].afterRemove = func(context.Context) error { r.setSandboxes("B 10.0.0.1"); return nil }
		s.updatePods("A run")
		s.wait(10 * time.Second)
		s.expectFinding("t", "10.0.0.1", "Keep SandboxExists")
		s.expectEntries("t", "10.0.0.1")
	})
}

// TestRuntimeDisabled verifies that the termination grace period applies while no runtime is configured.
func TestRuntimeDisabled(t *testing.T) {
	withRuntime(t, "", func(s *fixture, r *fakeRuntime) {
		s.updatePods("A run 10.0.0.1")
		s.tables["t"].put("10.0.0.1")
		s.deletePods("A")
		s.wait(5 * time.Second)
		s.runtime = nil
		s.configure()
		s.wait(24 * time.Second)
		s.expectFinding("t", "10.0.0.1", "Wait TerminationPending")
		s.runtime = r
		s.configure()
		s.wait(time.Second)
		s.expectEntries("t", "")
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
		for _, f := range reports[0].Findings {
			reasons = append(reasons, f.Reason)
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
