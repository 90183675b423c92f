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
		RunE: func(cmd *cobra.Command, args []string) error { return runInit(cmd, args[0], o, output) },
	}
	o.addScopeFlags(cmd)
	addManifestOutputFlag(cmd, &output)
	return cmd
}

// runInit prints a generated configuration for the named resource.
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

// generateConfig searches the objects of a resource for node names, and returns a configuration file. The file has
// targets for the locations that hold node names. A location is a map, a list, or the names of the objects themselves.
// generateConfig fails if it finds no location that a target can cover.
func generateConfig(ctx context.Context, client *kube.Client, resource kube.APIResource, scope scan.Scope) (string, error) {
	if !scope.Includes(resource) {
		return "", usageErrorf("%s is cluster-scoped; omit --namespace", resource)
	}
	nodes, err := scan.ReadNodes(ctx, client)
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
	tracker := liveness.NewTracker(client, nil)
	tracker.Load(ctx)
	if err := tracker.WatchErr(); err != nil {
		return "", kube.Explain(err)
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

// formatConfig returns a configuration file with targets for the locations. Its comments list the stale names and the
// unsupported locations. It fails if no location is supported. locations must not be empty.
func formatConfig(resource kube.APIResource, locations []scan.Location) (string, error) {
	var comments strings.Builder
	targets := generatedTargets{entries: map[string]string{}, objects: map[string]string{}}
	for _, location := range locations {
		if reason := unsupportedReason(resource, &location); reason != "" {
			fmt.Fprintf(&comments, "# %s also has node names, but was left out because %s.\n#\n", location.Path, reason)
			continue
		}
		writeLocationComment(&comments, &location)
		targets.addLocation(resource, &location)
	}
	if len(targets.entries) == 0 && len(targets.objects) == 0 {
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
	file.WriteString(formatTargets("entries", targets.entries))
	file.WriteString(formatTargets("objects", targets.objects))
	return file.String(), nil
}

// generatedTargets holds the YAML of the targets in a generated configuration, by target name.
type generatedTargets struct {
	entries map[string]string // targets that remove entries from maps and lists
	objects map[string]string // targets that delete whole objects
}

// addLocation adds a target for a location. If the location shares its target with an earlier one, it adds a path to
// that target instead.
func (g *generatedTargets) addLocation(resource kube.APIResource, location *scan.Location) {
	name := targetNameFor(resource, location)
	if location.Path == "" { // the objects themselves are named after nodes
		g.objects[name] = formatTargetHeader(name, resource, location) + "  nodeName: {name: {}}\n"
		return
	}

	if location.Path == document.FinalizersPath {
		// A target cannot repeat a path, so each finalizer pattern needs its own target. Find an unused name for it.
		baseName := name
		for suffix := 2; g.entries[name] != ""; suffix++ {
			name = fmt.Sprintf("%s-%d", baseName, suffix)
		}
	}
	if _, exists := g.entries[name]; !exists {
		g.entries[name] = formatTargetHeader(name, resource, location) + "  paths:\n"
	}
	g.entries[name] += formatEntryPath(location)
}

// formatTargetHeader returns the YAML of the fields that all targets have. It adds "trusted: true" unless the location
// is uncertain. An uncertain location may hold names that are not node names.
func formatTargetHeader(name string, resource kube.APIResource, location *scan.Location) string {
	text := "- name: " + name + "\n"
	text += fmt.Sprintf("  resource: {group: %s, version: %s, resource: %s}\n", resource.Group, resource.Version, resource.Resource)
	if !location.Uncertain {
		text += "  trusted: true\n"
	}
	return text
}

// formatEntryPath returns the YAML list item that adds the location to a target's paths.
func formatEntryPath(location *scan.Location) string {
	text := "  - path: " + location.Path + "\n"
	if location.NodeField != "" {
		text += "    nodeField: " + location.NodeField + "\n"
	}
	if pattern := location.Pattern(); pattern != "" {
		text += "    pattern: '" + pattern + "'\n"
	}
	return text
}

// targetNameFor returns the name of the target for a location, such as "gpupools-status". All locations in the status
// get the same name, so that they share a target. An uncertain location gets the suffix "-uncertain", because it needs
// a separate, untrusted target.
func targetNameFor(resource kube.APIResource, location *scan.Location) string {
	name := resource.Resource
	if location.Path == document.FinalizersPath {
		name += "-finalizers"
	} else if location.Path != "" {
		name += "-status"
	}
	if location.Uncertain {
		name += "-uncertain"
	}
	return name
}

// formatTargets returns a top-level YAML field that lists the targets, sorted by name. It returns "" if there are no
// targets. The map holds the YAML list item of each target, keyed by target name.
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

// writeLocationComment writes a YAML comment about a location. The comment counts the names that belong to existing
// Nodes. It also lists the names that the user must review before a sweep.
func writeLocationComment(w io.Writer, location *scan.Location) {
	path := cmp.Or(location.Path, "metadata.name")
	totalNames := location.Existing + len(location.Stale) + len(location.Unverified)
	fmt.Fprintf(w, "# %s: %d of %d names are existing Nodes.\n", path, location.Existing, totalNames)

	staleHeading := "The entries of the following names will be removed. Verify that all of them were nodes."
	if location.Uncertain {
		fmt.Fprintln(w, "# This location is uncertain, so its target is not trusted. It removes only names that were observed as Nodes.")
		staleHeading = "To also remove the following names, verify that all of them were nodes, and then set trusted: true."
	}
	writeCommentList(w, staleHeading, location.Stale)

	const unrelatedHeading = "The pattern also matches these finalizers, which may be in use. Exclude them before you trust the target."
	writeCommentList(w, unrelatedHeading, location.Unrelated)
	fmt.Fprintln(w, "#")
}

// writeCommentList writes a heading and one name per line as a YAML comment. It writes nothing if there are no names.
func writeCommentList(w io.Writer, heading string, names []string) {
	if len(names) == 0 {
		return
	}
	fmt.Fprintf(w, "# %s\n", heading)
	for _, name := range names {
		fmt.Fprintf(w, "#   %s\n", printer.Quote(name))
	}
}
