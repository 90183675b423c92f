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
	podDeleted podPhase = iota // also the phase of a pod that never existed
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

// startService creates an empty EndpointSlice for the named Service in the default namespace, and starts a worker that
// maintains the Service's slices until close.
func startService(client dynamic.Interface, name string) (*service, error) {
	s := &service{
		name:   name,
		client: client.Resource(endpointSlices).Namespace(metav1.NamespaceDefault),
		pods:   map[int]pod{},
	}
	if err := s.writeSlice(0); err != nil {
		return nil, fmt.Errorf("create an EndpointSlice for Service %s: %w", name, err)
	}
	s.queue = workqueue.NewTypedDelayingQueue[int]()
	s.worker.Go(s.runWorker)
	return s, nil
}

// runWorker writes the queued EndpointSlices until the queue is shut down. It retries a failed write after sliceDelay.
func (s *service) runWorker() {
	for {
		index, shutdown := s.queue.Get()
		if shutdown {
			return
		}
		if err := s.writeSlice(index); err != nil {
			s.queue.AddAfter(index, sliceDelay)
		}
		s.queue.Done(index)
	}
}

// close stops the worker, and waits for the worker to exit. It leaves the EndpointSlices in place. A Fleet with static
// peers has a nil service, so close does nothing if s is nil.
func (s *service) close() {
	if s != nil {
		s.queue.ShutDown()
		s.worker.Wait()
	}
}

// setPhase records the phase of an agent's pod, and schedules an update of the pod's EndpointSlice. A Fleet with static
// peers has a nil service, so setPhase does nothing if s is nil.
func (s *service) setPhase(agentNumber int, node string, phase podPhase) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()

	// An agent also reports readiness after each reload, which must not revive a terminating or deleted pod.
	if phase == podReady && s.pods[agentNumber].phase != podStarting {
		return
	}
	s.pods[agentNumber] = pod{node: node, phase: phase}

	// Agents are numbered from 1, so slice 0 holds the numbers 1 to endpointsPerSlice. Deleting a Node that never had an
	// agent passes the number 0, which causes a harmless rewrite of slice 0.
	sliceIndex := max(agentNumber-1, 0) / endpointsPerSlice
	s.queue.AddAfter(sliceIndex, sliceDelay)
}

// writeSlice creates or overwrites the Service's EndpointSlice with the given index. The slice is named SERVICE-INDEX.
// Its endpoints reflect the current phases of its pods.
func (s *service) writeSlice(index int) error {
	slice := &discoveryv1.EndpointSlice{AddressType: discoveryv1.AddressTypeIPv4, Endpoints: s.listEndpoints(index)}
	slice.SetGroupVersionKind(discoveryv1.SchemeGroupVersion.WithKind("EndpointSlice"))
	slice.Name = fmt.Sprintf("%s-%d", s.name, index)
	slice.Labels = map[string]string{discoveryv1.LabelServiceName: s.name}
	content, err := runtime.DefaultUnstructuredConverter.ToUnstructured(slice)
	if err != nil {
		return err
	}
	object := &unstructured.Unstructured{Object: content}

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	_, err = s.client.Update(ctx, object, metav1.UpdateOptions{})
	if apierrors.IsNotFound(err) {
		_, err = s.client.Create(ctx, object, metav1.CreateOptions{})
	}
	return err
}

// listEndpoints returns an endpoint for each existing pod of an EndpointSlice. Slice 0 holds the agents numbered 1 to
// endpointsPerSlice, and so on.
func (s *service) listEndpoints(sliceIndex int) []discoveryv1.Endpoint {
	s.mu.Lock()
	defer s.mu.Unlock()

	var endpoints []discoveryv1.Endpoint
	firstNumber := sliceIndex*endpointsPerSlice + 1
	for number := firstNumber; number < firstNumber+endpointsPerSlice; number++ {
		agentPod := s.pods[number]
		if agentPod.phase == podDeleted { // the zero value, so this also skips unused numbers
			continue
		}
		endpoints = append(endpoints, discoveryv1.Endpoint{
			Addresses: []string{agentIP(number).String()},
			NodeName:  &agentPod.node,
			Conditions: discoveryv1.EndpointConditions{
				Ready:       ptr.To(true), // always true with publishNotReadyAddresses
				Serving:     ptr.To(agentPod.phase == podReady),
				Terminating: ptr.To(agentPod.phase == podTerminating),
			},
		})
	}
	return endpoints
}

// agentIP returns the IP of an agent: its number, as an offset into 10.0.0.0/16. Agents are numbered from 1.
func agentIP(number int) netip.Addr {
	return netip.AddrFrom4([4]byte{10, 0, byte(number >> 8), byte(number)})
}
