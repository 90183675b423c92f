package noderecovery

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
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

// machineTimeout limits the lookup of one Node's Machine and its infrastructure object. It does not apply to lists.
const machineTimeout = 10 * time.Second

// infrastructureRef is the spec.infrastructureRef of a Machine.
type infrastructureRef struct {
	APIVersion string `json:"apiVersion"` // until v1beta1
	APIGroup   string `json:"apiGroup"`   // since v1beta2, which also drops the namespace
	Kind       string `json:"kind"`
	Name       string `json:"name"`
	Namespace  string `json:"namespace"`
}

// knownMachine is what an earlier check learned about a Machine.
type knownMachine struct {
	uid     types.UID
	ref     infrastructureRef
	existed bool // the infrastructure object is known to have existed
}

// machine holds the relevant fields of a Cluster API Machine, which avoids a dependency on sigs.k8s.io/cluster-api.
type machine struct {
	Metadata metav1.ObjectMeta `json:"metadata"`
	Spec     struct {
		InfrastructureRef infrastructureRef `json:"infrastructureRef"`
	} `json:"spec"`
	Status struct {
		NodeRef struct {
			Name string `json:"name"`
		} `json:"nodeRef"`
		InfrastructureReady bool `json:"infrastructureReady"` // until v1beta1
		Initialization      struct {
			InfrastructureProvisioned bool `json:"infrastructureProvisioned"`
		} `json:"initialization"` // since v1beta2
	} `json:"status"`
}

// infrastructureObject holds the fields that Cluster API's contract requires of every provider's machine object.
type infrastructureObject struct {
	Metadata struct {
		Name string `json:"name"`
	} `json:"metadata"`
	Spec struct {
		ProviderID string `json:"providerID"`
	} `json:"spec"`
}

// ref returns the Machine's infrastructureRef, with its namespace filled in.
func (m *machine) ref() (infrastructureRef, error) {
	ref := m.Spec.InfrastructureRef
	if ref.Kind == "" || len(validation.IsDNS1123Subdomain(ref.Name)) > 0 {
		return ref, fmt.Errorf("the Machine %s/%s has no valid infrastructureRef", m.Metadata.Namespace, m.Metadata.Name)
	}
	ref.Namespace = cmp.Or(ref.Namespace, m.Metadata.Namespace)
	return ref, nil
}

