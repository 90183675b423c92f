package app

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestSweep verifies the output and the undo file of a sweep, and that a second sweep has nothing to do.
func TestSweep(t *testing.T) {
	f := newFixture(t)
	cmd := f.command("sweep", "--yes")
	r := runCommand(t, cmd).expect(t, exitOK)
	expectGolden(t, "sweep.txt", f.normalize(r.stdout))
	f.expectKeys(liveKeys)

	files, _ := filepath.Glob(filepath.Join(cmd.Dir, "unstale-undo-*.jsonl"))
	if len(files) != 1 {
		t.Fatalf("got undo files %v, want one", files)
	}
	records := strings.Lines(f.normalize(framework.ReadFile(t, files[0])))
	expectGolden(t, "undo.jsonl", strings.Join(slices.Sorted(records), "")) // their order depends on the batches
	f.run("plan", "--exit-code").expect(t, exitOK)

	// Without stale entries, a sweep neither prompts nor waits, and creates no undo file.
	cmd = f.command("sweep")
	runCommand(t, cmd).expect(t, exitOK, "Nothing to remove.").expectAbsent(t, "Waiting")
	if files, _ := os.ReadDir(cmd.Dir); len(files) > 0 {
		t.Errorf("a sweep without removals created %v", files)
	}
}

// TestSweepJSON verifies that standard output contains only the JSON result, even with verbose logging.
func TestSweepJSON(t *testing.T) {
	f := newFixture(t)
	var summary struct {
		Kind              string
		Approved, Removed int
	}

	// The plan and the log appear on standard error. expect searches both streams, but decode reads only standard
	// output.
	f.sweep("-o", "json", "-v=1").expect(t, exitOK, "gone-a  Remove", "removing").decode(t, &summary)
	framework.Equal(t, summary.Kind, "Sweep")
	framework.Equal(t, summary.Approved, 3)
	framework.Equal(t, summary.Removed, 3)
}

// TestSweepRequiresConfirmation verifies that a sweep does not accept a confirmation from a pipe, and that a dry run
// needs none and writes nothing.
func TestSweepRequiresConfirmation(t *testing.T) {
	f := newFixture(t)

	// Each run still prints the plan, which lists the deleted node gone-a.
	cmd := f.command("sweep")
	cmd.Stdin = strings.NewReader("y\n")
	runCommand(t, cmd).expect(t, exitUsage, "gone-a", "pass --yes")
	f.sweep("--dry-run").expect(t, exitOK, "gone-a")
	f.run("sweep", "--dry-run=client").expect(t, exitOK, "gone-a")
	f.expectNoWrites()
}

// TestSweepOfUntrustedNames verifies that an untrusted target keeps names that were never seen as Nodes, unless the
// user passes --trusted.
func TestSweepOfUntrustedNames(t *testing.T) {
	f := newFixture(t)
	f.configure("entries:\n" + f.policyTarget("trusted: false"))
	f.sweep().withReasons().expect(t, exitOK, "gone-a Keep UnknownName", "Nothing to remove.")
	f.expectKeys(allKeys)
	f.sweep("--trusted").expect(t, exitOK)
	f.expectKeys(liveKeys)
}

// TestUntrustedTargetUsesDeletedNodes verifies that a name in status.deletedNodes is stale in an untrusted target,
// unless its Node exists again.
func TestUntrustedTargetUsesDeletedNodes(t *testing.T) {
	f := newFixture(t)
	f.configure("entries:\n" + f.policyTarget("trusted: false"))
	f.setReport(f.nodes[1], 0)
	f.setDeletedNodes(time.Minute, "gone-a", f.nodes[0])

	want := v1alpha1.Counts{Live: 2, Stale: 1, Unverified: 2}
	framework.Equal(t, f.run("plan", "-o", "json").expect(t, exitOK).decodePlan(t)[0].Counts, want)
	var scanned v1alpha1.Counts
	f.run("-n", f.namespace, "-o", "json").expect(t, exitOK).decode(t, &scanned)
	framework.Equal(t, scanned, want)

	f.sweep().expect(t, exitOK)
	f.expectKeys("gone-b gone-c n0 n1")
	f.run("plan", "--exit-code").expect(t, exitAttention) // for the unverified entries
}

