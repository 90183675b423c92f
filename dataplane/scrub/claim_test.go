package scrub

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
)

// TestScrubKeepsClaimedEntries verifies that the Scrubber keeps the entry of a released IP if the IP may have another
// owner, or if an error prevents a safe removal. In each case, pod A has released 10.0.0.1, and the setup function adds
// an obstacle. The resolve function clears a temporary obstacle, and the Scrubber must then remove the entry.
func TestScrubKeepsClaimedEntries(t *testing.T) {
	errInjected := errors.New("injected error")
	unavailableRecorder := func() (func() error, error) { return nil, errInjected }
	failedWriteRecorder := func() (func() error, error) {
		checkWritten := func() error { return errInjected }
		return checkWritten, nil
	}

	for _, test := range []struct {
		name        string
		target      targetSpec
		setup       func(*fixture)
		wantFinding string
		wantMessage string         // substring of the finding's message
		resolve     func(*fixture) // nil if the Scrubber keeps the entry for good and stops tracking the IP
	}{
		{
			name:        "IP reused",
			target:      targetSpec{name: "t"},
			setup:       func(f *fixture) { f.setAPIPods("B run 10.0.0.1") },
			wantFinding: "Keep IPInUse",
			wantMessage: "ns/b",
		},
		{
			name:        "IP reused as secondary",
			target:      targetSpec{name: "t"},
			setup:       func(f *fixture) { f.setAPIPods("B run fd00::1 10.0.0.1") },
			wantFinding: "Keep IPInUse",
			wantMessage: "ns/b",
		},
		{
			name:        "IP reused by pending pod",
			target:      targetSpec{name: "t"},
			setup:       func(f *fixture) { f.setAPIPods("B pending 10.0.0.1") },
			wantFinding: "Keep IPInUse",
			wantMessage: "ns/b",
		},
		{
			name:        "IP reused by pod with lost sandbox",
			target:      targetSpec{name: "t", scrubOnSandboxLoss: true},
			setup:       func(f *fixture) { f.setAPIPods("B run sandboxlost 10.0.0.1") },
			wantFinding: "Keep IPInUse",
			wantMessage: "ns/b",
		},
		{
			name:        "pod regained IP",
			target:      targetSpec{name: "t"},
			setup:       func(f *fixture) { f.setAPIPods("A run 10.0.0.1") },
			wantFinding: "Keep IPInUse",
			wantMessage: "ns/a",
		},
		{
			name:        "pod regained IP with lost sandbox",
			target:      targetSpec{name: "t", scrubOnSandboxLoss: true},
			setup:       func(f *fixture) { f.setAPIPods("A run sandboxlost 10.0.0.1") },
			wantFinding: "Keep IPInUse",
			wantMessage: "ns/a",
		},
		{
			name:        "owner only in cache",
			target:      targetSpec{name: "t"},
			setup:       func(f *fixture) { f.setCachedPod("B run 10.0.0.1") },
			wantFinding: "Keep IPInUse",
			wantMessage: "ns/b",
		},
		{
			name:        "annotated by another pod",
			target:      targetSpec{name: "t"},
			setup:       func(f *fixture) { f.setAPIPods("B run annotated=10.0.0.1") },
			wantFinding: "Keep IPInAnnotation",
			wantMessage: "ns/b",
			resolve:     func(f *fixture) { f.setAPIPods("B run") },
		},
		{
			name:        "annotated by the same pod",
			target:      targetSpec{name: "t"},
			setup:       func(f *fixture) { f.setAPIPods("A run annotated=10.0.0.1") },
			wantFinding: "Keep IPInAnnotation",
			wantMessage: "ns/a",
			resolve:     func(f *fixture) { f.setAPIPods("A run") },
		},
		{
			name:        "annotated by a cached pod",
			target:      targetSpec{name: "t"},
			setup:       func(f *fixture) { f.setCachedPod("B pending annotated=10.0.0.1") },
			wantFinding: "Keep IPInAnnotation",
			wantMessage: "ns/b",
			resolve:     func(f *fixture) { f.DeletePod("B") },
		},
		// hostNetwork pods can put the node's IP in a pod set (antrea#3078).
		{
			name:        "host IP",
			target:      targetSpec{name: "t"},
			setup:       func(f *fixture) { f.addHostIP("10.0.0.1", "eth1") },
			wantFinding: "Keep HostIP",
			wantMessage: "eth1",
		},
		{
			name:   "host IP, interface deleted",
			target: targetSpec{name: "t"},
			setup: func(f *fixture) {
				f.addHostIP("10.0.0.1", "eth1")
				f.tables["t"].add(newInterfaceEntry(deletedInterface))
			},
			wantFinding: "Keep HostIP",
			wantMessage: "eth1",
		},
		{
			name:        "interface exists",
			target:      targetSpec{name: "t"},
			setup:       func(f *fixture) { f.tables["t"].add(newInterfaceEntry(existingInterface)) },
			wantFinding: "Keep InterfaceExists",
			wantMessage: fmt.Sprint("interface ", existingInterface),
			resolve: func(f *fixture) {
				f.updateHost(func(host *dataplane.HostState) { delete(host.Interfaces, existingInterface) })
			},
		},
		{
			name:   "interface exists, IP reused",
			target: targetSpec{name: "t"},
			setup: func(f *fixture) {
				f.tables["t"].add(newInterfaceEntry(existingInterface))
				f.setAPIPods("B run 10.0.0.1")
			},
			wantFinding: "Keep IPInUse",
			wantMessage: "ns/b",
		},
		{
			name:   "protected",
			target: targetSpec{name: "t"},
			setup: func(f *fixture) {
				e := newEntry("t", "10.0.0.1")
				e.Protected = "host flag is set"
				f.tables["t"].add(e)
			},
			wantFinding: "Keep Protected",
			wantMessage: "host flag is set",
		},
		{
			name:   "remote peer",
			target: targetSpec{name: "t"},
			setup: func(f *fixture) {
				e := newEntry("t", "10.0.0.1")
				e.Peer = true
				f.tables["t"].add(e)
			},
			wantFinding: "Keep PeerOnly",
			wantMessage: "",
		},
		{
			name:        "remote owner",
			target:      targetSpec{name: "t", clusterScope: true},
			setup:       func(f *fixture) { f.setRemotePod("X run 10.0.0.1") },
			wantFinding: "Keep IPInUseOnOtherNode",
			wantMessage: "ns/x",
		},
		{
			name:        "remote hostNetwork owner",
			target:      targetSpec{name: "t", clusterScope: true},
			setup:       func(f *fixture) { f.setRemotePod("X host run 10.0.0.1") },
			wantFinding: "Keep IPInUseOnOtherNode",
			wantMessage: "ns/x",
		},
		{
			name:        "API error",
			target:      targetSpec{name: "t"},
			setup:       func(f *fixture) { f.setAPIError(errInjected) },
			wantFinding: "Keep Unconfirmed",
			wantMessage: "injected error",
			resolve:     func(f *fixture) { f.setAPIError(nil) },
		},
		{
			name:        "API error, cluster scope",
			target:      targetSpec{name: "t", clusterScope: true},
			setup:       func(f *fixture) { f.setAPIError(errInjected) },
			wantFinding: "Keep Unconfirmed",
			wantMessage: "injected error",
			resolve:     func(f *fixture) { f.setAPIError(nil) },
		},
		{
			name:        "IP lookup error",
			target:      targetSpec{name: "t", clusterScope: true},
			setup:       func(f *fixture) { f.api.errByIP[testutil.IP("10.0.0.1")] = errInjected },
			wantFinding: "Keep Unconfirmed",
			wantMessage: "injected error",
			resolve:     func(f *fixture) { delete(f.api.errByIP, testutil.IP("10.0.0.1")) },
		},
		{
			name:        "host state error",
			target:      targetSpec{name: "t"},
			setup:       func(f *fixture) { f.setHostError(errInjected) },
			wantFinding: "Keep Unconfirmed",
			wantMessage: "injected error",
			resolve:     func(f *fixture) { f.setHostError(nil) },
		},
		{
			name:        "log unavailable",
			target:      targetSpec{name: "t"},
			setup:       func(f *fixture) { f.setRecorder(unavailableRecorder) },
			wantFinding: "Keep Unconfirmed",
			wantMessage: "not removed: failed to log the removal: injected error",
			resolve:     func(f *fixture) { f.setRecorder(workingRecorder) },
		},
		{
			name:        "log write error",
			target:      targetSpec{name: "t"},
			setup:       func(f *fixture) { f.setRecorder(failedWriteRecorder) },
			wantFinding: "Keep Unconfirmed",
			wantMessage: "not removed: failed to log the removal: injected error",
			resolve:     func(f *fixture) { f.setRecorder(workingRecorder) },
		},
		{
			name:        "removal error",
			target:      targetSpec{name: "t"},
			setup:       func(f *fixture) { f.tables["t"].removeErrs["10.0.0.1"] = errInjected },
			wantFinding: "Keep Unconfirmed",
			wantMessage: "not removed: injected error",
			resolve:     func(f *fixture) { delete(f.tables["t"].removeErrs, "10.0.0.1") },
		},
		{
			name:   "concurrent modification",
			target: targetSpec{name: "t"},
			setup: func(f *fixture) {
				f.tables["t"].beforeRemove = func(context.Context) error {
					f.tables["t"].modifyValue("10.0.0.1")
					return nil
				}
			},
			wantFinding: "Wait Modified",
			wantMessage: "",
			resolve:     func(f *fixture) { f.tables["t"].beforeRemove = nil },
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			withTargets(t, []targetSpec{test.target}, func(f *fixture) {
				f.updatePods("A run 10.0.0.1", "Z run 10.0.0.9") // pod Z keeps its IP, so its entry must always remain
				f.tables["t"].put("10.0.0.1", "10.0.0.9")
				f.releaseIPsOf("A")
				test.setup(f)
				f.wait(gracePeriod)
				f.expectEntries("t", "10.0.0.1", "10.0.0.9")
				finding := f.expectFinding("t", "10.0.0.1", test.wantFinding)
				if !strings.Contains(finding.Message, test.wantMessage) {
					t.Errorf("message %q does not contain %q", finding.Message, test.wantMessage)
				}

				// Retries keep the entry too. They back off by 2, 4, 8, 16 and 32s, so at most five fit in a minute.
				f.drainSweepTimes()
				f.wait(time.Minute)
				f.expectEntries("t", "10.0.0.1", "10.0.0.9")
				f.expectAtMostSweeps(5)

				if test.resolve == nil {
					f.expectNoReleases()
					return
				}

				// The Scrubber still tracks the IP, and removes the entry once the obstacle is gone.
				f.expectReleases("A 10.0.0.1")
				test.resolve(f)
				f.wait(recheckInterval)
				f.expectEntries("t", "10.0.0.9")
				f.wait(recheckInterval)
				f.expectNoReleases()
			})
		})
	}
}

