//go:build linux && advice

package advice

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/cache"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	// patience limits each wait. A passing test never reaches it, even on a busy machine.
	patience = 3 * framework.Timeout
	// pollInterval is how often the caches are read, which costs no request.
	pollInterval = 500 * time.Millisecond

	diskDriver  = "disk.example.com"
	localDriver = "local.example.com"
)

var (
	nodes       = corev1.SchemeGroupVersion.WithResource("nodes")
	pods        = corev1.SchemeGroupVersion.WithResource("pods")
	claims      = corev1.SchemeGroupVersion.WithResource("persistentvolumeclaims")
	volumes     = corev1.SchemeGroupVersion.WithResource("persistentvolumes")
	attachments = storagev1.SchemeGroupVersion.WithResource("volumeattachments")
	jobs        = schema.GroupVersionResource{Group: "batch", Version: "v1", Resource: "jobs"}
	replicaSets = schema.GroupVersionResource{Group: "apps", Version: "v1", Resource: "replicasets"}
	reports     = schema.GroupVersionResource{Group: "unstale.dev", Version: "v1alpha1", Resource: "sweepreports"}
)

// operated is the resource of an operator that runs one pod for each object, as those of virtual machines do.
var operated = apiserver.CRD{Group: "operator.example.com", Plural: "instances", Kind: "Instance"}

type operatedApp struct {
	metav1.ObjectMeta `json:"metadata"`
	Spec              struct {
		Template corev1.PodTemplateSpec `json:"template"`
	} `json:"spec"`
	Status struct {
		ObservedGeneration int64 `json:"observedGeneration"`
	} `json:"status"`
}

// cluster is a control plane with scripted kubelets, a scripted attacher and a scripted operator.
type cluster struct {
	*apiserver.Server
	laterURL string // of a server that shows the deletion of each Node as old

	// These return the contents of caches, which can lag behind the API server.
	nodes       func() []*corev1.Node
	pods        func() []*corev1.Pod
	claims      func() []*corev1.PersistentVolumeClaim
	volumes     func() []*corev1.PersistentVolume
	attachments func() []*storagev1.VolumeAttachment
	operated    func() []*operatedApp

	mu  sync.Mutex       // held while the kubelets work
	off sets.Set[string] // the Nodes whose kubelets do nothing

	programs chan struct{} // limits how many of the operator's commands run at once
}

// startServer starts an API server, and makes it the default of the commands that the test runs.
func startServer(t *testing.T, flags ...string) *apiserver.Server {
	server := apiserver.Start(t, flags...)
	t.Setenv("KUBECONFIG", server.Kubeconfig)
	t.Setenv("KUBECACHEDIR", t.TempDir())
	return server
}

// startCluster turns off what Kubernetes does after minutes, so that the speed of the machine does not decide whether it
// happens: marking a silent Node, evicting its pods, and detaching a volume that is still in use.
func startCluster(t *testing.T) *cluster {
	c := &cluster{Server: startServer(t, "--default-unreachable-toleration-seconds=86400"), off: sets.New[string](), programs: make(chan struct{}, 12)}
	c.Install(t, deploy.SweepReportCRD+deploy.RemovalCRD)
	c.Apply(t, "", deploy.SweepReport)
	c.Install(t, operated.YAML())
	c.laterURL = c.Proxy(t).BackdateDeletions(t, "nodes")
	c.Apply(t, "", `{apiVersion: storage.k8s.io/v1, kind: CSIDriver, metadata: {name: `+localDriver+`}, spec: {attachRequired: false}}`)

	c.startComponent(t, "kube-scheduler")
	c.startComponent(t, "kube-controller-manager", "--node-monitor-grace-period=24h", "--disable-force-detach-on-timeout",
		"--node-eviction-rate=100", "--kube-api-qps=100")

	c.nodes = startCache[corev1.Node](t, c, nodes)
	c.pods = startCache[corev1.Pod](t, c, pods)
	c.claims = startCache[corev1.PersistentVolumeClaim](t, c, claims)
	c.volumes = startCache[corev1.PersistentVolume](t, c, volumes)
	c.attachments = startCache[storagev1.VolumeAttachment](t, c, attachments)
	c.operated = startCache[operatedApp](t, c, operated.GVR())
	// These ignore a failed request, and repeat it in the next round.
	go wait.UntilWithContext(t.Context(), c.playOperator, pollInterval)
	go wait.UntilWithContext(t.Context(), c.playKubelets, pollInterval)
	go wait.UntilWithContext(t.Context(), c.playAttacher, pollInterval)
	return c
}

