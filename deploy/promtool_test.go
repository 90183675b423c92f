//go:build alerts

package deploy

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"
)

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
	runPromtool(t, "check", "rules", "--lint-fatal", "alerts/unstale.yaml")
	runPromtool(t, "test", "rules", "alerts/unstale.test.yaml")
}

// TestDashboardExpressions verifies that each query is valid PromQL. It expands the Grafana variables, and has promtool
// check the queries as recording rules.
func TestDashboardExpressions(t *testing.T) {
	type rule struct {
		Record string `json:"record"`
		Expr   string `json:"expr"`
	}
	variables := strings.NewReplacer("$__rate_interval", "5m", "$cluster", ".*", "$job", "unstale")
	var rules []rule
	for _, panel := range readDashboard(t).Panels {
		if panel.Type != "row" && len(panel.Targets) == 0 {
			t.Errorf("panel %q has no queries", panel.Title)
		}
		for _, target := range panel.Targets {
			expr := variables.Replace(target.Expr)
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