// newInterfaceEntry returns an entry for 10.0.0.1 in table "t" that refers to the interface with the given index.
func newInterfaceEntry(index uint32) dataplane.Entry {
	e := newEntry("t", "10.0.0.1")
	e.Interface = index
	return e
}

// TestScrubOldIPOfLiveInterface verifies that an existing interface protects only the entry for its pod's current IP
// (cilium#29571). The entry for an old IP also stays while a pending pod may still get that IP.
func TestScrubOldIPOfLiveInterface(t *testing.T) {
	withFixture(t, func(f *fixture) {
		f.updatePods("A run 10.0.0.1")
		// The entries for 10.0.0.1 and 10.0.0.2 refer to the same interface.
		current := newEntry("t", "10.0.0.2")
		current.Interface = existingInterface
		f.tables["t"].add(newInterfaceEntry(existingInterface), current)

		// The interface now serves pod B, which has another IP. Pod C has no IP yet and may get A's, so the old entry is kept.
		f.deletePods("A")
		f.updatePods("B run 10.0.0.2", "C pending")
		f.wait(time.Minute)
		f.expectFinding("t", "10.0.0.1", "Keep InterfaceExists")

		// Once C has a different IP, only B's entry remains.
		f.updatePods("C run 10.0.0.3")
		f.wait(time.Hour)
		f.expectEntries("t", "10.0.0.2")
	})
}

