package scrub

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
)

// withRuntime runs test with a Scrubber that enforces table "t" and queries a container runtime.
func withRuntime(t *testing.T, test func(*fixture, *fakeRuntime)) {
	t.Helper()
	withFixture(t, func(f *fixture) { test(f, f.enableRuntime()) })
}

// enableRuntime configures and returns a container runtime. It also creates pod Z, whose sandbox is always in the runtime. The
// Scrubber trusts only a runtime that has one of the node's pods.
func (f *fixture) enableRuntime() *fakeRuntime {
	f.runtime = &fakeRuntime{}
	f.runtime.setSandboxes()
	f.updatePods("Z host run 192.168.0.1")
	f.reload()
	f.wait(time.Second)
	return f.runtime
}

// TestRuntimeConfirmsSandboxRemoval verifies that a force-deleted pod is scrubbed as soon as its sandbox is removed.
func TestRuntimeConfirmsSandboxRemoval(t *testing.T) {
	withRuntime(t, func(f *fixture, r *fakeRuntime) {
		f.updatePods("A run 10.0.0.1")
		r.setSandboxes("A 10.0.0.1")
		f.tables["t"].put("10.0.0.1")

		f.deletePods("A")
		f.wait(gracePeriod)
		f.expectFinding("t", "10.0.0.1", "Keep SandboxExists")

		// The new list omits pod A's sandbox. The next retry removes the entry, without waiting for the termination
		// grace period.
		r.setSandboxes("B 10.0.0.2")
		f.wait(retryInterval)
		f.expectFinding("t", "10.0.0.1", "Remove PodNotFound, removed")
		f.expectNoEntries("t")
	})
}

// TestRuntimeLateEntry verifies that the Scrubber removes an entry that appears after the first sweep. The Scrubber
// must track the IP of a force-deleted pod for as long as the pod's containers may run.
func TestRuntimeLateEntry(t *testing.T) {
	withRuntime(t, func(f *fixture, r *fakeRuntime) {
		f.updatePods("A run 10.0.0.1")
		r.setSandboxes("A 10.0.0.1")

		// The first sweep finds no entry.
		f.deletePods("A")
		f.wait(15 * time.Second)

		// An entry appears later. It is removed a minute after the deletion: the pod's termination grace period of 30s plus
		// 30s.
		f.tables["t"].put("10.0.0.1")
		// Without arguments, setSandboxes removes pod A's sandbox.
		r.setSandboxes()
		f.wait(45 * time.Second)
		f.expectNoEntries("t")
		f.expectReleases("A 10.0.0.1")

		// One more sweep checks that the entry was not added again.
		f.wait(gracePeriod)
		f.expectNoReleases()
	})
}

// TestRuntimeSandboxHoldsIP verifies that entries are kept, and rechecked with backoff, while a sandbox holds the IP.
func TestRuntimeSandboxHoldsIP(t *testing.T) {
	withRuntime(t, func(f *fixture, r *fakeRuntime) {
		f.updatePods("A run 10.0.0.1")
		r.setSandboxes("A 10.0.0.1")
		f.tables["t"].put("10.0.0.1")
		f.deletePods("A")

		// At first the agent waits for the sandbox, and doubles the interval between its checks, starting at 2s. Pod A
		// was deleted 1s into the test, so the first check is at 11s.
		f.wait(gracePeriod - time.Second)
		f.drainSweepTimes()
		f.wait(time.Minute)
		f.expectSweepTimes("11s", "13s", "17s", "25s", "41s")
		f.expectFinding("t", "10.0.0.1", "Keep SandboxExists")

		// The sandbox outlives the termination grace period.
		f.wait(5 * time.Minute)
		finding := f.expectFinding("t", "10.0.0.1", "Keep SandboxExists")
		if want := "a sandbox of pod ns/a holds the IP"; finding.Message != want {
			t.Errorf("got %q, want %q", finding.Message, want)
		}
		f.expectEntries("t", "10.0.0.1")

		// A stopped sandbox protects the entry for as long as the Runtime returns it.
		r.setSandboxes("A stopped 10.0.0.1")
		f.wait(5 * time.Minute)
		finding = f.expectFinding("t", "10.0.0.1", "Keep SandboxExists")
		want := "a sandbox of pod ns/a (stopped, but a container may still run in it) holds the IP"
		if finding.Message != want {
			t.Errorf("got %q, want %q", finding.Message, want)
		}

		// Without arguments, setSandboxes removes pod A's sandbox.
		r.setSandboxes()
		f.wait(5 * time.Minute)
		f.expectNoEntries("t")
	})
}

