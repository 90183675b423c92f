package printer

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

const deletionWarning = `# A target of objects deletes each object together with everything that it owns.
# Keep any object that stands for a disk, other data or an address that you
# still need.
`

// generatedConfig holds the parts of a configuration file.
type generatedConfig struct {
	skipped, entries, objects Buffer
	names                     []string // of the targets
	// possiblyStale and inUse describe the names without a Node in those targets.
	possiblyStale sets.Set[string]
	inUse         int
}

// GeneratedConfig returns a configuration file for what a search of the scope has found. Each location gets its own target, so
// that the user trusts them one by one.
func GeneratedConfig(results []scan.FindResult, scope scan.Scope) string {
	g := &generatedConfig{possiblyStale: sets.New[string]()}
	var resources []string
	listsAllNames, hasLocations := scope == scan.Scope{}, false
	for _, found := range results {
		resources = append(resources, found.Resource.String())
		listsAllNames = listsAllNames && found.Complete
		hasLocations = hasLocations || len(found.Locations) > 0
		g.addResource(&found, len(results) > 1)
	}

	var targets string
	if text := g.entries.String(); text != "" {
		targets += "entries:\n" + text
	}
	if text := g.objects.String(); text != "" {
		targets += deletionWarning + "objects:\n" + text
	}

	var header Buffer
	header.Printf("# Generated for %s.\n#\n", strings.Join(resources, ", "))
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
		if listsAllNames && g.inUse == 0 && len(g.possiblyStale) > 1 {
			header.Printf(`# Only if every name below was a node of this cluster, and none of their entries
# is needed, remove them all at once. This also shows a plan, and asks:
#   unstale sweep --config FILE --trusted
#
`)
		} else if len(g.possiblyStale) > 1 {
			header.Printf(`# Do not remove all names at once. That would include those that were not
# searched, or that are probably in use. Repeat --node instead.
#
`)
		}
		header.Printf(`# Only for unattended use: copy the targets into the Helm chart's config value,
# review what the agents report, and then add these names to enforce:
#   %s
# Add "trusted: true" to a target only if all its names are this cluster's nodes,
# and no entry is needed once its node is gone.
#
`, strings.Join(g.names, ", "))
	}
	if !listsAllNames {
		header.Printf("# Only a part of the resource was searched, so it may hold other names too.\n#\n")
	}
	var examples Buffer
	if !hasLocations {
		header.Printf("# No per-node state was recognized. If you know where the node names are,\n# adapt one of the examples below.\n#\n" + deletionWarning + "#\n")
		examples.Printf("# entries:\n")
		g.startTarget(&examples, "# ", results[0].Resource, "-status")
		examples.Printf("#   paths: [{path: status.nodes}]\n# objects:\n")
		g.startTarget(&examples, "# ", results[0].Resource, "")
		examples.Printf("#   nodeName: {field: spec.node}\n")
	}
	return header.String() + g.skipped.String() +
		fmt.Sprintf("apiVersion: %s\nkind: %s\nenforce: []\n", config.APIVersion, config.Kind) + targets + examples.String()
}

// addResource adds a target or a comment for each location. isOneOfSeveral is true if the comments must name the resource.
func (g *generatedConfig) addResource(found *scan.FindResult, isOneOfSeveral bool) {
	if isOneOfSeveral && len(found.Locations) == 0 {
		g.skipped.Printf("# No per-node state was recognized in %s.\n#\n", found.Resource)
	}
	for _, location := range found.Locations {
		reason := location.Unsupported(found.Resource)
		if reason == "" {
			g.addTarget(found.Resource, &location)
			continue
		}
		if isOneOfSeveral {
			g.skipped.Printf("# In %s:\n", found.Resource)
		}
		writeLocationComment(&g.skipped, &location)
		g.skipped.Printf("# No target was generated for it: %s.\n", reason)
		switch {
		case location.ReportOnly != nil:
			g.skipped.Printf("# Its manual step is: %s\n", scan.FillManualStep(location.ReportOnly.ManualStep, "NODE", "NAME"))
		case location.StorageCheckFailed:
			g.skipped.Printf("# Run this command again once that error is resolved.\n")
		case location.StorageRisk != "" || location.Machines:
		case location.NamesVolumes:
			g.skipped.Printf("# If this kind never stands for data, you can write a target for it.\n")
		case len(location.PossiblyStale) > 0:
			g.skipped.Printf("# If the product no longer needs a name, remove it by hand: %s.\n", location.Describe(found.Resource))
		}
		g.skipped.Printf("#\n")
	}

	if len(found.OtherFields) > 0 {
		g.skipped.Printf("# These fields of %s also name Nodes:\n", found.Resource)
		for _, field := range found.OtherFields {
			g.skipped.Printf("#   %s\n", Quote(field))
		}
		g.skipped.Printf(`# No target was generated for them, because they could be settings, history,
# machines or the placement of workloads. If one is per-node state, see:
# %s
#
`, scan.TargetsURL)
	}
}