// TestScrubIgnoresIrrelevantClaims verifies that the Scrubber removes the entry of a released IP despite an apparent
// obstacle. For example, a finished pod may still list the IP. In each case, pod A has released 10.0.0.1.
func TestScrubIgnoresIrrelevantClaims(t *testing.T) {
	for name, test := range map[string]struct {
		target     targetSpec
		setup      func(*fixture)
		wantReason string
	}{
		"finished pod lists IP": {
			target:     targetSpec{name: "t"},
			setup:      func(f *fixture) { f.setAPIPods("B succeeded annotated=10.0.0.1 10.0.0.1") },
			wantReason: "IPReleased",
		},
		// A hostNetwork pod only reports the node's IP, and no host interface has 10.0.0.1.
		"hostNetwork pod lists IP": {
			target:     targetSpec{name: "t"},
			setup:      func(f *fixture) { f.setAPIPods("B host run 10.0.0.1") },
			wantReason: "IPReleased",
		},
		// A node-scoped table holds no entries for pods on other nodes.
		"remote owner, node scope": {
			target:     targetSpec{name: "t"},
			setup:      func(f *fixture) { f.setRemotePod("X run 10.0.0.1") },
			wantReason: "IPReleased",
		},
		// The Recorder, which verifies that removals are logged, is optional.
		"no recorder": {
			target:     targetSpec{name: "t"},
			setup:      func(f *fixture) { f.Recorder = nil },
			wantReason: "IPReleased",
		},
		"finished remote pod lists IP": {
			target:     targetSpec{name: "t", clusterScope: true},
			setup:      func(f *fixture) { f.setRemotePod("X failed 10.0.0.1") },
			wantReason: "IPReleased",
		},
		"interface deleted": {
			target:     targetSpec{name: "t"},
			setup:      func(f *fixture) { f.tables["t"].add(newInterfaceEntry(deletedInterface)) },
			wantReason: "IPReleased",
		},
		// In this case and the next two, the IP has a new owner, but an entry for a deleted interface cannot be that pod's.
		"IP reused, interface deleted": {
			target: targetSpec{name: "t"},
			setup: func(f *fixture) {
				f.tables["t"].add(newInterfaceEntry(deletedInterface))
				f.setAPIPods("B run 10.0.0.1")
			},
			wantReason: "InterfaceDeleted",
		},
		"IP annotated, interface deleted": {
			target: targetSpec{name: "t"},
			setup: func(f *fixture) {
				f.tables["t"].add(newInterfaceEntry(deletedInterface))
				f.setAPIPods("B run annotated=10.0.0.1")
			},
			wantReason: "InterfaceDeleted",
		},
		"remote owner, interface deleted": {
			target: targetSpec{name: "t", clusterScope: true},
			setup: func(f *fixture) {
				f.tables["t"].add(newInterfaceEntry(deletedInterface))
				f.setRemotePod("X run 10.0.0.1")
			},
			wantReason: "InterfaceDeleted",
		},
	} {
		t.Run(name, func(t *testing.T) {
			withTargets(t, []targetSpec{test.target}, func(f *fixture) {
				f.updatePods("A run 10.0.0.1")
				f.tables["t"].put("10.0.0.1")
				f.releaseIPsOf("A")
				test.setup(f)
				f.wait(gracePeriod)
				f.expectNoEntries("t")
				f.expectFinding("t", "10.0.0.1", "Remove "+test.wantReason+", removed")
			})
		})
	}
}

