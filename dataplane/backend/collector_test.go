package backend_test

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/backend"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
)

const gracePeriod = 10 * time.Second

var (
	ip       = netip.MustParseAddr("10.0.0.1")
	web      = podip.PodRef{Namespace: "shop", Name: "web", UID: "1"}
	stranger = podip.PodRef{Namespace: "shop", Name: "stranger", UID: "2"}
	http     = backend.Port{Protocol: 6, Number: 80}
	https    = backend.Port{Protocol: 6, Number: 443}
	errTest  = errors.New("injected")
)

type flow struct {
	ip         netip.Addr
	port       backend.Port
	started    time.Time
	hangsSince time.Time // zero while the backend answers
	isWaiting  bool      // the client has unacknowledged data, but does not send it again
	isOpening  bool      // the client has sent one SYN, and has had no answer
}

// fixture runs a Collector on a fake table and API server. Tests hold mu except while they wait.
type fixture struct {
	*backend.Index
	t  *testing.T
	mu sync.Mutex

	flows    map[string]flow
	pods     map[string]*podip.Pod // by name
	nodePods []podip.Pod
	dumpTime time.Duration
	onGet    func()
	limits   v1alpha1.Result
	logs     *observer.ObservedLogs

	getErr, readErr, removeErr error
	nextID, dumps, gets        int
	last                       scrub.TargetReport
}

// run calls test in virtual time. At the start, the slice "a" lists web, which has one connection.
func run(t *testing.T, enforce bool, test func(*fixture)) {
	runEmpty(t, enforce, func(f *fixture) {
		f.list("a", web, http)
		f.MarkCurrent()
		f.connect(ip, http)
		f.wait(time.Minute)
		test(f)
	})
}

// runEmpty calls test in virtual time, with an empty Index and table.
func runEmpty(t *testing.T, enforce bool, test func(*fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{
			Index: backend.NewIndex(), t: t, flows: map[string]flow{}, pods: map[string]*podip.Pod{"web": {PodRef: web}}, onGet: func() {},
			limits: v1alpha1.Result{State: v1alpha1.OK},
		}
		core, logs := observer.New(zap.InfoLevel)
		f.logs = logs
		collector := backend.Collector{
			Index: f.Index, Table: f, GracePeriod: gracePeriod, Enforce: enforce, Log: zap.New(core),
			GetPod: func(_ context.Context, ref podip.PodRef) (*podip.Pod, error) {
				defer f.lock()()
				f.gets++
				f.onGet()
				return f.pods[ref.Name], f.getErr
			},
			NodePods: func() []podip.Pod { defer f.lock()(); return f.nodePods },
			OnReports: func(reports []scrub.TargetReport, _ time.Duration) {
				defer f.lock()()
				f.last = reports[0]
			},
		}
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer wg.Wait()
		defer cancel()
		defer f.lock()()
		wg.Go(func() { collector.Run(ctx) })
		test(f)
	})
}

func (f *fixture) lock() (unlock func()) {
	f.mu.Lock()
	return f.mu.Unlock
}

func (f *fixture) wait(d time.Duration) {
	f.mu.Unlock()
	defer f.mu.Lock()
	synctest.Sleep(d)
}

func (f *fixture) ReadDNAT(_ context.Context, filter *dataplane.IPFilter, visit func(dataplane.Entry, uint8, uint16)) error {
	f.mu.Lock()
	dumpTime := f.dumpTime
	f.mu.Unlock()
	if !filter.Empty() {
		time.Sleep(dumpTime)
	}
	defer f.lock()()
	if !filter.Empty() {
		f.dumps++
	}
	for id, c := range f.flows {
		if filter.Has(c.ip) {
			visit(dataplane.Entry{IP: c.ip, Text: id, Key: []byte(id), Connection: c.connection()}, c.port.Protocol, c.port.Number)
		}
	}
	return f.readErr
}

