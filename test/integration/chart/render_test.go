//go:build chart

package chart

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/diff"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/component-helpers/scheduling/corev1/nodeaffinity"
	"k8s.io/klog/v2"
	"k8s.io/utils/ptr"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/agent/noderecovery"
	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/undo"
	"github.com/unstale/unstale/test/framework"
)

// renderObjects renders the chart with values, and returns its objects.
func renderObjects(t testing.TB, values string, args ...string) []*unstructured.Unstructured {
	t.Helper()
	text, err := Template(t, values, args...)
	if err != nil {
		t.Fatal(err)
	}
	return decodeObjects(t, text)
}

// decodeObjects parses a multi-document YAML stream.
func decodeObjects(t testing.TB, text string) []*unstructured.Unstructured {
	t.Helper()
	var objects []*unstructured.Unstructured
	for part := range strings.SplitSeq(text, "\n---\n") {
		obj := &unstructured.Unstructured{}
		if err := yaml.Unmarshal([]byte(part), &obj.Object); err != nil {
			t.Fatalf("%v in\n%s", err, part)
		}
		if len(obj.Object) > 0 {
			objects = append(objects, obj)
		}
	}
	return objects
}

// agentConfigText returns the agent configuration file in the rendered ConfigMap.
func agentConfigText(t testing.TB, objects []*unstructured.Unstructured) string {
	t.Helper()
	for _, obj := range objects {
		if text, ok, _ := unstructured.NestedString(obj.Object, "data", "unstale.yaml"); ok {
			return text
		}
	}
	t.Fatal("the chart rendered no agent configuration")
	return ""
}

// parseAgentConfig parses and validates the agent configuration in the rendered ConfigMap.
func parseAgentConfig(t testing.TB, objects []*unstructured.Unstructured) *config.Config {
	t.Helper()
	text := agentConfigText(t, objects)
	cfg, err := config.Parse([]byte(text))
	if err != nil {
		t.Fatalf("invalid agent configuration: %v\n%s", err, text)
	}
	return cfg
}

// assertRejected renders the chart with the given values, and expects an error that contains wantErr. args are
// additional Helm flags.
func assertRejected(t *testing.T, wantErr, values string, args ...string) {
	t.Helper()
	_, err := Template(t, values, args...)
	if err == nil || !strings.Contains(err.Error(), wantErr) {
		t.Errorf("got error %v, want one that mentions %q", err, wantErr)
	}
}

// allPresetNames returns the names of all built-in presets, including those for kernel tables.
func allPresetNames() []string {
	var names []string
	for _, preset := range config.Presets() {
		names = append(names, preset.Name)
	}
	return names
}

// permissions is a set of RBAC permissions, with one element per verb, resource, name and namespace.
type permissions map[string]bool

// add inserts every permission that rule grants in namespace, which is empty for a ClusterRole.
func (p permissions) add(namespace string, rule rbacv1.PolicyRule) {
	if namespace != "" {
		namespace = " in " + namespace
	}
	names := []string{""}
	if len(rule.ResourceNames) > 0 {
		names = rule.ResourceNames
	}
	for _, group := range rule.APIGroups {
		for _, resource := range rule.Resources {
			for _, name := range names {
				for _, verb := range rule.Verbs {
					p[strings.TrimSuffix(resource+"."+group, ".")+": "+strings.TrimSpace(verb+" "+name)+namespace] = true
				}
			}
		}
	}
}

// rolePermissions returns the permissions of all Roles and ClusterRoles with the given name.
func rolePermissions(t testing.TB, objects []*unstructured.Unstructured, name string) permissions {
	t.Helper()
	granted := permissions{}
	for _, obj := range objects {
		if !isRole(obj) || obj.GetName() != name {
			continue
		}
		role := convert[rbacv1.Role](t, obj) // a ClusterRole has the same rules field
		for _, rule := range role.Rules {
			granted.add(role.Namespace, rule)
		}
	}
	return granted
}

func isRole(obj *unstructured.Unstructured) bool {
	return obj.GetKind() == "Role" || obj.GetKind() == "ClusterRole"
}

func isHook(obj *unstructured.Unstructured) bool {
	return obj.GetAnnotations()["helm.sh/hook"] != ""
}

// assertPermissions verifies that the chart's permissions (got) equal the permissions that the code requires (rules).
// desc prefixes the error message.
func assertPermissions(t testing.TB, desc string, got permissions, rules []kube.Rule) {
	t.Helper()
	want := permissions{}
	for _, rule := range rules {
		want.add(rule.Namespace, rule.PolicyRule)
	}
	if !maps.Equal(got, want) {
		t.Errorf("%s: the chart grants\n%s\nbut the code requires\n%s", desc,
			strings.Join(slices.Sorted(maps.Keys(got)), "\n"), strings.Join(slices.Sorted(maps.Keys(want)), "\n"))
	}
}

