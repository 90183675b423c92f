package main

// undoMutants cover what stops a sweep, the field managers of restored entries, null in the configuration, and the stored formats.
var undoMutants = []mutant{
	// The agents' limits and their pause.
	{"sweep: --yes needs the agents' configuration", cli, "TestUnreviewedSweepNeedsTheAgentsLimits",
		"diagnosis/advice/coverage.go", "r.Err != nil || !r.IsRead()", "!r.IsRead()"},
	{"sweep: --yes needs the SweepReports", cli, "TestUnreviewedSweepNeedsTheAgentsLimits",
		"diagnosis/advice/coverage.go", "if reportsErr != nil {", "if false {"},
	{"sweep: --yes obeys a pause in the ConfigMap", cli, "TestUnreviewedSweepNeedsTheAgentsLimits",
		"diagnosis/advice/coverage.go", "if r.Paused {", "if false {"},
	{"sweep: a pause stops a running sweep", cli, "TestPauseStopsRunningSweep",
		"cmd/unstale/app/sweep_execute.go", "\t\t\t\tstop(err)\n", ""},

	// Field managers.
	{"managers: a restored entry is given back", cli, "TestUndoGivesEntriesBack/finalizer",
		"status/undo/plan.go", "restoreManagers(ctx, p.client, group)", ""},
	{"managers: a record gets only the fields of its entry", cli, "TestForgedManagers",
		"status/undo/managers.go", "heir.Fields.Intersection(owned)", "heir.Fields"},
	{"managers: a record gets only what undo has written", cli, "TestForgedManagers",
		"status/undo/managers.go", " || unit.claims[0].ManagerID != ownID", ""},
	{"managers: a concurrent apply is not overwritten", cli, "TestHandoverKeepsConcurrentApply",
		"status/undo/managers.go", "document.Test(pointer(index), s.raw[index]), ", ""},
	{"managers: an unowned entry survives the release of another", cli, "TestUndoLeavesEntriesUnowned/map",
		"status/undo/managers.go", "!isOwned && ", "!isOwned && false && "},
	{"managers: an atomic list returns to its latest owner", cli, "TestUndoOfAtomicList",
		"status/undo/entries.go", "noteDisplaced(raw, changes)", ""},
	{"managers: a resource without managedFields is tracked again", cli, "TestUndoOfLastOwnedField/finalizer",
		"status/undo/plan.go", "resumeTracking(ctx, p.client, group)", ""},
	{"managers: a rewritten item is not restored", cli, "TestUndoRestoresItemsBesideRewrittenOne",
		"status/undo/diff.go", "if !exists {\n\t\t\tmissing", "if !exists || entry.rewritten {\n\t\t\tmissing"},
	{"managers: invalid ones are not written", undo, "TestHandoverIgnoresInvalidManagers",
		"status/undo/diff.go", "removed.Managers = validManagers(removed.Managers)", ""},
	{"managers: the resource stays within its size limit", undo, "TestHandoverKeepsResourceWithinSizeLimit",
		"status/undo/managers.go", "growth > 0 && ", "false && "},
	{"managers: a record stays small", "./status/entries", "TestRecordedManagersAreBounded",
		"status/entries/managers.go", "])+size <= maxManagerBytes", "])+size > 0"},
	{"managers: a record stays shallow", "./status/entries", "TestRecordedManagersAreBounded",
		"status/entries/managers.go", "depth <= maxFieldDepth && ", ""},

	// Null.
	{"null does not widen a target", "./agent/config", "TestNullInEachField",
		"agent/config/null.go", "!harmlessNull.MatchString(fldPath.String())", "false"},

	// Stored formats.
	{"stored format: a field of the tombstones keeps its name", scrub, "TestStoredJournalOpens",
		"dataplane/npm/tombstone.go", `json:"generation,omitempty"`, `json:"version,omitempty"`},
	{"stored format: a rare field of the tombstones is not dropped", scrub, "TestStoredJournalOpens",
		"dataplane/npm/tombstone.go", `json:"restored,omitempty"`, `json:"-"`},
}
