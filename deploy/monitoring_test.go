package deploy

import (
	"encoding/json"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/test/framework"
)

// runPromtool runs promtool from PATH. Debian ships it in the prometheus package.
func runPromtool(t *testing.T, args ...string) {
	t.Helper()
	framework.SkipIfShort(t, "requires promtool")
	if _, err := exec.LookPath("promtool"); err != nil {
		framework.SkipOutsideCI(t, err)
	}
	out, err := exec.CommandContext(t.Context(), "promtool", args...).CombinedOutput()
	if err != nil {
		t.Errorf("promtool %s: %v\n%s", strings.Join(args, " "), err, out)
	}
}

func TestAlertRules(t *testing.T) {
	runPromtool(t, "check", "rules", "--lint-fatal", "alerts/unstale.yaml")
	runPromtool(t, "test", "rules", "alerts/unstale.test.yaml")
}

// dashboard is the subset of Grafana's dashboard format that the tests use.
type dashboard struct {
	Panels []struct {
		ID      int
		Title   string
		Type    string
		GridPos struct{ X, Y, W, H int }
		Targets []struct{ Expr, LegendFormat string }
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
	text, err := os.ReadFile("dashboards/unstale.json")
	if err != nil {
		t.Fatal(err)
	}
	var d dashboard
	if err := json.Unmarshal(text, &d); err != nil {
		t.Fatal(err)
	}
	return d
}

// TestDashboardExpressions verifies that each query is valid PromQL. It expands the Grafana variables, and has promtool
// check the queries as recording rules.
func TestDashboardExpressions(t *testing.T) {
	type rule struct {
		Record string `json:"record"`
		Expr   string `json:"expr"`
	}
	var rules []rule
	for _, panel := range readDashboard(t).Panels {
		if panel.Type != "row" && len(panel.Targets) == 0 {
			t.Errorf("panel %q has no queries", panel.Title)
		}
		for _, target := range panel.Targets {
			expr := strings.NewReplacer("$__rate_interval", "5m", "$cluster", ".*", "$job",
				"unstale").Replace(target.Expr)
			if strings.Contains(expr, "$") {
				t.Errorf("panel %q has an unknown variable: %s", panel.Title, target.Expr)
			}
			rules = append(rules, rule{"panel", expr})
		}
	}
	if len(rules) < 15 {
		t.Fatalf("found %d expressions, want at least 15", len(rules))
	}
	text, err := yaml.Marshal(map[string]any{"groups": []any{map[string]any{"name": "dashboard", "rules": rules}}})
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "dashboard.yaml")
	if err := os.WriteFile(file, text, 0o600); err != nil {
		t.Fatal(err)
	}
	runPromtool(t, "check", "rules", file)
}

// TestDashboardLayout verifies that panels have unique IDs, fit the grid and do not overlap.
func TestDashboardLayout(t *testing.T) {
	taken, ids := map[[2]int]string{}, map[int]bool{}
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
				if other, ok := taken[[2]int{x, y}]; ok {
					t.Fatalf("panels %q and %q overlap", other, panel.Title)
				}
				taken[[2]int{x, y}] = panel.Title
			}
		}
	}
}

// expression is a PromQL query from the dashboard or the alerts. template is the legend or annotation text, which may
// refer to labels of the result.
type expression struct{ source, expr, template string }

// readExpressions returns all queries in the dashboard, the alerts and the alert tests.
func readExpressions(t *testing.T) []expression {
	t.Helper()
	read := func(file string) []byte {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		return text
	}
	var all []expression
	for _, panel := range readDashboard(t).Panels {
		for _, target := range panel.Targets {
			all = append(all, expression{"panel " + panel.Title, target.Expr, target.LegendFormat})
		}
	}
	for _, variable := range readDashboard(t).Templating.List {
		var query struct{ Query string }
		if json.Unmarshal(variable.Query, &query) == nil {
			all = append(all, expression{"variable " + variable.Name, query.Query, ""})
		}
	}
	var alerts struct {
		Groups []struct {
			Rules []struct {
				Alert, Expr string
				Annotations map[string]string
			}
		}
	}
	if err := yaml.Unmarshal(read("alerts/unstale.yaml"), &alerts); err != nil {
		t.Fatal(err)
	}
	for _, rule := range alerts.Groups[0].Rules {
		all = append(all, expression{"alert " + rule.Alert, rule.Expr,
			strings.Join(slices.Collect(maps.Values(rule.Annotations)), " ")})
	}
	return append(all, expression{"alert tests", string(read("alerts/unstale.test.yaml")), ""})
}

// TestReferencedMetricsExist verifies that the dashboard and alerts only use documented metrics and labels.
func TestReferencedMetricsExist(t *testing.T) {
	text, err := os.ReadFile("../docs/reference/metrics.md")
	if err != nil {
		t.Fatal(err)
	}
	documented := map[string][]string{}
	for _, row := range regexp.MustCompile("(?m)^\\| `(unstale_\\w+)` \\| \\w+ \\| ([^|]*)\\|").FindAllStringSubmatch(
		string(text), -1) {
		documented[row[1]] = strings.Split(strings.TrimSpace(row[2]), ", ")
	}
	all := readExpressions(t)
	if len(all) < 30 {
		t.Errorf("found %d expressions, want at least 30", len(all))
	}
	for _, e := range all {
		var grouped []string // labels that survive aggregation
		for _, by := range regexp.MustCompile(`by \(([^)]*)\)`).FindAllStringSubmatch(e.expr, -1) {
			grouped = append(grouped, strings.Split(by[1], ", ")...)
		}
		metrics := regexp.MustCompile(`(unstale_\w+)(?:\{([^}]*)\})?`).FindAllStringSubmatch(e.expr, -1)
		for _, metric := range metrics {
			name := strings.TrimSuffix(metric[1], "_bucket")
			known, ok := documented[name]
			if !ok {
				t.Errorf("%s: unknown metric %s", e.source, name)
			}
			known = append(slices.Clone(known), "cluster", "job", "instance") // added by Prometheus
			if name != metric[1] {
				known = append(known, "le")
			}
			used := slices.Clone(grouped)
			for _, label := range regexp.MustCompile(`(\w+) ?(?:=|!=|=~|!~)"`).FindAllStringSubmatch(metric[2], -1) {
				used = append(used, label[1])
			}
			for _, label := range used {
				if !slices.Contains(known, label) {
					t.Errorf("%s: %s has no label %s", e.source, name, label)
				}
			}
		}
		for _, label := range regexp.MustCompile(`\{\{ ?(?:\$labels\.)?(\w+) ?\}\}`).FindAllStringSubmatch(e.template, -1) {
			if !slices.Contains(grouped, label[1]) {
				t.Errorf("%s: the query result has no label %s", e.source, label[1])
			}
		}
	}
}
