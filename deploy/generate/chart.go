package main

import (
	"encoding/json"
	"errors"

	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
)

// chartFiles returns the chart's generated files, except for the CRD, which controller-gen writes.
func chartFiles() (map[string][]byte, error) {
	presets, presetsErr := yaml.Marshal(chartPresets())
	values, valuesErr := json.MarshalIndent(valuesSchema(), "", "  ")
	if err := errors.Join(presetsErr, valuesErr); err != nil {
		return nil, err
	}
	return map[string][]byte{
		"files/presets.yaml":       append([]byte(yamlHeader), presets...),
		"files/reserved-names.txt": []byte(document.ReservedNamePattern + "\n"),
		"values.schema.json":       append(values, '\n'),
	}, nil
}

// chartPreset is a preset as the chart's templates see it, with defaults applied to its targets.
type chartPreset struct {
	// Groups lists the API groups of which any enables the preset by default. If empty, users must enable the preset.
	Groups  []string        `json:"groups,omitempty"`
	Entries []status.Target `json:"entries,omitempty"`
	Objects []status.Target `json:"objects,omitempty"`
	// Tables names the preset's kernel tables, and Names its entries, objects and tables. BPF is set if any table is a BPF map.
	Tables []string `json:"tables,omitempty"`
	Names  []string `json:"names"`
	BPF    bool     `json:"bpf,omitempty"`
}

func chartPresets() map[string]chartPreset {
	presets := map[string]chartPreset{}
	for _, source := range config.Presets() {
		preset := chartPreset{Groups: source.DetectionGroups, Entries: source.Entries, Objects: source.Objects}
		preset.Tables = source.Kernel.IPSetAndMapNames()
		preset.BPF = source.Kernel != nil && len(source.Kernel.BPFMaps) > 0
		preset.Names = append(source.TargetNames(), preset.Tables...)
		presets[source.Name] = preset
	}
	return presets
}
