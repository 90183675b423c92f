package app

import (
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestPlan verifies the output formats of plan, and that it only reads from the cluster and identifies itself as
// unstale.
func TestPlan(t *testing.T) {
	f := newFixture(t)
	expectGolden(t, "plan.txt", f.normalize(f.run("plan").expect(t, exitOK).stdout))
	f.run("plan", "--all").withReasons().expect(t, exitOK, "gone-a Remove 1 entry in", f.nodes[0]+" Keep NodeExists 1 entry in")
	r := f.run("plan", "-o", "json").expect(t, exitOK)
	expectGolden(t, "plan.json", f.normalize(r.stdout))
	if r.stderr != "" {
		t.Errorf("unexpected output on standard error: %s", r.stderr)
	}
	f.run("plan", "-o", "wide").expect(t, exitOK, "VERDICT", "gone-a")
	f.run("sweep", "--dry-run", "-o", "wide").expect(t, exitOK, "VERDICT", "status.nodes", "3 deleted nodes")
	f.run("plan", "--exit-code").expect(t, exitAttention)

	f.expectKeys(allKeys)
	f.expectNoWrites()
	for _, request := range f.proxy.Requests() {
		if !strings.HasPrefix(request.UserAgent, "unstale/") {
			t.Errorf("got user agent %q, want the prefix unstale/", request.UserAgent)
		}
	}
}

func TestPlanWithoutTargets(t *testing.T) {
	f := newFixture(t)
	f.configure("")
	f.run("plan").expect(t, exitOK, "No targets apply")
	f.run("plan", "-o", "json").expect(t, exitOK, `"targets": []`)
}

// TestFailedTargetDoesNotAffectOthers verifies that a target that is not installed or is unavailable does not keep
// another target from being planned and swept.
func TestFailedTargetDoesNotAffectOthers(t *testing.T) {
	f := newFixture(t)
	missing := f.widgetTarget(apiserver.CRD{Group: "nowhere.example.com"}, "missing", "paths: [{path: status.nodes}]")
	f.configure("entries:\n" + f.policyTarget("trusted: true") + "\n" + missing)

	// A missing API group is not a failure.
	f.run("plan").expect(t, exitOK, "missing: NotInstalled: the API group nowhere.example.com is not installed")

	// A server error is a failure, but the other target is still swept.
	serverError := apiserver.StatusFault(http.StatusInternalServerError, metav1.StatusReasonInternalError, "down")
	f.proxy.SetFault(apiserver.On("GET /apis/nowhere.example.com/v1", serverError))
	f.sweep().expect(t, exitFailed, "Removed 3 of 3", "missing: Unavailable", "missing is Unavailable")
	f.expectKeys(liveKeys)
}

// TestNodeListIsForbidden verifies that plan, scan and sweep fail and name the missing RBAC rule if the user cannot
// list Nodes.
func TestNodeListIsForbidden(t *testing.T) {
	f := newFixture(t)
	f.proxy.SetFault(apiserver.On("LIST nodes", forbiddenFault("list", "nodes")))
	f.run("plan").
		expect(t, exitFailed, "The plan is incomplete", "nri: Forbidden",
			`{apiGroups: [""], resources: ["nodes"], verbs: ["get", "list", "watch"]} in a ClusterRole`)
	f.run().expect(t, exitFailed, "lacks this rule")
	f.sweep().expect(t, exitFailed, "cannot sweep", "lacks this rule")
	f.expectKeys(allKeys)
}

// TestOnlySweepRequiresWatch verifies that the read-only commands work without permission to watch Nodes, and
// that sweep reports the missing RBAC rule before it reads a target.
func TestOnlySweepRequiresWatch(t *testing.T) {
	f := newFixture(t)
	f.configure("entries:\n" + f.policyTarget("trusted: true"))
	f.proxy.SetFault(apiserver.On("WATCH nodes", forbiddenFault("watch", "nodes")))

	f.run("plan", "--exit-code").expect(t, exitAttention)
	f.run("sweep", "--dry-run").expect(t, exitOK, "gone-a  Remove")
	f.run("why", "gone-a", "-n", f.namespace).expect(t, exitOK, "A sweep would remove:")
	f.run("-n", f.namespace).expect(t, exitOK, "Remove 3 entries")
	if n := len(f.proxy.Matching("WATCH nodes")); n > 0 {
		t.Errorf("read-only commands opened %d watches", n)
	}

	rule := `{apiGroups: [""], resources: ["nodes"], verbs: ["get", "list", "watch"]}`
	reads := len(f.proxy.Matching(getPolicy))
	f.sweep().expect(t, exitFailed, rule)
	f.run("sweep").expect(t, exitFailed, rule) // without a terminal, reaching the prompt would be a usage error
	if len(f.proxy.Matching(getPolicy)) != reads {
		t.Error("sweep read the target before it failed")
	}
	f.expectKeys(allKeys)
}

// TestWarnsIfSweepReportIsUnusable verifies that the commands succeed with a warning if the SweepReport is outdated or
// cannot be read. The name of each case must appear in the output.
func TestWarnsIfSweepReportIsUnusable(t *testing.T) {
	t.Parallel()
	for name, setup := range map[string]func(*fixture){
		// The heartbeat is an hour old, so the agent on gone-a does not protect the entry of that node.
		"stale":     func(f *fixture) { f.setReport("gone-a", time.Hour) },
		"forbidden": func(f *fixture) { f.proxy.SetFault(apiserver.On(getReport, forbiddenFault("get", "sweepreports"))) },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			setup(f)
			results := []result{
				f.run("plan"),
				f.run("plan", "-o", "json"),
				f.run("plan", "-o", "name"),
				f.run("why", "gone-a", "-n", f.namespace),
				f.sweep(),
			}
			for _, r := range results {
				r.expect(t, exitOK, "might still be running", name)
			}
			f.expectKeys(liveKeys)
		})
	}
}