// allTargetKindsConfig is a fragment of the config value with every kind of target.
const allTargetKindsConfig = `
  gracePeriod: 30s
  maxRemovals: 100
  entries:
  - name: deep
    resource: {group: example.com, version: v1, resource: widgets}
    namespace: here
    names: [a, b]
    paths: [{path: "status.groups[example.com/a].nodes"}, {path: status.groups.failed}]
  - name: named-anywhere
    resource: {group: example.com, version: v1, resource: gadgets}
    names: [a]
    paths: [{path: metadata.labels, pattern: '^example\.com/(.+)$'}]
  - name: nri-balloons # replaces the preset's target
    resource: {group: example.com, version: v1, resource: balloons}
    paths: [{path: status.nodes}]
    reportOnly: true
  objects:
  - name: owned
    resource: {version: v1, resource: configmaps}
    namespace: here
    nodeName: {field: metadata.ownerReferences.Node}
  kernel:
    runtimeEndpoint: unix:///run/containerd/containerd.sock
    hostLocalNetworks: [/var/lib/cni/networks/cbr0]
  nodeRecovery:
    taint: {after: 120s}
    prune: {after: 600s}
    infrastructure:
    - {resource: {group: metal3.io, version: v1alpha1, resource: baremetalhosts}, namespace: metal, match: {providerID: spec.providerID}}
    - {resource: {group: other.io, version: v1, resource: hosts}, match: {providerID: spec.id}, kubeconfig: /etc/other}
`

// TestRBAC verifies that the chart grants exactly the permissions that the Go code requires for each configuration.
func TestRBAC(t *testing.T) {
	const runtime = "  kernel: {runtimeEndpoint: /run/a}\n"
	tests := []struct {
		name   string
		values string // continues the config value
		some   string // a part of what can be enforced
		// windows is set if the values enable Windows agents, which also read NetworkPolicies.
		windows bool
	}{
		{name: "none", values: "  presets: []\n"},
		{name: "every preset", some: "nfd, kured-lock", values: runtime + "  presets: [" + strings.Join(allPresetNames(), ", ") + "]\n"},
		{name: "all target kinds", some: "nri-plugins, owned, conntrack", values: "  presets: [nri-plugins, kubernetes]\n" + allTargetKindsConfig},
		{name: "taint only", values: "  presets: []\n  nodeRecovery: {taint: {after: 60s}, clusterAPI: {kubeconfig: /etc/capi}}\n"},
		{name: "target shapes", some: "deployment-status, by-field", values: "  presets: []\n  entries:" + shapeTargets},
		{name: "no recovery action", values: "  presets: []\n  nodeRecovery: {}\n"},
		{name: "windows", values: runtime + "  presets: [azure-npm]\nwindows: {enabled: true}\n", windows: true},
	}
	for _, test := range tests {
		all := "enforce: ['*']"
		if strings.Contains(test.values, "nodeRecovery") {
			all = "enforce: ['*', nodeRecovery]"
		}
		for name, settings := range map[string]string{"some": "enforce: [" + test.some + "]", "all": all, "paused": all + "\n  paused: true"} {
			t.Run(test.name+"/"+name, func(t *testing.T) {
				objects := renderObjects(t, "config:\n  "+settings+"\n"+test.values)
				assertTargetPermissions(t, objects, parseAgentConfig(t, objects), test.windows)
			})
		}
	}
}

// assertTargetPermissions verifies that the roles for targets and for pruners grant exactly what the code requires for cfg.
func assertTargetPermissions(t *testing.T, objects []*unstructured.Unstructured, cfg *config.Config, windows bool) {
	t.Helper()
	var agentRules []kube.Rule
	for _, target := range cfg.StatusTargets() {
		agentRules = append(agentRules, status.Rules(&target)...)
	}
	if cfg.Kernel != nil {
		agentRules = append(agentRules, kernel.Rules()...)
		if windows {
			agentRules = append(agentRules, kube.Allow("", "networking.k8s.io", "networkpolicies", "list"))
		}
	}
	unpaused := *cfg
	unpaused.Paused = false
	isEnforced := func(t status.Target) bool { return t.Mode == status.Enforce }
	if slices.ContainsFunc(unpaused.StatusTargets(), isEnforced) || slices.Contains(cfg.Enforce, "nodeRecovery") {
		history := undo.HistoryRule()
		if cfg.Paused {
			history.Verbs = []string{"create"}
		}
		agentRules = append(agentRules, history)
	}
	assertPermissions(t, "agents", rolePermissions(t, objects, "unstale-targets"), agentRules)

	var prunerRules []kube.Rule
	if cfg.NodeRecovery != nil {
		options := cfg.RecoveryOptions("test")
		prunerRules = noderecovery.Rules(&options)
	}
	assertPermissions(t, "pruners", rolePermissions(t, objects, "unstale-pruner"), prunerRules)
}

// TestAuthenticationRules verifies that agents can review tokens only if an endpoint requires them.
func TestAuthenticationRules(t *testing.T) {
	for http, want := range map[string][]kube.Rule{
		`{}`:                           nil,
		`{debugAddress: "[::1]:7950"}`: nil,
		`{debugAddress: ":7950"}`:      server.AccessRules(),
		`{secureMetrics: true}`:        server.AccessRules(),
	} {
		granted := rolePermissions(t, renderObjects(t, "config: {http: "+http+"}"), "unstale")
		maps.DeleteFunc(granted, func(permission string, _ bool) bool { return !strings.Contains(permission, "reviews.") })
		assertPermissions(t, http, granted, want)
	}
}

