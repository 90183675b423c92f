package server

import (
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/controller"
	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/noderecovery"
	"github.com/unstale/unstale/status/verdict"
	"github.com/unstale/unstale/test/framework"
)

// newEmptyView returns an empty View.
func newEmptyView(node string) *View {
	return &View{
		Node:        node,
		Decisions:   NewDecisionLog(),
		Conditions:  func() []Condition { return nil },
		Status:      func() Status { return Status{Conditions: []Condition{}} },
		Members:     func() []Member { return nil },
		Owners:      func() []Owner { return nil },
		Targets:     func() []Target { return nil },
		ReleasedIPs: func() []kernel.ReleasedIP { return nil },
		Config:      func() *config.Config { return &config.Config{} },
	}
}

// newSampleView returns a View with every kind of item.
func newSampleView(t *testing.T) *View {
	t.Helper()
	now := time.Now()
	v := newEmptyView("n1")
	v.Status = func() Status {
		return Status{
			Version: "v1.2.3", Role: "agent", StartTime: now.Add(-90 * time.Minute).UTC(),
			Uptime: metav1.Duration{Duration: 90 * time.Minute}, Config: "0123456789ab", Generation: 2,
			Mode: status.Enforce, Ready: true, Eligible: true, Members: 3, OwnedResources: 1,
			Conditions: []Condition{{Name: "started", OK: true}},
		}
	}
	v.Members = func() []Member {
		addr := netip.MustParseAddrPort
		return ConvertMembers([]*gossip.Member{
			{Name: "n1", Address: addr("192.0.2.1:7947"), Metadata: gossip.Metadata{Role: gossip.RoleAgent, Eligible: true,
				KeySet: 0xabc, Version: "v1.2.3"}},
			{Name: "n2", Address: addr("[2001:db8::2]:7947"), Metadata: gossip.Metadata{Role: gossip.RolePruner,
				Version: "v1.2.2"}},
		}, []gossip.Departure{{Name: "n0", Address: addr("192.0.2.9:7947"), At: now.Add(-time.Minute)}})
	}
	v.Owners = func() []Owner {
		return []Owner{
			{"config.nri/balloonspolicies", "nri", "n1"}, {"nfd.k8s-sigs.io/nodefeatures", "nfd", "n2"},
			{"example.com/widgets", "widgets", ""},
			{"/nodes", noderecovery.Target, "n1"},
		}
	}
	entriesReport := status.TargetReport{State: status.OK,
		Resources: []status.ResourceReport{{Namespace: "ns", Name: "default", Entries: 3, Findings: []verdict.Finding{
			{Key: "n1", Path: "status.nodes", Verdict: verdict.Keep, Reason: verdict.AgentRunning,
				Message: "its agent is running"},
			{Key: "n7", Path: "status.nodes", Verdict: verdict.Wait, Reason: verdict.GracePeriodActive,
				Message: "stale for 20s of 1m0s", Since: now.Add(-20 * time.Second).UTC()},
			{Key: "n8", Path: "status.nodes", Verdict: verdict.Keep, Reason: verdict.Unconfirmed, Message: "the request timed out",
				Since: now.Add(-time.Hour).UTC()},
		}}}}
	recoveryReport := status.TargetReport{State: status.OK,
		Resources: []status.ResourceReport{{Name: "n9", Entries: 1, Findings: []verdict.Finding{
			{Key: "n9", Verdict: verdict.Keep, Reason: noderecovery.BelowThreshold, Message: "Unknown for 10s",
				NotBefore: now.Add(time.Minute).UTC()},
		}}}}
	reported := &v1alpha1.TargetStatus{Owners: []v1alpha1.OwnerStatus{{
		Name: "n2", StaleNames: []string{"nfd/n7"},
		SweepSummary: v1alpha1.SweepSummary{State: status.OK, Entries: 3, Stale: 1, LastSweepTime: metav1.NewTime(now.Truncate(time.Second))},
	}}}
	v.Targets = func() []Target {
		var targets []Target
		for _, o := range v.Owners() {
			t := Target{Target: o.Target, Kind: "entries", Mode: status.Enforce, GracePeriod: metav1.Duration{Duration: time.Minute},
				Key: o.Key, Owners: strings.Fields(o.Owner)}
			switch o.Target {
			case "nri":
				t.SetResults("n1", &controller.TargetStatus{Report: entriesReport, Time: now}, nil)
			case noderecovery.Target:
				t.Kind = noderecovery.Kind
				t.Mode = status.Report
				t.GracePeriod = metav1.Duration{}
				t.SetResults("n1", &controller.TargetStatus{Report: recoveryReport, Time: now}, nil)
			default:
				t.SetResults("n1", nil, reported)
			}
			targets = append(targets, t)
		}
		return targets
	}
	v.ReleasedIPs = func() []kernel.ReleasedIP {
		var r kernel.ReleaseHistory
		newFinding := func(address string, d verdict.Decision, removed bool) scrub.Finding {
			return scrub.Finding{
				Entry: dataplane.Entry{Table: "pods", IP: netip.MustParseAddr(address)}, Decision: d,
				Removed: removed, ReleaseReason: verdict.PodNotFound,
				Since: now.Add(-time.Minute), Pod: podip.PodRef{Namespace: "ns", Name: "web-1", UID: "u1"},
			}
		}
		r.Add([]scrub.TargetReport{{Target: "npm-pods", State: dataplane.StateOK, Findings: []scrub.Finding{
			newFinding("10.0.0.1", verdict.Decision{Verdict: verdict.Remove, Reason: verdict.PodNotFound,
				Message: "the pod was deleted"}, true),
			newFinding("10.0.0.1", verdict.Decision{Verdict: verdict.Keep, Reason: verdict.InterfaceExists,
				Message: "its interface exists"}, false),
		}}})
		return r.All([]podip.Release{{IP: netip.MustParseAddr("10.0.0.2"),
			Pod: podip.PodRef{Namespace: "ns", Name: "web-2", UID: "u2"}, Reason: verdict.IPReleased,
			Since: now}})
	}
	c, err := config.Parse([]byte(
		"apiVersion: unstale.dev/v1alpha1\nkind: AgentConfiguration\npresets: [nri-plugins]\ngossip: {keyFile: gossip.key}\n"))
	if err != nil {
		t.Fatal(err)
	}
	v.Config = func() *config.Config { return c }
	v.Decisions.Add(now.In(time.FixedZone("elsewhere", 3600)), "nri", "ns", "default", []verdict.Finding{
		{Key: "gone", Path: "status.nodes", Verdict: verdict.Remove, Reason: verdict.NodeNotFound,
			Message: "the Node was deleted", Since: now.Add(-time.Minute).UTC(), Removed: true},
		{Key: "alive", Path: "status.nodes", Verdict: verdict.Keep, Reason: verdict.AgentRunning,
			Message: `<its "agent" is alive>`},
	})
	return v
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

// The JSON format is an API. Run with -update to rewrite the golden files.
func TestDebugResponses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // the fake clock makes timestamps reproducible
		full := newSampleView(t)
		empty := newEmptyView("n1")
		for _, kind := range []string{"status", "members", "owners", "targets", "released-ips", "recovery", "decisions", "config"} {
			framework.AssertGolden(t, "testdata/debug/"+kind+".json", getJSON(t, full, "/debug/"+kind))
			if kind != "status" && kind != "config" {
				if response := getJSON(t, empty, "/debug/"+kind); !strings.Contains(response, `"items": []`) {
					t.Errorf("%s of an empty view: got %s, want an empty list", kind, response)
				}
			}
		}
	})
}

