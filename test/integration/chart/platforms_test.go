//go:build chart

package chart

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	flowcontrolv1 "k8s.io/api/flowcontrol/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/diff"
	"k8s.io/client-go/rest"
	"k8s.io/utils/ptr"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// criticalPodsNeedQuota is GKE's admission rule: a pod of a system priority class needs a ResourceQuota for that class.
const criticalPodsNeedQuota = `
apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
- name: ResourceQuota
  configuration:
    apiVersion: apiserver.config.k8s.io/v1
    kind: ResourceQuotaConfiguration
    limitedResources:
    - resource: pods
      matchScopes: [{scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical]}]
`

// TestCriticalPodsAreAdmitted verifies that an API server with GKE's rule admits the pods of every workload.
func TestCriticalPodsAreAdmitted(t *testing.T) {
	file := filepath.Join(t.TempDir(), "admission.yaml")
	writeFile(t, file, criticalPodsNeedQuota)
	s := apiserver.Start(t, "--admission-control-config-file="+file, "--allow-privileged")

	for name, objects := range map[string][]*unstructured.Unstructured{
		"kernel tables":  renderObjects(t, "config: {kernel: {}}"),
		"all DaemonSets": renderObjects(t, "{windows: {enabled: true}, config: {nodeRecovery: {}}}"),
		"Deployment":     renderObjects(t, deploymentValues+"priorityClassName: system-cluster-critical"),
	} {
		t.Run(name, func(t *testing.T) {
			namespace := s.Namespace(t)
			applyKind(t, s, namespace, objects, "ServiceAccount")
			s.Apply(t, namespace, "{apiVersion: v1, kind: ServiceAccount, metadata: {name: default}}")
			createPod := func(template *corev1.PodTemplateSpec) error {
				pod := corev1.Pod{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Pod"}, ObjectMeta: template.ObjectMeta, Spec: template.Spec}
				pod.Name = "a"
				return s.DryRun(t, namespace, toYAML(t, pod))
			}

			templates := podTemplates(t, objects)
			if err := createPod(templates["unstale"]); err == nil || !strings.Contains(err.Error(), "insufficient quota") {
				t.Fatalf("without a quota: got the error %v, want a rejection", err)
			}
			// No controller fills in the quota's status here, and on a real cluster the pods must not have to wait for one.
			applyKind(t, s, namespace, objects, "ResourceQuota")
			for workload, template := range templates {
				apiserver.Eventually(t, "a pod of "+workload+" to be admitted", func() error { return createPod(template) })
			}
		})
	}
}

// TestDefaultAgentsEvictNoPod verifies that agents that only clean the API have no priority over other pods.
func TestDefaultAgentsEvictNoPod(t *testing.T) {
	for _, objects := range [][]*unstructured.Unstructured{
		staticManifests(t), renderObjects(t, "{windows: {enabled: true}, config: {presets: [kured], enforce: [kured]}}"),
	} {
		for workload, template := range podTemplates(t, objects) {
			if class := template.Spec.PriorityClassName; class != "" {
				t.Errorf("%s has the priority class %s", workload, class)
			}
		}
	}
}

// TestNoQuotaForOtherClasses verifies that the chart does not lift a cluster's restriction on a class of its own.
func TestNoQuotaForOtherClasses(t *testing.T) {
	for _, values := range []string{`priorityClassName: ""`, "priorityClassName: high"} {
		if quotas := objectsOfKind[corev1.ResourceQuota](t, renderObjects(t, values), "ResourceQuota"); len(quotas) > 0 {
			t.Errorf("%s: the chart rendered a ResourceQuota", values)
		}
	}
}

// TestPodsAcceptAssignedUser verifies that neither the Deployment nor the hook names a user or a group. OpenShift assigns them
// from a range of the namespace, and rejects a pod that names any other.
func TestPodsAcceptAssignedUser(t *testing.T) {
	templates := podTemplates(t, renderObjects(t, deploymentValues))
	for _, name := range []string{"unstale", "unstale-validate"} {
		pod := templates[name].Spec
		if !ptr.Deref(pod.SecurityContext.RunAsNonRoot, false) {
			t.Errorf("%s may run as root", name)
		}
		for _, field := range []string{"runAsUser", "runAsGroup", "fsGroup"} {
			if strings.Contains(toYAML(t, pod), field) {
				t.Errorf("%s sets %s", name, field)
			}
		}
	}
}

// TestPeersOfEitherFamily verifies that agents find their peers on a dual-stack cluster, whichever family their Nodes
// list first. Here, Services are IPv6 first.
func TestPeersOfEitherFamily(t *testing.T) {
	s := apiserver.Start(t, "--service-cluster-ip-range=fd00:96::/112,10.96.0.0/16")
	client, err := kube.NewClient(s.Config(), "unstale-test")
	if err != nil {
		t.Fatal(err)
	}
	addresses := map[corev1.IPFamily]string{corev1.IPv4Protocol: "192.0.2.1", corev1.IPv6Protocol: "2001:db8::1"}
	for name, objects := range map[string][]*unstructured.Unstructured{"chart": renderObjects(t, ""), "manifests": staticManifests(t)} {
		t.Run(name, func(t *testing.T) {
			namespace := s.Namespace(t)
			service := convert[corev1.Service](t, applyKind(t, s, namespace, objects, "Service")[0])
			// Like the EndpointSlice controller, write a slice for each family that the API server has given the Service.
			for _, family := range service.Spec.IPFamilies {
				s.Apply(t, namespace, fmt.Sprintf(`{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: %s,
  metadata: {name: %s, labels: {kubernetes.io/service-name: %s}}, endpoints: [{addresses: [%q]}]}`,
					family, strings.ToLower(string(family)), service.Name, addresses[family]))
			}
			key := types.NamespacedName{Namespace: namespace, Name: service.Name}
			for family, want := range map[discoveryv1.AddressType]string{"IPv4": "192.0.2.1:7947", "IPv6": "[2001:db8::1]:7947"} {
				if peers, err := election.ServicePeers(t.Context(), client, key, family, 7947); err != nil || !slices.Equal(peers, []string{want}) {
					t.Errorf("%s: got the peers %v and the error %v, want %s", family, peers, err, want)
				}
			}
		})
	}
}

// TestArgoCDRunsNoHooks verifies that no hook can hold up a sync, and with it an emergency stop. Argo CD runs a
// Helm hook unless the object has its own hook annotation.
func TestArgoCDRunsNoHooks(t *testing.T) {
	for _, obj := range renderObjects(t, allFeaturesValues) {
		want := ""
		if isHook(obj) {
			want = "Skip"
		}
		if got := obj.GetAnnotations()["argocd.argoproj.io/hook"]; got != want {
			t.Errorf("%s %s is the Argo CD hook %q, want %q", obj.GetKind(), obj.GetName(), got, want)
		}
	}
}

// TestOnlyTheHelmCLIGetsTheLog verifies that a program that embeds Helm, and therefore has no commit, does not get the annotation
// that crashes Flux. Helm itself stands in for such a program if it is linked without test/tools/helm/ldflags.
func TestOnlyTheHelmCLIGetsTheLog(t *testing.T) {
	module, withoutCommit := filepath.Join(repoRoot(t), "test/tools/helm"), filepath.Join(t.TempDir(), "helm-without-commit")
	if _, err := output("go", "-C", module, "build", "-trimpath", "-o", withoutCommit, "tool"); err != nil {
		t.Fatal(err)
	}
	for helm, want := range map[string]string{Helm(t): "hook-failed", withoutCommit: ""} {
		out, err := output(helm, "template", "unstale", chartDir(t), "--kube-version", "1.37.0")
		if err != nil {
			t.Fatal(err)
		}
		job := objectsOfKind[batchv1.Job](t, decodeObjects(t, out), "Job")[0]
		if got := job.Annotations["helm.sh/hook-output-log-policy"]; got != want {
			t.Errorf("%s rendered the log policy %q, want %q", helm, got, want)
		}
		framework.Equal(t, job.Annotations["helm.sh/hook"], "pre-install,pre-upgrade")
	}
}

// TestValidationInCI runs the GitOps guide's replacement for the validation hook as it is printed.
func TestValidationInCI(t *testing.T) {
	_, blocks := framework.SplitMarkdown(framework.ReadFile(t, filepath.Join(repoRoot(t), "docs/tasks/use-gitops.md")))
	i := slices.IndexFunc(blocks, func(block framework.CodeBlock) bool { return strings.Contains(block.Text, "unstale validate") })
	if i < 0 {
		t.Fatal("the guide does not run unstale validate")
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	for name, target := range map[string]string{"helm": Helm(t), "unstale": self, "deploy": filepath.Join(repoRoot(t), "deploy")} {
		if err := os.Symlink(target, filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
	}

	for values, wantErr := range map[string]string{
		allFeaturesValues:            "",
		deploymentValues:             "",
		"config: {gracePeriod: 61m}": "gracePeriod", // only the binary rejects this
		"config: {pause: true}":      "pause",       // Helm rejects this, in the middle of a pipeline
	} {
		writeFile(t, filepath.Join(dir, "values.yaml"), values)
		cmd := exec.Command("sh", "-c", blocks[i].Text)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), runCLIEnv+"=1", "PATH="+dir+":"+os.Getenv("PATH"))
		if out, err := cmd.CombinedOutput(); (err == nil) != (wantErr == "") || !strings.Contains(string(out), wantErr) {
			t.Errorf("%s: got %v and %s, want the error %q", values, err, out, wantErr)
		}
	}
}

func TestChartAsDependency(t *testing.T) {
	dir := t.TempDir()
	if err := os.CopyFS(filepath.Join(dir, "charts/unstale"), os.DirFS(chartDir(t))); err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(dir, "Chart.yaml"),
		`{apiVersion: v2, name: platform, version: 1.0.0, dependencies: [{name: unstale, version: ">=0.0.0-0", condition: unstale.enabled}]}`)
	for _, enabled := range []string{"true", "false"} {
		out, err := output(Helm(t), "template", "platform", dir, "--kube-version", "1.37.0", "--set", "unstale.enabled="+enabled)
		if err != nil {
			t.Fatal(err)
		}
		framework.Equal(t, strings.Contains(out, "kind: DaemonSet"), enabled == "true")
	}
}