// TestEnforceKeepsPods verifies that nothing that decides what is removed affects a pod template. An emergency stop must not
// wait for a rollout.
func TestEnforceKeepsPods(t *testing.T) {
	const targets = `
config:
  entries: [{name: a, resource: {group: a.test, version: v1, resource: widgets}, paths: [{path: status.nodes}], trusted: true}]
  objects: [{name: b, resource: {group: a.test, version: v1, resource: gears}, nodeName: {name: {}}, trusted: true}]
`
	for values, all := range map[string]string{
		"  presets: [nfd]\nkind: Deployment":                                   "*",
		"  presets: [nfd]\n  nodeRecovery: {prune: {after: 1h}}":               "*,nodeRecovery",
		"  presets: []\n  kernel: {}":                                          "*",
		"  presets: [aws-network-policy, azure-npm]\nwindows: {enabled: true}": "*,hns-sets",
	} {
		enforce := "config.enforce={" + all + "}"
		changes := []string{enforce, enforce + ",config.paused=true", "config.entries[0].reportOnly=true,config.objects[0].reportOnly=true"}
		want := podTemplates(t, renderObjects(t, targets+values, "--no-hooks"))
		for _, change := range changes {
			if got := podTemplates(t, renderObjects(t, targets+values, "--no-hooks", "--set", change)); !reflect.DeepEqual(got, want) {
				t.Errorf("%s changes the pods of %q:\n%s", change, values, diff.Diff(want, got))
			}
		}
	}
}

// podTemplates returns the pod templates of all workloads, by name.
func podTemplates(t *testing.T, objects []*unstructured.Unstructured) map[string]*corev1.PodTemplateSpec {
	t.Helper()
	templates := map[string]*corev1.PodTemplateSpec{}
	for _, obj := range objects {
		switch obj.GetKind() {
		case "DaemonSet":
			templates[obj.GetName()] = &convert[appsv1.DaemonSet](t, obj).Spec.Template
		case "Deployment":
			templates[obj.GetName()] = &convert[appsv1.Deployment](t, obj).Spec.Template
		case "Job":
			templates[obj.GetName()] = &convert[batchv1.Job](t, obj).Spec.Template
		}
	}
	if len(templates) == 0 {
		t.Fatal("the chart rendered no workload")
	}
	return templates
}

// TestCommonLabels verifies that every object and pod gets commonLabels, and that podLabels take precedence.
func TestCommonLabels(t *testing.T) {
	for _, values := range []string{allFeaturesValues + enforceEverything, deploymentValues + podValues} {
		objects := renderObjects(t, values)
		for _, obj := range objects {
			if got := obj.GetLabels(); got["team"] != "1" {
				t.Errorf("%s %s has the labels %v", obj.GetKind(), obj.GetName(), got)
			}
		}
		for name, template := range podTemplates(t, objects) {
			if got := template.Labels; got["team"] != "1" || got["a"] != "b" {
				t.Errorf("the pods of %s have the labels %v", name, got)
			}
		}
	}
}

func TestUpdateStrategy(t *testing.T) {
	daemonSets := objectsOfKind[appsv1.DaemonSet](t, renderObjects(t, "updateStrategy: {type: OnDelete}"), "DaemonSet")
	if got := daemonSets[0].Spec.UpdateStrategy.Type; got != appsv1.OnDeleteDaemonSetStrategyType {
		t.Errorf("got the update strategy %q, want OnDelete", got)
	}
}

// TestValidationHook runs the hook's command on the file that its pod gets, which must be the agents' configuration.
// "unstale validate -" must say the same about the rendered manifests, for those who skip the hook.
func TestValidationHook(t *testing.T) {
	const target = "enforce: [a], presets: [], entries: [{name: a, resource: {group: a.test, version: v1, resource: widgets}, paths: [%s]}]"
	for fields, wantErr := range map[string]string{
		fmt.Sprintf(target, "{path: status.nodes}"):                   "",
		fmt.Sprintf(target, `{path: status.nodes, pattern: "^(foo"}`): "paths[0].pattern",
		fmt.Sprintf(target, "{path: spec.nodes}"):                     "a path under status",
		fmt.Sprintf(target, "{path: metadata.labels}"):                "paths[0].pattern",
		"gracePeriod: 61m":                  "gracePeriod",
		"kernel: {hostLocalNetworks: [/a]}": "runtimeEndpoint",

		"presets: [kured], enforce: [kured, conntrack]": `"conntrack": is neither an enabled preset nor a configured target; the valid names are *, kured, kured-lock`,
	} {
		manifests, err := Template(t, "config: {"+fields+"}")
		if err != nil {
			t.Fatal(err)
		}
		objects := decodeObjects(t, manifests)
		pod := objectsOfKind[batchv1.Job](t, objects, "Job")[0].Spec.Template
		text := pod.Annotations["unstale.dev/config"]
		framework.Equal(t, strings.TrimSpace(text), strings.TrimSpace(agentConfigText(t, objects)))

		dir, container := t.TempDir(), pod.Spec.Containers[0]
		writeFile(t, filepath.Join(dir, pod.Spec.Volumes[0].DownwardAPI.Items[0].Path), text)
		hook := exec.Command(os.Args[0], container.Args[0], strings.Replace(container.Args[1], container.VolumeMounts[0].MountPath, dir, 1))
		pipeline := exec.Command(os.Args[0], "validate", "-")
		pipeline.Stdin = strings.NewReader(manifests)
		for _, cmd := range []*exec.Cmd{hook, pipeline} {
			cmd.Env = append(os.Environ(), runCLIEnv+"=1")
			if out, err := cmd.CombinedOutput(); (err == nil) != (wantErr == "") || !strings.Contains(string(out), wantErr) {
				t.Errorf("%s: %q got %v and %s, want the error %q", fields, cmd.Args[1:], err, out, wantErr)
			}
		}
	}
}

