package scrub

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/npm"
	"github.com/unstale/unstale/dataplane/writer"
)

// oversizedLabel is a token of a pod spec. It makes the pod's labels too large for the Scrubber to cache.
var oversizedLabel = "label=x:" + strings.Repeat("x", 5000)

// npmSet returns the kernel name of an Azure NPM set in the current naming scheme, as opposed to the legacy one.
func npmSet(name string) string { return npm.SetNames(name)[0] }

// withSets runs test with a started Scrubber in a synctest bubble. The Scrubber enforces one cluster-scoped target,
// "sets". The target's table is f.sets, which starts out empty. Its writer is Azure NPM.
func withSets(t *testing.T, test func(*fixture)) {
	// Prefer tmpfs, because fsync would dominate the run time of the randomized test.
	dir, err := os.MkdirTemp("/dev/shm", "unstale")
	if err != nil {
		dir = t.TempDir()
	}
	defer os.RemoveAll(dir)

	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, dir)
		f.targets = []Target{{Name: "sets", Table: f.sets, Strategy: npm.SetStrategy{Cluster: f.api}, Scope: ScopeCluster, Enforce: true}}
		f.startAndSync()
		defer f.shutDown()
		synctest.Wait()
		test(f)
	})
}

// Most tests use pod A, which has the label app=web.
const (
	webIP  = "10.0.0.1"
	webPod = "A run 10.0.0.1 label=app:web"
)

// The sets that Azure NPM adds pod A to.
const (
	namespaceSet = "ns-ns"            // pods in the namespace "ns", which is the default for a test pod
	appKeySet    = "podlabel-app"     // pods with the label "app", whatever its value
	appWebSet    = "podlabel-app:web" // pods with the label app=web
)

// webSets lists all three sets of pod A.
var webSets = []string{namespaceSet, appKeySet, appWebSet}

// addWebPod starts pod A with webIP and the label app=web. It then adds webIP to webSets, as the writer would.
func (f *fixture) addWebPod() {
	f.updatePods(webPod)
	for _, set := range webSets {
		f.sets.addMember(npmSet(set), webIP)
	}
}

// releaseWebIP makes pod A release webIP, and waits until the grace period has passed.
func (f *fixture) releaseWebIP() {
	// The spec omits the IP, which releases it. Pod A keeps running and keeps its label.
	f.updatePods("A run label=app:web")
	f.wait(f.gracePeriod + time.Second)
}

// withWebIPRemoved runs test after these steps:
//   - Pod A, labeled app=web, starts with webIP and joins webSets.
//   - Pod A releases webIP, but keeps running.
//   - The Scrubber saves a tombstone for each of the three sets, and removes webIP from the sets.
func withWebIPRemoved(t *testing.T, test func(*fixture)) {
	withSets(t, func(f *fixture) {
		f.addWebPod()
		f.releaseWebIP()
		f.expectNoSets()
		test(f)
	})
}

// expectSets checks that webIP is in the wanted sets, and in no other of webSets. It first lets the Scrubber finish its
// current work, without advancing the clock.
func (f *fixture) expectSets(want ...string) {
	f.Helper()
	synctest.Wait()
	var got []string
	for _, set := range webSets {
		if f.sets.has(npmSet(set), webIP) {
			got = append(got, set)
		}
	}
	if !slices.Equal(got, want) {
		f.Errorf("%s is in %v, want %v", webIP, got, want)
	}
}

// expectNoSets checks that none of webSets contains webIP.
func (f *fixture) expectNoSets() {
	f.Helper()
	f.expectSets()
}

// useSandbox gives the Scrubber a container runtime with one sandbox in addition to pod Z's. For example, the spec "A
// 10.0.0.1" means that pod A's sandbox has 10.0.0.1. See parseSandboxSpec.
func (f *fixture) useSandbox(spec string) {
	f.runtime = &fakeRuntime{}
	f.runtime.setSandboxes(spec)
	f.reload()
}

// routeWebIP adds a host route to webIP, as a CNI plugin does for a sandbox.
func (f *fixture) routeWebIP(link string) {
	f.updateHost(func(host *dataplane.HostState) { host.SandboxIPs = map[netip.Addr]string{testutil.IP(webIP): link} })
}

