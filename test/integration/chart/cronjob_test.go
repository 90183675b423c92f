package chart

import (
	"bytes"
	"fmt"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// findCronJob returns the rendered CronJob.
func findCronJob(t *testing.T, objects []*unstructured.Unstructured) *batchv1.CronJob {
	t.Helper()
	i := slices.IndexFunc(objects, func(obj *unstructured.Unstructured) bool { return obj.GetKind() == "CronJob" })
	if i < 0 {
		t.Fatal("the chart rendered no CronJob")
	}
	return convert[batchv1.CronJob](t, objects[i])
}

// TestCronJobManifests verifies that the CronJob gets nothing that only agents need, and that it can sweep a target
// with a long grace period.
func TestCronJobManifests(t *testing.T) {
	objects := renderObjects(t, "kind: CronJob\nconfig: {mode: Enforce, presets: [kubernetes, kured]}")
	kinds := sets.New[string]()
	for _, obj := range objects {
		kinds.Insert(obj.GetKind())
	}
	if unwanted := kinds.Intersection(sets.New("DaemonSet", "Secret", "Service", "SweepReport")); unwanted.Len() > 0 {
		t.Errorf("the chart rendered %v", sets.List(unwanted))
	}
	readNamespace := kube.Allow("", "", "namespaces", "get")
	readNamespace.ResourceNames = []string{"kube-system"}
	assertPermissions(t, "CronJob", rolePermissions(t, objects, "unstale"),
		append(status.NodeRules(), readNamespace, kube.Allow("", "", "events", "create")))

	cronJob := findCronJob(t, objects)
	job := cronJob.Spec.JobTemplate.Spec
	pod := job.Template.Spec
	if got := cronJob.Spec.ConcurrencyPolicy; got != batchv1.ForbidConcurrent {
		t.Errorf("got concurrencyPolicy %s, want Forbid", got)
	}
	if len(pod.Tolerations) > 0 || pod.PriorityClassName != "" {
		t.Errorf("got tolerations %v and priority class %q, want neither", pod.Tolerations, pod.PriorityClassName)
	}
	for _, target := range parseAgentConfig(t, objects).StatusTargets() {
		if !slices.Contains(pod.Containers[0].Args, target.Name) {
			t.Errorf("the arguments %q do not name the target %s", pod.Containers[0].Args, target.Name)
		}
		if deadline := *job.ActiveDeadlineSeconds; float64(deadline) <= 3*target.GracePeriod.Seconds() {
			t.Errorf("the deadline of %d s is too short for %s, whose grace period is %s", deadline, target.Name, target.GracePeriod)
		}
	}
}

// TestCronJobInvalidValues verifies that the chart rejects the settings that a CronJob cannot honor.
func TestCronJobInvalidValues(t *testing.T) {
	const widgets = "name: a, resource: {group: a.test, version: v1, resource: widgets}, paths: [{path: status.nodes}]"
	const secrets = "name: a, resource: {version: v1, resource: secrets}, nodeName: {name: {}}, trusted: true"
	for values, want := range map[string]string{
		"config: {kernel: {}}":                                               "config.kernel",
		"config: {presets: [calico]}":                                        "config.kernel",
		"config: {nodeRecovery: {}}":                                         "config.nodeRecovery",
		"config: {sweepInterval: 1m}":                                        "cronJob.schedule",
		"config: {presets: []}":                                              "requires a target",
		"config: {mode: Enforce}":                                            "config.presets",
		"windows: {enabled: true}":                                           "windows.enabled",
		"podMonitor: {enabled: true}":                                        "podMonitor.enabled",
		"cronJob: {activeDeadlineSeconds: 60}":                               "activeDeadlineSeconds",
		"config: {entries: [{" + widgets + ", clearOnStop: true}]}":          "clearOnStop",
		"config: {mode: Enforce, presets: [], entries: [{" + widgets + "}]}": "not trusted",
		"config: {mode: Enforce, presets: [], objects: [{" + secrets + "}]}": "Secrets",
	} {
		if _, err := Template(t, "kind: CronJob\n"+values); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got error %v, want one that mentions %q", values, err, want)
		}
	}
}

// cronJobValues takes the mode. maxRemovals is less than the number of deleted nodes, so a sweep needs several batches.
const cronJobValues = `
kind: CronJob
config:
  mode: %s
  gracePeriod: 1s
  maxRemovals: 2
  presets: []
  entries:
  - {name: widgets, resource: {group: chart.test, version: v1, resource: widgets}, paths: [{path: status.nodes}], trusted: true}
  objects:
  - {name: gears, resource: {group: chart.test, version: v1, resource: gears}, nodeName: {name: {}}, trusted: true}
` + strictPolicies