// TestScrubClusterTable verifies that a cluster-scoped table keeps two kinds of released IPs:
//   - An IP that a pod on another node has reused.
//   - A secondary IP, because the API server cannot look up pods by secondary IP.
//
// A node-scoped table keeps neither kind.
func TestScrubClusterTable(t *testing.T) {
	targets := []targetSpec{
		{name: "all", clusterScope: true},
		{name: "here"},
	}
	withTargets(t, targets, func(f *fixture) {
		f.updatePods("A run 10.0.0.1 fd00::1", "C run 10.0.0.3 fd00::3")
		for _, table := range f.tables {
			table.put("10.0.0.1", "fd00::1", "10.0.0.3", "fd00::3")
		}

		// Pods A and C are deleted gracefully, and pod B on another node gets A's IPs.
		f.setRemotePod("B run 10.0.0.1 fd00::1")
		f.updatePods("A run terminating stopped 10.0.0.1 fd00::1", "C run terminating stopped 10.0.0.3 fd00::3")
		f.deletePods("A", "C")
		f.drainRequests()
		f.wait(gracePeriod)

		f.expectFinding("all", "10.0.0.1", "Keep IPInUseOnOtherNode")
		f.expectFinding("all", "fd00::1", "Keep SecondaryIP")
		f.expectFinding("all", "10.0.0.3", "Remove PodNotFound, removed")
		f.expectFinding("all", "fd00::3", "Keep SecondaryIP")
		f.expectEntries("all", "10.0.0.1", "fd00::1", "fd00::3")
		f.expectNoEntries("here")

		// Before the removals, the Scrubber lists the node's pods and looks up both primary IPs, in either order. After each
		// table, it repeats the queries for the entries that it removed.
		want := []string{nodePodsRequest, "10.0.0.1", "10.0.0.3", nodePodsRequest, "10.0.0.3", nodePodsRequest}
		wantSwapped := []string{nodePodsRequest, "10.0.0.3", "10.0.0.1", nodePodsRequest, "10.0.0.3", nodePodsRequest}
		if got := f.drainRequests(); !slices.Equal(got, want) && !slices.Equal(got, wantSwapped) {
			t.Errorf("got API requests %q, want %q or %q", got, want, wantSwapped)
		}
	})
}