// checkMachine determines whether the Node's machine exists according to Cluster API. It follows the Node's annotations
// to the Machine, and the Machine's infrastructureRef to the infrastructure object. Only that object says whether the
// machine exists. Any failure makes the result inconclusive.
func (i *infrastructure) checkMachine(ctx context.Context, n *NodeView, allNodes []NodeView) machineStatus {
	key, err := machineKey(n)
	if err != nil {
		return cannotConfirm("%v", err)
	}
	getCtx, cancel := context.WithTimeout(ctx, deadline.Of(machineTimeout))
	defer cancel()
	resource, err := i.machinesResource(getCtx)
	if err != nil {
		return cannotConfirm("Machine %s: %v", key, err)
	}

	var m machine
	err = getObject(getCtx, i.machines.client, objectRef(resource, key), &m)
	if kube.IsNotFound(err) {
		// The remembered object can be the last of its kind, which the search would miss.
		if known, ok := i.known[key]; ok {
			if result := i.checkInfrastructureRef(getCtx, key, known, true); result.state != InfrastructureDeleted {
				return result
			}
		}
		return i.searchInfrastructure(ctx, resource, key, n, allNodes)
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
	ref, err := m.ref()
	if err != nil {
		return cannotConfirm("%v", err)
	}

	// An earlier observation counts only if it was of the same Machine and the same infrastructure object.
	known := i.known[key]
	if known.uid != m.Metadata.UID || known.ref != ref {
		known = knownMachine{uid: m.Metadata.UID, ref: ref}
	}
	known.existed = known.existed || m.Status.Initialization.InfrastructureProvisioned || m.Status.InfrastructureReady
	i.known[key] = known
	return i.checkInfrastructureRef(getCtx, key, known, m.Metadata.DeletionTimestamp != nil)
}

// checkInfrastructureRef reads the infrastructure object of the Machine key. A missing object may not have been created
// yet, so NotFound confirms a deletion only if the object has existed, or the Machine is terminating or deleted.
func (i *infrastructure) checkInfrastructureRef(ctx context.Context, key types.NamespacedName,
	known knownMachine, machineDeleting bool) machineStatus {
	description := fmt.Sprintf("infrastructure %s %s of Machine %s", known.ref.Kind, known.ref.Name, key)
	object, err := i.resolve(ctx, known.ref)
	if err != nil {
		return cannotConfirm("%s: %v", description, i.machines.recordError(err))
	}

	_, err = i.machines.client.GetMetadata(ctx, object)
	switch {
	case kube.IsNotFound(err):
		if !known.existed && !machineDeleting {
			return cannotConfirm("%s not found, but its Machine is not provisioned and not being deleted", description)
		}
		return machineStatus{state: InfrastructureDeleted, message: description + " was deleted"}
	case err != nil:
		return cannotConfirm("%s: %v", description, i.machines.recordError(err))
	}

	known.existed = true
	i.known[key] = known
	if machineDeleting {
		return machineStatus{state: InfrastructureExists, message: description + ", which is being deleted, still exists"}
	}
	return machineStatus{state: InfrastructureExists, message: description + " exists"}
}

// resolve finds the resource of ref's kind.
func (i *infrastructure) resolve(ctx context.Context, ref infrastructureRef) (kube.Ref, error) {
	client := i.machines.client
	if ref.APIVersion == "" {
		gv, err := client.PreferredVersion(ctx, ref.APIGroup)
		if err != nil {
			return kube.Ref{}, err
		}
		ref.APIVersion = gv.String()
	}
	resource, err := client.ResourceForKind(ctx, ref.APIVersion, ref.Kind)
	if meta.IsNoMatchError(err) && ref.APIGroup != "" { // providers share one API group, but not its versions
		all, _, _ := client.PreferredResources(ctx) // if this fails too, the first error stands
		for _, r := range all {
			if r.Group == ref.APIGroup && r.Kind == ref.Kind {
				resource, err = r, nil
			}
		}
	}
	if !resource.Namespaced {
		ref.Namespace = ""
	}
	return kube.Ref{Resource: resource.GroupVersionResource, Namespace: ref.Namespace, Name: ref.Name}, err
}

// inventoryScope is a namespace of Machines, and a scheme of provider IDs, such as "aws".
type inventoryScope struct{ namespace, scheme string }

// inventory holds the infrastructure objects of a scope, each as "KIND NAME", or the reason why they are unknown.
type inventory struct {
	byName, byProviderID map[string]string
	err                  error
}

func providerScheme(n *NodeView) string {
	scheme, _, _ := strings.Cut(n.ProviderID, ":")
	return scheme
}

// searchInfrastructure looks for the infrastructure object of a missing Machine. That a Machine is missing proves
// nothing, because its finalizer can be removed by hand. MachineSets give the object the name of its Machine, and
// every provider must set its spec.providerID.
func (i *infrastructure) searchInfrastructure(ctx context.Context, machines schema.GroupVersionResource,
	key types.NamespacedName, n *NodeView, allNodes []NodeView) machineStatus {
	if n.ProviderID == "" {
		return cannotConfirm("Machine %s not found, and the Node has no providerID by which to find its infrastructure object", key)
	}
	scope := inventoryScope{namespace: key.Namespace, scheme: providerScheme(n)}
	objects := i.inventories[scope]
	if objects == nil {
		objects = &inventory{byName: map[string]string{}, byProviderID: map[string]string{}}
		objects.err = i.machines.recordError(i.listInfrastructure(ctx, machines, scope, allNodes, objects))
		i.inventories[scope] = objects
	}

	if found := cmp.Or(objects.byName[key.Name], objects.byProviderID[n.ProviderID]); found != "" {
		return machineStatus{state: InfrastructureExists,
			message: fmt.Sprintf("Machine %s was deleted, but its infrastructure %s still exists", key, found)}
	}
	if objects.err != nil {
		return cannotConfirm("Machine %s not found: %v", key, kube.Explain(objects.err))
	}
	return machineStatus{state: InfrastructureDeleted, message: fmt.Sprintf("Machine %s and its infrastructure were deleted", key)}
}

// listInfrastructure fills objects with all objects of the kinds that the Machines of the scope's Ready Nodes refer to.
// Those Machines and their own objects also prove that this is the right management cluster. Nodes that are not Ready
// are skipped, because their objects may have been deleted too.
func (i *infrastructure) listInfrastructure(ctx context.Context, machines schema.GroupVersionResource,
	scope inventoryScope, allNodes []NodeView, objects *inventory) error {
	ready := map[types.NamespacedName]bool{}
	for k := range allNodes {
		other := &allNodes[k]
		if key, err := machineKey(other); err == nil && other.Ready == corev1.ConditionTrue && providerScheme(other) == scope.scheme {
			ready[key] = true
		}
	}

	expected := map[infrastructureRef][]string{} // names of objects, by their reference without the name
	collection := kube.Ref{Resource: machines, Namespace: scope.namespace}
	err := kube.Each(ctx, i.machines.client, collection, metav1.ListOptions{}, func(m *machine) error {
		if !ready[types.NamespacedName{Namespace: m.Metadata.Namespace, Name: m.Metadata.Name}] {
			return nil
		}
		kind, err := m.ref()
		kind.Name = ""
		expected[kind] = append(expected[kind], m.Spec.InfrastructureRef.Name)
		return err
	})
	if err != nil {
		return err
	}
	if len(expected) == 0 {
		return fmt.Errorf("no Ready Node with the providerID scheme %q has a Machine, which is needed to verify the "+
			"management cluster and to learn the kind of the infrastructure object", scope.scheme)
	}

	for kind, names := range expected {
		collection, err := i.resolve(ctx, kind)
		if err != nil {
			return err
		}
		missing := sets.New(names...)
		err = kube.Each(ctx, i.machines.client, collection, metav1.ListOptions{}, func(o *infrastructureObject) error {
			missing.Delete(o.Metadata.Name)
			description := kind.Kind + " " + o.Metadata.Name
			objects.byName[o.Metadata.Name] = description
			objects.byProviderID[o.Spec.ProviderID] = description
			return nil
		})
		if err != nil {
			return err
		}
		if len(missing) > 0 {
			return fmt.Errorf("the %s %s is missing although its Node is Ready, so a missing object proves nothing",
				kind.Kind, sets.List(missing)[0])
		}
	}
	return nil
}

func machineKey(n *NodeView) (types.NamespacedName, error) {
	key := types.NamespacedName{Namespace: n.Annotations[namespaceAnnotation], Name: n.Annotations[machineAnnotation]}
	if len(validation.IsDNS1123Label(key.Namespace)) > 0 || len(validation.IsDNS1123Subdomain(key.Name)) > 0 {
		return key, fmt.Errorf("the Node's annotations %s and %s are %q and %q, not a valid Machine name", machineAnnotation,
			namespaceAnnotation, key.Name, key.Namespace)
	}
	return key, nil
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