// TestRestoreForSuccessor verifies which sets the Scrubber restores when a pod gets a removed IP. Pod A, in namespace
// "ns" with the label app=web, had the IP before.
func TestRestoreForSuccessor(t *testing.T) {
	for _, tc := range []struct {
		name string
		pod  string // the pod that gets the IP; see parsePodSpec
		want []string
	}{
		{
			name: "same pod",
			pod:  webPod,
			want: webSets,
		},
		{
			name: "same labels",
			pod:  "B pending 10.0.0.1 label=app:web",
			want: webSets,
		},
		{
			name: "additional label",
			pod:  "B run 10.0.0.1 label=app:web label=v:2",
			want: webSets,
		},
		{
			// Pod B's labels are too large to cache. The Scrubber reads them from the API server and finds app=db.
			name: "oversized labels",
			pod:  "B run 10.0.0.1 label=app:db " + oversizedLabel,
			want: []string{namespaceSet, appKeySet},
		},
		{
			name: "same label key",
			pod:  "B run 10.0.0.1 label=app:db",
			want: []string{namespaceSet, appKeySet},
		},
		{
			name: "other namespace",
			pod:  "B run 10.0.0.1 label=app:web namespace=x",
			want: []string{appKeySet, appWebSet},
		},
		{
			// Pod B lists the IP in an annotation, but not in its status. Any pod can forge an annotation.
			name: "annotation only",
			pod:  "B pending annotated=10.0.0.1 label=app:web",
			want: nil,
		},
		{
			// A failed pod no longer uses the IP in its status.
			name: "terminal pod",
			pod:  "B failed 10.0.0.1 label=app:web",
			want: nil,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withWebIPRemoved(t, func(f *fixture) {
				f.updatePods(tc.pod)
				f.expectSets(tc.want...)
				// Pruning the tombstones must not change the result.
				f.wait(2 * npm.PruneInterval)
				f.expectSets(tc.want...)

				// The tombstones must outlast the pod in between. Pod C has pod A's label, so it gets all of the
				// sets.
				f.deletePods("A", "B")
				f.updatePods("C run 10.0.0.1 label=app:web")
				f.expectSets(webSets...)
			})
		})
	}
}

// TestRestoreAfterRestart verifies that a restarted agent restores set members from the saved tombstones. The restore
// must also work if the target is now in Report mode, if the target is gone, or if the pod checkpoint is lost.
func TestRestoreAfterRestart(t *testing.T) {
	for name, reconfigure := range map[string]func(*fixture){
		"unchanged":       func(*fixture) {},
		"Report mode":     func(f *fixture) { f.targets[0].Enforce = false },
		"target removed":  func(f *fixture) { f.targets = nil },
		"checkpoint lost": func(f *fixture) { testutil.NoError(f.T, os.Remove(filepath.Join(f.dir, "journal"))) },
	} {
		t.Run(name, func(t *testing.T) {
			withWebIPRemoved(t, func(f *fixture) {
				f.shutDown()
				reconfigure(f)
				f.setAPIPods(webPod) // pod A gets its IP back while the agent is down
				f.startAndSync()
				f.expectSets(webSets...)
			})
		})
	}
}

// stop stops the Scrubber as SIGTERM does. shutDown alone stands for a reload or a crash.
func (f *fixture) stop() {
	f.shutDown()
	f.RestoreUnheld(f.Context())
}

