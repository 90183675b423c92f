package controller_test

import (
	"testing"

	"github.com/unstale/unstale/agent/controller"
	"github.com/unstale/unstale/status"
)

// TestNewRejectsInvalidInput verifies that New fails for negative options and for an empty target.
func TestNewRejectsInvalidInput(t *testing.T) {
	for _, opts := range []controller.Options{{Workers: -1}, {ResyncInterval: -1}} {
		if _, err := controller.New(nil, opts); err == nil {
			t.Errorf("%+v was accepted", opts)
		}
	}
	if _, err := controller.New(nil, controller.Options{}, status.Target{}); err == nil {
		t.Error("an empty target was accepted")
	}
}
