package stuck

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/component-helpers/storage/ephemeral"

	"github.com/unstale/unstale/status/diagnosis/storage"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

const (
	pageSize = 1000
	// A tenant can give a pod thousands of tolerations and volumes.
	maxTolerations = 5
	maxClaims      = 32
)

// The fields that newPod and newNode read.
var (
	podFields = kube.Fields{
		// metadata: name, namespace, deletionTimestamp, deletionGracePeriodSeconds, the kind, name, apiVersion and controller
		// of owners, finalizers
		1: {1: nil, 3: nil, 9: nil, 10: nil, 13: {1: nil, 3: nil, 5: nil, 6: nil}, 14: nil},
		// spec: the name, persistentVolumeClaim and ephemeral of volumes, nodeName, hostNetwork, tolerations
		2: {1: {1: nil, 2: {10: nil, 29: {}}}, 10: nil, 11: nil, 22: nil},
		// status: phase, the type, status and lastTransitionTime of conditions, hostIP, podIP, startTime
		3: {1: nil, 2: {1: nil, 2: nil, 4: nil}, 5: nil, 6: nil, 7: nil},
	}
	nodeFields = kube.Fields{
		// metadata: name, creationTimestamp, deletionTimestamp, labels, annotations, finalizers
		1: {1: nil, 8: nil, 9: nil, 11: nil, 12: nil, 14: nil},
		// spec: taints, podCIDRs
		2: {5: nil, 7: nil},
		// status: the type, status, lastTransitionTime and message of conditions, addresses, nodeInfo.systemUUID
		3: {4: {1: nil, 2: nil, 4: nil, 6: nil}, 5: nil, 7: {2: nil}},
	}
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

	c := cluster{nodes: map[string]*node{}, pods: map[string][]*pod{}}
	pods := storage.ListResult{Resource: kube.APIResource{GroupVersionResource: kube.Pods, Kind: "Pod", Namespaced: true}}
	opts := metav1.ListOptions{LabelSelector: labelSelector, Limit: pageSize}
	_, pods.Err = kube.EachProtobuf(ctx, client, kube.Ref{Resource: kube.Pods, Namespace: namespace}, opts, podFields, func(p *corev1.Pod) error {
		c.pods[p.Spec.NodeName] = append(c.pods[p.Spec.NodeName], newPod(p))
		return nil
	})
	if pods.Err != nil {
		clear(c.pods) // a part of the pods could give a wrong picture of the network plugin
	}
	wg.Wait()

	nodes := storage.ListResult{Resource: kube.APIResource{GroupVersionResource: kube.Nodes, Kind: "Node"}}
	opts = metav1.ListOptions{Limit: pageSize}
	_, nodes.Err = kube.EachProtobuf(ctx, client, kube.Ref{Resource: kube.Nodes}, opts, nodeFields, func(n *corev1.Node) error {
		inventory.AddNode(&metav1.PartialObjectMetadata{ObjectMeta: n.ObjectMeta})
		c.nodes[n.Name] = newNode(n, inventory.Selector.Matches(labels.Set(n.Labels)))
		return nil
	})
	if nodes.Err == nil && len(c.nodes) == 0 {
		nodes.Err = errors.New("the cluster has no Nodes")
	}
	if nodes.Err != nil {
		return &Result{Storage: []storage.Finding{}, Lists: []storage.ListResult{nodes}}
	}

	c.pendingByClaim, c.claimHolders = map[string][]*pod{}, map[string]string{}
	for _, onNode := range c.pods {
		for _, p := range onNode {
			for _, name := range p.claims {
				claim := p.namespace + "/" + name
				inventory.ClaimsInScope.Insert(claim)
				if p.node != "" && inventory.TerminatingClaims.Has(claim) { // Kubernetes ignores pods that are not scheduled
					c.claimHolders[claim] = max(c.claimHolders[claim], "Pod "+p.namespace+"/"+p.name+" on node "+p.node)
				}
				if p.phase == corev1.PodPending {
					c.pendingByClaim[claim] = append(c.pendingByClaim[claim], p)
				}
			}
		}
	}
	c.attachments, c.terminatingClaims, c.podsFailed = inventory.Attachments(), inventory.TerminatingClaims, pods.Err != nil
	c.localVolumes = inventory.LocalVolumes(func(name string) bool { return !c.nodes[name].state().takesNoPods() })

	result := c.decide(now)
	result.Storage, result.Lists = inventory.Evaluate(), slices.Concat(inventory.Lists, []storage.ListResult{pods, nodes})
	result.Complete = namespace+labelSelector == "" && !slices.ContainsFunc(result.Lists, func(l storage.ListResult) bool { return l.Err != nil })
	for i := range result.Storage {
		f := &result.Storage[i]
		for _, p := range c.pendingByClaim[f.Claim] {
			f.PendingPods = append(f.PendingPods, p.namespace+"/"+p.name)
		}
		slices.Sort(f.PendingPods)
		if f.Volume != nil {
			f.Volume.Awaited, f.Volume.ClaimHolder = len(f.PendingPods) > 0, c.claimHolders[f.Claim]
		} else if f.Attachment != nil {
			f.Attachment.Overdue = isOlder(f.Attachment.DeletionTime, shortTime, now)
		}
	}
	return result
}

