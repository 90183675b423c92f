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

var (
	npmWriter       = Writer{Behavior: Caching, Membership: AzureNPM}
	resyncingWriter = Writer{Behavior: Resyncing, Contents: ContentsAllowedPods}
)

var oversizedLabel = "label=x:" + strings.Repeat("x", 5000)

// npmSet returns the kernel name of an Azure NPM set.
func npmSet(name string) string { return azureNPMSetNames(name)[0] }

// withSets runs test with a Scrubber that enforces an initially empty fakeSets with the given writer.
func withSets(t *testing.T, writer Writer, test func(*fixture)) {
	// Prefer tmpfs, because fsync would dominate the run time of the randomized test.
	dir, err := os.MkdirTemp("/dev/shm", "unstale")
	if err != nil {
		dir = t.TempDir()
	}
	defer os.RemoveAll(dir)
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, dir, "")
		f.targets = []Target{{Name: "sets", Table: f.sets, Writer: writer, Scope: ScopeCluster, Enforce: true}}
		f.startAndSync(false)
		defer f.shutDown()
		synctest.Wait()
		test(f)
	})
}

const (
	webIP   = "10.0.0.1"
	webPod  = "A run 10.0.0.1 label=app:web"
	webSets = "ns-ns podlabel-app podlabel-app:web"
)

// addWebPod starts pod A and adds it to its sets.
func (f *fixture) addWebPod() {
	f.updatePods(webPod)
	for set := range strings.FieldsSeq(webSets) {
		f.sets.setMember(npmSet(set), webIP, true)
	}
}

// releaseWebIP clears the IP of pod A and waits for the grace period.
func (f *fixture) releaseWebIP() {
	f.updatePods("A run label=app:web")
	f.wait(f.gracePeriod + time.Second)
}

// withTombstones runs test after the IP of pod A has been removed from all of its sets.
func withTombstones(t *testing.T, writer Writer, test func(*fixture)) {
	withSets(t, writer, func(f *fixture) {
		f.addWebPod()
		f.releaseWebIP()
		f.expectSets("")
		test(f)
	})
}

// expectSets checks which of webSets contain webIP, without advancing the clock.
func (f *fixture) expectSets(want string) {
	f.Helper()
	synctest.Wait()
	got := slices.DeleteFunc(strings.Fields(webSets), func(set string) bool { return !f.sets.has(npmSet(set), webIP) })
	if strings.Join(got, " ") != want {
		f.Errorf("%s is in %v, want [%s]", webIP, got, want)
	}
}

// routeWebIP adds a host route to webIP, as a CNI plugin does for a sandbox.
func (f *fixture) routeWebIP(link string) {
	f.setHost(func(host *dataplane.HostState) { host.Routes = map[netip.Addr]string{testutil.IP(webIP): link} }, nil)
}

// The set names were read from the kernel under Azure NPM at cbd7560c (SHA-256) and c8d43f767 (FNV-1a).
func TestAzureNPMMembership(t *testing.T) {
	pod := &podip.Identity{
		Namespace:  "row-1",
		Labels:     map[string]string{"app": "web"},
		NamedPorts: []podip.NamedPort{{Name: "http", Protocol: "TCP", Port: 80}},
	}
	for _, tc := range []struct {
		name, sha, fnv, port string
		want                 bool
	}{
		{"namespace", "3ekbnvvm268bhprx4t6f", "743643445", "", true},
		{"label key", "26imkjirbx3x5k9h8jli", "3717707100", "", true},
		{"label", "59kyrqgp6q7laa0ahopm", "504389988", "", true},
		{"other label", "y4j5fg7eq64r848vd9dw", "1675891296", "", false},
		{"named port", "64r7b76fx87ma3vwp98v", "1534852129", ",tcp:80", true},
		{"other port number", "64r7b76fx87ma3vwp98v", "1534852129", ",tcp:81", false},
		{"other protocol", "64r7b76fx87ma3vwp98v", "1534852129", ",udp:80", false},
	} {
		for _, hash := range []string{tc.sha, tc.fnv} {
			e := newEntry("azure-npm-"+hash, webIP+tc.port)
			if got := new(membershipCache).belongs(AzureNPM, pod, &e); got != tc.want {
				t.Errorf("%s: belongs in %s = %v, want %v", tc.name, e.Table, got, tc.want)
			}
		}
	}
}

