package scrub

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
)

// TestScrubKeepsClaimedEntries verifies that live checks and errors prevent removal. In each case,
// pod A has released 10.0.0.1.
func TestScrubKeepsClaimedEntries(t *testing.T) {
	errInjected := errors.New("injected error")
	for _, test := range []struct {
		name        string
		target      string
		setup       func(*fixture)
		wantFinding string
		message     string
		resolve     func(*fixture) // makes the entry removable; nil if the release completes and the entry is kept
	}{
		{"IP reused", "t", func(f *fixture) { f.setAPIPods("B run 10.0.0.1") }, "Keep IPInUse", "ns/b", nil},
		{"IP reused as secondary", "t", func(f *fixture) { f.setAPIPods("B run fd00::1 10.0.0.1") }, "Keep IPInUse",
			"ns/b", nil},
		{"IP reused by pending pod", "t", func(f *fixture) { f.setAPIPods("B pending 10.0.0.1") },
			"Keep IPInUse", "ns/b", nil},
		{"IP reused by pod with lost sandbox", "t scrub", func(f *fixture) { f.setAPIPods("B run sandboxlost 10.0.0.1") },
			"Keep IPInUse", "ns/b", nil},
		{"pod regained IP", "t", func(f *fixture) { f.setAPIPods("A run 10.0.0.1") }, "Keep IPInUse", "ns/a",
			nil},
		{"pod regained IP with lost sandbox", "t scrub",
			func(f *fixture) { f.setAPIPods("A run sandboxlost 10.0.0.1") }, "Keep IPInUse", "ns/a", nil},
		{"owner only in cache", "t",
			func(f *fixture) { f.UpdatePod(testutil.ParsePod("B", strings.Fields("run 10.0.0.1"))) },
			"Keep IPInUse", "ns/b",
			nil},
		{"annotated by another pod", "t", func(f *fixture) { f.setAPIPods("B run annotated=10.0.0.1") }, "Keep IPInAnnotation", "ns/b",
			func(f *fixture) { f.setAPIPods("B run") }},
		{"annotated by the same pod", "t", func(f *fixture) { f.setAPIPods("A run annotated=10.0.0.1") }, "Keep IPInAnnotation", "ns/a",
			func(f *fixture) { f.setAPIPods("A run") }},
		{"annotated by a cached pod", "t",
			func(f *fixture) { f.UpdatePod(testutil.ParsePod("B", strings.Fields("pending annotated=10.0.0.1"))) },
			"Keep IPInAnnotation",
			"ns/b", func(f *fixture) { f.DeletePod("B") }},
		// hostNetwork pods can put the node's IP in a pod set (antrea#3078).
		{"host IP", "t", func(f *fixture) {
			f.setHost(func(host *dataplane.HostState) {
				host.IPs[testutil.IP("10.0.0.1")] = "eth1"
			}, nil)
		}, "Keep HostIP", "eth1", nil},
		{"host IP, interface deleted", "t", func(f *fixture) {
			f.setHost(func(host *dataplane.HostState) { host.IPs[testutil.IP("10.0.0.1")] = "eth1" }, nil)
			f.tables["t"].add(newInterfaceEntry(9))
		}, "Keep HostIP", "eth1", nil},
		{"interface exists", "t", func(f *fixture) { f.tables["t"].add(newInterfaceEntry(2)) },
			"Keep InterfaceExists", "interface 2", func(f *fixture) {
				f.setHost(func(host *dataplane.HostState) { delete(host.Interfaces, 2) }, nil)
			}},
		{"interface exists, IP reused", "t", func(f *fixture) {
			f.tables["t"].add(newInterfaceEntry(2))
			f.setAPIPods("B run 10.0.0.1")
		}, "Keep IPInUse", "ns/b", nil},
		{"protected", "t", func(f *fixture) {
			e := newEntry("t", "10.0.0.1")
			e.Protected = "host flag is set"
			f.tables["t"].add(e)
		}, "Keep Protected", "host flag is set", nil},
		{"remote peer", "t", func(f *fixture) {
			e := newEntry("t", "10.0.0.1")
			e.Peer = true
			f.tables["t"].add(e)
		}, "Keep PeerOnly", "", nil},
		{"remote owner", "t cluster", func(f *fixture) { f.setRemotePod("X run 10.0.0.1") },
			"Keep IPInUseOnOtherNode", "ns/x", nil},
		{"remote hostNetwork owner", "t cluster", func(f *fixture) { f.setRemotePod("X host run 10.0.0.1") },
			"Keep IPInUseOnOtherNode", "ns/x", nil},
		{"API error", "t", func(f *fixture) { f.setAPIError(errInjected) }, "Keep Unconfirmed", "injected error",
			func(f *fixture) { f.setAPIError(nil) }},
		{"API error, cluster scope", "t cluster",
			func(f *fixture) { f.setAPIError(errInjected) }, "Keep Unconfirmed", "injected error",
			func(f *fixture) { f.setAPIError(nil) }},
		{"IP lookup error", "t cluster", func(f *fixture) {
			f.api.errByIP[testutil.IP("10.0.0.1")] = errInjected
		}, "Keep Unconfirmed", "injected error", func(f *fixture) {
			delete(f.api.errByIP, testutil.IP("10.0.0.1"))
		}},
		{"host state error", "t", func(f *fixture) { f.setHost(func(*dataplane.HostState) {}, errInjected) },
			"Keep Unconfirmed", "injected error", func(f *fixture) {
				f.setHost(func(*dataplane.HostState) {}, nil)
			}},
		{"log unavailable", "t",
			func(f *fixture) { f.setRecorder(func() (func() error, error) { return nil, errInjected }) }, "Keep Unconfirmed",
			"not removed: failed to log the removal: injected error", func(f *fixture) {
				f.setRecorder(func() (func() error, error) { return func() error { return nil }, nil })
			}},
		{"log write error", "t", func(f *fixture) {
			f.setRecorder(func() (func() error, error) { return func() error { return errInjected }, nil })
		}, "Keep Unconfirmed", "not removed: failed to log the removal: injected error", func(f *fixture) {
			f.setRecorder(func() (func() error, error) { return func() error { return nil }, nil })
		}},
		{"removal error", "t", func(f *fixture) { f.tables["t"].removeErrs["10.0.0.1"] = errInjected },
			"Keep Unconfirmed", "not removed: injected error",
			func(f *fixture) { delete(f.tables["t"].removeErrs, "10.0.0.1") }},
		{"concurrent modification", "t", func(f *fixture) {
			f.tables["t"].beforeRemove = func(context.Context) error { f.tables["t"].modifyValue("10.0.0.1"); return nil }
		}, "Wait Modified", "", func(f *fixture) { f.tables["t"].beforeRemove = nil }},
	} {
		t.Run(test.name, func(t *testing.T) {
			withFixture(t, test.target, func(f *fixture) {
				f.updatePods("A run 10.0.0.1", "Z run 10.0.0.9")
				f.tables["t"].put("10.0.0.1", "10.0.0.9")
				f.updatePods("A run")
				test.setup(f)
				f.wait(10 * time.Second)
				f.expectEntries("t", "10.0.0.1 10.0.0.9")
				finding := f.expectFinding("t", "10.0.0.1", test.wantFinding)
				if !strings.Contains(finding.Message, test.message) {
					t.Errorf("message %q does not contain %q", finding.Message, test.message)
				}
				f.drainSweepTimes()
				f.wait(time.Minute)
				f.expectEntries("t", "10.0.0.1 10.0.0.9")
				if n := len(strings.Fields(f.drainSweepTimes())); n > 5 { // failures back off by 2, 4, 8, 16 and 32s
					t.Errorf("got %d sweeps in a minute, want at most 5", n)
				}
				if test.resolve == nil {
					f.expectReleases("")
					return
				}
				f.expectReleases("A 10.0.0.1")
				test.resolve(f)
				f.wait(recheckInterval)
				f.expectEntries("t", "10.0.0.9")
				f.wait(recheckInterval)
				f.expectReleases("")
			})
		})
	}
}

