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

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
)

// The entries of these writers are removed only with a tombstone, which is a saved record from which the Scrubber restores
// the entry when a pod that needs it gets the IP.
var (
	// npmWriter behaves like Azure NPM. It never adds a removed member again, but its membership rule tells the Scrubber
	// which sets any pod belongs in.
	npmWriter = Writer{Behavior: Caching, Membership: AzureNPM}
	// resyncingWriter periodically rebuilds its sets, and has no membership rule. The Scrubber restores a member only for the
	// same pod, or for one with the same namespace and labels.
	resyncingWriter = Writer{Behavior: Resyncing, Contents: ContentsAllowedPods}
)

// oversizedLabel is a token of a pod spec. It makes the pod's labels too large for the Scrubber to cache.
var oversizedLabel = "label=x:" + strings.Repeat("x", 5000)

// npmSet returns the kernel name of an Azure NPM set in the current naming scheme, as opposed to the legacy one.
func npmSet(name string) string { return azureNPMSetNames(name)[0] }

// withSets runs test in a synctest bubble, with a Scrubber that enforces f.sets as the cluster-scoped target "sets". The
// sets are initially empty, and have the given writer.
func withSets(t *testing.T, writer Writer, test func(*fixture)) {
	// Prefer tmpfs, because fsync would dominate the run time of the randomized test.
	dir, err := os.MkdirTemp("/dev/shm", "unstale")
	if err != nil {
		dir = t.TempDir()
	}
	defer os.RemoveAll(dir)

	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, dir)
		f.targets = []Target{{Name: "sets", Table: f.sets, Writer: writer, Scope: ScopeCluster, Enforce: true}}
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

// addWebPod starts pod A and adds it to its sets.
func (f *fixture) addWebPod() {
	f.updatePods(webPod)
	for _, set := range webSets {
		f.sets.addMember(npmSet(set), webIP)
	}
}

// releaseWebIP makes pod A release its IP but keep its labels, and waits until the grace period has passed.
func (f *fixture) releaseWebIP() {
	f.updatePods("A run label=app:web")
	f.wait(f.gracePeriod + time.Second)
}

// withWebIPRemoved runs test after pod A has released its IP, and the Scrubber has removed the IP from all of the pod's sets
// and saved tombstones for them.
func withWebIPRemoved(t *testing.T, writer Writer, test func(*fixture)) {
	withSets(t, writer, func(f *fixture) {
		f.addWebPod()
		f.releaseWebIP()
		f.expectNoSets()
		test(f)
	})
}

// expectSets checks which of webSets contain webIP. It lets the Scrubber finish its current work first, but does not advance
// the clock.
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

// useSandbox configures a container runtime that has the given sandbox. See parseSandboxSpec for the format.
func (f *fixture) useSandbox(spec string) {
	f.runtime = &fakeRuntime{}
	f.runtime.setSandboxes(spec)
	f.configure()
}

// routeWebIP adds a host route to webIP, as a CNI plugin does for a sandbox.
func (f *fixture) routeWebIP(link string) {
	f.updateHost(func(host *dataplane.HostState) { host.Routes = map[netip.Addr]string{testutil.IP(webIP): link} })
}

