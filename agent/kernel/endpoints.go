package kernel

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/rest"
	"k8s.io/utils/ptr"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/backend"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/status/kube"
)

var endpointSlices = discoveryv1.SchemeGroupVersion.WithResource("endpointslices")

const watchTimeout = 5 * time.Minute

// sliceWatcher copies the cluster's EndpointSlices to an Index. An informer would hold a whole list in memory, and would
// not tell when its watch is interrupted.
type sliceWatcher struct {
	api         *kube.Client
	watchClient *rest.RESTClient
	index       *backend.Index
}

// run lists and watches until ctx is canceled. It lists again only if the API server cannot resume the watch.
func (w *sliceWatcher) run(ctx context.Context) {
	ctx = kube.WithoutLogging(ctx)
	var version string
	delay := time.Second
	for ctx.Err() == nil {
		var err error
		listed := version == ""
		if listed {
			version, err = w.list(ctx)
		}
		started := time.Now()
		if err == nil {
			version, err = w.watch(ctx, version, listed)
		}
		if time.Since(started) > delay {
			delay = time.Second
		}
		if err == nil || ctx.Err() != nil {
			continue
		}

		state := v1alpha1.Unavailable
		if apierrors.IsForbidden(err) {
			state = v1alpha1.Forbidden
		}
		w.index.Interrupt(dataplane.Errorf(state, "%v", kube.Explain(err, Rules()...)))
		if apierrors.IsResourceExpired(err) || apierrors.IsGone(err) || apierrors.HasStatusCause(err, metav1.CauseTypeResourceVersionTooLarge) {
			version = ""
		}
		if errors.Is(err, backend.ErrTooLarge) {
			version, delay = "", watchTimeout // the next list probably fails too
		}
		_ = sleep.For(ctx, wait.Jitter(delay, 1))
		delay = min(2*delay, 30*time.Second)
	}
}

// list replaces the slices in the index one at a time, and returns the resource version of the list.
func (w *sliceWatcher) list(ctx context.Context) (string, error) {
	keys := map[string]bool{}
	// All agents list at once after a restart of the API server, so use its cache, from which the watch is served anyway.
	opts := metav1.ListOptions{ResourceVersion: "0"}
	version, err := kube.EachProtobuf(ctx, w.api, kube.Ref{Resource: endpointSlices}, opts, func(s *discoveryv1.EndpointSlice) error {
		keys[sliceKey(s)] = true
		return w.index.Set(sliceKey(s), convertSlice(s))
	})
	if err != nil {
		return "", err
	}
	w.index.Retain(keys)
	return version, nil
}

// watch applies the changes since version until the watch ends, and returns the last version that it saw.
func (w *sliceWatcher) watch(ctx context.Context, version string, listed bool) (string, error) {
	timeout := wait.Jitter(watchTimeout, 1)
	ctx, cancel := context.WithTimeout(ctx, timeout+kube.RequestTimeout)
	defer cancel()
	opts := metav1.ListOptions{Watch: true, ResourceVersion: version, AllowWatchBookmarks: true, TimeoutSeconds: new(int64(timeout.Seconds()))}
	events, err := w.watchClient.Get().Resource(endpointSlices.Resource).MaxRetries(0).
		SpecificallyVersionedParams(&opts, metav1.ParameterCodec, metav1.SchemeGroupVersion).Watch(ctx)
	if err != nil {
		return version, fmt.Errorf("watch EndpointSlices: %w", err)
	}
	defer events.Stop()

	// The API server does not signal when it has replayed the missed events, and client-go turns some connection errors
	// into a watch that ends at once. A resumed watch therefore counts only after a second.
	settling := time.After(time.Second)
	if listed {
		w.index.MarkCurrent()
	}
	for {
		select {
		case <-settling:
			settling = nil
			w.index.MarkCurrent()
		case event, open := <-events.ResultChan():
			slice, isSlice := event.Object.(*discoveryv1.EndpointSlice)
			switch {
			case !open && settling == nil && ctx.Err() == nil:
				return version, nil
			case !open:
				return version, errors.New("watch EndpointSlices: the connection was lost")
			case !isSlice:
				return version, fmt.Errorf("watch EndpointSlices: %w", apierrors.FromObject(event.Object))
			case event.Type == watch.Deleted:
				err = w.index.Set(sliceKey(slice), backend.Slice{})
			case event.Type != watch.Bookmark:
				err = w.index.Set(sliceKey(slice), convertSlice(slice))
			case settling == nil:
				w.index.MarkCurrent()
			}
			if err != nil {
				return version, err
			}
			version = slice.ResourceVersion
		}
	}
}

