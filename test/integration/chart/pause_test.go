//go:build chart

package chart

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestUpgradeKeepsPause verifies that only an explicit false ends a pause, and that the guide's rollback installs no rejected values.
func TestUpgradeKeepsPause(t *testing.T) {
	t.Parallel()
	s := apiserver.Start(t)
	createNamespaces(t, s, "unstale")
	configMaps := corev1.SchemeGroupVersion.WithResource("configmaps")
	upgrade := func(flags string) (notes string) {
		t.Helper()
		return runHelmScript(t, s, `helm upgrade --install unstale CHART --namespace unstale --set 'config.presets={nfd},config.enforce={nfd}' `+flags)
	}
	expectPaused := func(want bool) {
		t.Helper()
		configMap := s.Get(t, configMaps, "unstale", "unstale")
		framework.Equal(t, parseAgentConfig(t, []*unstructured.Unstructured{configMap}).Paused, want)
		framework.Equal(t, tokenPermissions(t, s, "unstale")["nodefeatures.nfd.k8s-sigs.io: delete"], !want)
	}

	runHelmScript(t, s, findHelmCommand(t, upgrade(""), "paused=true"))
	notes := upgrade("--set logLevel=debug")
	expectPaused(true)
	runHelmScript(t, s, findHelmCommand(t, notes, "paused=false"))
	upgrade("")
	expectPaused(false)

	force := ""
	if version, _ := exec.Command(Helm(t), "version", "--short").Output(); !strings.HasPrefix(string(version), "v3.") {
		force = " --force-conflicts"
	}
	for _, edit := range []string{"paused: true", "pasued: true", "paused: [true"} { // agents also pause if they cannot read the file
		configMap := s.Get(t, configMaps, "unstale", "unstale")
		data := configMap.Object["data"].(map[string]any)
		data["unstale.yaml"] = strings.Replace(data["unstale.yaml"].(string), "paused: false", edit, 1)
		if _, err := s.Dynamic().Resource(configMaps).Namespace("unstale").Update(t.Context(), configMap, metav1.UpdateOptions{}); err != nil {
			t.Fatal(err)
		}
		upgrade(force)
		expectPaused(true)
		upgrade("--set config.paused=false" + force)
		expectPaused(false)
	}

	// A typo leaves no revision, so the last one is the paused one.
	upgrade("--set config.paused=true")
	upgrade("--set config.paused=false")
	if _, err := runHelm(t, s, "unstale", "upgrade", "unstale", chartDir(t), "--set", "config.presets={nfd},config.enforce={ndf}"); err == nil {
		t.Fatal("the typo was accepted")
	}
	guide := framework.ReadFile(t, filepath.Join(repoRoot(t), "docs/tasks/operate.md"))
	history, err := runHelm(t, s, "unstale", "history", "unstale")
	rows := regexp.MustCompile(`(?m)^(\d+)\s.*superseded.*\n.*deployed.*\n\z`).FindStringSubmatch(history)
	if err != nil || rows == nil {
		t.Fatalf("got the error %v, and a history that does not end with the deployed revision:\n%s", err, history)
	}
	runHelmScript(t, s, strings.Replace(regexp.MustCompile(`(?m)^helm rollback .*`).FindString(guide), "REVISION", rows[1], 1))
	expectPaused(true)
}
