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

// HNS has its faults. None of them costs a pod what is its own, and when they are over what is lost goes.
func TestHNSFaults(t *testing.T) {
	const web = "azure-acl-ns-web"
	for _, test := range []struct {
		name  string
		fault func(over chan struct{}) error // of any call
		state dataplane.TableState
		words string
	}{
		{"it fails", func(chan struct{}) error { return errors.New("on fire") }, dataplane.StateUnavailable,
			"list endpoints: on fire"},
		{"it refuses", func(chan struct{}) error {
			return &dataplane.TableError{State: dataplane.StateForbidden, Message: "not an administrator"}
		},
			dataplane.StateForbidden, "not an administrator"},
		{"it is silent", func(over chan struct{}) error { <-over; return nil }, dataplane.StateUnavailable,
			"timed out waiting"},
	} {
		t.Run(test.name, func(t *testing.T) {
			onHNS(t, func(s *scene, service *fakeHNS) {
				over := make(chan struct{})
				service.set(func() { service.before = func(string) error { return test.fault(over) } })
				s.see("A run 10.0.0.1")
				s.see("A run", otherNamespacePod)
				s.wait(131 * time.Second)
				service.holdsACLs(t, "E", web)
				s.state(hns.ACLTargetName, test.state, test.words)
				s.wait(time.Minute)
				service.set(func() { service.before = nil })
				close(over)
				s.wait(5 * time.Minute)
				service.holdsACLs(t, "E")
			}, endpointOf("E", "10.0.0.1", web))
		})
	}
}

// What happens to an endpoint in the moment of a removal.
func TestHNSInTheMomentOfRemoval(t *testing.T) {
	const web, new = "azure-acl-ns-web", "azure-acl-ns-new"
	for _, test := range []struct {
		name  string
		at    string // the call before which it happens, the first time
		does  func(service *fakeHNS) error
		soon  []string // on the endpoint then
		later []string // when the agent has looked again
		calls string
	}{
		{"nothing", "", nil, nil, nil, "list, list E, replace E, list E"},
		{"its writer adds something", "list E", func(service *fakeHNS) error {
			service.set(func() { service.endpoints[0].Policies = append(service.endpoints[0].Policies, rule(new)) })
			return nil
		}, []string{web, new}, nil, "list, list E"},
		{"its writer removes it", "list E", func(service *fakeHNS) error {
			service.set(func() { service.endpoints[0] = endpointOf("E", "10.0.0.1") })
			return nil
		}, nil, nil, "list, list E"},
		{"the endpoint goes", "list E", func(service *fakeHNS) error {
			service.set(func() { service.endpoints = nil })
			return nil
		}, nil, nil, "list, list E"},
		{"the endpoint goes a moment later", "replace E", func(service *fakeHNS) error {
			service.set(func() { service.endpoints = nil })
			return nil
		}, nil, nil, "list, list E, replace E, list E"},
		{"it fails", "replace E", func(*fakeHNS) error { return errors.New("busy") }, []string{web}, nil,
			"list, list E, replace E, list E"},
		{"it fails when half is done", "replace E", func(service *fakeHNS) error {
			service.set(func() { service.halfway = true })
			return nil
		}, nil, nil, "list, list E, replace E, list E, list E, add E"},
	} {
		t.Run(test.name, func(t *testing.T) {
			onHNS(t, func(s *scene, service *fakeHNS) {
				happened := false
				service.set(func() {
					service.before = func(call string) error {
						if call != test.at || happened {
							return nil
						}
						happened = true
						return test.does(service)
					}
				})
				s.see("A run 10.0.0.1")
				s.see("A run", otherNamespacePod)
				s.wait(11 * time.Second)
				service.holdsACLs(t, "E", test.soon...)
				if got := service.called(); got != test.calls {
					t.Errorf("called %s\nwant   %s", got, test.calls)
				}
				s.wait(10 * time.Minute)
				service.holdsACLs(t, "E", test.later...)
			}, endpointOf("E", "10.0.0.1", web))
		})
	}
}

// Somebody takes the address right after the removal: what is that pod's is added again.
func TestHNSPutBack(t *testing.T) {
	onHNS(t, func(s *scene, service *fakeHNS) {
		s.see("A run 10.0.0.1")
		s.see("A run", otherNamespacePod)
		service.set(func() {
			service.before = func(call string) error {
				if call == "replace E" {
					s.inAPI("B run 10.0.0.1")
				}
				return nil
			}
		})
		s.selects("B", "both")
		s.wait(11 * time.Second)
		service.holdsACLs(t, "E", "azure-acl-ns-both")
		if got, want := service.called(), "list, list E, replace E, list E, list E, add E"; got != want {
			t.Errorf("called %s, want %s", got, want)
		}
	}, endpointOf("E", "10.0.0.1", "azure-acl-ns-web", "azure-acl-ns-both"))
}