func (f *fixture) Remove(_ context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	defer f.lock()()
	opened := slices.DeleteFunc(slices.Clone(entries), func(e dataplane.Entry) bool { return e.Connection.Opening })
	if logged := len(f.logs.TakeAll()); logged != len(opened) {
		f.t.Errorf("%d established connections are removed, but %d were logged first", len(opened), logged)
	}
	if f.removeErr != nil {
		return dataplane.FailAll(len(entries), f.removeErr)
	}
	for _, e := range entries {
		delete(f.flows, e.Text)
	}
	return slices.Repeat([]dataplane.Outcome{{Result: dataplane.Removed}}, len(entries))
}

func (f *fixture) CheckResets() v1alpha1.Result {
	defer f.lock()()
	return f.limits
}

func (f *fixture) connect(ip netip.Addr, port backend.Port) {
	f.nextID++
	f.flows[strconv.Itoa(f.nextID)] = flow{ip: ip, port: port, started: time.Now()}
}

func (f *fixture) list(slice string, pod podip.PodRef, ports ...backend.Port) {
	_ = f.Set(slice, backend.Slice{Ports: ports, Endpoints: []backend.Endpoint{{IP: ip, Pod: pod}}})
}

func (f *fixture) unlist(slice string) { _ = f.Set(slice, backend.Slice{}) }

// kill deletes web and its endpoint.
func (f *fixture) kill() {
	delete(f.pods, "web")
	f.unlist("a")
}

func (f *fixture) expectFlows(after time.Duration, want int) {
	f.t.Helper()
	if f.wait(after); len(f.flows) != want {
		f.t.Fatalf("%d connections are left after %s, want %d; last report: %.500s", len(f.flows), after, want, fmt.Sprintf("%+v", f.last))
	}
}

func TestRelease(t *testing.T) {
	tests := []struct {
		name   string
		change func(*fixture)
		left   int
		reason verdict.Reason // of the last report's first finding, if set
	}{
		{"deleted", (*fixture).kill, 0, verdict.PodNotFound},
		{"replaced", func(f *fixture) { f.pods["web"].UID = "3"; f.unlist("a") }, 0, verdict.PodNotFound},
		{"finished", func(f *fixture) { f.pods["web"].Phase = podip.PodFailed; f.unlist("a") }, 0, verdict.PodFinished},
		{"has another IP", func(f *fixture) { f.pods["web"].IPs = []netip.Addr{ip.Next()}; f.unlist("a") }, 0, verdict.IPReleased},
		{"has the IP and another", func(f *fixture) { f.pods["web"].IPs = []netip.Addr{ip.Next(), ip}; f.unlist("a") }, 1, verdict.IPInUse},
		{"leaves a second Service a minute later", func(f *fixture) {
			f.list("b", web, https)
			f.unlist("a")
			f.expectFlows(time.Minute, 1)
			delete(f.pods, "web")
			f.unlist("b")
		}, 0, verdict.PodNotFound},
		{"a dead pod leaves a minute after a live one", func(f *fixture) {
			f.list("b", stranger, http)
			f.unlist("a")
			f.wait(time.Minute)
			f.unlist("b")
		}, 1, verdict.IPInUse},
		{"alive", func(f *fixture) { f.unlist("a") }, 1, verdict.IPInUse},
		{"still listed", func(f *fixture) { delete(f.pods, "web"); f.list("a", web, http) }, 1, ""},
		{"moved to another slice", func(f *fixture) { f.kill(); f.wait(time.Second); f.list("b", web, http) }, 1, ""},
		{"listed under another pod", func(f *fixture) { f.kill(); f.list("b", stranger) }, 1, ""},
		{"listed during the lookup", func(f *fixture) { f.kill(); f.onGet = func() { f.list("b", stranger) } }, 1, ""},
		{"briefly listed during the lookup", func(f *fixture) {
			f.kill()
			f.onGet = func() { f.list("b", podip.PodRef{}); f.unlist("b") }
		}, 1, ""},
		{"interrupted during the lookup", func(f *fixture) { f.kill(); f.onGet = func() { f.Interrupt(errTest) } }, 1, ""},
		{"also listed without a pod", func(f *fixture) { f.list("b", podip.PodRef{}); f.unlist("b"); f.kill() }, 1, ""},
		{"also listed under a live pod", func(f *fixture) { f.unlist("a"); f.list("b", stranger, http); f.unlist("b") }, 1, verdict.IPInUse},
		{"a live pod is pushed out by many dead ones", func(f *fixture) {
			f.unlist("a")
			for i := range 100 {
				f.list("b", podip.PodRef{Name: "forged", UID: strconv.Itoa(i)}, http)
			}
			f.unlist("b")
		}, 1, ""},
		{"its slice is not managed", func(f *fixture) {
			_ = f.Set("a", backend.Slice{Unmanaged: true, Ports: []backend.Port{http}, Endpoints: []backend.Endpoint{{IP: ip, Pod: web}}})
			f.kill()
		}, 1, ""},
		{"held on this node", func(f *fixture) {
			f.nodePods = []podip.Pod{{PodRef: stranger, IPs: []netip.Addr{ip}}}
			f.kill()
		}, 1, verdict.IPInUse},
		{"other ports", func(f *fixture) {
			f.connect(ip, https)
			f.connect(ip, backend.Port{Protocol: 17, Number: 80})
			f.wait(time.Second)
			f.kill()
		}, 2, verdict.PodNotFound},
		{"ports of two Services", func(f *fixture) {
			f.list("b", web, https)
			f.connect(ip, https)
			f.wait(time.Second)
			f.kill()
			f.unlist("b")
		}, 0, verdict.PodNotFound},
		{"began after the release", func(f *fixture) { f.kill(); f.wait(time.Millisecond); f.connect(ip, http) }, 1, verdict.PodNotFound},
		{"no timestamp", func(f *fixture) { f.flows["1"] = flow{ip: ip, port: http}; f.kill() }, 1, verdict.AgeUnknown},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			run(t, true, func(f *fixture) {
				test.change(f)
				f.expectFlows(2*gracePeriod, test.left)
				if test.reason != "" && (len(f.last.Findings) == 0 || f.last.Findings[0].Reason != test.reason) {
					f.t.Errorf("got findings %+v, want reason %s", f.last.Findings, test.reason)
				}
				f.expectFlows(time.Hour, test.left)
			})
		})
	}
}

