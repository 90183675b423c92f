package kernel

import (
	"context"
	"encoding/json"
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/kubeapi"
)

// networkPolicy holds the NetworkPolicy fields needed to match pods.
type networkPolicy struct {
	Metadata metav1.ObjectMeta `json:"metadata"`
	Spec     struct {
		PodSelector metav1.LabelSelector `json:"podSelector"`
	} `json:"spec"`
}

var networkPolicies = schema.GroupVersionResource{Group: "networking.k8s.io", Version: "v1", Resource: "networkpolicies"}

// ListPoliciesForPod returns the names of the NetworkPolicies that currently select the pod. It fails if the pod has
// been deleted or replaced, or if a policy has an invalid selector.
func (p *podClient) ListPoliciesForPod(ctx context.Context, ref podip.PodRef) ([]string, error) {
	var pod metav1.PartialObjectMetadata
	name := types.NamespacedName{Namespace: ref.Namespace, Name: ref.Name}
	if err := p.api.Read(ctx, kubeapi.BriefGet(podsResource, name, true), &pod); err != nil {
		return nil, kubeapi.Explain(err)
	}
	if string(pod.UID) != ref.UID {
		return nil, fmt.Errorf("get labels of pod %s: it was replaced by a pod with the same name", ref)
	}
	l := kubeapi.Listing{Resource: networkPolicies, Namespace: ref.Namespace, Full: true, Page: 500}
	names, err := kubeapi.List(ctx, p.api, l, func(d *json.Decoder) (string, error) {
		var policy networkPolicy
		if err := d.Decode(&policy); err != nil {
			return "", err
		}
		selector, err := metav1.LabelSelectorAsSelector(&policy.Spec.PodSelector)
		if err == nil && !selector.Matches(labels.Set(pod.Labels)) {
			err = kubeapi.ErrSkipped
		}
		return policy.Metadata.Name, err
	})
	return names, kubeapi.Explain(err)
}
