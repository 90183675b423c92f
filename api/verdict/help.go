package verdict

import (
	"slices"
	"strings"
)

// Help explains a reason or a target state. Meaning and Advice are complete sentences, with `code` in backquotes and no
// other markup, so that they read well both in a terminal and as Markdown.
type Help struct {
	// Name is the value of the reason or state.
	Name string
	// Verdict is the verdict that accompanies the reason. It is empty for states.
	Verdict string
	Meaning string
	// Advice is the next step for the user. It is empty if no action is needed.
	Advice string
}

// HelpSection groups the help for one kind of decision.
type HelpSection struct {
	Title string
	// Description is a paragraph of Markdown for the reference page.
	Description string
	// Items lists the reasons in evaluation order. A reason appears more than once if several rules produce it.
	Items []Help
}

// HelpSections returns the help for all reasons and target states. It is the source of "unstale explain" and of
// docs/reference/reasons.md. The caller must not modify the result.
func HelpSections() []HelpSection {
	return []HelpSection{entryHelp, storageHelp, nodeHelp, kernelHelp, stateHelp}
}

// HelpNames returns the names of all reasons and target states, sorted and without duplicates.
func HelpNames() []string {
	var names []string
	for _, section := range HelpSections() {
		for _, help := range section.Items {
			names = append(names, help.Name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// LookupHelp returns the help for a reason or state, ignoring case, or the zero value if the name is unknown. If several
// rules share the name, it returns the first in the order of HelpSections, which starts with entries and objects.
func LookupHelp(name string) Help {
	for _, section := range HelpSections() {
		for _, help := range section.Items {
			if strings.EqualFold(help.Name, name) {
				return help
			}
		}
	}
	return Help{}
}
