//go:build chart

package chart

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/sweep"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// findCronJob returns the rendered CronJob.
func findCronJob(t *testing.T, objects []*unstructured.Unstructured) *batchv1.CronJob {
	t.Helper()
	cronJobs := objectsOfKind[batchv1.CronJob](t, objects, "CronJob")
	if len(cronJobs) == 0 {
		t.Fatal("the chart rendered no CronJob")
	}
	return cronJobs[0]
}

// TestCronJobManifests verifies that the CronJob gets nothing that only agents need, and that it can sweep a target
// with a long grace period.
func TestCronJobManifests(t *testing.T) {
	objects := renderObjects(t, `
kind: CronJob
config:
  mode: Enforce
  presets: [kubernetes]
  entries:
  - name: kured-lock
    resource: {group: apps, version: v1, resource: daemonsets}
    namespace: kube-system
    names: [kured]
    paths: [{path: metadata.annotations, keys: [holder], nodeField: .}]
    trusted: true
    gracePeriod: 1h
`)

	kinds := sets.New[string]()
	for _, obj := range objects {
		kinds.Insert(obj.GetKind())
	}
	agentOnlyKinds := sets.New("DaemonSet", "Secret", "Service", "SweepReport")
	if unwanted := kinds.Intersection(agentOnlyKinds); unwanted.Len() > 0 {
		t.Errorf("the chart rendered %v", sets.List(unwanted))
	}

	// Apart from its targets, the Job may only read Nodes and one namespace. The UID of kube-system
	// identifies the cluster in undo records.
	readNamespace := kube.Allow("", "", "namespaces", "get")
	readNamespace.ResourceNames = []string{"kube-system"}
	wantRules := append(status.NodeRules(), readNamespace)
	for _, rule := range []kube.Rule{kube.Allow("", "unstale.dev", "sweepreports", "get", "create", "patch"), kube.Allow("", "unstale.dev", "sweepreports/status", "patch")} {
		rule.ResourceNames = []string{"unstale-cronjob"} // for its holds
		wantRules = append(wantRules, rule)
	}
	assertPermissions(t, "CronJob", rolePermissions(t, objects, "unstale"), wantRules)

	cronJob := findCronJob(t, objects)
	job := cronJob.Spec.JobTemplate.Spec
	pod := job.Template.Spec
	if got := cronJob.Spec.ConcurrencyPolicy; got != batchv1.ForbidConcurrent {
		t.Errorf("got concurrencyPolicy %s, want Forbid", got)
	}
	if len(pod.Tolerations) > 0 || pod.PriorityClassName != "" {
		t.Errorf("got tolerations %v and priority class %q, want neither", pod.Tolerations, pod.PriorityClassName)
	}

	// Every target must be on the command line. The deadline must leave room for three grace periods of each target: a
	// sweep waits for one grace period, and for up to two more if the sweep restarts.
	for _, target := range parseAgentConfig(t, objects).StatusTargets() {
		if !slices.Contains(pod.Containers[0].Args, target.Name) {
			t.Errorf("the arguments %q do not name the target %s", pod.Containers[0].Args, target.Name)
		}
		if deadline := *job.ActiveDeadlineSeconds; float64(deadline) <= 3*target.GracePeriod.Seconds() {
			t.Errorf("the deadline of %d s is too short for %s, whose grace period is %s", deadline, target.Name, target.GracePeriod)
		}
	}
}

// TestCronJobBatchSize verifies that the largest maxRemovals yields a batch size that the CLI accepts.
func TestCronJobBatchSize(t *testing.T) {
	values := fmt.Sprintf("{kind: CronJob, config: {presets: [nfd], maxRemovals: %d}}", status.MaxRemovalsLimit)
	args := findCronJob(t, renderObjects(t, values)).Spec.JobTemplate.Spec.Template.Spec.Containers[0].Args
	if want := fmt.Sprint("--batch-size=", sweep.DefaultBatchSize); !slices.Contains(args, want) {
		t.Errorf("the arguments %q lack %s", args, want)
	}
}

