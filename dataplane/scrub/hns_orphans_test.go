package scrub

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane/hns"
)

// onOrphans plays a test with an agent that deletes the endpoints that no container has.
func onOrphans(t *testing.T, do func(*scene, *fakeHNS), orphans ...hns.Endpoint) {
	t.Helper()
	onScene(t, "", func(s *scene) {
		service := &fakeHNS{orphans: orphans}
		s.targets = []Target{{Name: hns.OrphanTargetName, Table: hns.OrphanTable{Client: hns.NewClient(service)}, Writer: Writer{Behavior: PerSandbox}, Scope: ScopeNode,
			Enforce: true}}
		s.configure()
		s.wait(time.Second)
		do(s, service)
	})
}

func (f *fakeHNS) orphaned() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	var ids []string
	for _, e := range f.orphans {
		ids = append(ids, e.ID)
	}
	return strings.Join(ids, " ")
}

// An endpoint that no container has goes a grace after its pod has ended, and only if nobody has its address, or may be
// about to get it.
func TestWhichOrphansGo(t *testing.T) {
	for _, test := range []struct {
		name, now string // the pods when A has lost the address
		want      string // the endpoints that stay
		says      string // of the first one, if it stays
	}{
		{"its pod has ended", "A failed", "other", ""},
		{"another one lives, with an address of its own", "A failed, B run 10.0.0.3", "other", ""},
		{"one on the node's network has no address", "A failed, B run host", "other", ""},
		{"its pod lives, without an address", "A run", "E other", "Keep Unconfirmed"},
		{"another pod has the address", "A failed, B run 10.0.0.1", "E other", "Keep PodHasAddress"},
		{"another pod has its second address", "A failed, B run fd00::1", "E other", "Keep PodHasAddress"},
		{"a pod is just being started", "A failed, B pending", "E other", "Keep Unconfirmed"},
	} {
		t.Run(test.name, func(t *testing.T) {
			onOrphans(t, func(s *scene, service *fakeHNS) {
				s.see("A run 10.0.0.1")
				s.wait(time.Second)
				s.see(strings.Split(test.now, ", ")...)
				s.wait(9 * time.Second)
				if got := service.orphaned(); got != "E other" {
					t.Errorf("before the grace was over there were only %q", got)
				}
				s.wait(2 * time.Second)
				if got := service.orphaned(); got != test.want {
					t.Errorf("there are %q, want %q", got, test.want)
				}
				if test.says != "" {
					s.said(hns.OrphanTargetName, "the endpoint itself", test.says)
				}
			}, endpointOf("E", "10.0.0.1 fd00::1"), endpointOf("other", "10.0.0.9"))
		})
	}
}

// What happens to an endpoint without a container in the moment of its deletion.
func TestOrphansInTheMomentOfDeletion(t *testing.T) {
	for _, test := range []struct {
		name string
		does func(s *scene, service *fakeHNS, call string) error
		soon string // those that are there then
		says string
	}{
		{"a container gets it", func(_ *scene, service *fakeHNS, call string) error {
			if strings.Count(strings.Join(service.calls, " "), call) == 2 { // the list right before
				service.orphans = nil
			}
			return nil
		}, "", "Wait Changed"},
		{"it fails", func(_ *scene, _ *fakeHNS, call string) error {
			if call == "delete E" {
				return errors.New("busy")
			}
			return nil
		}, "E", "Keep Unconfirmed"},
		{"a pod comes", func(s *scene, _ *fakeHNS, call string) error {
			if call == "delete E" {
				s.inAPI("B run 10.0.0.1")
			}
			return nil
		}, "", "Keep PodHasAddress, removed"},
	} {
		t.Run(test.name, func(t *testing.T) {
			onOrphans(t, func(s *scene, service *fakeHNS) {
				s.see("A run 10.0.0.1")
				s.see("A failed")
				service.set(func() {
					service.before = func(call string) (err error) {
						service.set(func() { err = test.does(s, service, call) })
						return err
					}
				})
				s.wait(10 * time.Second)
				if got := service.orphaned(); got != test.soon {
					t.Errorf("there are %q, want %q", got, test.soon)
				}
				s.said(hns.OrphanTargetName, "the endpoint itself", test.says)
				service.set(func() { service.before = nil })
				s.wait(5 * time.Minute)
				if got := service.orphaned(); got != "" {
					t.Errorf("later there are %q", got)
				}
			}, endpointOf("E", "10.0.0.1"))
		})
	}
}