// TestScrubLimitsClusterQueries verifies that the Scrubber looks up an IP cluster-wide only if no pod on this node has it,
// and that one sweep makes at most maxClusterQueries such lookups.
func TestScrubLimitsClusterQueries(t *testing.T) {
	const releasedIPs = 2*maxClusterQueries + 1 // needs three sweeps

	t.Run("IP with a local owner is not looked up", func(t *testing.T) {
		targets := []targetSpec{
			{name: "all", clusterScope: true},
			{name: "here"},
		}
		withTargets(t, targets, func(f *fixture) {
			// Release more IPs than one sweep can look up, starting with 10.0.0.1. Each has entries in both tables.
			for i := range releasedIPs {
				uid := fmt.Sprint("P", i)
				ip := fmt.Sprintf("10.0.0.%d", i+1)
				f.updatePods(uid + " run " + ip)
				f.tables["all"].put(ip, ip+",tcp:80")
				f.tables["here"].put(ip)
				f.releaseIPsOf(uid)
			}
			f.updatePods("Q run 10.0.1.1")
			f.tables["here"].put("10.0.1.1") // node-scoped, so it needs no cluster lookup
			f.releaseIPsOf("Q")

			// Pod B takes over 10.0.0.1, and all other IPs are scrubbed.
			f.setAPIPods("B run 10.0.0.1")
			f.wait(time.Minute)
			f.drainRequests()

			// When another pod releases 10.0.0.1, the list of this node's pods is enough to keep its entries.
			f.updatePods("A run 10.0.0.1")
			f.releaseIPsOf("A")
			f.wait(gracePeriod)
			f.expectEntries("all", "10.0.0.1", "10.0.0.1,tcp:80")
			f.expectEntries("here", "10.0.0.1")
			f.expectRequests(nodePodsRequest)
		})
	})

	t.Run("lookups are spread over sweeps and shared between tables", func(t *testing.T) {
		targets := []targetSpec{
			{name: "here"},
			{name: "all", clusterScope: true},
			{name: "again", clusterScope: true},
		}
		withTargets(t, targets, func(f *fixture) {
			for i := range releasedIPs {
				uid := fmt.Sprint("P", i)
				ip := fmt.Sprintf("10.0.0.%d", i+1)
				f.updatePods(uid + " run " + ip)
				for _, table := range f.tables {
					table.put(ip)
				}
				f.releaseIPsOf(uid)
			}

			for i, step := range []struct {
				delay         time.Duration // until the next sweep
				wantRemaining int           // entries in each table after that sweep
			}{
				{delay: gracePeriod, wantRemaining: maxClusterQueries + 1},
				{delay: minCooldown, wantRemaining: 1},
				{delay: minCooldown, wantRemaining: 0},
			} {
				f.drainRequests()
				f.wait(step.delay)
				for name, table := range f.tables {
					if got := len(table.entryTexts()); got != step.wantRemaining {
						t.Errorf("sweep %d left %d entries in %s, want %d", i, got, name, step.wantRemaining)
					}
				}

				queriedIPs := map[string]bool{}
				for _, request := range f.drainRequests() {
					if request != nodePodsRequest {
						queriedIPs[request] = true
					}
				}
				if len(queriedIPs) > maxClusterQueries {
					t.Errorf("got lookups of %v, want at most %d", queriedIPs, maxClusterQueries)
				}
			}
			f.wait(time.Minute)
			f.expectNoReleases()
		})
	})
}