// TestInvalidValues verifies that Helm rejects invalid values with an error that names the field.
func TestInvalidValues(t *testing.T) {
	tests := []struct {
		name    string
		values  string
		wantErr string // a substring
	}{
		{
			name:    "unknown preset",
			values:  "config: {presets: [no-such]}",
			wantErr: "presets",
		},
		{
			name:    "unknown config field",
			values:  "config: {grase: 5s}",
			wantErr: "grase",
		},
		{
			name:    "name of a host-local network",
			values:  "config: {kernel: {runtimeEndpoint: /run/a, hostLocalNetworks: [cbr0]}}",
			wantErr: "hostLocalNetworks",
		},
		{
			name:    "root directory as a host-local network",
			values:  "config: {kernel: {runtimeEndpoint: /run/a, hostLocalNetworks: [/a/..]}}",
			wantErr: "hostLocalNetworks",
		},
		{
			name:    "maxRemovals of zero",
			values:  "config: {maxRemovals: 0}",
			wantErr: "maxRemovals",
		},
		{
			name: "entries of Nodes with node recovery",
			values: `config: {enforce: [a], presets: [], nodeRecovery: {}, entries: [
  {name: a, resource: {version: v1, resource: nodes}, paths: [{path: metadata.labels, pattern: '^a\.io/(.+)$'}]}]}`,
			wantErr: "patches Nodes",
		},
		{
			name:    "words in an optional duration",
			values:  "config: {nodeRecovery: {prune: {after: 1 day}}}",
			wantErr: "prune/after",
		},
		{
			name:    "confirm under taint",
			values:  "config: {nodeRecovery: {taint: {confirm: Label}}}",
			wantErr: "'confirm' not allowed",
		},
		{
			name:    "label under prune",
			values:  "config: {nodeRecovery: {prune: {label: a/b}}}",
			wantErr: "'label' not allowed",
		},
		{
			name:    "percentage without its sign",
			values:  `config: {maxStale: "50"}`,
			wantErr: "maxStale",
		},
		{
			name:    "reserved common label",
			values:  "commonLabels: {app.kubernetes.io/component: a}",
			wantErr: "commonLabels",
		},
		{
			name:    "root as stateDir",
			values:  "config: {kernel: {stateDir: /}}",
			wantErr: "stateDir",
		},
		{
			name:    "root as stateDir with a dot",
			values:  "config: {kernel: {stateDir: /.}}",
			wantErr: "stateDir",
		},
		{
			name:    "root as stateDir with two dots",
			values:  "config: {kernel: {stateDir: /var/..}}",
			wantErr: "stateDir",
		},
		{
			name:    "reserved pod label",
			values:  "podLabels: {app.kubernetes.io/name: a}",
			wantErr: "podLabels",
		},
		{
			name:    "incomplete target",
			values:  "config: {entries: [{name: a}]}",
			wantErr: "entries",
		},
		{
			name:    "incomplete ipset",
			values:  "config: {kernel: {ipsets: [{name: a}]}}",
			wantErr: "ipsets",
		},
		{
			name:    "Nodes as a target",
			values:  "config: {objects: [{name: a, resource: {version: v1, resource: nodes}, nodeName: {name: {}}}]}",
			wantErr: "objects/0/resource",
		},
		{
			name:    "wildcard resource",
			values:  "config: {objects: [{name: a, resource: {group: apps, version: v1, resource: \"*\"}, nodeName: {name: {}}}]}",
			wantErr: "objects/0/resource",
		},
		{
			name:    "wildcard group",
			values:  "config: {entries: [{name: a, resource: {group: \"*\", version: v1, resource: widgets}, paths: [{path: status.nodes}]}]}",
			wantErr: "entries/0/resource",
		},
		{
			name:    "unknown kind",
			values:  "kind: StatefulSet",
			wantErr: "Deployment",
		},
		{
			name:    "empty repository",
			values:  "image: {repository: \"\"}",
			wantErr: "repository",
		},
		{
			name:    "null prometheusRule",
			values:  "prometheusRule:",
			wantErr: "prometheusRule",
		},
		{
			name:    "null config",
			values:  "config:",
			wantErr: "config",
		},
		{
			name:    "unknown top-level field",
			values:  "imagine: {}",
			wantErr: "imagine",
		},
		{
			name:    "disabled without a parent chart",
			values:  "enabled: false",
			wantErr: "config.paused",
		},
		{
			name:    "PodMonitor with metrics on loopback",
			values:  "{podMonitor: {enabled: true}, config: {http: {metricsAddress: \"127.0.0.1:7951\"}}}",
			wantErr: "metricsAddress",
		},
		{
			name:    "PodMonitor without metrics",
			values:  "{podMonitor: {enabled: true}, config: {http: {metricsAddress: \"\"}}}",
			wantErr: "metricsAddress",
		},
		{
			name:    "PodMonitor with secure metrics",
			values:  "{podMonitor: {enabled: true}, config: {http: {secureMetrics: true}}}",
			wantErr: "secureMetrics",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) { assertRejected(t, test.wantErr, test.values) })
	}
	t.Run("Kubernetes too old", func(t *testing.T) { assertRejected(t, "1.30", "", "--kube-version", "1.29.0") })
}