// TestRestoreForSuccessor checks which members are restored when a pod gets the IP, with and without a membership rule.
func TestRestoreForSuccessor(t *testing.T) {
	for _, tc := range []struct{ name, pod, withRule, withoutRule string }{
		{"same pod", webPod, webSets, webSets},
		{"same labels", "B pending 10.0.0.1 label=app:web", webSets, webSets},
		{"additional label", "B run 10.0.0.1 label=app:web label=v:2", webSets, ""},
		{"oversized labels", "B run 10.0.0.1 label=app:db " + oversizedLabel, "ns-ns podlabel-app", ""},
		{"same label key", "B run 10.0.0.1 label=app:db", "ns-ns podlabel-app", ""},
		{"other namespace", "B run 10.0.0.1 label=app:web namespace=x", "podlabel-app podlabel-app:web", ""},
		{"annotation only", "B pending annotated=10.0.0.1 label=app:web", "", ""},
		{"terminal pod", "B failed 10.0.0.1 label=app:web", "", ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			for writer, want := range map[Writer]string{npmWriter: tc.withRule, resyncingWriter: tc.withoutRule} {
				withTombstones(t, writer, func(f *fixture) {
					f.updatePods(tc.pod)
					f.expectSets(want)
					f.wait(2 * pruneInterval)
					f.expectSets(want)

					// Tombstones outlive unrelated successors.
					f.deletePods("A", "B")
					f.updatePods("C run 10.0.0.1 label=app:web")
					f.expectSets(webSets)
				})
			}
		})
	}
}

func TestRestoreAfterRestart(t *testing.T) {
	for name, reconfigure := range map[string]func(*fixture){
		"unchanged":       func(*fixture) {},
		"Report mode":     func(f *fixture) { f.targets[0].Enforce = false },
		"target removed":  func(f *fixture) { f.targets = nil },
		"checkpoint lost": func(f *fixture) { testutil.NoError(f.T, os.Remove(filepath.Join(f.dir, journalName))) },
	} {
		t.Run(name, func(t *testing.T) {
			withTombstones(t, npmWriter, func(f *fixture) {
				f.shutDown()
				reconfigure(f)
				f.setAPIPods(webPod)
				f.startAndSync(false)
				f.expectSets(webSets)
			})
		})
	}
}

func TestTombstonesAreSavedBeforeRemoval(t *testing.T) {
	withSets(t, npmWriter, func(f *fixture) {
		var saved map[string]tombstone
		f.sets.onRemove = func() { saved = testutil.Must(f.Journal.loadTombstones(f.BootID)) }
		f.addWebPod()
		f.releaseWebIP()
		if len(saved) != 3 {
			t.Errorf("journal had %d tombstones at the time of the removal, want 3", len(saved))
		}
		if got := testutil.Must(f.Journal.loadTombstones("next boot")); len(got) != 0 {
			t.Errorf("tombstones survived a reboot: %v", got)
		}
	})
}

