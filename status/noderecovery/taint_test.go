package noderecovery

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// enableTaint enables the taint with ConfirmByLabel, and sets PruneAfter.
func (f *fixture) enableTaint(prune time.Duration) {
	f.options.Policy.TaintAfter, f.options.Policy.PruneAfter, f.options.Policy.ConfirmByLabel = 2*time.Minute, prune,
		true
	f.restart()
}

const ourTaint = "node.kubernetes.io/out-of-service=unstale:NoExecute"

// The taint is appended, and removed after a minute of readiness even if tainting has been disabled.
func TestTaintAndUntaint(t *testing.T) {
	f := newFixture(t)
	f.enableTaint(0)
	for _, name := range []string{"dead", "operators", "bare"} {
		f.createNode(name, "Unknown", time.Hour, removable+"=true")
	}
	f.setTaints("dead", `{"key": "a", "effect": "NoSchedule"}`, `{"key": "b", "value": "c", "effect": "NoExecute"}`)
	f.setTaints("operators",
		`{"key": "node.kubernetes.io/out-of-service", "value": "nodeshutdown", "effect": "NoExecute"}`)
	report := f.advance(121 * time.Second)
	f.expectDecision(report, "dead", "Taint/UnknownTimeoutExceeded")
	f.expectDecision(report, "operators", "Keep/RecoveryDisabled")
	if got, want := f.taintsOf("dead"), "a:NoSchedule b=c:NoExecute "+ourTaint; got != want {
		t.Errorf("dead: %s, want %s", got, want)
	}
	if got := f.taintsOf("bare"); got != ourTaint {
		t.Errorf("bare: %s", got)
	}
	f.expectDecision(f.advance(6*time.Minute), "dead", "Keep/RecoveryDisabled", "already")

	f.options.Policy.TaintAfter = 0
	f.restart()
	f.setReady("dead", "True", time.Hour)
	f.setReady("operators", "True", time.Hour)
	f.members.alive["dead"], f.members.alive["operators"] = true, true
	report = f.advance(time.Second)
	f.expectDecision(report, "dead", "Keep/BelowThreshold", "Ready again")
	report = f.advance(2 * time.Minute)
	f.expectDecision(report, "dead", "Keep/NodeReady")
	if got, want := f.taintsOf("dead"), "a:NoSchedule b=c:NoExecute"; got != want {
		t.Errorf("dead: %s, want %s", got, want)
	}
	if got := f.taintsOf("operators"); !strings.Contains(got, "nodeshutdown") {
		t.Errorf("operators: %s", got)
	}
	if got := f.taintsOf("bare"); got != ourTaint {
		t.Errorf("bare is Unknown still, and has %q", got)
	}
	if n := len(f.proxy.Matching("PATCH nodes")); n != 3 {
		t.Errorf("%d patches of Nodes", n)
	}
}

func TestExpiredListDefersActions(t *testing.T) {
	f := newFixture(t)
	f.enableTaint(0)
	names := []string{"dead-0", "dead-1"}
	for _, name := range names {
		f.createNode(name, "Unknown", time.Hour, removable+"=true")
	}
	tainted := func() (n int) {
		for _, name := range names {
			if f.taintsOf(name) == ourTaint {
				n++
			}
		}
		return n
	}
	f.members.onPing = func() { f.now = f.now.Add(maxListAge + time.Second) }
	var report status.TargetReport
	for range 100 {
		if report, _ = f.recovery.Reconcile(t.Context()); tainted() > 0 {
			break
		}
		f.now = f.recovery.Next()
	}
	if tainted() != 1 || !strings.Contains(report.Message, "took too long") {
		t.Errorf("%d are tainted: %s", tainted(), report.Message)
	}
	f.members.onPing = nil
	if f.advance(10 * time.Minute); tainted() != 2 {
		t.Error("the deferred Node was not tainted")
	}
}

