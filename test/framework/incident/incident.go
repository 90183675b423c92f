// Package incident creates the Nodes, pods and storage objects of a node failure on a test API server.
package incident

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// Fixture creates objects from fragments of YAML in flow style, and deletes them when the test ends.
type Fixture struct {
	*testing.T
	Server    *apiserver.Server
	Proxy     *apiserver.Proxy
	Namespace string
	// Now is an hour ahead, because the API server decides the time of a deletion.
	Now time.Time
}

// New returns a Fixture with a namespace of its own on the shared API server.
func New(t *testing.T) *Fixture {
	server := apiserver.Shared(t)
	return &Fixture{T: t, Server: server, Proxy: server.Proxy(t), Namespace: server.Namespace(t), Now: time.Now().Add(time.Hour)}
}

// Ago returns the time d before Now, as a YAML string.
func (f *Fixture) Ago(d time.Duration) string {
	return `"` + f.Now.Add(-d).UTC().Format(time.RFC3339) + `"`
}

// Apply returns a function that requests a graceful deletion of the object.
func (f *Fixture) Apply(resource schema.GroupVersionResource, kind, name, metadata, spec, status string) (terminate func()) {
	f.Helper()
	const format = "---\n{apiVersion: %s, kind: %s, metadata: {name: %s, %s}, spec: {%s}, status: {%s}}"
	obj := f.Server.Apply(f.T, f.Namespace, fmt.Sprintf(format, resource.GroupVersion(), kind, name, metadata, spec, status))[0]
	client := f.Server.Dynamic().Resource(resource).Namespace(obj.GetNamespace())
	f.Cleanup(func() {
		// The API server cannot patch an object while its managedFields have an invalid time.
		const release = `{"metadata": {"finalizers": null, "managedFields": [{}]}}`
		_, patchErr := client.Patch(context.Background(), name, types.MergePatchType, []byte(release), metav1.PatchOptions{})
		deleteErr := client.Delete(context.Background(), name, *metav1.NewDeleteOptions(0))
		for _, err := range []error{patchErr, deleteErr} {
			if err != nil && !apierrors.IsNotFound(err) {
				f.Errorf("later tests would see %s %s: %v", kind, name, err)
			}
		}
	})
	return func() {
		if err := client.Delete(f.Context(), name, metav1.DeleteOptions{}); err != nil {
			f.Fatal(err)
		}
	}
}

// Node creates a Node whose Ready condition has had a status for some time.
func (f *Fixture) Node(name, metadata, ready string, since time.Duration) (terminate func()) {
	return f.Apply(kube.Nodes, "Node", name, metadata, "",
		fmt.Sprintf("conditions: [{type: Ready, status: %q, lastTransitionTime: %s}]", ready, f.Ago(since)))
}

// APIServers publishes addresses of one family in the EndpointSlice of the API servers.
func (f *Fixture) APIServers(addresses ...string) {
	family := "IPv4"
	if strings.Contains(addresses[0], ":") {
		family = "IPv6"
	}
	const format = `{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: kubernetes}, addressType: %s, endpoints: [{addresses: ["%s"]}]}`
	f.Server.Apply(f.T, metav1.NamespaceDefault, fmt.Sprintf(format, family, strings.Join(addresses, `"]}, {addresses: ["`)))
	f.Cleanup(func() {
		endpointSlices := f.Server.Dynamic().Resource(discoveryv1.SchemeGroupVersion.WithResource("endpointslices"))
		if err := endpointSlices.Namespace(metav1.NamespaceDefault).Delete(context.Background(), "kubernetes", metav1.DeleteOptions{}); err != nil {
			f.Errorf("later tests would see the API servers: %v", err)
		}
	})
}

// Pod creates a pod that is bound to a node, unless that is empty.
func (f *Fixture) Pod(name, node, metadata, spec, status string) (terminate func()) {
	return f.Apply(kube.Pods, "Pod", name, metadata, fmt.Sprintf("nodeName: %q, containers: [{name: c, image: none}], %s", node, spec), status)
}

// Volume creates a bound volume and its claim, both with the given name, and attaches it to a node.
func (f *Fixture) Volume(name, accessMode, node string) (terminateClaim, detach func()) {
	modes := "accessModes: [" + accessMode + "], "
	f.Apply(status.PersistentVolumes.GroupVersionResource, "PersistentVolume", name, "",
		modes+"capacity: {storage: 1Gi}, hostPath: {path: /d}, claimRef: {namespace: "+f.Namespace+", name: "+name+"}", "phase: Bound")
	return f.Apply(status.PersistentVolumeClaims.GroupVersionResource, "PersistentVolumeClaim", name, "",
			modes+"resources: {requests: {storage: 1Gi}}, volumeName: "+name, ""),
		f.Apply(status.VolumeAttachments.GroupVersionResource, "VolumeAttachment", name, Held,
			"attacher: disks.example.com, nodeName: "+node+", source: {persistentVolumeName: "+name+"}", "attached: true")
}

// LocalVolume creates a volume with a node affinity, and a claim of the same name.
func (f *Fixture) LocalVolume(name, phase, key, values string) {
	const modes = "accessModes: [ReadWriteOnce], "
	f.Apply(status.PersistentVolumes.GroupVersionResource, "PersistentVolume", name, "",
		modes+"capacity: {storage: 1Gi}, local: {path: /d}, claimRef: {namespace: "+f.Namespace+", name: "+name+"}, "+
			"nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: "+key+", operator: In, values: ["+values+"]}]}]}}", "phase: "+phase)
	f.Apply(status.PersistentVolumeClaims.GroupVersionResource, "PersistentVolumeClaim", name, "",
		modes+"resources: {requests: {storage: 1Gi}}, volumeName: "+name, "")
}

// Fragments of metadata, and of the status of a pod.
const (
	Held    = "finalizers: [example.com/hold]"
	Running = `phase: Running, startTime: "2020-01-01T00:00:00Z"`
	Done    = `phase: Succeeded, startTime: "2020-01-01T00:00:00Z"`
	Pending = "phase: Pending"
)

// OwnedBy returns the metadata of an object with a controller. A kind is that of Kubernetes, if there is one.
func OwnedBy(kind, name string) string {
	apiVersion := cmp.Or(map[string]string{"Node": "v1", "ReplicationController": "v1", "Job": "batch/v1"}[kind], "apps/v1")
	return "ownerReferences: [{apiVersion: " + apiVersion + ", kind: " + kind + ", name: " + name + ", uid: u, controller: true}]"
}

// Uses returns the spec of a pod with a claim.
func Uses(claim string) string {
	return "volumes: [{name: v, persistentVolumeClaim: {claimName: " + claim + "}}]"
}