// TestStopRestoresUnheldMembers verifies which sets a stopping agent puts a removed IP back in.
func TestStopRestoresUnheldMembers(t *testing.T) {
	for _, tc := range []struct {
		name   string
		before func(*fixture)
		want   []string
	}{
		{name: "IP unused", before: func(*fixture) {}, want: webSets},
		{
			name:   "sandbox lost",
			before: func(f *fixture) { f.updatePods("A run sandboxlost 10.0.0.1 label=app:web") },
			want:   webSets,
		},
		{name: "pod finished", before: func(f *fixture) { f.updatePods("A failed 10.0.0.1") }},
		{name: "dual-stack pod finished", before: func(f *fixture) { f.updatePods("A succeeded 10.0.0.1 fd00::1") }},
		{name: "pod finished without an IP", before: func(f *fixture) { f.updatePods("A failed") }, want: webSets},
		{
			name:   "dual-stack sandbox lost",
			before: func(f *fixture) { f.updatePods("A run sandboxlost 10.0.0.1 fd00::1 label=app:web") },
			want:   webSets,
		},
		{name: "pod deleted", before: func(f *fixture) { f.deletePods("A") }},
		{name: "pod replaced", before: func(f *fixture) { f.deletePods("A"); f.updatePods("B run name=a label=app:web") }},
		{name: "pod has another IP", before: func(f *fixture) { f.updatePods("A run 10.0.0.2") }},
		{name: "pod gets another IP during the shutdown", before: func(f *fixture) { f.shutDown(); f.updatePods("A run 10.0.0.2") }},
		{
			name: "pod had another IP before a restart",
			before: func(f *fixture) {
				f.updatePods("A run 10.0.0.2")
				f.wait(0)
				f.updatePods("A failed")
				f.reload()
			},
		},
		{
			name: "pod returned to the IP and released it again",
			before: func(f *fixture) {
				f.updatePods("A run 10.0.0.2")
				f.wait(0)
				f.addWebPod()
				f.wait(0)
				f.releaseWebIP()
				f.expectNoSets()
			},
			want: webSets,
		},
		{
			name:   "IP held by an unrelated pod",
			before: func(f *fixture) { f.updatePods("B run 10.0.0.1") },
			want:   []string{namespaceSet},
		},
		{
			name: "update arrives during the shutdown",
			before: func(f *fixture) {
				f.shutDown()
				f.updatePods(webPod)
			},
			want: webSets,
		},
		{
			name: "pods are not known yet",
			before: func(f *fixture) {
				f.shutDown()
				f.setAPIPods("B run 10.0.0.1 namespace=other")
				f.start()
				f.setCachedPod("A run label=app:web")
			},
		},
		{
			name: "writer has rebuilt its sets",
			before: func(f *fixture) {
				f.sets.destroyAll()
				f.sets.createSet(npmSet(appWebSet))
			},
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withWebIPRemoved(t, func(f *fixture) {
				tc.before(f)
				f.stop()
				f.expectSets(tc.want...)
			})
		})
	}
}

// TestStopFollowsLastMember lets two pods release an IP within one grace period. What a stop restores depends on the last of
// them that belonged in each set.
func TestStopFollowsLastMember(t *testing.T) {
	for deleted, want := range map[string][]string{"A": {namespaceSet, appKeySet}, "B": {appWebSet}} {
		t.Run(deleted+" is deleted", func(t *testing.T) {
			withSets(t, func(f *fixture) {
				f.addWebPod()
				f.updatePods("A failed label=app:web")
				f.wait(time.Second)
				f.updatePods("B run 10.0.0.1 label=app:db")
				f.wait(time.Second)
				f.updatePods("B failed label=app:db")
				f.wait(time.Minute)
				f.expectNoSets()

				f.deletePods(deleted)
				f.stop()
				f.expectSets(want...)
			})
		})
	}
}

// TestStartRevokesRestoredMembers verifies that the next agent removes the members that a stop restored, unless any check
// speaks against it. The release of the IP is long forgotten, so only the tombstones tell it about them.
func TestStartRevokesRestoredMembers(t *testing.T) {
	for _, tc := range []struct {
		name         string
		whileStopped func(*fixture)
		want         []string
	}{
		{name: "IP unused", whileStopped: func(*fixture) {}},
		{name: "Report mode", whileStopped: func(f *fixture) { f.targets[0].Enforce = false }, want: webSets},
		{name: "member has the IP", whileStopped: func(f *fixture) { f.setAPIPods(webPod) }, want: webSets},
		{name: "route to the IP", whileStopped: func(f *fixture) { f.routeWebIP("veth0") }, want: webSets},
		{name: "Node unreadable", whileStopped: func(f *fixture) { f.api.cidrErr = errors.New("forbidden") }, want: webSets},
		{
			name:         "unrelated pod has the IP",
			whileStopped: func(f *fixture) { f.setAPIPods("B run 10.0.0.1") },
			want:         []string{namespaceSet},
		},
	} {
		for _, killed := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/killed=%t", tc.name, killed), func(t *testing.T) {
				withWebIPRemoved(t, func(f *fixture) {
					f.wait(time.Minute)
					f.expectNoReleases()
					beforeStop := testutil.Must(npm.LoadTombstones(f.Journal, f.BootID))
					f.stop()
					if killed { // after the restores, but before they were saved
						testutil.NoError(t, npm.SaveTombstones(f.Journal, f.BootID, beforeStop))
					}
					tc.whileStopped(f)

					f.startAndSync()
					f.wait(f.gracePeriod - time.Second)
					f.expectSets(webSets...)
					f.wait(time.Second + retryInterval)
					f.expectSets(tc.want...)
					f.wait(time.Hour)
					f.expectSets(tc.want...)

					f.deletePods("A", "B")
					f.updatePods("C run 10.0.0.1 label=app:web")
					f.expectSets(webSets...)
				})
			})
		}
	}
}