// A Lease renewal triggers a list regardless of the interval.
func TestUntaintSoon(t *testing.T) {
	f := newFixture(t)
	f.options.Interval = 24 * time.Hour
	f.enableTaint(0)
	f.createNode("dead", "Unknown", time.Hour, removable+"=true")
	f.renewLease("dead", "2026-01-01T00:00:00.000000Z")
	t.Cleanup(func() { f.server.Delete(t, leases, nodeLeases, "dead") })
	f.advance(3 * time.Minute)
	if got := f.taintsOf("dead"); got != ourTaint {
		t.Fatalf("got taints %q", got)
	}
	f.renewLease("dead", "2026-01-01T00:03:00.000000Z")
	f.setReady("dead", "True", time.Hour)
	f.members.alive["dead"] = true
	if f.advance(2 * time.Minute); f.taintsOf("dead") != "" {
		t.Errorf("got taints %q, want none", f.taintsOf("dead"))
	}
}

// The taint and deletion happen in separate runs, possibly by different pruners.
func TestTaintThenPrune(t *testing.T) {
	f := newFixture(t)
	f.enableTaint(3 * time.Minute)
	f.createNode("dead", "Unknown", time.Hour, removable+"=true")
	f.expectDecision(f.advance(2*time.Minute), "dead", "Taint/UnknownTimeoutExceeded")
	if !f.exists("dead") || f.taintsOf("dead") != ourTaint {
		t.Fatal("want the Node tainted but not deleted")
	}
	f.restart()
	f.advance(179 * time.Second)
	if !f.exists("dead") {
		t.Error("the new pruner skipped its observation period")
	}
	f.advance(time.Minute)
	if f.exists("dead") {
		t.Error("not deleted")
	}
	// This also holds if both thresholds have expired.
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.options.Report,
		`{"status": {"recovery": {"lastDeletionTime": null}}}`)
	f.createNode("both", "Unknown", time.Hour, removable+"=true")
	f.restart()
	f.proxy.SetFault(apiserver.On("PATCH nodes", apiserver.StatusFault(500, metav1.StatusReasonInternalError, "down")))
	f.advance(4 * time.Minute)
	f.proxy.SetFault(nil)
	f.proxy.Reset()
	at := f.now
	for f.exists("both") && f.now.Sub(at) < 10*time.Minute {
		f.advance(time.Second)
		if n := len(f.proxy.Matching("PATCH nodes")); n > 0 && f.exists("both") {
			f.proxy.SetFault(nil)
		}
	}
	order := ""
	for _, r := range f.proxy.Requests() {
		if r.Method == http.MethodDelete || strings.HasPrefix(r.Path, "/api/v1/nodes/") &&
			r.Method == http.MethodPatch {
			order += r.Method + " "
		} else if r.Path == "/api/v1/nodes" {
			order += "LIST "
		}
	}
	if at, del := strings.Index(order, "PATCH"), strings.Index(order, "DELETE"); at < 0 || del < at ||
		!strings.Contains(order[at:del], "LIST") {
		t.Errorf("the requests are %s", order)
	}
}

func TestTaintConflict(t *testing.T) {
	for name, race := range map[string]func(*fixture){
		"it recovers":   func(f *fixture) { f.setReady("dead", "True", 0) },
		"another taint": func(f *fixture) { f.setTaints("dead", `{"key": "x", "effect": "NoSchedule"}`) },
		"it is deleted": func(f *fixture) { f.server.DeleteNode(f, "dead") },
		"same taint key": func(f *fixture) {
			f.setTaints("dead", `{"key": "node.kubernetes.io/out-of-service", "value": "x", "effect": "NoExecute"}`)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.enableTaint(0)
			f.createNode("dead", "Unknown", time.Hour, removable+"=true")
			first := true
			f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
				if apiserver.Class(r) == "PATCH nodes" && first {
					first = false
					race(f)
				}
				return nil
			})
			report := f.advance(125 * time.Second)
			if first {
				t.Fatal("no patch was sent")
			}
			if got := decisionFor(report, "dead"); got != "Keep/Modified" && got != "Keep/DeletionInProgress" {
				t.Errorf("%s: %s", got, messageFor(report, "dead"))
			}
			if f.exists("dead") && strings.Contains(f.taintsOf("dead"), "unstale") {
				t.Errorf("tainted: %s", f.taintsOf("dead"))
			}
			f.advance(5 * time.Minute)
			if got := name == "another taint" && f.taintsOf("dead") != "x:NoSchedule "+ourTaint; got {
				t.Errorf("later: %s", f.taintsOf("dead"))
			}
		})
	}
}

