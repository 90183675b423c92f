package app

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/cmd/unstale/printer"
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
list the names without a Node. Review them, because some may never have been node names.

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
	locations, _, err := scan.Find(ctx, client, nodes, resource, scope)
	if err != nil {
		return "", kube.Explain(err)
	}
	if len(locations) == 0 {
		return "", fmt.Errorf("no per-node entries were found in %s; a map or list must name at least two existing Nodes, and those must make up half of its names", resource)
	}
	tracker := liveness.NewTracker(client, nil)
	tracker.Load(ctx)
	if err := tracker.WatchErr(); err != nil {
		return "", kube.Explain(err)
	}
	for i := range locations {
		locations[i].ExcludeAliases(tracker.Source(nil))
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
	case l.Path != "" && !resource.HasStatus:
		return "the resource has no status subresource"
	}
	return ""
}

// formatConfig returns a configuration file with trusted targets for the locations. Its comments list the stale names
// and the unsupported locations. It fails if no location is supported.
func formatConfig(resource kube.APIResource, locations []scan.Location) (string, error) {
	var comments, entries, objects strings.Builder
	target := func(name string) string {
		return fmt.Sprintf("- name: %s\n  resource: {group: %s, version: %s, resource: %s}\n", name, resource.Group, resource.Version, resource.Resource)
	}
	for _, l := range locations {
		if reason := unsupportedReason(resource, &l); reason != "" {
			fmt.Fprintf(&comments, "# %s also has node names, but was left out because %s.\n#\n", l.Path, reason)
			continue
		}
		path := l.Path
		if path == "" {
			path = "metadata.name"
			fmt.Fprintf(&objects, "objects:\n%s  nodeName: {name: {}}\n  trusted: true\n", target(resource.Resource))
		} else {
			if entries.Len() == 0 {
				fmt.Fprintf(&entries, "entries:\n%s  trusted: true\n  paths:\n", target(resource.Resource+"-status"))
			}
			fmt.Fprintf(&entries, "  - path: %s\n", path)
			if l.NodeField != "" {
				fmt.Fprintf(&entries, "    nodeField: %s\n", l.NodeField)
			}
		}
		fmt.Fprintf(&comments, "# %s: %d of %d names are existing Nodes.\n", path, l.Existing, l.Existing+len(l.Stale))
		if len(l.Stale) > 0 {
			comments.WriteString("# The entries of the following names will be removed. Verify that all of them were nodes.\n")
		}
		for _, name := range l.Stale {
			fmt.Fprintf(&comments, "#   %s\n", printer.Quote(name))
		}
		comments.WriteString("#\n")
	}
	if entries.Len()+objects.Len() == 0 {
		return "", fmt.Errorf("%s has node names in %s, but no target can be generated because %s", resource, locations[0].Path, unsupportedReason(resource, &locations[0]))
	}
	return fmt.Sprintf(`# Generated for %s. Review this file, and then pass it to plan and sweep with --config.
#
%s# For the Helm chart, copy the fields after kind into the config value.
apiVersion: %s
kind: %s
%s%s`, resource, comments.String(), config.APIVersion, config.Kind, entries.String(), objects.String()), nil
}
