package app

import "github.com/spf13/cobra"

// suggestName returns the known name that is closest to name, as cobra does for a misspelled command. It returns "" if
// none starts with name, or differs in at most a third of the characters.
func suggestName(name string, known []string) string {
	const maxLength = 60 // bounds the time
	if name == "" || len(name) > maxLength {
		return ""
	}

	names := &cobra.Command{}
	for _, candidate := range known {
		names.AddCommand(&cobra.Command{Use: candidate, Run: func(*cobra.Command, []string) {}})
	}
	for distance := range len(name)/3 + 1 {
		names.SuggestionsMinimumDistance = distance
		if suggestions := names.SuggestionsFor(name); len(suggestions) > 0 {
			return suggestions[0]
		}
	}
	return ""
}