func TestGracePeriod(t *testing.T) {
	run(t, true, func(f *fixture) {
		f.kill()
		f.expectFlows(gracePeriod-time.Millisecond, 1)
		f.expectFlows(time.Second, 0)
		if f.wait(time.Hour); f.dumps != 1 || f.gets != 1 || len(f.Releases()) != 0 {
			f.t.Errorf("got %d dumps, %d lookups and the releases %v; want 1, 1 and none", f.dumps, f.gets, f.Releases())
		}
	})
}

func TestReportMode(t *testing.T) {
	run(t, false, func(f *fixture) {
		f.kill()
		f.expectFlows(time.Hour, 1)
		if f.gets != 1 || len(f.Releases()) != 1 {
			f.t.Errorf("got %d lookups and the releases %v, want one of each", f.gets, f.Releases())
		}
	})
}

func TestFailuresAreRetried(t *testing.T) {
	for name, field := range map[string]func(*fixture) *error{
		"lookup": func(f *fixture) *error { return &f.getErr },
		"read":   func(f *fixture) *error { return &f.readErr },
		"remove": func(f *fixture) *error { return &f.removeErr },
	} {
		t.Run(name, func(t *testing.T) {
			run(t, true, func(f *fixture) {
				*field(f) = errTest
				f.kill()
				f.expectFlows(time.Minute, 1)
				for other, i := ip.Next(), 0; i < 20; other, i = other.Next(), i+1 { // their sweeps succeed, for lack of connections
					if f.last.State == v1alpha1.OK {
						f.t.Fatalf("the report hides the failure: %+v", f.last)
					}
					_ = f.Set("b", backend.Slice{Ports: []backend.Port{http}, Endpoints: []backend.Endpoint{{IP: other, Pod: stranger}}})
					f.expectFlows(time.Second, 1)
				}
				*field(f) = nil
				if f.expectFlows(90*time.Second, 0); f.last.State != v1alpha1.OK {
					f.t.Errorf("the report still shows the failure: %+v", f.last)
				}
			})
		})
	}
}

