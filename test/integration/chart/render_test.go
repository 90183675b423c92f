package chart

import (
	"fmt"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/klog/v2"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/noderecovery"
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
	for _, part := range strings.Split(text, "\n---\n") {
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

// parseAgentConfig parses and validates the agent configuration in the rendered ConfigMap.
func parseAgentConfig(t testing.TB, objects []*unstructured.Unstructured) *config.Config {
	t.Helper()
	for _, obj := range objects {
		if text, ok, _ := unstructured.NestedString(obj.Object, "data", "unstale.yaml"); ok {
			c, err := config.Parse([]byte(text))
			if err != nil {
				t.Fatalf("invalid agent configuration: %v\n%s", err, text)
			}
			return c
		}
	}
	t.Fatal("the chart rendered no agent configuration")
	return nil
}

// permissions is a set of RBAC permissions, with one element per verb, resource, name and namespace.
type permissions map[string]bool

func (p permissions) add(namespace string, rule rbacv1.PolicyRule) {
	names := rule.ResourceNames
	if len(names) == 0 {
		names = []string{"*"}
	}
	for _, group := range rule.APIGroups {
		for _, resource := range rule.Resources {
			for _, name := range names {
				for _, verb := range rule.Verbs {
					p[fmt.Sprintf("%s %s.%s %s in %q", verb, resource, group, name, namespace)] = true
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
		if kind := obj.GetKind(); obj.GetName() != name || kind != "Role" && kind != "ClusterRole" {
			continue
		}
		var role rbacv1.Role
		if err := runtime.DefaultUnstructuredConverter.FromUnstructured(obj.Object, &role); err != nil {
			t.Fatal(err)
		}
		for _, rule := range role.Rules {
			granted.add(role.Namespace, rule)
		}
	}
	return granted
}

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
    livenessSource: {pods: {namespace: x, labelSelector: "a=b"}}
  - name: nri-balloons # replaces the preset's target
    resource: {group: example.com, version: v1, resource: balloons}
    paths: [{path: status.nodes}]
    mode: Report
  objects:
  - name: owned
    resource: {version: v1, resource: configmaps}
    namespace: here
    nodeName: {field: metadata.ownerReferences.Node}
  kernel:
    runtimeEndpoint: unix:///run/containerd/containerd.sock
  nodeRecovery:
    taint: {after: 120s}
    prune: {after: 600s}
    infrastructure:
    - {name: metal3, resource: {group: metal3.io, version: v1alpha1, resource: baremetalhosts}, namespace: metal, match: {providerID: spec.providerID}}
    - {name: other, resource: {group: other.io, version: v1, resource: hosts}, match: {annotation: a/b}, kubeconfig: /etc/other}
`

// TestRBAC verifies that the chart grants exactly the permissions that the Go code requires for each configuration.
func TestRBAC(t *testing.T) {
	var names []string
	configs := map[string]string{"none": "  presets: []\n"}
	for _, p := range config.Presets() {
		names = append(names, p.Name)
	}
	configs["every preset"] = "  presets: [" + strings.Join(names, ", ") + "]\n"
	configs["all target kinds"] = "  presets: [nri-plugins, kubernetes]\n" + allTargetKindsConfig
	configs["taint only"] = "  presets: []\n  nodeRecovery: {taint: {after: 60s}, clusterAPI: {kubeconfig: /etc/capi}}\n"
	configs["windows"] = "  presets: [azure-npm]\nwindows: {enabled: true}\n"
	for name, snippet := range configs {
		for _, mode := range []status.Mode{status.Report, status.Enforce} {
			desc := name + " " + string(mode)
			objects := renderObjects(t, "config:\n  mode: "+string(mode)+"\n"+snippet)
			c := parseAgentConfig(t, objects)
			var needed []kube.Rule
			for _, target := range c.StatusTargets() {
				needed = append(needed, status.Rules(&target)...)
			}
			if c.Kernel != nil {
				needed = append(needed, kernel.Rules()...)
				if name == "windows" {
					needed = append(needed, kernel.PolicyRules()...)
				}
			}
			assertPermissions(t, desc, rolePermissions(t, objects, "unstale-targets"), needed)
			var pruner []kube.Rule
			if c.NodeRecovery != nil {
				o := c.RecoveryOptions("test")
				pruner = noderecovery.Rules(&o)
			}
			assertPermissions(t, desc+", pruners", rolePermissions(t, objects, "unstale-pruner"), pruner)
		}
	}
}

// TestInvalidValues verifies that Helm rejects invalid values with an error that names the field.
func TestInvalidValues(t *testing.T) {
	for values, field := range map[string]string{
		"config: {mode: Destroy}":                                "mode",
		"config: {presets: [no-such]}":                           "presets",
		"config: {grase: 5s}":                                    "grase",
		"config: {maxRemovals: 0}":                               "maxRemovals",
		"config: {kernel: {stateDir: /}}":                        "stateDir",
		"config: {kernel: {stateDir: /.}}":                       "stateDir",
		"config: {kernel: {stateDir: /var/..}}":                  "stateDir",
		"podLabels: {app.kubernetes.io/name: a}":                 "podLabels",
		"config: {entries: [{name: a}]}":                         "entries",
		"config: {kernel: {mode: Enforce, ipsets: [{name: a}]}}": "ipsets",
		"config: {objects: [{name: a, resource: {version: v1, resource: nodes}, nodeName: {name: {}}}]}":                          "objects/0/resource",
		"config: {objects: [{name: a, resource: {group: apps, version: v1, resource: \"*\"}, nodeName: {name: {}}}]}":             "objects/0/resource",
		"config: {entries: [{name: a, resource: {group: \"*\", version: v1, resource: widgets}, paths: [{path: status.nodes}]}]}": "entries/0/resource",
		"config: {mode: Enforce}":   `config.presets=["kubernetes"]`,
		"kind: Deployment":          "kind",
		"image: {repository: \"\"}": "repository",
		"prometheusRule:":           "prometheusRule",
		"config:":                   "config",
		"imagine: {}":               "imagine",
		"{podMonitor: {enabled: true}, config: {http: {metricsAddress: \"127.0.0.1:9811\"}}}": "metricsAddress",
		"{podMonitor: {enabled: true}, config: {http: {metricsAddress: \"\"}}}":               "metricsAddress",
		"{podMonitor: {enabled: true}, config: {http: {secureMetrics: true}}}":                "secureMetrics",
	} {
		if _, err := Template(t, values); err == nil || !strings.Contains(err.Error(), field) {
			t.Errorf("%s: got error %v, want one that mentions %q", values, err, field)
		}
	}
	if _, err := Template(t, "", "--kube-version", "1.29.0"); err == nil || !strings.Contains(err.Error(), "1.30") {
		t.Errorf("Kubernetes 1.29: got error %v, want one that mentions 1.30", err)
	}
}

// TestEmptyNamesAreRejected verifies that the chart does not treat an empty list of names as all resources.
func TestEmptyNamesAreRejected(t *testing.T) {
	const values = `
config:
  entries:
  - {name: a, resource: {group: a.test, version: v1, resource: widgets}, paths: [{path: status.nodes}], names: []}
`
	if _, err := Template(t, values); err == nil || !strings.Contains(err.Error(), "entries/0/names") {
		t.Errorf("got error %v, want one that mentions entries/0/names", err)
	}
}

func TestLint(t *testing.T) {
	out, err := exec.Command(Helm(t), "lint", "--strict",
		filepath.Join(repoRoot(t), "deploy/chart/unstale")).CombinedOutput()
	if err != nil {
		t.Errorf("helm lint: %v: %s", err, out)
	}
}

// TestCapabilities verifies that agents only run as root or with capabilities if their targets require it.
func TestCapabilities(t *testing.T) {
	for values, want := range map[string]string{
		"config: {}":                                    "",
		"config: {presets: [nfd]}":                      "",
		"config: {presets: [kube-router]}":              "[NET_ADMIN]",
		"config: {presets: [cilium]}":                   "[NET_ADMIN BPF]",
		"config: {kernel: {}}":                          "[NET_ADMIN]",
		"config: {presets: [calico]}\nbpfAccess: Never": "[NET_ADMIN]",
	} {
		for _, obj := range renderObjects(t, values) {
			if obj.GetKind() != "DaemonSet" {
				continue
			}
			containers, _, _ := unstructured.NestedSlice(obj.Object, "spec", "template", "spec", "containers")
			added, _, _ := unstructured.NestedSlice(containers[0].(map[string]any), "securityContext", "capabilities",
				"add")
			got := ""
			if added != nil {
				got = fmt.Sprint(added)
			}
			if got != want {
				t.Errorf("%s: got capabilities %s, want %s", values, got, want)
			}
			nonRoot, _, _ := unstructured.NestedBool(obj.Object, "spec", "template", "spec", "securityContext",
				"runAsNonRoot")
			if nonRoot != (want == "") {
				t.Errorf("%s: got runAsNonRoot %t, want %t", values, nonRoot, !nonRoot)
			}
		}
	}
}

// TestRuntimeSocketMount verifies that agents mount the directory of the runtime socket, or only the socket if that
// directory is /run.
func TestRuntimeSocketMount(t *testing.T) {
	for endpoint, want := range map[string]string{
		"unix:///run/containerd/containerd.sock": "map[path:/run/containerd type:Directory]",
		"/var/run/crio/crio.sock":                "map[path:/var/run/crio type:Directory]",
		"unix:///run/cri-dockerd.sock":           "map[path:/run/cri-dockerd.sock type:Socket]",
		"unix:///var/run/cri-dockerd.sock":       "map[path:/var/run/cri-dockerd.sock type:Socket]",
	} {
		got := "no runtime volume"
		for _, obj := range renderObjects(t, fmt.Sprintf("config: {kernel: {runtimeEndpoint: %q}}", endpoint)) {
			volumes, _, _ := unstructured.NestedSlice(obj.Object, "spec", "template", "spec", "volumes")
			for _, v := range volumes {
				if volume := v.(map[string]any); volume["name"] == "runtime" {
					got = fmt.Sprint(volume["hostPath"])
				}
			}
		}
		if got != want {
			t.Errorf("%s: got hostPath %s, want %s", endpoint, got, want)
		}
	}
}

// TestUntaintJobAvoidsFailedNodes verifies that the Job does not inherit the wildcard toleration of the agents.
func TestUntaintJobAvoidsFailedNodes(t *testing.T) {
	seen := false
	for _, obj := range renderObjects(t,
		"config: {nodeRecovery: {}}\ntolerations: [{operator: Exists}, {key: a, operator: Exists}]") {
		if obj.GetKind() != "Job" {
			continue
		}
		seen = true
		var job batchv1.Job
		if err := runtime.DefaultUnstructuredConverter.FromUnstructured(obj.Object, &job); err != nil {
			t.Fatal(err)
		}
		for key, want := range map[string]bool{corev1.TaintNodeUnreachable: false, corev1.TaintNodeNotReady: false,
			"node-role.kubernetes.io/control-plane": true, "a": true} {
			taint := &corev1.Taint{Key: key, Effect: corev1.TaintEffectNoSchedule}
			got := slices.ContainsFunc(job.Spec.Template.Spec.Tolerations, func(t corev1.Toleration) bool {
				return t.ToleratesTaint(klog.Background(), taint, false)
			})
			if got != want {
				t.Errorf("toleration of %s: got %t, want %t", key, got, want)
			}
		}
	}
	if !seen {
		t.Error("the chart rendered no Job")
	}
}

// TestOneAgentPerNode verifies that the DaemonSets select disjoint nodes. Two agents on a node would compete for its
// ports and its SweepReport entry.
func TestOneAgentPerNode(t *testing.T) {
	const controlPlane, custom = "node-role.kubernetes.io/control-plane", "a/b"
	const withRecovery = "config: {nodeRecovery: {}}\npruner: {nodeLabels: [" + controlPlane + ", " + custom + "]}"
	for _, recovery := range []string{"", withRecovery} {
		var sets []appsv1.DaemonSet
		for _, obj := range renderObjects(t, "windows: {enabled: true}\n"+recovery) {
			if obj.GetKind() == "DaemonSet" {
				var set appsv1.DaemonSet
				if err := runtime.DefaultUnstructuredConverter.FromUnstructured(obj.Object, &set); err != nil {
					t.Fatal(err)
				}
				sets = append(sets, set)
			}
		}
		for _, node := range []map[string]string{
			{corev1.LabelOSStable: "linux"}, {corev1.LabelOSStable: "windows"},
			{corev1.LabelOSStable: "linux", controlPlane: ""}, {corev1.LabelOSStable: "linux", controlPlane: "", custom: ""},
		} {
			var matching []string
			for _, set := range sets {
				if matchesNode(&set.Spec.Template.Spec, node) {
					matching = append(matching, set.Name)
				}
			}
			_, isControlPlane := node[controlPlane]
			if len(matching) != 1 || (matching[0] == "unstale-pruner") != (isControlPlane && recovery != "") {
				t.Errorf("%q: a node with labels %v is selected by the wrong DaemonSets: %v", recovery, node, matching)
			}
		}
	}
}

// TestAffinity verifies that the user's affinity narrows the nodes of each DaemonSet, and that pruners keep their own.
func TestAffinity(t *testing.T) {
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
	for values, wantByLabels := range map[string]map[string]string{
		"":              {"": "", "a": "unstale", "b master": "unstale"},
		"kind: CronJob": {"": "", "a": "unstale", "b master": "unstale"},
		"config: {nodeRecovery: {}}": {
			"": "", "master": "", "a": "unstale", "b": "unstale", "a master": "unstale-pruner", "b master": "unstale-pruner",
			"a etcd": "unstale-pruner", "b etcd": "unstale-pruner",
		},
	} {
		pods := podSpecs(t, renderObjects(t, affinity+values))
		for keys, want := range wantByLabels {
			node := map[string]string{corev1.LabelOSStable: "linux"}
			for key := range strings.FieldsSeq(keys) {
				node[key] = ""
			}
			var got []string
			for name, pod := range pods {
				if matchesNode(pod, node) {
					got = append(got, name)
				}
			}
			if !slices.Equal(got, strings.Fields(want)) {
				t.Errorf("%q: a node with the labels %q runs %q, want %q", values, keys, got, want)
			}
		}
		for name, pod := range pods {
			if len(pod.Affinity.NodeAffinity.PreferredDuringSchedulingIgnoredDuringExecution) != 1 {
				t.Errorf("%q: %s lost the preferred affinity", values, name)
			}
		}
	}
}

// podSpecs returns the pod specs of the DaemonSets and the CronJob, by name.
func podSpecs(t *testing.T, objects []*unstructured.Unstructured) map[string]*corev1.PodSpec {
	t.Helper()
	pods := map[string]*corev1.PodSpec{}
	for _, obj := range objects {
		switch obj.GetKind() {
		case "DaemonSet":
			pods[obj.GetName()] = &convert[appsv1.DaemonSet](t, obj).Spec.Template.Spec
		case "CronJob":
			pods[obj.GetName()] = &convert[batchv1.CronJob](t, obj).Spec.JobTemplate.Spec.Template.Spec
		}
	}
	return pods
}

// convert converts obj to an API type.
func convert[T any](t *testing.T, obj *unstructured.Unstructured) *T {
	t.Helper()
	typed := new(T)
	if err := runtime.DefaultUnstructuredConverter.FromUnstructured(obj.Object, typed); err != nil {
		t.Fatal(err)
	}
	return typed
}

// matchesNode reports whether pod can be scheduled on a node with the given labels. It supports only the scheduling
// constraints that the chart uses.
func matchesNode(pod *corev1.PodSpec, node map[string]string) bool {
	if !labels.SelectorFromSet(pod.NodeSelector).Matches(labels.Set(node)) {
		return false
	}
	if pod.Affinity == nil {
		return true
	}
	return slices.ContainsFunc(
		pod.Affinity.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution.NodeSelectorTerms,
		func(term corev1.NodeSelectorTerm) bool {
			return len(term.MatchExpressions) > 0 && !slices.ContainsFunc(term.MatchExpressions, func(r corev1.NodeSelectorRequirement) bool {
				_, has := node[r.Key]
				return has != (r.Operator == corev1.NodeSelectorOpExists)
			})
		})
}

// TestProbes verifies that the liveness probe follows http.debugAddress, and is omitted if the endpoint is disabled.
func TestProbes(t *testing.T) {
	for address, want := range map[string]string{
		"127.0.0.1:9810": "map[host:127.0.0.1 path:/healthz port:9810 scheme:HTTP]",
		"[::1]:99":       "map[host:::1 path:/healthz port:99 scheme:HTTP]",
		":9810":          "map[path:/healthz port:9810 scheme:HTTPS]",
		"192.0.2.1:9810": "map[host:192.0.2.1 path:/healthz port:9810 scheme:HTTPS]",
		"":               "map[]",
	} {
		for _, obj := range renderObjects(t, fmt.Sprintf("config: {http: {debugAddress: %q}}", address)) {
			if obj.GetKind() != "DaemonSet" {
				continue
			}
			containers, _, _ := unstructured.NestedSlice(obj.Object, "spec", "template", "spec", "containers")
			probe, _, _ := unstructured.NestedMap(containers[0].(map[string]any), "livenessProbe", "httpGet")
			if got := fmt.Sprint(probe); got != want {
				t.Errorf("%q: got probe %s, want %s", address, got, want)
			}
		}
	}
}

// TestPerNodePoliciesFailOpen verifies that missing params cannot block requests. The API server resolves params before
// it checks the user, so a failure would affect every client.
func TestPerNodePoliciesFailOpen(t *testing.T) {
	seen := 0
	for _, obj := range renderObjects(t, testValues(basePresets, "")) {
		spec, _, _ := unstructured.NestedMap(obj.Object, "spec")
		if spec["paramKind"] != nil {
			seen++
			if spec["failurePolicy"] != "Ignore" {
				t.Errorf("%s has failurePolicy %v, want Ignore", obj.GetName(), spec["failurePolicy"])
			}
		}
		if ref, _ := spec["paramRef"].(map[string]any); ref != nil && ref["parameterNotFoundAction"] != "Allow" {
			t.Errorf("%s has paramRef %v, want parameterNotFoundAction Allow", obj.GetName(), ref)
		}
	}
	if seen == 0 {
		t.Error("the chart rendered no per-Node policy")
	}
}

// TestVersionWarnings verifies that the manifests state the limitations of the policies on older Kubernetes versions.
func TestVersionWarnings(t *testing.T) {
	const nodes, lists = "Before Kubernetes 1.37", "Before Kubernetes 1.33"
	const enforced = "config: {mode: Enforce, presets: [nfd]}"
	for _, test := range []struct {
		values, kubernetes string
		nodes, lists       bool
	}{
		{enforced, "1.37.0", false, false},
		{enforced, "1.36.2", true, false},
		{enforced, "1.30.0", true, true},
		{enforced + "\nadmissionPolicies: {protectExistingNodes: Always}", "1.36.2", false, false},
		{enforced + "\nadmissionPolicies: {enabled: false}", "1.30.0", false, false},
		{"config: {presets: [nfd]}", "1.30.0", false, false},
	} {
		text, err := Template(t, test.values, "--kube-version", test.kubernetes)
		if err != nil {
			t.Fatal(err)
		}
		if strings.Contains(text, nodes) != test.nodes || strings.Contains(text, lists) != test.lists {
			t.Errorf("%s on %s: got Node warning %t and list warning %t, want %t and %t", test.values, test.kubernetes,
				strings.Contains(text, nodes), strings.Contains(text, lists), test.nodes, test.lists)
		}
	}
}

// TestPresetDetection verifies that presets default to those whose API group is served, and that rendering is
// deterministic.
func TestPresetDetection(t *testing.T) {
	for _, test := range []struct{ values, groups, want string }{
		{"", "", "[kubernetes]"},
		{"", "nfd.k8s-sigs.io/v1alpha1 nfd.k8s-sigs.io/v1alpha1/NodeFeature", "[kubernetes nfd]"},
		{"config: {presets: []}", "nfd.k8s-sigs.io/v1alpha1", "[]"},
		{"config: {presets: [calico]}", "nfd.k8s-sigs.io/v1alpha1", "[calico]"},
	} {
		var args []string
		for _, group := range strings.Fields(test.groups) {
			args = append(args, "--api-versions", group)
		}
		text, err := Template(t, test.values, args...)
		if err != nil {
			t.Fatal(err)
		}
		c := parseAgentConfig(t, decodeObjects(t, text))
		if got := fmt.Sprint(c.Presets); got != test.want || c.Mode != status.Report {
			t.Errorf("%q with %s: got presets %s in mode %s, want %s in mode Report", test.values, test.groups, got, c.Mode, test.want)
		}
		if again, err := Template(t, test.values, args...); err != nil || again != text {
			t.Errorf("%q: the second rendering differs (error %v)", test.values, err)
		}
	}
}

// Agents only report if the mode is unset, so they must not get more permissions than in Report mode.
func TestUnsetModeGrantsNoWritePermissions(t *testing.T) {
	renderRules := func(mode string) string {
		var rules []any
		for _, obj := range renderObjects(t, "config: {presets: [nfd], mode: "+mode+"}") {
			if obj.GetKind() == "ClusterRole" || obj.GetKind() == "Role" {
				rules = append(rules, obj.Object["rules"])
			}
		}
		return fmt.Sprint(rules)
	}
	want := renderRules("Report")
	if want == renderRules("Enforce") {
		t.Fatal("Report and Enforce have the same rules")
	}
	if got := renderRules("null"); got != want {
		t.Errorf("got rules %s, want %s", got, want)
	}
}
