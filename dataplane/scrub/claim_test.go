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

// TestScrubKeeps verifies that live checks and errors prevent removal. In each case, pod A has released 10.0.0.1.
func TestScrubKeeps(t *testing.T) {
	errInjected := errors.New("injected error")
	for _, test := range []struct {
		name        string
		target      string
		setup       func(*fixture)
		wantFinding string
		message     string
		resolve     func(*fixture) // makes the entry removable; nil if the release completes and the entry is kept
	}{
		{"IP reused", "t", func(s *fixture) { s.setAPIPods("B run 10.0.0.1") }, "Keep IPInUse", "ns/b", nil},
		{"IP reused as secondary", "t", func(s *fixture) { s.setAPIPods("B run fd00::1 10.0.0.1") }, "Keep IPInUse",
			"ns/b", nil},
		{"IP reused by pending pod", "t", func(s *fixture) { s.setAPIPods("B pending 10.0.0.1") },
			"Keep IPInUse", "ns/b", nil},
		{"IP reused by pod with lost sandbox", "t scrub", func(s *fixture) { s.setAPIPods("B run sandboxlost 10.0.0.1") },
			"Keep IPInUse", "ns/b", nil},
		{"pod regained IP", "t", func(s *fixture) { s.setAPIPods("A run 10.0.0.1") }, "Keep IPInUse", "ns/a",
			nil},
		{"pod regained IP with lost sandbox", "t scrub",
			func(s *fixture) { s.setAPIPods("A run sandboxlost 10.0.0.1") }, "Keep IPInUse", "ns/a", nil},
		{"owner only in cache", "t",
			func(s *fixture) { s.UpdatePod(testutil.ParsePod("B", strings.Fields("run 10.0.0.1"))) },
			"Keep IPInUse", "ns/b",
			nil},
		{"annotated by another pod", "t", func(s *fixture) { s.setAPIPods("B run note=10.0.0.1") }, "Keep IPInAnnotation", "ns/b",
			func(s *fixture) { s.setAPIPods("B run") }},
		{"annotated by the same pod", "t", func(s *fixture) { s.setAPIPods("A run note=10.0.0.1") }, "Keep IPInAnnotation", "ns/a",
			func(s *fixture) { s.setAPIPods("A run") }},
		{"annotated by a cached pod", "t",
			func(s *fixture) { s.UpdatePod(testutil.ParsePod("B", strings.Fields("pending note=10.0.0.1"))) },
			"Keep IPInAnnotation",
			"ns/b", func(s *fixture) { s.DeletePod("B") }},
		// hostNetwork pods can put the node's IP in a pod set (antrea#3078).
		{"host IP", "t", func(s *fixture) {
			s.setHost(func(sim *dataplane.HostState) {
				sim.IPs[testutil.IP("10.0.0.1")] = "eth1"
			}, nil)
		}, "Keep HostIP", "eth1", nil},
		{"host IP, interface deleted", "t", func(s *fixture) {
			s.setHost(func(sim *dataplane.HostState) { sim.IPs[testutil.IP("10.0.0.1")] = "eth1" }, nil)
			s.tables["t"].add(withInterface(9))
		}, "Keep HostIP", "eth1", nil},
		{"interface exists", "t", func(s *fixture) { s.tables["t"].add(withInterface(2)) },
			"Keep InterfaceExists", "interface 2", func(s *fixture) {
				s.setHost(func(sim *dataplane.HostState) { delete(sim.Interfaces, 2) }, nil)
			}},
		{"interface exists, IP reused", "t", func(s *fixture) {
			s.tables["t"].add(withInterface(2))
			s.setAPIPods("B run 10.0.0.1")
		}, "Keep IPInUse", "ns/b", nil},
		{"protected", "t", func(s *fixture) {
			e := newEntry("t", "10.0.0.1")
			e.Protected = "host flag is set"
			s.tables["t"].add(e)
		}, "Keep Protected", "host flag is set", nil},
		{"remote peer", "t", func(s *fixture) {
			e := newEntry("t", "10.0.0.1")
			e.Peer = true
			s.tables["t"].add(e)
		}, "Keep PeerOnly", "", nil},
		{"remote owner", "t cluster", func(s *fixture) { s.setRemotePod("X run 10.0.0.1") },
			"Keep IPInUseOnOtherNode", "ns/x", nil},
		{"remote hostNetwork owner", "t cluster", func(s *fixture) { s.setRemotePod("X host run 10.0.0.1") },
			"Keep IPInUseOnOtherNode", "ns/x", nil},
		{"API error", "t", func(s *fixture) { s.setAPIError(errInjected) }, "Keep Unconfirmed", "injected error",
			func(s *fixture) { s.setAPIError(nil) }},
		{"API error, cluster scope", "t cluster",
			func(s *fixture) { s.setAPIError(errInjected) }, "Keep Unconfirmed", "injected error",
			func(s *fixture) { s.setAPIError(nil) }},
		{"IP lookup error", "t cluster", func(s *fixture) {
			s.api.errByIP[testutil.IP("10.0.0.1")] = errInjected
		}, "Keep Unconfirmed", "injected error", func(s *fixture) {
			delete(s.api.errByIP, testutil.IP("10.0.0.1"))
		}},
		{"host state error", "t", func(s *fixture) { s.setHost(func(*dataplane.HostState) {}, errInjected) },
			"Keep Unconfirmed", "injected error", func(s *fixture) {
				s.setHost(func(*dataplane.HostState) {}, nil)
			}},
		{"log unavailable", "t",
			func(s *fixture) { s.setRecorder(func() (func() error, error) { return nil, errInjected }) }, "Keep Unconfirmed",
			"not removed, because it cannot be logged: injected error", func(s *fixture) {
				s.setRecorder(func() (func() error, error) { return func() error { return nil }, nil })
			}},
		{"log write error", "t", func(s *fixture) {
			s.setRecorder(func() (func() error, error) { return func() error { return errInjected }, nil })
		}, "Keep Unconfirmed", "not removed, because it cannot be logged: injected error", func(s *fixture) {
			s.setRecorder(func() (func() error, error) { return func() error { return nil }, nil })
		}},
		{"removal error", "t", func(s *fixture) { s.tables["t"].removeErrs["10.0.0.1"] = errInjected },
			"Keep Unconfirmed", "not removed: injected error",
			func(s *fixture) { delete(s.tables["t"].removeErrs, "10.0.0.1") }},
		{"concurrent modification", "t", func(s *fixture) {
			s.tables["t"].beforeRemove = func(context.Context) error { s.tables["t"].modifyValue("10.0.0.1"); return nil }
		}, "Wait Modified", "", func(s *fixture) { s.tables["t"].beforeRemove = nil }},
	} {
		t.Run(test.name, func(t *testing.T) {
			withFixture(t, test.target, func(s *fixture) {
				s.updatePods("A run 10.0.0.1", "Z run 10.0.0.9")
				s.tables["t"].put("10.0.0.1", "10.0.0.9")
				s.updatePods("A run")
				test.setup(s)
				s.wait(10 * time.Second)
				s.expectEntries("t", "10.0.0.1 10.0.0.9")
				f := s.expectFinding("t", "10.0.0.1", test.wantFinding)
				if !strings.Contains(f.Message, test.message) {
					t.Errorf("message %q does not contain %q", f.Message, test.message)
				}
				s.drainSweepTimes()
				s.wait(time.Minute)
				s.expectEntries("t", "10.0.0.1 10.0.0.9")
				if n := len(strings.Fields(s.drainSweepTimes())); n > 5 { // failures back off by 2, 4, 8, 16 and 32s
					t.Errorf("got %d sweeps in a minute, want at most 5", n)
				}
				if test.resolve == nil {
					s.expectReleases("")
					return
				}
				s.expectReleases("A 10.0.0.1")
				test.resolve(s)
				s.wait(recheckInterval)
				s.expectEntries("t", "10.0.0.9")
				s.wait(recheckInterval)
				s.expectReleases("")
			})
		})
	}
}

