package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/unstale/unstale/api/verdict"
)

// reasonSections returns the body of docs/reference/reasons.md. Alerts and the status page link to the lowercase name of
// a reason, so each name has one heading, in the first section that uses it, with its meanings in all sections.
func reasonSections() string {
	var page strings.Builder
	firstSection := map[string]string{}
	for _, section := range verdict.HelpSections() {
		var shared []string
		var items strings.Builder
		for _, help := range section.Items {
			first, seen := firstSection[help.Name]
			link := fmt.Sprintf("[%s](#%s)", help.Name, strings.ToLower(help.Name))
			if !seen {
				firstSection[help.Name] = section.Title
				fmt.Fprintf(&items, "\n### %s\n", help.Name)
				writeMeanings(&items, help.Name, section.Title)
			} else if first != section.Title && !slices.Contains(shared, link) {
				shared = append(shared, link)
			}
		}
		description := section.Description
		if len(shared) > 0 {
			description += " These reasons also apply: " + strings.Join(shared, ", ") + "."
		}
		fmt.Fprintf(&page, "\n## %s\n\n%s\n%s", section.Title, wrap(description, ""), &items)
	}
	return page.String()
}

// writeMeanings writes a paragraph for each meaning of name, and labels those from outside the current section.
func writeMeanings(page *strings.Builder, name, currentSection string) {
	for _, section := range verdict.HelpSections() {
		for _, help := range section.Items {
			if help.Name != name {
				continue
			}
			label := help.Verdict
			if section.Title != currentSection {
				label = section.Title + ", " + label
			}
			if label != "" {
				label = "**" + label + ":** "
			}
			fmt.Fprintf(page, "\n%s\n", wrap(label+help.Meaning+" "+help.Advice, ""))
		}
	}
}