func TestSetMembersAreKept(t *testing.T) {
	for _, tc := range []struct {
		name, want string
		state      dataplane.TableState
		setup      func(*fixture)
	}{
		{"route to the IP", "Keep SandboxExists", dataplane.StateOK, func(f *fixture) { f.routeWebIP("veth0") }},
		{"Node unreadable", "Keep Unconfirmed", dataplane.StateOK, func(f *fixture) { f.api.cidrErr = errors.New("forbidden") }},
		{"report-only", "Keep ReportOnly", dataplane.StateOK, func(f *fixture) { f.targets[0].Writer.Membership = "" }},
		{"oversized labels", "Keep Unattributed", dataplane.StateOK, func(f *fixture) {
			f.targets[0].Writer = resyncingWriter
			f.updatePods("A run label=app:web " + oversizedLabel)
		}},
		{"journal unwritable", "Keep Unconfirmed", dataplane.StateUnavailable, func(f *fixture) {
			testutil.NoError(f.T, os.MkdirAll(filepath.Join(f.dir, tombstonesName+".new"), 0o700))
		}},
		{"journal full", "Keep JournalFull", dataplane.StateUnavailable, func(f *fixture) {
			f.tombstones.mu.Lock()
			defer f.tombstones.mu.Unlock()
			for i := range maxTombstones {
				filler := tombstone{Set: npmSet("ns-ns"), Text: fmt.Sprint(i)}
				f.tombstones.items[filler.id()] = filler
			}
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withSets(t, npmWriter, func(f *fixture) {
				f.addWebPod()
				tc.setup(f)
				f.releaseWebIP()
				f.expectSets(webSets)
				f.expectFinding("sets", webIP, tc.want)
				f.expectState("sets", tc.state, "")
			})
		})
	}
}

func TestForeignSetsAndIPsAreKept(t *testing.T) {
	withSets(t, npmWriter, func(f *fixture) {
		f.sets.setMember(npmSet("podlabel-other"), "10.0.0.1", true)
		f.sets.setMember(npmSet("ns-ns"), "10.9.0.1", true)
		f.updatePods("A run 10.0.0.1", "B run 10.9.0.1", "A run", "B run")
		f.wait(f.gracePeriod + time.Second)
		f.expectFinding("sets", "10.0.0.1", "Keep Unattributed")
		f.expectFinding("sets", "10.9.0.1", "Keep NotNodeLocal")
	})
}

func TestIPReusedWithinGracePeriod(t *testing.T) {
	for writer, want := range map[Writer]string{npmWriter: "ns-ns podlabel-app", resyncingWriter: webSets} {
		withSets(t, writer, func(f *fixture) {
			f.addWebPod()
			f.routeWebIP("veth0")
			f.updatePods("B run 10.0.0.1 label=app:other")
			f.releaseWebIP()
			f.expectSets(want)
			f.updatePods("B run 10.0.0.1 label=app:web")
			f.expectSets(webSets)
		})
	}
}

// TestRestoredMemberIsRevokedAfterRelabel verifies that, even after a restart, an enforcing agent removes a restored
// member once the API server confirms that the pod's labels no longer match the set.
func TestRestoredMemberIsRevokedAfterRelabel(t *testing.T) {
	for enforce, want := range map[bool]string{true: "ns-ns podlabel-app", false: webSets} {
		withTombstones(t, npmWriter, func(f *fixture) {
			f.wait(time.Minute)
			f.updatePods(webPod)
			f.expectSets(webSets)
			f.shutDown()
			f.targets[0].Enforce = enforce
			f.startAndSync(false)

			f.UpdatePod(testutil.ParsePod("A", strings.Fields("run 10.0.0.1 label=app:db"))) // only in the cache
			f.wait(time.Minute)
			f.expectSets(webSets)
			f.updatePods("A run 10.0.0.1 label=app:db")
			f.expectSets(want)
		})
	}
}

func TestRestoreBeforeStatusShowsIP(t *testing.T) {
	useRuntime := func(f *fixture, sandbox string) {
		f.runtime = &fakeRuntime{}
		f.runtime.setSandboxes(sandbox)
		f.configure()
	}
	for _, tc := range []struct {
		name, want string
		setup      func(*fixture)
	}{
		{"route", webSets, func(f *fixture) { f.routeWebIP("veth0") }},
		{"route may be another pod's", "", func(f *fixture) { f.updatePods("B pending"); f.routeWebIP("veth0") }},
		{"route is another pod's", "ns-ns", func(f *fixture) { f.updatePods("B run 10.0.0.1"); f.routeWebIP("veth0") }},
		{"sandbox", webSets, func(f *fixture) { f.updatePods("B pending"); useRuntime(f, "A 10.0.0.1") }},
		{"status shows the previous IP", webSets, func(f *fixture) {
			f.updatePods("A run sandboxlost 10.0.0.9 label=app:web")
			useRuntime(f, "A 10.0.0.1")
		}},
		{"runtime is down", webSets, func(f *fixture) {
			f.runtime = &fakeRuntime{err: errors.New("unavailable")}
			f.configure()
			f.routeWebIP("veth0")
		}},
		{"sandbox of another pod", "ns-ns", func(f *fixture) { f.updatePods("B pending"); useRuntime(f, "B 10.0.0.1") }},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withTombstones(t, npmWriter, func(f *fixture) {
				tc.setup(f)
				f.wait(2 * maintenanceInterval)
				f.expectSets(tc.want)
			})
		})
	}
}