// createBacklog creates a Widget with keys for the fixture's Nodes and for n deleted ones, and a target for it.
func (f *fixture) createBacklog(n int) apiserver.CRD {
	crd := f.installWidgets()
	var keys strings.Builder
	for i := range n {
		fmt.Fprintf(&keys, "gone-%d: {ok: true}, ", i)
	}
	f.applyWidget(crd, "shared",
		fmt.Sprintf("status: {nodes: {%s%s: {ok: true}, %s: {ok: true}}}", keys.String(), f.nodes[0], f.nodes[1]))
	f.configure("entries:\n" + f.widgetTarget(crd, "widgets", "paths: [{path: status.nodes}]"))
	return crd
}

// TestSweepYesSkipsResourcesOverMaxStale verifies that an unattended sweep skips exactly the resources for which agents
// would hold removals, cleans the others, and fails.
func TestSweepYesSkipsResourcesOverMaxStale(t *testing.T) {
	f := newFixture(t)
	shared, perNode := f.createBacklog(8), f.installOwnWidgets()
	f.applyWidget(shared, "small", fmt.Sprintf("status: {nodes: {gone-0: 1, %s: 1}}", f.nodes[0]))
	for _, name := range []string{"gone-0", "gone-1", "gone-2", "gone-3", "gone-4", f.nodes[0]} {
		f.applyWidget(perNode, name, "")
	}
	f.configure("entries:\n" + f.widgetTarget(shared, "widgets", "paths: [{path: status.nodes}]") +
		"objects:\n" + f.widgetTarget(perNode, "objects", "nodeName: {name: {}}"))

	f.run("plan").expect(t, exitOK, "8 of 10 node names are stale", "5 of 6 objects are stale").expectAbsent(t, "Skipped")
	f.sweep("--dry-run").withReasons().expect(t, exitFailed, "gone-7 Skipped NotApproved", "13 skipped", "--max-stale=100%")
	f.expectNoWrites()

	// The limit also applies to a target with a long grace period.
	longGraceConfig := writeFile(t, strings.Replace(framework.ReadFile(t, f.config), "gracePeriod: 1s", "gracePeriod: 1h", 1))
	runCLI(t, "sweep", "--yes", "--dry-run", "--config", longGraceConfig, "--kubeconfig", f.kubeconfig).
		expect(t, exitFailed, "exceeds maxStale")

	f.sweep().expect(t, exitFailed, "Removed 1 of 1", "skipped 2 resources", "--max-stale=100%").
		expectAbsent(t, "not part of the approved plan")
	f.sweep("--max-stale=79%").expect(t, exitFailed, "Nothing was removed")
	framework.Equal(t, statusKeys(f.getWidget(shared, "small")), f.nodes[:1])
	framework.Equal(t, len(statusKeys(f.getWidget(shared, "shared"))), 10)

	f.sweep("--max-stale=80").expect(t, exitFailed, "skipped 1 resource ") // the percent sign is optional
	framework.Equal(t, statusKeys(f.getWidget(shared, "shared")), f.nodes)
	framework.Equal(t, f.widgetNames(perNode), "gone-0 gone-1 gone-2 gone-3 gone-4 n0")

	f.sweep("--max-stale=100%").expect(t, exitOK)
	framework.Equal(t, f.widgetNames(perNode), "n0")
}

// TestSweepYesSkipsAfterMassDeletion verifies that an unattended sweep leaves even small resources alone for an hour
// after most Nodes were deleted.
func TestSweepYesSkipsAfterMassDeletion(t *testing.T) {
	f := newFixture(t)
	crd := f.installWidgets()
	f.applyWidget(crd, "gone-a", "")
	f.configure("entries:\n" + f.policyTarget("trusted: true") + "\nobjects:\n" + f.widgetTarget(crd, "objects", "nodeName: {name: {}}"))
	deleted := []string{"gone-a", "gone-b", "gone-c", "gone-d", "gone-e"}
	f.setReport(f.nodes[0], 0)

	f.setDeletedNodes(time.Minute, deleted...)
	f.sweep().expect(t, exitFailed, "5 of 7 Nodes were deleted", "skipped 2 resources")
	f.expectNoWrites()

	f.setDeletedNodes(61*time.Minute, deleted...)
	f.sweep().expect(t, exitOK)
	f.expectKeys(liveKeys)
	framework.Equal(t, f.widgetNames(crd), "")
}