func withInterface(n uint32) dataplane.Entry {
	e := newEntry("t", "10.0.0.1")
	e.Interface = n
	return e
}

// TestScrubOldIPOfLiveInterface verifies that an interface protects only its pod's current IP (cilium#29571), unless a
// pending pod may be about to receive the old one.
func TestScrubOldIPOfLiveInterface(t *testing.T) {
	withFixture(t, "", func(s *fixture) {
		s.updatePods("A run 10.0.0.1")
		now := newEntry("t", "10.0.0.2")
		now.Interface = 2
		s.tables["t"].add(withInterface(2), now)
		s.deletePods("A")
		s.updatePods("B run 10.0.0.2", "C pending")
		s.wait(time.Minute)
		s.expectFinding("t", "10.0.0.1", "Keep InterfaceExists")
		s.updatePods("C run 10.0.0.3")
		s.wait(time.Hour)
		s.expectEntries("t", "10.0.0.2")
	})
}

// TestScrubRemoves verifies that irrelevant claims do not prevent removal.
func TestScrubRemoves(t *testing.T) {
	for name, test := range map[string]struct {
		target string
		setup  func(*fixture)
		reason string
	}{
		"finished pod lists IP": {"t",
			func(s *fixture) { s.setAPIPods("B succeeded note=10.0.0.1 10.0.0.1") }, "IPReleased"},
		"hostNetwork pod lists IP": {"t",
			func(s *fixture) { s.setAPIPods("B host run 10.0.0.1") }, "IPReleased"},
		"remote owner, node scope": {"t",
			func(s *fixture) { s.setRemotePod("X run 10.0.0.1") }, "IPReleased"},
		"no recorder": {"t", func(s *fixture) {
			s.Recorder = nil
		}, "IPReleased"},
		"finished remote pod lists IP": {"t cluster",
			func(s *fixture) { s.setRemotePod("X failed 10.0.0.1") }, "IPReleased"},
		"interface deleted": {"t",
			func(s *fixture) { s.tables["t"].add(withInterface(9)) }, "IPReleased"},
		"IP reused, interface deleted": {"t", func(s *fixture) {
			s.tables["t"].add(withInterface(9))
			s.setAPIPods("B run 10.0.0.1")
		}, "InterfaceDeleted"},
		"IP annotated, interface deleted": {"t", func(s *fixture) {
			s.tables["t"].add(withInterface(9))
			s.setAPIPods("B run note=10.0.0.1")
		}, "InterfaceDeleted"},
		"remote owner, interface deleted": {"t cluster", func(s *fixture) {
			s.tables["t"].add(withInterface(9))
			s.setRemotePod("X run 10.0.0.1")
		}, "InterfaceDeleted"},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, test.target, func(s *fixture) {
				s.updatePods("A run 10.0.0.1")
				s.tables["t"].put("10.0.0.1")
				s.updatePods("A run")
				test.setup(s)
				s.wait(10 * time.Second)
				s.expectEntries("t", "")
				s.expectFinding("t", "10.0.0.1", "Remove "+test.reason+", removed")
			})
		})
	}
}