// PruneInterval and MaxUnhealthy hold across restarts.
func TestDeletionLimits(t *testing.T) {
	f := newFixture(t)
	for i := range 3 {
		f.createNode(fmt.Sprint("dead-", i), "Unknown", time.Hour, removable+"=true") // 3 of 10
	}
	remaining := func() (n int) {
		for i := range 3 {
			if f.exists(fmt.Sprint("dead-", i)) {
				n++
			}
		}
		return n
	}
	report := f.advance(11 * time.Minute)
	if remaining() != 2 {
		t.Fatalf("%d are left after the first", remaining())
	}
	refused := 0
	for finding := range report.Findings() {
		if finding.Reason == RateLimited && !finding.NotBefore.IsZero() {
			refused++
		}
	}
	if refused != 2 {
		t.Errorf("%d are reported as waiting for the first: %+v", refused, report)
	}
	minuteAgo := func() {
		f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.options.Report,
			fmt.Sprintf(`{"status": {"recovery": {"lastDeletionTime": %q}}}`,
				f.serverNow.Add(-time.Minute).UTC().Format(metav1.RFC3339Micro)))
	}
	minuteAgo()
	f.restart()
	f.advance(11 * time.Minute)
	if remaining() != 1 {
		t.Errorf("%d are left after the second", remaining())
	}
	// Two more Nodes fail. Including the two deleted Nodes, 5 of 10 are unhealthy.
	f.server.Apply(t, "", "apiVersion: v1\nkind: Node\nmetadata: {name: worker-1, labels: {"+removable+": \"true\"}}\n")
	for _, name := range []string{"worker-0", "worker-1"} {
		f.setReady(name, "Unknown", time.Hour)
		f.members.alive[name] = false
	}
	minuteAgo()
	f.restart()
	report = f.advance(11 * time.Minute)
	if remaining() != 1 || !f.exists("worker-1") {
		t.Error("deletions exceeded maxUnhealthy")
	}
	f.expectDecision(report, "worker-1", "Refuse/TooManyUnhealthy", "5 of 10")
	// The high-water mark is lowered after an hour of stability.
	for _, name := range []string{"dead-0", "dead-1", "dead-2"} {
		if f.exists(name) {
			f.server.DeleteNode(t, name)
		}
	}
	for _, name := range []string{"worker-0", "worker-1"} {
		f.setReady(name, "True", time.Hour)
		f.members.alive[name] = true
	}
	f.createNode("not-ours", "Unknown", time.Hour) // not opted in, so it is ignored
	f.advance(59 * time.Minute)
	if m := f.readState(); m.HighWaterMark != 10 {
		t.Errorf("before an hour: %+v", m)
	}
	f.advance(15 * time.Minute) // covers two lists, including jitter
	if m := f.readState(); m.HighWaterMark != 8 {
		t.Errorf("after an hour: %+v", m)
	}
}

