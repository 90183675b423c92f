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

func npmSet(name string) string { return azureNPMSetNames(name)[0] }

// withSets runs test against a Scrubber that enforces an empty fakeSets.
func withSets(t *testing.T, writer Writer, test func(*fixture)) {
	// Prefer tmpfs, because fsync would dominate the run time of the randomized test.
	dir, err := os.MkdirTemp("/dev/shm", "unstale")
	if err != nil {
		dir = t.TempDir()
	}
	defer os.RemoveAll(dir)
	synctest.Test(t, func(t *testing.T) {
		s := newFixture(t, dir, "")
		s.targets = []Target{{Name: "sets", Table: s.sets, Writer: writer, Scope: ScopeCluster, Enforce: true}}
		s.startAndSync(false)
		defer s.shutDown()
		synctest.Wait()
		test(s)
	})
}

const (
	webIP   = "10.0.0.1"
	webPod  = "A run 10.0.0.1 label=app:web"
	webSets = "ns-ns podlabel-app podlabel-app:web"
)

// addWebPod starts pod A and adds it to its sets.
func (s *fixture) addWebPod() {
	s.updatePods(webPod)
	for set := range strings.FieldsSeq(webSets) {
		s.sets.setMember(npmSet(set), webIP, true)
	}
}

// releaseWebIP clears the IP of pod A and waits for the grace period.
func (s *fixture) releaseWebIP() {
	s.updatePods("A run label=app:web")
	s.wait(s.grace + time.Second)
}

// withTombstones runs test after the IP of pod A has been removed from all of its sets.
func withTombstones(t *testing.T, writer Writer, test func(*fixture)) {
	withSets(t, writer, func(s *fixture) {
		s.addWebPod()
		s.releaseWebIP()
		s.expectSets("")
		test(s)
	})
}

// expectSets checks which of webSets contain webIP, without advancing the clock.
func (s *fixture) expectSets(want string) {
	s.Helper()
	synctest.Wait()
	got := slices.DeleteFunc(strings.Fields(webSets), func(set string) bool { return !s.sets.has(npmSet(set), webIP) })
	if strings.Join(got, " ") != want {
		s.Errorf("%s is in %v, want [%s]", webIP, got, want)
	}
}

func (s *fixture) routeWebIP(link string) {
	s.setHost(func(sim *dataplane.HostState) { sim.Routes = map[netip.Addr]string{testutil.IP(webIP): link} }, nil)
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

func TestRestoreForSuccessor(t *testing.T) {
	for _, tc := range []struct{ name, pod, withRule, withoutRule string }{
		{"same pod", webPod, webSets, webSets},
		{"same labels", "B pending 10.0.0.1 label=app:web", webSets, webSets},
		{"additional label", "B run 10.0.0.1 label=app:web label=v:2", webSets, ""},
		{"oversized labels", "B run 10.0.0.1 label=app:db " + oversizedLabel, "ns-ns podlabel-app", ""},
		{"same label key", "B run 10.0.0.1 label=app:db", "ns-ns podlabel-app", ""},
		{"other namespace", "B run 10.0.0.1 label=app:web namespace=x", "podlabel-app podlabel-app:web", ""},
		{"annotation only", "B pending note=10.0.0.1 label=app:web", "", ""},
		{"terminal pod", "B failed 10.0.0.1 label=app:web", "", ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			for writer, want := range map[Writer]string{npmWriter: tc.withRule, resyncingWriter: tc.withoutRule} {
				withTombstones(t, writer, func(s *fixture) {
					s.updatePods(tc.pod)
					s.expectSets(want)
					s.wait(2 * pruneInterval)
					s.expectSets(want)

					// Tombstones outlive unrelated successors.
					s.deletePods("A", "B")
					s.updatePods("C run 10.0.0.1 label=app:web")
					s.expectSets(webSets)
				})
			}
		})
	}
}

func TestRestoreAfterRestart(t *testing.T) {
	for name, reconfigure := range map[string]func(*fixture){
		"unchanged":       func(*fixture) {},
		"Report mode":     func(s *fixture) { s.targets[0].Enforce = false },
		"target removed":  func(s *fixture) { s.targets = nil },
		"checkpoint lost": func(s *fixture) { testutil.NoError(s.T, os.Remove(filepath.Join(s.dir, journalName))) },
	} {
		t.Run(name, func(t *testing.T) {
			withTombstones(t, npmWriter, func(s *fixture) {
				s.shutDown()
				reconfigure(s)
				s.setAPIPods(webPod)
				s.startAndSync(false)
				s.expectSets(webSets)
			})
		})
	}
}

