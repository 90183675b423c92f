package app

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status/kube"
)

// completionTimeout limits all requests of one completion, because the shell is frozen until it ends.
const completionTimeout = 3 * time.Second

// pluginCompletionHelp is needed because kubectl ignores the scripts, and krew installs only one name.
const pluginCompletionHelp = `
The script completes the command "unstale". To complete "kubectl unstale",
enable kubectl's own completion instead, and create this link:

  cd "$(dirname "$(command -v kubectl-unstale)")"
  ln -s kubectl-unstale kubectl_complete-unstale
`

func addCompletionCommand(root *cobra.Command) {
	root.InitDefaultCompletionCmd()
	completion, _, _ := root.Find([]string{"completion"})
	for _, cmd := range append([]*cobra.Command{completion}, completion.Commands()...) {
		cmd.Long += pluginCompletionHelp
	}
}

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
	return filterCompletions(config.PresetNames(), prefix)
}

// completeNames completes the names that find returns. find ignores errors, because a shell has no place to show them.
func completeNames(find func(*cobra.Command) []string) cobra.CompletionFunc {
	return func(cmd *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
		ctx, cancel := context.WithTimeout(cmd.Context(), deadline.Of(completionTimeout))
		defer cancel()
		cmd.SetContext(ctx)
		// Any agent can write a name into a SweepReport, and some completion scripts expand what they get.
		names := slices.DeleteFunc(find(cmd), func(name string) bool { return len(validation.IsDNS1123Subdomain(name)) > 0 })
		return filterCompletions(sets.List(sets.New(names...)), prefix)
	}
}

// completeOnlyArgument is like completeNames, for a command that takes one argument.
func completeOnlyArgument(find func(*cobra.Command) []string) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
		if len(args) > 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return completeNames(find)(cmd, args, prefix)
	}
}

// namesOf returns a function that lists the objects of a cluster-scoped resource.
func (o *globalOptions) namesOf(resource schema.GroupVersionResource) func(*cobra.Command) []string {
	return func(cmd *cobra.Command) (names []string) {
		client, err := o.apiClient(cmd)
		if err != nil {
			return nil
		}
		_ = kube.EachMetadata(cmd.Context(), client, kube.Ref{Resource: resource}, metav1.ListOptions{}, func(obj *metav1.PartialObjectMetadata) error {
			names = append(names, obj.Name)
			return nil
		})
		return names
	}
}

// nodeNames returns the existing Nodes, and the deleted ones that agents remember.
func (o *globalOptions) nodeNames(cmd *cobra.Command) []string {
	names := o.namesOf(kube.Nodes)(cmd)
	client, err := o.apiClient(cmd)
	if err != nil {
		return nil
	}
	reports, _ := client.FindReports(cmd.Context(), "")
	for _, report := range reports {
		for _, node := range report.Status.DeletedNodes {
			names = append(names, node.Name)
		}
		for _, target := range report.Status.Targets {
			names = append(names, target.StaleNames...)
		}
	}
	return names
}

func (o *globalOptions) customResourceNames(cmd *cobra.Command) (names []string) {
	client, err := o.apiClient(cmd)
	if err != nil {
		return nil
	}
	resources, _, _ := client.PreferredResources(cmd.Context())
	for _, resource := range resources {
		if resource.IsCustom() {
			names = append(names, resource.String())
		}
	}
	return names
}

// targetNames returns the presets and targets that a plan or a sweep with these flags accepts as arguments.
func (o *targetOptions) targetNames(cmd *cobra.Command) []string {
	if o.configFile != "" {
		cfg, err := o.readConfig(cmd, o.configFile)
		if err != nil {
			return nil
		}
		names := slices.Clone(cfg.Presets)
		for _, target := range cfg.StatusTargets() {
			names = append(names, config.ArgumentFor(&target))
		}
		return names
	}
	names := config.PresetNames()
	if o.removes {
		return names
	}
	if client, err := o.apiClient(cmd); err == nil {
		reports, _ := client.FindReports(cmd.Context(), "")
		for _, release := range o.readReleases(cmd, reports...) {
			for _, target := range release.OwnTargets() {
				names = append(names, target.Name)
			}
		}
	}
	return names
}
