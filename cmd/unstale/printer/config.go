package printer

import (
	"fmt"
	"strings"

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

// GeneratedConfig returns a configuration file for the locations in a resource. Each location gets its own target, so that the
// user trusts them one by one. listsAllNames is true if the whole resource was searched.
func GeneratedConfig(resource kube.APIResource, locations []scan.Location, listsAllNames bool) string {
	const maxBaseLength = 45 // leaves room for the suffixes within a DNS label
	base := strings.TrimRight(resource.Resource[:min(len(resource.Resource), maxBaseLength)], "-")
	uses := map[string]int{}
	writeTarget := func(out *Buffer, prefix, name string) {
		if uses[name]++; uses[name] > 1 {
			name = fmt.Sprintf("%s-%d", name, uses[name])
		}
		out.Printf("%s- name: %s\n%s  resource: {group: %s, version: %s, resource: %s}\n",
			prefix, name, prefix, yamlString(resource.Group), resource.Version, resource.Resource)
	}

	var skipped, entries, objects Buffer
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
			skipped.Printf("# No target was generated for it: %s.\n", reason)
			switch {
			case location.ReportOnly != nil:
				skipped.Printf("# Its manual step is: %s\n", scan.FillManualStep(location.ReportOnly.ManualStep, "NODE", "NAME"))
			case location.StorageCheckFailed:
				skipped.Printf("# Run this command again once that error is resolved.\n")
			case location.StorageRisk != "" || location.Machines:
			case location.NamesVolumes:
				skipped.Printf("# If this kind never stands for data, you can write a target for it.\n")
			case len(location.PossiblyStale) > 0:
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
		case location.InMetadata():
			writeLocationComment(&entries, &location)
			writeTarget(&entries, "", base+"-"+strings.TrimPrefix(location.Path, "metadata."))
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
		targets += deletionWarning + "objects:\n" + text
	}

	var header Buffer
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
		header.Printf(`# Only for unattended use: copy the targets into the Helm chart's config value,
# and list their names in enforce. Add "trusted: true" to a target only if all
# its names are this cluster's nodes, and no entry is needed once its node is gone.
#
`)
	}
	if !listsAllNames {
		header.Printf("# Only a part of the resource was searched, so it may hold other names too.\n#\n")
	}
	var examples Buffer
	if len(locations) == 0 {
		header.Printf("# No per-node state was recognized. If you know where the node names are,\n# adapt one of the examples below.\n#\n" + deletionWarning + "#\n")
		examples.Printf("# entries:\n")
		writeTarget(&examples, "# ", base+"-status")
		examples.Printf("#   paths: [{path: status.nodes}]\n# objects:\n")
		writeTarget(&examples, "# ", base)
		examples.Printf("#   nodeName: {field: spec.node}\n")
	}
	return header.String() + skipped.String() +
		fmt.Sprintf("apiVersion: %s\nkind: %s\nenforce: []\n", config.APIVersion, config.Kind) + targets + examples.String()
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