// TestCronJobInvalidValues verifies that the chart rejects the settings that a CronJob cannot honor.
func TestCronJobInvalidValues(t *testing.T) {
	const widgets = "name: a, resource: {group: a.test, version: v1, resource: widgets}, paths: [{path: status.nodes}]"
	const secrets = "name: a, resource: {version: v1, resource: secrets}, nodeName: {name: {}}, trusted: true"
	tests := []struct {
		name    string
		values  string
		wantErr string // a substring
	}{
		{
			name:    "kernel section",
			values:  "config: {kernel: {}}",
			wantErr: "config.kernel",
		},
		{
			name:    "preset with kernel tables",
			values:  "config: {presets: [aws-network-policy]}",
			wantErr: "config.kernel",
		},
		{
			name:    "node recovery",
			values:  "config: {nodeRecovery: {}}",
			wantErr: "config.nodeRecovery",
		},
		{
			name:    "sweep interval",
			values:  "config: {sweepInterval: 1m}",
			wantErr: "cronJob.schedule",
		},
		{
			name:    "no targets",
			values:  "config: {presets: []}",
			wantErr: "requires a target",
		},
		{
			name:    "no detected preset",
			wantErr: "requires a target",
		},
		{
			name:    "Enforce with detected presets",
			values:  "config: {mode: Enforce}",
			wantErr: "config.presets",
		},
		{
			name:    "Windows agents",
			values:  "windows: {enabled: true}",
			wantErr: "windows.enabled",
		},
		{
			name:    "PodMonitor",
			values:  "podMonitor: {enabled: true}",
			wantErr: "podMonitor.enabled",
		},
		{
			name:    "clearOnStop",
			values:  "config: {entries: [{" + widgets + ", clearOnStop: true}]}",
			wantErr: "clearOnStop",
		},
		{
			name:    "untrusted target",
			values:  "config: {mode: Enforce, presets: [], entries: [{" + widgets + "}]}",
			wantErr: "not trusted",
		},
		{
			name:    "Secrets as a target",
			values:  "config: {mode: Enforce, presets: [], objects: [{" + secrets + "}]}",
			wantErr: "Secrets",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) { assertRejected(t, test.wantErr, "kind: CronJob\n"+test.values) })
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
  - {name: not-installed, resource: {group: absent.test, version: v1, resource: widgets}, paths: [{path: status.nodes}], trusted: true}
  objects:
  - {name: gears, resource: {group: chart.test, version: v1, resource: gears}, nodeName: {name: {}}, trusted: true}
`

// installCronJob installs the chart in Report mode, with a Node for each name in live, and state for each name in all.
func installCronJob(t *testing.T, server *apiserver.Server, live, all []string) *cluster {
	t.Helper()
	server.CreateNodes(t, live...)
	c := installChart(t, server, fmt.Sprintf(cronJobValues, status.Report))
	c.Apply(t, "here", expandNodes(`
{apiVersion: chart.test/v1, kind: Widget, metadata: {name: shared}, status: {nodes: {«NODE: {}, »}}}
«---
{apiVersion: chart.test/v1, kind: Gear, metadata: {name: NODE}}
»`, all))
	return c
}

// TestCronJob runs the CronJob's command with the token of the CronJob's pod. The namespace enforces the restricted Pod
// Security Standard. The Job must remove nothing in Report mode, and exactly the state of deleted nodes in Enforce
// mode. The Job's log must be enough to undo the removals.
func TestCronJob(t *testing.T) {
	server := apiserver.Start(t)
	live := []string{"node-10", "node-20", "node-30", "node-40"}
	deleted := []string{"node-1", "node-2", "node-5"}
	all := slices.Concat(live, deleted)
	slices.Sort(all)
	c := installCronJob(t, server, live, all)
	c.enforceRestrictedPodSecurity(t)

	// In Report mode, the Job reports the deleted nodes, and removes nothing.
	if log := c.newJob(t, live[0]).run(t); !bytes.Contains(log, []byte(deleted[2])) {
		t.Errorf("the Job did not report %s:\n%s", deleted[2], log)
	}
	c.assertNodesWithState(t, all)

	// In Enforce mode, the admission policies limit the Job's token as they do an agent's.
	c = installChart(t, server, fmt.Sprintf(cronJobValues, status.Enforce))
	job := c.newJob(t, live[0])
	const namespacePath = "/apis/chart.test/v1/namespaces/here"
	addEntry := patchRequest(namespacePath+"/widgets/shared/status", `{"status": {"nodes": {"new": {}}}}`)
	addEntry.waitUntilForbidden(t, job.api, "may only be removed")
	deleteUnconditionally := deleteRequest(namespacePath+"/gears/node-1", "")
	deleteUnconditionally.waitUntilForbidden(t, job.api, "UID precondition")

	// Within those limits, the Job removes the state of all deleted nodes.
	log := job.run(t)
	c.assertNodesWithState(t, live)

	// An administrator restores that state by piping the Job's log to "unstale undo".
	runCLI(t, c.Kubeconfig, log, "undo", "-", "--yes", "--create-objects", "--config", job.configFile)
	c.assertNodesWithState(t, all)
}

// TestCronJobAboveMaxStale verifies that a Job fails once for a large leak, and that a Job an hour later removes it.
// That Job holds the next leak without failing, because the number of Nodes is the same.
func TestCronJobAboveMaxStale(t *testing.T) {
	server := apiserver.Start(t)
	live := []string{"node-1"}
	all := []string{"node-1", "node-2", "node-3", "node-4", "node-5", "node-6"}
	c := installCronJob(t, server, live, all)
	if log := c.newJob(t, live[0]).run(t); !bytes.Contains(log, []byte("would hold")) {
		t.Errorf("the Job did not announce the hold:\n%s", log)
	}

	c = installChart(t, server, fmt.Sprintf(cronJobValues, status.Enforce))
	job := c.newJob(t, live[0])
	patchRequest("/apis/chart.test/v1/namespaces/here/widgets/shared/status", `{}`).waitUntilAllowed(t, job.api)
	c.Apply(t, "here", `{apiVersion: chart.test/v1, kind: Widget, metadata: {name: small}, status: {nodes: {node-1: {}, node-9: {}}}}`)
	log, err := tryCLI(apiserver.WriteKubeconfig(t, job.api), nil, job.args...)
	holds := convert[v1alpha1.SweepReport](t, c.Get(t, v1alpha1.SweepReports, "", "unstale-cronjob")).Status.Holds
	if err == nil || len(holds) != 5 || !bytes.Contains(log, []byte(holds[0].StartTime.Add(time.Hour).UTC().Format(time.RFC3339))) {
		t.Fatalf("got the error %v and the holds %v, want a failure that names the end of five holds:\n%s", err, holds, log)
	}
	c.assertNodesWithState(t, all)
	if entries, _, _ := unstructured.NestedMap(c.list(t, "widgets")[1].Object, "status", "nodes"); len(entries) != 1 {
		t.Errorf("got the entries %v in the resource below maxStale", entries)
	}

	// The Job's report is not mistaken for that of agents that have stopped.
	if log := runCLI(t, c.Kubeconfig, nil, "plan"); bytes.Contains(log, []byte("SweepReport")) {
		t.Errorf("the plan warns about the Job's report:\n%s", log)
	}

	for i := range holds {
		holds[i].StartTime.Time = holds[i].StartTime.Add(-time.Hour)
	}
	patch, _ := json.Marshal(map[string]any{"status": map[string]any{"holds": holds}})
	c.PatchStatus(t, v1alpha1.SweepReports, "", "unstale-cronjob", string(patch))
	c.Apply(t, "here", `{apiVersion: chart.test/v1, kind: Widget, metadata: {name: small}, status: {nodes: {node-1: {}, job-1: {}, job-2: {}, job-3: {}, job-4: {}, job-5: {}}}}`)
	runCLI(t, apiserver.WriteKubeconfig(t, job.api), nil, job.args...)
	c.assertNodesWithState(t, live)
	if entries, _, _ := unstructured.NestedMap(c.list(t, "widgets")[1].Object, "status", "nodes"); len(entries) != 6 {
		t.Errorf("got the entries %v, want the new ones to be held", entries)
	}
}

// enforceRestrictedPodSecurity applies the restricted Pod Security Standard to the chart's namespace. The standard
// takes effect asynchronously, so the method waits until the API server rejects an agent's pod.
func (c *cluster) enforceRestrictedPodSecurity(t *testing.T) {
	t.Helper()
	c.Apply(t, "", `apiVersion: v1
kind: Namespace
metadata: {name: unstale, labels: {pod-security.kubernetes.io/enforce: restricted}}
`)
	defaultPods := podSpecs(t, renderObjects(t, ""))
	agentPod := podManifest(t, defaultPods["unstale"])
	apiserver.Eventually(t, "Pod Security admission to reject an agent", func() error {
		err := c.DryRun(t, "unstale", agentPod)
		if err == nil || !strings.Contains(err.Error(), "violates PodSecurity") {
			return fmt.Errorf("got the result %w", err)
		}
		return nil
	})
}

// job is a pod of the CronJob, without a kubelet to run it.
type job struct {
	args       []string
	configFile string
	api        *rest.Config // has the pod's token
}

// newJob creates the CronJob's pod on the given node, and waits until the pod's token can read the targets. The
// returned job runs the pod's command outside a container.
func (c *cluster) newJob(t *testing.T, node string) *job {
	t.Helper()
	spec := findCronJob(t, c.objects).Spec.JobTemplate.Spec.Template.Spec
	spec.NodeName = node
	pod := c.Apply(t, "unstale", podManifest(t, &spec))[0]
	j := &job{api: c.Token(t, "unstale", spec.ServiceAccountName, pod)}
	getRequest("/api/v1/nodes").waitUntilAllowed(t, j.api)
	getRequest("/apis/chart.test/v1/widgets").waitUntilAllowed(t, j.api)

	// In place of the volume mount, copy the ConfigMap to a directory and point the arguments there.
	dir := t.TempDir()
	j.configFile = filepath.Join(dir, "unstale.yaml")
	configMaps := corev1.SchemeGroupVersion.WithResource("configmaps")
	configMap := convert[corev1.ConfigMap](t, c.Get(t, configMaps, "unstale", spec.Volumes[0].ConfigMap.Name))
	writeFile(t, j.configFile, configMap.Data["unstale.yaml"])
	container := spec.Containers[0]
	mountPath := container.VolumeMounts[0].MountPath
	for _, arg := range container.Args {
		j.args = append(j.args, strings.Replace(arg, mountPath, dir, 1))
	}
	return j
}

// run runs the container's command, and returns its log. It fails the test if the command fails or prints a warning
// about anything but the mode.
func (j *job) run(t *testing.T) []byte {
	t.Helper()
	log := runCLI(t, apiserver.WriteKubeconfig(t, j.api), nil, j.args...)
	if bytes.Count(log, []byte("Warning:")) > bytes.Count(log, []byte("Warning: the mode is Report")) { // such as a missing permission
		t.Errorf("the Job printed a warning:\n%s", log)
	}
	return log
}

// runCLI runs the unstale command in a subprocess, and returns its combined output. It fails the test unless the exit code is 0.
func runCLI(t *testing.T, kubeconfig string, stdin []byte, args ...string) []byte {
	t.Helper()
	out, err := tryCLI(kubeconfig, stdin, args...)
	if err != nil {
		t.Fatalf("unstale %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return out
}

func tryCLI(kubeconfig string, stdin []byte, args ...string) ([]byte, error) {
	cmd := exec.Command(os.Args[0], append(args, "--kubeconfig", kubeconfig)...)
	cmd.Env = append(os.Environ(), runCLIEnv+"=1")
	cmd.Stdin = bytes.NewReader(stdin)
	return cmd.CombinedOutput()
}

// podManifest returns a Pod with a unique name.
func podManifest(t *testing.T, spec *corev1.PodSpec) string {
	t.Helper()
	return toYAML(t, corev1.Pod{
		TypeMeta:   metav1.TypeMeta{APIVersion: "v1", Kind: "Pod"},
		ObjectMeta: metav1.ObjectMeta{Name: apiserver.Unique("unstale")},
		Spec:       *spec,
	})
}

// list returns all objects of a resource in the group chart.test, sorted by namespace and name.
func (c *cluster) list(t *testing.T, resource string) []unstructured.Unstructured {
	t.Helper()
	gvr := schema.GroupVersionResource{Group: "chart.test", Version: "v1", Resource: resource}
	list, err := c.Dynamic().Resource(gvr).List(t.Context(), metav1.ListOptions{})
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
	keys := slices.Sorted(maps.Keys(entries))
	if !slices.Equal(keys, want) || !slices.Equal(objects, want) {
		t.Fatalf("got the entries %v and the objects %v, want %v", keys, objects, want)
	}
}
