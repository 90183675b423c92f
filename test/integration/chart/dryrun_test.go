//go:build chart

package chart

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// podValues sets the values that customize the pods of both kinds.
const podValues = `
image: {digest: "sha256:0123456789012345678901234567890123456789012345678901234567890123"}
imagePullSecrets: [{name: a}]
podLabels: {a: b}
commonLabels: {a: c, team: "1"}
podAnnotations: {a: b}
podSecurityContext: {seccompProfile: {type: Unconfined}}
extraVolumes: [{name: a, emptyDir: {}}]
extraVolumeMounts: [{name: a, mountPath: /a}]
priorityClassName: system-cluster-critical
affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [{key: a, operator: Exists}]}]}}}
`

// allFeaturesValues enables every optional feature, and configures every kind of target.
const allFeaturesValues = podValues + `
updateStrategy: {type: OnDelete}
podMonitor: {enabled: true}
prometheusRule: {enabled: true}
grafanaDashboard: {enabled: true}
windows: {enabled: true, image: "example.com/unstale:windows"}
config:
  presets: [nri-plugins, nfd, kruise, kubernetes, azure-npm, aws-network-policy]
` + allTargetKindsConfig

// enforceEverything continues allFeaturesValues.
const enforceEverything = "  enforce: ['*', nodeRecovery, hns-sets]\n"

// testDryRun verifies that the API server accepts the static manifests, and the chart's output for various values. It
// also validates the agent configuration in each output.
func testDryRun(t *testing.T, s *apiserver.Server) {
	s.Install(t, deploy.SweepReportCRD)
	createNamespaces(t, s, "unstale")
	dryRunChart(t, s)
	dryRunStaticManifests(t, s)
}

// dryRunChart renders the chart with various values, and submits each result to the server as a dry run.
func dryRunChart(t *testing.T, s *apiserver.Server) {
	everyPreset := func(fields string) string {
		return fmt.Sprintf("config: {presets: [%s], %s}", strings.Join(allPresetNames(), ", "), fields)
	}
	tests := []struct {
		name   string
		values string
	}{
		{name: "defaults"},
		{name: "every preset", values: everyPreset("enforce: []")},
		{name: "every preset, enforced", values: everyPreset("enforce: ['*'], kernel: {runtimeEndpoint: /run/a}")},
		{name: "all features", values: allFeaturesValues},
		{name: "all features, enforced", values: allFeaturesValues + enforceEverything},
		{name: "optional features disabled", values: `
admissionPolicies: {enabled: false}
flowControl: {enabled: false}
tolerations: []
resources: {}
config: {report: {name: ""}, http: {debugAddress: "", metricsAddress: ""}, kernel: {}}`},
		{name: "Deployment", values: deploymentValues + podValues},
		{name: "Windows only", values: "windows: {enabled: true}"},
		{name: "taint only", values: `
config: {enforce: [nodeRecovery], presets: [], nodeRecovery: {taint: {after: 60s, nodeSelector: {}}}}
pruner: {nodeLabels: [a/b]}`},
		{name: "deletion only", values: `
config: {enforce: [nodeRecovery], presets: [], nodeRecovery: {label: a/b, prune: {after: 60s}, clusterAPI: {kubeconfig: /a}}}`},
		{name: "recovery without actions", values: "config: {enforce: [nodeRecovery], presets: [], nodeRecovery: {}}"},
		{name: "static peers and authenticated endpoints", values: `
gossip: {existingSecret: a}
config: {gossip: {peers: ["192.0.2.1:7947"], port: 1234}, http: {debugAddress: ":7950", secureMetrics: true}}`},
		{name: "insecure gossip and a long name", values: `
config: {enforce: [nfd], gossip: {insecure: true}, presets: [nfd]}
fullnameOverride: ` + strings.Repeat("unstale-", 10)},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			text, err := Template(t, test.values, "--kube-version", s.Version(t).String())
			if err != nil {
				t.Fatal(err)
			}
			parseAgentConfig(t, decodeObjects(t, text))
			if err := s.DryRun(t, "unstale", text); err != nil {
				t.Error(err)
			}
		})
	}
}

// dryRunStaticManifests submits each file in deploy/manifests to the server as a dry run.
func dryRunStaticManifests(t *testing.T, s *apiserver.Server) {
	files, err := filepath.Glob(filepath.Join(repoRoot(t), "deploy/manifests/*.yaml"))
	if err != nil || len(files) < 3 {
		t.Fatalf("got manifests %v and error %v, want at least 3 files", files, err)
	}
	for _, file := range files {
		if filepath.Base(file) == "kustomization.yaml" {
			continue
		}
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if err := s.DryRun(t, "unstale", string(text)); err != nil {
			t.Errorf("%s: %v", filepath.Base(file), err)
		}
	}
}
