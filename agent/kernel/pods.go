package kernel

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/kubeapi"
)

// podsPage is how many pods are asked for at once. A node has 110 by default.
const podsPage = 500

// podsTimeout bounds one question about pods, with all that is tried again.
const podsTimeout = 10 * time.Second

var podsResource = schema.GroupVersionResource{Version: "v1", Resource: "pods"}

// pods asks the API server for pods. It is safe for concurrent use, and what a dataplane.Cluster is.
type pods struct {
	api *kubeapi.Client
	// watch is another client for what api cannot do: to go on hearing of the node's pods, in the smaller encoding.
	watch *rest.RESTClient
	node  string
	// annotations are the keys of those that claim addresses.
	annotations []string
	// nodeLocalIPs is config.Kernel.NodeLocalIPs.
	nodeLocalIPs bool
}

// newPods makes a pods for a node.
func newPods(config *rest.Config, api *kubeapi.Client, userAgent, node string, cfg *config.Kernel) (*pods, error) {
	scheme := runtime.NewScheme() // with pods only, not the API's other hundred types
	if err := corev1.AddToScheme(scheme); err != nil {
		return nil, err
	}
	metav1.AddToGroupVersion(scheme, schema.GroupVersion{Version: "v1"})
	config = rest.CopyConfig(config)
	config.UserAgent = userAgent
	config.APIPath = "/api"
	config.GroupVersion = &corev1.SchemeGroupVersion
	config.ContentType, config.AcceptContentTypes = runtime.ContentTypeProtobuf, runtime.ContentTypeProtobuf+","+
		runtime.ContentTypeJSON
	config.NegotiatedSerializer = serializer.NewCodecFactory(scheme).WithoutConversion()
	config.Timeout = 0 // a watch has none
	client, err := rest.RESTClientFor(config)
	if err != nil {
		return nil, fmt.Errorf("prepare requests to %s: %w", config.Host, err)
	}
	return &pods{api: api, watch: client, node: node, annotations: cfg.PodAddressAnnotations, nodeLocalIPs: cfg.NodeLocalIPs}, nil
}

// list asks for the pods that the selector of fields finds, at this moment.
func (p *pods) list(ctx context.Context, selector fields.Selector) ([]podip.Pod, error) {
	ctx, cancel := context.WithTimeout(ctx, podsTimeout)
	defer cancel()
	l := kubeapi.Listing{Resource: podsResource, Fields: selector.String(), Full: true, Page: podsPage}
	pods, err := kubeapi.List(ctx, p.api, l, func(d *json.Decoder) (podip.Pod, error) {
		var pod corev1.Pod
		err := d.Decode(&pod)
		return podOf(&pod, p.annotations), err
	})
	return pods, kubeapi.Explain(err)
}

// ListNodePods are the pods of the node.
func (p *pods) ListNodePods(ctx context.Context) ([]podip.Pod, error) {
	return p.list(ctx, fields.OneTermEqualSelector("spec.nodeName", p.node))
}

// ListPodsByIP are the pods of any node whose first address is that.
func (p *pods) ListPodsByIP(ctx context.Context, address netip.Addr) ([]podip.Pod, error) {
	return p.list(ctx, fields.OneTermEqualSelector("status.podIP", address.String()))
}

// getPod reads a pod with its complete identity. It fails if the pod has been deleted or replaced.
func (p *pods) getPod(ctx context.Context, ref podip.PodRef) (podip.Pod, error) {
	var object corev1.Pod
	name := types.NamespacedName{Namespace: ref.Namespace, Name: ref.Name}
	if err := p.api.Read(ctx, kubeapi.BriefGet(podsResource, name, false), &object); err != nil {
		return podip.Pod{}, kubeapi.Explain(err)
	}
	if string(object.UID) != ref.UID {
		return podip.Pod{}, fmt.Errorf("get pod %s: it was replaced by a pod with the same name", ref)
	}
	pod := podOf(&object, p.annotations)
	pod.Identity = identityOf(&object)
	return pod, nil
}

// PodCIDRs implements scrub.Cluster. It returns the Node's spec.podCIDRs, or all IPs if kernel.nodeLocalIPs is set.
func (p *pods) PodCIDRs(ctx context.Context) ([]netip.Prefix, error) {
	if p.nodeLocalIPs {
		return []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")}, nil
	}
	var node corev1.Node
	if err := p.api.Read(ctx, kubeapi.BriefGet(kubeapi.Nodes, types.NamespacedName{Name: p.node}, false), &node); err != nil {
		return nil, kubeapi.Explain(err)
	}
	var cidrs []netip.Prefix
	for _, text := range node.Spec.PodCIDRs {
		cidr, err := netip.ParsePrefix(text)
		if err != nil {
			return nil, fmt.Errorf("parse spec.podCIDRs of Node %s: %w", p.node, err)
		}
		cidrs = append(cidrs, cidr)
	}
	return cidrs, nil
}

// A podHandler hears of the node's pods, one call at a time.
type podHandler struct {
	saw  func(before, now *watchedPod) // before is nil for a pod that is new here
	gone func(last *watchedPod)
}

// A watchedPod is what is kept of a pod of this node.
type watchedPod struct {
	metav1.ObjectMeta // what client-go's store needs of it
	pod               podip.Pod
}

