package noderecovery

import (
	"context"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/status/kube"
)

// Node annotations that identify a Machine. See MachineAnnotation and ClusterNamespaceAnnotation in
// sigs.k8s.io/cluster-api/api/core.
const (
	machineAnnotation   = "cluster.x-k8s.io/machine"
	namespaceAnnotation = "cluster.x-k8s.io/cluster-namespace"
	machineGroup        = "cluster.x-k8s.io"
)

// machineTimeout limits the lookup of one Node's Machine and its infrastructure.
const machineTimeout = 10 * time.Second

// infrastructureRef identifies the infrastructure object of a Machine.
type infrastructureRef struct {
	machineUID types.UID
	apiVersion string
	kind       string
	namespace  string
	name       string
	seen       bool // the object has been observed
}

// machine holds the relevant fields of a Cluster API Machine, which avoids a dependency on sigs.k8s.io/cluster-api.
type machine struct {
	Metadata metav1.ObjectMeta `json:"metadata"`
	Spec     struct {
		InfrastructureRef struct {
			APIVersion string `json:"apiVersion"` // until v1beta1
			APIGroup   string `json:"apiGroup"`   // since v1beta2, which also drops the namespace
			Kind       string `json:"kind"`
			Name       string `json:"name"`
			Namespace  string `json:"namespace"`
		} `json:"infrastructureRef"`
	} `json:"spec"`
	Status struct {
		NodeRef struct {
			Name string `json:"name"`
		} `json:"nodeRef"`
	} `json:"status"`
}

// checkMachine determines whether the Node's machine exists according to Cluster API. It follows the Node's annotations
// to its Machine, and from there to the infrastructure object, which it remembers in case the Machine is deleted first.
func (i *infrastructure) checkMachine(ctx context.Context, n *NodeView, others []NodeView) machineStatus {
	key, err := machineKey(n)
	if err != nil {
		return cannotConfirm("%v", err)
	}
	ctx, cancel := context.WithTimeout(ctx, machineTimeout)
	defer cancel()
	client, resource, err := i.machinesResource(ctx)
	if err != nil {
		return cannotConfirm("Machine %s: %v", key, err)
	}
	var m machine
	err = getObject(ctx, client, objectRef(resource, key), &m)
	switch {
	case kube.IsNotFound(err):
		if !i.verifyManagementCluster(ctx, client, resource, key, others) {
			return cannotConfirm("Machine %s not found, and no Machine of another Node was found to verify the management cluster", key)
		}
		ref, seen := i.refs[key]
		if !seen { // Cluster API finalizes a Machine only after its infrastructure
			return machineStatus{state: InfrastructureDeleted, message: fmt.Sprintf("Machine %s was deleted", key)}
		}
		return i.checkInfrastructureRef(ctx, client, key, ref, true)
	case err != nil:
		return cannotConfirm("Machine %s: %v", key, i.machines.recordError(err))
	}
	if m.Metadata.Name != key.Name || m.Metadata.UID == "" {
		return cannotConfirm("Machine %s: unexpected response", key)
	}
	if name := m.Status.NodeRef.Name; name != "" && name != n.Name {
		return cannotConfirm("Machine %s belongs to Node %s", key, name)
	}
	r := m.Spec.InfrastructureRef
	if r.Kind == "" || len(validation.IsDNS1123Subdomain(r.Name)) > 0 {
		return cannotConfirm("Machine %s has no valid infrastructureRef", key)
	}
	ref := infrastructureRef{machineUID: m.Metadata.UID, apiVersion: r.APIVersion, kind: r.Kind, namespace: r.Namespace,
		name: r.Name}
	if ref.apiVersion == "" {
		gv, err := client.PreferredVersion(ctx, r.APIGroup)
		if err != nil {
			return cannotConfirm("infrastructure %s %s of Machine %s: %v", r.Kind, r.Name, key, i.machines.recordError(err))
		}
		ref.apiVersion = gv.String()
	}
	if ref.namespace == "" {
		ref.namespace = key.Namespace
	}
	// An earlier observation counts only if it was of the same Machine and the same infrastructure object.
	observed := ref
	observed.seen = true
	ref.seen = i.refs[key] == observed
	i.refs[key] = ref
	return i.checkInfrastructureRef(ctx, client, key, ref, m.Metadata.DeletionTimestamp != nil)
}

