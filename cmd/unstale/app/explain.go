package app

import (
	"strings"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/cmd/unstale/printer"
)

func newExplainCommand() *cobra.Command {
	var output printer.Format
	cmd := &cobra.Command{
		Use:   "explain [REASON]",
		Short: "Explain a reason or a target state",
		Long: `Explain a reason or a target state that appears in a plan, a log, a metric or an
Event, and what to do about it. Without an argument, list all reasons and
states.`,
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

func runExplain(cmd *cobra.Command, args []string, output printer.Format) error {
	list := &printer.ReasonList{TypeMeta: printer.TypeOf("ReasonList"), Detailed: len(args) > 0}
	for _, section := range verdict.HelpSections() {
		for _, help := range section.Items {
			if len(args) > 0 && !strings.EqualFold(help.Name, args[0]) {
				continue
			}
			list.Items = append(list.Items, printer.ReasonHelp{
				Name:     help.Name,
				Category: section.Title,
				Verdict:  help.Verdict,
				Meaning:  help.Meaning,
				Advice:   help.Advice,
			})
		}
	}
	if len(list.Items) > 0 {
		return printer.Print(cmd.OutOrStdout(), output, list)
	}

	if nearest := suggestName(args[0], verdict.HelpNames()); nearest != "" {
		return usageErrorf("unknown reason or state %.100q; did you mean %s?", args[0], nearest)
	}
	return usageErrorf("unknown reason or state %.100q; omit the argument to list all of them", args[0])
}
