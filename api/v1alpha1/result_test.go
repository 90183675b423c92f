package v1alpha1

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

func merge(results ...Result) Result {
	var sum Result
	for _, r := range results {
		sum.Merge(&r)
	}
	return sum
}

// TestMergeInAnyOrder verifies that only the order of the less severe messages depends on the order of the results.
func TestMergeInAnyOrder(t *testing.T) {
	older, newer := metav1.Unix(1000, 0), metav1.Unix(2000, 0)
	results := []Result{
		{
			Mode: Report, State: OK, Message: "hint", Counts: Counts{Live: 1, Stale: 2, Blocked: 3, Unverified: 4},
			StaleNames: []string{"a", "c"}, LastSweepTime: newer, SweptResources: 1, TotalResources: 4,
		},
		{
			Mode: Enforce, State: Forbidden, Message: "denied", Counts: Counts{Live: 10, Stale: 20, Blocked: 30, Unverified: 40},
			StaleNames: []string{"b", "c"}, LastSweepTime: older, SweptResources: 2, TotalResources: 3,
		},
		{State: Pending, Message: "waiting"},
	}
	want := Result{
		Mode: Enforce, State: Forbidden, Counts: Counts{Live: 11, Stale: 22, Blocked: 33, Unverified: 44},
		StaleNames: []string{"a", "b", "c"}, LastSweepTime: older, SweptResources: 3, TotalResources: 3,
	}
	for _, order := range [][3]int{{0, 1, 2}, {0, 2, 1}, {1, 0, 2}, {1, 2, 0}, {2, 0, 1}, {2, 1, 0}} {
		got := merge(results[order[0]], results[order[1]], results[order[2]])
		if got.Message != "denied; hint; waiting" && got.Message != "denied; waiting; hint" {
			t.Errorf("order %v: got message %q", order, got.Message)
		}
		got.Message = ""
		if !reflect.DeepEqual(got, want) {
			t.Errorf("order %v: got %+v, want %+v", order, got, want)
		}
	}
}

func TestMergeIntoZeroResultCopies(t *testing.T) {
	original := Result{Mode: Report, State: OK, Message: "hint", StaleNames: []string{"a"}, TotalResources: 1}
	got := merge(original)
	if !reflect.DeepEqual(got, original) {
		t.Errorf("got %+v, want %+v", got, original)
	}
	got.StaleNames[0] = "b"
	if original.StaleNames[0] != "a" {
		t.Error("the copy shares its stale names with the original")
	}
}

func TestMergeIsBounded(t *testing.T) {
	var sum Result
	var names []string
	for i := 2 * MaxStaleNames; i > 0; i-- {
		name := fmt.Sprintf("n%03d", i)
		names = append(names, name)
		sum.Merge(&Result{State: OK, Message: strings.Repeat("é", 100) + name, StaleNames: []string{name}})
	}
	sum.Merge(&Result{State: Forbidden, Message: "denied", StaleNames: []string{"z"}})

	slices.Sort(names)
	if !slices.Equal(sum.StaleNames, names[:MaxStaleNames]) {
		t.Errorf("got stale names %v, want the first %d", sum.StaleNames, MaxStaleNames)
	}
	if utf8.RuneCountInString(sum.Message) != MaxMessageLength || !utf8.ValidString(sum.Message) || !strings.HasPrefix(sum.Message, "denied; ") {
		t.Errorf("got message %q, want %d runes that start with the failure", sum.Message, MaxMessageLength)
	}
}

func TestMergeDropsDuplicateMessages(t *testing.T) {
	failed := Result{State: Forbidden, Message: "denied"}
	if got := merge(failed, Result{State: OK}, failed).Message; got != "denied" {
		t.Errorf("got message %q, want denied", got)
	}
}

func TestStateHealth(t *testing.T) {
	for want, states := range map[Health][]State{
		Healthy:  {OK, NotInstalled},
		Unknown:  {Pending, NoAgents, "", "Unheard"},
		Degraded: {ConfigurationRejected, NotSwept, TooManyStale, Invalid, Unavailable, Forbidden, NoEligibleAgents, AgentsUnreachable},
	} {
		for _, state := range states {
			if got := state.Health(); got != want {
				t.Errorf("%q: got %s, want %s", state, got, want)
			}
		}
	}
}

func TestReportState(t *testing.T) {
	heartbeat := metav1.Unix(1000, 0)
	ready := func(reason State) []metav1.Condition {
		return []metav1.Condition{{Type: ConditionReady, Reason: string(reason)}}
	}
	for name, test := range map[string]struct {
		status SweepReportStatus
		age    time.Duration
		want   State
	}{
		"healthy":       {SweepReportStatus{Conditions: ready(OK), LastHeartbeatTime: heartbeat}, 2 * time.Minute, OK},
		"degraded":      {SweepReportStatus{Conditions: ready(Forbidden), LastHeartbeatTime: heartbeat}, 0, Forbidden},
		"old heartbeat": {SweepReportStatus{Conditions: ready(OK), LastHeartbeatTime: heartbeat}, 3 * time.Minute, NoAgents},
		"no heartbeat":  {SweepReportStatus{Conditions: ready(OK)}, 0, NoAgents},
		"no condition":  {SweepReportStatus{LastHeartbeatTime: heartbeat}, 0, NoAgents},
	} {
		if got, _ := test.status.State(heartbeat.Add(test.age)); got != test.want {
			t.Errorf("%s: got %s, want %s", name, got, test.want)
		}
	}
}