// TestScrubMultipleReleases verifies that the Scrubber waits for both pods if two pods release the same IP in turn.
func TestScrubMultipleReleases(t *testing.T) {
	withFixture(t, func(f *fixture) {
		f.updatePods("A run 10.0.0.1")
		f.tables["t"].put("10.0.0.1")
		f.releaseIPsOf("A")

		// Pod B gets the IP and is force-deleted, so its containers may still be running when A's grace period ends.
		f.updatePods("B run grace=10m 10.0.0.1")
		f.wait(5 * time.Second)
		f.deletePods("B")
		f.wait(5 * time.Second)
		f.expectFinding("t", "10.0.0.1", "Wait GracePeriodActive")

		// Pod B's containers may run for 10m30s after the deletion, and 5s have passed. Until then, the Scrubber keeps
		// the entry and runs only the table check every five minutes.
		f.drainSweepTimes()
		f.wait(10*time.Minute + 25*time.Second - time.Nanosecond)
		f.expectEntries("t", "10.0.0.1")
		f.expectAtMostSweeps(3)
		f.wait(time.Nanosecond)
		f.expectNoEntries("t")
		f.wait(gracePeriod)
		f.expectNoReleases()
	})
}

// TestScrubMostConservativeVerdict verifies that the Scrubber keeps an entry if two pods have released its IP and
// either release forbids the removal. The order of the releases must not matter.
func TestScrubMostConservativeVerdict(t *testing.T) {
	uids := []string{"A", "B"}

	// fd00::1 is the primary IP of one pod, and the secondary IP of the other pod. Only the release of a primary IP
	// allows a removal.
	for _, dualStackUID := range uids {
		t.Run("secondary IP of "+dualStackUID, func(t *testing.T) {
			withTargets(t, []targetSpec{{name: "all", clusterScope: true}}, func(f *fixture) {
				f.setRemotePod("X run 10.0.0.9 fd00::1") // cannot be looked up by its secondary IP
				f.tables["all"].put("fd00::1")
				for _, uid := range uids {
					if uid == dualStackUID {
						f.updatePods(uid + " run 10.0.0.8 fd00::1")
					} else {
						f.updatePods(uid + " run fd00::1")
					}
				}
				f.releaseIPsOf("A", "B")

				f.wait(gracePeriod)
				f.expectFinding("all", "fd00::1", "Keep SecondaryIP")
				f.wait(time.Hour)
				f.expectEntries("all", "fd00::1")
				f.expectNoReleases()
			})
		})
	}

	// One pod is force-deleted, which calls for waiting. The other loses its sandbox, which calls for keeping the entry.
	for _, sandboxLostUID := range uids {
		t.Run("sandbox loss of "+sandboxLostUID, func(t *testing.T) {
			withFixture(t, func(f *fixture) {
				f.tables["t"].put("10.0.0.1")
				for _, uid := range uids {
					f.updatePods(uid + " run 10.0.0.1")
					if uid == sandboxLostUID {
						f.updatePods(uid + " run sandboxlost 10.0.0.1")
					} else {
						f.deletePods(uid)
					}
				}

				f.wait(gracePeriod)
				f.expectFinding("t", "10.0.0.1", "Keep SandboxLost")

				// As long as the entry is kept, both releases are tracked, even after the deleted pod's containers must have
				// stopped.
				f.wait(2 * time.Minute)
				if n := len(f.Releases()); n != 2 {
					t.Errorf("got %d pending releases, want 2", n)
				}
			})
		})
	}
}

