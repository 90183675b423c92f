package status

import (
	"path"
	"strings"

	"github.com/unstale/unstale/status/kube"
)

// NodeRules returns the RBAC rules that every target needs to watch Nodes and confirm their deletion.
func NodeRules() []kube.Rule {
	return []kube.Rule{kube.Allow("", "", "nodes", "get", "list", "watch")}
}

// Rules returns the minimal RBAC rules that t needs in addition to NodeRules.
func Rules(t *Target) []kube.Rule {
	if t.Objects != nil {
		return objectRules(t)
	}
	return entryRules(t)
}

// CRDRule returns the rule that CheckLossless needs for the target's resource. Rules includes it where necessary.
func CRDRule(t *Target) kube.Rule {
	rule := kube.Allow("", crds.Group, crds.Resource, "get")
	rule.ResourceNames = []string{t.Resource.GroupResource().String()}
	return rule
}

// objectRules returns the rules for a target of per-node objects.
func objectRules(t *Target) []kube.Rule {
	rule := kube.Allow(t.Namespace, t.Resource.Group, t.Resource.Resource, "list")
	if t.Mode == Enforce {
		// The CLI gets each object for its undo record. That reveals no more than a list does.
		rule.Verbs = append(rule.Verbs, "get", "delete")
	}
	// An object is kept unless its owners are known to be deleted, and most owners are pods.
	return []kube.Rule{rule, kube.Allow(t.Namespace, "", "pods", "get")}
}

// entryRules returns the rules for a target of entries, limited to its resource names where possible.
func entryRules(t *Target) []kube.Rule {
	group, resource := t.Resource.Group, t.Resource.Resource
	hasNames := len(t.Names) > 0

	read := kube.Allow(t.Namespace, group, resource, "get")
	read.ResourceNames = t.Names
	if !hasNames {
		read.Verbs = append(read.Verbs, "list")
	}
	rules := []kube.Rule{read}

	if hasNames && t.FixedKeys() == nil {
		// If the target has no namespace, or has a label selector, only a list can find the named resources. The list
		// needs its own rule, because resourceNames cannot restrict a list.
		rules = append(rules, kube.Allow(t.Namespace, group, resource, "list"))
	}
	if t.Mode == Enforce {
		patch := kube.Allow(t.Namespace, group, path.Join(resource, t.Subresource()), "patch")
		patch.ResourceNames = t.Names
		rules = append(rules, patch)
		if strings.Contains(group, ".") { // as in the group of every CRD
			rules = append(rules, CRDRule(t))
		}
	}
	return rules
}
