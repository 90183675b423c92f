package app

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"k8s.io/client-go/tools/clientcmd"
)

// setUpHelp shortens cobra's help, and adds the command that lists what it leaves out.
func setUpHelp(root *cobra.Command) {
	groupCommands(root)
	cobra.AddTemplateFunc("ownFlags", func(cmd *cobra.Command) string {
		return formatFlags(cmd.Flags(), func(name string) bool { return isShownInHelp(cmd, name) })
	})
	commands, _, _ := strings.Cut(root.UsageTemplate(), "{{if .HasAvailableLocalFlags}}")
	root.SetUsageTemplate(commands + `

Flags:
{{ownFlags .}}
{{if .HasAvailableSubCommands}}Use "{{.CommandPath}} [command] --help" for more information about a command.
{{end}}Use "{{.Root.CommandPath}} options" for the other global flags, such as --as.
`)

	root.AddCommand(&cobra.Command{
		Use:    "options",
		Short:  "List the flags that every command accepts",
		Hidden: true,
		Args:   cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := fmt.Fprint(cmd.OutOrStdout(), "Every command accepts these flags:\n\n",
				formatFlags(root.PersistentFlags(), func(string) bool { return true }))
			return err
		},
	})
}

// isShownInHelp is true for the flags of the command itself, and for the most common global ones.
func isShownInHelp(cmd *cobra.Command, flag string) bool {
	switch flag {
	case clientcmd.RecommendedConfigPathFlag, clientcmd.FlagContext:
		return true
	case clientcmd.FlagNamespace: // it limits no other command
		return cmd.Flags().Lookup("all-namespaces") != nil
	}
	return flag != "help" && cmd.Root().PersistentFlags().Lookup(flag) == nil
}

// formatFlags wraps the flags to include at 80 columns. As in kubectl, a boolean is shown with its default.
func formatFlags(flags *pflag.FlagSet, include func(name string) bool) string {
	shown := pflag.NewFlagSet("", pflag.ContinueOnError)
	flags.VisitAll(func(flag *pflag.Flag) {
		switch {
		case !include(flag.Name):
		case flag.Value.Type() == "bool":
			// pflag prints the word between backquotes as the name of the value, and so prints none here.
			shown.StringP(flag.Name+"="+flag.DefValue, flag.Shorthand, "", "``"+flag.Usage)
		default:
			shown.AddFlag(flag)
		}
	})
	return shown.FlagUsagesWrapped(80)
}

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
