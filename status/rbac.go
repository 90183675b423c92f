package status

import (
	"path"

	"github.com/unstale/unstale/status/kubeapi"
)

// NodeRules are the rules that every target needs: its keys' Nodes are listed now and then, and each is asked for
// before its key is removed.
func NodeRules() []kubeapi.Rule {
	return []kubeapi.Rule{kubeapi.Allow("", "", "nodes", "get", "list")}
}

// Rules are the rules that t needs beside NodeRules, and no wider.
func Rules(t *Target) []kubeapi.Rule {
	rules := ownRules(t)
	if t.LivesWith != nil {
		rules = append(rules, kubeapi.Allow(t.LivesWith.Namespace, "", "pods", "list"))
	}
	return rules
}

func ownRules(t *Target) []kubeapi.Rule {
	group, resource := t.Resource.Group, t.Resource.Resource
	if t.Objects != nil {
		verbs := []string{"list", "delete"}
		if t.Mode == Report {
			verbs = verbs[:1]
		}
		// Which pod wrote an object is its commonest owner, and an object stays while its owner may exist.
		return []kubeapi.Rule{kubeapi.Allow(t.Namespace, group, resource, verbs...),
			kubeapi.Allow(t.Namespace, "", "pods", "get")}
	}
	var rules []kubeapi.Rule
	switch {
	case len(t.Names) == 0:
		rules = append(rules, kubeapi.Allow(t.Namespace, group, resource, "get", "list"))
	case t.namesAll():
		rules = append(rules, kubeapi.Allow(t.Namespace, group, resource, "get"))
	default: // RBAC cannot limit a list to names (but for one, with a field selector)
		rules = append(rules, kubeapi.Allow(t.Namespace, group, resource, "get"),
			kubeapi.Allow(t.Namespace, group, resource, "list"))
	}
	rules[0].ResourceNames = t.Names
	if t.Mode != Report {
		patch := kubeapi.Allow(t.Namespace, group, path.Join(resource, t.Subresource()), "patch")
		patch.ResourceNames = t.Names
		rules = append(rules, patch)
	}
	return rules
}
