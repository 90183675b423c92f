package noderecovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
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

// withoutVersion returns the reference in the format of v1beta2, so that references to one object are equal.
func (r infrastructureRef) withoutVersion() infrastructureRef {
	r.APIGroup = cmp.Or(r.APIGroup, schema.FromAPIVersionAndKind(r.APIVersion, r.Kind).Group)
	r.APIVersion = ""
	return r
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
		Conditions []machineCondition `json:"conditions"`
		V1Beta2    struct {
			Conditions []machineCondition `json:"conditions"`
		} `json:"v1beta2"` // in v1beta1
	} `json:"status"`
}

type machineCondition struct {
	Type   string `json:"type"`
	Status string `json:"status"`
}

// isPaused is true during clusterctl move, which deletes the objects of running machines. Such a Machine confirms nothing.
func (m *machine) isPaused() bool {
	return slices.Contains(slices.Concat(m.Status.Conditions, m.Status.V1Beta2.Conditions), machineCondition{Type: "Paused", Status: "True"})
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
// to the Machine, and the Machine's infrastructureRef to the infrastructure object. If that object is missing,
// confirmDeletion has the last word. Any failure makes the result inconclusive.
func (i *infrastructure) checkMachine(ctx context.Context, n *NodeView, allNodes []NodeView) machineStatus {
	key, err := machineKey(n)
	if err != nil {
		return cannotConfirm("%w", err)
	}
	getCtx, cancel := context.WithTimeout(ctx, deadline.Of(machineTimeout))
	defer cancel()
	resource, err := i.machinesResource(getCtx)
	if err != nil {
		return cannotConfirm("Machine %s: %w", key, err)
	}

	var m machine
	err = getObject(getCtx, i.machines.client, objectRef(resource, key), &m)
	if kube.IsNotFound(err) {
		// The remembered object can be of a kind that the inventory does not cover.
		if known, ok := i.known[key]; ok {
			if result := i.checkInfrastructureRef(getCtx, key, known, true); result.state != InfrastructureDeleted {
				return result
			}
		}
		deleted := machineStatus{state: InfrastructureDeleted, message: fmt.Sprintf("Machine %s and its infrastructure were deleted", key)}
		return i.inventoryOf(ctx, resource, key.Namespace, allNodes).confirmDeletion(deleted, key, n, false)
	}
	if err != nil {
		return cannotConfirm("Machine %s: %w", key, i.machines.recordError(err))
	}

	if m.Metadata.Name != key.Name || m.Metadata.UID == "" {
		return cannotConfirm("Machine %s: unexpected response", key)
	}
	if name := m.Status.NodeRef.Name; name != "" && name != n.Name {
		return cannotConfirm("Machine %s belongs to Node %s", key, name)
	}
	ref, err := m.ref()
	if err != nil {
		return cannotConfirm("%w", err)
	}

	// An earlier observation counts only if it was of the same Machine and the same infrastructure object.
	known := i.known[key]
	if known.uid != m.Metadata.UID || known.ref != ref {
		known = knownMachine{uid: m.Metadata.UID, ref: ref}
	}
	known.existed = known.existed || m.Status.Initialization.InfrastructureProvisioned || m.Status.InfrastructureReady
	i.known[key] = known
	result := i.checkInfrastructureRef(getCtx, key, known, m.Metadata.DeletionTimestamp != nil)
	if result.state != InfrastructureDeleted {
		return result
	}
	if m.isPaused() {
		return cannotConfirm("%s, but the Machine is paused, as it is during clusterctl move", result.message)
	}
	hadHost := known.existed || m.Status.NodeRef.Name != ""
	return i.inventoryOf(ctx, resource, key.Namespace, allNodes).confirmDeletion(result, key, n, hadHost)
}

// checkInfrastructureRef reads the infrastructure object of the Machine key. A missing object may not have been created
// yet, so NotFound suggests a deletion only if the object has existed, or the Machine is terminating or deleted.
func (i *infrastructure) checkInfrastructureRef(ctx context.Context, key types.NamespacedName,
	known knownMachine, machineDeleting bool) machineStatus {
	description := fmt.Sprintf("infrastructure %s %s of Machine %s", known.ref.Kind, known.ref.Name, key)
	object, err := i.resolve(ctx, known.ref)
	if err != nil {
		return cannotConfirm("%s: %w", description, i.machines.recordError(err))
	}

	_, err = i.machines.client.GetMetadata(ctx, object)
	switch {
	case kube.IsNotFound(err):
		if !known.existed && !machineDeleting {
			return cannotConfirm("%s not found, but its Machine is not provisioned and not being deleted", description)
		}
		return machineStatus{state: InfrastructureDeleted, message: description + " was deleted"}
	case err != nil:
		return cannotConfirm("%s: %w", description, i.machines.recordError(err))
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

// inventory holds the infrastructure objects that can belong to the Machines of one namespace.
type inventory struct {
	byName, byProviderID map[string]string // each value is "KIND NAME"
	readySchemes         sets.Set[string]  // provider ID schemes, such as "aws", of the Ready Nodes that have a Machine
	missing              string            // a Ready Node whose object is missing, if any
	err                  error             // why the inventory is incomplete
}

func providerScheme(n *NodeView) string {
	scheme, _, _ := strings.Cut(n.ProviderID, ":")
	return scheme
}

// find returns an object that may represent the Node, or "". MachineSets give the object the name of its Machine, and
// every provider must set its spec.providerID.
func (v *inventory) find(key types.NamespacedName, n *NodeView) string {
	return cmp.Or(v.byName[key.Name], v.byProviderID[n.ProviderID])
}

// confirmDeletion returns deleted if the inventory supports it, and a more cautious status otherwise. A NotFound alone
// proves nothing: a Machine can be force-deleted or replaced, and a restore or a move can lose the objects of running hosts.
//
// hadHost means that the Machine exists and has had a host. Such a Machine verifies the management cluster and names the
// object. Otherwise, that takes the Machine of a Ready Node from the same provider, and the Node's provider ID.
func (v *inventory) confirmDeletion(deleted machineStatus, key types.NamespacedName, n *NodeView, hadHost bool) machineStatus {
	if found := v.find(key, n); found != "" {
		return machineStatus{state: InfrastructureExists,
			message: fmt.Sprintf("Machine %s is missing or refers to a missing object, but infrastructure %s still exists", key, found)}
	}

	var doubt error
	switch {
	case v.err != nil:
		doubt = v.err
	case !hadHost && n.ProviderID == "":
		doubt = errors.New("the Node has no providerID by which to search for it")
	case !hadHost && !v.readySchemes.Has(providerScheme(n)):
		doubt = fmt.Errorf("no Ready Node with the providerID scheme %q has a Machine that is not paused, which is needed to verify the "+
			"management cluster and to learn the provider's kinds", providerScheme(n))
	case v.missing != "":
		doubt = fmt.Errorf("that of the Ready Node %s is missing too", v.missing)
	default:
		return deleted
	}
	return cannotConfirm("found no infrastructure object of Machine %s, but cannot confirm its deletion: %w", key, doubt)
}

// inventoryOf returns the inventory of a namespace of Machines, and lists it if this Node list has not done so yet.
func (i *infrastructure) inventoryOf(ctx context.Context, machines schema.GroupVersionResource, namespace string,
	allNodes []NodeView) *inventory {
	v := i.inventories[namespace]
	if v == nil {
		v = &inventory{byName: map[string]string{}, byProviderID: map[string]string{}, readySchemes: sets.New[string]()}
		v.err = i.machines.recordError(v.list(ctx, i.machines.client, kube.Ref{Resource: machines, Namespace: namespace}, allNodes))
		i.inventories[namespace] = v
	}
	return v
}

// checkListable returns an error if the inventory for a Node's Machine cannot be listed, which only the confirmation of a
// deletion would otherwise reveal. The lists are large, so it does nothing after its first success.
func (i *infrastructure) checkListable(ctx context.Context, n *NodeView, allNodes []NodeView) error {
	if i.hasListed {
		return nil
	}
	resource, err := i.machinesResource(ctx)
	if err == nil {
		err = i.inventoryOf(ctx, resource, n.Annotations[namespaceAnnotation], allNodes).err
	}
	i.hasListed = err == nil
	return err
}

// list fills the inventory, and looks up the objects of the Ready Nodes. Other Nodes may rightly have lost theirs.
func (v *inventory) list(ctx context.Context, client *kube.Client, machines kube.Ref, allNodes []NodeView) error {
	refs := map[string]infrastructureRef{} // by the name of the Machine
	isPaused := map[string]bool{}
	err := kube.Each(ctx, client, machines, metav1.ListOptions{}, func(m *machine) error {
		isPaused[m.Metadata.Name] = m.isPaused()
		if ref, err := m.ref(); err == nil {
			refs[m.Metadata.Name] = ref.withoutVersion()
		}
		return nil
	})
	if err != nil {
		return err
	}
	listed, err := v.listObjects(ctx, client, refs)
	if err != nil {
		return err
	}

	for k := range allNodes {
		n := &allNodes[k]
		key, err := machineKey(n)
		if err != nil || key.Namespace != machines.Namespace || n.Ready != corev1.ConditionTrue {
			continue
		}
		ref, hasMachine := refs[key.Name]
		if hasMachine && !isPaused[key.Name] {
			v.readySchemes.Insert(providerScheme(n))
		}
		if !listed.Has(ref) && v.find(key, n) == "" {
			v.missing = n.Name
		}
	}
	return nil
}

// listObjects adds the objects of the kinds in refs, and returns a reference to each. The last object of a kind can
// outlive its Machine, so it also lists each kind in the same API groups whose name ends in "Machine", as is the convention.
func (v *inventory) listObjects(ctx context.Context, client *kube.Client,
	refs map[string]infrastructureRef) (sets.Set[infrastructureRef], error) {
	resources, failed, err := client.PreferredResources(ctx)
	if err != nil {
		return nil, err
	}
	kinds := sets.New[schema.GroupKind]()
	groups := sets.New[infrastructureRef]() // only APIGroup and Namespace are set
	for _, ref := range refs {
		if err := failed[ref.APIGroup]; err != nil {
			return nil, err
		}
		kinds.Insert(schema.GroupKind{Group: ref.APIGroup, Kind: ref.Kind})
		groups.Insert(infrastructureRef{APIGroup: ref.APIGroup, Namespace: ref.Namespace})
	}

	listed := sets.New[infrastructureRef]()
	for group := range groups {
		for _, r := range resources {
			wanted := kinds.Has(schema.GroupKind{Group: r.Group, Kind: r.Kind}) || strings.HasSuffix(r.Kind, "Machine")
			if r.Group != group.APIGroup || !wanted {
				continue
			}
			collection := kube.Ref{Resource: r.GroupVersionResource}
			if r.Namespaced {
				collection.Namespace = group.Namespace
			}
			err := kube.Each(ctx, client, collection, metav1.ListOptions{}, func(o *infrastructureObject) error {
				listed.Insert(infrastructureRef{APIGroup: r.Group, Kind: r.Kind, Name: o.Metadata.Name, Namespace: group.Namespace})
				description := r.Kind + " " + o.Metadata.Name
				v.byName[o.Metadata.Name] = description
				if o.Spec.ProviderID != "" {
					v.byProviderID[o.Spec.ProviderID] = description
				}
				return nil
			})
			if err != nil {
				return nil, err
			}
		}
	}
	return listed, nil
}

func (n *NodeView) hasMachine() bool { return n.Annotations[machineAnnotation] != "" }

// isInMachinePool reports whether the Node belongs to Cluster API but has no Machine, as in some MachinePools.
func (n *NodeView) isInMachinePool() bool {
	return !n.hasMachine() && n.Annotations[namespaceAnnotation] != ""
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