// TestSweepOfLargeBacklog verifies that 600 entries can be removed and restored, and that the sweep does not print a
// line for each.
func TestSweepOfLargeBacklog(t *testing.T) {
	f := newFixture(t)
	crd := f.createBacklog(600)
	file := filepath.Join(t.TempDir(), "undo")

	r := f.sweep("--max-stale=100%", "--undo-file", file).expect(t, exitOK, "Removed 600 of 600")
	framework.Equal(t, statusKeys(f.getWidget(crd, "shared")), f.nodes)
	if lines := strings.Count(r.stdout+r.stderr, "\n"); lines > 100 {
		t.Errorf("got %d lines of output, want at most 100", lines)
	}

	// Undo restores the 600 entries next to those of the two Nodes.
	f.run("undo", file, "--yes").expect(t, exitOK, "600 restored")
	framework.Equal(t, len(statusKeys(f.getWidget(crd, "shared"))), 602)
	f.server.Delete(t, crd.GVR(), f.namespace, "shared") // other tests scan the shared server
}

// TestSweepUsesOneDeadline verifies that a sweep of targets with different grace periods writes nothing until the
// longest one has passed.
func TestSweepUsesOneDeadline(t *testing.T) {
	f := newFixture(t)
	crd := f.installWidgets()
	f.applyWidget(crd, "shared", "status: {nodes: {gone-d: 1}}")
	slowTarget := f.widgetTarget(crd, "slow", "paths: [{path: status.nodes}], gracePeriod: 2s")
	f.configure("entries:\n" + f.policyTarget("trusted: true") + "\n" + slowTarget)

	// The slow target's grace period starts after the second read of its Widget. The first is for the plan.
	var mu sync.Mutex
	reads := 0
	var slowStart, firstWrite time.Time
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		mu.Lock()
		defer mu.Unlock()
		if r.Method == http.MethodGet && strings.HasSuffix(r.URL.Path, "/widgets/shared") {
			if reads++; reads == 2 {
				slowStart = time.Now()
			}
		} else if r.Method == http.MethodPatch && firstWrite.IsZero() {
			firstWrite = time.Now()
		}
		return nil
	})

	f.sweep().expect(t, exitOK, "Removed 4 of 4") // three entries of the policy, and gone-d
	mu.Lock()
	defer mu.Unlock()
	if slowStart.IsZero() {
		t.Fatal("the sweep did not read the Widget twice")
	}
	if waited := firstWrite.Sub(slowStart); waited < 2*time.Second {
		t.Errorf("the first write came %s after the start of the longest grace period, want at least 2s", waited)
	}
}

// TestSweepSkipsLongGracePeriod verifies that a sweep skips a target with a long grace period instead of waiting for
// it, unless the user names that target.
func TestSweepSkipsLongGracePeriod(t *testing.T) {
	f := newFixture(t)
	crd := f.installWidgets()
	f.applyWidget(crd, "shared", "status: {nodes: {gone-d: 1}}")
	lockTarget := f.widgetTarget(crd, "lock", "paths: [{path: status.nodes}], gracePeriod: 1h")
	f.configure("entries:\n" + f.policyTarget("trusted: true") + "\n" + lockTarget)

	f.sweep().
		expect(t, exitOK, "a sweep skips lock for gone-d", "grace period is 1h0m0s", "unstale why gone-d --config=", "Removed 3 of 3").
		expectAbsent(t, "Widget")
	f.expectKeys(liveKeys)
	framework.Equal(t, statusKeys(f.getWidget(crd, "shared")), []string{"gone-d"})

	f.run("sweep", "lock", "--dry-run").expect(t, exitOK, "gone-d").expectAbsent(t, "a sweep skips")
	f.sweep("--node=gone-d").expect(t, exitFailed, "unstale why gone-d ").expectAbsent(t, "no state")
	framework.Equal(t, statusKeys(f.getWidget(crd, "shared")), []string{"gone-d"})

	// With both names, the wait is the default one.
	f.sweep("lock", "--node=gone-d").expect(t, exitOK, "not rebooting", "Removed 1 of 1")
}