// TestRevocationLeavesOtherEntries verifies that a revocation is no release of the IP, and ends with its member.
func TestRevocationLeavesOtherEntries(t *testing.T) {
	withWebIPRemoved(t, func(f *fixture) {
		f.wait(time.Minute)
		f.stop()
		otherSet := npmSet("podlabel-other")
		f.sets.addMember(otherSet, webIP)
		f.startAndSync()
		f.wait(f.gracePeriod - time.Second)
		f.sets.deleteMember(npmSet(appWebSet), webIP) // by the writer
		f.wait(time.Second)

		f.expectNoSets()
		if findings := f.reports[len(f.reports)-1][0].Findings; len(findings) != 2 || !f.sets.has(otherSet, webIP) {
			t.Errorf("got findings %v, want only those of the two restored members", findings)
		}
		f.drainSweepTimes()
		f.wait(time.Minute)
		f.expectSweepTimes()
	})
}

// TestRevocationWaitsForForceDeletedPod verifies that a restored member stays while the containers of its pod may still run.
func TestRevocationWaitsForForceDeletedPod(t *testing.T) {
	withWebIPRemoved(t, func(f *fixture) {
		f.updatePods(webPod)
		f.wait(time.Minute)
		f.deletePods("A")
		f.wait(2 * f.gracePeriod)
		f.expectSets(webSets...)
		f.wait(time.Minute)
		f.expectNoSets()
	})
}

// TestPaddedLabelsDoNotKeepRestoredMembers verifies that a restored member follows the labels of a pod that has too many to cache.
func TestPaddedLabelsDoNotKeepRestoredMembers(t *testing.T) {
	withWebIPRemoved(t, func(f *fixture) {
		f.wait(time.Minute)
		f.updatePods("B run 10.0.0.1 label=app:web " + oversizedLabel)
		f.expectSets(webSets...)
		f.sets.onRemove = func() { t.Error("removed a member that the pod needs") }
		f.wait(time.Hour)

		f.sets.onRemove = nil
		f.updatePods("B run 10.0.0.1 label=app:db " + oversizedLabel)
		f.wait(time.Second)
		f.expectSets(namespaceSet, appKeySet)

		// A failed request is retried.
		f.setAPIError(errors.New("unavailable"))
		f.updatePods("B run 10.0.0.1 label=app:web " + oversizedLabel)
		f.wait(time.Minute)
		f.setAPIError(nil)
		f.wait(retryInterval)
		f.expectSets(webSets...)
	})
}

// TestTombstonesAreSavedBeforeRemoval verifies that the Scrubber writes the tombstones to disk before it removes the
// set members. It also verifies that the saved tombstones are ignored after a reboot.
func TestTombstonesAreSavedBeforeRemoval(t *testing.T) {
	withSets(t, func(f *fixture) {
		var saved map[string]npm.Tombstone
		// Read the file just before the members are removed.
		f.sets.onRemove = func() { saved = testutil.Must(npm.LoadTombstones(f.Journal, f.BootID)) }
		f.addWebPod()
		f.releaseWebIP()

		if len(saved) != len(webSets) {
			t.Errorf("journal had %d tombstones at the time of the removal, want %d", len(saved), len(webSets))
		}
		// A different boot ID simulates a reboot.
		if got := testutil.Must(npm.LoadTombstones(f.Journal, "next boot")); len(got) != 0 {
			t.Errorf("tombstones survived a reboot: %v", got)
		}
	})
}

