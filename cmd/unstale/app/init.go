package app

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/util/sets"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/diagnosis/scan"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

func newInitCommand(global *globalOptions) *cobra.Command {
	o := &targetOptions{globalOptions: global}
	var output printer.Format
	cmd := &cobra.Command{
		Use:   "init RESOURCE",
		Short: "Generate a configuration for a resource without a preset",
		Long: `Search a custom resource for node names, and print a configuration for the
locations that have them. Its comments list the names without a Node. They are
only possibly stale: they could be the nodes of another cluster, or history that
is kept on purpose. The targets are therefore never trusted. Objects that
represent machines, such as Karpenter's NodeClaims, get no target, because
deleting one terminates its machine. Neither does what a preset only reports.

For configmaps, only labels are searched. Each target is limited to one label in
one namespace, because all products share that resource.

--namespace and --selector limit the search, but not the generated targets. This
command changes nothing.`,
		Example: `  unstale init gpupools.acme.io >unstale.yaml
  unstale sweep --config unstale.yaml --node worker-7`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return runInit(cmd, args[0], o, output) },
	}
	o.addScopeFlags(cmd)
	addManifestOutputFlag(cmd, &output)
	return cmd
}

func runInit(cmd *cobra.Command, resourceName string, o *targetOptions, output printer.Format) error {
	client, err := o.newClient(cmd)
	if err != nil {
		return err
	}
	api, err := discoverAPI(cmd.Context(), client)
	if err != nil {
		return err
	}
	resource, err := api.resolve(resourceName, nil)
	if err != nil {
		return err
	}
	if err := checkDiscoverable(resource, o.scope()); err != nil {
		return err
	}
	found, err := scan.Find(cmd.Context(), client, resource, o.scope(), reportOnlyTargets())
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(found.Locations, func(l scan.Location) bool { return l.Unsupported(resource) == "" }) {
		// Even the examples in an empty configuration would lead to the removal that the preset avoids.
		if reported := scan.ReportOnlyFor(reportOnlyTargets(), resource); len(reported) > 0 {
			return usageErrorf("unstale generates no target for %s, because the preset %s only reports its per-node state. Its manual step is: %s",
				resource, reported[0].Preset, reported[0].ManualStep)
		}
		fmt.Fprintln(cmd.ErrOrStderr(), "Warning: no target was generated. The comments in the YAML output say why.")
	}
	listsAllNames := found.Complete && o.scope() == scan.Scope{}
	return printer.Manifests(cmd.OutOrStdout(), output, formatConfig(resource, found.Locations, listsAllNames))
}

func checkDiscoverable(resource kube.APIResource, scope scan.Scope) error {
	isOffLimits := resource.Group == "" && slices.Contains([]string{"nodes", "pods", "secrets"}, resource.Resource)
	switch {
	case isOffLimits || status.IsStorage(resource.GroupResource()):
		return usageErrorf("unstale generates no targets for %s, because removing them is not safe", resource)
	case !scope.Includes(resource):
		return usageErrorf("%s is cluster-scoped; omit --namespace", resource)
	}
	return nil
}

