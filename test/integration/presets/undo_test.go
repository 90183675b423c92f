package presets

import (
	"regexp"
	"testing"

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

// checkUndo verifies that the undo records of the fixture's sweeps restore the objects in before, a result of Dump. A
// second undo must change nothing.
func (f *fixture) checkUndo(t *testing.T, server *apiserver.Server, before string) {
	before = generatedValues.ReplaceAllString(before, "$1")
	file, err := undo.Read(&f.undoFile)
	if err != nil || file.Problems.Count > 0 {
		t.Fatal(err, file)
	}
	options := undo.Options{ClusterUID: f.clusterUID, Targets: f.targets, CreateObjects: true}
	// Undo twice. The first run restores every record, and the second finds nothing to do.
	for _, want := range []undo.State{undo.Restored, undo.Unchanged} {
		restore := undo.NewPlan(t.Context(), f.client, file.Records, options)
		restore.Apply(t.Context())
		for _, change := range restore.Changes() {
			if change.State != want {
				t.Errorf("got %+v, want the state %s", change, want)
			}
		}
		if after := generatedValues.ReplaceAllString(Dump(t, server, f.targets), "$1"); after != before {
			t.Fatalf("before the sweep:\n%s\nafter undo:\n%s", before, after)
		}
	}
}