var notInLabel = regexp.MustCompile(`[^a-z0-9]`)

func (g *generatedConfig) addTarget(resource kube.APIResource, location *scan.Location) {
	g.possiblyStale.Insert(location.PossiblyStale...)
	g.inUse += len(location.Unrelated)
	if location.NodeName != nil {
		writeLocationComment(&g.objects, location)
		g.startTarget(&g.objects, "", resource, "")
		writeObjectSettings(&g.objects, location)
		return
	}

	field := location.Path[strings.LastIndex(location.Path, ".")+1:]
	suffix := "-" + notInLabel.ReplaceAllString(strings.ToLower(field), "")
	writeLocationComment(&g.entries, location)
	g.startTarget(&g.entries, "", resource, suffix)
	g.entries.Printf("  paths:\n  - path: %s\n", location.Path)
	if location.NodeField != "" {
		g.entries.Printf("    nodeField: '%s'\n", location.NodeField)
	}
	if pattern := location.Pattern(); pattern != "" {
		g.entries.Printf("    pattern: '%s'\n", pattern)
	}
}

// startTarget writes a unique name and the resource. prefix starts each line.
func (g *generatedConfig) startTarget(out *Buffer, prefix string, resource kube.APIResource, suffix string) {
	base := strings.TrimRight(fmt.Sprintf("%.40s%.19s", resource.Resource, suffix), "-") // leaves room for a number within a DNS label
	name := base
	for i := 2; slices.Contains(g.names, name); i++ {
		name = fmt.Sprintf("%s-%d", base, i)
	}
	g.names = append(g.names, name)
	out.Printf("%s- name: %s\n%s  resource: {group: %s, version: %s, resource: %s}\n",
		prefix, name, prefix, yamlString(resource.Group), resource.Version, resource.Resource)
}

// writeObjectSettings writes the rest of a target of objects, and says which objects it would never delete.
func writeObjectSettings(out *Buffer, location *scan.Location) {
	holds := &location.Holds
	var selector []string
	if location.Namespace != "" {
		out.Printf("  namespace: %s\n", yamlString(location.Namespace))
		selector = append(selector, location.NodeName.Label)
	}
	out.Printf("  nodeName: {%s}\n", formatNodeName(location.NodeName))
	if len(holds.Parents) > 0 {
		selector = append(selector, holds.Selector)
		out.Printf("  # An owner would keep its objects. Remove ignoreOwnerKinds if they stand for\n" +
			"  # data, if it cleans up by itself, or if it would not create them again.\n")
		out.Printf("  ignoreOwnerKinds: [%s]\n", formatKinds(holds.Parents))
		if holds.SelectsInstances {
			out.Printf("  # This lists today's values. Add those of any later owner.\n")
		}
	}
	if len(selector) > 0 {
		out.Printf("  labelSelector: %s\n", yamlString(strings.Join(selector, ",")))
	}

	if len(holds.OtherOwners) > 0 {
		out.Printf("  # This target keeps the objects that have one of the owners below. Only if such\n" +
			"  # an owner outlives nodes, never cleans up, and keeps no data in them, add:\n")
		out.Printf("  #   ignoreOwnerKinds: [%s]\n", formatKinds(holds.OtherOwners))
		switch {
		case len(holds.Parents) > 0:
		case holds.Selector != "":
			out.Printf("  #   labelSelector: %s\n", yamlString(strings.Join(append(selector, holds.Selector), ",")))
		default:
			out.Printf("  #   labelSelector: KEY=VALUE\n  # The objects share no label for that, so have the product set one.\n")
		}
	}
	for _, reason := range holds.Reasons {
		out.Printf("  # This target keeps some objects even after their Node is gone. For the remedy,\n  # run: unstale explain %s\n", reason)
	}
}

func formatKinds(kinds []metav1.GroupKind) string {
	var items []string
	for _, kind := range kinds {
		items = append(items, fmt.Sprintf("{group: %q, kind: %q}", kind.Group, kind.Kind))
	}
	return strings.Join(items, ", ")
}

// yamlString quotes a name that YAML would take for another type, such as 123 or no.
func yamlString(name string) string {
	if strings.Contains(name, " ") { // Marshal would fold a long line
		return strconv.Quote(name)
	}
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
func writeLocationComment(out *Buffer, location *scan.Location) {
	writeList := func(heading string, names []string) {
		if len(names) > 0 {
			out.Printf("# %s\n", heading)
		}
		for _, name := range names {
			out.Printf("#   %s\n", Quote(name))
		}
	}
	total := location.Existing + len(location.PossiblyStale) + len(location.Unrelated)
	out.Printf("# %s: %d of %d names are existing Nodes.\n", location.Path, location.Existing, total)
	writeList("Possibly stale:", location.PossiblyStale)
	writeList("Probably in use, so exclude them before you trust a target:", location.Unrelated)
}