// TestSetMembersAreKept verifies that a released IP stays in its sets if the IP may still be in use, or if the Scrubber
// could not restore the IP later. In each case, the setup function adds an obstacle, and then pod A releases its IP.
func TestSetMembersAreKept(t *testing.T) {
	for _, tc := range []struct {
		name        string
		wantFinding string
		wantState   v1alpha1.State
		setup       func(*fixture)
	}{
		{
			// A host route shows that a sandbox still has the IP.
			name:        "route to the IP",
			wantFinding: "Keep SandboxExists",
			wantState:   v1alpha1.OK,
			setup:       func(f *fixture) { f.routeWebIP("veth0") },
		},
		{
			// Without the Node's pod CIDRs, the Scrubber cannot tell whether the IP will stay on this node.
			name:        "Node unreadable",
			wantFinding: "Keep Unconfirmed",
			wantState:   v1alpha1.Unavailable,
			setup:       func(f *fixture) { f.api.cidrErr = errors.New("forbidden") },
		},
		{
			name:        "journal unwritable",
			wantFinding: "Keep Unconfirmed",
			wantState:   v1alpha1.Unavailable,
			setup: func(f *fixture) {
				// A directory in place of the temporary file makes saves fail.
				testutil.NoError(f.T, os.MkdirAll(filepath.Join(f.dir, "tombstones.new"), 0o700))
			},
		},
		{
			// The store already holds the maximum number of tombstones.
			name:        "journal full",
			wantFinding: "Keep Unconfirmed",
			wantState:   v1alpha1.Unavailable,
			setup: func(f *fixture) {
				fillers := map[string]npm.Tombstone{}
				for i := range npm.MaxTombstones {
					filler := npm.Tombstone{Set: npmSet(namespaceSet), Text: fmt.Sprint(i)}
					fillers[filler.ID()] = filler
				}
				f.shutDown()
				testutil.NoError(f.T, npm.SaveTombstones(f.Journal, f.BootID, fillers))
				f.startAndSync()
			},
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withSets(t, func(f *fixture) {
				f.addWebPod()
				tc.setup(f)
				f.releaseWebIP()
				f.expectSets(webSets...)
				f.expectFinding("sets", webIP, tc.wantFinding)
				f.expectState("sets", tc.wantState, "")
			})
		})
	}
}

// TestForeignSetsAndIPsAreKept verifies that the Scrubber keeps a released IP in two cases:
//   - The IP is in a set that the releasing pod did not belong in.
//   - The IP is outside the node's pod CIDR.
func TestForeignSetsAndIPsAreKept(t *testing.T) {
	withSets(t, func(f *fixture) {
		// Pod A has no labels, but its IP is in a label's set. Pod B's IP is in the right set, but outside the pod
		// CIDR.
		f.sets.addMember(npmSet("podlabel-other"), "10.0.0.1")
		f.sets.addMember(npmSet(namespaceSet), "10.9.0.1") // the pod CIDR is 10.0.0.0/24
		f.updatePods("A run 10.0.0.1", "B run 10.9.0.1")
		f.releaseIPsOf("A", "B")
		f.wait(f.gracePeriod + time.Second)
		f.expectFinding("sets", "10.0.0.1", "Keep ReleaseNotObserved")
		f.expectFinding("sets", "10.9.0.1", "Keep NotNodeLocal")
	})
}

// TestIPReusedWithinGracePeriod verifies which sets keep an IP that moves from pod A (app=web) to pod B (app=other)
// before the grace period ends. The IP leaves only the set for app=web.
func TestIPReusedWithinGracePeriod(t *testing.T) {
	withSets(t, func(f *fixture) {
		f.addWebPod()

		// Pod B gets the IP and a host route. Only then does pod A's status drop the IP.
		f.routeWebIP("veth0")
		f.updatePods("B run 10.0.0.1 label=app:other")
		f.releaseWebIP()
		f.expectSets(namespaceSet, appKeySet)

		// Pod B's label changes to app=web, so pod B now belongs in all sets.
		f.updatePods("B run 10.0.0.1 label=app:web")
		f.expectSets(webSets...)
	})
}

// TestRestoredMemberIsRevokedAfterRelabel verifies that the agent removes a restored member again when the pod stops
// belonging in the set. Pod A's label changes from app=web to app=db after a restart of the agent. The agent must be in
// Enforce mode, and the API server must confirm the new label.
func TestRestoredMemberIsRevokedAfterRelabel(t *testing.T) {
	for _, tc := range []struct {
		name     string
		enforce  bool // after the restart
		wantSets []string
	}{
		{name: "Enforce mode", enforce: true, wantSets: []string{namespaceSet, appKeySet}},
		{name: "Report mode", enforce: false, wantSets: webSets},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withWebIPRemoved(t, func(f *fixture) {
				// Pod A gets its IP back, and the Scrubber restores the members. Then the agent restarts.
				f.wait(time.Minute)
				f.updatePods(webPod)
				f.expectSets(webSets...)
				f.shutDown()
				f.targets[0].Enforce = tc.enforce
				f.startAndSync()

				// A new label in the cache alone removes nothing.
				f.setCachedPod("A run 10.0.0.1 label=app:db")
				f.wait(time.Minute)
				f.expectSets(webSets...)

				// The API server confirms the new label.
				f.updatePods("A run 10.0.0.1 label=app:db")
				f.wait(0)
				f.expectSets(tc.wantSets...)
			})
		})
	}
}

