package stuck

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/netip"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/component-helpers/storage/ephemeral"

	"github.com/unstale/unstale/diagnosis/storage"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

const (
	pageSize = 1000
	// A tenant can give a pod thousands of tolerations and volumes.
	maxTolerations = 5
	maxClaims      = 32
)

// Find lists pods and storage objects, and then the Nodes, so that a node that joins in the meantime cannot appear
// deleted. It includes the whole storage check, and needs no other list of Nodes, so it can run concurrently with the
// rest of a scan. Errors are recorded in Result.Lists.
//
// namespace and labelSelector may be empty. They select the pods and claims. A Node is reported if it has any of those
// pods or the volume of any of those claims, or if it is selected itself.
func Find(ctx context.Context, client *kube.Client, namespace, labelSelector string, now time.Time) *Result {
	var inventory *storage.Inventory
	var wg sync.WaitGroup
	wg.Go(func() { inventory = storage.Read(ctx, client, namespace, labelSelector) })

	c := &cluster{now: now, nodes: map[string]*node{}, pods: map[string][]*pod{}}
	pods := storage.ListResult{Resource: kube.APIResource{GroupVersionResource: kube.Pods, Kind: "Pod", Namespaced: true}}
	opts := metav1.ListOptions{LabelSelector: labelSelector, Limit: pageSize}
	_, pods.Err = kube.EachProtobuf(ctx, client, kube.Ref{Resource: kube.Pods, Namespace: namespace}, opts, func(p *corev1.Pod) error {
		c.pods[p.Spec.NodeName] = append(c.pods[p.Spec.NodeName], newPod(p))
		return nil
	})
	if pods.Err != nil {
		clear(c.pods) // a part of the pods could give a wrong picture of the network plugin
	}
	apiServers := storage.ListResult{Resource: kube.APIResource{GroupVersionResource: APIServerSlice.Resource, Kind: "EndpointSlice", Namespaced: true}}
	c.apiServers, apiServers.Err = readAPIServers(ctx, client)
	wg.Wait()

	nodes := storage.ListResult{Resource: kube.APIResource{GroupVersionResource: kube.Nodes, Kind: "Node"}}
	opts = metav1.ListOptions{Limit: pageSize}
	_, nodes.Err = kube.EachProtobuf(ctx, client, kube.Ref{Resource: kube.Nodes}, opts, func(n *corev1.Node) error {
		inventory.AddNode(&metav1.PartialObjectMetadata{ObjectMeta: n.ObjectMeta})
		c.nodes[n.Name] = c.newNode(n, inventory.Selector.Matches(labels.Set(n.Labels)))
		return nil
	})
	if nodes.Err == nil && len(c.nodes) == 0 {
		nodes.Err = errors.New("the cluster has no Nodes")
	}
	if nodes.Err != nil {
		return &Result{Storage: []storage.Finding{}, Lists: []storage.ListResult{nodes}}
	}

	lists := slices.Concat(inventory.Lists, []storage.ListResult{pods, nodes})
	if apiServers.Err != nil { // one object does not make a resource checked
		lists = append(lists, apiServers)
	}
	c.podsFailed = pods.Err != nil
	c.complete = namespace+labelSelector == "" && !slices.ContainsFunc(lists, func(l storage.ListResult) bool { return l.Err != nil })
	c.addStorage(inventory)
	result := c.decide()
	result.Storage, result.Lists, result.Complete = inventory.Evaluate(), lists, c.complete
	result.UnsuitedClaims = c.findUnsuitedClaims(inventory)
	for i := range result.Storage {
		c.completeFinding(&result.Storage[i])
	}
	return result
}

// addStorage indexes the pods by claim, adds their claims to the inventory's scope, and takes the storage objects from it.
func (c *cluster) addStorage(inventory *storage.Inventory) {
	c.terminatingClaims, c.pendingByClaim, c.claimHolders = inventory.TerminatingClaims, map[string][]*pod{}, map[string]string{}
	for _, onNode := range c.pods {
		for _, p := range onNode {
			inventory.ClaimsInScope.Insert(p.claims...)
			for _, claim := range p.claims {
				if p.node != "" && c.terminatingClaims.Has(claim) { // Kubernetes ignores pods that are not scheduled
					c.claimHolders[claim] = max(c.claimHolders[claim], "Pod "+p.namespace+"/"+p.name+" on node "+p.node)
				}
				if p.phase == corev1.PodPending {
					c.pendingByClaim[claim] = append(c.pendingByClaim[claim], p)
				}
			}
		}
	}
	c.attachments, c.localVolumes = inventory.Attachments(), inventory.LocalVolumes()
}

// completeFinding sets the fields that depend on pods or on the time.
func (c *cluster) completeFinding(f *storage.Finding) {
	for _, p := range c.pendingByClaim[f.Claim] {
		f.PendingPods = append(f.PendingPods, p.namespace+"/"+p.name)
	}
	slices.Sort(f.PendingPods)
	if f.Volume != nil {
		f.Volume.Awaited, f.Volume.ClaimHolder = len(f.PendingPods) > 0, c.claimHolders[f.Claim]
	} else if f.Attachment != nil {
		f.Attachment.Overdue = c.isOlder(f.Attachment.DeletionTime, shortTime)
	}
}

