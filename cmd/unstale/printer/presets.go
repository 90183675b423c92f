package printer

import (
	"cmp"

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
