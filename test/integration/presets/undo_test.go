package presets

import (
	"bytes"
	"regexp"
	"sync"
	"testing"
	"time"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/sweep"
	"github.com/unstale/unstale/status/undo"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// generatedValues matches the values that the API server assigns to a recreated or modified object. Jobs also have
// their UID in labels.
var generatedValues = regexp.MustCompile(`"(resourceVersion|creationTimestamp|generation|deprecated.daemonset.template.generation)":("[^"]*"|\d+,"(labels|name)")|[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)

func TestUndoRestoresEveryPreset(t *testing.T) {
	server := apiserver.Shared(t)
	server.CreateNodes(t, LiveNodes...)
	for _, preset := range config.Presets() {
		if len(preset.Entries)+len(preset.Objects) > 0 {
			t.Run(preset.Name, func(t *testing.T) { testUndo(t, server, preset.Name) })
		}
	}
}

// testUndo sweeps a preset's test data, and verifies that undo restores it and that a second undo changes nothing.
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
	tracker := liveness.NewTracker(client, nil, targets...)
	var wg sync.WaitGroup
	wg.Go(func() { tracker.Run(t.Context()) })
	t.Cleanup(wg.Wait)

	plan := sweep.NewPlan(client, tracker)
	enforced := false
	for _, target := range targets {
		target.GracePeriod = time.Millisecond
		target.Trusted = true
		if err := plan.Add(t.Context(), target); err != nil {
			t.Fatal(err)
		}
		enforced = enforced || target.Mode == status.Enforce
	}
	var file bytes.Buffer
	if _, err := plan.Execute(t.Context(), sweep.ExecuteOptions{Undo: status.UndoLog{ClusterUID: clusterUID, Save: undo.NewWriter(&file).Write}}); err != nil {
		t.Fatal(err)
	}
	if changed := snapshot() != before; changed != enforced {
		t.Fatalf("the sweep changed the objects: %t, want %t", changed, enforced)
	}

	records, malformed, err := undo.Read(&file)
	if err != nil || len(malformed) > 0 {
		t.Fatal(err, malformed)
	}
	for _, want := range []undo.State{undo.Restored, undo.Unchanged} {
		restore := undo.NewPlan(t.Context(), client, records, undo.Options{ClusterUID: clusterUID, Targets: targets, CreateObjects: true})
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