// newInterfaceEntry returns an entry for 10.0.0.1 in table "t" that refers to interface n.
func newInterfaceEntry(n uint32) dataplane.Entry {
	e := newEntry("t", "10.0.0.1")
	e.Interface = n
	return e
}

// TestScrubOldIPOfLiveInterface verifies that an interface protects only its pod's current IP (cilium#29571), unless a
// pending pod may be about to receive the old one.
func TestScrubOldIPOfLiveInterface(t *testing.T) {
	withFixture(t, "", func(f *fixture) {
		f.updatePods("A run 10.0.0.1")
		current := newEntry("t", "10.0.0.2")
		current.Interface = 2
		f.tables["t"].add(newInterfaceEntry(2), current)
		f.deletePods("A")
		f.updatePods("B run 10.0.0.2", "C pending")
		f.wait(time.Minute)
		f.expectFinding("t", "10.0.0.1", "Keep InterfaceExists")
		f.updatePods("C run 10.0.0.3")
		f.wait(time.Hour)
		f.expectEntries("t", "10.0.0.2")
	})
}

// TestScrubIgnoresIrrelevantClaims verifies that irrelevant claims do not prevent removal.
func TestScrubIgnoresIrrelevantClaims(t *testing.T) {
	for name, test := range map[string]struct {
		target string
		setup  func(*fixture)
		reason string
	}{
		"finished pod lists IP": {"t",
			func(f *fixture) { f.setAPIPods("B succeeded annotated=10.0.0.1 10.0.0.1") }, "IPReleased"},
		"hostNetwork pod lists IP": {"t",
			func(f *fixture) { f.setAPIPods("B host run 10.0.0.1") }, "IPReleased"},
		"remote owner, node scope": {"t",
			func(f *fixture) { f.setRemotePod("X run 10.0.0.1") }, "IPReleased"},
		"no recorder": {"t", func(f *fixture) {
			f.Recorder = nil
		}, "IPReleased"},
		"finished remote pod lists IP": {"t cluster",
			func(f *fixture) { f.setRemotePod("X failed 10.0.0.1") }, "IPReleased"},
		"interface deleted": {"t",
			func(f *fixture) { f.tables["t"].add(newInterfaceEntry(9)) }, "IPReleased"},
		"IP reused, interface deleted": {"t", func(f *fixture) {
			f.tables["t"].add(newInterfaceEntry(9))
			f.setAPIPods("B run 10.0.0.1")
		}, "InterfaceDeleted"},
		"IP annotated, interface deleted": {"t", func(f *fixture) {
			f.tables["t"].add(newInterfaceEntry(9))
			f.setAPIPods("B run annotated=10.0.0.1")
		}, "InterfaceDeleted"},
		"remote owner, interface deleted": {"t cluster", func(f *fixture) {
			f.tables["t"].add(newInterfaceEntry(9))
			f.setRemotePod("X run 10.0.0.1")
		}, "InterfaceDeleted"},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, test.target, func(f *fixture) {
				f.updatePods("A run 10.0.0.1")
				f.tables["t"].put("10.0.0.1")
				f.updatePods("A run")
				test.setup(f)
				f.wait(10 * time.Second)
				f.expectEntries("t", "")
				f.expectFinding("t", "10.0.0.1", "Remove "+test.reason+", removed")
			})
		})
	}
}