// formatConfig returns a configuration file. Each location gets its own target, so that the user trusts them one by one.
func formatConfig(resource kube.APIResource, locations []scan.Location, listsAllNames bool) string {
	const maxBaseLength = 45 // leaves room for the suffixes within a DNS label
	base := strings.TrimRight(resource.Resource[:min(len(resource.Resource), maxBaseLength)], "-")
	uses := map[string]int{}
	writeTarget := func(out *printer.Buffer, prefix, name string) {
		if uses[name]++; uses[name] > 1 {
			name = fmt.Sprintf("%s-%d", name, uses[name])
		}
		out.Printf("%s- name: %s\n%s  resource: {group: %s, version: %s, resource: %s}\n",
			prefix, name, prefix, yamlString(resource.Group), resource.Version, resource.Resource)
	}

	var skipped, entries, objects printer.Buffer
	possiblyStale, inUse := sets.New[string](), 0 // in the generated targets
	for _, location := range locations {
		reason := location.Unsupported(resource)
		if reason == "" {
			possiblyStale.Insert(location.PossiblyStale...)
			inUse += len(location.Unrelated)
		}
		switch {
		case reason != "":
			writeLocationComment(&skipped, &location)
			skipped.Printf("# No target can cover it: %s.\n", reason)
			if location.ReportOnly != nil {
				skipped.Printf("# Its manual step is: %s\n", location.ReportOnly.ManualStep)
			} else if len(location.PossiblyStale) > 0 && !location.Machines {
				skipped.Printf("# If the product no longer needs a name, remove it by hand: %s.\n", location.Describe(resource))
			}
			skipped.Printf("#\n")
		case location.NodeName != nil:
			writeLocationComment(&objects, &location)
			writeTarget(&objects, "", base)
			if location.Namespace != "" {
				objects.Printf("  namespace: %s\n  labelSelector: %s\n", yamlString(location.Namespace), location.NodeName.Label)
			}
			objects.Printf("  nodeName: {%s}\n", formatNodeName(location.NodeName))
		case location.Path == document.FinalizersPath:
			writeLocationComment(&entries, &location)
			writeTarget(&entries, "", base+"-finalizers")
			entries.Printf("  paths:\n  - path: %s\n    pattern: '%s'\n", location.Path, location.Pattern())
		default:
			writeLocationComment(&entries, &location)
			writeTarget(&entries, "", base+"-status")
			entries.Printf("  paths:\n  - path: %s\n", location.Path)
			if location.NodeField != "" {
				entries.Printf("    nodeField: '%s'\n", location.NodeField)
			}
		}
	}

	var targets string
	if text := entries.String(); text != "" {
		targets += "entries:\n" + text
	}
	if text := objects.String(); text != "" {
		targets += "objects:\n" + text
	}

	var header printer.Buffer
	header.Printf("# Generated for %s.\n#\n", resource)
	if targets != "" {
		header.Printf(`# These targets remove only names that are known to have been Nodes. For each
# name below, decide: was it a node of this cluster, and does the product still
# need its entry? The records of finished jobs, for example, are meant to stay.
#
# To clean up once, leave this file as it is. This shows a plan, and asks:
#   unstale sweep --config FILE --node NAME
#
`)
		// --trusted also removes the names that were not searched, and those that are probably in use.
		if listsAllNames && inUse == 0 && len(possiblyStale) > 1 {
			header.Printf(`# Only if every name below was a node of this cluster, and none of their entries
# is needed, remove them all at once. This also shows a plan, and asks:
#   unstale sweep --config FILE --trusted
#
`)
		} else if len(possiblyStale) > 1 {
			header.Printf(`# Do not remove all names at once. That would include those that were not
# searched, or that are probably in use. Repeat --node instead.
#
`)
		}
		header.Printf(`# Only for unattended use: set the mode to Enforce, or copy the fields after mode
# into the Helm chart's config value. Add "trusted: true" to a target only if all
# its names are this cluster's nodes, and no entry is needed once its node is gone.
#
`)
	}
	if !listsAllNames {
		header.Printf("# Only a part of the resource was searched, so it may hold other names too.\n#\n")
	}
	var examples printer.Buffer
	if len(locations) == 0 {
		header.Printf("# No per-node state was recognized. If you know where the node names are,\n# adapt one of the examples below.\n#\n")
		examples.Printf("# entries:\n")
		writeTarget(&examples, "# ", base+"-status")
		examples.Printf("#   paths: [{path: status.nodes}]\n# objects:\n")
		writeTarget(&examples, "# ", base)
		examples.Printf("#   nodeName: {field: spec.node}\n")
	}
	return header.String() + skipped.String() +
		fmt.Sprintf("apiVersion: %s\nkind: %s\nmode: Report\n", config.APIVersion, config.Kind) + targets + examples.String()
}

// yamlString quotes a name that YAML would take for another type, such as 123 or no.
func yamlString(name string) string {
	text, _ := yaml.Marshal(name) // cannot fail for a string
	return strings.TrimSpace(string(text))
}

func formatNodeName(source *status.NodeNameSource) string {
	switch {
	case bool(source.Name):
		return "name: {}"
	case source.Label != "":
		return "label: " + source.Label
	}
	return "field: " + source.Field.String()
}

// writeLocationComment lists the names that the user must review.
func writeLocationComment(out *printer.Buffer, location *scan.Location) {
	writeList := func(heading string, names []string) {
		if len(names) > 0 {
			out.Printf("# %s\n", heading)
		}
		for _, name := range names {
			out.Printf("#   %s\n", printer.Quote(name))
		}
	}
	total := location.Existing + len(location.PossiblyStale) + len(location.Unrelated)
	out.Printf("# %s: %d of %d names are existing Nodes.\n", location.Path, location.Existing, total)
	writeList("Possibly stale:", location.PossiblyStale)
	writeList("Probably in use, so exclude them before you trust a target:", location.Unrelated)
}
