package app

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/scan"
)

func newInitCommand(global *globalOptions) *cobra.Command {
	o := &targetOptions{globalOptions: global}
	var output printer.Format
	cmd := &cobra.Command{
		Use:   "init RESOURCE",
		Short: "Generate a configuration for a resource without a preset",
		Long: `Search a custom resource for node names, and print a configuration for the locations that have them. Its comments
list the names without a Node. Review them, because some may never have been node names. A target is not
trusted if its location is uncertain, for example because most of its names have no Node.

--namespace and --selector limit the search, but not the generated targets. This command changes nothing.`,
		Example: `  unstale init gpupools.acme.io >unstale.yaml
  unstale plan --config unstale.yaml`,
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
	resource, err := discoverResource(cmd.Context(), client, resourceName)
	if err != nil {
		return err
	}
	text, err := generateConfig(cmd.Context(), client, resource, o.scope())
	if err != nil {
		return err
	}
	return printer.Manifests(cmd.OutOrStdout(), output, text)
}

// generateConfig returns a configuration file with targets for the locations in a resource that hold node names.
func generateConfig(ctx context.Context, client *kube.Client, resource kube.APIResource, scope scan.Scope) (string, error) {
	if !scope.Includes(resource) {
		return "", usageErrorf("%s is cluster-scoped; omit --namespace", resource)
	}
	tracker := liveness.NewTracker(client, nil)
	nodes, err := scan.ReadNodes(ctx, tracker, nil)
	if err != nil {
		return "", err
	}
	found, err := scan.Find(ctx, client, nodes, resource, scope)
	if err != nil {
		return "", kube.Explain(err)
	}
	locations := found.Locations
	if len(locations) == 0 {
		return "", fmt.Errorf("no per-node entries were found in %s; discovery needs at least two existing Nodes in one location, among names that resemble theirs; to find a specific node, use the why command", resource)
	}

	for i := range locations {
		// An alias of an existing Node, such as its hostname, is not stale.
		locations[i].ExcludeAliases(tracker)
		if !found.Complete { // the unread objects may hold names that are not node names
			locations[i].Uncertain = true
		}
	}
	return formatConfig(resource, locations)
}

// unsupportedReason returns why no target can be generated for a location, or "" if one can.
func unsupportedReason(resource kube.APIResource, location *scan.Location) string {
	switch {
	case strings.Contains(location.Path, "*"):
		return "paths cannot contain wildcards"
	case location.Ambiguous:
		return "both " + location.NodeField + " and another field hold node names"
	case location.Path == document.FinalizersPath && !location.HasValidPattern():
		return "the text around the node names does not identify the finalizers of one controller"
	case strings.HasPrefix(location.Path, "status") && !resource.HasStatus:
		return "the resource has no status subresource"
	}
	return ""
}

// formatConfig fails if no location is supported. locations must not be empty.
func formatConfig(resource kube.APIResource, locations []scan.Location) (string, error) {
	var comments printer.Buffer
	entries, objects := map[string]string{}, map[string]string{} // the YAML of each target, by name
	for _, location := range locations {
		if reason := unsupportedReason(resource, &location); reason != "" {
			comments.Printf("# %s also has node names, but was left out because %s.\n#\n", location.Path, reason)
			continue
		}
		writeLocationComment(&comments, &location)

		// All locations in the status share a target, except that uncertain ones need an untrusted target.
		name := resource.Resource
		if location.Path == document.FinalizersPath {
			name += "-finalizers"
		} else if location.Path != "" {
			name += "-status"
		}
		if location.Uncertain {
			name += "-uncertain"
		}
		// A target cannot repeat a path, so each pattern of finalizers needs its own.
		for base, suffix := name, 2; location.Path == document.FinalizersPath && entries[name] != ""; suffix++ {
			name = fmt.Sprintf("%s-%d", base, suffix)
		}

		header := printer.Sprintf("- name: %s\n  resource: {group: %s, version: %s, resource: %s}\n",
			name, resource.Group, resource.Version, resource.Resource)
		if !location.Uncertain {
			header += "  trusted: true\n"
		}
		if location.Path == "" { // the objects themselves are named after nodes
			objects[name] = header + "  nodeName: {name: {}}\n"
			continue
		}
		entries[name] = cmp.Or(entries[name], header+"  paths:\n") + printer.Sprintf("  - path: %s\n", location.Path)
		if location.NodeField != "" {
			entries[name] += printer.Sprintf("    nodeField: %s\n", location.NodeField)
		}
		if pattern := location.Pattern(); pattern != "" {
			entries[name] += printer.Sprintf("    pattern: '%s'\n", pattern)
		}
	}
	targets := formatTargets("entries", entries) + formatTargets("objects", objects)
	if targets == "" {
		example := &locations[0]
		return "", fmt.Errorf("%s has node names in %s, but no target can be generated because %s",
			resource, example.Path, unsupportedReason(resource, example))
	}

	var file strings.Builder
	fmt.Fprintf(&file, "# Generated for %s. Review this file, and pass it to plan with --config.\n", resource)
	file.WriteString("# Then change the mode to Enforce, and pass it to sweep.\n#\n")
	file.WriteString(comments.String())
	file.WriteString("# For the Helm chart, copy the fields after mode into the config value.\n")
	fmt.Fprintf(&file, "apiVersion: %s\nkind: %s\nmode: Report\n", config.APIVersion, config.Kind)
	file.WriteString(targets)
	return file.String(), nil
}

func formatTargets(field string, targets map[string]string) string {
	if len(targets) == 0 {
		return ""
	}
	text := field + ":\n"
	for _, name := range slices.Sorted(maps.Keys(targets)) {
		text += targets[name]
	}
	return text
}

// writeLocationComment lists the names that the user must review before a sweep.
func writeLocationComment(out *printer.Buffer, location *scan.Location) {
	writeList := func(heading string, names []string) {
		if len(names) > 0 {
			out.Printf("# %s\n", heading)
		}
		for _, name := range names {
			out.Printf("#   %s\n", printer.Quote(name))
		}
	}

	totalNames := location.Existing + len(location.Stale) + len(location.Unverified)
	out.Printf("# %s: %d of %d names are existing Nodes.\n", cmp.Or(location.Path, "metadata.name"), location.Existing, totalNames)
	if location.Uncertain {
		out.Printf("# This location is uncertain, so its target is not trusted. It removes only names that were observed as Nodes.\n")
		writeList("To also remove the following names, verify that all of them were nodes, and then set trusted: true.", location.Stale)
	} else {
		writeList("The entries of the following names will be removed. Verify that all of them were nodes.", location.Stale)
	}
	writeList("The pattern also matches these finalizers, which may be in use. Exclude them before you trust the target.", location.Unrelated)
	out.Printf("#\n")
}
