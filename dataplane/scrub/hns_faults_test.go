package scrub

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/hns"
)

// TestHNSErrors verifies that HNS errors are reported and leave the ACLs intact, and that scrubbing resumes afterward.
func TestHNSErrors(t *testing.T) {
	for _, test := range []struct {
		name        string
		inject      func(recovered chan struct{}) error // runs before every call; recovered is closed when the outage ends
		wantState   v1alpha1.State
		wantMessage string
	}{
		{
			name:        "error",
			inject:      func(chan struct{}) error { return errors.New("injected error") },
			wantState:   v1alpha1.Unavailable,
			wantMessage: "list endpoints: injected error",
		},
		{
			name: "access denied",
			inject: func(chan struct{}) error {
				return &dataplane.TableError{State: v1alpha1.Forbidden, Message: "not an administrator"}
			},
			wantState:   v1alpha1.Forbidden,
			wantMessage: "not an administrator",
		},
		{
			name: "timeout",
			inject: func(recovered chan struct{}) error {
				<-recovered
				return nil
			},
			wantState:   v1alpha1.Unavailable,
			wantMessage: "timed out waiting",
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			endpoints := []hns.Endpoint{newEndpoint("E", "10.0.0.1", webACL)}
			withHNS(t, endpoints, func(f *fixture, service *fakeHNS) {
				recovered := make(chan struct{})
				service.beforeEachCall(func(string) error { return test.inject(recovered) })

				// Pod A releases its IP ("A run" lists none). A pod in another namespace gets the IP, so the ACL is
				// stale.
				f.updatePods("A run 10.0.0.1")
				f.updatePods("A run", otherNamespacePod)
				f.wait(gracePeriod + hns.ListTimeout + time.Second)
				service.expectACLs(t, "E", webACL)
				f.expectState(hns.ACLTargetName, test.wantState, test.wantMessage)

				// HNS recovers a minute later, and a retry removes the ACL.
				f.wait(time.Minute)
				service.beforeEachCall(nil)
				close(recovered)
				f.wait(5 * time.Minute)
				service.expectACLs(t, "E")
			})
		})
	}
}

// TestHNSRemovalRaces verifies the ACLs and the HNS calls when something interferes with the removal of an ACL. An
// undisturbed removal lists all endpoints, rereads the affected one, replaces its policies, and reads it once more.
func TestHNSRemovalRaces(t *testing.T) {
	const addedACL = "azure-acl-ns-new"
	for _, test := range []struct {
		name         string
		injectBefore string // the HNS call before which inject runs, once
		inject       func(service *fakeHNS) error
		wantFirst    []string // ACLs after the first sweep
		wantFinal    []string // ACLs after retries
		wantCalls    []string // of the first sweep
	}{
		{
			name:      "no interference",
			wantFirst: nil,
			wantFinal: nil,
			wantCalls: []string{"list", "list E", "replace E", "list E"},
		},
		{
			// The endpoint changed after the list, so the first sweep skips the update. The new ACL is from pod A's
			// namespace too, so the retry removes both ACLs.
			name:         "writer adds an ACL",
			injectBefore: "list E",
			inject: func(service *fakeHNS) error {
				service.addACL(addedACL)
				return nil
			},
			wantFirst: []string{webACL, addedACL},
			wantFinal: nil,
			wantCalls: []string{"list", "list E"},
		},
		{
			name:         "writer removes the ACL",
			injectBefore: "list E",
			inject: func(service *fakeHNS) error {
				service.withLock(func() { service.endpoints[0] = newEndpoint("E", "10.0.0.1") })
				return nil
			},
			wantFirst: nil,
			wantFinal: nil,
			wantCalls: []string{"list", "list E"},
		},
		{
			name:         "endpoint deleted before reread",
			injectBefore: "list E",
			inject: func(service *fakeHNS) error {
				service.withLock(func() { service.endpoints = nil })
				return nil
			},
			wantFirst: nil,
			wantFinal: nil,
			wantCalls: []string{"list", "list E"},
		},
		{
			name:         "endpoint deleted before update",
			injectBefore: "replace E",
			inject: func(service *fakeHNS) error {
				service.withLock(func() { service.endpoints = nil })
				return nil
			},
			wantFirst: nil,
			wantFinal: nil,
			wantCalls: []string{"list", "list E", "replace E", "list E"},
		},
		{
			name:         "update fails",
			injectBefore: "replace E",
			inject:       func(*fakeHNS) error { return errors.New("busy") },
			wantFirst:    []string{webACL},
			wantFinal:    nil,
			wantCalls:    []string{"list", "list E", "replace E", "list E"},
		},
		{
			// The failed update drops all policies, and the Scrubber adds back all but the stale ACL.
			name:         "update fails partway",
			injectBefore: "replace E",
			inject: func(service *fakeHNS) error {
				service.withLock(func() { service.failPartway = true })
				return nil
			},
			wantFirst: nil,
			wantFinal: nil,
			wantCalls: []string{"list", "list E", "replace E", "list E", "list E", "add E"},
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			endpoints := []hns.Endpoint{newEndpoint("E", "10.0.0.1", webACL)}
			withHNS(t, endpoints, func(f *fixture, service *fakeHNS) {
				injected := false
				service.beforeEachCall(func(call string) error {
					if call != test.injectBefore || injected {
						return nil
					}
					injected = true
					return test.inject(service)
				})

				// Pod A releases its IP ("A run" lists none). A pod in another namespace gets the IP, so the ACL is
				// stale.
				f.updatePods("A run 10.0.0.1")
				f.updatePods("A run", otherNamespacePod)
				f.wait(gracePeriod + time.Second)
				service.expectACLs(t, "E", test.wantFirst...)
				service.expectCalls(t, test.wantCalls...)

				f.wait(10 * time.Minute)
				service.expectACLs(t, "E", test.wantFinal...)
			})
		})
	}
}