// Two independent pruners share one deletion per interval.
func TestTwoPruners(t *testing.T) {
	f := newFixture(t)
	f.enableTaint(5 * time.Minute)
	for i := range 3 {
		f.createNode(fmt.Sprint("dead-", i), "Unknown", time.Hour, removable+"=true")
	}
	other := f.newRecovery()
	start := f.now
	for step := time.Duration(0); step <= 8*time.Minute; step += leasePollInterval {
		for _, r := range []*Recovery{f.recovery, other} {
			f.now = start.Add(step)
			r.Reconcile(t.Context())
		}
	}
	gone := 0
	for i := range 3 {
		name := fmt.Sprint("dead-", i)
		if !f.exists(name) {
			gone++
		} else if got := f.taintsOf(name); got != ourTaint {
			t.Errorf("%s has %s", name, got)
		}
	}
	if gone != 1 {
		t.Errorf("%d Nodes were deleted within a minute", gone)
	}
	// This also holds if both read before either writes.
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.options.Report,
		`{"status": {"recovery": {"lastDeletionTime": null}}}`)
	f.recovery.listBefore(f.now)
	other.listBefore(f.now)
	f.now = f.now.Add(leasePollInterval)
	raced := false
	f.proxy.SetFault(apiserver.On("PATCH sweepreports.unstale.dev/status",
		&apiserver.Fault{Before: func(*http.Request) {
			raced = true
			other.Reconcile(t.Context())
		}}).Times(1))
	report, _ := f.recovery.Reconcile(t.Context())
	if !raced {
		t.Fatal("they did not race")
	}
	f.proxy.SetFault(nil)
	gone = 0
	for i := range 3 {
		if !f.exists(fmt.Sprint("dead-", i)) {
			gone++
		}
	}
	if gone != 2 || report.Removed() != 0 {
		t.Errorf("got %d deletions, %d by the losing pruner; want 2 and 0", gone, report.Removed())
	}
	for finding := range report.Findings() {
		if finding.Reason == ReportUnavailable && strings.Contains(finding.Message, "another pruner") {
			return
		}
	}
	t.Errorf("no finding reports the conflict: %s %s", report.State, report.Message)
}

func TestRecoveryReportAndPlan(t *testing.T) {
	f := newFixture(t)
	f.options.Mode = status.Report
	f.enableTaint(10 * time.Minute)
	f.createNode("dead", "Unknown", 5*time.Minute, removable+"=true")
	f.createNode("long-dead", "Unknown", time.Hour, removable+"=true")
	f.createNode("back", "True", time.Hour)
	f.setTaints("back", `{"key": "node.kubernetes.io/out-of-service", "value": "unstale", "effect": "NoExecute"}`)
	report := f.advance(11 * time.Minute)
	f.expectDecision(report, "dead", "Taint/UnknownTimeoutExceeded")
	f.expectDecision(report, "back", "Untaint/NodeRecovered")
	if !strings.Contains(report.Message, "the mode is Report") {
		t.Error(report.Message)
	}
	f.options.Members = nil
	plan := f.newRecovery().Plan(t.Context())
	f.expectDecision(plan, "long-dead", "Taint/UnknownTimeoutExceeded")
	f.expectDecision(plan, "back", "Untaint/NodeRecovered")
	f.options.Policy.TaintAfter = 0
	plan = f.newRecovery().Plan(t.Context())
	f.expectDecision(plan, "long-dead", "Prune/UnknownTimeoutExceeded")
	f.expectDecision(plan, "dead", "Keep/BelowThreshold")
	for finding := range plan.Findings() {
		if finding.Key == "dead" {
			if in := finding.NotBefore.Sub(f.serverNow); in < 4*time.Minute || in > 6*time.Minute {
				t.Errorf("not before %v", finding.NotBefore)
			}
		}
	}
	for _, r := range f.proxy.Requests() {
		if r.Method != http.MethodGet {
			t.Errorf("%s %s", r.Method, r.Path)
		}
	}
}