// TestAzureNPMMembership verifies that the membership rule recognizes a pod's sets under both of Azure NPM's naming schemes.
// The set names were read from the kernel under Azure NPM at cbd7560c (SHA-256) and c8d43f767 (FNV-1a).
func TestAzureNPMMembership(t *testing.T) {
	pod := &podip.Identity{
		Namespace:  "row-1",
		Labels:     map[string]string{"app": "web"},
		NamedPorts: []podip.NamedPort{{Name: "http", Protocol: "TCP", Port: 80}},
	}
	for _, tc := range []struct {
		name       string
		shaName    string // the set name after "azure-npm-"
		fnvName    string // likewise, in the legacy scheme
		port       string // follows the IP in the entry
		wantMember bool
	}{
		{name: "namespace", shaName: "3ekbnvvm268bhprx4t6f", fnvName: "743643445", wantMember: true},
		{name: "label key", shaName: "26imkjirbx3x5k9h8jli", fnvName: "3717707100", wantMember: true},
		{name: "label", shaName: "59kyrqgp6q7laa0ahopm", fnvName: "504389988", wantMember: true},
		{name: "other label", shaName: "y4j5fg7eq64r848vd9dw", fnvName: "1675891296", wantMember: false},
		{name: "named port", shaName: "64r7b76fx87ma3vwp98v", fnvName: "1534852129", port: ",tcp:80", wantMember: true},
		{name: "other port number", shaName: "64r7b76fx87ma3vwp98v", fnvName: "1534852129", port: ",tcp:81", wantMember: false},
		{name: "other protocol", shaName: "64r7b76fx87ma3vwp98v", fnvName: "1534852129", port: ",udp:80", wantMember: false},
	} {
		for _, hash := range []string{tc.shaName, tc.fnvName} {
			e := newEntry("azure-npm-"+hash, webIP+tc.port)
			var cache membershipCache
			got := cache.belongs(AzureNPM, pod, &e)
			if got != tc.wantMember {
				t.Errorf("%s: belongs in %s = %v, want %v", tc.name, e.Table, got, tc.wantMember)
			}
		}
	}
}

// TestRestoreForSuccessor verifies which sets the IP is restored to when a pod gets it. With a membership rule, those are all
// sets that the pod belongs in. Without one, the pod must be pod A or have the same namespace and labels. Pod A had the
// namespace "ns" and the label app=web.
func TestRestoreForSuccessor(t *testing.T) {
	for _, tc := range []struct {
		name            string
		pod             string // the pod that gets the IP; see parsePodSpec
		wantWithRule    []string
		wantWithoutRule []string
	}{
		{
			name:            "same pod",
			pod:             webPod,
			wantWithRule:    webSets,
			wantWithoutRule: webSets,
		},
		{
			name:            "same labels",
			pod:             "B pending 10.0.0.1 label=app:web",
			wantWithRule:    webSets,
			wantWithoutRule: webSets,
		},
		{
			// Pod B belongs in all of A's sets, but only a rule can tell, because its labels are not identical.
			name:            "additional label",
			pod:             "B run 10.0.0.1 label=app:web label=v:2",
			wantWithRule:    webSets,
			wantWithoutRule: nil,
		},
		{
			// Pod B's labels are too large to cache, so they are read from the API server. They include app=db.
			name:            "oversized labels",
			pod:             "B run 10.0.0.1 label=app:db " + oversizedLabel,
			wantWithRule:    []string{namespaceSet, appKeySet},
			wantWithoutRule: nil,
		},
		{
			name:            "same label key",
			pod:             "B run 10.0.0.1 label=app:db",
			wantWithRule:    []string{namespaceSet, appKeySet},
			wantWithoutRule: nil,
		},
		{
			name:            "other namespace",
			pod:             "B run 10.0.0.1 label=app:web namespace=x",
			wantWithRule:    []string{appKeySet, appWebSet},
			wantWithoutRule: nil,
		},
		{
			// Any pod can forge an annotation, so it does not show that the pod has the IP.
			name:            "annotation only",
			pod:             "B pending annotated=10.0.0.1 label=app:web",
			wantWithRule:    nil,
			wantWithoutRule: nil,
		},
		{
			// A failed pod no longer uses the IP in its status.
			name:            "terminal pod",
			pod:             "B failed 10.0.0.1 label=app:web",
			wantWithRule:    nil,
			wantWithoutRule: nil,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			wantByWriter := map[Writer][]string{npmWriter: tc.wantWithRule, resyncingWriter: tc.wantWithoutRule}
			for writer, want := range wantByWriter {
				withWebIPRemoved(t, writer, func(f *fixture) {
					f.updatePods(tc.pod)
					f.expectSets(want...)
					f.wait(2 * pruneInterval)
					f.expectSets(want...)

					// Whichever pod had the IP in between, a later pod with A's labels is in all of the sets.
					f.deletePods("A", "B")
					f.updatePods("C run 10.0.0.1 label=app:web")
					f.expectSets(webSets...)
				})
			}
		})
	}
}