// TestEmptyNamesAreRejected verifies that the chart does not treat an empty list of names as all resources.
func TestEmptyNamesAreRejected(t *testing.T) {
	const values = `
config:
  entries:
  - {name: a, resource: {group: a.test, version: v1, resource: widgets}, paths: [{path: status.nodes}], names: []}
`
	assertRejected(t, "entries/0/names", values)
}

func TestLint(t *testing.T) {
	out, err := exec.Command(Helm(t), "lint", "--strict", chartDir(t)).CombinedOutput()
	if err != nil {
		t.Errorf("helm lint: %v: %s", err, out)
	}
}

// TestCapabilities verifies that agents only run as root, with capabilities or with host mounts if their targets require it.
func TestCapabilities(t *testing.T) {
	netAdmin := []corev1.Capability{"NET_ADMIN"}
	tests := []struct {
		name        string
		values      string
		want        []corev1.Capability
		noConntrack bool
	}{
		{name: "defaults", values: "config: {}"},
		{name: "no kernel tables", values: "config: {presets: [nfd]}"},
		{name: "ipsets", values: "config: {presets: [azure-npm]}", want: netAdmin},
		{name: "BPF maps", values: "config: {presets: [aws-network-policy]}", want: []corev1.Capability{"NET_ADMIN", "BPF"}},
		{name: "default kernel tables", values: "config: {kernel: {}}", want: netAdmin},
		{name: "conntrack disabled", values: "config: {kernel: {conntrack: {enabled: false}}}", want: netAdmin, noConntrack: true},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			pod := renderAgentPod(t, test.values)
			if got := pod.Containers[0].SecurityContext.Capabilities.Add; !slices.Equal(got, test.want) {
				t.Errorf("got capabilities %v, want %v", got, test.want)
			}
			gotNonRoot := ptr.Deref(pod.SecurityContext.RunAsNonRoot, false)
			if wantNonRoot := len(test.want) == 0; gotNonRoot != wantNonRoot {
				t.Errorf("got runAsNonRoot %t, want %t", gotNonRoot, wantNonRoot)
			}
			mountsSysctls := slices.ContainsFunc(pod.Volumes, func(v corev1.Volume) bool { return v.Name == "netfilter" })
			if want := len(test.want) > 0 && !test.noConntrack; mountsSysctls != want {
				t.Errorf("mounts the conntrack sysctls: got %t, want %t", mountsSysctls, want)
			}
		})
	}
}

// renderAgentPod renders the chart with values that result in one DaemonSet, and returns its pod spec.
func renderAgentPod(t *testing.T, values string) *corev1.PodSpec {
	t.Helper()
	daemonSets := objectsOfKind[appsv1.DaemonSet](t, renderObjects(t, values), "DaemonSet")
	if len(daemonSets) != 1 {
		t.Fatalf("the chart rendered %d DaemonSets, want 1", len(daemonSets))
	}
	return &daemonSets[0].Spec.Template.Spec
}

// TestRuntimeSocketMount verifies that agents mount the directory of the runtime socket, or only the socket if that
// directory is /run.
func TestRuntimeSocketMount(t *testing.T) {
	tests := []struct {
		endpoint string
		wantPath string
		wantType corev1.HostPathType
	}{
		{endpoint: "unix:///run/containerd/containerd.sock", wantPath: "/run/containerd", wantType: corev1.HostPathDirectory},
		{endpoint: "/var/run/crio/crio.sock", wantPath: "/var/run/crio", wantType: corev1.HostPathDirectory},
		{endpoint: "unix:///run/cri-dockerd.sock", wantPath: "/run/cri-dockerd.sock", wantType: corev1.HostPathSocket},
		{endpoint: "unix:///var/run/cri-dockerd.sock", wantPath: "/var/run/cri-dockerd.sock", wantType: corev1.HostPathSocket},
	}
	for _, test := range tests {
		pod := renderAgentPod(t, fmt.Sprintf("config: {kernel: {runtimeEndpoint: %q}}", test.endpoint))
		var got *corev1.HostPathVolumeSource
		for _, volume := range pod.Volumes {
			if volume.Name == "runtime" {
				got = volume.HostPath
			}
		}
		want := &corev1.HostPathVolumeSource{Path: test.wantPath, Type: &test.wantType}
		if !equality.Semantic.DeepEqual(got, want) {
			t.Errorf("%s: got hostPath %v, want %v", test.endpoint, got, want)
		}
	}
}

func TestHostLocalMounts(t *testing.T) {
	pod := renderAgentPod(t, "config: {kernel: {runtimeEndpoint: /run/a.sock, hostLocalNetworks: [/cni/a, /cni/b]}}")
	hostPaths := map[string]string{} // by writable mount path
	for _, volume := range pod.Volumes {
		for _, mount := range pod.Containers[0].VolumeMounts {
			if mount.Name == volume.Name && !mount.ReadOnly && volume.HostPath != nil && strings.HasPrefix(volume.HostPath.Path, "/cni") {
				hostPaths[mount.MountPath] = volume.HostPath.Path
			}
		}
	}
	if want := map[string]string{"/cni/a": "/cni/a", "/cni/b": "/cni/b"}; !reflect.DeepEqual(hostPaths, want) {
		t.Errorf("got the mounts %v, want %v", hostPaths, want)
	}
}

