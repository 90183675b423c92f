package backend_test

import (
	"net/netip"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/backend"
)

var (
	serving = backend.Endpoint{IP: ip, Pod: web}
	unready = backend.Endpoint{IP: ip, Pod: web, NotServing: true}
	spare   = backend.Endpoint{IP: ip.Next(), Pod: stranger}
)

func (f *fixture) publish(slice, service string, endpoints ...backend.Endpoint) {
	_ = f.Set(slice, backend.Slice{Service: service, Ports: []backend.Port{https, http}, Endpoints: endpoints})
}

// hang lets the clients of all connections retransmit every five seconds, without an answer.
func (f *fixture) hang() {
	for id, c := range f.flows {
		c.hangsSince = time.Now()
		f.flows[id] = c
	}
}

func (c flow) connection() *dataplane.Connection {
	connection := &dataplane.Connection{Started: c.started, Unacknowledged: c.isWaiting, Packets: &dataplane.PacketCounts{}}
	if c.isOpening {
		connection.Opening, connection.Unacknowledged, connection.Packets.Client = true, true, 1
	}
	if !c.hangsSince.IsZero() {
		connection.Unacknowledged, connection.Packets.Client = true, uint64(time.Since(c.hangsSince)/(5*time.Second))
		connection.Packets.ClientBytes = 100 * connection.Packets.Client
	}
	return connection
}

// runService is like run, but web and a spare backend serve in the Service "web".
func runService(t *testing.T, enforce bool, test func(*fixture)) {
	run(t, enforce, func(f *fixture) {
		f.publish("a", "web", serving, spare)
		f.wait(time.Minute)
		test(f)
	})
}

func (f *fixture) expectReasons(want ...verdict.Reason) {
	f.t.Helper()
	var got []verdict.Reason
	for i := range f.last.Findings {
		got = append(got, f.last.Findings[i].Reason)
	}
	if !slices.Equal(got, want) {
		f.t.Errorf("got the reasons %v, want %v", got, want)
	}
}

// TestHangingConnection changes the slices while the pod still exists.
func TestHangingConnection(t *testing.T) {
	ipv6 := backend.Endpoint{IP: netip.MustParseAddr("fd00::2")}
	for name, test := range map[string]struct {
		change func(*fixture)
		left   int
	}{
		"serves":               {func(f *fixture) { f.publish("a", "web", serving) }, 1},
		"does not serve":       {func(f *fixture) { f.publish("a", "web", unready, spare) }, 0},
		"has left":             {func(f *fixture) { f.publish("a", "web", spare) }, 0},
		"left while unready":   {func(f *fixture) { f.publish("a", "web", unready, spare); f.publish("a", "web", spare) }, 0},
		"the only backend":     {func(f *fixture) { f.publish("a", "web", unready) }, 1},
		"the last to leave":    {func(f *fixture) { f.unlist("a") }, 1},
		"its slice is deleted": {func(f *fixture) { f.unlist("a"); f.publish("b", "web", spare) }, 0},
		"moved to a new slice": {func(f *fixture) { f.publish("a", "web", spare); f.publish("b", "web", serving) }, 1},
		"the Service has another port now": {func(f *fixture) {
			_ = f.Set("a", backend.Slice{Service: "web", Ports: []backend.Port{https}, Endpoints: []backend.Endpoint{serving, spare}})
		}, 0},
		"the spare is in another Service": {func(f *fixture) { f.publish("a", "web", unready); f.publish("b", "other", spare) }, 1},
		"the spare has another family":    {func(f *fixture) { f.publish("a", "web", unready); f.publish("b", "web", ipv6) }, 1},
		"serves in a headless Service":    {func(f *fixture) { f.publish("a", "web", unready, spare); f.publish("b", "", serving) }, 1},
		"alone in a headless Service":     {func(f *fixture) { f.publish("a", "web", unready, spare); f.publish("b", "", unready) }, 0},
		"only in a headless Service": {func(f *fixture) {
			f.publish("a", "", serving, spare)
			f.wait(10 * time.Minute)
			f.publish("a", "", unready, spare)
		}, 1},
		"another port of a dead host": {func(f *fixture) {
			f.connect(ip, backend.Port{Protocol: 6, Number: 22})
			f.connect(ip, backend.Port{Protocol: 17, Number: 80})
			f.publish("a", "web", unready, spare)
		}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			runService(t, true, func(f *fixture) {
				test.change(f)
				count := len(f.flows)
				f.hang()
				f.expectFlows(19*time.Second, count)
				f.expectFlows(15*time.Second, test.left)
				f.expectFlows(time.Hour, test.left)
			})
		})
	}
}

