package presets

import (
	"bytes"
	"regexp"
	"slices"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/sweep"
	"github.com/unstale/unstale/status/undo"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// generatedValues matches the values that the API server assigns to a recreated or modified object. Jobs also have
// their UID in labels.
var generatedValues = regexp.MustCompile(generatedField + "|" + uuid)

const (
	// generatedField captures the name of a field with a string value, or with a number that is followed by the labels
	// or name field, as metadata.generation is.
	generatedField = `"(resourceVersion|creationTimestamp|generation|deprecated.daemonset.template.generation)":` +
		`("[^"]*"|\d+,"(labels|name)")`
	uuid = `[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`
)

// TestUndoRestoresEveryPreset verifies that undo reverses a sweep of each preset's test data.
func TestUndoRestoresEveryPreset(t *testing.T) {
	server := apiserver.Shared(t)
	server.CreateNodes(t, LiveNodes...)
	for _, preset := range Names() {
		t.Run(preset, func(t *testing.T) { testUndo(t, server, preset) })
	}
}

// testUndo sweeps a preset's test data, and verifies that undo restores the data. A second undo must change nothing.
func testUndo(t *testing.T, server *apiserver.Server, preset string) {
	Apply(t, server, preset)
	targets := loadTargets(t, preset)
	snapshot := func() string { return generatedValues.ReplaceAllString(Dump(t, server, targets), "$1") }
	before := snapshot()
	client, err := kube.NewClient(server.Config(), "unstale-test")
	if err != nil {
		t.Fatal(err)
	}
	clusterUID, err := client.ClusterUID(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	// The sweep must change something, unless all targets of the preset only report.
	file := sweepWithUndoFile(t, client, clusterUID, targets)
	enforced := slices.ContainsFunc(targets, func(target status.Target) bool { return target.Mode == status.Enforce })
	if changed := snapshot() != before; changed != enforced {
		t.Fatalf("the sweep changed the objects: %t, want %t", changed, enforced)
	}

	records, malformed, err := undo.Read(file)
	if err != nil || len(malformed) > 0 {
		t.Fatal(err, malformed)
	}
	options := undo.Options{ClusterUID: clusterUID, Targets: targets, CreateObjects: true}
	// Undo twice. The first run restores every record, and the second finds nothing to do.
	for _, want := range []undo.State{undo.Restored, undo.Unchanged} {
		restore := undo.NewPlan(t.Context(), client, records, options)
		restore.Apply(t.Context())
		for _, change := range restore.Changes {
			if change.State != want {
				t.Errorf("got %+v, want the state %s", change, want)
			}
		}
		if after := snapshot(); after != before {
			t.Fatalf("before the sweep:\n%s\nafter undo:\n%s", before, after)
		}
	}
}

// sweepWithUndoFile sweeps the targets as "unstale sweep" does, and returns the undo file. It shortens the grace
// periods to save time. It marks the targets as trusted, because the sweep never sees DeletedNode as a Node.
func sweepWithUndoFile(t *testing.T, client *kube.Client, clusterUID types.UID, targets []status.Target) *bytes.Buffer {
	t.Helper()
	tracker := liveness.NewTracker(client, nil, targets...)
	runTracker(t, tracker)
	plan := sweep.NewPlan(client, tracker)
	for _, target := range targets {
		target.GracePeriod = time.Millisecond
		target.Trusted = true
		if err := plan.Add(t.Context(), target); err != nil {
			t.Fatal(err)
		}
	}

	file := &bytes.Buffer{}
	undoLog := status.UndoLog{ClusterUID: clusterUID, Save: undo.NewWriter(file).Write}
	if _, err := plan.Execute(t.Context(), sweep.ExecuteOptions{Undo: undoLog}); err != nil {
		t.Fatal(err)
	}
	return file
}
