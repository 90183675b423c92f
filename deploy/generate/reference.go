package main

import (
	"bytes"
	"embed"
	"fmt"
	"os"
	"regexp"
	"strings"
	"text/template"
	"unicode"
)

// pageTemplates holds the hand-written text of the reference pages. Each template receives its generated part as a string.
//
//go:embed pages/*.md.tmpl
var pageTemplates embed.FS

// typePackages are the directories that declare the types of the configuration file.
var typePackages = []string{"agent/config", "dataplane/bpfmap", "dataplane/ipset", "status", "status/document"}

// referenceFiles returns the generated pages of docs/reference.
func referenceFiles() (map[string][]byte, error) {
	metrics, err := os.ReadFile("agent/telemetry/testdata/metrics.txt")
	if err != nil {
		return nil, err
	}
	types, err := parseTypes(typePackages)
	if err != nil {
		return nil, err
	}
	configuration, err := types.describeConfig()
	if err != nil {
		return nil, err
	}
	bodies := map[string]string{
		"configuration.md": configuration,
		"metrics.md":       metricsTable(string(metrics)),
		"presets.md":       presetsTable(),
		"reasons.md":       reasonSections(),
	}

	templates, err := template.ParseFS(pageTemplates, "pages/*")
	if err != nil {
		return nil, err
	}
	files := map[string][]byte{}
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

// wrap breaks a paragraph at spaces into lines of about 120 bytes, and indents all but the first.
func wrap(text, indent string) string {
	var lines []string
	line := ""
	for word := range strings.FieldsSeq(text) {
		// Markdown could mistake a number at the start of a line for a list item.
		if len(indent)+len(line)+1+len(word) > 120 && !unicode.IsDigit(rune(word[0])) {
			lines = append(lines, line)
			line = ""
		}
		line = strings.TrimSpace(line + " " + word)
	}
	return strings.Join(append(lines, line), "\n"+indent)
}
