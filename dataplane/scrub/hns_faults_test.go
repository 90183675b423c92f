package scrub

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/hns"
)

// TestHNSErrors verifies that HNS errors are reported and leave the ACLs intact, and that scrubbing resumes afterward.
func TestHNSErrors(t *testing.T) {
	const web = "azure-acl-ns-web"
	for _, test := range []struct {
		name        string
		inject      func(recovered chan struct{}) error // runs before every call
		state       dataplane.TableState
		wantMessage string
	}{
		{"error", func(chan struct{}) error { return errors.New("injected error") }, dataplane.StateUnavailable,
			"list endpoints: injected error"},
		{"access denied", func(chan struct{}) error {
			return &dataplane.TableError{State: dataplane.StateForbidden, Message: "not an administrator"}
		},
			dataplane.StateForbidden, "not an administrator"},
		{"timeout", func(recovered chan struct{}) error { <-recovered; return nil }, dataplane.StateUnavailable,
			"timed out waiting"},
	} {
		t.Run(test.name, func(t *testing.T) {
			withHNS(t, func(f *fixture, service *fakeHNS) {
				recovered := make(chan struct{})
				service.withLock(func() { service.before = func(string) error { return test.inject(recovered) } })
				f.updatePods("A run 10.0.0.1")
				f.updatePods("A run", otherNamespacePod)
				f.wait(131 * time.Second)
				service.expectACLs(t, "E", web)
				f.expectState(hns.ACLTargetName, test.state, test.wantMessage)
				f.wait(time.Minute)
				service.withLock(func() { service.before = nil })
				close(recovered)
				f.wait(5 * time.Minute)
				service.expectACLs(t, "E")
			}, newEndpoint("E", "10.0.0.1", web))
		})
	}
}

// TestHNSRemovalRaces verifies that ACL removal tolerates concurrent endpoint changes and failed updates.
func TestHNSRemovalRaces(t *testing.T) {
	const web, added = "azure-acl-ns-web", "azure-acl-ns-new"
	for _, test := range []struct {
		name      string
		at        string // inject runs before the first such call
		inject    func(service *fakeHNS) error
		wantFirst []string // ACLs after the first sweep
		wantFinal []string // ACLs after retries
		calls     string
	}{
		{"no interference", "", nil, nil, nil, "list, list E, replace E, list E"},
		{"writer adds an ACL", "list E", func(service *fakeHNS) error {
			service.withLock(func() { service.endpoints[0].Policies = append(service.endpoints[0].Policies, newACL(added)) })
			return nil
		}, []string{web, added}, nil, "list, list E"},
		{"writer removes the ACL", "list E", func(service *fakeHNS) error {
			service.withLock(func() { service.endpoints[0] = newEndpoint("E", "10.0.0.1") })
			return nil
		}, nil, nil, "list, list E"},
		{"endpoint deleted before reread", "list E", func(service *fakeHNS) error {
			service.withLock(func() { service.endpoints = nil })
			return nil
		}, nil, nil, "list, list E"},
		{"endpoint deleted before update", "replace E", func(service *fakeHNS) error {
			service.withLock(func() { service.endpoints = nil })
			return nil
		}, nil, nil, "list, list E, replace E, list E"},
		{"update fails", "replace E", func(*fakeHNS) error { return errors.New("busy") }, []string{web}, nil,
			"list, list E, replace E, list E"},
		{"update fails partway", "replace E", func(service *fakeHNS) error {
			service.withLock(func() { service.failPartway = true })
			return nil
		}, nil, nil, "list, list E, replace E, list E, list E, add E"},
	} {
		t.Run(test.name, func(t *testing.T) {
			withHNS(t, func(f *fixture, service *fakeHNS) {
				happened := false
				service.withLock(func() {
					service.before = func(call string) error {
						if call != test.at || happened {
							return nil
						}
						happened = true
						return test.inject(service)
					}
				})
				f.updatePods("A run 10.0.0.1")
				f.updatePods("A run", otherNamespacePod)
				f.wait(11 * time.Second)
				service.expectACLs(t, "E", test.wantFirst...)
				if got := service.drainCalls(); got != test.calls {
					t.Errorf("got calls %s, want %s", got, test.calls)
				}
				f.wait(10 * time.Minute)
				service.expectACLs(t, "E", test.wantFinal...)
			}, newEndpoint("E", "10.0.0.1", web))
		})
	}
}

// TestHNSRestore verifies that if another pod takes the IP during a removal, only the ACLs that select it are restored.
func TestHNSRestore(t *testing.T) {
	withHNS(t, func(f *fixture, service *fakeHNS) {
		f.updatePods("A run 10.0.0.1")
		f.updatePods("A run", otherNamespacePod)
		service.withLock(func() {
			service.before = func(call string) error {
				if call == "replace E" {
					f.setAPIPods("B run 10.0.0.1")
				}
				return nil
			}
		})
		f.setPolicies("B", "both")
		f.wait(11 * time.Second)
		service.expectACLs(t, "E", "azure-acl-ns-both")
		if got, want := service.drainCalls(), "list, list E, replace E, list E, list E, add E"; got != want {
			t.Errorf("got calls %s, want %s", got, want)
		}
	}, newEndpoint("E", "10.0.0.1", "azure-acl-ns-web", "azure-acl-ns-both"))
}