// TestSweepCanBeRepeatedAfterKill kills a sweep at its first write. Its undo file must restore all entries, and a second
// sweep must finish the job.
func TestSweepCanBeRepeatedAfterKill(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name     string
		fault    func(kill func()) *apiserver.Fault
		wantKeys int // after the kill
	}{
		{name: "before the write", wantKeys: 5, fault: func(kill func()) *apiserver.Fault {
			return &apiserver.Fault{Before: func(*http.Request) { kill() }, Drop: true}
		}},
		{name: "after the write", wantKeys: 4, fault: func(kill func()) *apiserver.Fault {
			return &apiserver.Fault{After: func(*http.Request, int) { kill() }, DropResponse: true}
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := newFixture(t)
			file := filepath.Join(t.TempDir(), "undo")
			cmd := f.command("sweep", "--yes", "--batch-size=1", "--undo-file", file)
			started := make(chan struct{})
			kill := func() {
				<-started // cmd.Process is set once Start has returned
				if err := cmd.Process.Kill(); err != nil {
					t.Error(err)
				}
			}
			f.proxy.SetFault(apiserver.On(patchPolicy, tc.fault(kill)).Times(1))

			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			close(started)
			err := cmd.Wait()
			if cmd.ProcessState.ExitCode() != -1 { // -1 means terminated by a signal
				t.Fatalf("got %v, want the process to be killed", err)
			}
			keys := statusKeys(f.getPolicyObject())
			if len(keys) != tc.wantKeys || !strings.HasSuffix(f.normalize(strings.Join(keys, " ")), liveKeys) {
				t.Errorf("got keys %v, want %d, including those of both Nodes", keys, tc.wantKeys)
			}

			f.run("undo", file, "--yes").expect(t, exitOK)
			f.expectKeys(allKeys)
			f.sweep().expect(t, exitOK)
			f.expectKeys(liveKeys)
		})
	}
}

// TestSweepRetries verifies that a sweep recovers from one server error in each of its phases, and gives up if the
// error persists.
func TestSweepRetries(t *testing.T) {
	t.Parallel()
	serverError := apiserver.StatusFault(http.StatusInternalServerError, metav1.StatusReasonInternalError, "etcd is down")
	// The policy is read three times: for the plan, and at the start and the end of the grace period.
	for _, tc := range []struct {
		class string
		nth   int // the request of this class that fails, counting from 1
	}{
		{class: "GET nodes", nth: 1},
		{class: getPolicy, nth: 1},
		{class: getPolicy, nth: 2},
		{class: getPolicy, nth: 3},
		{class: patchPolicy, nth: 1},
	} {
		t.Run(fmt.Sprintf("%s #%d", tc.class, tc.nth), func(t *testing.T) {
			f := newFixture(t)
			seen := 0
			var injected atomic.Bool
			f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
				if apiserver.Class(r) == tc.class {
					seen++
					if seen == tc.nth {
						injected.Store(true)
						return serverError
					}
				}
				return nil
			})
			f.sweep().expect(t, exitOK)
			f.expectKeys(liveKeys)
			if !injected.Load() {
				t.Errorf("the fault was not injected: the sweep sent fewer than %d requests of this class", tc.nth)
			}
		})
	}

	t.Run("persistent failure", func(t *testing.T) {
		f := newFixture(t)
		f.proxy.SetFault(apiserver.On(patchPolicy, serverError))
		f.sweep().expect(t, exitFailed, "nri is Unavailable", "Removed 0 of 3")
		f.expectKeys(allKeys)
	})
}