// TestDocumentedTolerations renders the values that the troubleshooting page prints for a cluster whose nodes all have a taint.
// The agents must keep the wildcard. The validation Job must inherit only the toleration for that taint, or its pod could be
// scheduled on a failed Node.
func TestDocumentedTolerations(t *testing.T) {
	page := framework.ReadFile(t, filepath.Join(repoRoot(t), "docs/troubleshooting/cleanup.md"))
	values := regexp.MustCompile("tolerations: [^`]+").FindString(page)
	pods := podTemplates(t, renderObjects(t, strings.ReplaceAll(values, "KEY", "a")))
	if got := pods["unstale"].Spec.Tolerations; !slices.Contains(got, corev1.Toleration{Operator: corev1.TolerationOpExists}) {
		t.Errorf("the agents have lost the wildcard: %v", got)
	}

	// The values tolerate the taint "a". The control plane taint is tolerated because it is in pruner.nodeLabels.
	wantTolerated := map[string]bool{
		corev1.TaintNodeUnreachable:             false,
		corev1.TaintNodeNotReady:                false,
		"node-role.kubernetes.io/control-plane": true,
		"a":                                     true,
	}
	for key, want := range wantTolerated {
		taint := &corev1.Taint{Key: key, Value: "any", Effect: corev1.TaintEffectNoSchedule}
		got := slices.ContainsFunc(pods["unstale-validate"].Spec.Tolerations, func(toleration corev1.Toleration) bool {
			return toleration.ToleratesTaint(klog.Background(), taint, false)
		})
		if got != want {
			t.Errorf("toleration of %s: got %t, want %t", key, got, want)
		}
	}
}

// TestDeploymentAndHookKeepUserAffinity verifies that the chart adds nothing to their affinity, so that both can run on Fargate. The
// hook takes only the node affinity.
func TestDeploymentAndHookKeepUserAffinity(t *testing.T) {
	const affinity = `{
  nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [{key: a, operator: Exists}]}]}},
  podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: a, labelSelector: {}}]}}`
	var want corev1.Affinity
	if err := yaml.UnmarshalStrict([]byte(affinity), &want); err != nil {
		t.Fatal(err)
	}
	for _, values := range []string{"", "config: {nodeRecovery: {}}", deploymentValues} {
		byDefault := podTemplates(t, renderObjects(t, values))
		withAffinity := podTemplates(t, renderObjects(t, "affinity: "+affinity+"\n"+values))
		framework.Equal(t, byDefault["unstale-validate"].Spec.Affinity, nil)
		framework.Equal(t, withAffinity["unstale-validate"].Spec.Affinity, &corev1.Affinity{NodeAffinity: want.NodeAffinity})
		if values == deploymentValues {
			framework.Equal(t, byDefault["unstale"].Spec.Affinity, nil)
			framework.Equal(t, withAffinity["unstale"].Spec.Affinity, &want)
		}
	}
}

// TestDaemonSetsSkipVirtualNodes takes a node of each DaemonSet, and adds a label. The labels of virtual nodes must keep all
// DaemonSets away, and other values of the same keys must change nothing.
func TestDaemonSetsSkipVirtualNodes(t *testing.T) {
	const (
		computeType  = "eks.amazonaws.com/compute-type"
		controlPlane = "node-role.kubernetes.io/control-plane"
		windows      = "windows: {enabled: true}\n"
		recovery     = "config: {nodeRecovery: {}}\n"
		// The test's nodes match both terms, so neither may let a virtual node through.
		affinity = `affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [
  {matchExpressions: [{key: kubernetes.io/os, operator: Exists}]}, {matchFields: [{key: metadata.name, operator: NotIn, values: [other]}]}]}}}`
	)
	nodes := map[string]labels.Set{ // by DaemonSet
		"unstale":         {corev1.LabelOSStable: "linux"},
		"unstale-windows": {corev1.LabelOSStable: "windows"},
		"unstale-pruner":  {corev1.LabelOSStable: "linux", controlPlane: ""},
	}
	for name, test := range map[string]struct {
		values     string
		daemonSets int
	}{
		"default":         {"", 1},
		"Windows":         {windows, 2},
		"node recovery":   {recovery, 2},
		"user's affinity": {affinity, 1},
		"all of them":     {windows + recovery + affinity, 3},
	} {
		t.Run(name, func(t *testing.T) {
			pods := podSpecs(t, renderObjects(t, test.values))
			framework.Equal(t, len(pods), test.daemonSets)
			for daemonSet := range pods {
				for _, virtual := range []labels.Set{{computeType: "fargate"}, {"type": "virtual-kubelet"}} {
					framework.Equal(t, workloadsOnNode(pods, labels.Merge(nodes[daemonSet], virtual)), nil)
				}
				for _, ordinary := range []labels.Set{{}, {computeType: "auto", "type": "gpu"}} {
					framework.Equal(t, workloadsOnNode(pods, labels.Merge(nodes[daemonSet], ordinary)), []string{daemonSet})
				}
			}
		})
	}
}

// TestAffinityWithoutTerms verifies that the chart's own terms do not turn a mistake in the user's affinity into one that selects all nodes.
func TestAffinityWithoutTerms(t *testing.T) {
	for _, required := range []string{"{}", "{nodeSelectorTerms: []}", "{nodeSelectorTerms: [null]}", "{misspelled: [{}]}"} {
		pods := podSpecs(t, renderObjects(t, "affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: "+required+"}}"))
		if got := workloadsOnNode(pods, map[string]string{corev1.LabelOSStable: "linux"}); len(got) > 0 {
			t.Errorf("with the required affinity %s, a node runs %q", required, got)
		}
	}
}

