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

// objects are those that the chart makes of the values.
func objects(t testing.TB, values string, args ...string) []*unstructured.Unstructured {
	t.Helper()
	text, err := Template(t, values, args...)
	if err != nil {
		t.Fatal(err)
	}
	return decode(t, text)
}

// decode are the objects in what Helm renders.
func decode(t testing.TB, text string) []*unstructured.Unstructured {
	t.Helper()
	var all []*unstructured.Unstructured
	for _, part := range strings.Split(text, "\n---\n") {
		obj := &unstructured.Unstructured{}
		if err := yaml.Unmarshal([]byte(part), &obj.Object); err != nil {
			t.Fatalf("%v in\n%s", err, part)
		}
		if len(obj.Object) > 0 {
			all = append(all, obj)
		}
	}
	return all
}

// configuration is the one that the agents get.
func configuration(t testing.TB, all []*unstructured.Unstructured) *config.Config {
	t.Helper()
	for _, obj := range all {
		if text, ok, _ := unstructured.NestedString(obj.Object, "data", "unstale.yaml"); ok {
			c, err := config.Parse([]byte(text))
			if err != nil {
				t.Fatalf("the agents would refuse their configuration: %v\n%s", err, text)
			}
			return c
		}
	}
	t.Fatal("no configuration")
	return nil
}

// rights are all that rules allow, one by one.
type rights map[string]bool

func (r rights) add(namespace string, rule rbacv1.PolicyRule) {
	names := rule.ResourceNames
	if len(names) == 0 {
		names = []string{"*"}
	}
	for _, group := range rule.APIGroups {
		for _, resource := range rule.Resources {
			for _, name := range names {
				for _, verb := range rule.Verbs {
					r[fmt.Sprintf("%s %s.%s %s in %q", verb, resource, group, name, namespace)] = true
				}
			}
		}
	}
}

// rightsOf are those of the roles with a name.
func rightsOf(t testing.TB, all []*unstructured.Unstructured, name string) rights {
	t.Helper()
	r := rights{}
	for _, obj := range all {
		if kind := obj.GetKind(); obj.GetName() != name || kind != "Role" && kind != "ClusterRole" {
			continue
		}
		var role rbacv1.Role
		if err := runtime.DefaultUnstructuredConverter.FromUnstructured(obj.Object, &role); err != nil {
			t.Fatal(err)
		}
		for _, rule := range role.Rules {
			r.add(role.Namespace, rule)
		}
	}
	return r
}

func sameRights(t testing.TB, what string, got rights, rules []kube.Rule) {
	t.Helper()
	want := rights{}
	for _, rule := range rules {
		want.add(rule.Namespace, rule.PolicyRule)
	}
	if !maps.Equal(got, want) {
		t.Errorf("%s: the chart gives\n%s\nthe program needs\n%s", what,
			strings.Join(slices.Sorted(maps.Keys(got)), "\n"), strings.Join(slices.Sorted(maps.Keys(want)), "\n"))
	}
}