func TestDebugFilters(t *testing.T) {
	v := newSampleView(t)
	for path, want := range map[string][]string{ // strings after "-" must be absent
		"members?key=n2":                       {`"n2"`, "-", `"n0"`},
		"members?limit=2":                      {`"n2"`, `"more": 1`, "-", `"n0"`},
		"owners?target=nodeRecovery":           {`"/nodes"`, "-", "balloonspolicies"},
		"owners?key=/nodes":                    {"nodeRecovery", "-", "balloonspolicies"},
		"targets?target=nodeRecovery":          {`"n9"`, "-", `"nri"`},
		"targets?key=n1":                       {"AgentRunning", "the agents on n2", "-", "GracePeriodActive", "nodeRecovery"},
		"targets?reason=GracePeriodActive":     {`"n7"`, "-", `"n8"`},
		"targets?limit=1":                      {`"n7"`, `"more": 2`, "nodeRecovery", "-", `"n8"`},
		"targets?target=missing":               {`"items": []`},
		"recovery?key=n9":                      {"BelowThreshold"},
		"recovery?reason=GracePeriodActive":    {`"items": []`},
		"released-ips?key=10.0.0.1":            {"web-1", "-", "web-2"},
		"released-ips?target=npm-pods":         {"web-1", "-", "web-2"},
		"released-ips?reason=IPReleased":       {"web-2", "-", "web-1"},
		"released-ips?reason=InterfaceExists":  {"web-1", "-", "web-2"},
		"released-ips?limit=1":                 {"web-2", `"more": 1`, "-", "web-1"},
		"decisions?reason=NodeNotFound&key=ab": {`"items": []`},
	} {
		response := getJSON(t, v, "/debug/"+path)
		wantPresent := true
		for _, word := range want {
			if word == "-" {
				wantPresent = false
			} else if strings.Contains(response, word) != wantPresent {
				t.Errorf("%s: response contains %s = %t, want %t:\n%s", path, word, !wantPresent, wantPresent, response)
			}
		}
	}
}

func TestTargetExplainsReportMode(t *testing.T) {
	for _, mode := range []status.Mode{status.Report, status.Enforce} {
		for _, v := range []verdict.Verdict{verdict.Remove, verdict.Keep} {
			report := status.TargetReport{State: status.OK, Resources: []status.ResourceReport{{Findings: []verdict.Finding{{Verdict: v}}}}}
			target := Target{Kind: kernel.Kind, Mode: mode, Owners: []string{"n1"}}
			target.SetResults("n1", &controller.TargetStatus{Report: report}, nil)
			if want := mode == status.Report && v == verdict.Remove; strings.Contains(target.Message, "the mode is Report") != want {
				t.Errorf("%s in mode %s: unexpected message %q", v, mode, target.Message)
			}
		}
	}
}