// TestSweepKeepsEntryOfRunningAgent verifies that the CLI keeps the entry of a deleted Node while the SweepReport
// shows that its agent is still running.
func TestSweepKeepsEntryOfRunningAgent(t *testing.T) {
	f := newFixture(t)
	f.setReport("gone-a", 0)
	f.run("why", "gone-a", "-n", f.namespace).expect(t, exitOK, "would keep (AgentWithoutNode").expectAbsent(t, "Warning")
	for _, r := range []result{f.run("plan"), f.sweep()} {
		r.withReasons().expect(t, exitOK, "Keep AgentWithoutNode").expectAbsent(t, "Warning")
	}
	f.expectKeys("gone-a n0 n1")
}

// TestSweepRefreshesAgents verifies that a sweep reads the SweepReport again before it removes entries. An agent
// appears on gone-b after the plan, and protects that entry unless the report has become outdated.
func TestSweepRefreshesAgents(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		heartbeatAge time.Duration
		wantKeys     string
		wantWarnings int
	}{
		// gone-a is kept in all cases. It had an agent when the plan was made, so its removal was not approved.
		"agents change":           {heartbeatAge: 0, wantKeys: "gone-a gone-b n0 n1"},
		"heartbeat in the future": {heartbeatAge: -time.Hour, wantKeys: "gone-a gone-b n0 n1", wantWarnings: 1},
		"report becomes stale":    {heartbeatAge: time.Hour, wantKeys: "gone-a n0 n1", wantWarnings: 1},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.setReport("gone-a", 0)
			reads := 0
			f.proxy.SetFault(apiserver.On(getPolicy, &apiserver.Fault{Before: func(*http.Request) {
				reads++
				if reads == 2 { // after the plan, at the start of the grace period
					f.setReport("gone-b", tc.heartbeatAge)
				}
			}}))
			r := f.sweep().expect(t, exitOK)
			f.expectKeys(tc.wantKeys)
			framework.Equal(t, strings.Count(r.stderr, "outdated or unreadable"), tc.wantWarnings)
		})
	}
}

func TestSweepPrintsNoWarningTwice(t *testing.T) {
	f := newFixture(t)
	f.setReport(f.nodes[0], time.Hour)
	r := f.sweep("--node=gone-a", "--node=other", "--node=other", "--node=third").expect(t, exitOK, "Removed 1 of 1")
	for _, warning := range []string{"outdated or unreadable", "found no state of other", "found no state of third"} {
		if n := strings.Count(r.stdout+r.stderr, warning); n != 1 {
			t.Errorf("got %q %d times, want it once:\n%s%s", warning, n, r.stdout, r.stderr)
		}
	}
}

// TestSweepObjects verifies that a sweep deletes the objects of deleted nodes. It keeps
// objects with finalizers, and those that Argo CD, Flux or Helm manage.
func TestSweepObjects(t *testing.T) {
	f := newFixture(t)
	crd := f.installWidgets()
	for name, metadata := range map[string]string{
		f.nodes[0]:       "",
		"gone-a":         "",
		"gone-finalizer": "finalizers: [example.com/f]",
		"gone-argo":      "annotations: {argocd.argoproj.io/tracking-id: 'app:example.com/Widget:ns/gone-argo'}",
		"gone-flux":      "labels: {kustomize.toolkit.fluxcd.io/name: infra}",
		"gone-helm":      "labels: {app.kubernetes.io/managed-by: Helm}",
	} {
		f.applyWidgetWithMetadata(crd, name, metadata, "")
	}
	f.configure("objects:\n" + f.widgetTarget(crd, "widgets", "nodeName: {name: {}}"))

	framework.Equal(t, f.scan().Blocked, 4)
	expectGolden(t, "sweep-objects.txt", f.normalize(f.sweep().expect(t, exitOK).stdout))
	framework.Equal(t, f.widgetNames(crd), "gone-argo gone-finalizer gone-flux gone-helm n0")
}