// TestRestoreBeforeStatusShowsIP verifies that the Scrubber restores set members before any pod status shows the IP. A
// sandbox must reveal which pod has the IP. In each case, pod A has released the IP and is still
// running.
func TestRestoreBeforeStatusShowsIP(t *testing.T) {
	for _, tc := range []struct {
		name     string
		wantSets []string
		setup    func(*fixture)
	}{
		{
			// A route does not tell whose sandbox it leads to.
			name:  "route",
			setup: func(f *fixture) { f.routeWebIP("veth0") },
		},
		{
			name:  "stopped sandbox",
			setup: func(f *fixture) { f.useSandbox("A stopped 10.0.0.1") },
		},
		{
			name:     "lost sandbox gets its IP back",
			wantSets: webSets,
			setup: func(f *fixture) {
				f.updatePods("A run sandboxlost 10.0.0.1 label=app:web")
				f.useSandbox("A 10.0.0.1")
			},
		},
		{
			// Pod B is waiting for an IP too, but the container runtime shows that pod A's sandbox has webIP.
			name:     "sandbox",
			wantSets: webSets,
			setup: func(f *fixture) {
				f.updatePods("B pending")
				f.useSandbox("A 10.0.0.1")
			},
		},
		{
			// Pod A's status lists 10.0.0.9, the IP of a lost sandbox. Pod A's new sandbox has webIP.
			name:     "status shows the previous IP",
			wantSets: webSets,
			setup: func(f *fixture) {
				f.updatePods("A run sandboxlost 10.0.0.9 label=app:web")
				f.useSandbox("A 10.0.0.1")
			},
		},
		{
			// Pod B's sandbox has the IP. Pod B is in pod A's namespace, but has no labels.
			name:     "sandbox of another pod",
			wantSets: []string{namespaceSet},
			setup: func(f *fixture) {
				f.updatePods("B pending")
				f.useSandbox("B 10.0.0.1")
			},
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withWebIPRemoved(t, func(f *fixture) {
				tc.setup(f)
				f.wait(retryInterval)
				f.sets.onRemove = func() { t.Error("revoked a member although a sandbox has its IP") }
				f.wait(2 * npm.PruneInterval)
				f.expectSets(tc.wantSets...)
			})
		})
	}
}

// TestObsoleteTombstonesAreDropped verifies that a tombstone stops waiting for a restore once the writer re-adds the
// member or replaces the set. The test checks both the memory and the journal. Each case starts with three tombstones.
func TestObsoleteTombstonesAreDropped(t *testing.T) {
	// swapSets destroys all sets and recreates the namespace's set. The new set holds only another pod's IP.
	swapSets := func(f *fixture) {
		f.sets.destroyAll()
		f.sets.addMember(npmSet(namespaceSet), "10.0.0.2")
	}
	for _, tc := range []struct {
		name           string
		change         func(*fixture)
		wantTombstones int // that still await a restore
	}{
		{
			// The tombstones for the other two sets keep waiting.
			name:           "member added again",
			change:         func(f *fixture) { f.sets.addMember(npmSet(namespaceSet), webIP) },
			wantTombstones: 2,
		},
		{
			name:           "sets destroyed",
			change:         func(f *fixture) { f.sets.destroyAll() },
			wantTombstones: 0,
		},
		{
			name:           "set swapped",
			change:         swapSets,
			wantTombstones: 0,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withWebIPRemoved(t, func(f *fixture) {
				f.wait(time.Minute)
				tc.change(f)
				f.wait(npm.PruneInterval)

				// Count only the tombstones that still wait. The journal may also keep a tombstone that is marked as
				// restored.
				saved := testutil.Must(npm.LoadTombstones(f.Journal, f.BootID))
				maps.DeleteFunc(saved, func(_ string, t npm.Tombstone) bool { return t.Restored })
				got := f.restorer.CountRemoved()["sets"]
				if got != tc.wantTombstones || len(saved) != tc.wantTombstones {
					t.Errorf("got %d tombstones and %v in the journal, want %d",
						got, slices.Sorted(maps.Keys(saved)), tc.wantTombstones)
				}
			})
		})
	}
}

