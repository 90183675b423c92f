package presets

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	clocktesting "k8s.io/utils/clock/testing"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/sweep"
	"github.com/unstale/unstale/status/verdict"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestMain(m *testing.M) { os.Exit(apiserver.Run(m)) }

// Each preset removes the state of a deleted node and keeps that of live nodes.
func TestPresets(t *testing.T) {
	server := apiserver.Shared(t)
	server.CreateNodes(t, LiveNodes...)
	for _, preset := range config.Presets() {
		if len(preset.Entries)+len(preset.Objects) > 0 { // kernel tables have tests of their own
			t.Run(preset.Name, func(t *testing.T) { testPreset(t, server, preset.Name) })
		}
	}
}

// fixture runs the targets of a preset in Enforce mode, with a grace period of one minute and a fake clock.
type fixture struct {
	targets     []status.Target
	reconcilers []*sweep.Reconciler
	tracker     *liveness.Tracker
	clock       *clocktesting.FakeClock
}

func loadTargets(t *testing.T, preset string) []status.Target {
	t.Helper()
	c, err := config.Parse([]byte("mode: Enforce\npresets: [" + preset + "]\napiVersion: " + config.APIVersion +
		"\nkind: " + config.Kind))
	if err != nil {
		t.Fatal(err)
	}
	return c.StatusTargets()
}

func newFixture(t *testing.T, server *apiserver.Server, preset string) *fixture {
	t.Helper()
	client, err := kube.NewClient(server.Config(), "unstale-test")
	if err != nil {
		t.Fatal(err)
	}
	f := &fixture{targets: loadTargets(t, preset), clock: clocktesting.NewFakeClock(time.Now())}
	f.tracker = liveness.NewTracker(client, f.clock, f.targets...)
	var wg sync.WaitGroup
	wg.Go(func() { f.tracker.Run(t.Context()) })
	t.Cleanup(wg.Wait)
	for _, target := range f.targets {
		target.GracePeriod = time.Minute
		reconciler, err := sweep.NewReconciler(client, f.tracker, target, sweep.Options{Clock: f.clock})
		if err != nil {
			t.Fatal(err)
		}
		f.reconcilers = append(f.reconcilers, reconciler)
	}
	f.waitForNode(t, true)
	return f
}

// waitForNode waits until the informer has observed the creation of DeletedNode or, if exists is false, its deletion.
func (f *fixture) waitForNode(t *testing.T, exists bool) {
	t.Helper()
	apiserver.Eventually(t, "the Node informer is current", func() error {
		if o := f.tracker.Source(nil).Lookup(DeletedNode); o.Err != nil || o.Exists() != exists {
			return fmt.Errorf("got %+v, want exists = %v", o, exists)
		}
		return nil
	})
}

// testPreset sweeps a preset's test data before and after the deletion of a Node. Before, no entry may be stale. After,
// targets in Enforce mode must remove the Node's state, those in Report mode must only report it, and the state of live
// nodes must remain.
func testPreset(t *testing.T, server *apiserver.Server, preset string) {
	server.CreateNodes(t, DeletedNode)
	Apply(t, server, preset)
	f := newFixture(t, server, preset)
	before := Dump(t, server, f.targets)
	for _, reconciler := range f.reconcilers {
		if report := reconciler.Sweep(t.Context()).Report; report.State != status.OK || report.Count(verdict.Remove) > 0 {
			t.Errorf("%s, with all Nodes present: %s %s, %d to remove", report.Target, report.State, report.Message,
				report.Count(verdict.Remove))
		}
	}

	server.DeleteNode(t, DeletedNode)
	f.waitForNode(t, false)
	removed, stale := map[string]int{}, map[string]int{}
	reasons := map[string]verdict.Reason{} // by the namespace and name of an object
	for range 5 {
		f.clock.Step(20 * time.Second)
		for _, reconciler := range f.reconcilers {
			report := reconciler.Sweep(t.Context()).Report
			name := report.Target
			removed[name] += report.Removed()
			stale[name] = 0
			for _, resource := range report.Resources {
				for _, finding := range resource.Findings {
					if finding.Key != DeletedNode {
						continue
					}
					reasons[resource.Namespace+"/"+resource.Name] = finding.Reason
					if finding.Verdict == verdict.Remove || finding.Reason == verdict.OwnerExists {
						stale[name]++
					}
				}
			}
		}
	}

	after := Dump(t, server, f.targets)
	unmarked := checkKeptObjects(t, before, after, reasons)
	reportOnly := 0
	for _, target := range f.targets {
		switch {
		case target.Mode == status.Report && (removed[target.Name] > 0 || stale[target.Name] == 0):
			t.Errorf("%s in Report mode removed %d entries and reports %d as stale, want 0 and at least 1", target.Name, removed[target.Name], stale[target.Name])
		case target.Mode == status.Enforce && (removed[target.Name] == 0 || stale[target.Name] > 0):
			t.Errorf("%s in Enforce mode removed %d entries and left %d stale ones, want at least 1 and 0", target.Name, removed[target.Name], stale[target.Name])
		case target.Mode == status.Report:
			reportOnly++
		}
	}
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
}

// checkKeptObjects verifies that each object with KeptAnnotation is unchanged, and was reported with the expected
// reason. before and after are results of Dump. It returns after without those objects.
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

// Kubelets re-register their Node after some upgrades. Unlike nfd-gc, the preset keeps the objects of such a Node.
func TestReregisteredNodeKeepsObjects(t *testing.T) {
	server := apiserver.Shared(t)
	server.CreateNodes(t, LiveNodes...) // an empty Node list would block all removals
	server.CreateNodes(t, DeletedNode)
	Apply(t, server, "nfd")
	f := newFixture(t, server, "nfd")
	before := Count(Dump(t, server, f.targets), DeletedNode)
	for range 5 {
		server.DeleteNode(t, DeletedNode)
		f.waitForNode(t, false)
		for _, exists := range []bool{false, false, false, true} {
			if exists {
				server.CreateNodes(t, DeletedNode)
				f.waitForNode(t, true)
			}
			for _, reconciler := range f.reconcilers {
				reconciler.Sweep(t.Context())
			}
			f.clock.Step(20 * time.Second)
		}
	}
	if before == 0 {
		t.Errorf("the test data does not refer to %s", DeletedNode)
	}
	if after := Count(Dump(t, server, f.targets), DeletedNode); after != before {
		t.Errorf("the node name occurred %d times before and %d times after", before, after)
	}
}
