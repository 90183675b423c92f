//go:build chart

package chart

import (
	"encoding/pem"
	"io"
	"log"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/registry"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestPauseOfPublishedChart installs a release from a registry that also has a newer one. Neither the pause of the guide nor the
// commands in the notes may change the pods, because they must work when no pod can start.
func TestPauseOfPublishedChart(t *testing.T) {
	s := apiserver.Start(t)
	server := httptest.NewTLSServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	defer server.Close()
	dir := t.TempDir()
	certificate := filepath.Join(dir, "registry.crt")
	writeFile(t, certificate, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})))

	_, stop, _ := strings.Cut(framework.ReadFile(t, filepath.Join(repoRoot(t), "docs/tasks/operate.md")), "\n## Stop removals\n")
	published := regexp.MustCompile(`oci://ghcr.io/[^/]+/charts/unstale`).FindString(stop)
	try := func(script string) (string, error) {
		script = strings.ReplaceAll(script, "ghcr.io", server.Listener.Addr().String())
		cmd := exec.Command("sh", "-ec", `helm() { "$HELM" "$@"; }`+"\n"+script)
		cmd.Dir = dir
		cmd.Env = append(os.Environ(), "HELM="+Helm(t), "KUBECONFIG="+s.Kubeconfig, "SSL_CERT_FILE="+certificate, "ROOT="+repoRoot(t),
			"HELM_CACHE_HOME="+dir, "HELM_CONFIG_HOME="+dir, "MAKEFLAGS=")
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	run := func(script string) string {
		t.Helper()
		out, err := try(script)
		if err != nil {
			t.Fatalf("%s: %v: %s", script, err, out)
		}
		return out
	}
	pods := func() corev1.PodTemplateSpec {
		return convert[appsv1.DaemonSet](t, s.Get(t, appsv1.SchemeGroupVersion.WithResource("daemonsets"), "unstale", "unstale")).Spec.Template
	}

	// Make runs in a copy, because it replaces the chart in bin, which other tests may be using.
	run(`mkdir deploy && cp -R "$ROOT/deploy/chart" deploy && cp "$ROOT/Makefile" .
for version in 0.1.0-rc.1 0.2.0; do
	make chart TAG=v$version DATE=2000-01-01
	helm push bin/unstale-$version.tgz ` + strings.TrimSuffix(published, "/unstale") + `
done`)
	writeFile(t, filepath.Join(dir, "values.yaml"), "config: {presets: [kured], enforce: [kured]}")
	const flags = " --namespace unstale --values values.yaml"
	notes := run("helm install unstale " + published + " --version 0.1.0-rc.1 --create-namespace --no-hooks" + flags)
	installed := pods()
	framework.Equal(t, installed.Spec.Containers[0].Image, "ghcr.io/unstale/unstale:v0.1.0-rc.1")
	expectPaused := func(want bool) {
		t.Helper()
		configMap := s.Get(t, corev1.SchemeGroupVersion.WithResource("configmaps"), "unstale", "unstale")
		framework.Equal(t, parseAgentConfig(t, []*unstructured.Unstructured{configMap}).Paused, want)
		framework.Equal(t, toYAML(t, pods()), toYAML(t, installed))
	}

	notes = run(strings.Replace(findHelmCommand(t, notes, "paused=true"), "CHART", published, 1))
	expectPaused(true)
	run(strings.Replace(findHelmCommand(t, notes, "paused=false"), "CHART", published, 1) + " --no-hooks")
	expectPaused(false)

	// The guide must lead to the version that runs, and not to that of a failed upgrade.
	if out, err := try("helm upgrade unstale " + published + " --version 0.2.0 --timeout 1s" + flags); err == nil {
		t.Fatalf("the upgrade has succeeded, although no Job can run: %s", out)
	}
	history := run(regexp.MustCompile("helm history [^`]*").FindString(stop))
	row := regexp.MustCompile(`\sdeployed\s+\S+\s+v(\S+)`).FindStringSubmatch(history)
	if row == nil {
		t.Fatalf("the history has no deployed release:\n%s", history)
	}
	run(strings.Replace(findHelmCommand(t, stop, published), "VERSION", row[1], 1))
	expectPaused(true)
}