// TestCronJob runs the command of the CronJob with the token of its pod, in a namespace that enforces the restricted
// Pod Security Standard.
func TestCronJob(t *testing.T) {
	server := apiserver.Start(t)
	live, deleted := []string{"node-10", "node-20", "node-30", "node-40"}, []string{"node-1", "node-2", "node-3"}
	all := slices.Sorted(slices.Values(slices.Concat(live, deleted)))
	server.CreateNodes(t, live...)
	c := installChart(t, server, fmt.Sprintf(cronJobValues, status.Report))
	c.createCustomTargetState(t, all...)
	c.Apply(t, "", "apiVersion: v1\nkind: Namespace\nmetadata: {name: unstale, labels: {pod-security.kubernetes.io/enforce: restricted}}\n")
	agentPod := podManifest(t, podSpecs(t, renderObjects(t, ""))["unstale"])
	apiserver.Eventually(t, "Pod Security admission to reject an agent", func() error {
		if err := c.DryRun(t, "unstale", agentPod); err == nil || !strings.Contains(err.Error(), "violates PodSecurity") {
			return fmt.Errorf("got the result %w", err)
		}
		return nil
	})

	c.newJob(t, live[0]).run(t)
	c.assertNodesWithState(t, all)

	c = installChart(t, server, fmt.Sprintf(cronJobValues, status.Enforce))
	job := c.newJob(t, live[0])
	namespace := c.list(t, "widgets")[0].GetNamespace()
	widget := "/apis/chart.test/v1/namespaces/" + namespace + "/widgets/shared/status"
	gear := "/apis/chart.test/v1/namespaces/" + namespace + "/gears/"
	for request, want := range map[dryRunRequest]string{
		{http.MethodPatch, widget, `{"status": {"nodes": {"node-1": null, "node-2": null, "node-3": null}}}`}: "more than 2 nodes",
		{http.MethodPatch, widget, `{"status": {"nodes": {"node-10": null}}}`}:                                "existing Node",
		{http.MethodDelete, gear + "node-1", ""}:                                                              "UID precondition",
	} {
		request.waitForResponse(t, job.api, http.StatusForbidden, want)
	}
	log := job.run(t)
	c.assertNodesWithState(t, live)

	runCLI(t, c.Kubeconfig, log, "undo", "-", "--yes", "--create-objects", "--config", job.configFile)
	c.assertNodesWithState(t, all)
}

// job is a pod of the CronJob, without a kubelet to run it.
type job struct {
	args       []string
	configFile string
	api        *rest.Config // has the pod's token
}

// newJob creates the CronJob's pod on node, and waits until it can read the targets.
func (c *cluster) newJob(t *testing.T, node string) *job {
	t.Helper()
	pod := findCronJob(t, c.objects).Spec.JobTemplate.Spec.Template.Spec
	pod.NodeName = node
	j := &job{api: c.Token(t, "unstale", pod.ServiceAccountName, c.Apply(t, "unstale", podManifest(t, &pod))[0])}
	for _, path := range []string{"/api/v1/nodes", "/apis/chart.test/v1/widgets"} {
		dryRunRequest{http.MethodGet, path, ""}.waitForResponse(t, j.api, http.StatusOK, "")
	}

	dir := t.TempDir()
	j.configFile = filepath.Join(dir, "unstale.yaml")
	configMap := c.Get(t, corev1.SchemeGroupVersion.WithResource("configmaps"), "unstale", pod.Volumes[0].ConfigMap.Name)
	if err := os.WriteFile(j.configFile, []byte(convert[corev1.ConfigMap](t, configMap).Data["unstale.yaml"]), 0o600); err != nil {
		t.Fatal(err)
	}
	container := pod.Containers[0]
	for _, arg := range container.Args {
		j.args = append(j.args, strings.Replace(arg, container.VolumeMounts[0].MountPath, dir, 1))
	}
	return j
}

// run runs the container's command, and returns its log.
func (j *job) run(t *testing.T) []byte {
	t.Helper()
	log := runCLI(t, apiserver.WriteKubeconfig(t, j.api), nil, j.args...)
	if bytes.Contains(log, []byte("Warning:")) { // for example, about a missing permission
		t.Errorf("the Job printed a warning:\n%s", log)
	}
	return log
}

// runCLI runs the unstale command in a subprocess, and returns its combined output. It fails the test unless the exit code is 0.
func runCLI(t *testing.T, kubeconfig string, stdin []byte, args ...string) []byte {
	t.Helper()
	cmd := exec.Command(os.Args[0], append(args, "--kubeconfig", kubeconfig)...)
	cmd.Env, cmd.Stdin = append(os.Environ(), runCLIEnv+"=1"), bytes.NewReader(stdin)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("unstale %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return out
}

// podManifest returns a Pod with a unique name.
func podManifest(t *testing.T, spec *corev1.PodSpec) string {
	t.Helper()
	text, err := yaml.Marshal(corev1.Pod{
		TypeMeta:   metav1.TypeMeta{APIVersion: "v1", Kind: "Pod"},
		ObjectMeta: metav1.ObjectMeta{Name: apiserver.Unique("unstale")},
		Spec:       *spec,
	})
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// list returns all objects of a resource in the group chart.test, sorted by namespace and name.
func (c *cluster) list(t *testing.T, resource string) []unstructured.Unstructured {
	t.Helper()
	list, err := c.Dynamic().Resource(schema.GroupVersionResource{Group: "chart.test", Version: "v1", Resource: resource}).List(t.Context(), metav1.ListOptions{})
	if err != nil {
		t.Fatal(err)
	}
	return list.Items
}

// assertNodesWithState verifies that exactly the given nodes, which must be sorted, have an entry and an object.
func (c *cluster) assertNodesWithState(t *testing.T, want []string) {
	t.Helper()
	entries, _, _ := unstructured.NestedMap(c.list(t, "widgets")[0].Object, "status", "nodes")
	var objects []string
	for _, obj := range c.list(t, "gears") {
		objects = append(objects, obj.GetName())
	}
	if keys := slices.Sorted(maps.Keys(entries)); !slices.Equal(keys, want) || !slices.Equal(objects, want) {
		t.Fatalf("got the entries %v and the objects %v, want %v", keys, objects, want)
	}
}
