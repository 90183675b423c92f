package main

import (
	"fmt"
	"slices"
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

func presetAction(p *config.Preset) string {
	targets := slices.Concat(p.Entries, p.Objects)
	switch {
	case !slices.ContainsFunc(targets, func(t status.Target) bool { return t.ReportOnly }):
		return "Remove"
	case slices.ContainsFunc(targets, func(t status.Target) bool { return !t.ReportOnly }):
		return "Mixed"
	}
	return "Report"
}
