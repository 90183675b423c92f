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

// sameObject reports whether r and other are equal in all fields except seen.
func (r infrastructureRef) sameObject(other infrastructureRef) bool {
	r.seen = other.seen
	return r == other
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
//
// If the Machine is missing, checkMachine reads the Machines of other Nodes in allNodes to verify that it is asking the
// right management cluster.
func (i *infrastructure) checkMachine(ctx context.Context, n *NodeView, allNodes []NodeView) machineStatus {
	key, err := machineKey(n)
	if err != nil {
		return cannotConfirm("%v", err)
	}
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(machineTimeout))
	defer cancel()
	client, resource, err := i.machinesResource(ctx)
	if err != nil {
		return cannotConfirm("Machine %s: %v", key, err)
	}

	var m machine
	err = getObject(ctx, client, objectRef(resource, key), &m)
	if kube.IsNotFound(err) {
		if !i.verifyManagementCluster(ctx, client, resource, key, allNodes) {
			return cannotConfirm(
				"Machine %s not found, and no Machine of another Node was found to verify the management cluster", key)
		}
		return i.checkDeletedMachine(ctx, client, key)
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
	return i.checkExistingMachine(ctx, client, key, &m)
}

// checkDeletedMachine determines whether a machine exists after its Machine object was deleted. If an earlier check
// saved the Machine's infrastructureRef, checkDeletedMachine reads the infrastructure object. Otherwise, the machine
// counts as deleted, because Cluster API deletes the infrastructure before it finalizes the Machine.
func (i *infrastructure) checkDeletedMachine(ctx context.Context, client *kube.Client, key types.NamespacedName) machineStatus {
	ref, known := i.refs[key]
	if !known {
		return machineStatus{state: InfrastructureDeleted, message: fmt.Sprintf("Machine %s was deleted", key)}
	}
	const machineDeleting = true
	return i.checkInfrastructureRef(ctx, client, key, ref, machineDeleting)
}

// checkExistingMachine checks whether the infrastructure object of Machine m exists. It saves the Machine's
// infrastructureRef in i.refs, so that later checks can find the object after the Machine is deleted.
func (i *infrastructure) checkExistingMachine(ctx context.Context, client *kube.Client, key types.NamespacedName,
	m *machine) machineStatus {
	specRef := m.Spec.InfrastructureRef
	if specRef.Kind == "" || len(validation.IsDNS1123Subdomain(specRef.Name)) > 0 {
		return cannotConfirm("Machine %s has no valid infrastructureRef", key)
	}
	ref := infrastructureRef{
		machineUID: m.Metadata.UID,
		apiVersion: specRef.APIVersion,
		kind:       specRef.Kind,
		namespace:  specRef.Namespace,
		name:       specRef.Name,
	}

	// Since v1beta2, the reference has neither a version nor a namespace.
	if ref.apiVersion == "" {
		gv, err := client.PreferredVersion(ctx, specRef.APIGroup)
		if err != nil {
			return cannotConfirm("infrastructure %s %s of Machine %s: %v", ref.kind, ref.name, key, i.machines.recordError(err))
		}
		ref.apiVersion = gv.String()
	}
	if ref.namespace == "" {
		ref.namespace = key.Namespace
	}

	// An earlier observation counts only if it was of the same Machine and the same infrastructure object.
	if prev := i.refs[key]; prev.sameObject(ref) {
		ref.seen = prev.seen
	}
	i.refs[key] = ref

	machineDeleting := m.Metadata.DeletionTimestamp != nil
	return i.checkInfrastructureRef(ctx, client, key, ref, machineDeleting)
}

// checkInfrastructureRef determines whether a machine exists by reading the infrastructure object that ref names. The
// key identifies the object's Machine. machineDeleting is true if that Machine is terminating or deleted.
//
// A missing infrastructure object may not have been created yet. NotFound therefore confirms a deletion only if
// machineDeleting is true, or if an earlier check saw the object (ref.seen).
func (i *infrastructure) checkInfrastructureRef(ctx context.Context, client *kube.Client, key types.NamespacedName,
	ref infrastructureRef, machineDeleting bool) machineStatus {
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
		if !ref.seen && !machineDeleting {
			return cannotConfirm("%s not found, but it was never observed and its Machine is not being deleted", description)
		}
		return machineStatus{state: InfrastructureDeleted, message: description + " was deleted"}
	case err != nil:
		return cannotConfirm("%s: %v", description, i.machines.recordError(err))
	}

	// Remember that the object exists, so that a later NotFound confirms its deletion.
	ref.seen = true
	i.refs[key] = ref
	if machineDeleting {
		return machineStatus{state: InfrastructureExists, message: description + ", which is being deleted, still exists"}
	}
	return machineStatus{state: InfrastructureExists, message: description + " exists"}
}

// machineKey returns the namespace and name of the Machine in the Node's annotations. It fails if either annotation is
// missing or invalid.
func machineKey(n *NodeView) (types.NamespacedName, error) {
	key := types.NamespacedName{Namespace: n.Annotations[namespaceAnnotation], Name: n.Annotations[machineAnnotation]}
	if len(validation.IsDNS1123Label(key.Namespace)) > 0 || len(validation.IsDNS1123Subdomain(key.Name)) > 0 {
		return key, fmt.Errorf("the Node's annotations %s and %s are %q and %q, not a valid Machine name", machineAnnotation,
			namespaceAnnotation, key.Name, key.Namespace)
	}
	return key, nil
}

// verifyManagementCluster reports whether the client points at the right management cluster. The caller got NotFound
// for one Machine, the missing argument, and the wrong cluster would give the same response.
//
// The proof is the Machine of another Ready Node in allNodes. Nodes that are not Ready are skipped, because their
// Machines may have been deleted too. verifyManagementCluster reads at most maxClusterProbes Machines.
func (i *infrastructure) verifyManagementCluster(ctx context.Context, client *kube.Client,
	resource schema.GroupVersionResource, missing types.NamespacedName, allNodes []NodeView) bool {
	tried := 0
	for k := range allNodes {
		key, err := machineKey(&allNodes[k])
		if err != nil || key == missing || allNodes[k].Ready != corev1.ConditionTrue {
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

// machinesResource returns a client for the management cluster, and the Machine resource in the cluster's preferred version.
// If the cluster is unreachable, later calls fail immediately until the connection is reset.
func (i *infrastructure) machinesResource(ctx context.Context) (*kube.Client, schema.GroupVersionResource, error) {
	client, err := i.machines.getClient()
	if err != nil {
		return nil, schema.GroupVersionResource{}, err
	}
	gv, err := client.PreferredVersion(ctx, machineGroup)
	if apierrors.IsNotFound(err) {
		err = fmt.Errorf(
			"API group %s is not installed; set nodeRecovery.clusterAPI.kubeconfig to the management cluster's kubeconfig",
			machineGroup)
	}
	return client, gv.WithResource("machines"), i.machines.recordError(err)
}
