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

// Rules returns the RBAC rules that t needs in addition to NodeRules. They allow writes only in Enforce mode.
func Rules(t *Target) []kube.Rule {
	rules := resourceRules(t)
	if t.Mode == Enforce && strings.Contains(t.Resource.Group, ".") { // as in the group of every CRD
		// CheckLossless reads the CRD before each batch.
		readCRD := kube.Allow("", crds.Group, crds.Resource, "get")
		readCRD.ResourceNames = []string{t.Resource.GroupResource().String()}
		rules = append(rules, readCRD)
	}
	return rules
}

func resourceRules(t *Target) []kube.Rule {
	group, resource := t.Resource.Group, t.Resource.Resource
	if t.Objects != nil {
		rule := kube.Allow(t.Namespace, group, resource, "list")
		if t.Mode == Enforce {
			// A get shows whether a deletion without a response has succeeded, and reads the content for a backup or an undo file.
			// It reveals no more than a list does.
			rule.Verbs = append(rule.Verbs, "get", "delete")
		}
		rules := []kube.Rule{rule}
		if t.ChecksStorage() {
			for _, r := range StorageCheckResources(t.Namespace) {
				rules = append(rules, kube.Allow(t.Namespace, r.Group, r.Resource, "list"))
			}
		}
		return rules
	}

	// resourceNames cannot restrict a list.
	read := kube.Allow(t.Namespace, group, resource, "get", "list")
	if t.FixedKeys() != nil {
		read.Verbs = []string{"get"}
		read.ResourceNames = t.Names
	}
	if t.Mode != Enforce {
		return []kube.Rule{read}
	}

	patch := kube.Allow(t.Namespace, group, path.Join(resource, t.Subresource()), "patch")
	patch.ResourceNames = t.Names
	return []kube.Rule{read, patch}
}
