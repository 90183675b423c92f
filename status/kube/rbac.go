package kube

import (
	"fmt"
	"strings"

	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// Rule is an RBAC rule for a Role in Namespace, or for a ClusterRole if Namespace is empty.
type Rule struct {
	Namespace string
	rbacv1.PolicyRule
}

// Allow returns the rule that grants verbs on a resource. An empty namespace means all namespaces.
func Allow(namespace, group, resource string, verbs ...string) Rule {
	return Rule{
		Namespace:  namespace,
		PolicyRule: rbacv1.PolicyRule{APIGroups: []string{group}, Resources: []string{resource}, Verbs: verbs},
	}
}

// ClusterUIDRule returns the rule that Client.ClusterUID needs.
func ClusterUIDRule() Rule {
	rule := Allow("", "", "namespaces", "get")
	rule.ResourceNames = []string{metav1.NamespaceSystem}
	return rule
}

// String returns the rule as one line of YAML, followed by the kind of role that it belongs in.
func (r Rule) String() string {
	fields := fmt.Sprintf("apiGroups: %s, resources: %s, verbs: %s", formatList(r.APIGroups), formatList(r.Resources), formatList(r.Verbs))
	if len(r.ResourceNames) > 0 {
		fields += ", resourceNames: " + formatList(r.ResourceNames)
	}
	role := "ClusterRole"
	if r.Namespace != "" {
		role = "Role in namespace " + r.Namespace
	}
	return fmt.Sprintf("{%s} in a %s", fields, role)
}

// formatList returns items as a YAML list on one line, such as ["get", "list"].
func formatList(items []string) string {
	quoted := make([]string, len(items))
	for i, item := range items {
		quoted[i] = fmt.Sprintf("%q", item)
	}
	return "[" + strings.Join(quoted, ", ") + "]"
}