// UntaintAll removes only unstale's taint, even with concurrent writers.
func TestUntaintAll(t *testing.T) {
	f := newFixture(t)
	ours := `{"key": "node.kubernetes.io/out-of-service", "value": "unstale", "effect": "NoExecute"}`
	f.setTaints("worker-0", ours)
	f.setTaints("worker-1", `{"key": "a", "effect": "NoSchedule"}`, ours, `{"key": "b", "effect": "NoSchedule"}`)
	f.setTaints("worker-2", `{"key": "node.kubernetes.io/out-of-service", "value": "nodeshutdown", "effect": "NoExecute"}`)
	f.setReady("worker-0", "Unknown", time.Hour)
	raced := map[string]bool{}
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		name := strings.TrimPrefix(r.URL.Path, "/api/v1/nodes/")
		if apiserver.Class(r) != "PATCH nodes" || raced[name] {
			return nil
		}
		raced[name] = true
		switch name {
		case "worker-0":
			f.setReady(name, "Unknown", time.Minute)
		case "worker-1": // changes the index of the taint
			f.setTaints(name, ours, `{"key": "b", "effect": "NoSchedule"}`)
		}
		return nil
	})
	untainted, err := UntaintAll(t.Context(), f.recovery.client)
	if err != nil || fmt.Sprint(untainted) != "[worker-0 worker-1]" {
		t.Error(untainted, err)
	}
	for name, want := range map[string]string{"worker-0": "", "worker-1": "b:NoSchedule",
		"worker-2": "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute"} {
		if got := f.taintsOf(name); got != want {
			t.Errorf("%s: %s, want %s", name, got, want)
		}
	}
	f.setTaints("worker-0", ours)
	f.setTaints("worker-3", ours)
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if apiserver.Class(r) == "PATCH nodes" && strings.HasSuffix(r.URL.Path, "/worker-0") {
			return apiserver.StatusFault(403, metav1.StatusReasonForbidden, "denied by policy")
		}
		return nil
	})
	untainted, err = UntaintAll(t.Context(), f.recovery.client)
	if err == nil || !strings.Contains(err.Error(), "Node worker-0: ") ||
		!strings.Contains(err.Error(), "denied by policy") || fmt.Sprint(untainted) != "[worker-3]" {
		t.Error(untainted, err)
	}
}

// The RBAC rules are sufficient and minimal.
func TestRecoveryRules(t *testing.T) {
	f := newCAPIFixture(t, "v1beta2").fixture
	f.enableTaint(5 * time.Minute)
	f.createNode("plain", "Unknown", 2*time.Hour, removable+"=true")
	user := apiserver.Unique("pruner")
	var rules []rbacv1.PolicyRule
	for _, r := range append(append(Rules(&f.options), NodeRules()...),
		kube.Rule{PolicyRule: rbacv1.PolicyRule{
			APIGroups: []string{v1alpha1.SweepReports.Group}, Resources: []string{"sweepreports", "sweepreports/status"},
			Verbs: []string{"get", "patch"},
		}}) {
		rules = append(rules, r.PolicyRule)
	}
	f.server.Grant(t, user, rules...)
	f.user = user
	f.restart()
	report := f.advance(130 * time.Second)
	f.expectDecision(report, "plain", "Taint/UnknownTimeoutExceeded")
	f.expectDecision(report, "dead", "Refuse/MachineExists")
	f.advance(6 * time.Minute)
	if f.exists("plain") {
		t.Errorf("the Node was not deleted: %s: %s", decisionFor(report, "plain"), report.Message)
	}
	if report.State != status.OK {
		t.Errorf("%s: %s", report.State, report.Message)
	}

	formatRules := func(o Options) string {
		var all []string
		for _, r := range Rules(&o) {
			all = append(all, fmt.Sprint(r.Namespace, r.APIGroups, r.Resources, r.Verbs))
		}
		return strings.Join(all, " ")
	}
	hosts := schema.GroupVersionResource{Group: "metal3.io", Version: "v1", Resource: "hosts"}
	elsewhere := func() (*kube.Client, error) { return nil, nil }
	for name, test := range map[string]struct {
		options Options
		want    string
	}{
		"off":          {Options{Mode: status.Enforce}, "[] [nodes] [patch]"},
		"empty mode":   {Options{}, ""},
		"invalid mode": {Options{Mode: "enforce"}, ""},
		"Report mode":  {Options{Mode: status.Report}, ""},
		"taint": {
			Options{Mode: status.Enforce, Policy: Policy{TaintAfter: 1}},
			"[] [nodes] [patch] kube-node-lease[coordination.k8s.io] [leases] [get] [cluster.x-k8s.io] [machines] [get] [infrastructure.cluster.x-k8s.io] [*] [get]",
		},
		"prune": {
			Options{
				Mode: status.Enforce, Policy: Policy{PruneAfter: 1}, Machines: elsewhere,
				Infrastructure: []InfrastructureSource{{Resource: hosts, Namespace: "a"},
					{Resource: hosts, Open: elsewhere}},
			},
			"[] [nodes] [patch delete] kube-node-lease[coordination.k8s.io] [leases] [get] [storage.k8s.io] [volumeattachments] [list] a[metal3.io] [hosts] [get list]",
		},
	} {
		got := formatRules(test.options)
		if got != test.want {
			t.Errorf("%s:\n got %s\nwant %s", name, got, test.want)
		}
	}
	f.user = apiserver.Unique("nobody")
	f.restart()
	if report := f.advance(time.Second); report.State != status.Forbidden ||
		!strings.Contains(report.Message, `resources: ["nodes"], verbs: ["get", "list"]`) {
		t.Errorf("%s: %s", report.State, report.Message)
	}
}