// TestChartVersionKeepsPods verifies that a new version of the chart replaces no pod while the image stays the same.
func TestChartVersionKeepsPods(t *testing.T) {
	dir := t.TempDir()
	helm := func(args ...string) string {
		out, err := output(Helm(t), args...)
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	helm("package", chartDir(t), "--version", "99.0.0", "--app-version", "v99.0.0", "--destination", dir)
	for _, values := range []string{allFeaturesValues, deploymentValues + podValues} { // both pin the image
		file := filepath.Join(dir, "values.yaml")
		writeFile(t, file, values)
		render := func(chart string) map[string]*corev1.PodTemplateSpec {
			return podTemplates(t, decodeObjects(t, helm("template", "unstale", chart, "--kube-version", "1.37.0", "--values", file)))
		}
		if want, got := render(chartDir(t)), render(filepath.Join(dir, "unstale-99.0.0.tgz")); !reflect.DeepEqual(got, want) {
			t.Errorf("the version changes the pods:\n%s", diff.Diff(want, got))
		}
	}
}

// staticManifests returns the objects in deploy/manifests that were rendered from the chart.
func staticManifests(t *testing.T) []*unstructured.Unstructured {
	t.Helper()
	return decodeObjects(t, framework.ReadFile(t, filepath.Join(repoRoot(t), "deploy/manifests/unstale.yaml")))
}

// applyKind creates the objects of one kind in namespace, whichever they were rendered for, and returns the results.
func applyKind(t *testing.T, s *apiserver.Server, namespace string, objects []*unstructured.Unstructured, kind string) []*unstructured.Unstructured {
	t.Helper()
	var applied []*unstructured.Unstructured
	for _, obj := range objects {
		if obj.GetKind() == kind {
			obj.SetNamespace(namespace)
			applied = append(applied, s.Apply(t, namespace, toYAML(t, obj.Object))...)
		}
	}
	if len(applied) == 0 {
		t.Fatalf("there is no %s", kind)
	}
	return applied
}

func toYAML(t testing.TB, value any) string {
	t.Helper()
	text, err := yaml.Marshal(value)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func writeFile(t *testing.T, file, text string) {
	t.Helper()
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// TestPriorityLevel verifies that the chart's priority level gets the requests of its accounts, and those of no other. In
// kube-system, built-in FlowSchemas compete for them.
func TestPriorityLevel(t *testing.T) {
	s := apiserver.Start(t)
	for _, namespace := range []string{s.Namespace(t), metav1.NamespaceSystem} {
		objects := renderObjects(t, "config: {nodeRecovery: {}}", "--namespace", namespace)
		applyKind(t, s, namespace, objects, "ServiceAccount")
		level := applyKind(t, s, "", objects, "PriorityLevelConfiguration")[0].GetUID()
		applyKind(t, s, "", objects, "FlowSchema")
		s.Apply(t, namespace, "{apiVersion: v1, kind: ServiceAccount, metadata: {name: other}}")

		for _, account := range []string{"unstale", "unstale-pruner", "other"} {
			api := s.Token(t, namespace, account, nil)
			client, err := rest.HTTPClientFor(api)
			if err != nil {
				t.Fatal(err)
			}
			for _, path := range []string{"/api/v1/nodes", "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/worker", "/apis"} {
				apiserver.Eventually(t, "the priority level of "+namespace+"/"+account+" for "+path, func() error {
					response, err := client.Get(api.Host + path) // the level is chosen before the authorization
					if err != nil {
						return err
					}
					defer response.Body.Close()
					got := types.UID(response.Header.Get(flowcontrolv1.ResponseHeaderMatchedPriorityLevelConfigurationUID))
					if isOurs := account != "other"; got == "" || (got == level) != isOurs {
						return fmt.Errorf("got %q, and the chart's is %q", got, level)
					}
					return nil
				})
			}
		}
	}
}