// findUnsuitedClaims considers only the claims of pods that have long been unschedulable, because a zone or a node pool can be scaled
// to zero, and takes some minutes to scale up.
func (c *cluster) findUnsuitedClaims(inventory *storage.Inventory) (found []UnsuitedClaim) {
	waiting := map[string]string{} // a pod for each claim
	for _, p := range c.pods[""] {
		for _, claim := range p.claims {
			if c.isOlder(p.unschedulable, LongTime) && !p.terminating() {
				waiting[claim] = p.namespace + "/" + p.name
			}
		}
	}
	required := inventory.UnsuitedLabels(sets.KeySet(waiting))
	for _, claim := range slices.Sorted(maps.Keys(required)) {
		found = append(found, UnsuitedClaim{Claim: claim, Pod: waiting[claim], Labels: required[claim]})
	}
	return found
}

// pod holds what decisions need of a Pod. A time is zero if the event has not happened.
type pod struct {
	namespace, name, node string
	phase                 corev1.PodPhase
	created               time.Time
	scheduled, started    time.Time
	unschedulable         time.Time
	deletion              time.Time // the end of the grace period
	finalizers            []string
	held                  bool                // only finalizers keep the pod: its kubelet has stopped it, or its deletion was forced
	tolerations           []corev1.Toleration // those that can match the out-of-service taint
	toleratesAll          bool
	claims                []string // as NAMESPACE/NAME
	statefulSet           string
	selectedHostname      string           // the only value of the hostname label that suits an unscheduled pod
	controller            schema.GroupKind // of the controller that would replace the pod
	perNode               bool             // a DaemonSet's pod or a mirror pod, which would not run elsewhere
	mirror                bool
	hostNetwork           bool
	ip, hostIP            netip.Addr
}

func newPod(in *corev1.Pod) *pod {
	p := &pod{namespace: in.Namespace, name: in.Name, node: in.Spec.NodeName, phase: in.Status.Phase, hostNetwork: in.Spec.HostNetwork}
	p.created = in.CreationTimestamp.Time
	_, p.mirror = in.Annotations[corev1.MirrorPodAnnotationKey]
	p.ip, _ = netip.ParseAddr(in.Status.PodIP)
	p.hostIP, _ = netip.ParseAddr(in.Status.HostIP)
	if in.Status.StartTime != nil {
		p.started = in.Status.StartTime.Time
	}
	for _, c := range in.Status.Conditions {
		if c.Type == corev1.PodScheduled && c.Status == corev1.ConditionTrue {
			p.scheduled = c.LastTransitionTime.Time
		} else if c.Type == corev1.PodScheduled && c.Reason == corev1.PodReasonUnschedulable {
			p.unschedulable = c.LastTransitionTime.Time
		}
	}
	if in.DeletionTimestamp != nil {
		p.deletion, p.finalizers = in.DeletionTimestamp.Time, kube.FirstFinalizers(in.Finalizers)
		p.held = len(in.Finalizers) > 0 && (in.DeletionGracePeriodSeconds == nil || *in.DeletionGracePeriodSeconds == 0)
	}
	p.tolerations, p.claims = outOfServiceTolerations(in), claimsOf(in)
	p.toleratesAll = toleratesAnyKey(in, corev1.TaintEffectNoSchedule) && toleratesAnyKey(in, corev1.TaintEffectNoExecute)
	if p.node == "" && len(in.Spec.SchedulingGates) == 0 {
		p.selectedHostname = selectedHostname(&in.Spec)
	}

	if owner := metav1.GetControllerOfNoCopy(in); owner != nil {
		// The API server accepts any length for the kind and the group of an owner, and any name.
		kind := schema.FromAPIVersionAndKind(owner.APIVersion, owner.Kind)
		p.controller = schema.GroupKind{Group: truncate(kind.Group), Kind: truncate(kind.Kind)}
		p.perNode = slices.Contains(perNodeKinds, p.controller)
		if p.controller == statefulSetKind && strings.HasPrefix(in.Name, owner.Name+"-") {
			p.statefulSet = owner.Name
		}
	}
	return p
}

func truncate(s string) string {
	return strings.Clone(s[:min(len(s), validation.DNS1035LabelMaxLength)])
}

func outOfServiceTolerations(in *corev1.Pod) (tolerations []corev1.Toleration) {
	for _, t := range in.Spec.Tolerations {
		matchesKey := t.Key == "" || t.Key == corev1.TaintNodeOutOfService
		matchesEffect := t.Effect == "" || t.Effect == corev1.TaintEffectNoExecute
		if matchesKey && matchesEffect && len(tolerations) < maxTolerations {
			tolerations = append(tolerations, t)
		}
	}
	return tolerations
}

func toleratesAnyKey(in *corev1.Pod, effect corev1.TaintEffect) bool {
	return slices.ContainsFunc(in.Spec.Tolerations, func(t corev1.Toleration) bool {
		return t.Key == "" && (t.Effect == "" || t.Effect == effect)
	})
}