// The annotation blocks a deletion even if it is added after the decision.
func TestPaused(t *testing.T) {
	f := newFixture(t)
	f.createNode("dead", "Unknown", time.Hour, removable+"=true")
	pause := func(value string) {
		if _, err := f.server.Dynamic().Resource(v1alpha1.SweepReports).Patch(t.Context(), f.options.Report,
			types.MergePatchType, fmt.Appendf(nil, `{"metadata": {"annotations": {%q: %s}}}`, PausedAnnotation, value),
			metav1.PatchOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	pause(`"an upgrade"`)
	f.expectDecision(f.advance(11*time.Minute), "dead", "Refuse/Paused", "an upgrade")
	pause("null")
	f.members.onPing = func() { pause(`"a late one"`) } // right before the deletion
	maxInterval := f.options.Interval * 11 / 10         // including jitter
	f.expectDecision(f.advance(maxInterval), "dead", "Refuse/Paused", "a late one")
	if !f.exists("dead") {
		t.Fatal("the Node was deleted while paused")
	}
	f.members.onPing = nil
	pause("null")
	if f.advance(maxInterval); f.exists("dead") {
		t.Error("the Node was not deleted after resuming")
	}
}

func TestOnlyEnforceModeWrites(t *testing.T) {
	f := newFixture(t)
	f.createNode("dead", "Unknown", time.Hour, removable+"=true")
	f.createNode("tainted", "Unknown", time.Hour, removable+"=true")
	for _, name := range []string{"tainted", "worker-0"} {
		f.setTaints(name, `{"key": "node.kubernetes.io/out-of-service", "value": "unstale", "effect": "NoExecute"}`)
	}
	for _, mode := range []status.Mode{"", "enforce", status.Report} {
		f.options.Mode = mode
		f.enableTaint(3 * time.Minute)
		report := f.advance(4 * time.Minute)
		f.expectDecision(report, "dead", "Taint/UnknownTimeoutExceeded")
		f.expectDecision(report, "tainted", "Prune/UnknownTimeoutExceeded")
		f.expectDecision(report, "worker-0", "Untaint/NodeRecovered")
		for _, r := range f.proxy.Requests() {
			if r.Method != http.MethodGet {
				t.Fatalf("mode %q: unexpected %s %s", mode, r.Method, r.Path)
			}
		}
		for _, rule := range Rules(&f.options) {
			if !sets.New("get", "list").HasAll(rule.Verbs...) {
				t.Errorf("mode %q: rule is not read-only: %s", mode, rule)
			}
		}
	}
}