func TestTombstonesAreSavedBeforeRemoval(t *testing.T) {
	withSets(t, npmWriter, func(s *fixture) {
		var saved map[string]tombstone
		s.sets.onRemove = func() { saved = testutil.Must(s.Journal.loadTombstones(s.BootID)) }
		s.addWebPod()
		s.releaseWebIP()
		if len(saved) != 3 {
			t.Errorf("journal had %d tombstones at the time of the removal, want 3", len(saved))
		}
		if got := testutil.Must(s.Journal.loadTombstones("next boot")); len(got) != 0 {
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
		{"route to the IP", "Keep SandboxExists", dataplane.StateOK, func(s *fixture) { s.routeWebIP("veth0") }},
		{"Node unreadable", "Keep Unconfirmed", dataplane.StateOK, func(s *fixture) { s.api.cidrErr = errors.New("forbidden") }},
		{"report-only", "Keep ReportOnly", dataplane.StateOK, func(s *fixture) { s.targets[0].Writer.Membership = "" }},
		{"oversized labels", "Keep Unattributed", dataplane.StateOK, func(s *fixture) {
			s.targets[0].Writer = resyncingWriter
			s.updatePods("A run label=app:web " + oversizedLabel)
		}},
		{"journal unwritable", "Keep Unconfirmed", dataplane.StateUnavailable, func(s *fixture) {
			testutil.NoError(s.T, os.MkdirAll(filepath.Join(s.dir, tombstonesName+".new"), 0o700))
		}},
		{"journal full", "Keep JournalFull", dataplane.StateUnavailable, func(s *fixture) {
			s.tombstones.mu.Lock()
			defer s.tombstones.mu.Unlock()
			for i := range maxTombstones {
				filler := tombstone{Set: npmSet("ns-ns"), Text: fmt.Sprint(i)}
				s.tombstones.items[filler.id()] = filler
			}
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withSets(t, npmWriter, func(s *fixture) {
				s.addWebPod()
				tc.setup(s)
				s.releaseWebIP()
				s.expectSets(webSets)
				s.expectFinding("sets", webIP, tc.want)
				s.expectState("sets", tc.state, "")
			})
		})
	}
}

func TestForeignSetsAndIPsAreKept(t *testing.T) {
	withSets(t, npmWriter, func(s *fixture) {
		s.sets.setMember(npmSet("podlabel-other"), "10.0.0.1", true)
		s.sets.setMember(npmSet("ns-ns"), "10.9.0.1", true)
		s.updatePods("A run 10.0.0.1", "B run 10.9.0.1", "A run", "B run")
		s.wait(s.grace + time.Second)
		s.expectFinding("sets", "10.0.0.1", "Keep Unattributed")
		s.expectFinding("sets", "10.9.0.1", "Keep NotNodeLocal")
	})
}

func TestIPReusedWithinGracePeriod(t *testing.T) {
	for writer, want := range map[Writer]string{npmWriter: "ns-ns podlabel-app", resyncingWriter: webSets} {
		withSets(t, writer, func(s *fixture) {
			s.addWebPod()
			s.routeWebIP("veth0")
			s.updatePods("B run 10.0.0.1 label=app:other")
			s.releaseWebIP()
			s.expectSets(want)
			s.updatePods("B run 10.0.0.1 label=app:web")
			s.expectSets(webSets)
		})
	}
}

func TestRestoredMemberIsRevokedAfterRelabel(t *testing.T) {
	for enforce, want := range map[bool]string{true: "ns-ns podlabel-app", false: webSets} {
		withTombstones(t, npmWriter, func(s *fixture) {
			s.wait(time.Minute)
			s.updatePods(webPod)
			s.expectSets(webSets)
			s.shutDown()
			s.targets[0].Enforce = enforce
			s.startAndSync(false)

			s.UpdatePod(testutil.ParsePod("A", strings.Fields("run 10.0.0.1 label=app:db"))) // only in the cache
			s.wait(time.Minute)
			s.expectSets(webSets)
			s.updatePods("A run 10.0.0.1 label=app:db")
			s.expectSets(want)
		})
	}
}

func TestRestoreBeforeStatusShowsIP(t *testing.T) {
	useRuntime := func(s *fixture, sandbox string) {
		s.runtime = &fakeRuntime{}
		s.runtime.setSandboxes(sandbox)
		s.configure()
	}
	for _, tc := range []struct {
		name, want string
		setup      func(*fixture)
	}{
		{"route", webSets, func(s *fixture) { s.routeWebIP("veth0") }},
		{"route may be another pod's", "", func(s *fixture) { s.updatePods("B pending"); s.routeWebIP("veth0") }},
		{"route is another pod's", "ns-ns", func(s *fixture) { s.updatePods("B run 10.0.0.1"); s.routeWebIP("veth0") }},
		{"sandbox", webSets, func(s *fixture) { s.updatePods("B pending"); useRuntime(s, "A 10.0.0.1") }},
		{"status shows the previous IP", webSets, func(s *fixture) {
			s.updatePods("A run sandboxlost 10.0.0.9 label=app:web")
			useRuntime(s, "A 10.0.0.1")
		}},
		{"runtime is down", webSets, func(s *fixture) {
			s.runtime = &fakeRuntime{err: errors.New("unavailable")}
			s.configure()
			s.routeWebIP("veth0")
		}},
		{"sandbox of another pod", "ns-ns", func(s *fixture) { s.updatePods("B pending"); useRuntime(s, "B 10.0.0.1") }},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withTombstones(t, npmWriter, func(s *fixture) {
				tc.setup(s)
				s.wait(2 * maintenanceInterval)
				s.expectSets(tc.want)
			})
		})
	}
}

