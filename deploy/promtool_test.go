//go:build alerts

package deploy

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"
)

var grafanaVariables = strings.NewReplacer("$__rate_interval", "5m", "$cluster", ".*", "$job", "unstale")

// runPromtool runs promtool from PATH. Debian ships it in the prometheus package.
func runPromtool(t *testing.T, args ...string) {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), "promtool", args...).CombinedOutput()
	if err != nil {
		t.Errorf("promtool %s: %v\n%s", strings.Join(args, " "), err, out)
	}
}

// TestAlertRules lints the alerting rules and runs their unit tests with promtool.
func TestAlertRules(t *testing.T) {
	runPromtool(t, "check", "rules", "--lint-fatal", "chart/unstale/files/alerts.yaml")
	runPromtool(t, "test", "rules", "testdata/alerts.test.yaml")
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
			expr := grafanaVariables.Replace(target.Expr)
			if strings.Contains(expr, "$") {
				t.Errorf("panel %q has an unknown variable: %s", panel.Title, target.Expr)
			}
			rules = append(rules, rule{Record: "panel", Expr: expr})
		}
	}
	const minExpressions = 15 // guards against parsing that silently misses queries
	if len(rules) < minExpressions {
		t.Fatalf("found %d expressions, want at least %d", len(rules), minExpressions)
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

// TestDashboardShowsFirstEvent verifies that a panel shows a single event, although increase() ignores the value with which
// a series appears. A series that only returns after failed scrapes is no event.
func TestDashboardShowsFirstEvent(t *testing.T) {
	const test = `
tests:
- interval: 1m
  input_series:
  - {series: 'up{job="unstale", instance="a"}', values: 1x20}
  - {series: '%[1]s{job="unstale", instance="a", %[2]s}', values: %[3]s}
  - {series: 'up{job="unstale", instance="b"}', values: 0x9 1x10}
  - {series: '%[1]s{job="unstale", instance="b", %[2]s}', values: _x10 50x10}
  promql_expr_test:
  - {expr: 'round(sum(%[4]s))', eval_time: 12m, exp_samples: [{value: 1}]}
  - {expr: 'sum(%[4]s) > 0', eval_time: 20m}
`
	const startsAtZero, startsAtOne = "0x9 1x10", "_x10 1x10"
	queries := map[string]string{}
	for _, e := range readDashboardExpressions(t) {
		queries[e.source] = grafanaVariables.Replace(e.query)
	}
	for _, c := range []struct{ panel, metric, labels, values string }{
		{"Removals", "unstale_removed_entries_total", `target="conntrack"`, startsAtZero},
		{"Decisions", "unstale_decisions_total", `verdict="Remove"`, startsAtOne},
		{"Unsuccessful reconciles", "unstale_sweeps_total", `state="Forbidden"`, startsAtOne},
		{"Released IPs", "unstale_kernel_released_ips_total", `reason="PodNotFound"`, startsAtOne},
		{"Blocked recoveries", "unstale_decisions_total", `target="nodeRecovery", verdict="Refuse"`, startsAtOne},
	} {
		t.Run(c.panel, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "test.yaml")
			if err := os.WriteFile(file, fmt.Appendf(nil, test, c.metric, c.labels, c.values, queries["panel "+c.panel]), 0o600); err != nil {
				t.Fatal(err)
			}
			runPromtool(t, "test", "rules", file)
		})
	}
}