// TestScrubClusterTable verifies that a cluster-scoped table keeps IPs reused on other nodes, and secondary IPs, which
// cannot be looked up.
func TestScrubClusterTable(t *testing.T) {
	withFixture(t, "all cluster, here", func(f *fixture) {
		f.updatePods("A run 10.0.0.1 fd00::1", "C run 10.0.0.3 fd00::3")
		for _, m := range f.tables {
			m.put("10.0.0.1", "fd00::1", "10.0.0.3", "fd00::3")
		}
		f.setRemotePod("B run 10.0.0.1 fd00::1")
		f.updatePods("A run terminating stopped 10.0.0.1 fd00::1", "C run terminating stopped 10.0.0.3 fd00::3")
		f.deletePods("A", "C")
		f.drainRequests()
		f.wait(10 * time.Second)
		f.expectFinding("all", "10.0.0.1", "Keep IPInUseOnOtherNode")
		f.expectFinding("all", "fd00::1", "Keep SecondaryIP")
		f.expectFinding("all", "10.0.0.3", "Remove PodNotFound, removed")
		f.expectFinding("all", "fd00::3", "Keep SecondaryIP")
		f.expectEntries("all", "10.0.0.1 fd00::1 fd00::3")
		f.expectEntries("here", "")
		// Ownership is queried once before the removals, and again after each table.
		if got := f.drainRequests(); got != "node 10.0.0.1 10.0.0.3 node 10.0.0.3 node" &&
			got != "node 10.0.0.3 10.0.0.1 node 10.0.0.3 node" {
			t.Errorf("unexpected API requests: %s", got)
		}
	})
}

