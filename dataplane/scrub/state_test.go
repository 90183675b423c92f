package scrub

import (
	"errors"
	"testing"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane/internal/testutil"
)

var errCheck = errors.New("injected error")

// TestStateWhileChecksFail verifies that no sweep reports OK while the entry of 10.0.0.1 cannot be checked or removed.
func TestStateWhileChecksFail(t *testing.T) {
	for name, setError := range map[string]func(*fixture, error){
		"pods":           (*fixture).setAPIError,
		"host":           (*fixture).setHostError,
		"runtime":        func(f *fixture, err error) { f.runtime.setError(err) },
		"Node":           func(f *fixture, err error) { f.api.cidrErr = err },
		"EndpointSlices": func(f *fixture, err error) { f.api.errByIP[testutil.IP("10.0.0.1")] = err },
		"removal":        func(f *fixture, err error) { f.tables["t"].removeErrs["10.0.0.1"] = err },
	} {
		t.Run(name, func(t *testing.T) {
			withTargets(t, []targetSpec{{name: "t", clusterScope: true}}, func(f *fixture) {
				f.enableRuntime()
				f.tables["t"].put("10.0.0.1")
				setError(f, errCheck)
				f.updatePods("A run 10.0.0.1", "A run")
				f.wait(gracePeriod)
				for second := range 1200 {
					switch second {
					case 100: // an IP without entries
						f.updatePods("B run 10.0.0.2", "B run")
					case 200: // another grace period for the same IP, which no sweep may find in use
						f.updatePods("C pending", "C failed 10.0.0.1")
					}
					if f.expectState("t", v1alpha1.Unavailable, errCheck.Error()); f.Failed() {
						return
					}
					f.wait(time.Second)
				}

				setError(f, nil)
				f.wait(5 * time.Minute)
				f.expectState("t", v1alpha1.OK, "")
				f.expectNoEntries("t")
			})
		})
	}
}

func TestStateForgetsCanceledRelease(t *testing.T) {
	withTargets(t, []targetSpec{{name: "t"}, {name: "other"}}, func(f *fixture) {
		f.tables["t"].put("10.0.0.1")
		f.tables["t"].removeErrs["10.0.0.1"] = errCheck
		f.updatePods("A run 10.0.0.1", "A run")
		f.wait(time.Minute)
		f.expectState("t", v1alpha1.Unavailable, "not removed")
		f.expectState("other", v1alpha1.OK, "")

		f.updatePods("A run 10.0.0.1")
		f.wait(5 * time.Minute)
		f.expectState("t", v1alpha1.OK, "")
	})
}

// TestStateOfIdleNode verifies that a dead or wrong runtime shows without a release, and without API requests.
func TestStateOfIdleNode(t *testing.T) {
	withRuntime(t, func(f *fixture, r *fakeRuntime) {
		r.setError(errCheck)
		f.reload()
		f.wait(time.Second)
		f.expectState("t", v1alpha1.Unavailable, errCheck.Error())

		r.setError(nil) // a short outage is over soon
		f.wait(5 * time.Second)
		f.expectState("t", v1alpha1.OK, "")

		r.mu.Lock()
		r.sandboxes = nil
		r.mu.Unlock()
		for range 12 {
			f.wait(5 * time.Minute)
			f.expectState("t", v1alpha1.Unavailable, "the container runtime has none")
		}

		r.setSandboxes()
		f.wait(5 * time.Minute)
		f.expectState("t", v1alpha1.OK, "")
		f.expectNoRequests()
	})
}

func TestStateAfterOneFailedRead(t *testing.T) {
	withTargets(t, []targetSpec{{name: "t"}}, func(f *fixture) {
		f.tables["t"].setErrAfterRead(errCheck)
		f.reload()
		f.wait(time.Second)
		f.expectState("t", v1alpha1.Unavailable, errCheck.Error())

		f.tables["t"].setErrAfterRead(nil)
		f.wait(5 * time.Second)
		f.expectState("t", v1alpha1.OK, "")
	})
}

func TestPlanStateWithoutRuntime(t *testing.T) {
	targets := []Target{newNodeTarget("t", newMemTable(t, "t"))}
	pods := &Snapshot{Runtime: &fakeRuntime{err: errCheck}}
	reports := Plan(t.Context(), targets, newCheckpoint(), pods, emptyHost, time.Second, testutil.Epoch)
	if got := reports[0]; got.State != v1alpha1.Unavailable || got.Partial {
		t.Errorf("got %+v, want a complete report with the state Unavailable", got)
	}
}
