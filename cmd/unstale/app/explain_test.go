package app

import "testing"

func TestExplain(t *testing.T) {
	runCLI(t, "explain", "NodeNotFound").expect(t, exitOK, "Entries and objects, Remove:", "the Node was deleted",
		"What to do: nothing; the log has")
	runCLI(t, "explain", "toomanystale").expect(t, exitOK, "TooManyStale\n", "States of targets:")
	runCLI(t, "explain").expect(t, exitOK, "Nodes:", "UnknownTimeoutExceeded", "NotInstalled")
	runCLI(t, "explain", "NodeGon").expect(t, exitUsage, `"NodeGon"; did you mean NodeNotFound`)
	runCLI(t, "explain", "Zebra").expect(t, exitUsage, "omit it to list all")
	runCLI(t, "explain", "OK", "OK").expect(t, exitUsage)
}
