package framework

import (
	"encoding/json"
	"fmt"
	"testing"

	utiljson "k8s.io/apimachinery/pkg/util/json"
)

// AssertNothingLost fails the test for each value in the JSON of a sample that the JSON of opened lacks or has changed. opened
// may have more fields, because a stored format can grow.
func AssertNothingLost(t testing.TB, sample []byte, opened any) {
	t.Helper()
	encoded, err := json.Marshal(opened)
	if err != nil {
		t.Fatal(err)
	}
	got := leavesOf(t, encoded)
	for path, want := range leavesOf(t, sample) {
		if got[path] != want {
			t.Errorf("%s: got %v, but the sample has %v", path, got[path], want)
		}
	}
}

// leavesOf returns the strings, numbers and booleans in a JSON document by their paths.
func leavesOf(t testing.TB, data []byte) map[string]any {
	t.Helper()
	var document any
	if err := utiljson.Unmarshal(data, &document); err != nil {
		t.Fatal(err)
	}
	leaves := map[string]any{}
	var visit func(path string, value any)
	visit = func(path string, value any) {
		switch value := value.(type) {
		case map[string]any:
			for key, child := range value {
				visit(path+"."+key, child)
			}
		case []any:
			for i, item := range value {
				visit(fmt.Sprintf("%s[%d]", path, i), item)
			}
		default:
			leaves[path] = value
		}
	}
	visit("", document)
	return leaves
}
