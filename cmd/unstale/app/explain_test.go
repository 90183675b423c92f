package app

import "testing"

// TestExplain verifies that explain shows every meaning of a reason and its advice, if any. It ignores case, and lists
// all reasons if there is no argument.
func TestExplain(t *testing.T) {
	runCLI(t, "explain", "NodeNotFound").
		expect(t, exitOK, "Entries and objects (Remove):", "The Node was deleted.").
		expectAbsent(t, "Next step")
	runCLI(t, "explain", "AgentRunning").
		expect(t, exitOK, "Entries and objects (Keep):", "Nodes (Refuse):", "Next step: Repair the kubelet", "unstale why").expectAbsent(t, "restart", "replace")
	runCLI(t, "explain", "toomanystale").expect(t, exitOK, "TooManyStale\n", "Target states:")
	runCLI(t, "explain").expect(t, exitOK, "Nodes:", "UnknownTimeoutExceeded", "NotInstalled")
}

// TestExplainUnknownReason verifies that explain suggests a similar name if there is one, and takes at most one
// argument.
func TestExplainUnknownReason(t *testing.T) {
	runCLI(t, "explain", "unconfirmd").expect(t, exitUsage, `"unconfirmd"; did you mean Unconfirmed?`)
	runCLI(t, "explain", "Zebra").expect(t, exitUsage, "omit the argument to list all")
	runCLI(t, "explain", "OK", "OK").expect(t, exitUsage)
}
