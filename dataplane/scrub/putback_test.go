package scrub

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
)

func TestFindStartingPods(t *testing.T) {
	for _, test := range []struct {
		name, pod, sandbox string
		want               bool
	}{
		{"no sandbox", "B pending", "C 10.0.0.2", true},
		{"ready sandbox", "B pending", "B 10.0.0.2", false},
		{"sandbox without a network yet", "B pending", "B", true},
		{"stopped sandbox", "B run 10.0.0.2", "B stopped 10.0.0.2", true},
		{"outdated status", "B run sandboxready 10.0.0.2", "C", true},
		{"terminating", "B pending terminating", "C", true},
		{"finished", "B succeeded", "C", false},
		{"host network", "B pending host", "C", false},
		{"sandbox of an earlier pod with the name", "B pending name=c", "C 10.0.0.2", true},
		{"static pod", "B run mirror name=c", "C 10.0.0.2", false},
		{"static pod beside another pod", "B pending mirror", "C 10.0.0.2", true},
		{"static pod in another namespace", "B pending mirror name=c namespace=other", "C 10.0.0.2", true},
	} {
		pod := parsePodSpec(test.pod)
		got := findStartingPods([]podip.Pod{pod, pod}, []podip.Sandbox{parseSandboxSpec(test.sandbox)})
		if len(got) > 1 || (len(got) == 1) != test.want {
			t.Errorf("%s: got the starting pods %v, want starting = %v", test.name, got, test.want)
		}
	}
}

func TestDecidePutBack(t *testing.T) {
	const putBack, stands, wait = "Keep SandboxExists B", "Remove PodNotFound ", "Wait Unconfirmed "
	for _, test := range []struct {
		name, sandboxes  string
		created, elapsed time.Duration // since the removal; zero for an unknown date
		onHost           string
		want             string
	}{
		{name: "no sandbox yet", sandboxes: "Z", elapsed: 4*time.Minute - 1, want: wait},
		{name: "no sandbox in time", sandboxes: "Z", elapsed: 4 * time.Minute, want: stands},
		{name: "another IP", sandboxes: "B 10.0.0.2", want: wait},
		{name: "created before the removal", sandboxes: "B 10.0.0.1", created: -time.Minute, want: putBack},
		{name: "created within the margin", sandboxes: "B 10.0.0.1", created: 10 * time.Second, want: putBack},
		{name: "created after the margin", sandboxes: "B 10.0.0.1", created: 10*time.Second + 1, want: stands},
		{name: "unknown date", sandboxes: "B 10.0.0.1", want: putBack},
		{name: "late answer", sandboxes: "B 10.0.0.1", created: time.Second, elapsed: time.Hour, want: putBack},
		{name: "second IP", sandboxes: "B fd00::1 10.0.0.1", want: putBack},
		{name: "stopped with a running container", sandboxes: "B stopped 10.0.0.1", want: putBack},
		{name: "the host shows the IP", sandboxes: "B 10.0.0.1", onHost: "10.0.0.1", want: stands},
		{name: "the host shows only the other family", sandboxes: "B fd00::1 10.0.0.1", onHost: "fd00::1", want: putBack},
		{name: "a later pod", sandboxes: "C 10.0.0.1", created: time.Second, want: stands},
		{name: "another pod's stopped sandbox", sandboxes: "C stopped 10.0.0.1", want: wait},
		{name: "beside another pod's sandbox", sandboxes: "C 10.0.0.1, B 10.0.0.1", want: putBack},
	} {
		r := &removal{
			ip: testutil.IP("10.0.0.1"), reason: verdict.PodNotFound, at: testutil.Epoch,
			starting: findStartingPods([]podip.Pod{parsePodSpec("S pending"), parsePodSpec("B pending")}, nil),
		}
		var sandboxes []podip.Sandbox
		for spec := range strings.SplitSeq(test.sandboxes, ",") {
			sandbox := parseSandboxSpec(spec)
			if test.created != 0 {
				sandbox.Created = r.at.Add(test.created)
			}
			sandboxes = append(sandboxes, sandbox)
		}
		var host dataplane.HostState
		if test.onHost != "" {
			host.SandboxIPs = map[netip.Addr]string{testutil.IP(test.onHost): "veth0"}
		}

		decision, pod := decidePutBack(r, sandboxes, host, r.at.Add(test.elapsed))
		if got := fmt.Sprintf("%s %s %s", decision.Verdict, decision.Reason, pod.UID); got != test.want {
			t.Errorf("%s: got %q, want %q", test.name, got, test.want)
		}
	}
}

// endPodA ends a pod with 10.0.0.1 and fd00::1, and returns right after the first sweep.
func (f *fixture) endPodA() {
	f.updatePods("A run stopped 10.0.0.1 fd00::1")
	f.deletePods("A")
	f.wait(gracePeriod)
}

