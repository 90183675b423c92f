package dataplane_test

import (
	"net/netip"
	"testing"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
)

// TestIPFilter verifies which IPs a filter matches, including IPv4-mapped and zoned addresses, and empty and nil filters.
func TestIPFilter(t *testing.T) {
	filter := dataplane.NewIPFilter(
		testutil.IP("10.0.0.1"),
		testutil.IP("::ffff:10.0.0.2"),
		testutil.IP("fd00::1"),
		testutil.IP("fe80::1%eth0"),
		netip.Addr{},
	)

	t.Run("Has", func(t *testing.T) {
		for _, ip := range []string{"10.0.0.1", "::ffff:10.0.0.1", "10.0.0.2", "fd00::1", "fe80::1", "fe80::1%eth1"} {
			if !filter.Has(testutil.IP(ip)) {
				t.Errorf("Has(%s) = false, want true", ip)
			}
		}
		// Unlike ::ffff:10.0.0.1, ::10.0.0.1 is not IPv4-mapped, so it differs from 10.0.0.1.
		for _, ip := range []string{"10.0.0.3", "::10.0.0.1", "fd00::2"} {
			if filter.Has(testutil.IP(ip)) {
				t.Errorf("Has(%s) = true, want false", ip)
			}
		}
		if filter.Has(netip.Addr{}) {
			t.Error("Has(zero IP) = true, want false")
		}
	})

	t.Run("Empty", func(t *testing.T) {
		if filter.Empty() {
			t.Error("Empty() = true for a filter with IPs, want false")
		}
		if !dataplane.NewIPFilter().Empty() || !dataplane.NewIPFilter(netip.Addr{}).Empty() {
			t.Error("Empty() = false for a filter without valid IPs, want true")
		}
		if dataplane.NewIPFilter().Has(testutil.IP("10.0.0.1")) {
			t.Error("Has(10.0.0.1) = true for an empty filter, want false")
		}
	})

	t.Run("nil filter", func(t *testing.T) {
		var nilFilter *dataplane.IPFilter
		if !nilFilter.Has(testutil.IP("10.0.0.1")) || !nilFilter.Has(testutil.IP("fd00::1")) || nilFilter.Empty() {
			t.Error("expected a nil filter to match all IPs")
		}
	})
}

// TestJoinErrors verifies that a joined error has the most severe state and at most three messages. From least to most severe,
// the states are NotInstalled, Invalid, Unavailable and Forbidden.
func TestJoinErrors(t *testing.T) {
	errs := []*dataplane.TableError{
		{State: v1alpha1.NotInstalled, Message: "m0"},
		{State: v1alpha1.Unavailable, Message: "m1"},
		{State: v1alpha1.Invalid, Message: "m2"},
		{State: v1alpha1.Forbidden, Message: "m3"},
		{State: v1alpha1.Invalid, Message: "m4"},
	}
	tests := []struct {
		name string
		errs []*dataplane.TableError
		want string
	}{
		{name: "one error", errs: errs[:1], want: "NotInstalled: m0"},
		{name: "a more severe state wins", errs: errs[:2], want: "Unavailable: m0; m1"},
		{name: "a less severe state is ignored", errs: errs[:3], want: "Unavailable: m0; m1; m2"},
		{name: "the state of an omitted message counts", errs: errs[:4], want: "Forbidden: m0; m1; m2; and 1 more"},
		{name: "two omitted messages", errs: errs, want: "Forbidden: m0; m1; m2; and 2 more"},
	}
	for _, test := range tests {
		if got := dataplane.JoinErrors(test.errs).Error(); got != test.want {
			t.Errorf("%s: got %q, want %q", test.name, got, test.want)
		}
	}

	if err := dataplane.JoinErrors(nil); err != nil {
		t.Errorf("JoinErrors(nil) = %v, want nil", err)
	}
}
