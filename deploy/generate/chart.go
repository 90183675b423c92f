package main

import (
	"encoding/json"
	"errors"
	"os"

	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

// chartFiles returns the chart's generated files. The CRD, alerts and dashboard are copies, because Helm cannot read
// files outside the chart.
func chartFiles() (map[string][]byte, error) {
	presets, presetsErr := yaml.Marshal(chartPresets())
	rules, rulesErr := yaml.Marshal(rbacRules())
	values, valuesErr := json.MarshalIndent(valuesSchema(), "", "  ")
	alerts, alertsErr := os.ReadFile("deploy/alerts/unstale.yaml")
	dashboard, dashboardErr := os.ReadFile("deploy/dashboards/unstale.json")
	if err := errors.Join(presetsErr, rulesErr, valuesErr, alertsErr, dashboardErr); err != nil {
		return nil, err
	}
	return map[string][]byte{
		"crds/sweepreports.yaml":   []byte(deploy.SweepReportCRD),
		"files/alerts.yaml":        alerts,
		"files/dashboard.json":     dashboard,
		"files/presets.yaml":       append([]byte(yamlHeader), presets...),
		"files/rbac-rules.yaml":    append([]byte(yamlHeader), rules...),
		"files/reserved-names.txt": []byte(document.ReservedNamePattern + "\n"),
		"values.schema.json":       append(values, '\n'),
	}, nil
}

// chartPreset is a preset as the chart's templates see it, with defaults applied to its targets.
type chartPreset struct {
	// Group is the API group whose presence enables the preset by default. If empty, users must enable the preset.
	Group   string          `json:"group,omitempty"`
	Entries []status.Target `json:"entries,omitempty"`
	Objects []status.Target `json:"objects,omitempty"`
	// IPSets and BPFMaps are the names of kernel tables.
	IPSets  []string `json:"ipsets,omitempty"`
	BPFMaps []string `json:"bpfMaps,omitempty"`
	// ReportOnly lists the kernel tables that cannot be enforced.
	ReportOnly []string `json:"reportOnly,omitempty"`
}

// chartPresets returns the content of files/presets.yaml, keyed by preset name.
func chartPresets() map[string]chartPreset {
	presets := map[string]chartPreset{}
	for _, source := range config.Presets() {
		preset := chartPreset{Group: detectionGroup(&source), Entries: source.Entries, Objects: source.Objects}
		if source.Kernel != nil {
			preset.ReportOnly = reportOnlyTables(source.Kernel)
			for _, table := range source.Kernel.IPSets {
				preset.IPSets = append(preset.IPSets, table.Name)
			}
			for _, table := range source.Kernel.BPFMaps {
				preset.BPFMaps = append(preset.BPFMaps, table.Name)
			}
		}
		presets[source.Name] = preset
	}
	return presets
}

// reportOnlyTables returns the names of the Linux kernel tables that cannot be scrubbed safely.
func reportOnlyTables(cfg *config.Kernel) (names []string) {
	for _, table := range cfg.Targets(status.Enforce, "linux") {
		if table.ReportOnlyReason() != "" {
			names = append(names, table.Name)
		}
	}
	return names
}

// detectionGroup returns the API group that the chart uses to detect the preset: a cluster that serves the group needs
// the preset. That is usually the group of the first target, if that target is a custom resource. detectionGroup
// returns "" if the preset cannot be detected.
func detectionGroup(p *config.Preset) string {
	switch p.Name {
	case "kubernetes": // applies to every cluster, so use a group that every cluster serves
		return "coordination.k8s.io"
	case "cilium-legacy": // current Cilium releases serve the same group, but leave no stale entries
		return ""
	}

	var first kube.APIResource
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
