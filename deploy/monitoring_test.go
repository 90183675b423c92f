package deploy

import (
	"encoding/json"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/test/framework"
)

// dashboard is the subset of Grafana's dashboard format that the tests use.
type dashboard struct {
	Panels []struct {
		ID      int
		Title   string
		Type    string
		Options struct{ TextMode string }
		GridPos struct{ X, Y, W, H int }
		Targets []struct {
			Expr, LegendFormat string
			Instant, Range     bool
		}
	}
	Templating struct {
		List []struct {
			Name  string
			Query json.RawMessage // a string, or an object with a query field
		}
	}
}

func readDashboard(t *testing.T) dashboard {
	t.Helper()
	text, err := os.ReadFile("chart/unstale/files/dashboard.json")
	if err != nil {
		t.Fatal(err)
	}
	var d dashboard
	if err := json.Unmarshal(text, &d); err != nil {
		t.Fatal(err)
	}
	return d
}

// TestDashboardLayout verifies that panels have unique IDs, fit the grid and do not overlap.
func TestDashboardLayout(t *testing.T) {
	type cell struct{ x, y int }
	panelAt := map[cell]string{} // panel titles
	ids := map[int]bool{}
	for _, panel := range readDashboard(t).Panels {
		if ids[panel.ID] {
			t.Errorf("panel %q has a duplicate ID", panel.Title)
		}
		ids[panel.ID] = true

		pos := panel.GridPos
		if pos.X+pos.W > 24 {
			t.Errorf("panel %q exceeds the 24-column grid", panel.Title)
		}
		for x := pos.X; x < pos.X+pos.W; x++ {
			for y := pos.Y; y < pos.Y+pos.H; y++ {
				if other, ok := panelAt[cell{x: x, y: y}]; ok {
					t.Fatalf("panels %q and %q overlap", other, panel.Title)
				}
				panelAt[cell{x: x, y: y}] = panel.Title
			}
		}
	}
}

// TestTilesShowCurrentValues verifies that the tiles use instant queries. A range query would show the last value in the
// dashboard's range, even if its series ended hours ago.
func TestTilesShowCurrentValues(t *testing.T) {
	for _, panel := range readDashboard(t).Panels {
		for _, target := range panel.Targets {
			if isTile := panel.Type == "stat"; isTile != (target.Instant && !target.Range) {
				t.Errorf("the %s panel %q has the wrong type of query", panel.Type, panel.Title)
			}
			// By default, Grafana hides the name of a tile's only series.
			if panel.Type == "stat" && target.LegendFormat != "" && panel.Options.TextMode != "value_and_name" {
				t.Errorf("the tile %q can hide its legend", panel.Title)
			}
		}
	}
}

// expression is a PromQL query from the dashboard or the alerts.
type expression struct {
	source   string // where the query is defined, for error messages
	query    string
	template string // the legend or annotation text, which may refer to labels of the result
}

// readExpressions returns all queries in the dashboard, the alerts and the alert tests.
func readExpressions(t *testing.T) []expression {
	t.Helper()
	// The test file is not parsed. Its metrics and labels are matched in the raw text.
	alertTests := expression{source: "alert tests", query: framework.ReadFile(t, "testdata/alerts.test.yaml")}
	return slices.Concat(readDashboardExpressions(t), readAlertExpressions(t), []expression{alertTests})
}

// readDashboardExpressions returns the queries of the dashboard's panels and variables.
func readDashboardExpressions(t *testing.T) []expression {
	t.Helper()
	board := readDashboard(t)
	var all []expression
	for _, panel := range board.Panels {
		for _, target := range panel.Targets {
			all = append(all, expression{source: "panel " + panel.Title, query: target.Expr, template: target.LegendFormat})
		}
	}
	for _, variable := range board.Templating.List {
		// A variable's query is either a plain string or an object. Only the object holds PromQL.
		var object struct{ Query string }
		if err := json.Unmarshal(variable.Query, &object); err != nil {
			continue
		}
		all = append(all, expression{source: "variable " + variable.Name, query: object.Query})
	}
	return all
}