// TestFailedRestoreIsReportedAndRetried verifies that the Scrubber passes each failed restore to OnRestore, and retries
// after retryInterval.
func TestFailedRestoreIsReportedAndRetried(t *testing.T) {
	withWebIPRemoved(t, func(f *fixture) {
		f.sets.setRestoreErr(errors.New("set is full"))
		f.updatePods(webPod) // pod A gets its IP back
		f.expectNoSets()
		if got := f.failedRestores.Load(); got != 3 {
			t.Errorf("got %d failed restores, want one for each of the 3 sets", got)
		}

		f.sets.setRestoreErr(nil)
		f.wait(retryInterval)
		f.expectSets(webSets...)
	})
}

// TestCorruptTombstonesAreReported verifies that a starting agent quarantines a corrupt tombstones file. The agent must
// report the lost tombstones as one failed restore.
func TestCorruptTombstonesAreReported(t *testing.T) {
	withWebIPRemoved(t, func(f *fixture) {
		f.shutDown()
		file := filepath.Join(f.dir, "tombstones")
		testutil.NoError(t, os.Truncate(file, 200)) // cut off the end of the file
		f.startAndSync()

		if _, err := os.Stat(file + ".damaged"); err != nil {
			t.Errorf("the file was not quarantined: %v", err)
		}
		if got := f.failedRestores.Load(); got != 1 {
			t.Errorf("got %d failed restores, want 1", got)
		}
	})
}

// TestRestoreDoesNotWaitForSweep verifies that the Scrubber restores set members while a sweep is blocked.
func TestRestoreDoesNotWaitForSweep(t *testing.T) {
	withSets(t, func(f *fixture) {
		unblock := make(chan struct{})
		defer close(unblock)
		// A sweep queries the API server again after a removal. Block that query until the test ends.
		f.sets.onRemove = func() { f.onResponse(func(string) { <-unblock }) }
		f.addWebPod()
		f.releaseWebIP()
		f.expectNoSets()

		// The sweep is still blocked when pod A gets its IP back.
		f.updatePods(webPod)
		f.expectSets(webSets...)
	})
}

// TestPendingPodAnnotationExpires verifies that the annotation of a pending pod keeps an IP in its sets only for a
// limited time after the pod was first seen.
func TestPendingPodAnnotationExpires(t *testing.T) {
	withSets(t, func(f *fixture) {
		f.addWebPod()

		// Pod B lists pod A's IP in an annotation. By the API server's clock, it was created an hour ago.
		pod := fmt.Sprint("B pending annotated=10.0.0.1 created=", time.Since(testutil.Epoch)-time.Hour)
		f.updatePods(pod)
		f.releaseWebIP()
		f.expectFinding("sets", webIP, "Keep IPInAnnotation")
		f.wait(time.Minute)
		f.updatePods(pod) // does not restart the time

		// The annotation has expired by the time of the next check.
		f.wait(recheckInterval - time.Minute)
		f.expectNoSets()
	})
}

// TestPaddedLabelsDoNotKeepPredecessorsSets verifies that labels too large to cache do not let a pod inherit the sets
// of the IP's previous pod.
func TestPaddedLabelsDoNotKeepPredecessorsSets(t *testing.T) {
	withSets(t, func(f *fixture) {
		f.addWebPod()

		// Pod B takes over the IP. Its labels are app=other and an oversized label, so the IP must leave the set for
		// app=web.
		f.updatePods("B run 10.0.0.1 label=app:other " + oversizedLabel)
		f.releaseWebIP()
		f.expectSets(namespaceSet, appKeySet)

		// An update of the unrelated pod C must not make the Scrubber fetch pod B again.
		f.wait(time.Minute)
		f.onResponse(func(request string) { t.Errorf("update of an unrelated pod caused request %q", request) })
		f.updatePods("C run 10.0.0.3")
		f.wait(time.Second)
	})
}