// many is a configuration with targets of all kinds.
const many = `
  gracePeriod: 30s
  maxRemovals: 100
  entries:
  - name: deep
    resource: {group: example.com, version: v1, resource: widgets}
    namespace: here
    names: [a, b]
    paths: [{path: "status.groups[example.com/a].nodes"}, {path: status.groups.failed}]
    livenessSource: {pods: {namespace: x, labelSelector: "a=b"}}
  - name: nri-balloons # instead of the preset's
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

// The agents get the rights that the program says their configuration needs, and no others; and they take the
// configuration.
func TestRights(t *testing.T) {
	var every []string
	configs := map[string]string{"none": ""}
	for _, p := range config.Presets() {
		every = append(every, p.Name)
	}
	configs["every preset"] = "  presets: [" + strings.Join(every, ", ") + "]\n"
	configs["many"] = "  presets: [nri-plugins, kubernetes]\n" + many
	configs["taint only"] = "  nodeRecovery: {taint: {after: 60s}, clusterAPI: {kubeconfig: /etc/capi}}\n"
	configs["windows"] = "  presets: [azure-npm]\nwindows: {enabled: true}\n"
	for name, config := range configs {
		for _, mode := range []status.Mode{status.Report, status.Enforce} {
			what := name + " " + string(mode)
			all := objects(t, "config:\n  mode: "+string(mode)+"\n"+config)
			c := configuration(t, all)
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
			sameRights(t, what, rightsOf(t, all, "unstale-targets"), needed)
			var pruner []kube.Rule
			if c.NodeRecovery != nil {
				o := c.RecoveryOptions("test")
				pruner = noderecovery.Rules(&o)
			}
			sameRights(t, what+", pruners", rightsOf(t, all, "unstale-pruner"), pruner)
		}
	}
}

// Values that are wrong are refused before anything is installed, and the message names the field.
func TestBadValues(t *testing.T) {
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
		"config: {objects: [{name: a, resource: {version: v1, resource: nodes}, nodeName: {name: {}}}]}":              "objects/0/resource",
		"config: {objects: [{name: a, resource: {group: apps, version: v1, resource: \"*\"}, nodeName: {name: {}}}]}": "objects/0/resource",
		"config: {entries: [{name: a, resource: {group: \"*\", version: v1, resource: widgets}, paths: [{path: " +
			"status.nodes}]}]}": "entries/0/resource",
		"image: {repository: \"\"}": "repository",
		"prometheusRule:":           "prometheusRule",
		"config:":                   "config",
		"imagine: {}":               "imagine",
		"{podMonitor: {enabled: true}, config: {http: {metricsAddress: \"127.0.0.1:9811\"}}}": "metricsAddress",
		"{podMonitor: {enabled: true}, config: {http: {metricsAddress: \"\"}}}":               "metricsAddress",
		"{podMonitor: {enabled: true}, config: {http: {secureMetrics: true}}}":                "secureMetrics",
	} {
		if _, err := Template(t, values); err == nil || !strings.Contains(err.Error(), field) {
			t.Errorf("%s: %v", values, err)
		}
	}
	if _, err := Template(t, "", "--kube-version", "1.29.0"); err == nil || !strings.Contains(err.Error(), "1.30") {
		t.Errorf("Kubernetes 1.29: %v", err)
	}
}

func TestLint(t *testing.T) {
	out, err := exec.Command(Helm(t), "lint", "--strict",
		filepath.Join(root(t), "deploy/chart/unstale")).CombinedOutput()
	if err != nil {
		t.Errorf("%v: %s", err, out)
	}
}

// Agents have no privilege but what their targets need.
func TestPrivileges(t *testing.T) {
	for values, want := range map[string]string{
		"config: {}":                                    "",
		"config: {presets: [nfd]}":                      "",
		"config: {presets: [kube-router]}":              "[NET_ADMIN]",
		"config: {presets: [cilium]}":                   "[NET_ADMIN BPF]",
		"config: {kernel: {}}":                          "[NET_ADMIN]",
		"config: {presets: [calico]}\nbpfAccess: Never": "[NET_ADMIN]",
	} {
		for _, obj := range objects(t, values) {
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
				t.Errorf("%s: capabilities %s, want %s", values, got, want)
			}
			nonRoot, _, _ := unstructured.NestedBool(obj.Object, "spec", "template", "spec", "securityContext",
				"runAsNonRoot")
			if nonRoot != (want == "") {
				t.Errorf("%s: runAsNonRoot %t", values, nonRoot)
			}
		}
	}
}

// Of the node agents see the folder of the runtime's socket, or the socket alone where that folder is everybody's.
func TestRuntimeSocket(t *testing.T) {
	for endpoint, want := range map[string]string{
		"unix:///run/containerd/containerd.sock": "map[path:/run/containerd type:Directory]",
		"/var/run/crio/crio.sock":                "map[path:/var/run/crio type:Directory]",
		"unix:///run/cri-dockerd.sock":           "map[path:/run/cri-dockerd.sock type:Socket]",
		"unix:///var/run/cri-dockerd.sock":       "map[path:/var/run/cri-dockerd.sock type:Socket]",
	} {
		for _, obj := range objects(t, fmt.Sprintf("config: {kernel: {runtimeEndpoint: %q}}", endpoint)) {
			volumes, _, _ := unstructured.NestedSlice(obj.Object, "spec", "template", "spec", "volumes")
			for _, v := range volumes {
				if volume := v.(map[string]any); volume["name"] == "runtime" && fmt.Sprint(volume["hostPath"]) != want {
					t.Errorf("%s: agents see %v, want %s", endpoint, volume["hostPath"], want)
				}
			}
		}
	}
}

// The Job that takes taints off must not be put on a dead node, as the agents are: nodeRecovery is there because of
// those.
func TestUntaintRunsOnALivingNode(t *testing.T) {
	seen := false
	for _, obj := range objects(t,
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
				t.Errorf("the Job tolerates %s: %t, want %t", key, got, want)
			}
		}
	}
	if !seen {
		t.Error("no Job")
	}
}

// On each node there is one agent, also while those of some nodes are pruners: two would fight for the ports and for
// the node's key.
func TestOneAgentOnEachNode(t *testing.T) {
	const control, another = "node-role.kubernetes.io/control-plane", "a/b"
	for _, recovery := range []string{"", "config: {nodeRecovery: {}}\npruner: {nodeLabels: [" + control + ", " +
		another + "]}"} {
		var sets []appsv1.DaemonSet
		for _, obj := range objects(t, "windows: {enabled: true}\n"+recovery) {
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
			{corev1.LabelOSStable: "linux", control: ""}, {corev1.LabelOSStable: "linux", control: "", another: ""},
		} {
			var there []string
			for _, set := range sets {
				if runsOn(&set.Spec.Template.Spec, node) {
					there = append(there, set.Name)
				}
			}
			_, controls := node[control]
			if len(there) != 1 || (there[0] == "unstale-pruner") != (controls && recovery != "") {
				t.Errorf("%q: on a node with %v there are %v", recovery, node, there)
			}
		}
	}
}

// runsOn reports whether a DaemonSet's pod is put on a node with these labels, by those of the scheduler's rules that
// the chart uses.
func runsOn(pod *corev1.PodSpec, node map[string]string) bool {
	if !labels.SelectorFromSet(pod.NodeSelector).Matches(labels.Set(node)) {
		return false
	}
	if pod.Affinity == nil {
		return true
	}
	return slices.ContainsFunc(
		pod.Affinity.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution.NodeSelectorTerms,
		func(term corev1.NodeSelectorTerm) bool {
			return !slices.ContainsFunc(term.MatchExpressions, func(r corev1.NodeSelectorRequirement) bool {
				_, has := node[r.Key]
				return has != (r.Operator == corev1.NodeSelectorOpExists)
			})
		})
}

// Probes ask where the agent answers, and nobody where it does not: an agent that is well must not be restarted.
func TestProbes(t *testing.T) {
	for address, want := range map[string]string{
		"127.0.0.1:9810": "map[host:127.0.0.1 path:/healthz port:9810 scheme:HTTP]",
		"[::1]:99":       "map[host:::1 path:/healthz port:99 scheme:HTTP]",
		":9810":          "map[path:/healthz port:9810 scheme:HTTPS]",
		"192.0.2.1:9810": "map[host:192.0.2.1 path:/healthz port:9810 scheme:HTTPS]",
		"":               "map[]",
	} {
		for _, obj := range objects(t, fmt.Sprintf("config: {http: {debugAddress: %q}}", address)) {
			if obj.GetKind() != "DaemonSet" {
				continue
			}
			containers, _, _ := unstructured.NestedSlice(obj.Object, "spec", "template", "spec", "containers")
			probe, _, _ := unstructured.NestedMap(containers[0].(map[string]any), "livenessProbe", "httpGet")
			if got := fmt.Sprint(probe); got != want {
				t.Errorf("%q: the probe is %s, want %s", address, got, want)
			}
		}
	}
}

// The API server looks up the Nodes of a policy before it asks whose request it is, so nobody may be refused when it
// has none yet.
func TestOthersAreNotRefused(t *testing.T) {
	seen := 0
	for _, obj := range objects(t, values(usual, "")) {
		spec, _, _ := unstructured.NestedMap(obj.Object, "spec")
		if spec["paramKind"] != nil {
			seen++
			if spec["failurePolicy"] != "Ignore" {
				t.Errorf("%s has the failurePolicy %v", obj.GetName(), spec["failurePolicy"])
			}
		}
		if ref, _ := spec["paramRef"].(map[string]any); ref != nil && ref["parameterNotFoundAction"] != "Allow" {
			t.Errorf("%s: %v", obj.GetName(), ref)
		}
	}
	if seen == 0 {
		t.Error("no policy looks at Nodes")
	}
}

// Who installs on an older API server is told what it does not do, by Helm and in the manifests.
func TestOlderServers(t *testing.T) {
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
			t.Errorf("%s on %s: told %t, %t", test.values, test.kubernetes, strings.Contains(text, nodes),
				strings.Contains(text, lists))
		}
	}
}

// Without presets in the values, agents get those of what the cluster has, and wherever the chart is rendered the
// outcome is the same: nothing random is in it.
func TestDefaults(t *testing.T) {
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
		c := configuration(t, decode(t, text))
		if got := fmt.Sprint(c.Presets); got != test.want || c.Mode != status.Report {
			t.Errorf("%q with %s: presets %s and mode %s, want %s", test.values, test.groups, got, c.Mode, test.want)
		}
		if again, err := Template(t, test.values, args...); err != nil || again != text {
			t.Errorf("%q is rendered differently the next time, %v", test.values, err)
		}
	}
}