// TestScrubClusterTable verifies that a cluster-scoped table keeps IPs reused on other nodes, and secondary IPs, which
// cannot be looked up.
func TestScrubClusterTable(t *testing.T) {
	withFixture(t, "all cluster, here", func(s *fixture) {
		s.updatePods("A run 10.0.0.1 fd00::1", "C run 10.0.0.3 fd00::3")
		for _, m := range s.tables {
			m.put("10.0.0.1", "fd00::1", "10.0.0.3", "fd00::3")
		}
		s.setRemotePod("B run 10.0.0.1 fd00::1")
		s.updatePods("A run terminating stopped 10.0.0.1 fd00::1", "C run terminating stopped 10.0.0.3 fd00::3")
		s.deletePods("A", "C")
		s.drainRequests()
		s.wait(10 * time.Second)
		s.expectFinding("all", "10.0.0.1", "Keep IPInUseOnOtherNode")
		s.expectFinding("all", "fd00::1", "Keep SecondaryIP")
		s.expectFinding("all", "10.0.0.3", "Remove PodNotFound, removed")
		s.expectFinding("all", "fd00::3", "Keep SecondaryIP")
		s.expectEntries("all", "10.0.0.1 fd00::1 fd00::3")
		s.expectEntries("here", "")
		// Ownership is queried once before the removals, and again after each table.
		if got := s.drainRequests(); got != "node 10.0.0.1 10.0.0.3 node 10.0.0.3 node" &&
			got != "node 10.0.0.3 10.0.0.1 node 10.0.0.3 node" {
			t.Errorf("unexpected API requests: %s", got)
		}
	})
}