func TestObsoleteTombstonesAreDropped(t *testing.T) {
	swap := func(s *fixture) { s.sets.destroyAll(); s.sets.setMember(npmSet("ns-ns"), "10.0.0.2", true) }
	for _, tc := range []struct {
		name   string
		writer Writer
		change func(*fixture)
		want   int
	}{
		{"member added again", npmWriter, func(s *fixture) { s.sets.setMember(npmSet("ns-ns"), webIP, true) }, 2},
		{"sets destroyed", npmWriter, func(s *fixture) { s.sets.destroyAll() }, 0},
		{"set swapped without a rule", resyncingWriter, swap, 0},
		{"set swapped with a rule", npmWriter, swap, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withTombstones(t, tc.writer, func(s *fixture) {
				s.wait(time.Minute)
				tc.change(s)
				s.wait(pruneInterval)
				saved := testutil.Must(s.Journal.loadTombstones(s.BootID))
				maps.DeleteFunc(saved, func(_ string, t tombstone) bool { return t.Restored })
				if got := s.Tombstones()["sets"]; got != tc.want || len(saved) != tc.want {
					t.Errorf("got %d tombstones and %v in the journal, want %d", got, slices.Sorted(maps.Keys(saved)), tc.want)
				}
			})
		})
	}
}

func TestFailedRestoreIsReportedAndRetried(t *testing.T) {
	withTombstones(t, npmWriter, func(s *fixture) {
		s.sets.update(func() { s.sets.restoreErr = errors.New("set is full") })
		s.updatePods(webPod)
		s.expectSets("")
		if got := s.failedRestores.Load(); got != 3 {
			t.Errorf("got %d failed restores, want 3", got)
		}
		s.sets.update(func() { s.sets.restoreErr = nil })
		s.wait(restoreRetryInterval)
		s.expectSets(webSets)
	})
}

func TestCorruptTombstonesAreReported(t *testing.T) {
	withTombstones(t, npmWriter, func(s *fixture) {
		s.shutDown()
		file := filepath.Join(s.dir, tombstonesName)
		testutil.NoError(t, os.Truncate(file, 200))
		s.startAndSync(false)
		if _, err := os.Stat(file + quarantineSuffix); err != nil || s.failedRestores.Load() != 1 {
			t.Errorf("got %d failed restores, want 1; quarantined file: %v", s.failedRestores.Load(), err)
		}
	})
}

func TestRestoreDoesNotWaitForSweep(t *testing.T) {
	withSets(t, npmWriter, func(s *fixture) {
		unblock := make(chan struct{})
		defer close(unblock)
		s.sets.onRemove = func() { s.onResponse(func(string) { <-unblock }) }
		s.addWebPod()
		s.releaseWebIP()
		s.expectSets("")
		s.updatePods(webPod)
		s.expectSets(webSets)
	})
}

