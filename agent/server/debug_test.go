package server

import (
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/noderecovery"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
)

// debugEndpoints lists the paths under /debug/.
var debugEndpoints = []string{"status", "members", "owners", "targets", "released-ips", "decisions", "config"}

// newEmptyView returns the View of an agent that has no members, targets or decisions.
func newEmptyView(node string) *View {
	return &View{
		Node:        node,
		Decisions:   &DecisionLog{},
		Conditions:  func() []Condition { return nil },
		Health:      func() (v1alpha1.State, string) { return v1alpha1.OK, "" },
		Status:      func() Status { return Status{Conditions: []Condition{}} },
		Members:     func() []Member { return nil },
		Owners:      func() []Owner { return nil },
		Targets:     func() []Target { return nil },
		ReleasedIPs: func() []ReleasedIP { return nil },
		Config:      func() *config.Config { return &config.Config{} },
	}
}

// newSampleView returns the View of an agent on the node n1, with data for every debug endpoint. The golden files in
// testdata/debug show the resulting responses.
func newSampleView(t *testing.T) *View {
	t.Helper()
	cfg, err := config.Parse([]byte(`apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
presets: [nri-plugins]
gossip: {keyFile: gossip.key}
`))
	if err != nil {
		t.Fatal(err)
	}

	now := time.Now()
	v := newEmptyView("n1")
	v.Status = func() Status { return newSampleStatus(now) }
	v.Members = func() []Member { return newSampleMembers(now) }
	v.Owners = newSampleOwners
	v.Targets = func() []Target { return newSampleTargets(now) }
	v.ReleasedIPs = func() []ReleasedIP { return newSampleReleasedIPs(now) }
	v.Config = func() *config.Config { return cfg }
	addSampleDecisions(v.Decisions, now)
	return v
}

func newSampleStatus(now time.Time) Status {
	const uptime = 90 * time.Minute
	return Status{
		Version:        "v1.2.3",
		Role:           "agent",
		StartTime:      now.Add(-uptime).UTC(),
		Uptime:         metav1.Duration{Duration: uptime},
		Config:         "0123456789ab",
		Generation:     2,
		Ready:          true,
		Eligible:       true,
		Members:        3,
		OwnedResources: 1,
		Conditions:     []Condition{{Name: "started", OK: true}},
	}
}

// newSampleMembers returns the live members n1 and n2, and the departed member n0.
func newSampleMembers(now time.Time) []Member {
	alive := []*gossip.Member{
		{
			Name:     "n1",
			Address:  netip.MustParseAddrPort("192.0.2.1:7947"),
			Metadata: gossip.Metadata{Role: gossip.RoleAgent, Eligible: true, KeySet: 0xabc, Version: "v1.2.3"},
		},
		{
			Name:     "n2",
			Address:  netip.MustParseAddrPort("[2001:db8::2]:7947"),
			Metadata: gossip.Metadata{Role: gossip.RolePruner, Version: "v1.2.2"},
		},
	}
	departed := []gossip.Departure{
		{Name: "n0", Address: netip.MustParseAddrPort("192.0.2.9:7947"), At: now.Add(-time.Minute)},
	}
	return ConvertMembers(alive, departed)
}

// newSampleOwners returns the election keys of four targets. n1 owns two of them, n2 one, and the other has no owner.
func newSampleOwners() []Owner {
	return []Owner{
		{Key: "config.nri/balloonspolicies", Target: "nri", Owner: "n1"},
		{Key: "nfd.k8s-sigs.io/nodefeatures", Target: "nfd", Owner: "n2"},
		{Key: "example.com/widgets", Target: "widgets"}, // has no owner
		{Key: "/nodes", Target: v1alpha1.RecoveryTarget, Owner: "n1"},
	}
}

