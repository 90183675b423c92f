package main

import (
	"fmt"
	"strings"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/status"
)

// presetsTable returns the table rows of docs/reference/presets.md.
func presetsTable() string {
	var rows strings.Builder
	for _, p := range config.Presets() {
		state, _, _ := strings.Cut(p.Summary, ". ")
		upstream, _, _ := strings.Cut(p.Upstream, ". ")
		fmt.Fprintf(&rows, "| [%s](../../agent/config/presets/%[1]s.yaml) | %s. | %s | %s | %s |\n",
			p.Name, strings.TrimSuffix(state, "."), p.Impact, upstream, presetAction(&p))
	}
	return rows.String()
}

// presetAction summarizes whether the targets of a preset remove stale state or only report it.
func presetAction(p *config.Preset) string {
	var numRemoving, numReportOnly int
	if k := p.Kernel; k != nil {
		numRemoving = len(k.IPSets) + len(k.BPFMaps)
	}

	// In Enforce mode, a target is in Report mode only if the preset says so.
	cfg := config.Config{Mode: status.Enforce, Entries: p.Entries, Objects: p.Objects}
	for _, target := range cfg.StatusTargets() {
		if target.Mode == status.Report {
			numReportOnly++
		} else {
			numRemoving++
		}
	}

	switch {
	case numRemoving == 0:
		return "Report"
	case numReportOnly == 0:
		return "Remove"
	}
	return "Mixed"
}
