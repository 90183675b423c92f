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

// promtool runs the promtool on PATH. Debian ships it in the prometheus package.
func promtool(t *testing.T, args ...string) {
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
	promtool(t, "check", "rules", "--lint-fatal", "alerts/unstale.yaml")
	promtool(t, "test", "rules", "alerts/unstale.test.yaml")
}

// A dashboard is what the tests look at of Grafana's format.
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
			Query json.RawMessage // of metrics: an object with the query in it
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

// Prometheus understands each expression of the dashboard: promtool reads them as recording rules, with what Grafana
// puts in.
func TestDashboardExpressions(t *testing.T) {
	type rule struct {
		Record string `json:"record"`
		Expr   string `json:"expr"`
	}
	var rules []rule
	for _, panel := range readDashboard(t).Panels {
		if panel.Type != "row" && len(panel.Targets) == 0 {
			t.Errorf("panel %q shows nothing", panel.Title)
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
		t.Fatalf("only %d expressions were found", len(rules))
	}
	text, err := yaml.Marshal(map[string]any{"groups": []any{map[string]any{"name": "dashboard", "rules": rules}}})
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "dashboard.yaml")
	if err := os.WriteFile(file, text, 0o600); err != nil {
		t.Fatal(err)
	}
	promtool(t, "check", "rules", file)
}

// Each place on the dashboard has one panel.
func TestDashboardPlaces(t *testing.T) {
	taken, ids := map[[2]int]string{}, map[int]bool{}
	for _, panel := range readDashboard(t).Panels {
		if ids[panel.ID] {
			t.Errorf("panel %q has the id of another", panel.Title)
		}
		ids[panel.ID] = true
		at := panel.GridPos
		if at.X+at.W > 24 {
			t.Errorf("panel %q is too wide for its place", panel.Title)
		}
		for x := at.X; x < at.X+at.W; x++ {
			for y := at.Y; y < at.Y+at.H; y++ {
				if other, is := taken[[2]int{x, y}]; is {
					t.Fatalf("panels %q and %q overlap", other, panel.Title)
				}
				taken[[2]int{x, y}] = panel.Title
			}
		}
	}
}

// An expression is a query of the dashboard or the alert rules, with what is said of its result.
type expression struct{ where, expr, says string }

func expressions(t *testing.T) []expression {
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
	return append(all, expression{"the alerts' tests", string(read("alerts/unstale.test.yaml")), ""})
}

// Dashboard and alerts use only metrics that docs/reference/metrics.md has, with labels that they have there.
func TestMetricsInUseExist(t *testing.T) {
	text, err := os.ReadFile("../docs/reference/metrics.md")
	if err != nil {
		t.Fatal(err)
	}
	documented := map[string][]string{}
	for _, row := range regexp.MustCompile("(?m)^\\| `(unstale_\\w+)` \\| \\w+ \\| ([^|]*)\\|").FindAllStringSubmatch(
		string(text), -1) {
		documented[row[1]] = strings.Split(strings.TrimSpace(row[2]), ", ")
	}
	all := expressions(t)
	if len(all) < 30 {
		t.Errorf("only %d expressions were found", len(all))
	}
	for _, e := range all {
		var grouped []string // the labels that are left
		for _, by := range regexp.MustCompile(`by \(([^)]*)\)`).FindAllStringSubmatch(e.expr, -1) {
			grouped = append(grouped, strings.Split(by[1], ", ")...)
		}
		metrics := regexp.MustCompile(`(unstale_\w+)(?:\{([^}]*)\})?`).FindAllStringSubmatch(e.expr, -1)
		for _, metric := range metrics {
			name := strings.TrimSuffix(metric[1], "_bucket")
			has, is := documented[name]
			if !is {
				t.Errorf("%s: there is no metric %s", e.where, name)
			}
			has = append(slices.Clone(has), "cluster", "job", "instance") // Prometheus's own
			if name != metric[1] {
				has = append(has, "le")
			}
			used := slices.Clone(grouped)
			for _, label := range regexp.MustCompile(`(\w+) ?(?:=|!=|=~|!~)"`).FindAllStringSubmatch(metric[2], -1) {
				used = append(used, label[1])
			}
			for _, label := range used {
				if !slices.Contains(has, label) {
					t.Errorf("%s: %s has no label %s", e.where, name, label)
				}
			}
		}
		for _, label := range regexp.MustCompile(`\{\{ ?(?:\$labels\.)?(\w+) ?\}\}`).FindAllStringSubmatch(e.says, -1) {
			if !slices.Contains(grouped, label[1]) {
				t.Errorf("%s: its result has no label %s", e.where, label[1])
			}
		}
	}
}
