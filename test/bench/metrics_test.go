package main

import (
	"math"
	"slices"
	"strings"
	"testing"

	"k8s.io/utils/ptr"

	"github.com/unstale/unstale/test/framework"
)

// TestMedian verifies the median of even and odd numbers of samples, and that computing it does not reorder them.
func TestMedian(t *testing.T) {
	for _, tc := range []struct {
		values samples
		want   float64
	}{
		{values: nil, want: 0},
		{values: samples{7}, want: 7},
		{values: samples{9, 1, 5}, want: 5},
		{values: samples{4, 1, 3, 2}, want: 2.5},
	} {
		original := slices.Clone(tc.values)
		if got := tc.values.median(); got != tc.want {
			t.Errorf("median of %v = %v, want %v", original, got, tc.want)
		}
		if !slices.Equal(tc.values, original) {
			t.Errorf("median reordered %v to %v", original, tc.values)
		}
	}
}

// TestRatioAndGoal verifies a metric's ratio to its baseline, the description of its goal, and whether the goal is met.
func TestRatioAndGoal(t *testing.T) {
	for name, tc := range map[string]struct {
		metric    metric
		wantRatio float64 // 0 means none
		wantGoal  string
		wantMet   bool
	}{
		"no baseline": {
			metric: metric{values: samples{3}},
		},
		"zero baseline": {
			metric: metric{values: samples{3}, baselineValues: samples{0}},
		},
		"ratio of medians": {
			metric:    metric{values: samples{1, 3, 100}, baselineValues: samples{12, 1, 99}},
			wantRatio: 0.25,
		},
		"ratio goal met": {
			metric:    metric{values: samples{6}, baselineValues: samples{5}, ratioLimit: 1.2},
			wantRatio: 1.2,
			wantGoal:  "<= 1.2x",
			wantMet:   true,
		},
		"ratio goal missed": {
			metric:    metric{values: samples{7}, baselineValues: samples{5}, ratioLimit: 1.2},
			wantRatio: 1.4,
			wantGoal:  "<= 1.2x",
		},
		"ratio goal without baseline": {
			metric:   metric{values: samples{7}, ratioLimit: 2},
			wantGoal: "<= 2x",
		},
		"absolute goal met": {
			metric:   metric{values: samples{6}, unit: "keys", limit: ptr.To(6.0)},
			wantGoal: "<= 6 keys",
			wantMet:  true,
		},
		"absolute goal missed": {
			metric:    metric{values: samples{7}, unit: "keys", baselineValues: samples{7}, limit: ptr.To(6.0)},
			wantRatio: 1,
			wantGoal:  "<= 6 keys",
		},
	} {
		t.Run(name, func(t *testing.T) {
			ratio, ok := tc.metric.ratio()
			wantOK := tc.wantRatio != 0
			if ok != wantOK || math.Abs(ratio-tc.wantRatio) > 1e-9 {
				t.Errorf("ratio() = %v, %t; want %v", ratio, ok, tc.wantRatio)
			}

			goal, met := tc.metric.checkGoal()
			if goal != tc.wantGoal || met != tc.wantMet {
				t.Errorf("checkGoal() = %q, %t; want %q, %t", goal, met, tc.wantGoal, tc.wantMet)
			}
		})
	}
}

// TestFormatNumber verifies that integers are printed exactly, and other numbers with three significant digits.
func TestFormatNumber(t *testing.T) {
	for v, want := range map[float64]string{
		0:        "0",
		5000:     "5000",
		12345:    "12345",
		1234.5:   "1230",
		12.345:   "12.3",
		0.012345: "0.0123",
		0.9996:   "1",
		2.5:      "2.5",
	} {
		if got := formatNumber(v); got != want {
			t.Errorf("formatNumber(%v) = %s, want %s", v, got, want)
		}
	}
}

// testMetrics has a metric without a goal, one that misses an absolute goal, and one that meets a goal for its ratio.
var testMetrics = []*metric{
	{
		name:   "a/requests/GET nodes",
		unit:   "requests",
		values: samples{3006, 3006, 3006},
	},
	{
		name:           "a/time",
		unit:           "ms",
		values:         samples{9.5, 9.123456789, 11},
		baselineName:   "kubectl <patch>",
		baselineValues: samples{190},
		limit:          ptr.To(5.0),
	},
	{
		name:           "a/memory",
		unit:           "bytes",
		values:         samples{41_234_567},
		baselineName:   "an informer",
		baselineValues: samples{40_000_000},
		ratioLimit:     1.2,
	},
}

// TestEncodeJSON compares the JSON output with a golden file, and verifies that no metrics yield an empty array.
func TestEncodeJSON(t *testing.T) {
	got, err := encodeJSON(testMetrics)
	if err != nil {
		t.Fatal(err)
	}
	framework.AssertGolden(t, "testdata/metrics.json", string(got))

	got, err = encodeJSON(nil)
	if err != nil || string(got) != "[]\n" {
		t.Errorf("encodeJSON(nil) = %s, %v; want an empty array", got, err)
	}
}

func TestPrintTable(t *testing.T) {
	var out strings.Builder
	if err := printTable(&out, testMetrics); err != nil {
		t.Fatal(err)
	}
	framework.AssertGolden(t, "testdata/table.txt", out.String())
}

// TestRequestCounts verifies which classes count as writes and as Node requests. The counts are powers of two, so that
// each sum identifies the classes that it includes.
func TestRequestCounts(t *testing.T) {
	counts := requestCounts{
		"GET nodes":                           1,
		"LIST nodes":                          2,
		"WATCH nodes":                         4,
		"PATCH nodes/status":                  8,
		"DELETE nodefeatures.nfd.k8s-sigs.io": 16,
		"CREATE leases.coordination.k8s.io":   32,
		"GET nodefeatures.nfd.k8s-sigs.io":    64,
	}
	if got, want := counts.sum(isWrite), 8+16+32; got != want {
		t.Errorf("got %d writes, want %d", got, want)
	}
	if got, want := counts.sum(isNodeRequest), 1+2+4+8; got != want {
		t.Errorf("got %d Node requests, want %d", got, want)
	}
}
