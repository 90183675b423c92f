package presets

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/util/flowcontrol"
	clocktesting "k8s.io/utils/clock/testing"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/sweep"
	"github.com/unstale/unstale/status/undo"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestMain(m *testing.M) { os.Exit(apiserver.Run(m)) }

// TestPresets verifies that each preset removes the state of a deleted node and keeps that of live nodes, and that
// undo reverses the removals.
func TestPresets(t *testing.T) {
	server := apiserver.Shared(t)
	server.CreateNodes(t, LiveNodes...)
	// The API server delays each create by two seconds while a CRD is new, so install all CRDs before the first undo.
	for _, preset := range Names() {
		Install(t, server, preset)
	}
	for _, preset := range Names() {
		t.Run(preset, func(t *testing.T) { testPreset(t, server, preset) })
	}
	t.Run("copies match their schemas", func(t *testing.T) { testSchemas(t, server) })
}

// testSchemas verifies that a user's copy of a preset's target does not become Invalid. Presets themselves skip that check.
func testSchemas(t *testing.T, server *apiserver.Server) {
	client, err := kube.NewClient(server.Config(), "unstale-test")
	if err != nil {
		t.Fatal(err)
	}
	for _, preset := range Names() {
		for _, target := range loadTargets(t, preset) {
			if !kube.IsCustomGroup(target.Resource.Group) || status.CheckServed(t.Context(), client, &target) != nil {
				continue
			}
			if mismatch, isKnown := status.FindSchemaMismatch(t.Context(), client, &target); mismatch != "" || !isKnown {
				t.Errorf("%s: got the mismatch %q; the schema is known: %t", target.Name, mismatch, isKnown)
			}
		}
	}
}

// fixture runs the targets of a preset in Enforce mode, with a grace period of one minute and a fake clock.
type fixture struct {
	targets     []status.Target
	reconcilers []*sweep.Reconciler
	tracker     *liveness.Tracker
	clock       *clocktesting.FakeClock
	client      *kube.Client
	clusterUID  types.UID
	undoFile    bytes.Buffer
}

