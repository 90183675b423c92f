package agentfleet

import (
	"context"
	"fmt"

	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
)

// endpointsPerSlice is the default of kube-controller-manager's --max-endpoints-per-slice.
const endpointsPerSlice = 100

var endpointSlices = discoveryv1.SchemeGroupVersion.WithResource("endpointslices")

// writeLastSlice writes the EndpointSlice of the last of the agents, as the EndpointSlice controller would.
func (f *Fleet) writeLastSlice(ctx context.Context, agents []*instance) error {
	index := (len(agents) - 1) / endpointsPerSlice
	slice := &discoveryv1.EndpointSlice{AddressType: discoveryv1.AddressTypeIPv4}
	slice.SetGroupVersionKind(discoveryv1.SchemeGroupVersion.WithKind("EndpointSlice"))
	slice.Name = fmt.Sprintf("%s-%d", f.options.Service.Name, index)
	slice.Labels = map[string]string{discoveryv1.LabelServiceName: f.options.Service.Name}
	for _, inst := range agents[index*endpointsPerSlice:] {
		slice.Endpoints = append(slice.Endpoints, discoveryv1.Endpoint{
			Addresses:  []string{inst.ip},
			NodeName:   &inst.node,
			Conditions: discoveryv1.EndpointConditions{Ready: new(true), Serving: new(true)},
		})
	}
	content, err := runtime.DefaultUnstructuredConverter.ToUnstructured(slice)
	if err != nil {
		return err
	}
	client := f.client.Resource(endpointSlices).Namespace(f.options.Service.Namespace)
	_, err = client.Apply(ctx, slice.Name, &unstructured.Unstructured{Object: content}, metav1.ApplyOptions{FieldManager: "agentfleet"})
	return err
}