// TestRestoreAfterRestart verifies that a restarted agent restores members from the saved tombstones, even if their target
// is no longer enforced or configured, or the journal of pod IPs was lost.
func TestRestoreAfterRestart(t *testing.T) {
	for name, reconfigure := range map[string]func(*fixture){
		"unchanged":       func(*fixture) {},
		"Report mode":     func(f *fixture) { f.targets[0].Enforce = false },
		"target removed":  func(f *fixture) { f.targets = nil },
		"checkpoint lost": func(f *fixture) { testutil.NoError(f.T, os.Remove(filepath.Join(f.dir, journalName))) },
	} {
		t.Run(name, func(t *testing.T) {
			withWebIPRemoved(t, npmWriter, func(f *fixture) {
				f.shutDown()
				reconfigure(f)
				f.setAPIPods(webPod) // pod A gets its IP back while the agent is down
				f.startAndSync()
				f.expectSets(webSets...)
			})
		})
	}
}

// TestTombstonesAreSavedBeforeRemoval verifies that the tombstones are on disk by the time their members are removed, and
// that they are ignored after a reboot.
func TestTombstonesAreSavedBeforeRemoval(t *testing.T) {
	withSets(t, npmWriter, func(f *fixture) {
		var saved map[string]tombstone
		f.sets.onRemove = func() { saved = testutil.Must(f.Journal.loadTombstones(f.BootID)) }
		f.addWebPod()
		f.releaseWebIP()

		if len(saved) != len(webSets) {
			t.Errorf("journal had %d tombstones at the time of the removal, want %d", len(saved), len(webSets))
		}
		if got := testutil.Must(f.Journal.loadTombstones("next boot")); len(got) != 0 {
			t.Errorf("tombstones survived a reboot: %v", got)
		}
	})
}