// TestScrubLimitsClusterQueries verifies that only IPs without a local owner are looked up, at most maxClusterQueries
// per sweep.
func TestScrubLimitsClusterQueries(t *testing.T) {
	// An IP that a pod on this node uses needs no cluster-wide lookup.
	withFixture(t, "all cluster, here", func(f *fixture) {
		for i := range maxClusterQueries*2 + 1 {
			uid, ip := fmt.Sprint("P", i), fmt.Sprintf("10.0.0.%d", i+1)
			f.updatePods(uid + " run " + ip)
			f.tables["all"].put(ip, ip+",tcp:80")
			f.tables["here"].put(ip)
			f.updatePods(uid + " run")
		}
		f.updatePods("Q run 10.0.1.1")
		f.tables["here"].put("10.0.1.1") // node-scoped, so it needs no cluster lookup
		f.updatePods("Q run")
		f.setAPIPods("B run 10.0.0.1")
		f.wait(time.Minute)
		f.drainRequests()
		f.updatePods("A run 10.0.0.1")
		f.updatePods("A run")
		f.wait(10 * time.Second)
		f.expectEntries("all", "10.0.0.1 10.0.0.1,tcp:80")
		f.expectEntries("here", "10.0.0.1")
		if got, want := f.drainRequests(), "node"; got != want {
			t.Errorf("got API requests %q, want %q", got, want)
		}
	})

	// Lookups for 2*maxClusterQueries+1 IPs are spread over three sweeps, and shared between tables.
	withFixture(t, "here, all cluster, again cluster", func(f *fixture) {
		for i := range maxClusterQueries*2 + 1 {
			uid, ip := fmt.Sprint("P", i), fmt.Sprintf("10.0.0.%d", i+1)
			f.updatePods(uid + " run " + ip)
			for _, m := range f.tables {
				m.put(ip)
			}
			f.updatePods(uid + " run")
		}
		for round, left := range []int{maxClusterQueries + 1, 1, 0} {
			f.drainRequests()
			f.wait([]time.Duration{10 * time.Second, minCooldown, minCooldown}[round])
			for name, m := range f.tables {
				if n := len(strings.Fields(m.entryTexts())); n != left {
					t.Errorf("sweep %d left %d entries in %s, want %d", round, n, name, left)
				}
			}
			queried := map[string]bool{}
			for request := range strings.FieldsSeq(f.drainRequests()) {
				queried[request] = true
			}
			delete(queried, "node") // the list of this node's pods is not a cluster-wide lookup
			if len(queried) > maxClusterQueries {
				t.Errorf("got lookups of %v, want at most %d", queried, maxClusterQueries)
			}
		}
		f.wait(time.Minute)
		f.expectReleases("")
	})
}

// TestScrubMultipleReleases verifies that removal waits until every release of the IP is ready.
func TestScrubMultipleReleases(t *testing.T) {
	withFixture(t, "", func(f *fixture) {
		f.updatePods("A run 10.0.0.1")
		f.tables["t"].put("10.0.0.1")
		f.updatePods("A run")
		f.updatePods("B run grace=10m 10.0.0.1")
		f.wait(5 * time.Second)
		f.deletePods("B")
		f.wait(5 * time.Second)
		f.expectFinding("t", "10.0.0.1", "Wait TerminationPending")
		f.drainSweepTimes()
		f.wait(10*time.Minute + 25*time.Second - 1)
		f.expectEntries("t", "10.0.0.1")
		if n := len(strings.Fields(f.drainSweepTimes())); n > 3 {
			t.Errorf("got %d sweeps while waiting, want at most 3", n)
		}
		f.wait(1)
		f.expectEntries("t", "")
		f.wait(10 * time.Second)
		f.expectReleases("")
	})
}

// TestScrubMostConservativeVerdict verifies that the most conservative verdict wins, regardless of release order.
func TestScrubMostConservativeVerdict(t *testing.T) {
	for _, second := range []string{"A", "B"} {
		withFixture(t, "all cluster", func(f *fixture) {
			f.setRemotePod("X run 10.0.0.9 fd00::1") // cannot be looked up by its secondary IP
			f.tables["all"].put("fd00::1")
			for _, uid := range []string{"A", "B"} {
				if uid == second {
					f.updatePods(uid + " run 10.0.0.8 fd00::1")
				} else {
					f.updatePods(uid + " run fd00::1")
				}
			}
			f.updatePods("A run", "B run")
			f.wait(10 * time.Second)
			f.expectFinding("all", "fd00::1", "Keep SecondaryIP")
			f.wait(time.Hour)
			f.expectEntries("all", "fd00::1")
			f.expectReleases("")
		})
	}
	for _, sandboxLostUID := range []string{"A", "B"} { // the other pod is force-deleted
		withFixture(t, "t", func(f *fixture) {
			f.tables["t"].put("10.0.0.1")
			for _, uid := range []string{"A", "B"} {
				f.updatePods(uid + " run 10.0.0.1")
				if uid == sandboxLostUID {
					f.updatePods(uid + " run sandboxlost 10.0.0.1")
				} else {
					f.deletePods(uid)
				}
			}
			f.wait(10 * time.Second)
			f.expectFinding("t", "10.0.0.1", "Keep SandboxLost")
			f.wait(2 * time.Minute)
			if n := len(f.Releases()); n != 2 {
				t.Errorf("got %d pending releases, want 2", n)
			}
		})
	}
}

