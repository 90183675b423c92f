package app

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/status/verdict"
)

func newExplainCommand() *cobra.Command {
	var output printer.Format
	cmd := &cobra.Command{
		Use:   "explain [REASON]",
		Short: "Explain a reason or a target state",
		Long: `Explain a reason or a target state that appears in a plan, a log, a metric or an Event, and what to do about it.
Without an argument, list all reasons and states.`,
		Example: `  unstale explain TooManyStale
  unstale explain`,
		Args: cobra.MaximumNArgs(1),
		ValidArgsFunction: func(_ *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
			return filterCompletions(verdict.HelpNames(), prefix)
		},
		RunE: func(cmd *cobra.Command, args []string) error { return runExplain(cmd, args, output) },
	}
	addOutputFlag(cmd, &output)
	return cmd
}

// runExplain prints the details of the reason or state that the argument names, ignoring case. Without an argument, it
// lists all of them.
func runExplain(cmd *cobra.Command, args []string, output printer.Format) error {
	list := &printer.ReasonList{TypeMeta: printer.TypeOf("ReasonList"), Items: allReasonHelp()}
	if len(args) == 0 {
		return printer.Print(cmd.OutOrStdout(), output, list)
	}

	// A name can appear in several categories, so keep all matches.
	name := args[0]
	list.Items = slices.DeleteFunc(list.Items, func(help printer.ReasonHelp) bool { return !strings.EqualFold(help.Name, name) })
	if len(list.Items) == 0 {
		return unknownReasonError(name)
	}
	list.Detailed = true
	return printer.Print(cmd.OutOrStdout(), output, list)
}

// allReasonHelp returns the help for every reason and target state, grouped by category.
func allReasonHelp() []printer.ReasonHelp {
	var items []printer.ReasonHelp
	for _, section := range verdict.HelpSections() {
		for _, help := range section.Items {
			items = append(items, printer.ReasonHelp{
				Name:     help.Name,
				Category: section.Title,
				Verdict:  help.Verdict,
				Meaning:  help.Meaning,
				Advice:   help.Advice,
			})
		}
	}
	return items
}

// unknownReasonError returns a usage error that suggests a similar reason or state, if there is one.
func unknownReasonError(name string) error {
	if nearest := suggestName(name, verdict.HelpNames()); nearest != "" {
		return usageErrorf("unknown reason or state %.100q; did you mean %s?", name, nearest)
	}
	return usageErrorf("unknown reason or state %.100q; omit the argument to list all of them", name)
}
