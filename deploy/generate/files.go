package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/noderecovery"
)

// files are the generated files, by their path in the chart. Some are copies from the folder deploy: Helm reads none
// outside of the chart.
func files(folder string) (map[string][]byte, error) {
	all := map[string][]byte{
		"files/presets.yaml":     generated(presets()),
		"files/rules.yaml":       generated(rules()),
		"values.schema.json":     append(must(json.MarshalIndent(valuesSchema(), "", "  ")), '\n'),
		"crds/sweepreports.yaml": []byte(deploy.SweepReportCRD),
	}
	for name, from := range map[string]string{"files/alerts.yaml": "alerts/unstale.yaml",
		"files/dashboard.json": "dashboards/unstale.json"} {
		text, err := os.ReadFile(filepath.Join(folder, from))
		if err != nil {
			return nil, err
		}
		all[name] = text
	}
	return all, nil
}

func generated(value any) []byte {
	return append([]byte("# Written by make generate; do not edit.\n"), must(yaml.Marshal(value))...)
}

func must(text []byte, err error) []byte {
	if err != nil {
		panic(fmt.Sprintf("what is generated has no JSON form: %v", err)) // it is plain data
	}
	return text
}

// A preset is what the chart has to know of one: its targets, complete with defaults.
type preset struct {
	Summary string `json:"summary"`
	// Group is the API group that shows that a cluster has what the preset cleans; "": people have to name the preset.
	Group   string                `json:"group,omitempty"`
	Entries []config.EntryTarget  `json:"entries,omitempty"`
	Objects []config.ObjectTarget `json:"objects,omitempty"`
	// IPSets and BPFMaps are the names of kernel tables.
	IPSets  []string `json:"ipsets,omitempty"`
	BPFMaps []string `json:"bpfMaps,omitempty"`
	// ReportOnly lists the kernel tables that cannot be enforced.
	ReportOnly []string `json:"reportOnly,omitempty"`
}

func presets() map[string]preset {
	all := map[string]preset{}
	for _, p := range config.Presets() {
		one := preset{Summary: p.Summary, Group: group(&p), Entries: p.Entries, Objects: p.Objects}
		if p.Kernel != nil {
			one.ReportOnly = reportOnlyTables(p.Kernel)
			for _, t := range p.Kernel.IPSets {
				one.IPSets = append(one.IPSets, t.Name)
			}
			for _, t := range p.Kernel.BPFMaps {
				one.BPFMaps = append(one.BPFMaps, t.Name)
			}
		}
		all[p.Name] = one
	}
	return all
}

// reportOnlyTables returns the names of the tables that cannot be scrubbed safely.
func reportOnlyTables(cfg *config.Kernel) (names []string) {
	for _, t := range cfg.Targets(status.Enforce, "linux") {
		if t.ReportOnlyReason() != "" {
			names = append(names, t.Name)
		}
	}
	return names
}

// group is the API group that shows that a cluster has what the preset cleans; "": none does. It is the first target's,
// if only a product brings it, but for two presets.
func group(p *config.Preset) string {
	switch p.Name {
	case "kubernetes":
		return "coordination.k8s.io"
	case "cilium-legacy": // newer releases have the group, and nothing left behind
		return ""
	}
	first := kube.APIResource{}
	switch {
	case len(p.Entries) > 0:
		first.Group = p.Entries[0].Resource.Group
	case len(p.Objects) > 0:
		first.Group = p.Objects[0].Resource.Group
	}
	if !first.IsCustom() {
		return ""
	}
	return first.Group
}

// A rule is an RBAC rule; without a namespace it is for the whole cluster.
type rule struct {
	Namespace     string   `json:"namespace,omitempty"`
	APIGroups     []string `json:"apiGroups"`
	Resources     []string `json:"resources"`
	ResourceNames []string `json:"resourceNames,omitempty"`
	Verbs         []string `json:"verbs"`
}

func plain(rules []kube.Rule) []rule {
	converted := make([]rule, len(rules))
	for i, r := range rules {
		converted[i] = rule{r.Namespace, r.APIGroups, r.Resources, r.ResourceNames, r.Verbs}
	}
	return converted
}

// rules are those that each kind of target needs, by what decides on them. In those of targets the words GROUP,
// RESOURCE, NAMESPACE and NAMES stand for the target's own.
func rules() map[string][]rule {
	all := map[string][]rule{
		"nodes": plain(status.NodeRules()), "kernel": plain(kernel.Rules()),
		"kernel on Windows": plain(kernel.PolicyRules()), "access": plain(server.AccessRules()),
	}
	target := status.Target{Namespace: "NAMESPACE"}
	target.Resource.Group, target.Resource.Resource = "GROUP", "RESOURCE"
	for _, mode := range []status.Mode{status.Enforce, status.Report} {
		target.Mode = mode
		target.Objects = nil
		for prefix, path := range map[string]document.FieldPath{"": {"status", "nodes"},
			"metadata ": {"metadata", "annotations"}} {
			target.Paths, target.Names = []document.EntryPath{{Path: path}}, nil
			all[prefix+"entries "+string(mode)] = plain(status.Rules(&target))
			target.Names = []string{"NAMES"}
			all[prefix+"entries "+string(mode)+" named"] = plain(status.Rules(&target))
		}
		target.Objects, target.Names = &status.Objects{}, nil
		all["objects "+string(mode)] = plain(status.Rules(&target))
	}
	alone := len(status.Rules(&target))
	target.LivenessSource = &status.PodSelector{Namespace: "NAMESPACE"}
	all["livenessSource pods"] = plain(status.Rules(&target)[alone:])
	addRecovery(all)
	return all
}

// addRecovery adds the rules for Nodes that stay Unknown.
func addRecovery(all map[string][]rule) {
	var o noderecovery.Options
	for _, o.Mode = range []status.Mode{status.Enforce, status.Report} {
		for _, o.Policy.TaintAfter = range []time.Duration{0, time.Second} {
			for _, o.Policy.PruneAfter = range []time.Duration{0, time.Second} {
				for _, elsewhere := range []bool{false, true} {
					key := "nodeRecovery " + string(o.Mode)
					if o.Policy.TaintAfter > 0 {
						key += " taint"
					}
					if o.Policy.PruneAfter > 0 {
						key += " prune"
					}
					o.Machines = nil
					if elsewhere {
						key += " elsewhere"
						o.Machines = func() (*kube.Client, error) { return nil, nil }
					}
					all[key] = plain(noderecovery.Rules(&o))
				}
			}
		}
	}
	alone := noderecovery.Rules(&o)
	source := noderecovery.InfrastructureSource{Namespace: "NAMESPACE"}
	source.Resource.Group, source.Resource.Resource = "GROUP", "RESOURCE"
	o.Infrastructure = []noderecovery.InfrastructureSource{source}
	all["infrastructure"] = plain(slices.Clone(noderecovery.Rules(&o)[len(alone):]))
}
