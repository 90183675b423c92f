package main

// discoveryMutants cover the rules that keep generated targets away from workloads, history and machines.
var discoveryMutants = []mutant{
	{"discovery: a list of pods or past events may not repeat a node", scan, "TestListsThatRepeatNodes",
		"diagnosis/scan/repetition.go", " || workloadWord.MatchString(path) || slices.ContainsFunc(fields, workloadWord.MatchString)", ""},
	{"init ignores no owner of a single node's objects", scan, "TestHolds",
		"diagnosis/scan/ownership.go", "len(d.nodes) > 1", "len(d.nodes) > 0"},
	{"init ignores no owner of replicas", scan, "TestHolds",
		"diagnosis/scan/ownership.go", "d.count > len(d.nodes) || ", ""},
	{"init ignores no owner without a selector", scan, "TestHolds",
		"diagnosis/scan/ownership.go", ` && h.Selector != ""`, ""},
}