func (c *cluster) startComponent(t *testing.T, name string, args ...string) {
	log, err := os.Create(filepath.Join(t.TempDir(), name+".log"))
	must(t, err)
	defer log.Close()
	cmd := exec.CommandContext(t.Context(), name, append(args, "--kubeconfig="+c.Kubeconfig, "--leader-elect=false", "--secure-port=0")...)
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = log, log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		t.Fatalf("%v; run this test with make test-advice", err)
	}
	t.Cleanup(func() {
		if err := cmd.Wait(); cmd.ProcessState.Exited() {
			text, _ := os.ReadFile(log.Name())
			t.Errorf("%s exited by itself (%v); end of its log:\n%s", name, err, text[max(0, len(text)-2000):])
		}
	})
}

func startCache[T any](t *testing.T, c *cluster, resource schema.GroupVersionResource) func() []*T {
	client := dynamic.NewForConfigOrDie(c.Config()).Resource(resource)
	store, informer := cache.NewInformerWithOptions(cache.InformerOptions{
		ListerWatcher: &cache.ListWatch{
			ListWithContextFunc:  func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) { return client.List(ctx, o) },
			WatchFuncWithContext: func(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) { return client.Watch(ctx, o) },
		},
		ObjectType: &unstructured.Unstructured{},
		Handler:    cache.ResourceEventHandlerFuncs{},
		Transform: func(in any) (any, error) {
			u, ok := in.(*unstructured.Unstructured)
			if !ok {
				return in, nil
			}
			out := new(T)
			return out, runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, out)
		},
	})
	go informer.RunWithContext(t.Context())
	return func() (all []*T) {
		for _, object := range store.List() {
			all = append(all, object.(*T))
		}
		return all
	}
}

func (c *cluster) patch(ctx context.Context, resource schema.GroupVersionResource, namespace, name, body string, subresource ...string) error {
	_, err := c.Dynamic().Resource(resource).Namespace(namespace).Patch(ctx, name, types.MergePatchType, []byte(body), metav1.PatchOptions{}, subresource...)
	return err
}

// playKubelets starts each pod whose volume is attached, removes each terminating pod, and reports the volumes in use.
func (c *cluster) playKubelets(ctx context.Context) {
	c.mu.Lock()
	defer c.mu.Unlock()
	byNode := map[string][]*corev1.Pod{}
	for _, pod := range c.pods() {
		byNode[pod.Spec.NodeName] = append(byNode[pod.Spec.NodeName], pod)
	}
	disks := map[string]corev1.UniqueVolumeName{} // by namespace, each of which has at most one volume
	for _, v := range c.volumes() {
		if v.Spec.CSI != nil && v.Spec.CSI.Driver == diskDriver {
			disks[v.Spec.ClaimRef.Namespace] = corev1.UniqueVolumeName("kubernetes.io/csi/" + diskDriver + "^" + v.Spec.CSI.VolumeHandle)
		}
	}

	for _, node := range c.nodes() {
		if c.off.Has(node.Name) {
			continue
		}
		inUse := sets.New[corev1.UniqueVolumeName]()
		for _, pod := range byNode[node.Name] {
			if pod.DeletionTimestamp != nil {
				options := metav1.DeleteOptions{GracePeriodSeconds: new(int64), Preconditions: &metav1.Preconditions{UID: &pod.UID}}
				c.Dynamic().Resource(pods).Namespace(pod.Namespace).Delete(ctx, pod.Name, options)
				continue
			}
			if disk := disks[pod.Namespace]; disk != "" {
				inUse.Insert(disk)
				if len(node.Status.VolumesAttached) == 0 || len(node.Status.VolumesInUse) == 0 {
					continue
				}
			}
			if pod.Status.Phase == corev1.PodPending {
				c.patch(ctx, pods, pod.Namespace, pod.Name, fmt.Sprintf(`{"metadata": {"resourceVersion": %q}, "status": {"phase": "Running", "startTime": %[2]q,
					"conditions": [{"type": "PodScheduled", "status": "True", "lastTransitionTime": %[2]q}, {"type": "Ready", "status": "True", "lastTransitionTime": %[2]q}]}}`,
					pod.ResourceVersion, ago(0)), "status")
			}
		}
		if list := sets.List(inUse); !slices.Equal(list, node.Status.VolumesInUse) {
			text, _ := json.Marshal(list)
			c.patch(ctx, nodes, "", node.Name, fmt.Sprintf(`{"status": {"volumesInUse": %s}}`, text), "status")
		}
	}
}