// informer is client-go's for the node's pods. Its store has them all, as *watchedPod. What it returns besides tells
// whether the handler has heard of all that were there at the start; the informer's own word comes a moment too early
// for that.
func (p *pods) informer(h podHandler) (cache.SharedInformer, cache.ResourceEventHandlerRegistration, error) {
	source := cache.NewListWatchFromClient(p.watch, "pods", metav1.NamespaceAll,
		fields.OneTermEqualSelector("spec.nodeName", p.node))
	informer := cache.NewSharedInformer(source, &corev1.Pod{}, 0)
	if err := informer.SetTransform(p.toWatched); err != nil {
		return nil, nil, err
	}
	heard, err := informer.AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc:    func(now any) { h.saw(nil, now.(*watchedPod)) },
		UpdateFunc: func(before, now any) { h.saw(before.(*watchedPod), now.(*watchedPod)) },
		DeleteFunc: func(last any) {
			if unknown, missed := last.(cache.DeletedFinalStateUnknown); missed {
				last = unknown.Obj
			}
			h.gone(last.(*watchedPod))
		},
	})
	return informer, heard, err
}

// toWatched makes the watchedPod of a *corev1.Pod, so that the store stays small.
func (p *pods) toWatched(object any) (any, error) {
	pod, ok := object.(*corev1.Pod)
	if !ok { // trimmed before
		return object, nil
	}
	return &watchedPod{
		ObjectMeta: metav1.ObjectMeta{Namespace: pod.Namespace, Name: pod.Name, UID: pod.UID,
			ResourceVersion: pod.ResourceVersion},
		pod: podOf(pod, p.annotations),
	}, nil
}

// mirrorPause is how long the API server may lack a static pod that runs on: whoever deletes it there deletes a mirror,
// which the kubelet makes again when it next looks at the pod, within a minute and a half (its syncFrequency of 1
// minute, and half of that).
const mirrorPause = 2 * time.Minute

// podOf is what counts of a pod for its addresses. Those annotations that only say early what the status will say count
// until the sandbox is ready and the status shows an address.
func podOf(p *corev1.Pod, annotations []string) podip.Pod {
	pod := podip.Pod{
		PodRef:  podip.PodRef{Namespace: p.Namespace, Name: p.Name, UID: string(p.UID)},
		Created: p.CreationTimestamp.Time, HostNetwork: p.Spec.HostNetwork, Phase: podip.Phase(p.Status.Phase),
		Terminating: p.DeletionTimestamp != nil, Stopped: stopped(p), Identity: identityOf(p).Bounded(),
	}
	if p.Status.StartTime != nil {
		pod.Started = p.Status.StartTime.Time
	}
	if g := p.Spec.TerminationGracePeriodSeconds; g != nil {
		pod.GracePeriod = podip.GracePeriod(*g)
	}
	if _, mirrors := p.Annotations[corev1.MirrorPodAnnotationKey]; mirrors {
		pod.GracePeriod += mirrorPause
	}
	for _, ip := range p.Status.PodIPs {
		pod.IPs = appendAddress(pod.IPs, ip.IP)
	}
	if len(p.Status.PodIPs) == 0 { // API servers fill in both; only their writers may give one
		pod.IPs = appendAddress(nil, p.Status.PodIP)
	}
	ready := false
	for _, c := range p.Status.Conditions {
		if c.Type == corev1.PodReadyToStartContainers {
			pod.SandboxLost, ready = c.Status == corev1.ConditionFalse, c.Status == corev1.ConditionTrue
		}
	}
	if ready && len(pod.IPs) > 0 {
		// Whoever makes a pod can write any address there.
		annotations = slices.DeleteFunc(slices.Clone(annotations), func(key string) bool {
			return slices.Contains(config.PodAddressAnnotations, key)
		})
	}
	pod.AnnotatedIPs = annotated(p.Annotations, annotations)
	return pod
}

// identityOf returns the fields of p that a NetworkPolicy can select.
func identityOf(p *corev1.Pod) *podip.Identity {
	identity := &podip.Identity{Namespace: p.Namespace, Labels: p.Labels}
	for i := range p.Spec.Containers {
		for _, port := range p.Spec.Containers[i].Ports {
			if port.Name != "" {
				identity.NamedPorts = append(identity.NamedPorts,
					podip.NamedPort{Name: port.Name, Protocol: string(port.Protocol), Port: port.ContainerPort})
			}
		}
	}
	return identity
}

// stopped reports whether the status shows each of the pod's containers as terminated.
func stopped(p *corev1.Pod) bool {
	seen := 0
	for _, list := range [][]corev1.ContainerStatus{p.Status.InitContainerStatuses, p.Status.ContainerStatuses,
		p.Status.EphemeralContainerStatuses} {
		for _, c := range list {
			if c.State.Terminated == nil {
				return false
			}
			seen++
		}
	}
	return seen > 0 && seen >= len(p.Spec.InitContainers)+len(p.Spec.Containers)+len(p.Spec.EphemeralContainers)
}

func appendAddress(addresses []netip.Addr, text string) []netip.Addr {
	a, err := netip.ParseAddr(text)
	if err != nil {
		return addresses
	}
	return append(addresses, a.Unmap().WithZone(""))
}

// maxAnnotated is how many addresses count that annotations have: two for each of a few networks. Whoever makes a pod
// could write 87,000.
const maxAnnotated = 16

// annotated are the addresses in those annotations, maxAnnotated at most. CNI plugins write them with a prefix length
// or without, and in lists of whatever form.
func annotated(annotations map[string]string, keys []string) []netip.Addr {
	var addresses []netip.Addr
	for _, key := range keys {
		for word := range strings.FieldsFuncSeq(annotations[key], func(r rune) bool {
			return strings.ContainsRune(", \t\n[]{}\"'", r)
		}) {
			word, _, _ = strings.Cut(word, "/")
			if addresses = appendAddress(addresses, word); len(addresses) == maxAnnotated {
				return addresses
			}
		}
	}
	return addresses
}