// TestRuntimeClaims verifies that the Scrubber keeps an entry while a sandbox has the entry's IP, even though the API
// server shows that pod A has released the IP.
func TestRuntimeClaims(t *testing.T) {
	for name, test := range map[string]struct {
		podUpdate string // new state of pod A ("A run" has no IP); empty to delete it
		sandbox   string // the UID of its pod, followed by its IPs
	}{
		"status has no IP":              {podUpdate: "A run", sandbox: "A 10.0.0.1"},
		"sandbox reported lost":         {podUpdate: "A run 10.0.0.1 sandboxlost", sandbox: "A 10.0.0.1"},
		"sandbox outlives finished pod": {podUpdate: "A succeeded 10.0.0.1", sandbox: "A 10.0.0.1"},
		"IP reused":                     {podUpdate: "A run", sandbox: "B 10.0.0.1"},
		"IP reused as secondary":        {podUpdate: "A run", sandbox: "B fd00::9 10.0.0.1"},
		// A static pod's sandbox and its mirror pod in the API server have different UIDs. This case has no podUpdate,
		// so pod A is deleted.
		"static pod with a different UID": {sandbox: "0123 10.0.0.1"},
	} {
		t.Run(name, func(t *testing.T) {
			withTargets(t, []targetSpec{{name: "t"}}, func(f *fixture) {
				r := f.enableRuntime()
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

				// The entry is removed once no sandbox has the IP.
				r.setSandboxes("C 10.0.0.3")
				f.wait(time.Hour)
				f.expectNoEntries("t")
			})
		})
	}
}

// TestRuntimeUnavailable verifies that a runtime error prevents removals and API requests, and that an idle Scrubber
// queries the runtime only every five minutes.
func TestRuntimeUnavailable(t *testing.T) {
	withRuntime(t, func(f *fixture, r *fakeRuntime) {
		f.updatePods("A run 10.0.0.1", "B run 10.0.0.2")
		f.tables["t"].put("10.0.0.1", "10.0.0.2")

		r.setError(errors.New("runtime unavailable"))
		f.drainRequests()
		f.releaseIPsOf("A")
		f.wait(time.Hour)
		finding := f.expectFinding("t", "10.0.0.1", "Keep Unconfirmed")
		want := "cannot confirm that the IP is unused: runtime unavailable"
		if finding.Message != want {
			t.Errorf("got message %q, want %q", finding.Message, want)
		}
		f.expectNoRequests()

		// The runtime recovers.
		r.setError(nil)
		f.wait(10 * time.Minute)
		f.expectEntries("t", "10.0.0.2")
		callsBefore := r.calls
		f.wait(time.Hour)
		if calls := r.calls - callsBefore; calls > 12 {
			t.Errorf("got %d runtime queries in an idle hour, want at most 12", calls)
		}
	})
}