func TestResetFollowsWithdrawalBy20Seconds(t *testing.T) {
	runService(t, true, func(f *fixture) {
		f.hang()
		f.expectFlows(time.Minute, 1)
		f.publish("a", "web", unready, spare)
		f.expectFlows(20*time.Second, 1)
		f.expectFlows(time.Second, 0)
		f.expectReasons(verdict.BackendUnresponsive)
		if f.gets != 0 {
			f.t.Errorf("got %d lookups, although the backend has not left", f.gets)
		}
	})
}

// TestUnansweredConnect has a client whose next SYN is a minute away, as after it has repeated it six times.
func TestUnansweredConnect(t *testing.T) {
	for name, test := range map[string]struct {
		change func(*fixture)
		left   int
	}{
		"serves":           {func(*fixture) {}, 1},
		"does not serve":   {func(f *fixture) { f.publish("a", "web", unready, spare) }, 0},
		"the only backend": {func(f *fixture) { f.publish("a", "web", unready) }, 1},
		"deleted":          {func(f *fixture) { f.unlist("a"); delete(f.pods, "web") }, 0},
		"answers in time": {func(f *fixture) {
			f.publish("a", "web", unready, spare)
			f.wait(5 * time.Second)
			f.setOpening(false)
		}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			runService(t, true, func(f *fixture) {
				f.setOpening(true)
				test.change(f)
				f.expectFlows(9*time.Second, 1)
				f.expectFlows(3*time.Second, test.left)
				f.expectFlows(time.Hour, test.left)
			})
		})
	}
}

// TestOnlyASYNCountsAsSentAgain has an established connection whose client is waiting for a closed window.
func TestOnlyASYNCountsAsSentAgain(t *testing.T) {
	runService(t, true, func(f *fixture) {
		for id, c := range f.flows {
			c.isWaiting = true
			f.flows[id] = c
		}
		f.publish("a", "web", unready, spare)
		f.expectFlows(time.Hour, 1)
	})
}

func (f *fixture) setOpening(isOpening bool) {
	for id, c := range f.flows {
		c.isOpening = isOpening
		f.flows[id] = c
	}
}

// TestIdleClientSendsLater has a backend on the host network, whose IP stays in another Service.
func TestIdleClientSendsLater(t *testing.T) {
	runService(t, true, func(f *fixture) {
		f.list("agents", stranger, backend.Port{Protocol: 6, Number: 7947})
		f.publish("a", "web", spare)
		delete(f.pods, "web")
		f.expectFlows(time.Hour, 1)
		f.expectReasons()
		f.hang()
		f.expectFlows(30*time.Second, 0)
	})
}

// TestHeadlessSliceFollowsLater has a backend in two Services, as a StatefulSet's pod usually is.
func TestHeadlessSliceFollowsLater(t *testing.T) {
	for name, endpoints := range map[string][]backend.Endpoint{"unready": {unready, spare}, "left": {spare}} {
		t.Run(name, func(t *testing.T) {
			runService(t, true, func(f *fixture) {
				f.publish("b", "", serving, spare)
				f.hang()
				f.wait(time.Second)
				f.publish("a", "web", endpoints...)
				f.expectFlows(25*time.Second, 1)
				f.publish("b", "", endpoints...)
				f.expectFlows(31*time.Second, 0)
			})
		})
	}
}

func TestUnreadyBeforeCollectorStarts(t *testing.T) {
	runEmpty(t, true, func(f *fixture) {
		f.publish("a", "web", unready, spare)
		f.MarkCurrent()
		f.connect(ip, http)
		f.hang()
		f.expectFlows(21*time.Second, 0)
	})
}

// TestOutageOfAllBackendsHeals lets the spare return first. The other backend must get its time to answer from then on.
func TestOutageOfAllBackendsHeals(t *testing.T) {
	runService(t, true, func(f *fixture) {
		f.hang()
		f.publish("a", "web", unready, backend.Endpoint{IP: spare.IP, Pod: spare.Pod, NotServing: true})
		f.expectFlows(time.Hour, 1)
		f.expectReasons(verdict.NoOtherBackend)
		f.publish("a", "web", unready, spare)
		f.expectFlows(19*time.Second, 1)
		f.expectFlows(11*time.Second, 0)
	})
}

func TestFailureRestartsSilence(t *testing.T) {
	for name, fail := range map[string]func(*fixture, error){
		"read": func(f *fixture, err error) { f.readErr = err },
		"watch": func(f *fixture, err error) {
			if f.Interrupt(err); err == nil {
				f.MarkCurrent()
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			runService(t, true, func(f *fixture) {
				f.hang()
				f.publish("a", "web", unready, spare)
				f.wait(15 * time.Second)
				fail(f, errTest)
				f.expectFlows(time.Hour, 1)
				fail(f, nil)
				f.expectFlows(19*time.Second, 1)
				f.expectFlows(12*time.Second, 0)
			})
		})
	}
}