// TestSetMembersAreKept verifies that a released IP stays in its sets if it may still be in use, or if the Scrubber could not
// restore it later. In each case, setup adds the obstacle, and then pod A releases its IP.
func TestSetMembersAreKept(t *testing.T) {
	for _, tc := range []struct {
		name        string
		wantFinding string
		wantState   dataplane.TableState
		setup       func(*fixture)
	}{
		{
			// A host route shows that a sandbox still has the IP.
			name:        "route to the IP",
			wantFinding: "Keep SandboxExists",
			wantState:   dataplane.StateOK,
			setup:       func(f *fixture) { f.routeWebIP("veth0") },
		},
		{
			// Without the Node's pod CIDRs, the Scrubber cannot tell whether the IP will stay on this node.
			name:        "Node unreadable",
			wantFinding: "Keep Unconfirmed",
			wantState:   dataplane.StateOK,
			setup:       func(f *fixture) { f.api.cidrErr = errors.New("forbidden") },
		},
		{
			// The writer never adds a member again, and without a membership rule, neither could the Scrubber.
			name:        "report-only",
			wantFinding: "Keep ReportOnly",
			wantState:   dataplane.StateOK,
			setup:       func(f *fixture) { f.targets[0].Writer.Membership = "" },
		},
		{
			// With this writer, members are restored for pods with pod A's labels, but those are too large to cache. The update
			// also takes A's IP out of its status.
			name:        "oversized labels",
			wantFinding: "Keep Unattributed",
			wantState:   dataplane.StateOK,
			setup: func(f *fixture) {
				f.targets[0].Writer = resyncingWriter
				f.updatePods("A run label=app:web " + oversizedLabel)
			},
		},
		{
			name:        "journal unwritable",
			wantFinding: "Keep Unconfirmed",
			wantState:   dataplane.StateUnavailable,
			setup: func(f *fixture) {
				// A directory in place of the temporary file makes saves fail.
				testutil.NoError(f.T, os.MkdirAll(filepath.Join(f.dir, tombstonesName+".new"), 0o700))
			},
		},
		{
			// The store already holds the maximum number of tombstones.
			name:        "journal full",
			wantFinding: "Keep JournalFull",
			wantState:   dataplane.StateUnavailable,
			setup: func(f *fixture) {
				f.tombstones.mu.Lock()
				defer f.tombstones.mu.Unlock()
				for i := range maxTombstones {
					filler := tombstone{Set: npmSet(namespaceSet), Text: fmt.Sprint(i)}
					f.tombstones.items[filler.id()] = filler
				}
			},
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withSets(t, npmWriter, func(f *fixture) {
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

// TestForeignSetsAndIPsAreKept verifies that a released IP is kept in a set that its pod did not belong in, and in any set
// if the IP is outside the node's pod CIDR.
func TestForeignSetsAndIPsAreKept(t *testing.T) {
	withSets(t, npmWriter, func(f *fixture) {
		// Pod A's IP is in the set for a label that it does not have. Pod B's IP is in the right set, but is outside the pod
		// CIDR.
		f.sets.addMember(npmSet("podlabel-other"), "10.0.0.1")
		f.sets.addMember(npmSet(namespaceSet), "10.9.0.1") // the pod CIDR is 10.0.0.0/24
		f.updatePods("A run 10.0.0.1", "B run 10.9.0.1")
		f.releaseIPsOf("A", "B")
		f.wait(f.gracePeriod + time.Second)
		f.expectFinding("sets", "10.0.0.1", "Keep Unattributed")
		f.expectFinding("sets", "10.9.0.1", "Keep NotNodeLocal")
	})
}

// TestIPReusedWithinGracePeriod verifies the sets of an IP that a pod with another label value gets before the grace period
// ends. With a membership rule, the IP is removed from the one set that the new pod does not belong in. Without a rule, it
// stays in all of them.
func TestIPReusedWithinGracePeriod(t *testing.T) {
	wantByWriter := map[Writer][]string{
		npmWriter:       {namespaceSet, appKeySet}, // has a membership rule
		resyncingWriter: webSets,                   // has none
	}
	for writer, want := range wantByWriter {
		withSets(t, writer, func(f *fixture) {
			f.addWebPod()

			// Pod B, labeled app=other, has the IP and a route to it by the time pod A, labeled app=web, releases it.
			f.routeWebIP("veth0")
			f.updatePods("B run 10.0.0.1 label=app:other")
			f.releaseWebIP()
			f.expectSets(want...)

			// Once it is relabeled, pod B belongs in all sets.
			f.updatePods("B run 10.0.0.1 label=app:web")
			f.expectSets(webSets...)
		})
	}
}

// TestRestoredMemberIsRevokedAfterRelabel verifies that, even after a restart, an enforcing agent removes a restored member
// once the API server confirms that the pod's labels no longer match the set. Pod A's label changes from app=web to app=db, so
// it no longer belongs in the set for app=web.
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
			withWebIPRemoved(t, npmWriter, func(f *fixture) {
				// Pod A gets its IP back, which restores its members. Then the agent restarts.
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
				f.expectSets(tc.wantSets...)
			})
		})
	}
}

// TestRestoreBeforeStatusShowsIP verifies that members are restored for a pod whose status does not show the IP yet, if a
// sandbox or a host route reveals which pod has it. In each case, pod A has released the IP and is still running.
func TestRestoreBeforeStatusShowsIP(t *testing.T) {
	for _, tc := range []struct {
		name     string
		wantSets []string
		setup    func(*fixture)
	}{
		{
			// Pod A is the only pod without an IP, so the route must be that of its new sandbox.
			name:     "route",
			wantSets: webSets,
			setup:    func(f *fixture) { f.routeWebIP("veth0") },
		},
		{
			// Pod B is waiting for an IP too, so the route could belong to either pod.
			name:     "route may be another pod's",
			wantSets: nil,
			setup: func(f *fixture) {
				f.updatePods("B pending")
				f.routeWebIP("veth0")
			},
		},
		{
			// Pod B's status shows the IP. It shares only its namespace with pod A.
			name:     "route is another pod's",
			wantSets: []string{namespaceSet},
			setup: func(f *fixture) {
				f.updatePods("B run 10.0.0.1")
				f.routeWebIP("veth0")
			},
		},
		{
			// Although pod B is waiting for an IP too, the container runtime shows that pod A's sandbox has this one.
			name:     "sandbox",
			wantSets: webSets,
			setup: func(f *fixture) {
				f.updatePods("B pending")
				f.useSandbox("A 10.0.0.1")
			},
		},
		{
			// Pod A's status still lists the IP of a sandbox that it has lost. Its new sandbox has the released IP.
			name:     "status shows the previous IP",
			wantSets: webSets,
			setup: func(f *fixture) {
				f.updatePods("A run sandboxlost 10.0.0.9 label=app:web")
				f.useSandbox("A 10.0.0.1")
			},
		},
		{
			// The Scrubber falls back to host routes.
			name:     "runtime is down",
			wantSets: webSets,
			setup: func(f *fixture) {
				f.runtime = &fakeRuntime{err: errors.New("unavailable")}
				f.configure()
				f.routeWebIP("veth0")
			},
		},
		{
			// Pod B's sandbox has the IP. That pod shares only its namespace with pod A.
			name:     "sandbox of another pod",
			wantSets: []string{namespaceSet},
			setup: func(f *fixture) {
				f.updatePods("B pending")
				f.useSandbox("B 10.0.0.1")
			},
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withWebIPRemoved(t, npmWriter, func(f *fixture) {
				tc.setup(f)
				f.wait(2 * maintenanceInterval) // two consecutive checks must find the IP in use
				f.expectSets(tc.wantSets...)
			})
		})
	}
}