// loadTargets returns the targets of a preset, as an agent that enforces everything loads them. A target is still in Report
// mode if it sets reportOnly.
func loadTargets(t *testing.T, preset string) []status.Target {
	t.Helper()
	text := fmt.Sprintf("apiVersion: %s\nkind: %s\nenforce: ['*']\npresets: [%s]", config.APIVersion, config.Kind, preset)
	cfg, err := config.Parse([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return cfg.StatusTargets()
}

// newFixture creates a reconciler for each target of a preset. DeletedNode must still exist: newFixture waits until the
// Node informer has observed it.
func newFixture(t *testing.T, server *apiserver.Server, preset string) *fixture {
	t.Helper()
	restConfig := server.Config()
	restConfig.RateLimiter = flowcontrol.NewFakeAlwaysRateLimiter()
	client, err := kube.NewClient(restConfig, "unstale-test")
	if err != nil {
		t.Fatal(err)
	}
	f := &fixture{targets: loadTargets(t, preset), clock: clocktesting.NewFakeClock(time.Now()), client: client}
	f.clusterUID = server.Get(t, apiserver.Namespaces, "", "kube-system").GetUID()
	undoLog := status.UndoLog{ClusterUID: f.clusterUID, Save: undo.NewWriter(&f.undoFile).Write}

	f.tracker = liveness.NewTracker(client, f.clock)
	var wg sync.WaitGroup
	wg.Go(func() { f.tracker.Run(t.Context()) })
	t.Cleanup(wg.Wait)

	for _, target := range f.targets {
		target.GracePeriod = time.Minute
		reconciler, err := sweep.NewReconciler(client, f.tracker, target, sweep.Options{Clock: f.clock, Undo: undoLog, AllFindings: true})
		if err != nil {
			t.Fatal(err)
		}
		f.reconcilers = append(f.reconcilers, reconciler)
	}
	f.waitForNode(t, true)
	return f
}

// waitForNode waits until the informer has observed that DeletedNode exists (exists is true) or is gone (exists is
// false).
func (f *fixture) waitForNode(t *testing.T, exists bool) {
	t.Helper()
	apiserver.Eventually(t, "the Node informer to be current", func() error {
		observed := f.tracker.Lookup(DeletedNode)
		if observed.Err != nil || observed.Exists() != exists {
			return fmt.Errorf("got %+v, want exists = %v", observed, exists)
		}
		return nil
	})
}

// testPreset sweeps a preset's test data before and after it deletes DeletedNode. No entry may be stale before the
// deletion. After the deletion:
//   - Targets in Enforce mode must remove the Node's state.
//   - Targets in Report mode must only report the Node's state.
//   - The state of live nodes must remain.
//   - Undo must restore everything.
func testPreset(t *testing.T, server *apiserver.Server, preset string) {
	server.CreateNodes(t, DeletedNode)
	applyObjects(t, server, preset)
	f := newFixture(t, server, preset)
	before := Dump(t, server, f.targets)
	for _, report := range f.sweepAll(t) {
		toRemove := report.Count(verdict.Remove)
		if report.State != status.OK || toRemove > 0 {
			t.Errorf("%s, with all Nodes present: %s %s, %d to remove", report.Target, report.State, report.Message, toRemove)
		}
	}

	server.DeleteNode(t, DeletedNode)
	f.waitForNode(t, false)
	results := f.sweepPastGracePeriod(t)
	reportOnly := checkTargetResults(t, f.targets, results)

	// The deleted node may only remain in objects that are marked as kept, or because of a target in Report mode.
	after := Dump(t, server, f.targets)
	unmarked := checkKeptObjects(t, before, after, results.reasons)
	if reportOnly > 0 && Count(after, DeletedNode) == 0 {
		t.Errorf("%d targets are report-only, but %s no longer occurs:\n%s", reportOnly, DeletedNode, after)
	}
	if remaining := Count(unmarked, DeletedNode); reportOnly == 0 && remaining > 0 {
		t.Errorf("no target is report-only, but %s still occurs %d times:\n%s", DeletedNode, remaining, after)
	}
	for _, name := range KeptNames {
		if want, got := Count(before, name), Count(after, name); got != want {
			t.Errorf("%s occurred %d times before and %d times after:\n%s", name, want, got, after)
		}
	}

	if reportOnly == len(f.targets) && after != before {
		t.Errorf("all targets are report-only, but the objects changed from:\n%s\nto:\n%s", before, after)
	}
	f.checkUndo(t, server, before)
}

// sweepAll sweeps every target once, and returns their reports.
func (f *fixture) sweepAll(t *testing.T) []status.TargetReport {
	var reports []status.TargetReport
	for _, reconciler := range f.reconcilers {
		keys, report := reconciler.Keys(t.Context())
		for _, key := range keys {
			part, _ := reconciler.Reconcile(t.Context(), key)
			report.Append(&part)
		}
		reports = append(reports, report)
	}
	return reports
}

// sweepResults summarizes a series of sweeps.
type sweepResults struct {
	removed map[string]int            // by target: the items removed in all sweeps
	stale   map[string]int            // by target: the items of DeletedNode that the last sweep found stale
	reasons map[string]verdict.Reason // by namespace/name of an object: the last reason reported for DeletedNode
}

// sweepPastGracePeriod sweeps every target five times, 20 seconds apart. The first sweep starts the one-minute grace
// period, and the last comes well after its end.
func (f *fixture) sweepPastGracePeriod(t *testing.T) sweepResults {
	results := sweepResults{removed: map[string]int{}, stale: map[string]int{}, reasons: map[string]verdict.Reason{}}
	for range 5 {
		f.clock.Step(20 * time.Second)
		for _, report := range f.sweepAll(t) {
			results.add(&report)
		}
	}
	return results
}

// add records one sweep of a target. The removed count accumulates over all sweeps. The stale count covers only the
// latest sweep, and only DeletedNode. An object also counts as stale if only its owner or a report-only target keeps it.
func (r sweepResults) add(report *status.TargetReport) {
	r.removed[report.Target] += report.Removed()
	r.stale[report.Target] = 0
	for _, resource := range report.Resources {
		for _, finding := range resource.Findings {
			if finding.Key != DeletedNode {
				continue
			}
			r.reasons[resource.Namespace+"/"+resource.Name] = finding.Reason
			onlyReported := report.Mode == status.Report && finding.Class == v1alpha1.Blocked
			if finding.Class == v1alpha1.Stale || finding.Reason == verdict.OwnerExists || onlyReported {
				r.stale[report.Target]++
			}
		}
	}
}

// checkTargetResults verifies the sweep results of each target, and returns the number of targets in Report mode.
//   - A target in Enforce mode must have removed something, and left nothing stale.
//   - A target in Report mode must have found something stale, and removed nothing.
func checkTargetResults(t *testing.T, targets []status.Target, results sweepResults) (reportOnly int) {
	t.Helper()
	for _, target := range targets {
		removed, stale := results.removed[target.Name], results.stale[target.Name]
		switch target.Mode {
		case status.Report:
			reportOnly++
			if removed > 0 || stale == 0 {
				t.Errorf("%s in Report mode removed %d entries and reports %d as stale, want 0 and at least 1", target.Name, removed, stale)
			}
		case status.Enforce:
			if removed == 0 || stale > 0 {
				t.Errorf("%s in Enforce mode removed %d entries and left %d stale ones, want at least 1 and 0", target.Name, removed, stale)
			}
		}
	}
	return reportOnly
}

// checkKeptObjects verifies that each object with KeptAnnotation is unchanged. It compares two results of Dump, taken
// before and after the sweeps. It returns the second dump without the annotated objects.
//
// The annotation's value is the expected reason, and "Unselected" means that the object must not be reported at all.
// The reasons map holds the reported reason of each object, by namespace/name.
func checkKeptObjects(t *testing.T, before, after string, reasons map[string]verdict.Reason) string {
	t.Helper()
	for line := range strings.Lines(before) {
		if !strings.Contains(line, KeptAnnotation) {
			continue
		}
		var obj metav1.PartialObjectMetadata
		if err := json.Unmarshal([]byte(line), &obj); err != nil {
			t.Fatal(err)
		}
		got := cmp.Or(string(reasons[obj.Namespace+"/"+obj.Name]), "Unselected")
		if want := obj.Annotations[KeptAnnotation]; got != want {
			t.Errorf("%s is reported as %s, want %s", obj.Name, got, want)
		}
		if !strings.Contains(after, line) {
			t.Errorf("%s was modified or deleted", obj.Name)
		}
		after = strings.Replace(after, line, "", 1)
	}
	return after
}

// TestReregisteredNodeKeepsObjects verifies that the nfd preset, unlike nfd-gc, keeps the objects of a Node that is
// deleted and registered again, as happens in some kubelet upgrades.
func TestReregisteredNodeKeepsObjects(t *testing.T) {
	server := apiserver.Shared(t)
	server.CreateNodes(t, LiveNodes...) // an empty Node list would block all removals
	server.CreateNodes(t, DeletedNode)
	Apply(t, server, "nfd")
	f := newFixture(t, server, "nfd")
	before := Count(Dump(t, server, f.targets), DeletedNode)

	// Delete and recreate the Node three times. Each absence spans 40 seconds of sweeps, which is less than the
	// one-minute grace period. The absences must not add up.
	for range 3 {
		server.DeleteNode(t, DeletedNode)
		f.waitForNode(t, false)
		for range 3 {
			f.sweepAll(t)
			f.clock.Step(20 * time.Second)
		}

		server.CreateNodes(t, DeletedNode)
		f.waitForNode(t, true)
		f.sweepAll(t)
		f.clock.Step(20 * time.Second)
	}

	if before == 0 {
		t.Errorf("the test data does not refer to %s", DeletedNode)
	}
	if after := Count(Dump(t, server, f.targets), DeletedNode); after != before {
		t.Errorf("the node name occurred %d times before and %d times after", before, after)
	}
}
