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

	"github.com/unstale/unstale/status/kube"
)

// completionTimeout keeps the shell responsive if the API server is unreachable.
const completionTimeout = 5 * time.Second

func registerCompletion(cmd *cobra.Command, flag string, complete cobra.CompletionFunc) {
	if err := cmd.RegisterFlagCompletionFunc(flag, complete); err != nil {
		panic(err) // the flag is undefined or already registered
	}
}

// filterCompletions returns the candidates that start with prefix. It modifies the slice.
func filterCompletions(candidates []string, prefix string) ([]string, cobra.ShellCompDirective) {
	return slices.DeleteFunc(candidates, func(c string) bool { return !strings.HasPrefix(c, prefix) }), cobra.ShellCompDirectiveNoFileComp
}

// queryCompletions calls query if a cluster is configured. Completion is best effort, so errors are ignored.
func (o *globalOptions) queryCompletions(cmd *cobra.Command, query func(context.Context, *kube.Client)) {
	ctx, cancel := context.WithTimeout(cmd.Context(), completionTimeout)
	defer cancel()
	if client, err := o.newClient(cmd); err == nil {
		query(ctx, client)
	}
}

// listNames returns the names of all objects of a resource. It ignores errors.
func listNames(ctx context.Context, client *kube.Client, resource schema.GroupVersionResource) (names []string) {
	_ = kube.EachMetadata(ctx, client, kube.Ref{Resource: resource}, metav1.ListOptions{}, func(obj *metav1.PartialObjectMetadata) error {
		names = append(names, obj.Name)
		return nil
	})
	return names
}

func (o *globalOptions) completeContexts(_ *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
	raw, _ := o.clientConfig().RawConfig()
	return filterCompletions(slices.Sorted(maps.Keys(raw.Contexts)), prefix)
}

func (o *globalOptions) completeNamespaces(cmd *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
	var names []string
	o.queryCompletions(cmd, func(ctx context.Context, client *kube.Client) {
		names = listNames(ctx, client, kube.Namespaces)
	})
	return filterCompletions(names, prefix)
}

// completeNodes offers existing Nodes, and the deleted ones that agents report as stale.
func (o *globalOptions) completeNodes(cmd *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
	names := sets.New[string]()
	o.queryCompletions(cmd, func(ctx context.Context, client *kube.Client) {
		names.Insert(listNames(ctx, client, kube.Nodes)...)
		reports, _ := client.FindReports(ctx, "")
		for _, report := range reports {
			for _, target := range report.Status.Targets {
				names.Insert(target.StaleNames()...)
			}
		}
	})
	typePrefix := prefix[:strings.IndexByte(prefix, '/')+1] // such as "node/", or empty
	var candidates []string
	for _, name := range sets.List(names) {
		// Any agent can write the report, so do not pass arbitrary text to the shell.
		if len(validation.IsDNS1123Subdomain(name)) == 0 {
			candidates = append(candidates, typePrefix+name)
		}
	}
	return filterCompletions(candidates, prefix)
}

// completeTargets offers presets and custom resources.
func (o *globalOptions) completeTargets(cmd *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
	var candidates []string
	for _, preset := range builtinPresets() {
		candidates = append(candidates, cobra.CompletionWithDesc(preset.Name, preset.Summary))
	}
	o.queryCompletions(cmd, func(ctx context.Context, client *kube.Client) {
		resources, _, _ := client.PreferredResources(ctx)
		for _, resource := range resources {
			if resource.IsCustom() {
				candidates = append(candidates, resource.String())
			}
		}
	})
	return filterCompletions(candidates, prefix)
}