func claimsOf(in *corev1.Pod) (claims []string) {
	for _, v := range in.Spec.Volumes {
		var name string
		if v.PersistentVolumeClaim != nil {
			name = v.PersistentVolumeClaim.ClaimName
		} else if v.Ephemeral != nil {
			name = ephemeral.VolumeClaimName(in, &v)
		}
		if name == "" || len(name) > validation.DNS1123SubdomainMaxLength { // the API server does not validate the name
			continue
		}
		if claim := in.Namespace + "/" + name; len(claims) < maxClaims && !slices.Contains(claims, claim) {
			claims = append(claims, claim)
		}
	}
	return claims
}

func (p *pod) finished() bool    { return p.phase == corev1.PodSucceeded || p.phase == corev1.PodFailed }
func (p *pod) terminating() bool { return !p.deletion.IsZero() }

// isWorkload reports whether the pod has work that would have to go on elsewhere.
func (p *pod) isWorkload() bool { return !p.perNode && !p.finished() }

// mayDelayReplacement reports whether the pod's controller can be expected to wait until the pod is gone, as operators of
// databases and virtual machines do with a pod that has a volume.
func (p *pod) mayDelayReplacement() bool {
	return len(p.claims) > 0 && !slices.Contains([]schema.GroupKind{{}, ReplicaSetKind, JobKind}, p.controller)
}

func (p *pod) asBlocked() Blocked { return BlockedPod(p.namespace, p.name) }

// node is a Node together with what only this package needs in order to complete it.
type node struct {
	Node
	selected                   bool // its labels are in scope
	runsAPIServer, runsEtcd    bool
	hostname, zone, systemUUID string
	outOfService               []corev1.Taint // the taints with that key
	podCIDRs                   []netip.Prefix
	addresses                  []netip.Addr
}

// newNode returns what the Node itself shows. decide adds the rest.
func (c *cluster) newNode(in *corev1.Node, selected bool) *node {
	n := &node{
		Node:       Node{Name: in.Name},
		selected:   selected,
		hostname:   cmp.Or(in.Labels[corev1.LabelHostname], in.Name),
		zone:       in.Labels[corev1.LabelTopologyZone],
		systemUUID: in.Status.NodeInfo.SystemUUID,
	}
	n.Created = in.CreationTimestamp.Time
	n.Parked, n.Karpenter = document.IsKept(in.Annotations), slices.Contains(in.Finalizers, KarpenterFinalizer)
	role := kube.ControlPlaneRole(in.Labels)
	n.ControlPlane, n.HasControlPlaneRole = role != "", role != ""
	n.runsAPIServer = n.ControlPlane && role != kube.EtcdRole
	_, n.runsEtcd = in.Labels[kube.EtcdRole]
	if machine := in.Annotations["cluster.x-k8s.io/machine"]; machine != "" {
		n.Machine = path.Join(in.Annotations["cluster.x-k8s.io/cluster-namespace"], machine)
	} else if machine := in.Annotations["machine.openshift.io/machine"]; machine != "" {
		n.Machine, n.OpenShift = machine, true
	}
	if in.DeletionTimestamp != nil {
		n.DeletionTime, n.Finalizers = in.DeletionTimestamp.Time, kube.FirstFinalizers(in.Finalizers)
		n.JustDeleted = !c.isOlder(n.DeletionTime, shortTime)
	}
	for _, condition := range in.Status.Conditions {
		if condition.Type == corev1.NodeReady {
			n.Ready = Condition{Status: condition.Status, Since: cmp.Or(condition.LastTransitionTime.Time, n.Created), Message: condition.Message}
		}
	}
	for _, taint := range in.Spec.Taints {
		switch taint.Key {
		case corev1.TaintNodeOutOfService:
			n.Tainted, n.outOfService, n.Taints = true, append(n.outOfService, taint), append(n.Taints, taint.ToString())
			n.TaintedByHand = n.TaintedByHand || taint.Value != kube.RecoveryTaintValue
		case kube.ShutdownTaint:
			n.ShutDown, n.Taints = true, append(n.Taints, taint.ToString())
		}
	}
	for _, text := range in.Spec.PodCIDRs {
		if cidr, err := netip.ParsePrefix(text); err == nil {
			n.podCIDRs = append(n.podCIDRs, cidr)
		}
	}
	for _, address := range in.Status.Addresses {
		if ip, err := netip.ParseAddr(address.Address); err == nil {
			n.addresses = append(n.addresses, ip)
		}
	}
	n.State, n.Recent = stateOf(n), !c.isOlder(n.Ready.Since, shortTime)
	return n
}

func stateOf(n *node) State {
	switch {
	case n.Ready.Status == corev1.ConditionUnknown:
		return Unknown
	case n.Ready.Status == corev1.ConditionFalse:
		return NotReady
	case n.Ready.Status == corev1.ConditionTrue && n.Tainted:
		return OutOfService
	case !n.DeletionTime.IsZero():
		return Terminating
	}
	return Exists
}