// TestScrubConnections verifies two rules for connections:
//   - If the IP was reused, the Scrubber removes only a connection that started before every pod that now has the IP
//     (calico#4152, cilium#48288).
//   - The Scrubber keeps a TCP connection while the releasing pod is terminating.
//
// In each case, pod A has released 10.0.0.1.
func TestScrubConnections(t *testing.T) {
	for name, test := range map[string]struct {
		connectionStart time.Duration // relative to testutil.Epoch, like a pod's "started="
		tcp             bool
		setup           func(*fixture)
		wantFinding     string
	}{
		"older than the pod": {
			connectionStart: -time.Hour,
			tcp:             true,
			setup:           func(f *fixture) { f.setAPIPods("B run started=0s 10.0.0.1") },
			wantFinding:     "Remove OlderThanPod, removed",
		},
		"newer than the pod": {
			connectionStart: time.Second,
			tcp:             true,
			setup:           func(f *fixture) { f.setAPIPods("B run started=0s 10.0.0.1") },
			wantFinding:     "Keep IPInUse",
		},
		"predates only the first owner": {
			connectionStart: -time.Hour,
			tcp:             true,
			setup:           func(f *fixture) { f.setAPIPods("B run started=0s 10.0.0.1", "C run started=-2h 10.0.0.1") },
			wantFinding:     "Keep IPInUse",
		},
		"predates only the second owner": {
			connectionStart: -time.Hour,
			tcp:             true,
			setup:           func(f *fixture) { f.setAPIPods("B run started=-2h 10.0.0.1", "C run started=0s 10.0.0.1") },
			wantFinding:     "Keep IPInUse",
		},
		"second owner has no start time": {
			connectionStart: -time.Hour,
			tcp:             true,
			setup:           func(f *fixture) { f.setAPIPods("B run started=0s 10.0.0.1", "C run 10.0.0.1") },
			wantFinding:     "Keep IPInUse",
		},
		"first owner has no start time": {
			connectionStart: -time.Hour,
			tcp:             true,
			setup:           func(f *fixture) { f.setAPIPods("B run 10.0.0.1", "C run started=0s 10.0.0.1") },
			wantFinding:     "Keep IPInUse",
		},
		"pod terminating": {
			connectionStart: -time.Hour,
			tcp:             true,
			setup:           func(f *fixture) { f.setAPIPods("A run terminating") },
			wantFinding:     "Keep PodTerminating",
		},
		"pod terminating, not TCP": {
			connectionStart: -time.Hour,
			setup:           func(f *fixture) { f.setAPIPods("A run terminating") },
			wantFinding:     "Remove IPReleased, removed",
		},
		"terminating pod finished": {
			connectionStart: -time.Hour,
			tcp:             true,
			setup:           func(f *fixture) { f.setAPIPods("A failed terminating") },
			wantFinding:     "Remove IPReleased, removed",
		},
		"unrelated pod terminating": {
			connectionStart: -time.Hour,
			tcp:             true,
			setup:           func(f *fixture) { f.setAPIPods("Z run terminating") },
			wantFinding:     "Remove IPReleased, removed",
		},
		"predates one remote owner": {
			connectionStart: -time.Hour,
			tcp:             true,
			setup: func(f *fixture) {
				f.setRemotePod("X run started=0s 10.0.0.1")
				f.setRemotePod("Y run started=-2h 10.0.0.1")
			},
			wantFinding: "Keep IPInUseOnOtherNode",
		},
		"predates all remote owners": {
			connectionStart: -3 * time.Hour,
			tcp:             true,
			setup: func(f *fixture) {
				f.setRemotePod("X run started=0s 10.0.0.1")
				f.setRemotePod("Y run started=-2h 10.0.0.1")
			},
			wantFinding: "Remove OlderThanPod, removed",
		},
	} {
		t.Run(name, func(t *testing.T) {
			withTargets(t, []targetSpec{{name: "t", clusterScope: true}}, func(f *fixture) {
				e := newEntry("t", "10.0.0.1")
				e.Connection = &dataplane.Connection{TCP: test.tcp, Started: testutil.Epoch.Add(test.connectionStart)}
				f.tables["t"].add(e)
				f.updatePods("A run 10.0.0.1")
				f.releaseIPsOf("A")
				test.setup(f)
				f.wait(gracePeriod)
				f.expectFinding("t", "10.0.0.1", test.wantFinding)

				// Later sweeps do not change the outcome.
				f.wait(time.Minute)
				wantKept := !strings.Contains(test.wantFinding, "removed")
				if kept := f.tables["t"].has("10.0.0.1"); kept != wantKept {
					t.Errorf("entry present = %v, want %v", kept, wantKept)
				}

				if test.wantFinding == "Keep PodTerminating" { // kept until the pod finishes
					f.updatePods("A succeeded terminating")
					f.wait(time.Second)
					f.expectNoEntries("t")
				}
			})
		})
	}
}

// TestScrubConnectionsOfDeletedPod verifies that the Scrubber removes a terminating pod's connections when the pod is
// deleted, even if the pod never reaches a terminal phase.
func TestScrubConnectionsOfDeletedPod(t *testing.T) {
	withTargets(t, []targetSpec{{name: "t", clusterScope: true}}, func(f *fixture) {
		e := newEntry("t", "10.0.0.1")
		e.Connection = &dataplane.Connection{TCP: true}
		f.tables["t"].add(e)
		f.updatePods("A run 10.0.0.1")

		// Pod A is terminating. Its containers have stopped and its status no longer lists the IP, but it is still Running.
		f.updatePods("A run terminating stopped")
		f.wait(time.Minute)
		f.expectFinding("t", "10.0.0.1", "Keep PodTerminating")

		f.deletePods("A")
		f.wait(time.Second)
		f.expectFinding("t", "10.0.0.1", "Remove IPReleased, removed")
		f.expectNoEntries("t")
	})
}
