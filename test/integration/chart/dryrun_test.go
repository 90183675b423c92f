package chart

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/util/version"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// podValues sets the values that customize the pods of both kinds.
const podValues = `
image: {digest: "sha256:0123456789012345678901234567890123456789012345678901234567890123"}
imagePullSecrets: [{name: a}]
podLabels: {a: b}
podAnnotations: {a: b}
podSecurityContext: {seccompProfile: {type: Unconfined}}
extraVolumes: [{name: a, emptyDir: {}}]
extraVolumeMounts: [{name: a, mountPath: /a}]
priorityClassName: system-cluster-critical
affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [{key: a, operator: Exists}]}]}}}
`

// allFeaturesValues enables every optional feature, and configures every kind of target.
const allFeaturesValues = podValues + `
podMonitor: {enabled: true}
prometheusRule: {enabled: true}
grafanaDashboard: {enabled: true}
windows: {enabled: true, image: "example.com/unstale:windows"}
config:
  presets: [nri-plugins, nfd, node-readiness, kubernetes, calico, cilium]
` + allTargetKindsConfig

// testDryRun verifies that the API server accepts the static manifests and the chart with various values, and that the
// rendered agent configuration is valid.
func testDryRun(t *testing.T, s *apiserver.Server) {
	s.Install(t, deploy.SweepReportCRD)
	s.Apply(t, "", "apiVersion: v1\nkind: Namespace\nmetadata: {name: unstale}\n")
	var presets []string
	for _, p := range config.Presets() {
		presets = append(presets, p.Name)
	}
	serverVersion := s.Version(t)
	current := serverVersion.String()
	allPresets := "config: {presets: [" + strings.Join(presets, ", ") + "], mode: "
	for name, test := range map[string]struct{ values, kubernetes string }{
		"defaults":               {"", current},
		"every preset":           {allPresets + "Report}", current},
		"every preset, enforced": {allPresets + "Enforce}", current},
		"for Kubernetes 1.33":    {allPresets + "Enforce}", "1.33.0"},
		"for Kubernetes 1.30":    {allPresets + "Enforce}" + strictPolicies, "1.30.0"},
		"strict policies":        {allPresets + "Enforce}" + strictPolicies, current},
		"all features":           {allFeaturesValues, current},
		"all features, enforced": {allFeaturesValues + "  mode: Enforce\n", current},
		"optional features disabled": {
			"admissionPolicies: {enabled: false}\nflowControl: {enabled: false}\nbpfAccess: Never\ntolerations: []\nresources: {}\nconfig: {report: {name: \"\"}, http: {debugAddress: \"\", metricsAddress: \"\"}, kernel: {}}",
			current},
		"CronJob":      {"kind: CronJob" + podValues, current},
		"Windows only": {"windows: {enabled: true}", current},
		"taint only": {
			"config: {mode: Enforce, presets: [], nodeRecovery: {taint: {after: 60s, nodeSelector: {}}}}\npruner: {nodeLabels: [a/b]}", current},
		"deletion only": {
			"config: {mode: Enforce, presets: [], nodeRecovery: {prune: {after: 60s, label: a/b}, clusterAPI: {kubeconfig: /a}}}",
			current},
		"recovery without actions": {"config: {mode: Enforce, presets: [], nodeRecovery: {}}", current},
		"static peers and authenticated endpoints": {
			"gossip: {existingSecret: a}\nconfig: {gossip: {peers: [\"192.0.2.1:7947\"], port: 1234}, http: {debugAddress: \":9810\", secureMetrics: true}}", current},
		"insecure gossip and a long name": {"fullnameOverride: " + strings.Repeat("unstale-", 10) +
			"\nconfig: {mode: Enforce, gossip: {insecure: true}, presets: [nfd]}", current},
	} {
		if serverVersion.LessThan(version.MustParseSemantic(test.kubernetes)) {
			continue // the policies use CEL functions that this server lacks
		}
		t.Run(name, func(t *testing.T) {
			text, err := Template(t, test.values, "--kube-version", test.kubernetes)
			if err != nil {
				t.Fatal(err)
			}
			parseAgentConfig(t, decodeObjects(t, text))
			if err := s.DryRun(t, "unstale", text); err != nil {
				t.Error(err)
			}
		})
	}
	files, err := filepath.Glob(filepath.Join(repoRoot(t), "deploy/manifests/*.yaml"))
	if err != nil || len(files) < 3 {
		t.Fatalf("got manifests %v and error %v, want at least 3 files", files, err)
	}
	for _, file := range files {
		if filepath.Base(file) == "kustomization.yaml" {
			continue
		}
		text, err := os.ReadFile(file)
		if err == nil {
			err = s.DryRun(t, "unstale", string(text))
		}
		if err != nil {
			t.Errorf("%s: %v", filepath.Base(file), err)
		}
	}
}
