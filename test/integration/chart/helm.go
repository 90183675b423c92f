// Package chart tests the Helm chart, both its rendered output and its behavior on a real API server.
package chart

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
)

// Helm returns the path of the pinned Helm binary, which is built on first use. UNSTALE_HELM=helm3 selects Helm 3.
func Helm(t testing.TB) string {
	t.Helper()
	path, err := findHelm()
	if err != nil {
		t.Fatalf("build Helm: %v", err)
	}
	return path
}

var (
	findRepoRoot = sync.OnceValues(func() (string, error) { return output("go", "list", "-m", "-f", "{{.Dir}}") })
	findHelm     = sync.OnceValues(func() (string, error) {
		root, err := findRepoRoot()
		if err != nil {
			return "", err
		}
		return output(filepath.Join(root, "test/tools/tool.sh"), cmp.Or(os.Getenv("UNSTALE_HELM"), "helm"))
	})
)

// output runs a command, and returns its standard output without surrounding whitespace.
func output(name string, args ...string) (string, error) {
	var stderr bytes.Buffer
	cmd := exec.Command(name, args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%w: %s", err, stderr.Bytes())
	}
	return strings.TrimSpace(string(out)), nil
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
	root, err := findRepoRoot()
	if err != nil {
		t.Fatalf("find the repository root: %v", err)
	}
	return root
}
