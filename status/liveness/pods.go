package liveness

import (
	"context"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

const (
	// nonTerminal is the field selector for pods that have not finished.
	nonTerminal = "status.phase!=Succeeded,status.phase!=Failed"
	// podPageSize is small because a page holds full, unstructured pods.
	podPageSize = 100
)

// podAPI reads the pods that a target selects.
type podAPI struct {
	client   *kube.Client
	selector status.PodSelector
}

// podRecord replaces a pod in a list, because the Reflector holds all pages until the list is complete.
type podRecord struct {
	metav1.PartialObjectMetadata
	record record
}

// ListWithContext returns one page of the selected pods that have not finished. To save memory, each pod is replaced
// with a podRecord.
func (a podAPI) ListWithContext(ctx context.Context, opts metav1.ListOptions) (runtime.Object, error) {
	opts.LabelSelector = a.selector.LabelSelector
	opts.FieldSelector = nonTerminal
	opts.Limit = podPageSize
	pods, err := a.client.Dynamic.Resource(kube.Pods).Namespace(a.selector.Namespace).List(ctx, opts)
	if err != nil {
		return nil, fmt.Errorf("list pods: %w", err)
	}

	list := &metav1.List{ListMeta: metav1.ListMeta{ResourceVersion: pods.GetResourceVersion(), Continue: pods.GetContinue()}}
	for _, pod := range pods.Items {
		r, err := a.toRecord(&pod)
		if err != nil {
			return nil, err
		}
		item := &podRecord{record: r}
		item.Name = pod.GetName()
		item.UID = pod.GetUID()
		list.Items = append(list.Items, runtime.RawExtension{Object: item})
	}
	return list, nil
}

func (a podAPI) WatchWithContext(ctx context.Context, opts metav1.ListOptions) (watch.Interface, error) {
	opts.LabelSelector = a.selector.LabelSelector
	opts.FieldSelector = nonTerminal
	w, err := a.client.Dynamic.Resource(kube.Pods).Namespace(a.selector.Namespace).Watch(ctx, opts)
	if err != nil {
		return nil, fmt.Errorf("watch pods: %w", err)
	}
	return w, nil
}

// toRecord returns the record for a pod, which keeps the names of the pod and of its node alive. obj is a *podRecord
// from a list, or an unstructured pod.
func (podAPI) toRecord(obj any) (record, error) {
	switch obj := obj.(type) {
	case *podRecord:
		return obj.record, nil
	case *unstructured.Unstructured:
		var pod corev1.Pod
		if err := runtime.DefaultUnstructuredConverter.FromUnstructured(obj.Object, &pod); err != nil {
			return record{}, fmt.Errorf("decode pod %s: %w", obj.GetName(), err)
		}
		// The pod's own name counts because some resources are keyed by it.
		names := append([]string{pod.Name}, nodeNames(&pod.Spec)...)
		// The cache is trusted only while it holds a stable pod: one that is scheduled and not terminating.
		stable := pod.Spec.NodeName != "" && pod.DeletionTimestamp == nil
		return record{names: names, stable: stable}, nil
	}
	return record{}, fmt.Errorf("unexpected object of type %T", obj)
}

// nodeNames returns the nodes that a pod runs on or waits for. For a scheduled pod, that is spec.nodeName. For an
// unscheduled pod, it is every Node name and hostname in the node selector and the required node affinity. The result
// may include an empty string.
func nodeNames(spec *corev1.PodSpec) []string {
	if spec.NodeName != "" {
		return []string{spec.NodeName}
	}
	names := []string{spec.NodeSelector[corev1.LabelHostname]}
	if spec.Affinity == nil || spec.Affinity.NodeAffinity == nil {
		return names
	}
	required := spec.Affinity.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution
	if required == nil {
		return names
	}
	for _, term := range required.NodeSelectorTerms {
		for _, requirement := range slices.Concat(term.MatchFields, term.MatchExpressions) {
			identifiesNode := requirement.Key == metav1.ObjectNameField || requirement.Key == corev1.LabelHostname
			if identifiesNode && requirement.Operator == corev1.NodeSelectorOpIn {
				names = append(names, requirement.Values...)
			}
		}
	}
	return names
}

// exists reports whether a selected pod has the given name, runs on the node of that name, or is waiting for that node.
func (a podAPI) exists(ctx context.Context, name string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(kube.CheckTimeout))
	defer cancel()

	// Unscheduled pods come first, so that a pod that is scheduled between the requests is found on its node.
	found, err := a.hasPodWaitingFor(ctx, name)
	if found || err != nil {
		return found, err
	}
	found, err = a.hasPodWithField(ctx, "spec.nodeName", name)
	if found || err != nil {
		return found, err
	}
	return a.hasPodWithField(ctx, metav1.ObjectNameField, name)
}

// hasPodWaitingFor reports whether a selected pod is not scheduled yet, and requires the given node.
func (a podAPI) hasPodWaitingFor(ctx context.Context, node string) (bool, error) {
	pods := kube.Ref{Resource: kube.Pods, Namespace: a.selector.Namespace}
	unscheduled := metav1.ListOptions{LabelSelector: a.selector.LabelSelector, FieldSelector: nonTerminal + ",spec.nodeName="}
	found := false
	err := kube.Each(ctx, a.client, pods, unscheduled, func(pod *corev1.Pod) error {
		if slices.Contains(nodeNames(&pod.Spec), node) {
			found = true
		}
		return nil
	})
	return found, err
}

// hasPodWithField reports whether a selected pod that has not finished matches the field selector field=value.
func (a podAPI) hasPodWithField(ctx context.Context, field, value string) (bool, error) {
	pods := kube.Ref{Resource: kube.Pods, Namespace: a.selector.Namespace}
	opts := metav1.ListOptions{
		LabelSelector: a.selector.LabelSelector,
		FieldSelector: nonTerminal + "," + fields.OneTermEqualSelector(field, value).String(),
	}
	found := false
	err := kube.EachMetadata(ctx, a.client, pods, opts, func(*metav1.PartialObjectMetadata) error {
		found = true
		return kube.ErrStop
	})
	return found, err
}

func (a podAPI) emptyError() error {
	return status.Errorf(status.Invalid,
		"the selector %s matches no pod that is scheduled and not terminating; were the pods' labels renamed?",
		a.selector.LabelSelector)
}