// TestScrubConnections verifies that a connection of a reused IP is removed only if it predates every owner
// (calico#4152, cilium#48288).
func TestScrubConnections(t *testing.T) {
	for name, test := range map[string]struct {
		started     time.Duration
		tcp         bool
		setup       func(*fixture)
		wantFinding string
	}{
		"older than the pod": {-time.Hour, true, func(f *fixture) { f.setAPIPods("B run started=0s 10.0.0.1") },
			"Remove OlderThanPod, removed"},
		"newer than the pod": {time.Second, true, func(f *fixture) { f.setAPIPods("B run started=0s 10.0.0.1") },
			"Keep IPInUse"},
		"predates only the first owner": {-time.Hour, true,
			func(f *fixture) { f.setAPIPods("B run started=0s 10.0.0.1", "C run started=-2h 10.0.0.1") },
			"Keep IPInUse"},
		"predates only the second owner": {-time.Hour, true,
			func(f *fixture) { f.setAPIPods("B run started=-2h 10.0.0.1", "C run started=0s 10.0.0.1") },
			"Keep IPInUse"},
		"second owner has no start time": {-time.Hour, true,
			func(f *fixture) { f.setAPIPods("B run started=0s 10.0.0.1", "C run 10.0.0.1") }, "Keep IPInUse"},
		"first owner has no start time": {-time.Hour, true,
			func(f *fixture) { f.setAPIPods("B run 10.0.0.1", "C run started=0s 10.0.0.1") }, "Keep IPInUse"},
		"pod terminating": {-time.Hour, true,
			func(f *fixture) { f.setAPIPods("A run terminating") }, "Keep PodTerminating"},
		"pod terminating, not TCP": {-time.Hour, false,
			func(f *fixture) { f.setAPIPods("A run terminating") }, "Remove IPReleased, removed"},
		"terminating pod finished": {-time.Hour, true,
			func(f *fixture) { f.setAPIPods("A failed terminating") }, "Remove IPReleased, removed"},
		"unrelated pod terminating": {-time.Hour, true,
			func(f *fixture) { f.setAPIPods("Z run terminating") }, "Remove IPReleased, removed"},
		"predates one remote owner": {-time.Hour, true, func(f *fixture) {
			f.setRemotePod("X run started=0s 10.0.0.1")
			f.setRemotePod("Y run started=-2h 10.0.0.1")
		}, "Keep IPInUseOnOtherNode"},
		"predates all remote owners": {-3 * time.Hour, true, func(f *fixture) {
			f.setRemotePod("X run started=0s 10.0.0.1")
			f.setRemotePod("Y run started=-2h 10.0.0.1")
		}, "Remove OlderThanPod, removed"},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, "t cluster", func(f *fixture) {
				e := newEntry("t", "10.0.0.1")
				e.Connection = &dataplane.Connection{TCP: test.tcp, Started: testutil.Epoch.Add(test.started)}
				f.tables["t"].add(e)
				f.updatePods("A run 10.0.0.1")
				f.updatePods("A run")
				test.setup(f)
				f.wait(10 * time.Second)
				f.expectFinding("t", "10.0.0.1", test.wantFinding)
				f.wait(time.Minute)
				if kept := !strings.Contains(test.wantFinding, "removed"); kept != f.tables["t"].has("10.0.0.1") {
					t.Errorf("entry present = %v, want %v", !kept, kept)
				}
				if test.wantFinding == "Keep PodTerminating" { // kept until the pod finishes
					f.updatePods("A succeeded terminating")
					f.wait(time.Second)
					f.expectEntries("t", "")
				}
			})
		})
	}
}

// TestScrubConnectionsOfDeletedPod verifies that a terminating pod's connections are removed on deletion, even if it
// never reaches a terminal phase.
func TestScrubConnectionsOfDeletedPod(t *testing.T) {
	withFixture(t, "t cluster", func(f *fixture) {
		e := newEntry("t", "10.0.0.1")
		e.Connection = &dataplane.Connection{TCP: true}
		f.tables["t"].add(e)
		f.updatePods("A run 10.0.0.1")
		f.updatePods("A run terminating stopped")
		f.wait(time.Minute)
		f.expectFinding("t", "10.0.0.1", "Keep PodTerminating")
		f.deletePods("A")
		f.wait(time.Second)
		f.expectFinding("t", "10.0.0.1", "Remove IPReleased, removed")
		f.expectEntries("t", "")
	})
}