func TestObsoleteTombstonesAreDropped(t *testing.T) {
	swap := func(f *fixture) { f.sets.destroyAll(); f.sets.setMember(npmSet("ns-ns"), "10.0.0.2", true) }
	for _, tc := range []struct {
		name   string
		writer Writer
		change func(*fixture)
		want   int
	}{
		{"member added again", npmWriter, func(f *fixture) { f.sets.setMember(npmSet("ns-ns"), webIP, true) }, 2},
		{"sets destroyed", npmWriter, func(f *fixture) { f.sets.destroyAll() }, 0},
		{"set swapped without a rule", resyncingWriter, swap, 0},
		{"set swapped with a rule", npmWriter, swap, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withTombstones(t, tc.writer, func(f *fixture) {
				f.wait(time.Minute)
				tc.change(f)
				f.wait(pruneInterval)
				saved := testutil.Must(f.Journal.loadTombstones(f.BootID))
				maps.DeleteFunc(saved, func(_ string, t tombstone) bool { return t.Restored })
				if got := f.Tombstones()["sets"]; got != tc.want || len(saved) != tc.want {
					t.Errorf("got %d tombstones and %v in the journal, want %d", got, slices.Sorted(maps.Keys(saved)), tc.want)
				}
			})
		})
	}
}

func TestFailedRestoreIsReportedAndRetried(t *testing.T) {
	withTombstones(t, npmWriter, func(f *fixture) {
		f.sets.update(func() { f.sets.restoreErr = errors.New("set is full") })
		f.updatePods(webPod)
		f.expectSets("")
		if got := f.failedRestores.Load(); got != 3 {
			t.Errorf("got %d failed restores, want 3", got)
		}
		f.sets.update(func() { f.sets.restoreErr = nil })
		f.wait(restoreRetryInterval)
		f.expectSets(webSets)
	})
}

