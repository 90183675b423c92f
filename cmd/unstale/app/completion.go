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

// registerCompletion sets the shell completion of a flag. It panics on failure, which is a programming error.
func registerCompletion(cmd *cobra.Command, flag string, complete cobra.CompletionFunc) {
	if err := cmd.RegisterFlagCompletionFunc(flag, complete); err != nil {
		panic(err) // the flag is undefined or already registered
	}
}

// filterCompletions returns the candidates that start with the prefix. It also returns a directive that stops the shell
// from offering file names. It modifies the candidates slice.
func filterCompletions(candidates []string, prefix string) ([]string, cobra.ShellCompDirective) {
	matches := slices.DeleteFunc(candidates, func(candidate string) bool { return !strings.HasPrefix(candidate, prefix) })
	return matches, cobra.ShellCompDirectiveNoFileComp
}

// queryCompletions calls the query function to read completion candidates from the cluster. The query times out after
// completionTimeout. Completion is best effort, so queryCompletions returns nil if no cluster is configured.
func (o *globalOptions) queryCompletions(cmd *cobra.Command, query func(context.Context, *kube.Client) []string) []string {
	ctx, cancel := context.WithTimeout(cmd.Context(), deadline.Of(completionTimeout))
	defer cancel()

	client, err := o.newClient(cmd)
	if err != nil {
		return nil
	}
	return query(ctx, client)
}

// listNames returns the names of all objects of a resource. If the list fails, it returns the names read so far.
func listNames(ctx context.Context, client *kube.Client, resource schema.GroupVersionResource) []string {
	var names []string
	addName := func(obj *metav1.PartialObjectMetadata) error {
		names = append(names, obj.Name)
		return nil
	}
	_ = kube.EachMetadata(ctx, client, kube.Ref{Resource: resource}, metav1.ListOptions{}, addName)
	return names
}

// completeContexts offers the contexts of the kubeconfig.
func (o *globalOptions) completeContexts(_ *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
	kubeconfig, _ := o.clientConfig().RawConfig() // completion is best effort
	contexts := slices.Sorted(maps.Keys(kubeconfig.Contexts))
	return filterCompletions(contexts, prefix)
}

// completeNamespaces offers the namespaces of the cluster.
func (o *globalOptions) completeNamespaces(cmd *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
	names := o.queryCompletions(cmd, func(ctx context.Context, client *kube.Client) []string {
		return listNames(ctx, client, kube.Namespaces)
	})
	return filterCompletions(names, prefix)
}

// completeNodes offers the existing Nodes, and the deleted nodes that agents report as stale. If the user has typed a
// resource type, as in "node/wor", completeNodes prepends that type to each candidate.
func (o *globalOptions) completeNodes(cmd *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
	typePrefix := ""
	if resource, _, ok := strings.Cut(prefix, "/"); ok {
		typePrefix = resource + "/"
	}

	var candidates []string
	for _, name := range o.queryCompletions(cmd, listExistingAndStaleNodes) {
		// Any agent can write a SweepReport, so do not pass arbitrary text from it to the shell.
		if len(validation.IsDNS1123Subdomain(name)) == 0 {
			candidates = append(candidates, typePrefix+name)
		}
	}
	return filterCompletions(candidates, prefix)
}

// listExistingAndStaleNodes returns the names of all Nodes, plus the stale names in all SweepReports. The result is
// sorted and has no duplicates. Errors are ignored.
func listExistingAndStaleNodes(ctx context.Context, client *kube.Client) []string {
	names := sets.New(listNames(ctx, client, kube.Nodes)...)
	reports, _ := client.FindReports(ctx, "")
	for _, report := range reports {
		for _, target := range report.Status.Targets {
			names.Insert(target.StaleNames...)
		}
	}
	return sets.List(names)
}

// completeTargets offers the presets, and the custom resources of the cluster.
func (o *globalOptions) completeTargets(cmd *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
	var candidates []string
	for _, preset := range builtinPresets() {
		candidates = append(candidates, cobra.CompletionWithDesc(preset.Name, preset.Summary))
	}
	candidates = append(candidates, o.queryCompletions(cmd, listCustomResources)...)
	return filterCompletions(candidates, prefix)
}

// listCustomResources returns the names of the custom resources that the cluster serves. It ignores errors.
func listCustomResources(ctx context.Context, client *kube.Client) []string {
	var names []string
	resources, _, _ := client.PreferredResources(ctx)
	for _, resource := range resources {
		if resource.IsCustom() {
			names = append(names, resource.String())
		}
	}
	return names
}