// TestFailedCheckIsRepeatedSoon lets the periodic check of an idle table fail once.
func TestFailedCheckIsRepeatedSoon(t *testing.T) {
	run(t, true, func(f *fixture) {
		f.readErr = errTest
		for range 300 {
			if f.wait(time.Second); f.last.State != v1alpha1.OK {
				break
			}
		}
		failed := f.last.State
		f.readErr = nil
		if f.wait(5 * time.Second); failed != v1alpha1.Unavailable || f.last.State != v1alpha1.OK {
			f.t.Errorf("got the states %s and %s, want Unavailable and then OK", failed, f.last.State)
		}
	})
}

func TestLiveBackendIsRechecked(t *testing.T) {
	run(t, true, func(f *fixture) {
		f.unlist("a")
		if f.expectFlows(time.Hour, 1); f.gets > 32 {
			f.t.Errorf("got %d lookups in an hour, want at most 32", f.gets)
		}
		delete(f.pods, "web")
		f.expectFlows(5*time.Minute+time.Second, 0)
	})
}

func TestInterruptedWatch(t *testing.T) {
	t.Run("restarts the grace period", func(t *testing.T) {
		run(t, true, func(f *fixture) {
			f.kill()
			f.Interrupt(dataplane.Errorf(v1alpha1.Forbidden, "no"))
			f.expectFlows(time.Hour, 1)
			if _, err := f.Pods(ip); err == nil || f.last.State != v1alpha1.Forbidden {
				f.t.Errorf("got the error %v and state %s, want an error and Forbidden", err, f.last.State)
			}
			f.MarkCurrent()
			if f.expectFlows(gracePeriod-time.Millisecond, 1); f.last.State != v1alpha1.OK {
				f.t.Errorf("got state %s, want OK", f.last.State)
			}
			f.expectFlows(time.Second, 0)
		})
	})
	t.Run("a restart needs a new list", func(t *testing.T) {
		run(t, true, func(f *fixture) {
			f.kill()
			f.Restart()
			f.expectFlows(time.Hour, 1)
			f.MarkCurrent()
			f.expectFlows(gracePeriod+time.Second, 0)
		})
	})
	// During the gap, another pod may have had the IP and left its Service again.
	t.Run("keeps connections from the gap", func(t *testing.T) {
		run(t, true, func(f *fixture) {
			f.MarkCurrent()
			f.wait(time.Second)
			f.connect(ip, http) // the watch has already stalled
			f.wait(time.Minute)
			f.Interrupt(errTest)
			delete(f.pods, "web")
			f.Retain(nil)
			f.MarkCurrent()
			if f.expectFlows(time.Hour, 1); f.flows["2"].ip != ip {
				f.t.Errorf("the wrong connection is left: %v", f.flows)
			}
		})
	})
}

// TestChurn lets 50 backends per second leave, to which this node has no connections.
func TestChurn(t *testing.T) {
	for _, test := range []struct{ dump, pause time.Duration }{
		{10 * time.Millisecond, time.Second},
		{200 * time.Millisecond, 10 * time.Second},
		{500 * time.Millisecond, 15 * time.Second},
		{2 * time.Second, 30 * time.Second},
	} {
		run(t, true, func(f *fixture) {
			f.dumpTime = test.dump
			other := ip
			for range 50 * 100 {
				other = other.Next()
				_ = f.Set("b", backend.Slice{Ports: []backend.Port{http}, Endpoints: []backend.Endpoint{{IP: other, Pod: stranger}}})
				f.wait(20 * time.Millisecond)
			}
			if limit := int(100 * time.Second / test.pause); f.dumps > limit || f.gets > 0 {
				f.t.Errorf("got %d dumps of %s in 100s, and %d lookups; want at most %d and none", f.dumps, test.dump, f.gets, limit)
			}
			f.kill()
			f.expectFlows(gracePeriod+test.pause+2*test.dump, 0)
		})
	}
}