// TestSandboxOverridesStaleStatusOfAnotherPod verifies that an IP stays in pod A's sets while pod A's sandbox has the
// IP. The pod statuses wrongly show that the IP has moved to pod B.
func TestSandboxOverridesStaleStatusOfAnotherPod(t *testing.T) {
	withSets(t, func(f *fixture) {
		f.useSandbox("A 10.0.0.1") // the container runtime reports that pod A's sandbox has the IP
		f.addWebPod()
		// Pod B has another namespace and no labels, so it belongs in none of pod A's sets.
		f.updatePods("B run 10.0.0.1 namespace=other")
		f.releaseWebIP()
		f.expectSets(webSets...)
	})
}

// TestRevocationSurvivesCrashAfterRestore simulates an agent that restores set members, but crashes before it saves
// that fact. The pod's label then changes. The next agent must still remove the pod's IP from the set for the old
// label.
func TestRevocationSurvivesCrashAfterRestore(t *testing.T) {
	withWebIPRemoved(t, func(f *fixture) {
		// Copy the saved tombstones while the members are still removed. Then pod A gets its IP back, and the Scrubber
		// restores the members.
		f.wait(time.Minute)
		beforeRestore := testutil.Must(npm.LoadTombstones(f.Journal, f.BootID))
		f.updatePods(webPod)
		f.expectSets(webSets...)

		// Simulate the crash by putting the old tombstones back. While the agent is down, pod A's label changes from
		// app=web to app=db. The IP must leave only the set for app=web.
		f.shutDown()
		testutil.NoError(t, npm.SaveTombstones(f.Journal, f.BootID, beforeRestore))
		f.updatePods("A run 10.0.0.1 label=app:db")
		f.startAndSync()
		f.wait(retryInterval + f.gracePeriod)
		f.expectSets(namespaceSet, appKeySet)
	})
}

// TestLaggingWatchDoesNotFlapMembers verifies that the Scrubber removes a restored member again only if the cache and
// the API server agree that the pod does not belong in the set. Otherwise, the Scrubber would remove and restore the
// member in a loop.
func TestLaggingWatchDoesNotFlapMembers(t *testing.T) {
	withWebIPRemoved(t, func(f *fixture) {
		f.wait(time.Minute)
		f.sets.onRemove = func() { t.Error("removed a member on which the cache and the API server disagree") }
		f.updatePods(webPod) // pod A gets its IP back
		f.expectSets(webSets...)

		// The two sources rule out different sets. The API server shows another namespace, and the cache shows another
		// label.
		f.setAPIPods("A run 10.0.0.1 label=app:web namespace=other")
		f.setCachedPod("A run 10.0.0.1 label=app:db")
		f.wait(time.Minute) // the onRemove hook fails the test on any removal
	})
}

// TestSetReplacedDuringRemoval verifies that the Scrubber can restore a member even if the writer replaced the set
// between the read and the removal.
func TestSetReplacedDuringRemoval(t *testing.T) {
	withSets(t, func(f *fixture) {
		// Just before the removal, the writer destroys all three sets and recreates only the namespace's set.
		f.sets.onRemove = func() {
			f.sets.destroyAll()
			f.sets.addMember(npmSet(namespaceSet), webIP)
		}
		f.addWebPod()
		f.releaseWebIP()
		// Pruning must keep the tombstone for the new set.
		f.wait(npm.PruneInterval)
		f.expectNoSets()

		f.updatePods(webPod) // pod A gets its IP back
		f.expectSets(namespaceSet)
	})
}

// TestRepeatedRemovalKeepsTombstones verifies that removing the same set members twice keeps the tombstones of the
// first removal.
func TestRepeatedRemovalKeepsTombstones(t *testing.T) {
	withWebIPRemoved(t, func(f *fixture) {
		// The second removal finds that the members are already missing.
		var removals []writer.Removal
		for _, saved := range testutil.Must(npm.LoadTombstones(f.Journal, f.BootID)) {
			removals = append(removals, writer.Removal{Target: saved.Target, Entry: saved.Entry(), Pod: saved.Pod})
		}
		if outcomes := testutil.Must(f.restorer.Remove(t.Context(), removals)); len(outcomes) != len(webSets) {
			t.Fatalf("got outcomes %v, want one for each of the sets %v", outcomes, webSets)
		}

		// Pod A gets its IP back. The restore shows that the tombstones still exist.
		f.updatePods(webPod)
		f.expectSets(webSets...)
	})
}
