package undo

import (
	"testing"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
)

// TestEntriesOfADeletedResourceCannotBeRestored has two targets in the same resources. Whether both remove something depends on
// which is faster, so the test does not run a sweep.
func TestEntriesOfADeletedResourceCannotBeRestored(t *testing.T) {
	removed := func(uid, path, message string) status.ResourceReport {
		return status.ResourceReport{UID: uid, Terminating: true, Findings: []verdict.Finding{{Path: path, Message: message, Entries: 1, Removed: true}}}
	}
	framework.Equal(t, CountUnrestorable([]status.TargetReport{
		{Resources: []status.ResourceReport{removed("deleted", "status.nodes", ""), removed("held", "status.nodes", "")}},
		{Resources: []status.ResourceReport{removed("deleted", "metadata.finalizers", status.CompletesDeletion), removed("held", "metadata.finalizers", "")}},
	}), 3)
}
