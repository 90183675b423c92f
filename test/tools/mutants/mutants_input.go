package main

// inputMutants cover the files that users supply, and the objects that undo creates from them.
var inputMutants = []mutant{
	{"input: the rest of a record in a log is a problem", undo, "TestReadDamagedLog",
		"status/undo/read.go", " || jsonFragment.Match(line)", ""},
	{"input: a record in another encoding is not restored", undo, "TestReadDamagedLog",
		"status/undo/read.go", "!utf8.Valid(line) || ", "!utf8.Valid(nil) || "},
	{"input: a sweep saves no more than undo reads", undo, "TestWriterKeepsToLimits",
		"status/undo/file.go", "len(line)); err != nil", "len(line)); false"},
	{"input: an invisible character does not change a key", "./gossip", "TestParseKeys",
		"gossip/keys.go", "!unicode.IsPrint(r) && ", "!unicode.IsPrint(r) && false && "},
	{"input: another client's object does not count as restored", cli, "TestUndoCreatesObjectsConcurrently",
		"status/undo/objects.go", " && hasContent(current, obj)", ""},
}