func TestCorruptTombstonesAreReported(t *testing.T) {
	withTombstones(t, npmWriter, func(f *fixture) {
		f.shutDown()
		file := filepath.Join(f.dir, tombstonesName)
		testutil.NoError(t, os.Truncate(file, 200))
		f.startAndSync(false)
		if _, err := os.Stat(file + quarantineSuffix); err != nil || f.failedRestores.Load() != 1 {
			t.Errorf("got %d failed restores, want 1; quarantined file: %v", f.failedRestores.Load(), err)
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
		f.expectSets("")
		f.updatePods(webPod)
		f.expectSets(webSets)
	})
}

func TestPendingPodAnnotationExpires(t *testing.T) {
	withSets(t, npmWriter, func(f *fixture) {
		f.addWebPod()
		f.updatePods(fmt.Sprint("B pending annotated=10.0.0.1 created=", time.Since(testutil.Epoch)))
		f.releaseWebIP()
		f.expectFinding("sets", webIP, "Keep IPInAnnotation")
		f.wait(recheckInterval)
		f.expectSets("")
	})
}

func TestPaddedLabelsDoNotKeepPredecessorsSets(t *testing.T) {
	withSets(t, npmWriter, func(f *fixture) {
		f.addWebPod()
		f.updatePods("B run 10.0.0.1 label=app:other " + oversizedLabel)
		f.releaseWebIP()
		f.expectSets("ns-ns podlabel-app")

		// The oversized pod must not cause API requests when other pods change.
		f.wait(time.Minute)
		f.onResponse(func(request string) { t.Errorf("update of an unrelated pod caused request %q", request) })
		f.updatePods("C run 10.0.0.3")
		f.wait(time.Second)
	})
}

func TestSandboxOverridesStaleStatusOfAnotherPod(t *testing.T) {
	withSets(t, npmWriter, func(f *fixture) {
		f.runtime = &fakeRuntime{}
		f.runtime.setSandboxes("A 10.0.0.1")
		f.configure()
		f.addWebPod()
		f.updatePods("B run 10.0.0.1 namespace=other")
		f.releaseWebIP()
		f.expectSets(webSets)
	})
}

// TestRevocationSurvivesCrashAfterRestore simulates a crash before a restore is saved in the journal. The next agent must
// still remove the restored member that the relabeled pod no longer belongs in.
func TestRevocationSurvivesCrashAfterRestore(t *testing.T) {
	withTombstones(t, npmWriter, func(f *fixture) {
		f.wait(time.Minute)
		unflushed := testutil.Must(f.Journal.loadTombstones(f.BootID))
		f.updatePods(webPod)
		f.expectSets(webSets)
		f.shutDown()
		testutil.NoError(t, f.Journal.saveTombstones(f.BootID, unflushed))
		f.updatePods("A run 10.0.0.1 label=app:db")
		f.startAndSync(false)
		f.wait(maintenanceInterval)
		f.expectSets("ns-ns podlabel-app")
	})
}

func TestLaggingWatchDoesNotFlapMembers(t *testing.T) {
	withTombstones(t, npmWriter, func(f *fixture) {
		f.wait(time.Minute)
		f.sets.onRemove = func() { t.Error("removed a member on which the cache and the API server disagree") }
		f.updatePods(webPod)
		f.expectSets(webSets)
		f.setAPIPods("A run 10.0.0.1 label=app:web namespace=other")
		f.UpdatePod(testutil.ParsePod("A", strings.Fields("run 10.0.0.1 label=app:db")))
		f.wait(time.Minute)
	})
}

// TestSetReplacedDuringRemoval recreates only one of the three sets, so only that membership can be restored.
func TestSetReplacedDuringRemoval(t *testing.T) {
	withSets(t, npmWriter, func(f *fixture) {
		f.sets.onRemove = func() {
			f.sets.destroyAll()
			f.sets.setMember(npmSet("ns-ns"), webIP, true)
		}
		f.addWebPod()
		f.releaseWebIP()
		f.wait(pruneInterval)
		f.expectSets("")
		f.updatePods(webPod)
		f.expectSets("ns-ns")
	})
}

func TestPodsWithFewMembersAreRestoredFirst(t *testing.T) {
	withTombstones(t, npmWriter, func(f *fixture) {
		labels := ""
		for i := range 100 {
			labels += fmt.Sprint(" label=k", i)
			f.sets.setMember(npmSet(fmt.Sprint("podlabel-k", i)), "10.0.0.2", true)
		}
		f.updatePods("B run 10.0.0.2"+labels, "B run"+labels)
		f.wait(time.Minute)
		var pods []podip.Pod
		for _, spec := range []string{"run 10.0.0.2" + labels, "run 10.0.0.1 label=app:web"} {
			pods = append(pods, testutil.ParsePod("C", strings.Fields(spec)))
		}
		f.restoreForHolders(t.Context(), holdersByIP(pods))
		if got := fmt.Sprint(slices.Compact(f.sets.restoredIPs)); got != "[10.0.0.1 10.0.0.2]" {
			t.Errorf("got restore order %s, want [10.0.0.1 10.0.0.2]", got)
		}
	})
}

func TestRepeatedRemovalKeepsTombstones(t *testing.T) {
	withTombstones(t, npmWriter, func(f *fixture) {
		testutil.Must(f.removeWithTombstones(t.Context(), f.tombstones.list()))
		f.updatePods(webPod)
		f.expectSets(webSets)
	})
}