// withRemoval runs test right after the entry 10.0.0.1 was removed, while pod B was starting.
func withRemoval(t *testing.T, test func(*fixture, *fakeRuntime)) {
	t.Helper()
	withRuntime(t, func(f *fixture, r *fakeRuntime) {
		f.tables["t"].put("10.0.0.1")
		f.updatePods("B pending")
		f.endPodA()
		f.expectNoEntries("t")
		test(f, r)
	})
}

// expectNoPolling checks that the runtime is no longer asked about starting pods.
func (f *fixture) expectNoPolling() {
	f.Helper()
	calls := func() int {
		f.runtime.mu.Lock()
		defer f.runtime.mu.Unlock()
		return f.runtime.calls
	}
	before := calls()
	f.wait(5 * pollInterval)
	if got := calls() - before; got > 1 { // a sweep makes one too
		f.Errorf("the runtime got %d more requests", got)
	}
}

func TestPutBackForStartingPod(t *testing.T) {
	withRuntime(t, func(f *fixture, r *fakeRuntime) {
		peer, connection := newEntry("t", "10.0.0.1,peer"), newEntry("t", "10.0.0.1,connection")
		peer.Peer, connection.Connection = true, &dataplane.Connection{Started: testutil.Epoch.AddDate(-100, 0, 0)}
		f.tables["t"].add(peer, connection)
		f.tables["t"].put("10.0.0.1", "fd00::1")
		f.setAPIPods("B pending") // the watch lags
		f.endPodA()
		f.wait(3 * time.Second)
		f.expectNoEntries("t")

		f.setAPIError(errors.New("the API server is down"))
		r.setSandboxes("B created 10.0.0.1 fd00::1")
		f.wait(pollInterval)
		f.expectEntries("t", "10.0.0.1", "fd00::1")
		f.setAPIError(nil)

		f.updatePods("B run 10.0.0.1 fd00::1")
		f.wait(time.Hour)
		f.expectEntries("t", "10.0.0.1", "fd00::1")
		f.expectNoReleases()

		r.setSandboxes()
		f.deletePods("B")
		f.wait(gracePeriod)
		f.expectNoEntries("t")
	})
}

// TestPutBackForPodThatNeverReportsIP needs the earlier release, because pod B makes none.
func TestPutBackForPodThatNeverReportsIP(t *testing.T) {
	withRemoval(t, func(f *fixture, r *fakeRuntime) {
		f.wait(2 * gracePeriod) // the second sweep finds nothing
		r.setSandboxes("B 10.0.0.1")
		f.wait(pollInterval)
		f.expectEntries("t", "10.0.0.1")

		r.setSandboxes()
		f.deletePods("B")
		f.wait(gracePeriod)
		f.expectNoEntries("t")
	})
}

func TestPutBackForStaticPod(t *testing.T) {
	withRuntime(t, func(f *fixture, r *fakeRuntime) {
		f.tables["t"].put("10.0.0.1")
		f.updatePods("M pending mirror name=b")
		f.endPodA()
		f.wait(pollInterval)
		f.deletePods("M")
		f.wait(pollInterval)
		f.expectNoEntries("t")

		r.setSandboxes("B 10.0.0.1")
		f.wait(pollInterval)
		f.expectEntries("t", "10.0.0.1")
	})
}

func TestPutBackValue(t *testing.T) {
	for name, untilListed := range map[string]time.Duration{"written since": time.Second, "removed twice": gracePeriod} {
		t.Run(name, func(t *testing.T) {
			withRemoval(t, func(f *fixture, r *fakeRuntime) {
				f.tables["t"].put("10.0.0.1")
				f.tables["t"].modifyValue("10.0.0.1")
				f.wait(untilListed)
				r.setSandboxes("B 10.0.0.1")
				f.wait(pollInterval)
				if got, want := f.tables["t"].String(), "t 10.0.0.1 = v1'\n"; got != want {
					f.Errorf("got %q, want %q", got, want)
				}
			})
		})
	}
}

