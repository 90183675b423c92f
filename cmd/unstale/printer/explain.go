package printer

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// ReasonList is the output of the explain command.
type ReasonList struct {
	metav1.TypeMeta `json:",inline"`
	Items           []ReasonHelp `json:"items"`
	// Detailed selects the text format with advice. It requires at least one item, and all items must have the same name.
	Detailed bool `json:"-"`
}

// ReasonHelp explains a reason or a target state. See verdict.Help for the fields.
type ReasonHelp struct {
	Name string `json:"name"`
	// Category is the title of the verdict.HelpSection.
	Category string `json:"category"`
	Verdict  string `json:"verdict,omitempty"`
	Meaning  string `json:"meaning"`
	Advice   string `json:"advice,omitempty"`
}

// WriteText writes the details of one reason, or a table for each category.
func (l *ReasonList) WriteText(out *Buffer) {
	if l.Detailed {
		out.Printf("%s\n", l.Items[0].Name)
		for _, item := range l.Items {
			heading := item.Category
			if item.Verdict != "" {
				heading += " (" + item.Verdict + ")"
			}
			out.Printf("\n%s:\n  %s\n", heading, item.Meaning)
			if item.Advice != "" {
				out.Printf("  Next step: %s\n", item.Advice)
			}
		}
		return
	}

	var rows [][]any
	for i, item := range l.Items {
		if i == 0 || item.Category != l.Items[i-1].Category {
			rows = append(rows, []any{""}, []any{item.Category + ":"})
		}
		rows = append(rows, []any{"  " + item.Name, item.Verdict, item.Meaning})
	}
	out.Table(rows[1:])
}