// TestSweepYesObeysEnforceAndPaused verifies that --yes removes only what the file enforces, even if an argument names more,
// and that plan and sweep say so.
func TestSweepYesObeysEnforceAndPaused(t *testing.T) {
	f := newFixture(t)
	crd := f.installWidgets()
	f.applyWidgetWithMetadata(crd, f.nodes[0], "", "")
	f.applyWidgetWithMetadata(crd, "gone", "", "")
	targets := "\nentries:\n" + f.policyTarget("trusted: true") + "\nobjects:\n" + f.widgetTarget(crd, "widgets", "nodeName: {name: {}}")

	for settings, warning := range map[string]string{"enforce:": "remove nothing from nri, widgets", "enforce: [nri, widgets]\npaused: true": "is paused"} {
		f.configure(settings + targets)
		f.run("plan").expect(t, exitOK, warning)
		f.sweep("nri", "widgets").expect(t, exitOK, "(not enforced)", "Nothing was removed.", warning)
		f.sweep("--node=gone-a").expect(t, exitFailed, "nri still has 1 entry")
		f.expectNoWrites()
	}

	f.configure("enforce: [widgets]" + targets)
	f.sweep().expect(t, exitOK, "with this configuration, agents and sweeps with --yes remove nothing from nri;")
	framework.Equal(t, f.widgetNames(crd), "n0")
	f.expectKeys(allKeys)
}

// TestSweepSaysThatAgentsArePaused verifies that the warning comes from the file or from the SweepReport, and only while it is true.
func TestSweepSaysThatAgentsArePaused(t *testing.T) {
	f := newFixture(t)
	for name, tc := range map[string]struct {
		heartbeatAge time.Duration
		status       string
		warns        bool
	}{
		"all agents":         {status: `{"paused": true}`, warns: true},
		"one agent":          {status: `{"nodes": {"other": {"paused": true}}}`, warns: true},
		"a missing agent":    {status: `{"nodes": {"other": {"paused": true, "missing": true}}}`},
		"an outdated report": {status: `{"paused": true}`, heartbeatAge: time.Hour},
		"no agent":           {status: `{}`},
	} {
		f.setReport(f.nodes[0], tc.heartbeatAge)
		f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.namespace, `{"status": `+tc.status+`}`)
		if r := f.run("sweep", "--dry-run").expect(t, exitOK); strings.Contains(r.stdout, "are paused") != tc.warns {
			t.Errorf("%s: got the plan:\n%s", name, r.stdout)
		}
	}
	f.configure("paused: true\nentries:\n" + f.policyTarget("trusted: true"))
	f.run("sweep", "--dry-run").expect(t, exitOK, "is paused")
}

// TestSweepDeletesOnlyExpiredNodeLeases verifies that the kubernetes preset deletes only expired kubelet Leases in
// kube-node-lease. In a kubelet's Lease, the holder equals the name of the Lease.
func TestSweepDeletesOnlyExpiredNodeLeases(t *testing.T) {
	f := newFixture(t)
	leases := schema.GroupVersionResource{Group: "coordination.k8s.io", Version: "v1", Resource: "leases"}
	f.server.Apply(t, "", "{apiVersion: v1, kind: Namespace, metadata: {name: kube-node-lease}}")
	cases := []struct {
		name, holder    string
		durationSeconds int
		age             time.Duration
		kept            bool
	}{
		// These three are not a kubelet's Lease, because the holder differs from the name.
		{name: "k0s-ctrl-ctl2", holder: "5f1c0a9e7b", durationSeconds: 60, age: 2 * time.Minute, kept: true},
		{name: "long-lock", holder: "some-operator", durationSeconds: 3600, age: 0, kept: true},
		{name: "released", holder: "", durationSeconds: 40, age: time.Hour, kept: true},
		// These two look like a kubelet's Lease, and neither has a Node.
		{name: "unexpired", holder: "unexpired", durationSeconds: 3600, age: 0, kept: true},
		{name: "expired", holder: "expired", durationSeconds: 40, age: time.Hour, kept: false},
	}
	for _, tc := range cases {
		renewTime := time.Now().Add(-tc.age).UTC().Format(metav1.RFC3339Micro)
		f.server.Apply(t, "kube-node-lease", fmt.Sprintf(`
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata: {name: %s}
spec: {holderIdentity: %q, leaseDurationSeconds: %d, renewTime: %q}
`, tc.name, tc.holder, tc.durationSeconds, renewTime))
	}

	f.configure("presets: [kubernetes]")
	f.sweep("kubernetes", "--all").withReasons().expect(t, exitOK, "Keep NotNodeLease", "Keep LeaseNotExpired")
	for _, tc := range cases {
		if exists := f.server.Exists(t, leases, "kube-node-lease", tc.name); exists != tc.kept {
			t.Errorf("Lease %s: got exists = %t, want %t", tc.name, exists, tc.kept)
		} else if exists {
			f.server.Delete(t, leases, "kube-node-lease", tc.name) // other tests scan the shared server
		}
	}
}