func (c *cluster) playAttacher(ctx context.Context) {
	for _, a := range c.attachments() {
		setFinalizers := func(list string) error {
			return c.patch(ctx, attachments, "", a.Name, fmt.Sprintf(`{"metadata": {"uid": %q, "finalizers": %s}}`, a.UID, list))
		}
		if a.DeletionTimestamp != nil {
			setFinalizers("null")
		} else if !a.Status.Attached && setFinalizers(`["external-attacher/disk-example-com"]`) == nil {
			c.patch(ctx, attachments, "", a.Name, `{"status": {"attached": true}}`, "status")
		}
	}
}

// playOperator creates the pod of each object, but only once the previous one is gone.
func (c *cluster) playOperator(ctx context.Context) {
	for _, app := range c.operated() {
		if app.Status.ObservedGeneration != app.Generation {
			c.patch(ctx, operated.GVR(), app.Namespace, app.Name, fmt.Sprintf(`{"status": {"observedGeneration": %d}}`, app.Generation), "status")
		}
		if slices.ContainsFunc(c.pods(), func(p *corev1.Pod) bool { return p.Namespace == app.Namespace }) {
			continue
		}
		owner := metav1.NewControllerRef(app, operated.GVR().GroupVersion().WithKind(operated.Kind))
		pod, _ := runtime.DefaultUnstructuredConverter.ToUnstructured(&corev1.Pod{
			TypeMeta:   metav1.TypeMeta{APIVersion: "v1", Kind: "Pod"},
			ObjectMeta: metav1.ObjectMeta{Name: app.Name, OwnerReferences: []metav1.OwnerReference{*owner}},
			Spec:       app.Spec.Template.Spec,
		})
		c.Dynamic().Resource(pods).Namespace(app.Namespace).Create(ctx, &unstructured.Unstructured{Object: pod}, metav1.CreateOptions{})
	}
}

// addNode registers a Ready Node for the workload of one namespace.
func (c *cluster) addNode(t *testing.T, name, namespace, finalizers string) {
	c.Apply(t, "", fmt.Sprintf(`{apiVersion: v1, kind: Node, metadata: {name: %[1]s, finalizers: [%[3]s],
		labels: {kubernetes.io/hostname: %[1]s, pool: %[2]s}, annotations: {volumes.kubernetes.io/controller-managed-attach-detach: "true"}}}`,
		name, namespace, finalizers))
	must(t, c.patch(t.Context(), nodes, "", name, `{"status": {"capacity": {"pods": "110"}, "allocatable": {"pods": "110"}}}`, "status"))
	c.setReady(t, name, corev1.ConditionTrue, time.Hour)
}

// powerOff stops a kubelet, and marks its Node as Kubernetes would have done 20 minutes ago.
func (c *cluster) powerOff(t *testing.T, name string) {
	c.mu.Lock()
	c.off.Insert(name)
	c.mu.Unlock()
	c.setReady(t, name, corev1.ConditionUnknown, 20*time.Minute)
}

func (c *cluster) setReady(t *testing.T, name string, status corev1.ConditionStatus, age time.Duration) {
	must(t, c.patch(t.Context(), nodes, "", name, fmt.Sprintf(
		`{"status": {"conditions": [{"type": "Ready", "status": %q, "lastHeartbeatTime": %[2]q, "lastTransitionTime": %[2]q}]}}`, status, ago(age)), "status"))
}

// reportAgent sends a heartbeat to the SweepReport, which says whether the agent of a node runs.
func (c *cluster) reportAgent(t *testing.T, node string, runs bool) {
	must(t, c.patch(t.Context(), reports, "", v1alpha1.DefaultReportName, fmt.Sprintf(
		`{"status": {"lastHeartbeatTime": %q, "nodes": {%q: {"configHash": "0", "generation": 1, "applied": true, "missing": %t}}}}`, ago(0), node, !runs), "status"))
}

func ago(age time.Duration) string { return time.Now().Add(-age).UTC().Format(time.RFC3339) }

func waitFor(t *testing.T, description string, done func() bool) {
	t.Helper()
	if wait.PollUntilContextTimeout(t.Context(), pollInterval, patience, true, func(context.Context) (bool, error) { return done(), nil }) != nil {
		t.Fatalf("timed out after %s waiting for %s", patience, description)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
