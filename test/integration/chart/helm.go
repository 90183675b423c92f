// Package chart tests the Helm chart, both its rendered output and its behavior on a real API server.
package chart

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/unstale/unstale/test/framework"
)

// Helm returns the path of the Helm binary: $UNSTALE_HELM if set, or else the pinned version, which is built on first use.
// It skips the test in short mode.
func Helm(t testing.TB) string {
	t.Helper()
	framework.SkipIfShort(t, "requires Helm")
	if path := os.Getenv("UNSTALE_HELM"); path != "" {
		return path
	}
	var stderr bytes.Buffer
	cmd := exec.Command(filepath.Join(repoRoot(t), "test/tools/tool.sh"), "helm")
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("build Helm: %v: %s", err, stderr.Bytes())
	}
	return strings.TrimSpace(string(out))
}

// Template runs "helm template" for the namespace unstale and Kubernetes 1.37, and returns the manifests. values is YAML.
// args are additional Helm flags, and override those defaults.
func Template(t testing.TB, values string, args ...string) (string, error) {
	t.Helper()
	defaults := []string{"template", "unstale", chartDir(t), "--namespace", "unstale", "--kube-version", "1.37.0", "--values", "-"}
	var stderr bytes.Buffer
	cmd := exec.Command(Helm(t), append(defaults, args...)...)
	cmd.Stdin = strings.NewReader(values)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%w: %s", err, stderr.Bytes())
	}
	return string(out), nil
}

// chartDir returns the absolute path of the chart.
func chartDir(t testing.TB) string {
	t.Helper()
	return filepath.Join(repoRoot(t), "deploy/chart/unstale")
}

// repoRoot returns the absolute path of the repository root.
func repoRoot(t testing.TB) string {
	t.Helper()
	out, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}").Output()
	if err != nil {
		t.Fatalf("find the repository root: %v", err)
	}
	return strings.TrimSpace(string(out))
}