// newSampleTargets returns a target for each item of newSampleOwners, as seen by the agent on n1. That agent owns two
// targets and has local results for them. For the other targets, it has only the SweepReport.
func newSampleTargets(now time.Time) []Target {
	report := &v1alpha1.SweepReportStatus{
		LastHeartbeatTime: metav1.NewTime(now),
		Targets: []v1alpha1.TargetStatus{{Name: "nfd", Owners: []v1alpha1.OwnerStatus{{Name: "n2", Result: v1alpha1.Result{
			State:         status.OK,
			Counts:        v1alpha1.Counts{Live: 2, Stale: 1},
			StaleNames:    []string{"n7"},
			LastSweepTime: metav1.NewTime(now),
		}}}}},
	}

	var targets []Target
	for _, owner := range newSampleOwners() {
		target := Target{
			TargetReport: status.TargetReport{Target: owner.Target, Kind: "entries", Result: v1alpha1.Result{Mode: status.Enforce}},
			GracePeriod:  metav1.Duration{Duration: time.Minute},
			Key:          owner.Key,
			Owners:       []string{},
		}
		if owner.Owner != "" {
			target.Owners = []string{owner.Owner}
		}

		switch owner.Target {
		case "nri":
			target.SetResults("n1", newSampleSweep(now), report, time.Now())
		case v1alpha1.RecoveryTarget:
			target.Kind = noderecovery.Kind
			target.Mode = status.Report
			target.GracePeriod = metav1.Duration{}
			target.SetResults("n1", newSampleRecoverySweep(now), report, time.Now())
		default:
			target.SetResults("n1", nil, report, time.Now())
		}
		targets = append(targets, target)
	}
	return targets
}

// newSampleSweep returns a sweep of one resource with three entries: n1 is live, n7 is in its grace period, and the
// absence of the Node n8 could not be confirmed.
func newSampleSweep(now time.Time) *status.TargetReport {
	findings := []verdict.Finding{
		{
			Key:     "n1",
			Path:    "status.nodes",
			Entries: 1,
			Class:   v1alpha1.Live,
			Verdict: verdict.Keep,
			Reason:  verdict.NodeExists,
			Message: "the Node exists",
		},
		{
			Key:     "n7",
			Path:    "status.nodes",
			Entries: 1,
			Class:   v1alpha1.Stale,
			Verdict: verdict.Wait,
			Reason:  verdict.GracePeriodActive,
			Message: "stale for 20s of 1m0s",
			Since:   now.Add(-20 * time.Second).UTC(),
		},
		{
			Key:     "n8",
			Path:    "status.nodes",
			Entries: 1,
			Class:   v1alpha1.Unverified,
			Verdict: verdict.Keep,
			Reason:  verdict.Unconfirmed,
			Message: "the request timed out",
			Since:   now.Add(-time.Hour).UTC(),
		},
	}
	resources := []status.ResourceReport{{Namespace: "ns", Name: "default", Entries: 3, Findings: findings}}
	report := &status.TargetReport{Result: v1alpha1.Result{State: status.OK, LastSweepTime: metav1.NewTime(now)}, Resources: resources}
	report.CountFindings()
	return report
}

// newSampleRecoverySweep returns a node recovery sweep in which the Node n9 has not been unready for long enough.
func newSampleRecoverySweep(now time.Time) *status.TargetReport {
	findings := []verdict.Finding{{
		Key:       "n9",
		Entries:   1,
		Class:     v1alpha1.Stale,
		Verdict:   verdict.Wait,
		Reason:    noderecovery.BelowThreshold,
		Message:   "Unknown for 10s",
		NotBefore: now.Add(time.Minute).UTC(),
	}}
	resources := []status.ResourceReport{{Name: "n9", Entries: 1, Findings: findings}}
	report := &status.TargetReport{Result: v1alpha1.Result{State: status.OK, LastSweepTime: metav1.NewTime(now)}, Resources: resources}
	report.CountFindings()
	return report
}

func newSampleReleasedIPs(now time.Time) []ReleasedIP {
	return []ReleasedIP{
		{IP: "10.0.0.2", Pod: podip.PodRef{Namespace: "ns", Name: "web-2", UID: "u2"}, Since: now.UTC(), Reason: verdict.IPReleased},
		{IP: "10.0.0.1", Pod: podip.PodRef{Namespace: "ns", Name: "web-1", UID: "u1"}, Since: now.UTC().Add(-time.Minute), Reason: verdict.PodNotFound},
	}
}

