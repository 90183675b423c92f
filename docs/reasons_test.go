package docs

import (
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// Every row of every table is read, with all its cells: what a reader of the file sees, the program says.
func TestEachRowOfTheDocumentIsRead(t *testing.T) {
	rows := 0
	for _, part := range Reasons() {
		for _, row := range part.Rows {
			rows++
			if row.Heading == "" || row.Meaning == "" || !regexp.MustCompile(`^[A-Z]\w+$`).MatchString(row.Word) {
				t.Errorf("this row is not read in full: %+v", row)
			}
			if strings.Contains(row.Meaning+row.Advice, "](") {
				t.Errorf("%s: a link does not work everywhere that the row is shown", row.Word)
			}
			for _, cell := range []string{row.About, row.Word, row.Meaning, row.Advice} {
				if !strings.Contains(reasonsFile, cell) {
					t.Errorf("%s: %q is not in the document", row.Word, cell)
				}
			}
			if strings.Count(row.Meaning, "`")%2 != 0 || strings.Count(row.Advice, "`")%2 != 0 {
				t.Errorf("%s: a backquote is missing", row.Word)
			}
		}
	}
	if written := len(regexp.MustCompile("(?m)^\\|.*`\\w+` \\|").FindAllString(reasonsFile, -1)); written < 70 ||
		rows != written {
		t.Errorf("%d rows are read, %d are written", rows, written)
	}
}

func TestParse(t *testing.T) {
	got := parse("# Title\n\nOne\nparagraph.\n\n## Keys\n\nAnother.\n\n| verdict | reason | what it means | what to " +
		"do |\n|---|---|---|---|\n" +
		"| Keep | `A` | it `is` | nothing |\n\n| state | what it means |\n|---|---|\n| `B` | well |\n\nLast.\n")
	want := []Part{
		{Heading: "Title", Begins: true, Text: []string{"One paragraph."}},
		{Heading: "Keys", Begins: true, Text: []string{"Another."},
			Columns: []string{"verdict", "reason", "what it means", "what to do"},
			Rows:    []Explanation{{"Keys", "Keep", "A", "it `is`", "nothing"}}},
		{Heading: "Keys", Columns: []string{"state", "what it means"},
			Rows: []Explanation{{"Keys", "", "B", "well", ""}}},
		{Heading: "Keys", Text: []string{"Last."}},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
}

func TestExplain(t *testing.T) {
	rows := Explain("unknownname")
	if len(rows) != 2 || rows[0].Word != "UnknownName" {
		t.Errorf("UnknownName has two rows, got %+v", rows)
	}
	if rows := Explain("Nothing"); len(rows) != 0 {
		t.Errorf("nothing is explained by %+v", rows)
	}
}

func TestSimilar(t *testing.T) {
	for _, test := range []struct {
		word string
		want []string
	}{
		{"NodGone", []string{"NodeNotFound", "PodNotFound"}},
		{"unconfirmd", []string{"Unconfirmed"}},
		{"Volume", []string{"VolumeAttached", "VolumeAttachmentsUnavailable"}},
		{"Zebra", nil},
		{"", nil},
		{strings.Repeat("é", 1000), nil},
	} {
		if got := Similar(test.word); !slices.Equal(got, test.want) {
			t.Errorf("%.20s: got %v, want %v", test.word, got, test.want)
		}
	}
}
