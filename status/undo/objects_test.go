package undo

import (
	"testing"

	"github.com/unstale/unstale/test/framework"
)

// The Deployment controller writes a new status as soon as a Deployment is restored, which must not be a conflict.
func TestDeploymentIsRestoredWithoutControllerState(t *testing.T) {
	saved, err := decodeObject([]byte(`{"apiVersion":"apps/v1","kind":"Deployment",
		"metadata":{"name":"a","generation":7,"annotations":{"deployment.kubernetes.io/revision":"3"},"ownerReferences":[{"name":"b"}]},
		"spec":{"replicas":1},"status":{"observedGeneration":7}}`))
	if err != nil {
		t.Fatal(err)
	}
	framework.Equal(t, string(mustMarshal(withoutGeneratedFields(saved).Object)),
		`{"apiVersion":"apps/v1","kind":"Deployment","metadata":{"name":"a","ownerReferences":[{"name":"b"}]},"spec":{"replicas":1}}`)
}
