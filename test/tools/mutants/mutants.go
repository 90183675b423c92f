package main

// Packages that hold the tests.
const (
	sweep      = "./status/sweep"
	document   = "./status/document"
	undo       = "./status/undo"
	cli        = "./cmd/unstale/app"
	election   = "./agent/election"
	report     = "./agent/report"
	presets    = "./test/integration/presets"
	simulation = "./test/integration/simulation"
)

var mutants = []mutant{
	// The removal rule.
	{"the Node is absent for the whole grace period", sweep, "TestCandidateMatchesModel",
		"status/sweep/decide.go", "c.start.Add(c.gracePeriod)", "c.start.Add(c.gracePeriod / 2)"},
	{"a returning Node restarts the grace period", sweep, "TestCandidateMatchesModel",
		"status/sweep/decide.go", " || epoch > c.epoch", ""},
	{"a relist restarts the grace period", sweep, "TestRelistRestartsGracePeriodButNotHold",
		"status/liveness/informer.go", "i.syncEpoch, i.relisted =", "_, i.relisted ="},
	{"nothing is removed while the watch fails", sweep, "TestClassify",
		"status/sweep/decide.go", "case o.Err != nil:", "case false:"},
	{"nothing is removed while no Node exists", sweep, "TestNoNodes",
		"status/liveness/informer.go", "case i.index.stable == 0:", "case false:"},
	{"the grace period starts with a live read", sweep, "TestGracePeriodStartsWithLiveRead",
		"status/sweep/grace_period.go", "pending, _ = r.confirm(", "_, _ = r.confirm("},
	{"a live read precedes the write", sweep, "TestLiveReadCatchesLaggingWatch",
		"status/liveness/source.go", " && result.Time.Sub(cached.Time) < maxAge {", " {\ncached.Time = result.Time"},
	{"only the API server's own NotFound counts", sweep, "TestLiveReadRequiresStrictNotFound/plain_404",
		"status/liveness/nodes.go", "kube.IsNotFound(err)", "err != nil"},
	{"the write completes within 6s of the live read", sweep, "TestWriteDeadline",
		"status/sweep/batch.go", "writeWindow = 6 * time.Second", "writeWindow = time.Minute"},
	{"no member has the name", sweep, "TestMemberProtectsItems",
		"status/liveness/source.go", "= member.live,", "= false,"},
	{"no member had the name during the grace period", sweep, "TestMemberProtectsItems",
		"status/liveness/source.go", "max(o.Epoch, member.epoch)", "o.Epoch"},
	{"the name is not an alias of a Node", sweep, "TestClassify",
		"status/sweep/decide.go", `case o.Node != "":`, "case false:"},
	{"the name is not an IP address", sweep, "TestClassify",
		"status/sweep/decide.go", "case o.AmbiguousIP:", "case false:"},
	{"the name is not that of a selected pod", sweep, "TestClassify",
		"status/sweep/decide.go", `case o.Pod != "":`, "case false:"},
	{"the entry did not change", sweep, "TestCandidateMatchesModel",
		"status/sweep/decide.go", "hash != c.hash", "false"},
	{"the write tests the entry", document, "TestRemovalPatch",
		"status/document/patch.go", "Test(pointer, e.Raw), ", ""},
	{"the write tests the UID", document, "TestRemovalPatch",
		"status/document/patch.go", `Test("/metadata/uid", Quote(r.UID)), `, ""},
	{"the undo record is written first", sweep, "TestUnwritableUndoLog",
		"status/entries/store.go", "entries)...); err != nil", "entries)...); false"},
	{"an untrusted name was once a Node", sweep, "TestClassify",
		"status/sweep/decide.go", "!o.Known && !target.Trusted", "false"},
	{"protected entries are kept", sweep, "TestClassify",
		"status/sweep/decide.go", `case item.Protection.Verdict != "":`, "case false:"},
	{"maxStale holds removals", sweep, "TestMaxStale",
		"status/sweep/decide.go", "stale >= minHeldItems", "false"},
	{"a recreated entry waits twice as long", sweep, "TestGracePeriodAfter",
		"status/sweep/decide.go", "2*period", "period"},
	{"only the listed owner kinds are ignored", sweep, "TestIgnoreOwnerKinds",
		"status/objects/item.go", "slices.Contains(kinds, gv.WithKind(ref.Kind).GroupKind())", "len(kinds) > 0 && !gv.Empty()"},
	{"ignoring owners requires a label selector", "./status", "TestCompleteValidatesOwnerKinds",
		"status/target.go", "len(t.Objects.IgnoreOwnerKinds) > 0", "false"},
	{"dependents are not orphaned", presets, "TestPresets/rook",
		"status/kube/client.go", "metav1.DeletePropagationBackground", "metav1.DeletePropagationOrphan"},

	// The CLI.
	{"sweep removes only approved items", sweep, "TestExecuteSkipsUnapprovedItems",
		"status/sweep/plan.go", "case !ok:", "case !ok:\nreturn false\ncase false:"},
	{"sweep keeps items that changed after the approval", sweep, "TestExecuteSkipsUnapprovedItems",
		"status/sweep/plan.go", "case hash != it.Hash:", "case hash != it.Hash && false:"},
	{"a list confirms only absent Nodes", sweep, "TestLargePlanIsConfirmedByList",
		"status/liveness/source.go", "o.Err == nil && !o.Exists()", "o.Err == nil"},
	{"undo refuses the records of another cluster", undo, "TestValidate",
		"status/undo/validate.go", "record.ClusterUID != opts.ClusterUID", "false"},
	{"undo creates objects only on request", cli, "TestUndoRestoresJob",
		"status/undo/plan.go", "!opts.CreateObjects", "false"},

	// The election.
	{"a minority owns nothing", simulation, "TestBlockedGossipPort",
		"agent/election/roster.go", "2*len(missing) > len(r.Expected)", "false"},
	{"unverified members own nothing", simulation, "TestUnverifiedMembersDoNotInterruptOwners",
		"agent/election/elector.go", "verified := c.roster.Load().verify(members)", "verified := members"},
	{"recently started agents own nothing", election, "TestElect",
		"agent/election/active_set.go", "case startedAfter(m, cutoff):", "case false:"},

	// The SweepReport and shutdown cleanup.
	{"a partly swept target is Pending", report, "TestSumTargets",
		"agent/report/targets.go", "swept < total", "swept == 0"},
	{"stopping agents get no key", simulation, "TestStoppingMemberGetsNoKey",
		"agent/report/agents.go", "r.opts.IsRunning(ctx, members[i].Name)", "true"},
	{"shutdown clears the agent's key", simulation, "TestShutdownOfAllAgents",
		"agent/report/agents.go", "delete(s.Nodes, node)", "_ = node"},
	{"the key of an absent agent expires", simulation, "TestKeysOfKilledAgents",
		"agent/report/agents.go", "in.now.Sub(absentSince[name]) < timeout", "timeout > 0"},
	{"owners read the report periodically", simulation, "TestEditedReportIsRepaired",
		"agent/report/reporter.go", "age < maxAge", "age < in.SweepInterval"},
	{"a lost response counts once", simulation, "TestLostResponseCountsOnce",
		"status/kube/sweepreport.go", "patch == nil && err == nil", "patch == nil && err != nil"},
	{"shutdown falls back to recently started agents", simulation, "TestShutdownAmongRecentlyStartedAgents",
		"agent/election/elector.go", "return active, others", "return active, nil"},
	{"shutdown skips unverified members", simulation, "TestUnverifiedMembersOwnNothing",
		"agent/election/elector.go", "e.checker.roster.Load().verify(e.opts.Cluster.Members())", "e.opts.Cluster.Members()"},
	{"a late request clears nothing", simulation, "TestLateRequestClearsNothing",
		"agent/selfcleanup/service.go", "!req.expired.Load()", "true"},
}