// TestScrubLimitsClusterQueries verifies that only IPs without a local owner are looked up, at most maxClusterQueries
// per sweep.
func TestScrubLimitsClusterQueries(t *testing.T) {
	withFixture(t, "all cluster, here", func(s *fixture) {
		for i := range maxClusterQueries*2 + 1 {
			uid, a := fmt.Sprint("P", i), fmt.Sprintf("10.0.0.%d", i+1)
			s.updatePods(uid + " run " + a)
			s.tables["all"].put(a, a+",tcp:80")
			s.tables["here"].put(a)
			s.updatePods(uid + " run")
		}
		s.updatePods("Q run 10.0.1.1")
		s.tables["here"].put("10.0.1.1") // node-scoped, so it needs no cluster lookup
		s.updatePods("Q run")
		s.setAPIPods("B run 10.0.0.1")
		s.wait(time.Minute)
		s.drainRequests()
		s.updatePods("A run 10.0.0.1")
		s.updatePods("A run")
		s.wait(10 * time.Second)
		s.expectEntries("all", "10.0.0.1 10.0.0.1,tcp:80")
		s.expectEntries("here", "10.0.0.1")
		if got := s.drainRequests(); got != "node" {
			t.Errorf("unexpected API requests: %s", got)
		}
	})
	withFixture(t, "here, all cluster, again cluster", func(s *fixture) {
		for i := range maxClusterQueries*2 + 1 {
			uid, a := fmt.Sprint("P", i), fmt.Sprintf("10.0.0.%d", i+1)
			s.updatePods(uid + " run " + a)
			for _, m := range s.tables {
				m.put(a)
			}
			s.updatePods(uid + " run")
		}
		for round, left := range []int{maxClusterQueries + 1, 1, 0} {
			s.drainRequests()
			s.wait([]time.Duration{10 * time.Second, minCooldown, minCooldown}[round])
			for name, m := range s.tables {
				if n := len(strings.Fields(m.entryTexts())); n != left {
					t.Errorf("sweep %d left %d entries in %s, want %d", round, n, name, left)
				}
			}
			addresses := map[string]bool{}
			for q := range strings.FieldsSeq(s.drainRequests()) {
				addresses[q] = true
			}
			if delete(addresses, "node"); len(addresses) > maxClusterQueries {
				t.Errorf("too many IP lookups: %v", addresses)
			}
		}
		s.wait(time.Minute)
		s.expectReleases("")
	})
}

// TestScrubMultipleReleases verifies that removal waits until every release of the IP is ready.
func TestScrubMultipleReleases(t *testing.T) {
	withFixture(t, "", func(s *fixture) {
		s.updatePods("A run 10.0.0.1")
		s.tables["t"].put("10.0.0.1")
		s.updatePods("A run")
		s.updatePods("B run grace=10m 10.0.0.1")
		s.wait(5 * time.Second)
		s.deletePods("B")
		s.wait(5 * time.Second)
		s.expectFinding("t", "10.0.0.1", "Wait TerminationPending")
		s.drainSweepTimes()
		s.wait(10*time.Minute + 25*time.Second - 1)
		s.expectEntries("t", "10.0.0.1")
		if n := len(strings.Fields(s.drainSweepTimes())); n > 3 {
			t.Errorf("got %d sweeps while waiting, want at most 3", n)
		}
		s.wait(1)
		s.expectEntries("t", "")
		s.wait(10 * time.Second)
		s.expectReleases("")
	})
}