// TestHNSSlowCalls verifies that ownership is rechecked between slow removals, so that a restore does not wait for the
// whole batch. Endpoints are still listed only once.
func TestHNSSlowCalls(t *testing.T) {
	for _, latency := range []time.Duration{2 * time.Second, 5 * time.Second} {
		var endpoints []hns.Endpoint
		for i := range 20 {
			endpoints = append(endpoints, newEndpoint(fmt.Sprint("E", i), fmt.Sprint("10.0.0.", i+1),
				"azure-acl-ns-web"))
		}
		withHNS(t, func(f *fixture, service *fakeHNS) {
			// Each IP moves to a pod in another namespace, which makes the ACL on its endpoint stale.
			for i := range 20 {
				f.updatePods(fmt.Sprint("A", i, " run 10.0.0.", i+1))
				f.updatePods(fmt.Sprint("A", i, " run"), fmt.Sprint("N", i, " run namespace=other 10.0.0.", i+1))
			}

			// During the first removal, pod B, which the policy selects, takes that endpoint's IP.
			f.setPolicies("B", "web")
			var removedAt time.Time
			var restoreDelay time.Duration
			service.withLock(func() {
				service.before = func(call string) error {
					time.Sleep(latency)
					switch call {
					case "replace E0":
						f.setAPIPods("B run 10.0.0.1")
						removedAt = time.Now()
					case "add E0":
						restoreDelay = time.Since(removedAt)
					}
					return nil
				}
			})
			f.wait(11*time.Second + 80*latency)
			if calls, _, last := strings.Cut(service.drainCalls(), "replace E19"); !last ||
				strings.Count(calls, "list,") != 1 {
				t.Errorf("unexpected HNS calls: %s", calls)
			}
			if restoreDelay == 0 || restoreDelay > 4*latency {
				t.Errorf("ACL restored after %s (0s means never), want within 4 calls of %s", restoreDelay, latency)
			}
			service.expectACLs(t, "E0", "azure-acl-ns-web")
			for i := range 19 {
				service.expectACLs(t, fmt.Sprint("E", i+1))
			}
		}, endpoints...)
	}
}

// TestHNSSlowList verifies that a slow endpoint list completes instead of timing out repeatedly.
func TestHNSSlowList(t *testing.T) {
	withHNS(t, func(f *fixture, service *fakeHNS) {
		service.withLock(func() {
			service.before = func(call string) error {
				if call == "list" {
					time.Sleep(100 * time.Second)
				}
				return nil
			}
		})
		f.updatePods("A run 10.0.0.1")
		f.updatePods("A run", otherNamespacePod)
		f.wait(2 * time.Minute)
		service.expectACLs(t, "E")
		f.wait(10 * time.Minute) // let the follow-up sweep finish
	}, newEndpoint("E", "10.0.0.1", "azure-acl-ns-web"))
}

// TestHNSDuplicateEndpoint verifies that an endpoint that is listed twice, as after a state change, is read only once.
func TestHNSDuplicateEndpoint(t *testing.T) {
	e := newEndpoint("E", "10.0.0.1", "azure-acl-ns-web")
	service := &fakeHNS{endpoints: []hns.Endpoint{e, e}}
	found := 0
	if err := (&hns.ACLTable{Prefix: "azure-acl-", Client: hns.NewClient(service)}).Read(t.Context(), nil,
		func(dataplane.Entry) { found++ }); err != nil || found != 1 {
		t.Errorf("got %d entries and error %v, want 1 entry", found, err)
	}
}

// TestHNSRestoreRetry verifies that a failed restore is retried, both for a new owner's ACLs and for policies dropped
// by a partial update.
func TestHNSRestoreRetry(t *testing.T) {
	for name, failPartway := range map[string]bool{"IP reused": false, "partial update": true} {
		t.Run(name, func(t *testing.T) {
			withHNS(t, func(f *fixture, service *fakeHNS) {
				f.setPolicies("B", "web")
				f.updatePods("A run 10.0.0.1")
				f.updatePods("A run", otherNamespacePod)
				service.withLock(func() {
					service.failPartway = failPartway
					service.before = func(call string) error {
						switch {
						case call == "replace E" && !failPartway:
							f.setAPIPods("B run 10.0.0.1")
						case call == "add E":
							return errors.New("injected error")
						}
						return nil
					}
				})
				f.wait(15 * time.Second)
				service.withLock(func() { service.before = nil })
				f.wait(10 * time.Second)
				if failPartway {
					service.expectACLs(t, "E")
				} else {
					service.expectACLs(t, "E", "azure-acl-ns-web")
				}
			}, newEndpoint("E", "10.0.0.1", "azure-acl-ns-web"))
		})
	}
}

func TestHNSPartialUpdateOfUnreadableEndpoint(t *testing.T) {
	withHNS(t, func(f *fixture, service *fakeHNS) {
		f.updatePods("A run 10.0.0.1", "A run", otherNamespacePod)
		replaced := false
		service.withLock(func() {
			service.failPartway = true
			service.before = func(call string) error {
				if replaced {
					return errors.New("unavailable")
				}
				replaced = call == "replace E"
				return nil
			}
		})
		f.wait(15 * time.Second)
		service.withLock(func() { service.before = nil })
		f.wait(time.Minute)
		service.expectACLs(t, "E", "azure-acl-other-db")
	}, newEndpoint("E", "10.0.0.1", "azure-acl-ns-web", "azure-acl-other-db"))
}

func TestHNSSuccessorSkipsBackoff(t *testing.T) {
	withHNS(t, func(f *fixture, service *fakeHNS) {
		f.updatePods("A run 10.0.0.1", "A run")
		f.wait(time.Hour)
		service.expectACLs(t, "E", "azure-acl-ns-web")
		f.updatePods(otherNamespacePod)
		f.wait(time.Second)
		service.expectACLs(t, "E")
	}, newEndpoint("E", "10.0.0.1", "azure-acl-ns-web"))
}