// TestObsoleteTombstonesAreDropped verifies that a tombstone no longer awaits a restore, in memory or in the journal, once
// the writer has added its member again or has replaced its set. Each case starts with three tombstones.
func TestObsoleteTombstonesAreDropped(t *testing.T) {
	// swapSets destroys all sets, and recreates the namespace's set with only another pod's IP in it.
	swapSets := func(f *fixture) {
		f.sets.destroyAll()
		f.sets.addMember(npmSet(namespaceSet), "10.0.0.2")
	}
	for _, tc := range []struct {
		name           string
		writer         Writer
		change         func(*fixture)
		wantTombstones int // that still await a restore
	}{
		{
			// Only the tombstone of that one member is affected.
			name:           "member added again",
			writer:         npmWriter,
			change:         func(f *fixture) { f.sets.addMember(npmSet(namespaceSet), webIP) },
			wantTombstones: 2,
		},
		{
			name:           "sets destroyed",
			writer:         npmWriter,
			change:         func(f *fixture) { f.sets.destroyAll() },
			wantTombstones: 0,
		},
		{
			name:           "set swapped without a rule",
			writer:         resyncingWriter,
			change:         swapSets,
			wantTombstones: 0,
		},
		{
			name:           "set swapped with a rule",
			writer:         npmWriter,
			change:         swapSets,
			wantTombstones: 0,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withWebIPRemoved(t, tc.writer, func(f *fixture) {
				f.wait(time.Minute)
				tc.change(f)
				f.wait(pruneInterval)

				// A tombstone whose member is back in its set may stay in the journal, but it is marked as restored.
				saved := testutil.Must(f.Journal.loadTombstones(f.BootID))
				maps.DeleteFunc(saved, func(_ string, t tombstone) bool { return t.Restored })
				got := f.Tombstones()["sets"]
				if got != tc.wantTombstones || len(saved) != tc.wantTombstones {
					t.Errorf("got %d tombstones and %v in the journal, want %d",
						got, slices.Sorted(maps.Keys(saved)), tc.wantTombstones)
				}
			})
		})
	}
}

// TestFailedRestoreIsReportedAndRetried verifies that each failed restore is passed to OnRestore, and is retried after
// restoreRetryInterval.
func TestFailedRestoreIsReportedAndRetried(t *testing.T) {
	withWebIPRemoved(t, npmWriter, func(f *fixture) {
		f.sets.setRestoreErr(errors.New("set is full"))
		f.updatePods(webPod) // pod A gets its IP back
		f.expectNoSets()
		if got := f.failedRestores.Load(); got != 3 {
			t.Errorf("got %d failed restores, want one for each of the 3 sets", got)
		}

		f.sets.setRestoreErr(nil)
		f.wait(restoreRetryInterval)
		f.expectSets(webSets...)
	})
}