// TestScrubMostConservativeVerdict verifies that the most conservative verdict wins, regardless of release order.
func TestScrubMostConservativeVerdict(t *testing.T) {
	for _, second := range []string{"A", "B"} {
		withFixture(t, "all cluster", func(s *fixture) {
			s.setRemotePod("X run 10.0.0.9 fd00::1") // cannot be looked up by its secondary IP
			s.tables["all"].put("fd00::1")
			for _, uid := range []string{"A", "B"} {
				if uid == second {
					s.updatePods(uid + " run 10.0.0.8 fd00::1")
				} else {
					s.updatePods(uid + " run fd00::1")
				}
			}
			s.updatePods("A run", "B run")
			s.wait(10 * time.Second)
			s.expectFinding("all", "fd00::1", "Keep SecondaryIP")
			s.wait(time.Hour)
			s.expectEntries("all", "fd00::1")
			s.expectReleases("")
		})
	}
	for _, sandboxLostUID := range []string{"A", "B"} { // the other pod is force-deleted
		withFixture(t, "t", func(s *fixture) {
			s.tables["t"].put("10.0.0.1")
			for _, uid := range []string{"A", "B"} {
				if s.updatePods(uid + " run 10.0.0.1"); uid == sandboxLostUID {
					s.updatePods(uid + " run sandboxlost 10.0.0.1")
				} else {
					s.deletePods(uid)
				}
			}
			s.wait(10 * time.Second)
			s.expectFinding("t", "10.0.0.1", "Keep SandboxLost")
			s.wait(2 * time.Minute)
			if n := len(s.Releases()); n != 2 {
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
		"older than the pod": {-time.Hour, true, func(s *fixture) { s.setAPIPods("B run started=0s 10.0.0.1") },
			"Remove OlderThanPod, removed"},
		"newer than the pod": {time.Second, true, func(s *fixture) { s.setAPIPods("B run started=0s 10.0.0.1") },
			"Keep IPInUse"},
		"predates only the first owner": {-time.Hour, true,
			func(s *fixture) { s.setAPIPods("B run started=0s 10.0.0.1", "C run started=-2h 10.0.0.1") },
			"Keep IPInUse"},
		"predates only the second owner": {-time.Hour, true,
			func(s *fixture) { s.setAPIPods("B run started=-2h 10.0.0.1", "C run started=0s 10.0.0.1") },
			"Keep IPInUse"},
		"second owner has no start time": {-time.Hour, true,
			func(s *fixture) { s.setAPIPods("B run started=0s 10.0.0.1", "C run 10.0.0.1") }, "Keep IPInUse"},
		"first owner has no start time": {-time.Hour, true,
			func(s *fixture) { s.setAPIPods("B run 10.0.0.1", "C run started=0s 10.0.0.1") }, "Keep IPInUse"},
		"pod terminating": {-time.Hour, true,
			func(s *fixture) { s.setAPIPods("A run terminating") }, "Keep PodTerminating"},
		"pod terminating, not TCP": {-time.Hour, false,
			func(s *fixture) { s.setAPIPods("A run terminating") }, "Remove IPReleased, removed"},
		"terminating pod finished": {-time.Hour, true,
			func(s *fixture) { s.setAPIPods("A failed terminating") }, "Remove IPReleased, removed"},
		"unrelated pod terminating": {-time.Hour, true,
			func(s *fixture) { s.setAPIPods("Z run terminating") }, "Remove IPReleased, removed"},
		"predates one remote owner": {-time.Hour, true, func(s *fixture) {
			s.setRemotePod("X run started=0s 10.0.0.1")
			s.setRemotePod("Y run started=-2h 10.0.0.1")
		}, "Keep IPInUseOnOtherNode"},
		"predates all remote owners": {-3 * time.Hour, true, func(s *fixture) {
			s.setRemotePod("X run started=0s 10.0.0.1")
			s.setRemotePod("Y run started=-2h 10.0.0.1")
		}, "Remove OlderThanPod, removed"},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, "t cluster", func(s *fixture) {
				e := newEntry("t", "10.0.0.1")
				e.Connection = &dataplane.Connection{TCP: test.tcp, Started: testutil.Epoch.Add(test.started)}
				s.tables["t"].add(e)
				s.updatePods("A run 10.0.0.1")
				s.updatePods("A run")
				test.setup(s)
				s.wait(10 * time.Second)
				s.expectFinding("t", "10.0.0.1", test.wantFinding)
				s.wait(time.Minute)
				if kept := !strings.Contains(test.wantFinding, "removed"); kept != s.tables["t"].has("10.0.0.1") {
					t.Errorf("entry present = %v, want %v", !kept, kept)
				}
				if test.wantFinding == "Keep PodTerminating" { // kept until the pod finishes
					s.updatePods("A succeeded terminating")
					s.wait(time.Second)
					s.expectEntries("t", "")
				}
			})
		})
	}
}

// TestScrubConnectionsOfDeletedPod verifies that a terminating pod's connections are removed on deletion, even if it
// never reaches a terminal phase.
func TestScrubConnectionsOfDeletedPod(t *testing.T) {
	withFixture(t, "t cluster", func(s *fixture) {
		e := newEntry("t", "10.0.0.1")
		e.Connection = &dataplane.Connection{TCP: true}
		s.tables["t"].add(e)
		s.updatePods("A run 10.0.0.1")
		s.updatePods("A run terminating stopped")
		s.wait(time.Minute)
		s.expectFinding("t", "10.0.0.1", "Keep PodTerminating")
		s.deletePods("A")
		s.wait(time.Second)
		s.expectFinding("t", "10.0.0.1", "Remove IPReleased, removed")
		s.expectEntries("t", "")
	})
}