// TestOneAgentPerNode verifies that the DaemonSets select disjoint nodes. Two agents on a node would compete for its
// ports and its SweepReport entry. With node recovery, the pruner DaemonSet must take the place of the regular one on
// the nodes that have one of pruner.nodeLabels.
func TestOneAgentPerNode(t *testing.T) {
	const controlPlane, custom = "node-role.kubernetes.io/control-plane", "a/b" // the labels that select pruner nodes
	nodes := []map[string]string{
		{corev1.LabelOSStable: "linux"},
		{corev1.LabelOSStable: "windows"},
		{corev1.LabelOSStable: "linux", controlPlane: ""},
		{corev1.LabelOSStable: "linux", controlPlane: "", custom: ""},
	}
	tests := []struct {
		name       string
		values     string
		hasPruners bool
	}{
		{name: "without node recovery"},
		{
			name:       "with node recovery",
			values:     "config: {nodeRecovery: {}}\npruner: {nodeLabels: [" + controlPlane + ", " + custom + "]}",
			hasPruners: true,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			pods := podSpecs(t, renderObjects(t, "windows: {enabled: true}\n"+test.values))
			for _, node := range nodes {
				got := workloadsOnNode(pods, node)
				if len(got) != 1 {
					t.Errorf("a node with the labels %v runs %q, want exactly one DaemonSet", node, got)
					continue
				}
				_, isControlPlane := node[controlPlane]
				wantPruner := test.hasPruners && isControlPlane
				if isPruner := got[0] == "unstale-pruner"; isPruner != wantPruner {
					t.Errorf("a node with the labels %v runs %s, want a pruner: %t", node, got[0], wantPruner)
				}
			}
		})
	}
}

// TestAffinity verifies that the user's affinity narrows the nodes of each workload. Pruners must also keep the chart's
// affinity for pruner.nodeLabels.
func TestAffinity(t *testing.T) {
	// The user requires the label a or b. Pruners also require the label master or etcd.
	const affinity = `
pruner: {nodeLabels: [master, etcd]}
affinity:
  nodeAffinity:
    preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, preference: {}}]
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms:
      - matchExpressions: [{key: a, operator: Exists}]
      - matchExpressions: [{key: b, operator: Exists}]
      - {} # matches no node
`
	type node struct {
		labelKeys []string
		want      []string // the workloads that can run on the node
	}
	agent, pruner := []string{"unstale"}, []string{"unstale-pruner"}
	withoutPruners := []node{
		{labelKeys: nil, want: nil},
		{labelKeys: []string{"a"}, want: agent},
		{labelKeys: []string{"b", "master"}, want: agent},
	}
	tests := []struct {
		name   string
		values string
		nodes  []node
	}{
		{name: "DaemonSet", nodes: withoutPruners},
		{name: "Deployment", values: deploymentValues, nodes: withoutPruners},
		{name: "with pruners", values: "config: {nodeRecovery: {}}", nodes: []node{
			{labelKeys: nil, want: nil},
			{labelKeys: []string{"master"}, want: nil},
			{labelKeys: []string{"a"}, want: agent},
			{labelKeys: []string{"b"}, want: agent},
			{labelKeys: []string{"a", "master"}, want: pruner},
			{labelKeys: []string{"b", "master"}, want: pruner},
			{labelKeys: []string{"a", "etcd"}, want: pruner},
			{labelKeys: []string{"b", "etcd"}, want: pruner},
		}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			pods := podSpecs(t, renderObjects(t, affinity+test.values))
			for _, n := range test.nodes {
				nodeLabels := map[string]string{corev1.LabelOSStable: "linux"}
				for _, key := range n.labelKeys {
					nodeLabels[key] = ""
				}
				if got := workloadsOnNode(pods, nodeLabels); !slices.Equal(got, n.want) {
					t.Errorf("a node with the labels %q runs %q, want %q", n.labelKeys, got, n.want)
				}
			}
			for name, pod := range pods {
				if len(pod.Affinity.NodeAffinity.PreferredDuringSchedulingIgnoredDuringExecution) != 1 {
					t.Errorf("%s lost the preferred affinity", name)
				}
			}
		})
	}
}

// workloadsOnNode returns the names of the pod specs that can be scheduled on a node with the given labels.
func workloadsOnNode(pods map[string]*corev1.PodSpec, nodeLabels map[string]string) []string {
	var names []string
	for name, pod := range pods {
		if matchesNode(pod, nodeLabels) {
			names = append(names, name)
		}
	}
	return names
}

// objectsOfKind returns the objects of the given kind, converted to their API type.
func objectsOfKind[T any](t *testing.T, objects []*unstructured.Unstructured, kind string) []*T {
	t.Helper()
	var found []*T
	for _, obj := range objects {
		if obj.GetKind() == kind {
			found = append(found, convert[T](t, obj))
		}
	}
	return found
}

// podSpecs returns the pod specs of the DaemonSets and the Deployment, by name.
func podSpecs(t *testing.T, objects []*unstructured.Unstructured) map[string]*corev1.PodSpec {
	t.Helper()
	pods := map[string]*corev1.PodSpec{}
	for name, template := range podTemplates(t, objects) {
		if name != "unstale-validate" {
			pods[name] = &template.Spec
		}
	}
	return pods
}