// addSampleDecisions records one removed entry and one kept entry. The decisions have a non-UTC time, so that the
// golden file covers the conversion to UTC. One message has special characters, so that the golden file covers
// escaping.
func addSampleDecisions(decisions *DecisionLog, now time.Time) {
	localTime := now.In(time.FixedZone("elsewhere", 3600))
	decisions.Add(localTime, "nri", "ns", "default", []verdict.Finding{
		{
			Key:     "gone",
			Path:    "status.nodes",
			Entries: 1,
			Class:   v1alpha1.Stale,
			Verdict: verdict.Remove,
			Reason:  verdict.NodeNotFound,
			Message: "the Node was deleted",
			Since:   now.Add(-time.Minute).UTC(),
			Removed: true,
		},
		{
			Key:     "alive",
			Path:    "status.nodes",
			Entries: 1,
			Class:   v1alpha1.Blocked,
			Verdict: verdict.Keep,
			Reason:  verdict.AgentRunning,
			Message: `<its "agent" is alive>`,
		},
	})
}

// getJSON returns the body of a debug response, and checks its content type.
func getJSON(t *testing.T, v *View, path string) string {
	t.Helper()
	response := mustGet(t, v, path)
	if got := response.Header().Get("Content-Type"); got != "application/json" {
		t.Errorf("GET %s: got content type %q, want application/json", path, got)
	}
	return response.Body.String()
}

// TestDebugResponses compares the response of each debug endpoint with a golden file, because the JSON format is an API.
// It also verifies that an empty list is encoded as [], not as null. Run with -update to rewrite the golden files.
func TestDebugResponses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // the fake clock makes timestamps reproducible
		sample := newSampleView(t)
		empty := newEmptyView("n1")
		for _, endpoint := range debugEndpoints {
			path := "/debug/" + endpoint
			framework.AssertGolden(t, "testdata/debug/"+endpoint+".json", getJSON(t, sample, path))

			if endpoint == "status" || endpoint == "config" {
				continue // these are never empty
			}
			if response := getJSON(t, empty, path); !strings.Contains(response, `"items": []`) {
				t.Errorf("%s of an empty view: got %s, want an empty list", endpoint, response)
			}
		}
	})
}

// TestDebugFilters verifies which items of the sample view each query parameter selects.
func TestDebugFilters(t *testing.T) {
	const noItems = `"items": []`
	v := newSampleView(t)
	for _, test := range []struct {
		path           string
		want, unwanted []string // parts of the response
	}{
		// The members are n1, n2 and n0, in that order.
		{path: "members?key=n2", want: []string{`"n2"`}, unwanted: []string{`"n0"`}},
		{path: "members?limit=2", want: []string{`"n2"`, `"more": 1`}, unwanted: []string{`"n0"`}},

		// The election key of node recovery is /nodes, and that of nri is config.nri/balloonspolicies.
		{path: "owners?target=nodeRecovery", want: []string{`"/nodes"`}, unwanted: []string{"balloonspolicies"}},
		{path: "owners?key=/nodes", want: []string{"nodeRecovery"}, unwanted: []string{"balloonspolicies"}},

		// The target nri has findings for n1 (live, so hidden by default), n7 (in its grace period) and n8 (unconfirmed).
		// Node recovery has one for n9.
		{path: "targets?target=nodeRecovery", want: []string{`"n9"`}, unwanted: []string{`"nri"`}},
		{
			// The target that n2 owns is listed too, because that agent could have a finding for the key.
			path:     "targets?key=n1",
			want:     []string{"NodeExists", `"n2"`},
			unwanted: []string{"GracePeriodActive", "nodeRecovery"},
		},
		{path: "targets?reason=GracePeriodActive", want: []string{`"n7"`}, unwanted: []string{`"n8"`}},
		// The limit omits findings, but not targets.
		{path: "targets?limit=1", want: []string{`"n7"`, `"more": 2`, "nodeRecovery"}, unwanted: []string{`"n8"`}},
		{path: "targets?target=missing", want: []string{noItems}},

		{path: "targets?target=nodeRecovery&key=n9", want: []string{"BelowThreshold"}},
		{path: "targets?target=nodeRecovery&reason=GracePeriodActive", want: []string{noItems}},

		{path: "released-ips?key=10.0.0.1", want: []string{"web-1"}, unwanted: []string{"web-2"}},
		{path: "released-ips?reason=IPReleased", want: []string{"web-2"}, unwanted: []string{"web-1"}},
		{path: "released-ips?limit=1", want: []string{"web-2", `"more": 1`}, unwanted: []string{"web-1"}},

		// A decision has this reason, but none has this key. All parameters must match.
		{path: "decisions?reason=NodeNotFound&key=ab", want: []string{noItems}},
	} {
		response := getJSON(t, v, "/debug/"+test.path)
		for _, text := range test.want {
			if !strings.Contains(response, text) {
				t.Errorf("%s: response does not contain %s:\n%s", test.path, text, response)
			}
		}
		for _, text := range test.unwanted {
			if strings.Contains(response, text) {
				t.Errorf("%s: response contains %s:\n%s", test.path, text, response)
			}
		}
	}
}

