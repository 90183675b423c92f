package app

import (
	"slices"

	"github.com/spf13/cobra"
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
