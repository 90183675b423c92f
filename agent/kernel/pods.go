package kernel

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	utilnet "k8s.io/apimachinery/pkg/util/net"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/dataplane/backend"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status/kube"
)

// podsTimeout limits one pod list, including pagination and retries.
const podsTimeout = 10 * time.Second

// podClient implements scrub.Cluster and npm.Cluster using the API server. It is safe for concurrent use.
type podClient struct {
	api *kube.Client
	// watchClient serves the informer, because api supports neither watches nor protobuf.
	watchClient *rest.RESTClient
	slices      *sliceWatcher
	node        string
	// annotations are the keys of the annotations that hold pod IPs.
	annotations []string
	// nodeLocalIPs is config.Kernel.NodeLocalIPs.
	nodeLocalIPs bool
}

func newPodClient(restConfig *rest.Config, api *kube.Client, userAgent, node string, cfg *config.Kernel) (*podClient, error) {
	// The typed clientset would link every built-in API group into the binary.
	scheme := runtime.NewScheme()
	if err := errors.Join(corev1.AddToScheme(scheme), discoveryv1.AddToScheme(scheme)); err != nil {
		return nil, err
	}
	metav1.AddToGroupVersion(scheme, schema.GroupVersion{Version: "v1"})

	restConfig = rest.CopyConfig(restConfig)
	restConfig.UserAgent = userAgent
	restConfig.ContentType = runtime.ContentTypeProtobuf
	restConfig.AcceptContentTypes = runtime.ContentTypeProtobuf + "," + runtime.ContentTypeJSON
	restConfig.NegotiatedSerializer = serializer.NewCodecFactory(scheme).WithoutConversion()
	restConfig.Timeout = 0 // watches are long-running
	restConfig.APIPath, restConfig.GroupVersion = "/api", &corev1.SchemeGroupVersion
	watchClient, err := rest.RESTClientFor(restConfig)
	if err != nil {
		return nil, fmt.Errorf("create REST client for %s: %w", restConfig.Host, err)
	}
	restConfig.APIPath, restConfig.GroupVersion = "/apis", &discoveryv1.SchemeGroupVersion
	sliceClient, err := rest.RESTClientForConfigAndClient(restConfig, watchClient.Client)
	if err != nil {
		return nil, fmt.Errorf("create REST client for %s: %w", restConfig.Host, err)
	}

	return &podClient{
		api:          api,
		watchClient:  watchClient,
		slices:       &sliceWatcher{api: api, watchClient: sliceClient, index: backend.NewIndex()},
		node:         node,
		annotations:  cfg.PodIPAnnotations,
		nodeLocalIPs: cfg.NodeLocalIPs,
	}, nil
}

// ListNodePods lists the pods bound to this node, bypassing the informer cache.
func (c *podClient) ListNodePods(ctx context.Context) ([]podip.Pod, error) {
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(podsTimeout))
	defer cancel()
	var pods []podip.Pod
	selector := fields.OneTermEqualSelector("spec.nodeName", c.node)
	opts := metav1.ListOptions{FieldSelector: selector.String(), Limit: 500} // the kubelet's default limit is 110 pods
	err := kube.Each(ctx, c.api, kube.Ref{Resource: kube.Pods}, opts, func(pod *corev1.Pod) error {
		pods = append(pods, convertPod(pod, c.annotations))
		return nil
	})
	if err != nil {
		return nil, kube.Explain(err)
	}
	return pods, nil
}

func (c *podClient) getObject[T any](ctx context.Context, ref kube.Ref, obj *T) error {
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(kube.CheckTimeout))
	defer cancel()
	return c.api.Get(ctx, ref, obj)
}

// GetPod reads a pod from the API server. The result's Identity has all labels and named ports, whereas a cached or
// listed pod has a size limit. GetPod fails if the pod has been deleted, or replaced by a pod with the same name.
func (c *podClient) GetPod(ctx context.Context, ref podip.PodRef) (podip.Pod, error) {
	object := &corev1.Pod{}
	objectRef := kube.Ref{Resource: kube.Pods, Namespace: ref.Namespace, Name: ref.Name}
	if err := c.getObject(ctx, objectRef, object); err != nil {
		return podip.Pod{}, kube.Explain(err)
	}
	if string(object.UID) != ref.UID {
		return podip.Pod{}, fmt.Errorf("get pod %s: it was replaced by a pod with the same name", ref)
	}

	pod := convertPod(object, c.annotations)
	pod.Identity = podIdentity(object) // convertPod may have truncated it
	return pod, nil
}