func TestFailedResetIsReported(t *testing.T) {
	runService(t, true, func(f *fixture) {
		f.removeErr = errTest
		f.hang()
		f.publish("a", "web", unready, spare)
		if f.expectFlows(time.Minute, 1); f.last.State != v1alpha1.Unavailable {
			f.t.Errorf("the report hides the failure: %+v", f.last)
		}
		f.removeErr = nil
		if f.expectFlows(10*time.Second, 0); f.last.State != v1alpha1.OK {
			f.t.Errorf("the report still shows the failure: %+v", f.last)
		}
	})
}

func TestHangingConnectionInReportMode(t *testing.T) {
	runService(t, false, func(f *fixture) {
		f.hang()
		f.publish("a", "web", unready, spare)
		f.expectFlows(time.Hour, 1)
		f.expectReasons(verdict.BackendUnresponsive)

		delete(f.pods, "web")
		f.publish("a", "web", spare)
		f.expectFlows(gracePeriod+time.Second, 1)
		f.expectReasons(verdict.PodNotFound)
		for range 600 {
			if f.wait(time.Second); len(f.last.Findings) > 0 {
				f.expectReasons(verdict.PodNotFound)
			}
		}
	})
}

// TestLimitsAreReported verifies that a limit such as IPVS mode neither stops the removals nor hides a failure.
func TestLimitsAreReported(t *testing.T) {
	runService(t, true, func(f *fixture) {
		f.limits = v1alpha1.Result{State: v1alpha1.NotInstalled, Message: "limited"}
		f.getErr = errTest
		f.kill()
		if f.wait(time.Minute); f.last.State != v1alpha1.Unavailable {
			f.t.Errorf("the report hides the failure: %+v", f.last)
		}
		f.getErr = nil
		if f.expectFlows(2*time.Minute, 0); f.last.State != v1alpha1.NotInstalled || f.last.Message != "limited" {
			f.t.Errorf("the report hides the limit: %+v", f.last)
		}
	})
}

func TestWatchEndsWithConnections(t *testing.T) {
	runService(t, true, func(f *fixture) {
		f.publish("a", "web", spare)
		if f.wait(10 * time.Minute); f.dumps < 55 || f.dumps > 65 {
			f.t.Errorf("got %d dumps in ten minutes, want one every ten seconds", f.dumps)
		}
		clear(f.flows)
		f.wait(10 * time.Minute)
		f.dumps = 0
		if f.wait(time.Hour); f.dumps != 0 {
			f.t.Errorf("got %d dumps without a connection, want none", f.dumps)
		}
	})
}

// TestLargeTableIsReadRarely has a backend that stays unready, and whose client waits only much later.
func TestLargeTableIsReadRarely(t *testing.T) {
	runService(t, true, func(f *fixture) {
		f.dumpTime = 400 * time.Millisecond
		f.publish("a", "web", unready, spare)
		if f.expectFlows(time.Hour, 1); f.dumps > 61 {
			f.t.Errorf("got %d dumps in an hour, want one every minute", f.dumps)
		}
		f.hang()
		f.expectFlows(time.Minute+35*time.Second, 0)
	})
}

func TestObservationDoesNotDelayDeadPod(t *testing.T) {
	runService(t, true, func(f *fixture) {
		f.dumpTime = 400 * time.Millisecond
		delete(f.pods, "web")
		f.publish("a", "web", spare)
		f.expectFlows(gracePeriod+time.Second+f.dumpTime, 0)
	})
}

// TestFormerSlicesAreBounded lets far more endpoints leave than an Index remembers. Only the oldest may be forgotten.
func TestFormerSlicesAreBounded(t *testing.T) {
	runService(t, true, func(f *fixture) {
		f.connect(ip.Prev(), http)
		f.publish("a", "web", backend.Endpoint{IP: ip.Prev()}, spare)
		ports := make([]backend.Port, 20000)
		for i := range 200 {
			_ = f.Set("b", backend.Slice{Service: strconv.Itoa(i), Unmanaged: true, Ports: ports, Endpoints: []backend.Endpoint{spare}})
		}
		f.publish("a", "web", spare)
		f.hang()
		if f.expectFlows(time.Hour, 1); f.flows["1"].ip != ip {
			f.t.Errorf("the wrong connection is left: %v", f.flows)
		}
	})
}

func TestManyHangingConnections(t *testing.T) {
	runService(t, true, func(f *fixture) {
		for range 15000 {
			f.connect(ip, http)
		}
		f.hang()
		f.publish("a", "web", unready, spare)
		f.expectFlows(21*time.Second, 5001)
		f.expectFlows(10*time.Second, 0)
	})
}