// checkInfrastructureRef reads the infrastructure object of a Machine. NotFound is conclusive only if the object was
// observed before or the Machine is terminating or deleted. Otherwise it may not have been created yet.
func (i *infrastructure) checkInfrastructureRef(ctx context.Context, client *kube.Client, key types.NamespacedName,
	ref infrastructureRef, deleting bool) machineStatus {
	description := fmt.Sprintf("infrastructure %s %s of Machine %s", ref.kind, ref.name, key)
	resource, err := client.ResourceForKind(ctx, ref.apiVersion, ref.kind)
	if err != nil {
		return cannotConfirm("%s: %v", description, i.machines.recordError(err))
	}
	name := types.NamespacedName{Namespace: ref.namespace, Name: ref.name}
	if !resource.Namespaced {
		name.Namespace = ""
	}
	_, err = client.GetMetadata(ctx, objectRef(resource.GroupVersionResource, name))
	switch {
	case kube.IsNotFound(err):
		if !ref.seen && !deleting {
			return cannotConfirm("%s not found, but it was never observed and its Machine is not being deleted", description)
		}
		return machineStatus{state: InfrastructureDeleted, message: description + " was deleted"}
	case err != nil:
		return cannotConfirm("%s: %v", description, i.machines.recordError(err))
	}
	ref.seen = true
	i.refs[key] = ref
	if deleting {
		return machineStatus{state: InfrastructureExists, message: description + ", which is being deleted, still exists"}
	}
	return machineStatus{state: InfrastructureExists, message: description + " exists"}
}

// machineKey returns the name of the Machine in the Node's annotations.
func machineKey(n *NodeView) (types.NamespacedName, error) {
	key := types.NamespacedName{Namespace: n.Annotations[namespaceAnnotation], Name: n.Annotations[machineAnnotation]}
	if len(validation.IsDNS1123Label(key.Namespace)) > 0 || len(validation.IsDNS1123Subdomain(key.Name)) > 0 {
		return key, fmt.Errorf("the Node's annotations %s and %s are %q and %q, not a valid Machine name", machineAnnotation,
			namespaceAnnotation, key.Name, key.Namespace)
	}
	return key, nil
}

// verifyManagementCluster reports whether the cluster holds the Machine of another Ready Node. If it does not, a
// NotFound may mean that the client points at the wrong cluster. The Machines of unready Nodes may have been deleted.
func (i *infrastructure) verifyManagementCluster(ctx context.Context, client *kube.Client,
	resource schema.GroupVersionResource, exclude types.NamespacedName, others []NodeView) bool {
	tried := 0
	for k := range others {
		key, err := machineKey(&others[k])
		if err != nil || key == exclude || others[k].Ready != corev1.ConditionTrue {
			continue
		}
		if _, err := client.GetMetadata(ctx, objectRef(resource, key)); err == nil {
			return true
		}
		tried++
		if tried == maxClusterProbes {
			break
		}
	}
	return false
}

// machinesResource returns a client for the management cluster and its preferred version of Machines.
func (i *infrastructure) machinesResource(ctx context.Context) (*kube.Client, schema.GroupVersionResource, error) {
	client, err := i.machines.getClient()
	if err != nil {
		return nil, schema.GroupVersionResource{}, err
	}
	gv, err := client.PreferredVersion(ctx, machineGroup)
	if apierrors.IsNotFound(err) {
		err = fmt.Errorf("API group %s is not installed; set nodeRecovery.clusterAPI.kubeconfig to the management cluster's kubeconfig", machineGroup)
	}
	return client, gv.WithResource("machines"), i.machines.recordError(err)
}