func sliceKey(s *discoveryv1.EndpointSlice) string { return s.Namespace + "/" + s.Name }

var protocolNumbers = map[corev1.Protocol]uint8{corev1.ProtocolTCP: 6, corev1.ProtocolUDP: 17, corev1.ProtocolSCTP: 132}

func convertSlice(s *discoveryv1.EndpointSlice) backend.Slice {
	slice := backend.Slice{Endpoints: make([]backend.Endpoint, 0, len(s.Endpoints))}
	// Only this controller takes addresses from the pods that it refers to. The mirroring controller copies what a user wrote.
	slice.Unmanaged = s.Labels[discoveryv1.LabelManagedBy] != "endpointslice-controller.k8s.io"
	_, isHeadless := s.Labels[corev1.IsHeadlessService]
	if name := s.Labels[discoveryv1.LabelServiceName]; name != "" && !isHeadless {
		slice.Service = s.Namespace + "/" + name
	}
	for _, port := range s.Ports {
		if port.Port != nil {
			protocol := protocolNumbers[ptr.Deref(port.Protocol, corev1.ProtocolTCP)]
			slice.Ports = append(slice.Ports, backend.Port{Protocol: protocol, Number: uint16(*port.Port)})
		}
	}

	for _, endpoint := range s.Endpoints {
		var pod podip.PodRef
		ref := endpoint.TargetRef
		refersToPod := ref != nil && ref.Kind == "Pod" && ref.UID != ""
		// The author of a slice must not choose what is read in other namespaces.
		if refersToPod && ref.Namespace == s.Namespace {
			// A static pod, which is named after its node, keeps running when its mirror pod is deleted.
			if endpoint.NodeName == nil || !strings.HasSuffix(ref.Name, "-"+*endpoint.NodeName) {
				pod = podip.PodRef{Namespace: s.Namespace, Name: ref.Name, UID: string(ref.UID)}
			}
		}
		// With publishNotReadyAddresses, an endpoint stays ready on a dead node. A mirrored endpoint has only that condition.
		serving := ptr.Deref(endpoint.Conditions.Serving, ptr.Deref(endpoint.Conditions.Ready, true))
		for _, address := range endpoint.Addresses {
			if ip, err := netip.ParseAddr(address); err == nil { // not an FQDN
				slice.Endpoints = append(slice.Endpoints, backend.Endpoint{IP: ip.Unmap(), Pod: pod, NotServing: !serving})
			}
		}
	}
	return slice
}

// getBackend implements backend.Collector.GetPod.
func (c *podClient) getBackend(ctx context.Context, ref podip.PodRef) (*podip.Pod, error) {
	var pod corev1.Pod
	err := c.getObject(ctx, kube.Ref{Resource: kube.Pods, Namespace: ref.Namespace, Name: ref.Name}, &pod)
	switch {
	case kube.IsNotFound(err):
		return nil, nil
	case err != nil:
		return nil, kube.Explain(err, Rules()...)
	case pod.Name != ref.Name || pod.UID == "":
		return nil, fmt.Errorf("get pod %s: the response is not that pod", ref)
	}
	current := convertPod(&pod, nil)
	if len(current.IPs) < len(pod.Status.PodIPs) { // convertPod skips an invalid IP, which would then look released
		return nil, fmt.Errorf("get pod %s: status.podIPs has an invalid IP: %v", ref, pod.Status.PodIPs)
	}
	return &current, nil
}

// EndpointPods returns the pods under which any EndpointSlice lists ip. See backend.Index.Pods.
func (c *podClient) EndpointPods(_ context.Context, ip netip.Addr) ([]podip.PodRef, error) {
	return c.slices.index.Pods(ip)
}

// listEndpointsOnce returns a function like EndpointPods that needs no watch: its first call lists the slices. It
// remembers its answers, because each takes a pass over all endpoints, and is not safe for concurrent use.
func (c *podClient) listEndpointsOnce() func(context.Context, netip.Addr) ([]podip.PodRef, error) {
	var once sync.Once
	listed := map[netip.Addr][]podip.PodRef{}
	return func(ctx context.Context, ip netip.Addr) ([]podip.PodRef, error) {
		once.Do(func() {
			if _, err := c.slices.list(ctx); err != nil {
				c.slices.index.Interrupt(kube.Explain(err, Rules()...))
				return
			}
			c.slices.index.MarkCurrent()
		})
		if pods, ok := listed[ip]; ok {
			return pods, nil
		}
		pods, err := c.EndpointPods(ctx, ip)
		if len(pods) > 0 {
			listed[ip] = pods
		}
		return pods, err
	}
}
