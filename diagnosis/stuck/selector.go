package stuck

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/validation"
)

// selectedHostname returns the value of the hostname label to which a node selector or affinity limits a pod. It returns "" if
// they allow several.
func selectedHostname(spec *corev1.PodSpec) (hostname string) {
	hostname = spec.NodeSelector[corev1.LabelHostname]
	if hostname != "" || spec.Affinity == nil || spec.Affinity.NodeAffinity == nil {
		return hostname
	}
	required := spec.Affinity.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution
	if required == nil {
		return ""
	}
	for _, term := range required.NodeSelectorTerms { // any of them suffices
		i := slices.IndexFunc(term.MatchExpressions, func(r corev1.NodeSelectorRequirement) bool {
			return r.Key == corev1.LabelHostname && r.Operator == corev1.NodeSelectorOpIn && len(r.Values) == 1
		})
		if i < 0 || (hostname != "" && hostname != term.MatchExpressions[i].Values[0]) {
			return ""
		}
		hostname = term.MatchExpressions[i].Values[0]
	}
	if len(hostname) > validation.DNS1123SubdomainMaxLength { // older API servers accept any value
		return ""
	}
	return hostname
}

// markSelectedNodes sets SelectedBy for the Nodes that take no pods, unless another Node with the same hostname does. It returns
// the other unscheduled pods that select a hostname, by that hostname, if no Node has it.
func (c *cluster) markSelectedNodes() (withoutNode map[string][]Pod) {
	waiting := map[string][]Pod{}
	for _, p := range c.pods[""] { // listed by namespace and name
		if p.selectedHostname != "" && p.isWorkload() && !p.terminating() {
			waiting[p.selectedHostname] = append(waiting[p.selectedHostname], Pod{Namespace: p.namespace, Name: p.name, Controller: p.controller})
		}
	}
	for _, n := range c.nodes {
		if !n.State.takesNoPods() {
			delete(waiting, n.hostname)
		}
	}
	for _, n := range c.nodes {
		n.SelectedBy = waiting[n.hostname]
	}
	for _, n := range c.nodes {
		delete(waiting, n.hostname)
	}
	return waiting
}