// TestUpdateOfSlice verifies that only the endpoints that an update drops are released. Each digit is an endpoint.
func TestUpdateOfSlice(t *testing.T) {
	const before = "123452"
	address := func(digit rune) netip.Addr { return netip.MustParseAddr("10.0.1." + string(digit)) }
	for _, after := range []string{"123452", "23452", "12345", "12452", "126452", "124526", "254321", "2"} {
		run(t, true, func(f *fixture) {
			for _, digit := range "12345" {
				f.connect(address(digit), http)
			}
			for _, digits := range []string{before, after} {
				slice := backend.Slice{Ports: []backend.Port{http}}
				for _, digit := range digits {
					slice.Endpoints = append(slice.Endpoints, backend.Endpoint{IP: address(digit), Pod: stranger})
				}
				_ = f.Set("b", slice)
				f.wait(time.Minute)
			}
			connected := map[netip.Addr]bool{}
			for _, c := range f.flows {
				connected[c.ip] = true
			}
			for _, digit := range before {
				if want := strings.ContainsRune(after, digit); connected[address(digit)] != want {
					f.t.Errorf("after the update to %s, %c is connected: %t", after, digit, !want)
				}
			}
			f.unlist("b")
			f.expectFlows(time.Minute, 1) // that of web
		})
	}
}

// TestDeparturesDoNotPileUp replaces one endpoint until the departed ones would have filled the Index three times.
func TestDeparturesDoNotPileUp(t *testing.T) {
	churn := func(t *testing.T, index *backend.Index, wait func(time.Duration)) {
		pod := podip.PodRef{UID: strings.Repeat("x", 1<<20)}
		for i := range byte(200) {
			e := backend.Endpoint{IP: netip.AddrFrom4([4]byte{10, 1, 0, i}), Pod: pod}
			if err := index.Set("b", backend.Slice{Endpoints: []backend.Endpoint{e}}); err != nil {
				t.Fatalf("after %d departures: %v", i, err)
			}
			wait(time.Minute)
		}
	}
	t.Run("conntrack is disabled", func(t *testing.T) {
		index := backend.NewIndex()
		index.MarkCurrent()
		churn(t, index, func(time.Duration) {})
	})
	t.Run("conntrack is unreadable", func(t *testing.T) {
		run(t, true, func(f *fixture) {
			f.readErr = errTest
			churn(f.t, f.Index, f.wait)
		})
	})
}

func TestTooManyEndpoints(t *testing.T) {
	huge := backend.Slice{Endpoints: []backend.Endpoint{{IP: ip.Next(), Pod: podip.PodRef{UID: strings.Repeat("x", 1<<20)}}}}
	for name, add := range map[string]func(f *fixture, i int) error{
		"slices": func(f *fixture, i int) error { return f.Set(strconv.Itoa(i), huge) },
		"departures": func(f *fixture, i int) error {
			e := backend.Endpoint{IP: netip.AddrFrom4([4]byte{10, 1, 0, byte(i)}), Pod: huge.Endpoints[0].Pod}
			return f.Set("b", backend.Slice{Endpoints: []backend.Endpoint{e}})
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, true, func(f *fixture) {
				// What has been deleted does not count.
				for range 100 {
					if err := add(f, 0); err != nil {
						f.t.Fatal(err)
					}
					f.unlist("0")
					f.unlist("b")
					f.wait(2 * gracePeriod)
				}

				f.kill()
				for i := 0; !errors.Is(add(f, i), backend.ErrTooLarge); i++ {
					if i == 64 {
						f.t.Fatal("the index holds more than 64 MiB")
					}
				}
				f.expectFlows(time.Hour, 1)
				if _, err := f.Pods(ip); err == nil || f.last.State != v1alpha1.Unavailable {
					f.t.Errorf("got the error %v and state %s, want an error and Unavailable", err, f.last.State)
				}
			})
		})
	}
}

func TestManyConnections(t *testing.T) {
	run(t, true, func(f *fixture) {
		for range 25000 {
			f.connect(ip, http)
		}
		f.wait(time.Second)
		f.kill()
		f.expectFlows(gracePeriod, 15001)
		f.expectFlows(2*time.Second, 0)
	})
}