func TestOneFailedReadDoesNotHideAgents(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t))
	f.setReport("gone-a", 0)
	for _, args := range [][]string{{"plan"}, {"sweep", "--dry-run"}, {"why", "gone-a"}} {
		busy := apiserver.StatusFault(http.StatusTooManyRequests, metav1.StatusReasonTooManyRequests, "busy")
		f.proxy.SetFault(apiserver.On("LIST sweepreports.unstale.dev", busy).Times(1))
		f.runBare(args...).expect(t, exitOK, "agent is running").expectAbsent(t, "might still be running")
	}
}

// TestNodeFlag verifies that --node limits plan, its hint and sweep to a name that was never seen as a Node, and says why
// another name has no effect.
func TestNodeFlag(t *testing.T) {
	f := newFixture(t)
	f.configure("entries:\n" + f.policyTarget("trusted: false"))
	f.run("plan").expect(t, exitOK, "3 unverified").expectAbsent(t, "--node")
	f.run("plan", "--node", "node/gone-a").
		expect(t, exitOK, "1 deleted node: 1 entry.\n", "unstale sweep --node=gone-a --config=").expectAbsent(t, "gone-b", "Warning")

	f.sweep("--node", f.nodes[0]).expect(t, exitFailed, "the Node "+f.nodes[0]+" exists").expectAbsent(t, "gone-a")
	f.sweep("--node", f.nodes[0]+".example.com").expect(t, exitFailed, "alias of the existing Node "+f.nodes[0])
	f.sweep("--node", "gone", "--trusted").expect(t, exitOK, "found no state of gone ")
	for _, invalid := range []string{"", "node/", "pod/gone-a", "gone-a,gone-b"} {
		f.sweep("--trusted", "--node", invalid).expect(t, exitUsage, "invalid --node")
	}
	f.expectNoWrites()

	f.sweep("--node", "gone-a", "--node", "gone-c").expect(t, exitOK, "Removed 2 of 2")
	f.expectKeys("gone-b n0 n1")
}

// TestNodeFlagWithLongNames uses labels, whose values have at most 63 characters.
func TestNodeFlagWithLongNames(t *testing.T) {
	f := newFixture(t)
	crd := f.installWidgets()
	domain := "." + strings.Repeat("x", 70)
	fits, long, live := strings.Repeat("y", 60), "gone-1"+domain, apiserver.Unique("node")+domain
	f.createNodes(live)
	for name, node := range map[string]string{"fits": fits, "cut": long[:63], "live": live[:63]} {
		f.applyWidgetWithMetadata(crd, name, "labels: {node: "+node+"}", "")
	}
	trusted := "objects:\n" + f.widgetTarget(crd, "widgets", "nodeName: {label: node}")

	f.configure(strings.Replace(trusted, "trusted: true", "trusted: false", 1))
	f.run("plan", "--exit-code", "--node", long).expect(t, exitAttention).expectAbsent(t, "no state")
	f.sweep("--node", fits, "--node", long, "--node", live[:63]).expect(t, exitFailed, "widgets still has 2 objects")
	framework.Equal(t, f.widgetNames(crd), "cut live")

	f.configure(trusted)
	f.sweep("--node", live[:63]+"z").expect(t, exitFailed)
	undoFile := filepath.Join(t.TempDir(), "undo")
	f.sweep("--node", long, "--undo-file", undoFile).expect(t, exitOK)
	framework.Equal(t, f.widgetNames(crd), "live")
	f.run("undo", undoFile, "--yes", "--create-objects", "--node", long).expect(t, exitOK)
	framework.Equal(t, f.widgetNames(crd), "cut live")
}

func TestOnlyTargetHasTypo(t *testing.T) {
	f := newFixture(t)
	f.configure("entries:\n" + strings.Replace(f.policyTarget("trusted: true"), "policies", "polices", 1))
	for _, args := range [][]string{{"plan", "--exit-code"}, {"sweep", "--yes"}, {"sweep", "--dry-run"}, {"scan", "-n", f.namespace}} {
		f.run(args...).expect(t, exitFailed, "does not serve topologyawarepolices.config.nri")
	}
	f.configure("presets: [trident]") // the product is just not installed
	f.sweep().expect(t, exitOK)
}