// pod holds what decisions need of a Pod. A time is zero if the event has not happened.
type pod struct {
	namespace, name, node string
	phase                 corev1.PodPhase
	scheduled, started    time.Time
	deletion              time.Time // the end of the grace period
	finalizers            []string
	held                  bool                // only finalizers keep the pod: its kubelet has stopped it, or its deletion was forced
	tolerations           []corev1.Toleration // those that can match the out-of-service taint
	claims                []string
	statefulSet           string
	controller            string // the kind of the controller that would replace the pod
	perNode               bool   // a DaemonSet's pod or a mirror pod, which would not run elsewhere
	hostNetwork           bool
	ip, hostIP            netip.Addr
}

func newPod(in *corev1.Pod) *pod {
	p := &pod{namespace: in.Namespace, name: in.Name, node: in.Spec.NodeName, phase: in.Status.Phase, hostNetwork: in.Spec.HostNetwork}
	p.ip, _ = netip.ParseAddr(in.Status.PodIP)
	p.hostIP, _ = netip.ParseAddr(in.Status.HostIP)
	if in.Status.StartTime != nil {
		p.started = in.Status.StartTime.Time
	}
	for _, c := range in.Status.Conditions {
		if c.Type == corev1.PodScheduled && c.Status == corev1.ConditionTrue {
			p.scheduled = c.LastTransitionTime.Time
		}
	}
	if in.DeletionTimestamp != nil {
		p.deletion, p.finalizers = in.DeletionTimestamp.Time, kube.FirstFinalizers(in.Finalizers)
		p.held = len(in.Finalizers) > 0 && (in.DeletionGracePeriodSeconds == nil || *in.DeletionGracePeriodSeconds == 0)
	}
	for _, t := range in.Spec.Tolerations {
		if (t.Key == "" || t.Key == corev1.TaintNodeOutOfService) && t.Effect != corev1.TaintEffectNoSchedule &&
			t.Effect != corev1.TaintEffectPreferNoSchedule && len(p.tolerations) < maxTolerations {
			p.tolerations = append(p.tolerations, t)
		}
	}

	if owner := metav1.GetControllerOfNoCopy(in); owner != nil {
		p.controller = strings.Clone(owner.Kind[:min(len(owner.Kind), validation.DNS1035LabelMaxLength)]) // any length is valid
		p.perNode = owner.Kind == "DaemonSet" || owner.Kind == "Node"
		// The API server does not validate the name of an owner.
		if owner.APIVersion == "apps/v1" && owner.Kind == "StatefulSet" && strings.HasPrefix(in.Name, owner.Name+"-") {
			p.statefulSet = owner.Name
		}
	}
	for _, v := range in.Spec.Volumes {
		var claim string
		if v.PersistentVolumeClaim != nil {
			claim = v.PersistentVolumeClaim.ClaimName
		} else if v.Ephemeral != nil {
			claim = ephemeral.VolumeClaimName(in, &v)
		}
		// Nor does it validate the name of a claim.
		if claim != "" && len(claim) <= validation.DNS1123SubdomainMaxLength && len(p.claims) < maxClaims && !slices.Contains(p.claims, claim) {
			p.claims = append(p.claims, claim)
		}
	}
	return p
}

func (p *pod) finished() bool { return p.phase == corev1.PodSucceeded || p.phase == corev1.PodFailed }

// node holds what decisions need of a Node.
type node struct {
	selected, parked        bool
	controlPlane, karpenter bool
	machine                 string // Cluster API's, as NAMESPACE/NAME
	zone, systemUUID        string
	created, deletion       time.Time
	ready                   Condition
	taints                  []corev1.Taint // only the out-of-service and shutdown taints
	finalizers              []string
	podCIDRs                []netip.Prefix
	addresses               []netip.Addr
}

func newNode(in *corev1.Node, selected bool) *node {
	n := &node{
		selected:     selected,
		parked:       in.Annotations[document.KeepAnnotation] == "true",
		controlPlane: kube.ControlPlaneRole(in.Labels) != "",
		karpenter:    slices.Contains(in.Finalizers, KarpenterFinalizer),
		zone:         in.Labels[corev1.LabelTopologyZone],
		systemUUID:   in.Status.NodeInfo.SystemUUID,
		created:      in.CreationTimestamp.Time,
	}
	if machine := in.Annotations["cluster.x-k8s.io/machine"]; machine != "" {
		n.machine = path.Join(in.Annotations["cluster.x-k8s.io/cluster-namespace"], machine)
	}
	if in.DeletionTimestamp != nil {
		n.deletion, n.finalizers = in.DeletionTimestamp.Time, kube.FirstFinalizers(in.Finalizers)
	}
	for _, c := range in.Status.Conditions {
		if c.Type == corev1.NodeReady {
			n.ready = Condition{Status: c.Status, Since: cmp.Or(c.LastTransitionTime.Time, n.created), Message: c.Message}
		}
	}
	for _, taint := range in.Spec.Taints {
		if taint.Key == corev1.TaintNodeOutOfService || taint.Key == kube.ShutdownTaint {
			n.taints = append(n.taints, taint)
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
	return n
}

func (n *node) hasTaint(key string) bool {
	return slices.ContainsFunc(n.taints, func(t corev1.Taint) bool { return t.Key == key })
}
