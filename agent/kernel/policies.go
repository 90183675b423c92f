package kernel

import (
	"context"
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/kube"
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
func (c *podClient) ListPoliciesForPod(ctx context.Context, ref podip.PodRef) ([]string, error) {
	pod, err := c.api.GetMetadata(ctx, kube.Ref{Resource: kube.Pods, Namespace: ref.Namespace, Name: ref.Name})
	if err != nil {
		return nil, kube.Explain(err)
	}
	if string(pod.UID) != ref.UID {
		return nil, fmt.Errorf("get labels of pod %s: it was replaced by a pod with the same name", ref)
	}

	var names []string
	collection := kube.Ref{Resource: networkPolicies, Namespace: ref.Namespace}
	err = kube.Each(ctx, c.api, collection, metav1.ListOptions{}, func(policy *networkPolicy) error {
		selector, err := metav1.LabelSelectorAsSelector(&policy.Spec.PodSelector)
		if err != nil {
			return err
		}
		if selector.Matches(labels.Set(pod.Labels)) {
			names = append(names, policy.Metadata.Name)
		}
		return nil
	})
	if err != nil {
		return nil, kube.Explain(err)
	}
	return names, nil
}
