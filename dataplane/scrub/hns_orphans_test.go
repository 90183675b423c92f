package scrub

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane/hns"
)

// withOrphans runs fn with a Scrubber that deletes orphaned (unattached) HNS endpoints.
func withOrphans(t *testing.T, fn func(*fixture, *fakeHNS), orphans ...hns.Endpoint) {
	t.Helper()
	withFixture(t, "", func(f *fixture) {
		service := &fakeHNS{orphans: orphans}
		f.targets = []Target{{Name: hns.OrphanTargetName, Table: hns.OrphanTable{Client: hns.NewClient(service)},
			Writer: Writer{Behavior: PerSandbox}, Scope: ScopeNode,
			Enforce: true}}
		f.configure()
		f.wait(time.Second)
		fn(f, service)
	})
}

func (f *fakeHNS) orphanIDs() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	var ids []string
	for _, e := range f.orphans {
		ids = append(ids, e.ID)
	}
	return strings.Join(ids, " ")
}

// TestHNSOrphanDeletion verifies that an orphaned endpoint is deleted after the grace period, unless a pod holds one of
// its IPs or is waiting for an IP.
func TestHNSOrphanDeletion(t *testing.T) {
	for _, test := range []struct {
		name, pods  string // pods holds the updates in which A releases the IP
		want        string // remaining endpoints
		wantFinding string // for endpoint E, if it is kept
	}{
		{"pod finished", "A failed", "other", ""},
		{"unrelated pod", "A failed, B run 10.0.0.3", "other", ""},
		{"hostNetwork pod without an IP", "A failed, B run host", "other", ""},
		{"pod running without an IP", "A run", "E other", "Keep Unconfirmed"},
		{"IP reused", "A failed, B run 10.0.0.1", "E other", "Keep IPInUse"},
		{"secondary IP reused", "A failed, B run fd00::1", "E other", "Keep IPInUse"},
		{"pending pod", "A failed, B pending", "E other", "Keep Unconfirmed"},
	} {
		t.Run(test.name, func(t *testing.T) {
			withOrphans(t, func(f *fixture, service *fakeHNS) {
				f.updatePods("A run 10.0.0.1")
				f.wait(time.Second)
				f.updatePods(strings.Split(test.pods, ", ")...)
				f.wait(9 * time.Second)
				if got := service.orphanIDs(); got != "E other" {
					t.Errorf("got endpoints %q during the grace period, want both", got)
				}
				f.wait(2 * time.Second)
				if got := service.orphanIDs(); got != test.want {
					t.Errorf("got endpoints %q, want %q", got, test.want)
				}
				if test.wantFinding != "" {
					f.expectFinding(hns.OrphanTargetName, "unattached endpoint", test.wantFinding)
				}
			}, newEndpoint("E", "10.0.0.1 fd00::1"), newEndpoint("other", "10.0.0.9"))
		})
	}
}

// TestHNSOrphanDeletionRaces verifies that orphan deletion handles concurrent changes and errors.
func TestHNSOrphanDeletionRaces(t *testing.T) {
	for _, test := range []struct {
		name        string
		inject      func(f *fixture, service *fakeHNS, call string) error
		wantFirst   string // orphans after the first sweep
		wantFinding string
	}{
		{"endpoint attached", func(_ *fixture, service *fakeHNS, call string) error {
			if strings.Count(strings.Join(service.calls, " "), call) == 2 { // the list that precedes the deletion
				service.orphans = nil
			}
			return nil
		}, "", "Wait Modified"},
		{"deletion fails", func(_ *fixture, _ *fakeHNS, call string) error {
			if call == "delete E" {
				return errors.New("busy")
			}
			return nil
		}, "E", "Keep Unconfirmed"},
		{"IP reused", func(f *fixture, _ *fakeHNS, call string) error {
			if call == "delete E" {
				f.setAPIPods("B run 10.0.0.1")
			}
			return nil
		}, "", "Keep IPInUse, removed"},
	} {
		t.Run(test.name, func(t *testing.T) {
			withOrphans(t, func(f *fixture, service *fakeHNS) {
				f.updatePods("A run 10.0.0.1")
				f.updatePods("A failed")
				service.withLock(func() {
					service.before = func(call string) (err error) {
						service.withLock(func() { err = test.inject(f, service, call) })
						return err
					}
				})
				f.wait(10 * time.Second)
				if got := service.orphanIDs(); got != test.wantFirst {
					t.Errorf("got endpoints %q, want %q", got, test.wantFirst)
				}
				f.expectFinding(hns.OrphanTargetName, "unattached endpoint", test.wantFinding)
				service.withLock(func() { service.before = nil })
				f.wait(5 * time.Minute)
				if got := service.orphanIDs(); got != "" {
					t.Errorf("got endpoints %q after retries, want none", got)
				}
			}, newEndpoint("E", "10.0.0.1"))
		})
	}
}
