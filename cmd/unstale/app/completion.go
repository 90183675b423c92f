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

	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status/kube"
)

// completionTimeout keeps the shell responsive if the API server is unreachable.
const completionTimeout = 5 * time.Second

func registerCompletion(cmd *cobra.Command, flag string, complete cobra.CompletionFunc) {
	if err := cmd.RegisterFlagCompletionFunc(flag, complete); err != nil {
		panic(err) // the flag is undefined or already registered
	}
}

func filterCompletions(candidates []string, prefix string) ([]string, cobra.ShellCompDirective) {
	matches := slices.DeleteFunc(candidates, func(candidate string) bool { return !strings.HasPrefix(candidate, prefix) })
	return matches, cobra.ShellCompDirectiveNoFileComp
}

// queryCompletions reads candidates from the cluster. Completion is best effort, so all errors are ignored.
func (o *globalOptions) queryCompletions(cmd *cobra.Command, query func(context.Context, *kube.Client) []string) []string {
	ctx, cancel := context.WithTimeout(cmd.Context(), deadline.Of(completionTimeout))
	defer cancel()

	client, err := o.newClient(cmd)
	if err != nil {
		return nil
	}
	return query(ctx, client)
}

func listNames(ctx context.Context, client *kube.Client, resource schema.GroupVersionResource) []string {
	var names []string
	_ = kube.EachMetadata(ctx, client, kube.Ref{Resource: resource}, metav1.ListOptions{}, func(obj *metav1.PartialObjectMetadata) error {
		names = append(names, obj.Name)
		return nil
	})
	return names
}

func (o *globalOptions) completeContexts(_ *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
	kubeconfig, _ := o.clientConfig().RawConfig()
	return filterCompletions(slices.Sorted(maps.Keys(kubeconfig.Contexts)), prefix)
}

func (o *globalOptions) completeNamespaces(cmd *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
	names := o.queryCompletions(cmd, func(ctx context.Context, client *kube.Client) []string {
		return listNames(ctx, client, kube.Namespaces)
	})
	return filterCompletions(names, prefix)
}

// completeNodes offers the existing Nodes, and those that agents report as stale. It keeps a type, as in "node/wor".
func (o *globalOptions) completeNodes(cmd *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
	typePrefix := ""
	if resource, _, ok := strings.Cut(prefix, "/"); ok {
		typePrefix = resource + "/"
	}

	names := o.queryCompletions(cmd, func(ctx context.Context, client *kube.Client) []string {
		names := sets.New(listNames(ctx, client, kube.Nodes)...)
		reports, _ := client.FindReports(ctx, "")
		for _, report := range reports {
			for _, target := range report.Status.Targets {
				names.Insert(target.StaleNames...)
			}
		}
		return sets.List(names)
	})

	var candidates []string
	for _, name := range names {
		// Any agent can write a SweepReport, so do not pass arbitrary text from it to the shell.
		if len(validation.IsDNS1123Subdomain(name)) == 0 {
			candidates = append(candidates, typePrefix+name)
		}
	}
	return filterCompletions(candidates, prefix)
}

func (o *globalOptions) completeTargets(cmd *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
	var candidates []string
	for _, preset := range builtinPresets() {
		candidates = append(candidates, cobra.CompletionWithDesc(preset.Name, preset.Summary))
	}
	resources := o.queryCompletions(cmd, func(ctx context.Context, client *kube.Client) (names []string) {
		served, _, _ := client.PreferredResources(ctx)
		for _, resource := range served {
			if resource.IsCustom() {
				names = append(names, resource.String())
			}
		}
		return names
	})
	return filterCompletions(append(candidates, resources...), prefix)
}