// readAlertExpressions returns the queries of the alerting rules, which are all in one group.
func readAlertExpressions(t *testing.T) []expression {
	t.Helper()
	var alerts struct {
		Groups []struct {
			Rules []struct {
				Alert, Expr string
				Annotations map[string]string
			}
		}
	}
	if err := yaml.Unmarshal([]byte(framework.ReadFile(t, "chart/unstale/files/alerts.yaml")), &alerts); err != nil {
		t.Fatal(err)
	}

	var all []expression
	for _, rule := range alerts.Groups[0].Rules {
		annotations := slices.Collect(maps.Values(rule.Annotations))
		query, filter, _ := strings.Cut(rule.Expr, "and on ") // the metric of a filter needs no label of the result
		all = append(all,
			expression{source: "alert " + rule.Alert, query: query, template: strings.Join(annotations, " ")},
			expression{source: "alert " + rule.Alert, query: filter})
	}
	return all
}

// TestReferencedMetricsExist verifies that the dashboard and alerts only use documented metrics and labels.
func TestReferencedMetricsExist(t *testing.T) {
	labelsByMetric := map[string][]string{}
	reference := framework.ReadFile(t, "../docs/reference/metrics.md")
	for _, row := range metricRowPattern.FindAllStringSubmatch(reference, -1) {
		name, labels := row[1], row[2]
		labelsByMetric[name] = strings.Split(strings.TrimSpace(labels), ", ")
	}

	expressions := readExpressions(t)
	const minExpressions = 30 // guards against parsing that silently misses queries
	if len(expressions) < minExpressions {
		t.Errorf("found %d expressions, want at least %d", len(expressions), minExpressions)
	}
	for _, expr := range expressions {
		checkExpression(t, expr, labelsByMetric)
	}
}

var (
	// metricRowPattern captures the name and the labels in a table row of the metrics reference.
	metricRowPattern = regexp.MustCompile("(?m)^\\| `(unstale_\\w+)` \\| \\w+ \\| ([^|]*)\\|")
	// groupingPattern captures the labels of a PromQL "by" clause.
	groupingPattern = regexp.MustCompile(`by \(([^)]*)\)`)
	// selectorPattern captures the name and the label matchers of an unstale metric in a query.
	selectorPattern = regexp.MustCompile(`(unstale_\w+)(?:\{([^}]*)\})?`)
	// matcherPattern captures the label of a label matcher.
	matcherPattern = regexp.MustCompile(`(\w+) ?(?:=|!=|=~|!~)"`)
	// templateLabelPattern captures a label in a Grafana legend or an alert annotation.
	templateLabelPattern = regexp.MustCompile(`\{\{ ?(?:\$labels\.)?(\w+) ?\}\}`)
)

// checkExpression verifies the metrics and labels that expr uses:
//   - Each metric is documented, which means that labelsByMetric lists the metric.
//   - Each metric has the labels that the query filters or groups by.
//   - The template refers only to labels that the query groups by.
func checkExpression(t *testing.T, expr expression, labelsByMetric map[string][]string) {
	t.Helper()
	var groupingLabels []string
	for _, list := range findCaptures(groupingPattern, expr.query) {
		groupingLabels = append(groupingLabels, strings.Split(list, ", ")...)
	}

	for _, selector := range selectorPattern.FindAllStringSubmatch(expr.query, -1) {
		series, matchers := selector[1], selector[2]
		name, isBucket := strings.CutSuffix(series, "_bucket")
		documented, ok := labelsByMetric[name]
		if !ok {
			t.Errorf("%s: unknown metric %s", expr.source, name)
		}
		known := append(slices.Clone(documented), "cluster", "job", "instance") // added by Prometheus
		if isBucket {
			known = append(known, "le")
		}
		for _, label := range slices.Concat(groupingLabels, findCaptures(matcherPattern, matchers)) {
			if !slices.Contains(known, label) {
				t.Errorf("%s: %s has no label %s", expr.source, name, label)
			}
		}
	}

	for _, label := range findCaptures(templateLabelPattern, expr.template) {
		if !slices.Contains(groupingLabels, label) {
			t.Errorf("%s: the query result has no label %s", expr.source, label)
		}
	}
}

// findCaptures returns the first capture group of each match of pattern in text.
func findCaptures(pattern *regexp.Regexp, text string) []string {
	var captures []string
	for _, match := range pattern.FindAllStringSubmatch(text, -1) {
		captures = append(captures, match[1])
	}
	return captures
}
