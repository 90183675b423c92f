package printer

import (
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
	rows := [][]any{{"NAME", "SUMMARY"}}
	for _, item := range l.Items {
		rows = append(rows, []any{item.Name, item.Summary})
	}
	out.Table(rows)
}