// Where each answer takes seconds, who gets an address in the middle of the removals does not wait for what is his
// until all of them are done: it is asked anew between them. The endpoints are still listed once only.
func TestHNSAnswersSlowly(t *testing.T) {
	for _, each := range []time.Duration{2 * time.Second, 5 * time.Second} {
		var endpoints []hns.Endpoint
		for i := range 20 {
			endpoints = append(endpoints, endpointOf(fmt.Sprint("E", i), fmt.Sprint("10.0.0.", i+1),
				"azure-acl-ns-web"))
		}
		onHNS(t, func(s *scene, service *fakeHNS) {
			for i := range 20 {
				s.see(fmt.Sprint("A", i, " run 10.0.0.", i+1))
				s.see(fmt.Sprint("A", i, " run"), fmt.Sprint("N", i, " run namespace=other 10.0.0.", i+1))
			}
			s.selects("B", "web")
			var lost time.Time
			var without time.Duration
			service.set(func() {
				service.before = func(call string) error {
					time.Sleep(each)
					switch call {
					case "replace E0":
						s.inAPI("B run 10.0.0.1")
						lost = time.Now()
					case "add E0":
						without = time.Since(lost)
					}
					return nil
				}
			})
			s.wait(11*time.Second + 80*each)
			if calls, _, last := strings.Cut(service.called(), "replace E19"); !last || strings.Count(calls, "list,") != 1 {
				t.Errorf("called %s", calls)
			}
			if without == 0 || without > 4*each {
				t.Errorf("B had what is its own after %s, where each answer takes %s", without, each)
			}
			service.holdsACLs(t, "E0", "azure-acl-ns-web")
			for i := range 19 {
				service.holdsACLs(t, fmt.Sprint("E", i+1))
			}
		}, endpoints...)
	}
}

// A list of many endpoints may take long. It is not given up and begun anew for ever.
func TestHNSListsSlowly(t *testing.T) {
	onHNS(t, func(s *scene, service *fakeHNS) {
		service.set(func() {
			service.before = func(call string) error {
				if call == "list" {
					time.Sleep(100 * time.Second)
				}
				return nil
			}
		})
		s.see("A run 10.0.0.1")
		s.see("A run", otherNamespacePod)
		s.wait(2 * time.Minute)
		service.holdsACLs(t, "E")
		s.wait(10 * time.Minute) // whether it was added again has been looked at
	}, endpointOf("E", "10.0.0.1", "azure-acl-ns-web"))
}

// An endpoint that stands in both lists, as its state changed meanwhile, is one: what it gets back it gets once.
func TestHNSEndpointTwice(t *testing.T) {
	e := endpointOf("E", "10.0.0.1", "azure-acl-ns-web")
	service := &fakeHNS{endpoints: []hns.Endpoint{e, e}}
	found := 0
	if err := (&hns.ACLTable{Prefix: "azure-acl-", Client: hns.NewClient(service)}).Read(t.Context(), nil,
		func(dataplane.Entry) { found++ }); err != nil || found != 1 {
		t.Errorf("%d entries, %v", found, err)
	}
}

// What an endpoint should have back, when HNS fails just then, it gets as soon as HNS works again: what a pod has taken
// meanwhile, and what was lost beside.
func TestHNSFailsToGiveBack(t *testing.T) {
	for name, halfway := range map[string]bool{"a pod took the address": false, "it failed when half was done": true} {
		t.Run(name, func(t *testing.T) {
			onHNS(t, func(s *scene, service *fakeHNS) {
				s.selects("B", "web")
				s.see("A run 10.0.0.1")
				s.see("A run", otherNamespacePod)
				service.set(func() {
					service.halfway = halfway
					service.before = func(call string) error {
						switch {
						case call == "replace E" && !halfway:
							s.inAPI("B run 10.0.0.1")
						case call == "add E":
							return errors.New("on fire")
						}
						return nil
					}
				})
				s.wait(15 * time.Second)
				service.set(func() { service.before = nil })
				s.wait(10 * time.Second)
				if halfway {
					service.holdsACLs(t, "E")
				} else {
					service.holdsACLs(t, "E", "azure-acl-ns-web")
				}
			}, endpointOf("E", "10.0.0.1", "azure-acl-ns-web"))
		})
	}
}

func TestHNSPartialUpdateOfUnreadableEndpoint(t *testing.T) {
	onHNS(t, func(s *scene, service *fakeHNS) {
		s.see("A run 10.0.0.1", "A run", otherNamespacePod)
		replaced := false
		service.set(func() {
			service.halfway = true
			service.before = func(call string) error {
				if replaced {
					return errors.New("unavailable")
				}
				replaced = call == "replace E"
				return nil
			}
		})
		s.wait(15 * time.Second)
		service.set(func() { service.before = nil })
		s.wait(time.Minute)
		service.holdsACLs(t, "E", "azure-acl-other-db")
	}, endpointOf("E", "10.0.0.1", "azure-acl-ns-web", "azure-acl-other-db"))
}

func TestHNSSuccessorSkipsBackoff(t *testing.T) {
	onHNS(t, func(s *scene, service *fakeHNS) {
		s.see("A run 10.0.0.1", "A run")
		s.wait(time.Hour)
		service.holdsACLs(t, "E", "azure-acl-ns-web")
		s.see(otherNamespacePod)
		s.wait(time.Second)
		service.holdsACLs(t, "E")
	}, endpointOf("E", "10.0.0.1", "azure-acl-ns-web"))
}
