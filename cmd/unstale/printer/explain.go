package printer

import (
	"cmp"
	"slices"
	"strings"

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

// WriteText writes the details of one reason, or the names in each category.
func (l *ReasonList) WriteText(out *Buffer) {
	const indent = "    "
	width := min(cmp.Or(out.Width, 80), 80)
	if l.Detailed {
		out.Printf("%s\n", l.Items[0].Name)
		for _, item := range l.Items {
			heading := item.Category
			if item.Verdict != "" {
				heading += " (" + item.Verdict + ")"
			}
			out.Printf("\n%s:\n", heading)
			out.fill(indent, item.Meaning, width)
			if item.Advice != "" {
				out.fill(indent, "Next step: "+item.Advice, width)
			}
		}
		return
	}

	var names []string
	for i, item := range l.Items {
		names = append(names, item.Name)
		if i+1 == len(l.Items) || l.Items[i+1].Category != item.Category {
			slices.Sort(names)
			out.Printf("%s:\n", item.Category)
			out.fill(indent, strings.Join(slices.Compact(names), ", "), width)
			out.Printf("\n")
			names = nil
		}
	}
	out.Printf("To read about one, pass its name.\n")
}