// PodCIDRs returns the Node's spec.podCIDRs or, if kernel.nodeLocalIPs is set, prefixes that cover every IP.
func (c *podClient) PodCIDRs(ctx context.Context) ([]netip.Prefix, error) {
	if c.nodeLocalIPs {
		return []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")}, nil
	}
	var node corev1.Node
	if err := c.getObject(ctx, kube.Ref{Resource: kube.Nodes, Name: c.node}, &node); err != nil {
		return nil, kube.Explain(err)
	}
	var cidrs []netip.Prefix
	for _, text := range node.Spec.PodCIDRs {
		cidr, err := netip.ParsePrefix(text)
		if err != nil {
			return nil, fmt.Errorf("parse spec.podCIDRs of Node %s: %w", c.node, err)
		}
		cidrs = append(cidrs, cidr)
	}
	return cidrs, nil
}

type podHandler struct {
	onUpdate func(oldPod, newPod *watchedPod) // oldPod is nil for an add event
	onDelete func(last *watchedPod)
	onWatch  func(error) // a watch has started (nil), or could not connect
}

// watchedPod is the trimmed form of a pod stored in the informer cache.
type watchedPod struct {
	metav1.ObjectMeta // only the fields that the informer requires
	pod               podip.Pod
}

// newInformer creates an informer that stores the node's pods as *watchedPod and sends their events to the handler.
// Callers must wait for HasSynced of the returned registration. The informer's own HasSynced can return true before the
// handler has received the initial list.
func (c *podClient) newInformer(h podHandler, onError cache.WatchErrorHandlerWithContext,
) (cache.SharedInformer, cache.ResourceEventHandlerRegistration, error) {
	onThisNode := fields.OneTermEqualSelector("spec.nodeName", c.node)
	source := cache.NewListWatchFromClient(c.watchClient, "pods", metav1.NamespaceAll, onThisNode)
	startWatch := source.WatchFuncWithContext
	source.WatchFuncWithContext = func(ctx context.Context, options metav1.ListOptions) (watch.Interface, error) {
		w, err := startWatch(ctx, options)
		// The informer retries these two failures without calling onError.
		switch _, connected := w.(*watch.StreamWatcher); {
		case connected, utilnet.IsConnectionRefused(err):
			h.onWatch(err)
		case err == nil: // client-go turns a timeout or a lost connection into a watch that ends at once
			h.onWatch(errors.New("the API server does not respond"))
		}
		return w, err
	}
	informer := cache.NewSharedInformer(source, &corev1.Pod{}, 0)
	if err := errors.Join(informer.SetTransform(c.trimPod), informer.SetWatchErrorHandlerWithContext(onError)); err != nil {
		return nil, nil, err
	}

	registration, err := informer.AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc:    func(newObj any) { h.onUpdate(nil, newObj.(*watchedPod)) },
		UpdateFunc: func(oldObj, newObj any) { h.onUpdate(oldObj.(*watchedPod), newObj.(*watchedPod)) },
		DeleteFunc: func(obj any) {
			if tombstone, ok := obj.(cache.DeletedFinalStateUnknown); ok {
				obj = tombstone.Obj
			}
			h.onDelete(obj.(*watchedPod))
		},
	})
	return informer, registration, err
}

// trimPod is a cache.TransformFunc that converts a *corev1.Pod to a *watchedPod to save memory. It is idempotent.
func (c *podClient) trimPod(object any) (any, error) {
	pod, ok := object.(*corev1.Pod)
	if !ok { // already trimmed
		return object, nil
	}
	return &watchedPod{
		ObjectMeta: metav1.ObjectMeta{
			Namespace:       pod.Namespace,
			Name:            pod.Name,
			UID:             pod.UID,
			ResourceVersion: pod.ResourceVersion,
		},
		pod: convertPod(pod, c.annotations),
	}, nil
}

// mirrorPodGracePeriod extends the grace period of a mirror pod. Deleting a mirror pod does not stop the static pod,
// and the kubelet recreates it within 90s (the default syncFrequency of 1m plus up to 50% jitter).
const mirrorPodGracePeriod = 2 * time.Minute

