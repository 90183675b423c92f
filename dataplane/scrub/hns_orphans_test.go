package scrub

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane/hns"
)

// withOrphans runs test with a Scrubber that deletes orphaned HNS endpoints, which are not attached to a sandbox.
func withOrphans(t *testing.T, orphans []hns.Endpoint, test func(*fixture, *fakeHNS)) {
	t.Helper()
	withFixture(t, func(f *fixture) {
		service := &fakeHNS{orphans: orphans}
		table := hns.OrphanTable{Client: hns.NewClient(service)}
		f.targets = []Target{newNodeTarget(hns.OrphanTargetName, table)}
		f.reload()
		f.wait(time.Second)
		test(f, service)
	})
}

// expectOrphans checks the IDs of the remaining orphaned endpoints.
func (f *fakeHNS) expectOrphans(t *testing.T, want ...string) {
	t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	var got []string
	for _, e := range f.orphans {
		got = append(got, e.ID)
	}
	if !slices.Equal(got, want) {
		t.Errorf("got orphaned endpoints %q, want %q", got, want)
	}
}

// TestHNSOrphanDeletion verifies that an orphaned endpoint is deleted after the grace period, unless a pod holds one of
// its IPs or is waiting for an IP.
func TestHNSOrphanDeletion(t *testing.T) {
	for _, test := range []struct {
		name          string
		podUpdates    []string // in which pod A releases the IP of endpoint E
		wantEndpoints []string
		wantFinding   string // for endpoint E, if it is kept
	}{
		{
			name:          "pod finished",
			podUpdates:    []string{"A failed"},
			wantEndpoints: []string{"other"},
			wantFinding:   "",
		},
		{
			name:          "unrelated pod",
			podUpdates:    []string{"A failed", "B run 10.0.0.3"},
			wantEndpoints: []string{"other"},
			wantFinding:   "",
		},
		{
			name:          "hostNetwork pod without an IP",
			podUpdates:    []string{"A failed", "B run host"},
			wantEndpoints: []string{"other"},
			wantFinding:   "",
		},
		{
			// "A run" lists no IP. Pod A is now waiting for an IP, and may get 10.0.0.1 again.
			name:          "pod running without an IP",
			podUpdates:    []string{"A run"},
			wantEndpoints: []string{"E", "other"},
			wantFinding:   "Keep Unconfirmed",
		},
		{
			name:          "IP reused",
			podUpdates:    []string{"A failed", "B run 10.0.0.1"},
			wantEndpoints: []string{"E", "other"},
			wantFinding:   "Keep IPInUse",
		},
		{
			name:          "secondary IP reused",
			podUpdates:    []string{"A failed", "B run fd00::1"},
			wantEndpoints: []string{"E", "other"},
			wantFinding:   "Keep IPInUse",
		},
		{
			// Pod B is waiting for an IP, and may get the endpoint's.
			name:          "pending pod",
			podUpdates:    []string{"A failed", "B pending"},
			wantEndpoints: []string{"E", "other"},
			wantFinding:   "Keep Unconfirmed",
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			// Endpoint E has the IP of pod A, and an IPv6 address. No pod ever has the IP of the other endpoint, so it is
			// always kept.
			endpoints := []hns.Endpoint{newEndpoint("E", "10.0.0.1 fd00::1"), newEndpoint("other", "10.0.0.9")}
			withOrphans(t, endpoints, func(f *fixture, service *fakeHNS) {
				f.updatePods("A run 10.0.0.1")
				f.wait(time.Second)
				f.updatePods(test.podUpdates...)
				f.wait(gracePeriod - time.Second)
				service.expectOrphans(t, "E", "other")

				// The grace period ends.
				f.wait(2 * time.Second)
				service.expectOrphans(t, test.wantEndpoints...)
				if test.wantFinding != "" {
					f.expectFinding(hns.OrphanTargetName, "unattached endpoint", test.wantFinding)
				}
			})
		})
	}
}

// TestHNSOrphanDeletionRaces verifies the finding for an orphaned endpoint if its deletion fails, or if the endpoint or its IP
// comes into use during the sweep. In every case, no orphan may remain after the retries.
func TestHNSOrphanDeletionRaces(t *testing.T) {
	for _, test := range []struct {
		name        string
		inject      func(f *fixture, service *fakeHNS, call string) error // runs before every call, with service.mu held
		wantOrphans []string                                              // after the first sweep
		wantFinding string
	}{
		{
			// The endpoint is attached to a sandbox just before the deletion, and so is no longer listed as an orphan.
			name: "endpoint attached",
			inject: func(_ *fixture, service *fakeHNS, call string) error {
				if countCalls(service.calls, call) == 2 { // the second list, which precedes the deletion
					service.orphans = nil
				}
				return nil
			},
			wantOrphans: nil,
			wantFinding: "Wait Modified",
		},
		{
			name: "deletion fails",
			inject: func(_ *fixture, _ *fakeHNS, call string) error {
				if call == "delete E" {
					return errors.New("busy")
				}
				return nil
			},
			wantOrphans: []string{"E"},
			wantFinding: "Keep Unconfirmed",
		},
		{
			// Pod B gets the IP during the deletion. The verdict changes to Keep, but a deleted endpoint cannot be restored.
			name: "IP reused",
			inject: func(f *fixture, _ *fakeHNS, call string) error {
				if call == "delete E" {
					f.setAPIPods("B run 10.0.0.1")
				}
				return nil
			},
			wantOrphans: nil,
			wantFinding: "Keep IPInUse, removed",
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			endpoints := []hns.Endpoint{newEndpoint("E", "10.0.0.1")}
			withOrphans(t, endpoints, func(f *fixture, service *fakeHNS) {
				f.updatePods("A run 10.0.0.1")
				// Pod A fails, which releases the endpoint's IP.
				f.updatePods("A failed")
				service.beforeEachCall(func(call string) error {
					service.mu.Lock()
					defer service.mu.Unlock()
					return test.inject(f, service, call)
				})
				f.wait(gracePeriod)
				service.expectOrphans(t, test.wantOrphans...)
				f.expectFinding(hns.OrphanTargetName, "unattached endpoint", test.wantFinding)

				service.beforeEachCall(nil)
				f.wait(5 * time.Minute)
				service.expectOrphans(t) // none
			})
		})
	}
}
