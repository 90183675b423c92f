package app

import (
	"cmp"
	"context"
	"fmt"
	"io"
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
		RunE: func(cmd *cobra.Command, args []string) error {
			client, err := o.newClient(cmd)
			if err != nil {
				return err
			}
			api, err := lazyDiscovery(cmd.Context(), client)()
			if err != nil {
				return err
			}
			resource, err := api.resolve(args[0], nil)
			if err != nil {
				return err
			}
			text, err := generateConfig(cmd.Context(), client, resource, o.scope())
			if err != nil {
				return err
			}
			return printer.Manifests(cmd.OutOrStdout(), output, text)
		},
	}
	o.addScopeFlags(cmd)
	addManifestOutputFlag(cmd, &output)
	return cmd
}

// generateConfig searches a resource, and returns a configuration file for the locations that have node names.
func generateConfig(ctx context.Context, client *kube.Client, resource kube.APIResource, scope scan.Scope) (string, error) {
	if !scope.Includes(resource) {
		return "", usageErrorf("%s is cluster-scoped; omit --namespace", resource)
	}
	nodes, err := scan.ReadNodes(ctx, client)
	if err != nil {
		return "", err
	}
	locations, complete, err := scan.Find(ctx, client, nodes, resource, scope)
	if err != nil {
		return "", kube.Explain(err)
	}
	if len(locations) == 0 {
		return "", fmt.Errorf("no per-node entries were found in %s; discovery needs at least two existing Nodes in one location, among names that resemble theirs; to find a specific node, use the why command", resource)
	}
	tracker := liveness.NewTracker(client, nil)
	tracker.Load(ctx)
	if err := tracker.WatchErr(); err != nil {
		return "", kube.Explain(err)
	}
	for i := range locations {
		locations[i].ExcludeAliases(tracker.Source(nil))
		if !complete { // the unread objects may hold names that are not node names
			locations[i].Uncertain = true
		}
	}
	return formatConfig(resource, locations)
}

// unsupportedReason returns why no target can be generated for a location, or "".
func unsupportedReason(resource kube.APIResource, l *scan.Location) string {
	switch {
	case strings.Contains(l.Path, "*"):
		return "paths cannot contain wildcards"
	case l.Ambiguous:
		return "both " + l.NodeField + " and another field hold node names"
	case l.Path == document.FinalizersPath && !l.HasValidPattern():
		return "the text around the node names does not identify the finalizers of one controller"
	case strings.HasPrefix(l.Path, "status") && !resource.HasStatus:
		return "the resource has no status subresource"
	}
	return ""
}

// formatConfig returns a configuration file with targets for the locations. Its comments list the stale names and the
// unsupported locations. It fails if no location is supported.
func formatConfig(resource kube.APIResource, locations []scan.Location) (string, error) {
	var comments strings.Builder
	entries, objects := map[string]string{}, map[string]string{} // YAML by target name
	for _, l := range locations {
		if reason := unsupportedReason(resource, &l); reason != "" {
			fmt.Fprintf(&comments, "# %s also has node names, but was left out because %s.\n#\n", l.Path, reason)
			continue
		}
		writeLocationComment(&comments, &l)
		name := targetNameFor(resource, &l)
		// A target cannot repeat a path, so each finalizer pattern needs its own.
		for base, i := name, 2; l.Path == document.FinalizersPath && entries[name] != ""; i++ {
			name = fmt.Sprintf("%s-%d", base, i)
		}
		header := fmt.Sprintf("- name: %s\n  resource: {group: %s, version: %s, resource: %s}\n", name, resource.Group, resource.Version, resource.Resource)
		if !l.Uncertain {
			header += "  trusted: true\n"
		}
		if l.Path == "" {
			objects[name] = header + "  nodeName: {name: {}}\n"
			continue
		}
		entries[name] = cmp.Or(entries[name], header+"  paths:\n") + "  - path: " + l.Path + "\n"
		if l.NodeField != "" {
			entries[name] += "    nodeField: " + l.NodeField + "\n"
		}
		if pattern := l.Pattern(); pattern != "" {
			entries[name] += "    pattern: '" + pattern + "'\n"
		}
	}
	if len(entries)+len(objects) == 0 {
		return "", fmt.Errorf("%s has node names in %s, but no target can be generated because %s", resource, locations[0].Path, unsupportedReason(resource, &locations[0]))
	}
	return fmt.Sprintf(`# Generated for %s. Review this file, and then pass it to plan and sweep with --config.
#
%s# For the Helm chart, copy the fields after kind into the config value.
apiVersion: %s
kind: %s
%s%s`, resource, comments.String(), config.APIVersion, config.Kind, formatTargets("entries", entries), formatTargets("objects", objects)), nil
}

// targetNameFor returns the name of the target for a location. Locations in the status share a target if they are equally
// certain.
func targetNameFor(resource kube.APIResource, l *scan.Location) string {
	name := resource.Resource
	if l.Path == document.FinalizersPath {
		name += "-finalizers"
	} else if l.Path != "" {
		name += "-status"
	}
	if l.Uncertain {
		name += "-uncertain"
	}
	return name
}

// formatTargets returns a field with the targets sorted by name, or "" if there are none.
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

// writeLocationComment describes the evidence for a location, and lists the names to review.
func writeLocationComment(w io.Writer, l *scan.Location) {
	writeList := func(heading string, names []string) {
		if len(names) > 0 {
			fmt.Fprintf(w, "# %s\n", heading)
		}
		for _, name := range names {
			fmt.Fprintf(w, "#   %s\n", printer.Quote(name))
		}
	}
	fmt.Fprintf(w, "# %s: %d of %d names are existing Nodes.\n", cmp.Or(l.Path, "metadata.name"), l.Existing, l.Existing+len(l.Stale))
	if l.Uncertain {
		fmt.Fprintln(w, "# This location is uncertain, so its target is not trusted. It removes only names that were observed as Nodes.")
		writeList("To also remove the following names, verify that all of them were nodes, and then set trusted: true.", l.Stale)
	} else {
		writeList("The entries of the following names will be removed. Verify that all of them were nodes.", l.Stale)
	}
	writeList("The pattern also matches these finalizers, which may be in use. Exclude them before you trust the target.", l.Unrelated)
	fmt.Fprintln(w, "#")
}
