package chart

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/test/framework/apiserver"
	"k8s.io/apimachinery/pkg/util/version"
)

// everything are values with all that can be turned on, and targets of all kinds.
const everything = `
podMonitor: {enabled: true}
prometheusRule: {enabled: true}
grafanaDashboard: {enabled: true}
windows: {enabled: true, image: "example.com/unstale:windows"}
image: {digest: "sha256:0123456789012345678901234567890123456789012345678901234567890123"}
imagePullSecrets: [{name: a}]
podLabels: {a: b}
podAnnotations: {a: b}
podSecurityContext: {seccompProfile: {type: Unconfined}}
extraVolumes: [{name: a, emptyDir: {}}]
extraVolumeMounts: [{name: a, mountPath: /a}]
config:
  presets: [nri-plugins, nfd, node-readiness, kubernetes, calico, cilium]
` + many

// accepts tries whether the API server takes what the chart makes of values, and the manifests; agents take their
// configuration.
func accepts(t *testing.T, s *apiserver.Server) {
	s.Install(t, deploy.SweepReportCRD)
	s.Apply(t, "", "apiVersion: v1\nkind: Namespace\nmetadata: {name: unstale}\n")
	var presets []string
	for _, p := range config.Presets() {
		presets = append(presets, p.Name)
	}
	server := s.Version(t)
	current := server.String()
	every := "config: {presets: [" + strings.Join(presets, ", ") + "], mode: "
	for name, test := range map[string]struct{ values, kubernetes string }{
		"defaults":                  {"", current},
		"every preset":              {every + "Report}", current},
		"every preset that removes": {every + "Enforce}", current},
		"for Kubernetes 1.33":       {every + "Enforce}", "1.33.0"},
		"for Kubernetes 1.30":       {every + "Enforce}" + strictPolicies, "1.30.0"},
		"strict policies":           {every + "Enforce}" + strictPolicies, current},
		"everything":                {everything, current},
		"everything that removes":   {everything + "  mode: Enforce\n", current},
		"nothing that can be off": {
			"admissionPolicies: {enabled: false}\nflowControl: {enabled: false}\nbpfAccess: Never\ntolerations: []\nresources: " +
				"{}\nconfig: {report: {name: \"\"}, http: {debugAddress: \"\", metricsAddress: \"\"}, kernel: {}}",
			current},
		"Windows alone": {"windows: {enabled: true}", current},
		"taint only": {
			"config: {mode: Enforce, nodeRecovery: {taint: {after: 60s, nodeSelector: {}}}}\npruner: {nodeLabels: " +
				"[a/b]}", current},
		"deletion only": {
			"config: {mode: Enforce, nodeRecovery: {prune: {after: 60s, label: a/b}, clusterAPI: {kubeconfig: /a}}}",
			current},
		"recovery that is off": {"config: {mode: Enforce, nodeRecovery: {}}", current},
		"peers, and others may read": {
			"gossip: {existingSecret: a}\nconfig: {gossip: {peers: [\"192.0.2.1:7947\"], port: 1234}, http: " +
				"{debugAddress: \":9810\", secureMetrics: true}}", current},
		"no key, and a long name": {"fullnameOverride: " + strings.Repeat("unstale-", 10) +
			"\nconfig: {mode: Enforce, gossip: {insecure: true}, presets: [nfd]}", current},
	} {
		if server.LessThan(version.MustParseSemantic(test.kubernetes)) {
			continue // the policies use CEL functions that this server lacks
		}
		t.Run(name, func(t *testing.T) {
			text, err := Template(t, test.values, "--kube-version", test.kubernetes)
			if err != nil {
				t.Fatal(err)
			}
			configuration(t, decode(t, text))
			if err := s.DryRun(t, "unstale", text); err != nil {
				t.Error(err)
			}
		})
	}
	files, err := filepath.Glob(filepath.Join(root(t), "deploy/manifests/*.yaml"))
	if err != nil || len(files) < 3 {
		t.Fatalf("manifests: %v, %v", files, err)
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
