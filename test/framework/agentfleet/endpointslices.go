package agentfleet

import (
	"context"
	"fmt"
	"net/netip"
	"sync"
	"time"

	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/util/workqueue"
	"k8s.io/utils/ptr"
)

const (
	// endpointsPerSlice is the default of kube-controller-manager's --max-endpoints-per-slice.
	endpointsPerSlice = 100
	// sliceDelay batches the updates of an EndpointSlice, which therefore lags as it does in a cluster.
	sliceDelay = 250 * time.Millisecond
)

var endpointSlices = discoveryv1.SchemeGroupVersion.WithResource("endpointslices")

// podPhase is the state of an agent's simulated pod.
type podPhase int

const (
	podDeleted podPhase = iota
	podStarting
	podReady
	podTerminating
)

type pod struct {
	node  string
	phase podPhase
}

// service simulates the EndpointSlice controller for a Service that publishes unready addresses. setPhase and close
// do nothing on a nil service.
type service struct {
	name   string
	client dynamic.ResourceInterface
	queue  workqueue.TypedDelayingInterface[int] // indexes of the slices to write
	worker sync.WaitGroup

	mu   sync.Mutex
	pods map[int]pod // by agent number
}

// startService creates an empty EndpointSlice in the default namespace, and maintains the slices until close.
func startService(client dynamic.Interface, name string) (*service, error) {
	s := &service{name: name, client: client.Resource(endpointSlices).Namespace(metav1.NamespaceDefault), pods: map[int]pod{}}
	if err := s.writeSlice(0); err != nil {
		return nil, fmt.Errorf("create an EndpointSlice for Service %s: %w", name, err)
	}
	s.queue = workqueue.NewTypedDelayingQueue[int]()
	s.worker.Go(func() {
		for index, shutdown := s.queue.Get(); !shutdown; index, shutdown = s.queue.Get() {
			if s.writeSlice(index) != nil {
				s.queue.AddAfter(index, sliceDelay)
			}
			s.queue.Done(index)
		}
	})
	return s, nil
}

func (s *service) close() {
	if s != nil {
		s.queue.ShutDown()
		s.worker.Wait()
	}
}

// setPhase records the phase of a pod, and schedules an update of its EndpointSlice. A change to podReady is ignored
// unless the pod is starting.
func (s *service) setPhase(number int, node string, phase podPhase) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if phase != podReady || s.pods[number].phase == podStarting {
		s.pods[number] = pod{node, phase}
		s.queue.AddAfter(max(number-1, 0)/endpointsPerSlice, sliceDelay)
	}
}

// writeSlice creates or updates the EndpointSlice with the given index from the current pod phases.
func (s *service) writeSlice(index int) error {
	slice := &discoveryv1.EndpointSlice{AddressType: discoveryv1.AddressTypeIPv4}
	slice.SetGroupVersionKind(discoveryv1.SchemeGroupVersion.WithKind("EndpointSlice"))
	slice.Name = fmt.Sprintf("%s-%d", s.name, index)
	slice.Labels = map[string]string{discoveryv1.LabelServiceName: s.name}
	s.mu.Lock()
	for i := range endpointsPerSlice {
		number := index*endpointsPerSlice + i + 1
		if p := s.pods[number]; p.phase != podDeleted {
			slice.Endpoints = append(slice.Endpoints, discoveryv1.Endpoint{
				Addresses: []string{agentIP(number).String()},
				NodeName:  &p.node,
				Conditions: discoveryv1.EndpointConditions{
					Ready: ptr.To(true), Serving: ptr.To(p.phase == podReady), Terminating: ptr.To(p.phase == podTerminating),
				},
			})
		}
	}
	s.mu.Unlock()

	content, err := runtime.DefaultUnstructuredConverter.ToUnstructured(slice)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	object := &unstructured.Unstructured{Object: content}
	_, err = s.client.Update(ctx, object, metav1.UpdateOptions{})
	if apierrors.IsNotFound(err) {
		_, err = s.client.Create(ctx, object, metav1.CreateOptions{})
	}
	return err
}

// agentIP returns the IP of an agent. Agents are numbered from 1.
func agentIP(number int) netip.Addr {
	return netip.AddrFrom4([4]byte{10, 0, byte(number >> 8), byte(number)})
}
