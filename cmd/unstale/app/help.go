package app

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// compactUsage edits cobra's usage template to wrap flags at 80 columns, and to list the global flags only for the root.
var compactUsage = strings.NewReplacer(
	".LocalFlags.FlagUsages ", ".LocalFlags.FlagUsagesWrapped 80 ",
	"Global Flags:\n{{.InheritedFlags.FlagUsages | trimTrailingWhitespaces}}",
	`Use "{{.Root.CommandPath}} --help" for global flags, such as --context and -n.`,
)

// groupCommands arranges the subcommands in --help. Those without a group are listed as additional commands.
func groupCommands(root *cobra.Command) {
	for _, group := range []struct {
		title    string
		commands []string
	}{
		{"Find stale state:", []string{"scan", "why", "plan", "kernel", "explain"}},
		{"Remove and restore it:", []string{"sweep", "undo"}},
		{"Configure targets:", []string{"presets", "init", "validate"}},
		{"Run agents:", []string{"agent", "status", "untaint", "crd", "keygen"}},
	} {
		root.AddGroup(&cobra.Group{ID: group.title, Title: group.title})
		for _, cmd := range root.Commands() {
			if slices.Contains(group.commands, cmd.Name()) {
				cmd.GroupID = group.title
			}
		}
	}
}