// TestHNSRestore verifies that if a pod takes the IP during a removal, the Scrubber restores only the ACLs whose
// NetworkPolicy selects that pod.
func TestHNSRestore(t *testing.T) {
	endpoints := []hns.Endpoint{newEndpoint("E", "10.0.0.1", webACL, "azure-acl-ns-both")}
	withHNS(t, endpoints, func(f *fixture, service *fakeHNS) {
		// Pod A releases its IP ("A run" lists none). A pod in another namespace gets the IP, so both ACLs are stale.
		f.updatePods("A run 10.0.0.1")
		f.updatePods("A run", otherNamespacePod)

		// Pod B, which only the policy "both" selects, gets the IP during the removal.
		service.beforeEachCall(func(call string) error {
			if call == "replace E" {
				f.setAPIPods("B run 10.0.0.1")
			}
			return nil
		})
		f.setPolicies("B", "both")
		f.wait(gracePeriod + time.Second)

		service.expectACLs(t, "E", "azure-acl-ns-both")

		// The first four calls are the removal. The restore then reads the endpoint again, and adds the ACL.
		service.expectCalls(t, "list", "list E", "replace E", "list E", "list E", "add E")
	})
}

// TestHNSSlowCalls verifies that ownership is rechecked between slow removals, so that a restore does not wait for the
// whole batch. Endpoints are still listed only once.
func TestHNSSlowCalls(t *testing.T) {
	const endpointCount = 20
	for _, latency := range []time.Duration{2 * time.Second, 5 * time.Second} {
		t.Run(latency.String(), func(t *testing.T) {
			var endpoints []hns.Endpoint
			for i := range endpointCount {
				endpoints = append(endpoints, newEndpoint(fmt.Sprint("E", i), fmt.Sprint("10.0.0.", i+1), webACL))
			}
			withHNS(t, endpoints, func(f *fixture, service *fakeHNS) {
				// Each A pod releases its IP (the second spec lists none) to an N pod in another namespace. Every ACL
				// is then stale.
				for i, e := range endpoints {
					f.updatePods(fmt.Sprintf("A%d run %s", i, e.IPs[0]))
					f.updatePods(fmt.Sprintf("A%d run", i), fmt.Sprintf("N%d run namespace=other %s", i, e.IPs[0]))
				}

				// During the first removal, pod B, which the policy selects, takes that endpoint's IP.
				f.setPolicies("B", "web")
				var removedAt time.Time
				var restoreDelay time.Duration
				service.beforeEachCall(func(call string) error {
					time.Sleep(latency)
					switch call {
					case "replace E0":
						f.setAPIPods("B run 10.0.0.1")
						removedAt = time.Now()
					case "add E0":
						restoreDelay = time.Since(removedAt)
					}
					return nil
				})
				f.wait(gracePeriod + time.Second + 4*endpointCount*latency) // allow four calls per endpoint

				calls := service.drainCalls()
				lastRemoval := slices.Index(calls, fmt.Sprint("replace E", endpointCount-1))
				if lastRemoval < 0 || countCalls(calls[:lastRemoval], "list") != 1 {
					t.Errorf("got HNS calls %q, want one list before the last removal", calls)
				}
				if restoreDelay == 0 || restoreDelay > 4*latency {
					t.Errorf("ACL restored after %s (0s means never), want within 4 calls of %s", restoreDelay, latency)
				}
				service.expectACLs(t, "E0", webACL)
				for _, e := range endpoints[1:] {
					service.expectACLs(t, e.ID)
				}
			})
		})
	}
}