// convert converts obj to an API type.
func convert[T any](t testing.TB, obj *unstructured.Unstructured) *T {
	t.Helper()
	typed := new(T)
	if err := runtime.DefaultUnstructuredConverter.FromUnstructured(obj.Object, typed); err != nil {
		t.Fatal(err)
	}
	return typed
}

// matchesNode reports whether the node selector and the node affinity of pod allow a node with the given labels.
func matchesNode(pod *corev1.PodSpec, nodeLabels map[string]string) bool {
	node := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "node", Labels: nodeLabels}}
	matches, _ := nodeaffinity.GetRequiredNodeAffinity(&corev1.Pod{Spec: *pod}).Match(node) // an invalid term matches no node
	return matches
}

// TestProbes verifies that the liveness probe follows http.debugAddress, and is omitted if the endpoint is disabled.
// The debug server uses TLS unless it listens on loopback, so the scheme depends on the address.
func TestProbes(t *testing.T) {
	healthz := func(scheme corev1.URIScheme, host string, port int32) *corev1.HTTPGetAction {
		return &corev1.HTTPGetAction{Scheme: scheme, Host: host, Port: intstr.FromInt32(port), Path: "/healthz"}
	}
	tests := []struct {
		name    string
		address string
		want    *corev1.HTTPGetAction
	}{
		{name: "IPv4 loopback", address: "127.0.0.1:7950", want: healthz(corev1.URISchemeHTTP, "127.0.0.1", 7950)},
		{name: "IPv6 loopback", address: "[::1]:99", want: healthz(corev1.URISchemeHTTP, "::1", 99)},
		{name: "all interfaces", address: ":7950", want: healthz(corev1.URISchemeHTTPS, "", 7950)},
		{name: "external IP", address: "192.0.2.1:7950", want: healthz(corev1.URISchemeHTTPS, "192.0.2.1", 7950)},
		{name: "disabled", address: "", want: nil},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			pod := renderAgentPod(t, fmt.Sprintf("config: {http: {debugAddress: %q}}", test.address))
			var got *corev1.HTTPGetAction
			if probe := pod.Containers[0].LivenessProbe; probe != nil {
				got = probe.HTTPGet
			}
			if !equality.Semantic.DeepEqual(got, test.want) {
				t.Errorf("got probe %v, want %v", got, test.want)
			}
		})
	}
}

// TestPresetDetection verifies that presets default to those whose API group is served, and that an explicit list
// overrides them. In every case, nothing must be enforced, and rendering must be deterministic.
func TestPresetDetection(t *testing.T) {
	const nfdAPI = "nfd.k8s-sigs.io/v1alpha1"
	tests := []struct {
		name        string
		values      string
		apiVersions []string // served in addition to the built-in ones
		want        []string
	}{
		{name: "no CRDs"},
		{name: "detected", apiVersions: []string{nfdAPI, nfdAPI + "/NodeFeature"}, want: []string{"nfd"}},
		{name: "Calico", apiVersions: []string{"crd.projectcalico.org/v1", "policy.networking.k8s.io/v1alpha2"}, want: []string{"calico-ipam"}},
		{name: "Calico's v3 CRDs", apiVersions: []string{"projectcalico.org/v3"}, want: []string{"calico-ipam"}},
		{name: "both groups of Calico", apiVersions: []string{"crd.projectcalico.org/v1", "projectcalico.org/v3"}, want: []string{"calico-ipam"}},
		{name: "OVN-Kubernetes", apiVersions: []string{"k8s.ovn.org/v1"}, want: []string{"ovn-kubernetes"}},
		{name: "explicitly empty", values: "config: {presets: []}", apiVersions: []string{nfdAPI}, want: nil},
		{name: "explicit list", values: "config: {presets: [aws-network-policy]}", apiVersions: []string{nfdAPI}, want: []string{"aws-network-policy"}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			var args []string
			for _, apiVersion := range test.apiVersions {
				args = append(args, "--api-versions", apiVersion)
			}
			text, err := Template(t, test.values, args...)
			if err != nil {
				t.Fatal(err)
			}
			cfg := parseAgentConfig(t, decodeObjects(t, text))
			if !slices.Equal(cfg.Presets, test.want) || len(cfg.Enforce) > 0 {
				t.Errorf("got presets %s and enforce %s, want %s and an empty list", cfg.Presets, cfg.Enforce, test.want)
			}

			again, err := Template(t, test.values, args...)
			if err != nil || again != text {
				t.Errorf("the second rendering differs (error %v)", err)
			}
		})
	}
}

// TestUnsetEnforceGrantsNoWritePermissions verifies that a null list results in the RBAC rules of an empty one.
func TestUnsetEnforceGrantsNoWritePermissions(t *testing.T) {
	renderRules := func(enforce string) string {
		var rules []any
		for _, obj := range renderObjects(t, "config: {presets: [nfd], enforce: "+enforce+"}") {
			if isRole(obj) {
				rules = append(rules, obj.Object["rules"])
			}
		}
		return fmt.Sprint(rules)
	}
	want := renderRules("[]")
	if want == renderRules("[nfd]") {
		t.Fatal("enforcing the preset changes no rule")
	}
	if got := renderRules("null"); got != want {
		t.Errorf("got rules %s, want %s", got, want)
	}
}
