package app

import (
	"fmt"
	"testing"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// applyConfigMap returns the value of --config for a new ConfigMap.
func (f *fixture) applyConfigMap(name, key, text string) string {
	f.server.Apply(f, f.namespace, fmt.Sprintf("{apiVersion: v1, kind: ConfigMap, metadata: {name: %s}, data: {%s: %q}}", name, key, text))
	return "configmap:" + f.namespace + "/" + name
}

// nameConfigInReport annotates the fixture's SweepReport with a value of --config, as the chart does.
func (f *fixture) nameConfigInReport(source string) {
	f.server.Apply(f, "", fmt.Sprintf("{apiVersion: unstale.dev/v1alpha1, kind: SweepReport, metadata: {name: %s, annotations: {%s: %q}}}",
		f.namespace, v1alpha1.ConfigAnnotation, source))
}

func TestConfigFromConfigMap(t *testing.T) {
	f := newFixture(t)
	f.config = f.applyConfigMap("agents", "unstale.yaml", framework.ReadFile(t, f.config))
	f.run("plan").expect(t, exitOK, "Remove 3 entries", "--config="+f.config)
	f.run("why", "gone-a", "-n", f.namespace).expect(t, exitOK, "Remove 1 entry")
	f.run("undo", f.sweepToFile(), "--yes").expect(t, exitOK, "3 restored")
	f.run("kernel", "plan", "--node=a").expect(t, exitUsage, "has no kernel tables")
	runCLI(t, "validate", f.config, "--kubeconfig", f.kubeconfig).expect(t, exitOK, "is valid: 1 target")
	f.run("agent", "--node=a").expect(t, exitUsage, "reads only a file")
	f.run("plan", "--as", apiserver.Unique("user")).expect(t, exitFailed, "lacks this rule", "configmaps")

	for source, want := range map[string]string{
		"configmap:agents":                    "configmap:NAMESPACE/NAME",
		"configmap:a/../b":                    "configmap:NAMESPACE/NAME",
		"configmap:" + f.namespace + "/other": "has no ConfigMap other",
		f.applyConfigMap("key", "other", ""):  "has no key unstale.yaml",
		f.applyConfigMap("typo", "unstale.yaml", configHeader+"preset: []"): "preset",
	} {
		f.config = source
		f.run("plan").expect(t, exitUsage, want)
	}
}

func TestPresetOutsideTheConfiguration(t *testing.T) {
	f := newFixture(t, "presets: [kserve]", "nodeRecovery: {taint: {after: 5m}}")
	for name, want := range map[string]string{
		"kured": "does not include the preset kured; omit --config", "kured-lock": "does not include the preset kured; omit --config",
		v1alpha1.RecoveryTarget: "only agents",
	} {
		f.run("sweep", name, "--dry-run").expect(t, exitUsage, want).expectAbsent(t, "did you mean")
	}
	f.run("sweep", "kserv", "--dry-run").expect(t, exitUsage, "did you mean kserve?")
	f.run("sweep", "kserve", "--dry-run").expect(t, exitOK)
}
