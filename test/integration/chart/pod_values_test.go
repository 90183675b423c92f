//go:build chart

package chart

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/test/framework"
)

// markedPodValues sets each value for pods to something that contains a marker, which no pod has by default.
var markedPodValues = []struct{ key, value, marker string }{
	{"affinity", "{nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: " +
		"{nodeSelectorTerms: [{matchExpressions: [{key: my-affinity, operator: Exists}]}]}}}", "my-affinity"},
	{"commonLabels", "{my-label: a}", "my-label"},
	{"config", "{http: {metricsAddress: ':4321'}}", "containerPort: 4321"},
	{"extraVolumeMounts", "[{name: a, mountPath: /my-mount}]", "mountPath: /my-mount"},
	{"extraVolumes", "[{name: a, secret: {secretName: my-volume}}]", "secretName: my-volume"},
	{"fullnameOverride", "my-name", "serviceAccountName: my-name"},
	{"image", "{repository: my-image, tag: my-tag}", "image: my-image:my-tag"},
	{"image", "{pullPolicy: Never}", "imagePullPolicy: Never"},
	{"imagePullSecrets", "[{name: my-secret}]", "my-secret"},
	{"logLevel", "warn", "- warn"},
	{"nodeSelector", "{my-selector: a}", "my-selector"},
	{"podAnnotations", "{my-annotation: a}", "my-annotation"},
	{"podLabels", "{my-label: a}", "my-label"},
	{"podSecurityContext", "{runAsUser: 4321}", "runAsUser: 4321"},
	{"priorityClassName", "my-class", "priorityClassName: my-class"},
	{"resources", "{limits: {memory: 321Mi}}", "memory: 321Mi"},
	{"tolerations", "[{key: my-taint, operator: Exists}]", "my-taint"},
}

// otherValues are not about pods, or by design apply only to DaemonSets.
var otherValues = []string{
	"admissionPolicies", "flowControl", "gossip", "grafanaDashboard", "kind", "podMonitor", "prometheusRule", "pruner", "updateStrategy", "windows",
}

// TestPodValuesReachBothKinds keeps daemonset.yaml and deployment.yaml in step, because each has its own pod template.
func TestPodValuesReachBothKinds(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name, set string
		workloads int
	}{
		{name: "Deployment", set: "kind=Deployment", workloads: 1},
		{name: "DaemonSet", set: "kind=DaemonSet", workloads: 1},
		{name: "all DaemonSets", set: "windows.enabled=true,config.nodeRecovery.taint.after=2m", workloads: 3},
	} {
		for _, v := range markedPodValues {
			t.Run(test.name+"/"+v.key, func(t *testing.T) {
				pods := podTemplates(t, renderObjects(t, v.key+": "+v.value, "--no-hooks", "--set", test.set))
				framework.Equal(t, len(pods), test.workloads)
				if v.key == "podSecurityContext" {
					delete(pods, "unstale-windows") // that of a HostProcess pod is fixed
				}
				for name, pod := range pods {
					if text := toYAML(t, pod); !strings.Contains(text, v.marker) {
						t.Errorf("the pods of %s lack %q:\n%s", name, v.marker, text)
					}
				}
			})
		}
	}

	t.Run("every top-level key of values.yaml is listed", func(t *testing.T) {
		text, err := os.ReadFile(filepath.Join(chartDir(t), "values.yaml"))
		if err != nil {
			t.Fatal(err)
		}
		var values map[string]any
		if err := yaml.Unmarshal(text, &values); err != nil {
			t.Fatal(err)
		}
		for _, v := range markedPodValues {
			delete(values, v.key)
		}
		for key := range values {
			if !slices.Contains(otherValues, key) {
				t.Errorf("add %s to markedPodValues or otherValues", key)
			}
		}
	})
}