// TestHNSSlowList verifies that a slow endpoint list completes instead of timing out repeatedly.
func TestHNSSlowList(t *testing.T) {
	endpoints := []hns.Endpoint{newEndpoint("E", "10.0.0.1", webACL)}
	withHNS(t, endpoints, func(f *fixture, service *fakeHNS) {
		service.beforeEachCall(func(call string) error {
			if call == "list" {
				time.Sleep(100 * time.Second) // longer than hns.CallTimeout, but within hns.ListTimeout
			}
			return nil
		})

		// Pod A releases its IP ("A run" lists none). A pod in another namespace gets the IP, so the ACL is stale.
		f.updatePods("A run 10.0.0.1")
		f.updatePods("A run", otherNamespacePod)
		f.wait(2 * time.Minute)
		service.expectACLs(t, "E")
		f.wait(10 * time.Minute) // let the follow-up sweep finish
	})
}

// TestHNSDuplicateEndpoint verifies that an endpoint that is listed twice, as after a state change, is read only once.
func TestHNSDuplicateEndpoint(t *testing.T) {
	e := newEndpoint("E", "10.0.0.1", webACL)
	service := &fakeHNS{endpoints: []hns.Endpoint{e, e}}
	found := 0
	err := newACLTable(service).Read(t.Context(), nil, func(dataplane.Entry) { found++ })
	if err != nil || found != 1 {
		t.Errorf("got %d entries and error %v, want 1 entry", found, err)
	}
}

// TestHNSRestoreRetry verifies that the Scrubber retries adding policies back to an endpoint until it succeeds.
func TestHNSRestoreRetry(t *testing.T) {
	for _, test := range []struct {
		name        string
		ipReused    bool     // a pod that needs the ACL gets the IP during the removal
		failPartway bool     // the removal drops all policies of the endpoint
		wantACLs    []string // in addition to the baseline policies
	}{
		{name: "IP reused", ipReused: true, wantACLs: []string{webACL}},
		{name: "partial update", failPartway: true, wantACLs: nil},
	} {
		t.Run(test.name, func(t *testing.T) {
			endpoints := []hns.Endpoint{newEndpoint("E", "10.0.0.1", webACL)}
			withHNS(t, endpoints, func(f *fixture, service *fakeHNS) {
				f.setPolicies("B", "web") // the NetworkPolicy of webACL selects pod B

				// Pod A releases its IP ("A run" lists none). A pod in another namespace gets the IP, so the ACL is
				// stale.
				f.updatePods("A run 10.0.0.1")
				f.updatePods("A run", otherNamespacePod)

				// Adding policies back fails at first.
				service.withLock(func() { service.failPartway = test.failPartway })
				service.beforeEachCall(func(call string) error {
					switch {
					case call == "replace E" && test.ipReused:
						f.setAPIPods("B run 10.0.0.1")
					case call == "add E":
						return errors.New("injected error")
					}
					return nil
				})
				f.wait(gracePeriod + 5*time.Second)

				// HNS recovers.
				service.beforeEachCall(nil)
				f.wait(10 * time.Second)
				service.expectACLs(t, "E", test.wantACLs...)
			})
		})
	}
}

// TestHNSPartialUpdateOfUnreadableEndpoint simulates a failed update that drops all policies of an endpoint. Reading
// the endpoint then fails too. Once HNS recovers, the Scrubber must restore every policy except the stale ACL.
func TestHNSPartialUpdateOfUnreadableEndpoint(t *testing.T) {
	endpoints := []hns.Endpoint{newEndpoint("E", "10.0.0.1", webACL, "azure-acl-other-db")}
	withHNS(t, endpoints, func(f *fixture, service *fakeHNS) {
		// Pod A releases its IP ("A run" lists none). A pod in another namespace gets the IP, so webACL is stale.
		f.updatePods("A run 10.0.0.1", "A run", otherNamespacePod)

		// The update fails partway, and every call after it fails outright.
		service.withLock(func() { service.failPartway = true })
		replaced := false
		service.beforeEachCall(func(call string) error {
			if replaced {
				return errors.New("unavailable")
			}
			replaced = call == "replace E"
			return nil
		})
		f.wait(gracePeriod + 5*time.Second)

		// HNS recovers.
		service.beforeEachCall(nil)
		f.wait(time.Minute)
		service.expectACLs(t, "E", "azure-acl-other-db")
	})
}

// TestHNSSuccessorSkipsBackoff verifies that the Scrubber reevaluates an ACL as soon as a new pod reports the
// endpoint's IP. The Scrubber must not wait for the long backoff that built up while no pod had the IP.
func TestHNSSuccessorSkipsBackoff(t *testing.T) {
	endpoints := []hns.Endpoint{newEndpoint("E", "10.0.0.1", webACL)}
	withHNS(t, endpoints, func(f *fixture, service *fakeHNS) {
		// Pod A gets the IP and releases it ("A run" lists no IP). The ACL stays while no other pod has the IP.
		f.updatePods("A run 10.0.0.1", "A run")
		f.wait(time.Hour)
		service.expectACLs(t, "E", webACL)

		// A pod that the NetworkPolicy cannot select gets the IP.
		f.updatePods(otherNamespacePod)
		f.wait(time.Second)
		service.expectACLs(t, "E")
	})
}