// TestCorruptTombstonesAreReported verifies that an agent that starts with a corrupt tombstones file quarantines it, and
// reports that as a failed restore.
func TestCorruptTombstonesAreReported(t *testing.T) {
	withWebIPRemoved(t, npmWriter, func(f *fixture) {
		f.shutDown()
		file := filepath.Join(f.dir, tombstonesName)
		testutil.NoError(t, os.Truncate(file, 200)) // cut off the end of the file
		f.startAndSync()

		if _, err := os.Stat(file + quarantineSuffix); err != nil {
			t.Errorf("the file was not quarantined: %v", err)
		}
		if got := f.failedRestores.Load(); got != 1 {
			t.Errorf("got %d failed restores, want 1", got)
		}
	})
}

// TestRestoreDoesNotWaitForSweep blocks the API request that a sweep sends after its removal, and verifies that
// members are restored in the meantime.
func TestRestoreDoesNotWaitForSweep(t *testing.T) {
	withSets(t, npmWriter, func(f *fixture) {
		unblock := make(chan struct{})
		defer close(unblock)
		f.sets.onRemove = func() { f.onResponse(func(string) { <-unblock }) }
		f.addWebPod()
		f.releaseWebIP()
		f.expectNoSets()

		// The sweep is still blocked when pod A gets its IP back.
		f.updatePods(webPod)
		f.expectSets(webSets...)
	})
}

// TestPendingPodAnnotationExpires verifies that a pending pod that lists an IP in an annotation protects the IP's members
// only for a limited time after its creation.
func TestPendingPodAnnotationExpires(t *testing.T) {
	withSets(t, npmWriter, func(f *fixture) {
		f.addWebPod()

		// Pod B is created now, and lists pod A's IP in an annotation. A pod spec gives times as offsets from testutil.Epoch.
		createdNow := fmt.Sprint("created=", time.Since(testutil.Epoch))
		f.updatePods("B pending annotated=10.0.0.1 " + createdNow)
		f.releaseWebIP()
		f.expectFinding("sets", webIP, "Keep IPInAnnotation")

		// The annotation has expired by the time of the next check.
		f.wait(recheckInterval)
		f.expectNoSets()
	})
}

// TestPaddedLabelsDoNotKeepPredecessorsSets verifies that a pod cannot stay in the sets of its IP's previous pod by making
// its labels too large to cache.
func TestPaddedLabelsDoNotKeepPredecessorsSets(t *testing.T) {
	withSets(t, npmWriter, func(f *fixture) {
		f.addWebPod()

		// Pod B takes over the IP with the label app=other and an oversized one. The IP must leave the set for app=web.
		f.updatePods("B run 10.0.0.1 label=app:other " + oversizedLabel)
		f.releaseWebIP()
		f.expectSets(namespaceSet, appKeySet)

		// The oversized pod must not cause API requests when other pods change.
		f.wait(time.Minute)
		f.onResponse(func(request string) { t.Errorf("update of an unrelated pod caused request %q", request) })
		f.updatePods("C run 10.0.0.3")
		f.wait(time.Second)
	})
}

// TestSandboxOverridesStaleStatusOfAnotherPod verifies that an IP stays in pod A's sets while A's sandbox has it, even
// though the API server shows the IP in the status of a pod in another namespace.
func TestSandboxOverridesStaleStatusOfAnotherPod(t *testing.T) {
	withSets(t, npmWriter, func(f *fixture) {
		f.useSandbox("A 10.0.0.1") // the container runtime reports that pod A's sandbox has the IP
		f.addWebPod()
		f.updatePods("B run 10.0.0.1 namespace=other")
		f.releaseWebIP()
		f.expectSets(webSets...)
	})
}