// TestTargetResults verifies that a target adds up the results of its current owners, and is OK only if those are recent
// and cover all of its resources.
func TestTargetResults(t *testing.T) {
	// half is the result for one of two resources.
	half := func(state status.State) v1alpha1.Result {
		return v1alpha1.Result{State: state, Counts: v1alpha1.Counts{Blocked: 1}, SweptResources: 1, TotalResources: 2}
	}
	local := &status.TargetReport{Result: half(status.OK)}
	both := []string{"n1", "n2"}
	for _, test := range []struct {
		name         string
		owners       []string
		local        *status.TargetReport
		row, summary status.State // of n2 and of the whole target in the SweepReport
		reportAge    time.Duration
		want         status.State
		wantBlocked  int64
	}{
		{name: "all owners", owners: both, local: local, row: status.OK, want: status.OK, wantBlocked: 2},
		{name: "other owner fails", owners: both, local: local, row: status.Forbidden, want: status.Forbidden, wantBlocked: 2},
		{name: "no local result", owners: both, row: status.OK, want: v1alpha1.Pending, wantBlocked: 1},
		{name: "failure outranks a missing result", owners: both, row: status.Forbidden, want: status.Forbidden, wantBlocked: 1},
		{name: "row of a former owner", owners: []string{"n1", "n3"}, local: local, row: status.OK, want: v1alpha1.Pending, wantBlocked: 1},
		{name: "only the summary of former owners", owners: []string{"n3"}, row: status.OK, summary: status.OK, want: v1alpha1.Pending},
		{name: "old row", owners: both, local: local, row: status.OK, summary: v1alpha1.Pending, want: v1alpha1.Pending, wantBlocked: 2},
		{name: "old report", owners: both, local: local, row: status.OK, reportAge: time.Hour, want: v1alpha1.Pending, wantBlocked: 2},
		{name: "no result", owners: []string{"n1"}, row: status.OK, want: v1alpha1.Pending},
		{name: "no owner", row: status.OK, want: v1alpha1.Pending},
	} {
		synctest.Test(t, func(t *testing.T) {
			report := &v1alpha1.SweepReportStatus{
				LastHeartbeatTime: metav1.NewTime(time.Now().Add(-test.reportAge)),
				Targets: []v1alpha1.TargetStatus{{
					Result: v1alpha1.Result{State: test.summary},
					Owners: []v1alpha1.OwnerStatus{{Name: "n1", Result: half(status.Invalid)}, {Name: "n2", Result: half(test.row)}},
				}},
			}
			target := Target{Owners: test.owners}
			target.SetResults("n1", test.local, report, time.Now())
			if target.State != test.want || target.Blocked != test.wantBlocked {
				t.Errorf("%s: got %s with %d blocked, want %s with %d", test.name, target.State, target.Blocked, test.want, test.wantBlocked)
			}
		})
	}
}

func TestIsRoutine(t *testing.T) {
	for name, test := range map[string]struct {
		finding verdict.Finding
		want    bool
	}{
		"existing Node":  {verdict.Finding{Class: v1alpha1.Live, Verdict: verdict.Keep}, true},
		"reused IP":      {verdict.Finding{Class: v1alpha1.Live, Verdict: verdict.Keep, Since: time.Now()}, false},
		"recovered Node": {verdict.Finding{Class: v1alpha1.Live, Verdict: noderecovery.Untaint}, false},
		"blocked entry":  {verdict.Finding{Class: v1alpha1.Blocked, Verdict: verdict.Keep}, false},
	} {
		if got := test.finding.IsRoutine(); got != test.want {
			t.Errorf("%s: got %t, want %t", name, got, test.want)
		}
	}
}
