package main

import (
	"bytes"
	"embed"
	"fmt"
	"os"
	"regexp"
	"strings"
	"text/template"
)

// pageTemplates holds the hand-written text of the reference pages. Each template receives its generated part as a string.
//
//go:embed pages/*.md.tmpl
var pageTemplates embed.FS

// typePages maps each page that documents Go structs to its top-level structs.
var typePages = map[string][]string{
	"configuration.md": {"config.Config"},
	"sweepreport.md":   {"v1alpha1.SweepReportStatus"},
	"debug.md":         {"server.Status", "server.Member", "server.Owner", "server.Target", "server.DecisionRecord", "kernel.ReleasedIP"},
}

// typePackages are the directories that declare the types on those pages.
var typePackages = []string{
	"agent/config", "agent/kernel", "agent/server", "dataplane/bpfmap", "dataplane/ipset", "dataplane/podip",
	"status", "status/api/v1alpha1", "status/document", "status/noderecovery", "status/verdict",
}

// referenceFiles returns the generated pages of docs/reference.
func referenceFiles() (map[string][]byte, error) {
	metrics, err := os.ReadFile("agent/telemetry/testdata/metrics.txt")
	if err != nil {
		return nil, err
	}
	bodies := map[string]string{"metrics.md": metricsTable(string(metrics)), "presets.md": presetsTable()}

	types, err := parseTypes(typePackages)
	if err != nil {
		return nil, err
	}
	for name, structs := range typePages {
		bodies[name], err = types.describeStructs(structs)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
	}

	templates, err := template.ParseFS(pageTemplates, "pages/*")
	if err != nil {
		return nil, err
	}
	files := map[string][]byte{"reasons.md": reasonsPage()}
	for name, body := range bodies {
		var page bytes.Buffer
		if err := templates.ExecuteTemplate(&page, name+".tmpl", body); err != nil {
			return nil, err
		}
		files[name] = page.Bytes()
	}
	return files, nil
}

var (
	// metricPattern captures the name, help text, type and first sample of a metric in the Prometheus text format.
	metricPattern = regexp.MustCompile(`(?m)^# HELP (unstale_\w+) (.*)\n# TYPE \w+ (\w+)\n(.*)$`)
	// labelPattern captures a label name in a sample.
	labelPattern = regexp.MustCompile(`(\w+)="`)
)

// metricsTable returns a table row for each unstale metric in exposition, which is in the Prometheus text format.
func metricsTable(exposition string) string {
	var rows strings.Builder
	for _, match := range metricPattern.FindAllStringSubmatch(exposition, -1) {
		name, help, metricType, sample := match[1], match[2], match[3], match[4]
		var labels []string
		for _, label := range labelPattern.FindAllStringSubmatch(sample, -1) {
			if label[1] != "le" { // le is the bucket label of a histogram
				labels = append(labels, label[1])
			}
		}
		fmt.Fprintf(&rows, "| `%s` | %s | %s | %s |\n", name, metricType, strings.Join(labels, ", "), help)
	}
	return rows.String()
}

// wrap breaks a paragraph at spaces into lines of at most 120 bytes. A longer word is not split.
func wrap(text string) string {
	var lines []string
	line := ""
	for word := range strings.FieldsSeq(text) {
		if len(line)+1+len(word) > 120 {
			lines = append(lines, line)
			line = ""
		}
		line = strings.TrimSpace(line + " " + word)
	}
	return strings.Join(append(lines, line), "\n")
}
