// Package chart tests the Helm chart: what it renders, and how a real API server takes that.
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

// Helm is the path of the program, which is built if it is not there yet; the first time that takes minutes.
func Helm(t testing.TB) string {
	t.Helper()
	framework.SkipIfShort(t, "requires Helm")
	if path := os.Getenv("UNSTALE_HELM"); path != "" {
		return path
	}
	var stderr bytes.Buffer
	cmd := exec.Command(filepath.Join(root(t), "test/tools/tool.sh"), "helm")
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("build Helm: %v: %s", err, stderr.Bytes())
	}
	return strings.TrimSpace(string(out))
}

// Template is what the chart makes of values, which are YAML, as Helm installs it in the namespace unstale. Secrets
// that are there are not looked at.
func Template(t testing.TB, values string, args ...string) (string, error) {
	t.Helper()
	var stderr bytes.Buffer
	cmd := exec.Command(Helm(t),
		append([]string{"template", "unstale", filepath.Join(root(t), "deploy/chart/unstale"), "--namespace", "unstale",
			"--kube-version", "1.37.0", "--values", "-"}, args...)...)
	cmd.Stdin, cmd.Stderr = strings.NewReader(values), &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%w: %s", err, stderr.Bytes())
	}
	return string(out), nil
}

// root is the module's folder.
func root(t testing.TB) string {
	t.Helper()
	out, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}").Output()
	if err != nil {
		t.Fatalf("find the module's folder: %v", err)
	}
	return strings.TrimSpace(string(out))
}