func TestPendingPodAnnotationExpires(t *testing.T) {
	withSets(t, npmWriter, func(s *fixture) {
		s.addWebPod()
		s.updatePods(fmt.Sprint("B pending note=10.0.0.1 created=", time.Since(testutil.Epoch)))
		s.releaseWebIP()
		s.expectFinding("sets", webIP, "Keep IPInAnnotation")
		s.wait(recheckInterval)
		s.expectSets("")
	})
}

func TestPaddedLabelsDoNotKeepPredecessorsSets(t *testing.T) {
	withSets(t, npmWriter, func(s *fixture) {
		s.addWebPod()
		s.updatePods("B run 10.0.0.1 label=app:other " + oversizedLabel)
		s.releaseWebIP()
		s.expectSets("ns-ns podlabel-app")

		s.wait(time.Minute)
		s.onResponse(func(request string) { t.Errorf("update of an unrelated pod caused request %q", request) })
		s.updatePods("C run 10.0.0.3")
		s.wait(time.Second)
	})
}

func TestSandboxOverridesStaleStatusOfAnotherPod(t *testing.T) {
	withSets(t, npmWriter, func(s *fixture) {
		s.runtime = &fakeRuntime{}
		s.runtime.setSandboxes("A 10.0.0.1")
		s.configure()
		s.addWebPod()
		s.updatePods("B run 10.0.0.1 namespace=other")
		s.releaseWebIP()
		s.expectSets(webSets)
	})
}

func TestRevocationSurvivesCrashAfterRestore(t *testing.T) {
	withTombstones(t, npmWriter, func(s *fixture) {
		s.wait(time.Minute)
		unflushed := testutil.Must(s.Journal.loadTombstones(s.BootID))
		s.updatePods(webPod)
		s.expectSets(webSets)
		s.shutDown()
		testutil.NoError(t, s.Journal.saveTombstones(s.BootID, unflushed))
		s.updatePods("A run 10.0.0.1 label=app:db")
		s.startAndSync(false)
		s.wait(maintenanceInterval)
		s.expectSets("ns-ns podlabel-app")
	})
}

func TestLaggingWatchDoesNotFlapMembers(t *testing.T) {
	withTombstones(t, npmWriter, func(s *fixture) {
		s.wait(time.Minute)
		s.sets.onRemove = func() { t.Error("removed a member on which the cache and the API server disagree") }
		s.updatePods(webPod)
		s.expectSets(webSets)
		s.setAPIPods("A run 10.0.0.1 label=app:web namespace=other")
		s.UpdatePod(testutil.ParsePod("A", strings.Fields("run 10.0.0.1 label=app:db")))
		s.wait(time.Minute)
	})
}

func TestSetReplacedDuringRemoval(t *testing.T) {
	withSets(t, npmWriter, func(s *fixture) {
		s.sets.onRemove = func() {
			s.sets.destroyAll()
			s.sets.setMember(npmSet("ns-ns"), webIP, true)
		}
		s.addWebPod()
		s.releaseWebIP()
		s.wait(pruneInterval)
		s.expectSets("")
		s.updatePods(webPod)
		s.expectSets("ns-ns")
	})
}

func TestPodsWithFewMembersAreRestoredFirst(t *testing.T) {
	withTombstones(t, npmWriter, func(s *fixture) {
		labels := ""
		for i := range 100 {
			labels += fmt.Sprint(" label=k", i)
			s.sets.setMember(npmSet(fmt.Sprint("podlabel-k", i)), "10.0.0.2", true)
		}
		s.updatePods("B run 10.0.0.2"+labels, "B run"+labels)
		s.wait(time.Minute)
		var pods []podip.Pod
		for _, spec := range []string{"run 10.0.0.2" + labels, "run 10.0.0.1 label=app:web"} {
			pods = append(pods, testutil.ParsePod("C", strings.Fields(spec)))
		}
		s.restoreFor(t.Context(), holdersByIP(pods))
		if got := fmt.Sprint(slices.Compact(s.sets.restoredIPs)); got != "[10.0.0.1 10.0.0.2]" {
			t.Errorf("restored in the order %s", got)
		}
	})
}

func TestRepeatedRemovalKeepsTombstones(t *testing.T) {
	withTombstones(t, npmWriter, func(s *fixture) {
		testutil.Must(s.removeWithTombstones(t.Context(), s.tombstones.list()))
		s.updatePods(webPod)
		s.expectSets(webSets)
	})
}
