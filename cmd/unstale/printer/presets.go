package printer

import (
	"cmp"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// PresetList is the output of the presets command without arguments.
type PresetList struct {
	metav1.TypeMeta `json:",inline"`
	Items           []PresetSummary `json:"items"`
}

// PresetSummary describes a built-in preset in one line.
type PresetSummary struct {
	Name    string `json:"name"`
	Summary string `json:"summary"`
}

// WriteText writes a table of the presets.
func (l *PresetList) WriteText(out *Buffer) {
	column := 0
	for _, item := range l.Items {
		column = max(column, len(item.Name)+2)
	}
	out.Printf("%-*s%s\n", column, "NAME", "SUMMARY")
	for _, item := range l.Items {
		out.Printf("%-*s", column, item.Name)
		out.fillFrom(column, column, item.Summary, cmp.Or(out.Width, screenWidth))
	}
}

// Comment formats paragraphs as a YAML comment, with an empty comment line after each.
func Comment(paragraphs ...string) string {
	const width = 120 - len("# ") // as the comments in the files of presets
	var text, comment Buffer
	for _, paragraph := range paragraphs {
		text.fillFrom(0, 0, paragraph, width)
		text.Printf("\n")
	}
	for line := range strings.Lines(text.String()) {
		comment.Printf("%s\n", strings.TrimSpace("# "+line))
	}
	return comment.String()
}