// TestHelpNamesTheMinimumOfMaxStale compares the promise of the help with what a sweep does at that minimum.
func TestHelpNamesTheMinimumOfMaxStale(t *testing.T) {
	f := newFixture(t)
	_, promise, _ := strings.Cut(runCLI(t, "sweep", "--help").stdout, "\nWith --yes")
	promise, flags, _ := strings.Cut(promise, "\n\n")
	for _, text := range []string{promise, flags} {
		result{stdout: strings.Join(strings.Fields(text), " ")}.expect(t, exitOK, "at least five")
	}
	f.addKeys("gone-d", "gone-e")
	f.sweep().expect(t, exitFailed, "skipped 1 resource")
	f.server.PatchStatus(t, apiserver.TopologyAwarePolicies, f.namespace, "default", `{"status": {"nodes": {"gone-e": null}}}`)
	f.sweep().expect(t, exitOK, "Removed 4 of 4")
}

// TestSweepOffersOnlyWhatCanBeRestored removes finalizers, which cannot return to a terminating resource.
func TestSweepOffersOnlyWhatCanBeRestored(t *testing.T) {
	f := newFixture(t)
	crd := f.installWidgets()
	f.configure("entries:\n" + f.widgetTarget(crd, "finalizers", `paths: [{path: metadata.finalizers, pattern: '^example\.com/on-(.+)$'}]`))
	apply := func(name, finalizers string, terminating bool) {
		f.applyWidgetWithMetadata(crd, name, "finalizers: ["+finalizers+"]", "")
		if terminating {
			f.startDeletion(crd.GVR(), name)
		}
	}

	apply("deleted", "example.com/on-gone-a", true)
	f.sweep().expect(t, exitOK, "Removed 1 of 1", "1 entry cannot be restored").expectAbsent(t, "unstale undo")

	apply("deleted", "example.com/on-gone-a", true)
	apply("held", "example.com/on-gone-a, example.com/other", true)
	apply("staying", "example.com/on-gone-a", false)
	file := filepath.Join(t.TempDir(), "undo.jsonl")
	f.sweep("--undo-file", file).expect(t, exitOK, "Removed 3 of 3", "2 entries cannot be restored", "Restore the other 1:  unstale undo "+file)
	f.run("undo", "--yes", file)
	framework.Equal(t, f.getWidget(crd, "staying").GetFinalizers(), []string{"example.com/on-gone-a"})
	framework.Equal(t, f.getWidget(crd, "held").GetFinalizers(), []string{"example.com/other"})

	f.sweep().expect(t, exitOK, "Restore it:").expectAbsent(t, "cannot be restored")

	// An approved entry that the sweep never tries to remove is no reason for an undo.
	apply("deleted", "example.com/on-gone-a", true)
	apply("staying", "example.com/on-gone-a", false)
	var lists atomic.Int64
	f.proxy.SetFault(apiserver.On("LIST "+crd.Name(), &apiserver.Fault{Before: func(*http.Request) {
		if lists.Add(1) == 2 { // the first one is for the plan
			apply("staying", "", false)
		}
	}}))
	f.sweep().expect(t, exitOK, "Removed 1 of 2", "1 entry cannot be restored").expectAbsent(t, "unstale undo")
}

func TestDeniedSweepClaimsNoRemoval(t *testing.T) {
	f := newFixture(t)
	f.proxy.SetFault(apiserver.On(patchPolicy, forbiddenFault("patch", "topologyawarepolicies")))
	f.sweep().expect(t, exitFailed, "Removed 0 of 3").expectAbsent(t, "Restore")
	f.expectKeys(allKeys)
}