func TestPutBackEnds(t *testing.T) {
	for name, change := range map[string]func(*fixture, *fakeRuntime){
		"another IP":  func(_ *fixture, r *fakeRuntime) { r.setSandboxes("B 10.0.0.2") },
		"later pod":   func(f *fixture, r *fakeRuntime) { f.updatePods("C pending"); r.setSandboxes("C 10.0.0.1") },
		"deleted pod": func(f *fixture, _ *fakeRuntime) { f.deletePods("B") },
		"failed pod":  func(f *fixture, _ *fakeRuntime) { f.updatePods("B failed") },
		"stuck pod":   func(f *fixture, _ *fakeRuntime) { f.wait(sandboxTimeout) },
		"link on the host": func(f *fixture, r *fakeRuntime) {
			f.updateHost(func(h *dataplane.HostState) { h.SandboxIPs = map[netip.Addr]string{testutil.IP("10.0.0.1"): "veth0"} })
			r.setSandboxes("B 10.0.0.1")
		},
	} {
		t.Run(name, func(t *testing.T) {
			withRemoval(t, func(f *fixture, r *fakeRuntime) {
				f.wait(2 * gracePeriod)
				change(f, r)
				f.wait(pollInterval)
				f.expectNoPolling()
				f.expectNoEntries("t")
				f.expectNoReleases()
			})
		})
	}
}

func TestPutBackAfterOutage(t *testing.T) {
	for name, setError := range map[string]func(*fixture, error){
		"runtime": func(f *fixture, err error) { f.runtime.setError(err) },
		"host":    (*fixture).setHostError,
	} {
		t.Run(name, func(t *testing.T) {
			withRemoval(t, func(f *fixture, r *fakeRuntime) {
				setError(f, errors.New("injected error"))
				r.setSandboxes("B created 10.0.0.1")
				f.wait(2 * sandboxTimeout)
				f.expectNoEntries("t")
				setError(f, nil)
				f.wait(pollInterval)
				f.expectEntries("t", "10.0.0.1")
			})
		})
	}
}

func TestPutBackFails(t *testing.T) {
	for _, failFor := range []time.Duration{time.Minute, 2 * sandboxTimeout} {
		withRemoval(t, func(f *fixture, r *fakeRuntime) {
			end := time.Now().Add(failFor)
			f.tables["t"].beforeRestore = func(context.Context) error {
				if time.Now().Before(end) {
					return errors.New("the set is full")
				}
				return nil
			}
			r.setSandboxes("B 10.0.0.1")
			f.wait(failFor + pollInterval)
			if got := f.failedRestores.Load(); got != 1 {
				f.Errorf("%d failures were reported, want 1", got)
			}
			if got, want := f.tables["t"].has("10.0.0.1"), failFor < sandboxTimeout; got != want {
				f.Errorf("after failures for %s, restored = %v, want %v", failFor, got, want)
			}
		})
	}
}

func TestPutBackAtStop(t *testing.T) {
	for _, listedAfter := range []time.Duration{8500 * time.Millisecond, 11 * time.Second} {
		withRemoval(t, func(f *fixture, r *fakeRuntime) {
			f.updatePods("C run 10.0.0.3")
			stoppedAt := time.Now()
			f.cancel()
			defer time.AfterFunc(listedAfter, func() { r.setSandboxes("B 10.0.0.1") }).Stop()
			<-f.done

			if got, want := time.Since(stoppedAt), min(listedAfter.Round(time.Second), 10*time.Second); got != want {
				f.Errorf("the stop took %s, want %s", got, want)
			}
			if got, want := f.tables["t"].has("10.0.0.1"), listedAfter < 10*time.Second; got != want {
				f.Errorf("with a sandbox after %s, restored = %v, want %v", listedAfter, got, want)
			}
			for _, pod := range testutil.Must(f.Journal.Load()).Pods {
				if heldUntil := pod.IPs[testutil.IP("10.0.0.3")]; heldUntil.After(stoppedAt) {
					f.Errorf("the journal says that an IP was held until %s, but the watch ended at %s", heldUntil, stoppedAt)
				}
			}
		})
	}
}

func TestPutBackLimit(t *testing.T) {
	withRemoval(t, func(f *fixture, r *fakeRuntime) {
		for i := range maxPutBackEntries {
			f.tables["t"].put(fmt.Sprint("10.0.0.2,", i))
		}
		f.updatePods("C run stopped 10.0.0.2", "D pending")
		f.deletePods("C")
		f.wait(gracePeriod)

		r.setSandboxes("B 10.0.0.1", "D 10.0.0.2")
		f.updatePods("B run 10.0.0.1", "D run 10.0.0.2")
		f.wait(pollInterval)
		if got := f.tables["t"].entryTexts(); len(got) != maxPutBackEntries || got[0] == "10.0.0.1" {
			f.Errorf("%d entries were put back, want only those of the newer removal", len(got))
		}
	})
}

// TestPutBackLeavesTombstonesAlone starts a pod that belongs in none of the earlier pod's sets.
func TestPutBackLeavesTombstonesAlone(t *testing.T) {
	withSets(t, func(f *fixture) {
		r := f.enableRuntime()
		f.addWebPod()
		f.updatePods("B pending namespace=other")
		f.releaseWebIP()
		f.expectNoSets()

		r.setSandboxes("B " + webIP)
		f.wait(pollInterval)
		f.expectNoSets()
	})
}
