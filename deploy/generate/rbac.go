package main

import (
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/noderecovery"
)

// anyDelay enables a node recovery action. Its length does not affect the rules.
var anyDelay = &metav1.Duration{Duration: time.Second}

// rbacRule is an RBAC rule with an optional namespace. Without a namespace, it applies to the whole cluster.
type rbacRule struct {
	Namespace     string   `json:"namespace,omitempty"`
	APIGroups     []string `json:"apiGroups"`
	Resources     []string `json:"resources"`
	ResourceNames []string `json:"resourceNames,omitempty"`
	Verbs         []string `json:"verbs"`
}

// ruleSets holds the RBAC rules for each feature. The chart builds the keys from its values; see templates/_rbac_helpers.tpl.
type ruleSets map[string][]rbacRule

// rbacRules returns the content of files/rbac-rules.yaml. Rules for targets contain the placeholders GROUP, RESOURCE,
// NAMESPACE and NAMES, which the chart fills in.
func rbacRules() ruleSets {
	sets := ruleSets{}
	sets.add("nodes", status.NodeRules())
	sets.add("kernel", kernel.Rules())
	sets.add("kernelWindows", kernel.PolicyRules())
	sets.add("delegatedAuth", server.AccessRules())
	sets.add("crd", []kube.Rule{status.CRDRule(newPlaceholderTarget(status.Enforce))})
	sets.addTargetRules()
	sets.addRecoveryRules()
	sets.addInfrastructureRules()
	return sets
}

// add stores rules under key, in the format of files/rbac-rules.yaml.
func (s ruleSets) add(key string, rules []kube.Rule) {
	s[key] = make([]rbacRule, len(rules))
	for i, rule := range rules {
		s[key][i] = rbacRule{
			Namespace:     rule.Namespace,
			APIGroups:     rule.APIGroups,
			Resources:     rule.Resources,
			ResourceNames: rule.ResourceNames,
			Verbs:         rule.Verbs,
		}
	}
}

// addTargetRules adds the rules for each kind of target in each mode. Keys have the form "KIND MODE", followed by
// " named" if the target lists the names of its resources.
func (s ruleSets) addTargetRules() {
	// Entries in the status and in the metadata need different rules, so there is one example path for each.
	paths := map[string]document.FieldPath{
		"entries":          {"status", "nodes"},
		"metadata entries": {"metadata", "annotations"},
	}
	for _, mode := range []status.Mode{status.Enforce, status.Report} {
		for kind, path := range paths {
			key := kind + " " + string(mode)
			entries := newPlaceholderTarget(mode)
			entries.Paths = []document.EntryPath{{Path: path}}
			s.add(key, status.Rules(entries))
			entries.Names = []string{"NAMES"}
			s.add(key+" named", status.Rules(entries))
		}

		objects := newPlaceholderTarget(mode)
		objects.Objects = &status.Objects{}
		s.add("objects "+string(mode), status.Rules(objects))
	}
}

// newPlaceholderTarget returns a target whose namespace, group and resource are the placeholders that the chart fills in.
func newPlaceholderTarget(mode status.Mode) *status.Target {
	target := &status.Target{Mode: mode, Namespace: "NAMESPACE"}
	target.Resource.Group = "GROUP"
	target.Resource.Resource = "RESOURCE"
	return target
}

// addRecoveryRules adds the rules for each combination of mode and enabled node recovery actions.
func (s ruleSets) addRecoveryRules() {
	delays := []*metav1.Duration{nil, anyDelay} // an action without a delay is disabled
	for _, mode := range []status.Mode{status.Enforce, status.Report} {
		for _, taintAfter := range delays {
			for _, pruneAfter := range delays {
				s.addRecoveryPolicyRules(mode, config.NodeRecovery{
					Taint: config.TaintPolicy{After: taintAfter},
					Prune: config.PrunePolicy{After: pruneAfter},
				})
			}
		}
	}
}

// addRecoveryPolicyRules adds the rules of a nodeRecovery section under a key such as "nodeRecovery Enforce taint prune".
// It also adds a variant for the same section with clusterAPI.kubeconfig set, which reads Machines from another cluster.
func (s ruleSets) addRecoveryPolicyRules(mode status.Mode, recovery config.NodeRecovery) {
	key := "nodeRecovery " + string(mode)
	if recovery.Taint.After != nil {
		key += " taint"
	}
	if recovery.Prune.After != nil {
		key += " prune"
	}
	s.add(key, recoveryRules(mode, recovery))

	recovery.ClusterAPI.Kubeconfig = "KUBECONFIG" // the file is not read
	s.add(key+" externalClusterAPI", recoveryRules(mode, recovery))
}

// addInfrastructureRules adds the extra rules that node recovery needs for an infrastructure source.
func (s ruleSets) addInfrastructureRules() {
	recovery := config.NodeRecovery{Prune: config.PrunePolicy{After: anyDelay}} // sources need an enabled action
	baseCount := len(recoveryRules(status.Report, recovery))

	// The rules of the sources come last, so skipping the first baseCount rules leaves only the extra rules.
	resource := config.Resource{Group: "GROUP", Resource: "RESOURCE"}
	recovery.Infrastructure = []config.InfrastructureSource{{Namespace: "NAMESPACE", Resource: resource}}
	s.add("infrastructure", recoveryRules(status.Report, recovery)[baseCount:])
}

// recoveryRules returns the rules that an agent needs for a nodeRecovery section.
func recoveryRules(mode status.Mode, recovery config.NodeRecovery) []kube.Rule {
	cfg := config.Config{Mode: mode, NodeRecovery: &recovery}
	opts := cfg.RecoveryOptions("generate")
	return noderecovery.Rules(&opts)
}
