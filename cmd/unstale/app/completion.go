package app

import (
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

func registerCompletion(cmd *cobra.Command, flag string, complete cobra.CompletionFunc) {
	if err := cmd.RegisterFlagCompletionFunc(flag, complete); err != nil {
		panic(err) // the flag is undefined or already registered
	}
}

func filterCompletions(candidates []string, prefix string) ([]string, cobra.ShellCompDirective) {
	matches := slices.DeleteFunc(candidates, func(candidate string) bool { return !strings.HasPrefix(candidate, prefix) })
	return matches, cobra.ShellCompDirectiveNoFileComp
}

func (o *globalOptions) completeContexts(_ *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
	kubeconfig, _ := o.clientConfig().RawConfig()
	return filterCompletions(slices.Sorted(maps.Keys(kubeconfig.Contexts)), prefix)
}

func completePresets(_ *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
	return filterCompletions(presetNames(), prefix)
}