// TestRevocationSurvivesCrashAfterRestore simulates a crash before a restore is saved in the journal. The next agent must
// still remove the restored member that the relabeled pod no longer belongs in.
func TestRevocationSurvivesCrashAfterRestore(t *testing.T) {
	withWebIPRemoved(t, npmWriter, func(f *fixture) {
		// Keep a copy of the saved tombstones. Then pod A gets its IP back, which restores its members.
		f.wait(time.Minute)
		beforeRestore := testutil.Must(f.Journal.loadTombstones(f.BootID))
		f.updatePods(webPod)
		f.expectSets(webSets...)

		// Replace the saved tombstones with those from before the restore, and change the label from app=web to
		// app=db while the agent is down. The IP must leave only the set for app=web.
		f.shutDown()
		testutil.NoError(t, f.Journal.saveTombstones(f.BootID, beforeRestore))
		f.updatePods("A run 10.0.0.1 label=app:db")
		f.startAndSync()
		f.wait(maintenanceInterval)
		f.expectSets(namespaceSet, appKeySet)
	})
}

// TestLaggingWatchDoesNotFlapMembers verifies that a restored member is removed again only if the cache and the API server
// agree that the pod does not belong in that set. Otherwise the Scrubber would remove and restore it in a loop.
func TestLaggingWatchDoesNotFlapMembers(t *testing.T) {
	withWebIPRemoved(t, npmWriter, func(f *fixture) {
		f.wait(time.Minute)
		f.sets.onRemove = func() { t.Error("removed a member on which the cache and the API server disagree") }
		f.updatePods(webPod) // pod A gets its IP back
		f.expectSets(webSets...)

		// According to the API server, the pod does not belong in its namespace's set. According to the cache, it does not
		// belong in its label's set.
		f.setAPIPods("A run 10.0.0.1 label=app:web namespace=other")
		f.setCachedPod("A run 10.0.0.1 label=app:db")
		f.wait(time.Minute) // the onRemove hook fails the test on any removal
	})
}

// TestSetReplacedDuringRemoval verifies that if a set is replaced between the read and the removal, the member that was
// removed from the new set is still restored. The writer recreates only one of the three sets, so only that member can be.
func TestSetReplacedDuringRemoval(t *testing.T) {
	withSets(t, npmWriter, func(f *fixture) {
		f.sets.onRemove = func() {
			f.sets.destroyAll()
			f.sets.addMember(npmSet(namespaceSet), webIP)
		}
		f.addWebPod()
		f.releaseWebIP()
		f.wait(pruneInterval)
		f.expectNoSets()

		f.updatePods(webPod) // pod A gets its IP back
		f.expectSets(namespaceSet)
	})
}

// TestPodsWithFewMembersAreRestoredFirst verifies that a pod with many labels does not delay the restore for another pod.
func TestPodsWithFewMembersAreRestoredFirst(t *testing.T) {
	withWebIPRemoved(t, npmWriter, func(f *fixture) {
		// webIP has three tombstones. Give 10.0.0.2 a hundred, by having pod B, which has that many labels,
		// get the IP and release it.
		manyLabels := ""
		for i := range 100 {
			manyLabels += fmt.Sprint(" label=k", i)
			f.sets.addMember(npmSet(fmt.Sprint("podlabel-k", i)), "10.0.0.2")
		}
		f.updatePods("B run 10.0.0.2"+manyLabels, "B run"+manyLabels)
		f.wait(time.Minute)

		// New pods get both IPs at once, and need their members. The pod with many labels is listed first.
		pods := []podip.Pod{
			parsePodSpec("C run 10.0.0.2" + manyLabels),
			parsePodSpec("D run 10.0.0.1 label=app:web"),
		}
		f.restoreForHolders(t.Context(), holdersByIP(pods))

		want := []netip.Addr{testutil.IP(webIP), testutil.IP("10.0.0.2")}
		if got := slices.Compact(f.sets.restoredIPs); !slices.Equal(got, want) {
			t.Errorf("got restore order %v, want %v", got, want)
		}
	})
}

// TestRepeatedRemovalKeepsTombstones verifies that a second attempt to remove members, which finds them already missing,
// does not discard the tombstones of the first.
func TestRepeatedRemovalKeepsTombstones(t *testing.T) {
	withWebIPRemoved(t, npmWriter, func(f *fixture) {
		testutil.Must(f.removeWithTombstones(t.Context(), f.tombstones.list()))

		// When pod A gets its IP back, all of its members are still restored.
		f.updatePods(webPod)
		f.expectSets(webSets...)
	})
}
