package noderecovery

import (
	"cmp"
	"context"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/internal/deadline"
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
// to the Machine, and the Machine's infrastructureRef to the infrastructure object. It remembers the infrastructureRef,
// because the Machine may be deleted first. Any failure makes the result inconclusive.
func (i *infrastructure) checkMachine(ctx context.Context, n *NodeView, allNodes []NodeView) machineStatus {
	key, err := machineKey(n)
	if err != nil {
		return cannotConfirm("%v", err)
	}
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(machineTimeout))
	defer cancel()
	resource, err := i.machinesResource(ctx)
	if err != nil {
		return cannotConfirm("Machine %s: %v", key, err)
	}

	var m machine
	err = getObject(ctx, i.machines.client, objectRef(resource, key), &m)
	if kube.IsNotFound(err) {
		if !i.verifyManagementCluster(ctx, resource, key, allNodes) {
			return cannotConfirm(
				"Machine %s not found, and no Machine of another Node was found to verify the management cluster", key)
		}
		if ref, known := i.refs[key]; known {
			return i.checkInfrastructureRef(ctx, key, ref, true)
		}
		// Cluster API deletes the infrastructure before it finalizes the Machine.
		return machineStatus{state: InfrastructureDeleted, message: fmt.Sprintf("Machine %s was deleted", key)}
	}
	if err != nil {
		return cannotConfirm("Machine %s: %v", key, i.machines.recordError(err))
	}

	if m.Metadata.Name != key.Name || m.Metadata.UID == "" {
		return cannotConfirm("Machine %s: unexpected response", key)
	}
	if name := m.Status.NodeRef.Name; name != "" && name != n.Name {
		return cannotConfirm("Machine %s belongs to Node %s", key, name)
	}

	specRef := m.Spec.InfrastructureRef
	if specRef.Kind == "" || len(validation.IsDNS1123Subdomain(specRef.Name)) > 0 {
		return cannotConfirm("Machine %s has no valid infrastructureRef", key)
	}
	ref := infrastructureRef{
		machineUID: m.Metadata.UID,
		apiVersion: specRef.APIVersion,
		kind:       specRef.Kind,
		namespace:  cmp.Or(specRef.Namespace, key.Namespace),
		name:       specRef.Name,
	}
	if ref.apiVersion == "" {
		gv, err := i.machines.client.PreferredVersion(ctx, specRef.APIGroup)
		if err != nil {
			return cannotConfirm("infrastructure %s %s of Machine %s: %v", ref.kind, ref.name, key, i.machines.recordError(err))
		}
		ref.apiVersion = gv.String()
	}

	// An earlier observation counts only if it was of the same Machine and the same infrastructure object.
	prev := i.refs[key]
	ref.seen = prev.seen
	if ref != prev {
		ref.seen = false
	}
	i.refs[key] = ref
	return i.checkInfrastructureRef(ctx, key, ref, m.Metadata.DeletionTimestamp != nil)
}

// checkInfrastructureRef reads the infrastructure object of the Machine key. A missing object may not have been created
// yet, so NotFound confirms a deletion only if the Machine is terminating or deleted, or an earlier check saw the object.
func (i *infrastructure) checkInfrastructureRef(ctx context.Context, key types.NamespacedName,
	ref infrastructureRef, machineDeleting bool) machineStatus {
	description := fmt.Sprintf("infrastructure %s %s of Machine %s", ref.kind, ref.name, key)
	resource, err := i.machines.client.ResourceForKind(ctx, ref.apiVersion, ref.kind)
	if err != nil {
		return cannotConfirm("%s: %v", description, i.machines.recordError(err))
	}
	name := types.NamespacedName{Namespace: ref.namespace, Name: ref.name}
	if !resource.Namespaced {
		name.Namespace = ""
	}

	_, err = i.machines.client.GetMetadata(ctx, objectRef(resource.GroupVersionResource, name))
	switch {
	case kube.IsNotFound(err):
		if !ref.seen && !machineDeleting {
			return cannotConfirm("%s not found, but it was never observed and its Machine is not being deleted", description)
		}
		return machineStatus{state: InfrastructureDeleted, message: description + " was deleted"}
	case err != nil:
		return cannotConfirm("%s: %v", description, i.machines.recordError(err))
	}

	ref.seen = true
	i.refs[key] = ref
	if machineDeleting {
		return machineStatus{state: InfrastructureExists, message: description + ", which is being deleted, still exists"}
	}
	return machineStatus{state: InfrastructureExists, message: description + " exists"}
}

func machineKey(n *NodeView) (types.NamespacedName, error) {
	key := types.NamespacedName{Namespace: n.Annotations[namespaceAnnotation], Name: n.Annotations[machineAnnotation]}
	if len(validation.IsDNS1123Label(key.Namespace)) > 0 || len(validation.IsDNS1123Subdomain(key.Name)) > 0 {
		return key, fmt.Errorf("the Node's annotations %s and %s are %q and %q, not a valid Machine name", machineAnnotation,
			namespaceAnnotation, key.Name, key.Namespace)
	}
	return key, nil
}

// verifyManagementCluster rules out that the missing Machine was sought in the wrong cluster. The proof is the Machine of
// another Node. Nodes that are not Ready are skipped, because their Machines may have been deleted too.
func (i *infrastructure) verifyManagementCluster(ctx context.Context,
	resource schema.GroupVersionResource, missing types.NamespacedName, allNodes []NodeView) bool {
	tried := 0
	for k := range allNodes {
		key, err := machineKey(&allNodes[k])
		if err != nil || key == missing || allNodes[k].Ready != corev1.ConditionTrue {
			continue
		}
		if _, err := i.machines.client.GetMetadata(ctx, objectRef(resource, key)); err == nil {
			return true
		}
		tried++
		if tried == maxClusterProbes {
			break
		}
	}
	return false
}

// machinesResource returns the Machine resource in the management cluster's preferred version.
func (i *infrastructure) machinesResource(ctx context.Context) (schema.GroupVersionResource, error) {
	if i.machines.err != nil {
		return schema.GroupVersionResource{}, i.machines.err
	}
	gv, err := i.machines.client.PreferredVersion(ctx, machineGroup)
	if apierrors.IsNotFound(err) {
		err = fmt.Errorf(
			"API group %s is not installed; set nodeRecovery.clusterAPI.kubeconfig to the management cluster's kubeconfig",
			machineGroup)
	}
	return gv.WithResource("machines"), i.machines.recordError(err)
}