// TestSweepOffersUndoOfUnconfirmedWrite loses the response to a patch, and then denies all requests for the policy, so that the
// last error does not show that the patch was applied.
func TestSweepOffersUndoOfUnconfirmedWrite(t *testing.T) {
	t.Parallel()
	for name, unrestorable := range map[string]int{"alone": 0, "next to a removal that cannot be undone": 1} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			if unrestorable > 0 {
				crd := f.installWidgets()
				f.applyWidgetWithMetadata(crd, "deleted", "finalizers: [example.com/on-gone-a]", "")
				f.startDeletion(crd.GVR(), "deleted")
				f.configure("entries:\n" + f.policyTarget("trusted: true") + "\n" +
					f.widgetTarget(crd, "finalizers", `paths: [{path: metadata.finalizers, pattern: '^example\.com/on-(.+)$'}]`))
			}
			var patched atomic.Bool
			f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
				switch class := apiserver.Class(r); {
				case class == patchPolicy:
					patched.Store(true)
					return &apiserver.Fault{DropResponse: true}
				case class == getPolicy && patched.Load():
					return forbiddenFault("get", "topologyawarepolicies")
				}
				return nil
			})
			file := filepath.Join(t.TempDir(), "undo.jsonl")
			f.sweep("--undo-file", file, "--batch-size=1").
				expect(t, exitFailed, fmt.Sprintf("Removed %d of", unrestorable), "unstale undo "+file).expectAbsent(t, "Restore")
			framework.Equal(t, len(statusKeys(f.getPolicyObject())), 4)

			f.proxy.SetFault(nil)
			f.run("undo", "--yes", file)
			f.expectKeys(allKeys)
		})
	}
}

func TestErrorsNameClusterScopedObjects(t *testing.T) {
	f := newFixture(t)
	crd := apiserver.CRD{Group: apiserver.Unique("group") + ".example.com", ClusterScoped: true}
	f.server.Install(t, crd.YAML())
	f.server.Apply(t, "", "{apiVersion: "+crd.Group+"/v1, kind: Widget, metadata: {name: o-1}, status: {nodes: text}}")
	f.configure("entries: [{name: widgets, resource: {group: " + crd.Group + ", version: v1, resource: widgets}, paths: [{path: status.nodes}]}]")
	f.run("plan").expect(t, exitFailed, " o-1: ").expectAbsent(t, "/o-")
}

// TestCommandsAgreeAboutALock has a holder that only another target shows to be deleted, as in the demo, and then one that the agents saw.
func TestCommandsAgreeAboutALock(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t)) // commands without --config read the whole cluster
	commands := [][]string{{"scan"}, {"plan"}, {"sweep", "--dry-run"}}
	run := func(args ...string) result {
		return runCLI(t, append(args, "--kubeconfig", f.kubeconfig)...).expect(t, exitOK)
	}
	expectReview := func(holder string) {
		for _, args := range commands {
			r := run(args...)
			_, hint, _ := strings.Cut(r.stdout, "Review a lock:")
			if !strings.HasPrefix(strings.TrimSpace(hint), "unstale why "+holder+" ") || strings.Contains(r.stdout, "never seen") {
				t.Errorf("%q prints:\n%s", args, r.stdout)
			}
		}
		run("why", holder).expect(t, exitOK, "unstale sweep kured --node="+holder)
	}
	f.server.Apply(t, "default", kuredYAML("kured", "default", "gone-z")) // nothing else shows that this was a Node
	expectReview("gone-z")
	f.server.Apply(t, "default", kuredYAML("kured", "default", "gone-b"))
	expectReview("gone-b")
	run("why", "gone-b").expect(t, exitOK, "A sweep that names kured and this node would remove")
	f.createReport()
	f.setDeletedNodes(time.Minute, "gone-b")
	expectReview("gone-b")
	run("why", "gone-b").expect(t, exitOK, "A sweep that names kured would remove")
	run("plan", "kured").expect(t, exitOK, "gone-b  Remove").expectAbsent(t, reviewLock)

	f.server.Apply(t, "default", kuredYAML("kured", "default", f.nodes[0]))
	for _, args := range commands {
		run(args...).expectAbsent(t, reviewLock, "a sweep skips")
	}
}
