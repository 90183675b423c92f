package undo

import (
	"testing"

	"github.com/unstale/unstale/test/framework"
)

// TestDeploymentIsRestoredWithoutControllerState verifies that a Deployment's status and revision are not restored. Its
// controller writes new ones as soon as the Deployment is created, which must not count as a conflict.
func TestDeploymentIsRestoredWithoutControllerState(t *testing.T) {
	saved, err := decodeObject([]byte(`{
		"apiVersion": "apps/v1",
		"kind": "Deployment",
		"metadata": {
			"name": "a",
			"generation": 7,
			"annotations": {"deployment.kubernetes.io/revision": "3"},
			"ownerReferences": [{"name": "b"}]
		},
		"spec": {"replicas": 1},
		"status": {"observedGeneration": 7}
	}`))
	if err != nil {
		t.Fatal(err)
	}

	removeGeneratedFields(saved)
	got := mustMarshal(saved.Object)
	want := `{"apiVersion":"apps/v1","kind":"Deployment","metadata":{"name":"a","ownerReferences":[{"name":"b"}]},"spec":{"replicas":1}}`
	framework.Equal(t, string(got), want)
}