// TestRuntimeWrongEndpoint verifies that a runtime with none of the node's pods, such as a separate Docker daemon, is
// not trusted.
func TestRuntimeWrongEndpoint(t *testing.T) {
	withRuntime(t, func(f *fixture, r *fakeRuntime) {
		f.updatePods("A run 10.0.0.1", "B run 10.0.0.2")
		f.tables["t"].put("10.0.0.1", "10.0.0.2")

		// Pod B is running, as is pod Z, which withRuntime created. But the runtime has no sandboxes.
		r.mu.Lock()
		r.sandboxes = nil
		r.mu.Unlock()
		f.deletePods("A")
		f.wait(gracePeriod)
		finding := f.expectFinding("t", "10.0.0.1", "Keep Unconfirmed")
		want := "cannot confirm that the IP is unused: the container runtime has none of the 2 pods that run on this node; set kernel.runtimeEndpoint to the kubelet's endpoint"
		if finding.Message != want {
			t.Errorf("got %q, want %q", finding.Message, want)
		}

		// Without running pods, the runtime can be neither verified nor ruled out. The Scrubber then waits for the pods'
		// termination grace periods before it removes the entries.
		f.deletePods("B", "Z")
		f.wait(40 * time.Second) // pod A was deleted 50s ago, and its containers may run for 60s
		f.expectEntries("t", "10.0.0.1", "10.0.0.2")
		f.wait(2 * time.Minute)
		f.expectNoEntries("t")
	})
}

// TestRuntimeRecheck verifies that an entry is restored if a sandbox holds its IP right after the removal.
func TestRuntimeRecheck(t *testing.T) {
	withRuntime(t, func(f *fixture, r *fakeRuntime) {
		f.updatePods("A run 10.0.0.1")
		f.tables["t"].put("10.0.0.1")
		f.tables["t"].afterRemove = func() { r.setSandboxes("B 10.0.0.1") }
		f.releaseIPsOf("A")
		f.wait(gracePeriod)
		f.expectFinding("t", "10.0.0.1", "Keep SandboxExists")
		f.expectEntries("t", "10.0.0.1")
	})
}

// TestRuntimeDisabled verifies that the termination grace period applies while no runtime is configured.
func TestRuntimeDisabled(t *testing.T) {
	withRuntime(t, func(f *fixture, r *fakeRuntime) {
		// The test never gives pod A a sandbox.
		f.updatePods("A run 10.0.0.1")
		f.tables["t"].put("10.0.0.1")
		f.deletePods("A")
		f.wait(5 * time.Second)

		// Without a runtime, the Scrubber must assume that A's containers are still running.
		f.runtime = nil
		f.reload()
		f.wait(24 * time.Second) // past the grace period, but within the 60s for which the containers may run
		f.expectEntries("t", "10.0.0.1")

		// With the runtime back, it finds that A has no sandbox.
		f.runtime = r
		f.reload()
		f.wait(gracePeriod)
		f.expectNoEntries("t")
	})
}

// TestPlanQueriesRuntime verifies that Plan keeps the entry of an IP that a sandbox has, and all entries if the runtime fails.
func TestPlanQueriesRuntime(t *testing.T) {
	table := newMemTable(t, "t")
	table.put("10.0.0.1", "10.0.0.2")
	targets := []Target{{Name: "t", Table: table, Scope: ScopeNode}}

	// Pod A had both IPs, and no longer exists.
	journal := podip.Checkpoint{Pods: []podip.PodRecord{{
		PodRef: podip.PodRef{Namespace: "ns", Name: "a", UID: "A"},
		IPs:    testutil.HeldIPs(testutil.IP("10.0.0.1"), testutil.IP("10.0.0.2")),
	}}}

	// Plan trusts the runtime only if a running pod has a sandbox there. The fake runtime always has pod Z's sandbox.
	r := &fakeRuntime{}
	snapshot := &Snapshot{Node: []podip.Pod{parsePodSpec("Z host run")}, Runtime: r}

	expectReasons := func(want ...verdict.Reason) {
		t.Helper()
		reports := Plan(t.Context(), targets, journal, snapshot, emptyHost, time.Second, testutil.Epoch)
		var got []verdict.Reason
		for _, finding := range reports[0].Findings {
			got = append(got, finding.Reason)
		}
		if !slices.Equal(got, want) {
			t.Errorf("got reasons %v, want %v", got, want)
		}
	}

	r.setSandboxes("B 10.0.0.1") // pod B's sandbox has the first IP
	expectReasons(verdict.SandboxExists, verdict.PodNotFound)

	r.setError(errors.New("runtime unavailable"))
	expectReasons(verdict.Unconfirmed, verdict.Unconfirmed)
}
