package dataplane_test

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
)

func TestIPFilter(t *testing.T) {
	filter := dataplane.NewIPFilter(testutil.IP("10.0.0.1"), testutil.IP("::ffff:10.0.0.2"), testutil.IP("fd00::1"),
		testutil.IP("fe80::1%eth0"), netip.Addr{})
	for text, want := range map[string]bool{
		"10.0.0.1": true, "::ffff:10.0.0.1": true, "10.0.0.2": true, "fd00::1": true, "fe80::1": true,
		"fe80::1%eth1": true,
		"10.0.0.3":     false, "::10.0.0.1": false, "fd00::2": false,
	} {
		if got := filter.Has(testutil.IP(text)); got != want {
			t.Errorf("Has(%s) = %v, want %v", text, got, want)
		}
	}
	if filter.Has(netip.Addr{}) {
		t.Error("Has(zero IP) = true, want false")
	}
	if filter.Empty() {
		t.Error("Empty() = true for a filter with IPs, want false")
	}
	if !dataplane.NewIPFilter().Empty() || !dataplane.NewIPFilter(netip.Addr{}).Empty() {
		t.Error("Empty() = false for a filter without valid IPs, want true")
	}
	if dataplane.NewIPFilter().Has(testutil.IP("10.0.0.1")) {
		t.Error("Has(10.0.0.1) = true for an empty filter, want false")
	}
	var all []string
	for ip := range filter.All() {
		all = append(all, ip.String())
	}
	slices.Sort(all)
	if fmt.Sprint(all) != "[10.0.0.1 10.0.0.2 fd00::1 fe80::1]" {
		t.Errorf("unexpected IPs: %v", all)
	}
	for range filter.All() {
		break
	}
	var nilFilter *dataplane.IPFilter
	if !nilFilter.Has(testutil.IP("10.0.0.1")) || !nilFilter.Has(testutil.IP("fd00::1")) || nilFilter.Empty() {
		t.Error("expected a nil filter to match all IPs")
	}
}

func TestJoinErrors(t *testing.T) {
	if err := dataplane.JoinErrors(nil); err != nil {
		t.Error(err)
	}
	var errs []*dataplane.TableError
	for i, want := range []string{
		"NotInstalled: m0", "Unavailable: m0; m1", "Unavailable: m0; m1; m2", "Forbidden: m0; m1; m2; and 1 more",
		"Forbidden: m0; m1; m2; and 2 more",
	} {
		states := []dataplane.TableState{dataplane.StateNotInstalled, dataplane.StateUnavailable, dataplane.StateInvalid,
			dataplane.StateForbidden, dataplane.StateInvalid}
		errs = append(errs, &dataplane.TableError{State: states[i], Message: fmt.Sprint("m", i)})
		if got := dataplane.JoinErrors(errs).Error(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