// convertPod extracts the fields of p that determine which IPs the pod owns, and until when. It also reads pod IPs from
// the annotations that annotationKeys names.
func convertPod(p *corev1.Pod, annotationKeys []string) podip.Pod {
	sandboxStatus := corev1.ConditionUnknown
	for _, condition := range p.Status.Conditions {
		if condition.Type == corev1.PodReadyToStartContainers { // True while the pod has a sandbox with a network
			sandboxStatus = condition.Status
		}
	}
	pod := podip.Pod{
		PodRef:       podip.PodRef{Namespace: p.Namespace, Name: p.Name, UID: string(p.UID)},
		Created:      p.CreationTimestamp.Time,
		HostNetwork:  p.Spec.HostNetwork,
		Phase:        podip.Phase(p.Status.Phase),
		Terminating:  p.DeletionTimestamp != nil,
		Stopped:      allContainersTerminated(p),
		SandboxReady: sandboxStatus == corev1.ConditionTrue,
		SandboxLost:  sandboxStatus == corev1.ConditionFalse,
		Identity:     podIdentity(p).Bounded(),
	}
	_, pod.Mirror = p.Annotations[corev1.MirrorPodAnnotationKey]
	if p.Status.StartTime != nil && !pod.Mirror { // a restart of the kubelet resets the time of a static pod that keeps running
		pod.Started = p.Status.StartTime.Time
	}
	if seconds := p.Spec.TerminationGracePeriodSeconds; seconds != nil {
		pod.GracePeriod = podip.GracePeriod(*seconds)
	}
	if pod.Mirror {
		pod.GracePeriod += mirrorPodGracePeriod
	}
	for _, podIP := range p.Status.PodIPs {
		pod.IPs = appendIP(pod.IPs, podIP.IP)
	}
	if len(p.Status.PodIPs) == 0 { // the API server sets both fields, but a client may set only podIP
		pod.IPs = appendIP(nil, p.Status.PodIP)
	}

	// CNI plugins set the default annotations before the kubelet reports the same IP in the status. Ignore the default
	// annotations once the status is current, because the pod's creator can put any IP in an annotation.
	if pod.SandboxReady && len(pod.IPs) > 0 {
		annotationKeys = slices.DeleteFunc(slices.Clone(annotationKeys), func(key string) bool {
			return slices.Contains(config.DefaultPodIPAnnotations, key)
		})
	}
	pod.AnnotatedIPs = parseAnnotatedIPs(p.Annotations, annotationKeys)
	return pod
}

// podIdentity returns the fields of p that a NetworkPolicy can select: its namespace, its labels and the named ports of
// its regular containers.
func podIdentity(p *corev1.Pod) *podip.Identity {
	identity := &podip.Identity{Namespace: p.Namespace, Labels: p.Labels}
	for i := range p.Spec.Containers {
		for _, port := range p.Spec.Containers[i].Ports {
			if port.Name == "" {
				continue
			}
			namedPort := podip.NamedPort{Name: port.Name, Protocol: string(port.Protocol), Port: port.ContainerPort}
			identity.NamedPorts = append(identity.NamedPorts, namedPort)
		}
	}
	return identity
}

// allContainersTerminated reports whether every container, including init and ephemeral ones, has a terminated status.
// It returns false for a pod without any containers.
func allContainersTerminated(p *corev1.Pod) bool {
	statusLists := [][]corev1.ContainerStatus{
		p.Status.InitContainerStatuses,
		p.Status.ContainerStatuses,
		p.Status.EphemeralContainerStatuses,
	}
	terminated := 0
	for _, statuses := range statusLists {
		for _, container := range statuses {
			if container.State.Terminated == nil {
				return false
			}
			terminated++
		}
	}

	// A container that has no status yet may still start.
	declared := len(p.Spec.InitContainers) + len(p.Spec.Containers) + len(p.Spec.EphemeralContainers)
	return terminated > 0 && terminated >= declared
}

func appendIP(ips []netip.Addr, text string) []netip.Addr {
	ip, err := netip.ParseAddr(text)
	if err != nil {
		return ips
	}
	return append(ips, ip.Unmap().WithZone(""))
}

// maxAnnotatedIPs limits the IPs read from a pod's annotations. It allows for eight dual-stack networks. Without it,
// the 256 KiB annotation limit would let a pod claim about 87,000 IPs.
const maxAnnotatedIPs = 16

// parseAnnotatedIPs returns up to maxAnnotatedIPs IPs from the annotations with the given keys. Formats vary by CNI
// plugin, so it accepts common list delimiters and an optional prefix length, and skips invalid IPs.
func parseAnnotatedIPs(annotations map[string]string, keys []string) []netip.Addr {
	isDelimiter := func(r rune) bool { return strings.ContainsRune(", \t\n[]{}\"'", r) }
	var ips []netip.Addr
	for _, key := range keys {
		for token := range strings.FieldsFuncSeq(annotations[key], isDelimiter) {
			address, _, _ := strings.Cut(token, "/")
			ips = appendIP(ips, address)
			if len(ips) == maxAnnotatedIPs {
				return ips
			}
		}
	}
	return ips
}
