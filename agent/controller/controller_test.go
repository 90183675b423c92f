package controller_test

import (
	"testing"

	"github.com/unstale/unstale/agent/controller"
	"github.com/unstale/unstale/status"
)

// TestNewRejectsInvalidInput verifies that New fails for negative options and for an empty target.
func TestNewRejectsInvalidInput(t *testing.T) {
	if _, err := controller.New(nil, controller.Options{ResyncInterval: -1}); err == nil {
		t.Error("a negative interval was accepted")
	}
	if _, err := controller.New(nil, controller.Options{}, status.Target{}); err == nil {
		t.Error("an empty target was accepted")
	}
}
