package main

import (
	"time"

	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/noderecovery"
)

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
	sets.addTargetRules()
	sets.addLivenessSourceRules()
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

// addLivenessSourceRules adds the extra rules that a target needs if its liveness source is pods.
func (s ruleSets) addLivenessSourceRules() {
	target := newPlaceholderTarget(status.Report)
	// The additional rules are the same for every kind of target, so any kind will do.
	target.Objects = &status.Objects{}
	baseCount := len(status.Rules(target))

	// status.Rules puts the rules of the liveness source last, so skipping the first baseCount rules leaves only the
	// extra rules.
	target.LivenessSource = &status.PodSelector{Namespace: "NAMESPACE"}
	s.add("livenessSource pods", status.Rules(target)[baseCount:])
}

// newPlaceholderTarget returns a target whose namespace, group and resource are the placeholders that the chart fills in.
func newPlaceholderTarget(mode status.Mode) *status.Target {
	target := &status.Target{Mode: mode, Namespace: "NAMESPACE"}
	target.Resource.Group = "GROUP"
	target.Resource.Resource = "RESOURCE"
	return target
}

// addRecoveryRules adds the rules for each combination of node recovery options, with keys such as
// "nodeRecovery Enforce taint prune".
func (s ruleSets) addRecoveryRules() {
	// The rules depend only on whether an action is enabled. Any positive duration enables an action.
	disabledAndEnabled := []time.Duration{0, time.Second}
	for _, mode := range []status.Mode{status.Enforce, status.Report} {
		for _, taintAfter := range disabledAndEnabled {
			for _, pruneAfter := range disabledAndEnabled {
				policy := noderecovery.Policy{TaintAfter: taintAfter, PruneAfter: pruneAfter}
				s.addRecoveryPolicyRules(mode, policy)
			}
		}
	}
}

// addRecoveryPolicyRules adds two sets of rules for the given mode and policy. The first set applies if Cluster API
// runs in the local cluster. The second set applies if Cluster API runs in another cluster, and its key ends in "
// externalClusterAPI".
func (s ruleSets) addRecoveryPolicyRules(mode status.Mode, policy noderecovery.Policy) {
	key := "nodeRecovery " + string(mode)
	if policy.TaintAfter > 0 {
		key += " taint"
	}
	if policy.PruneAfter > 0 {
		key += " prune"
	}
	opts := noderecovery.Options{Mode: mode, Policy: policy}
	s.add(key, noderecovery.Rules(&opts))

	// noderecovery.Rules only checks whether Machines is set.
	opts.Machines = func() (*kube.Client, error) { return nil, nil }
	s.add(key+" externalClusterAPI", noderecovery.Rules(&opts))
}

// addInfrastructureRules adds the extra rules that node recovery needs for an infrastructure source.
func (s ruleSets) addInfrastructureRules() {
	// Sources get rules only if an action is enabled. Any positive PruneAfter enables pruning.
	opts := noderecovery.Options{Mode: status.Report, Policy: noderecovery.Policy{PruneAfter: time.Second}}
	baseCount := len(noderecovery.Rules(&opts))

	// noderecovery.Rules puts the rules of the sources last, so skipping the first baseCount rules leaves only the
	// extra rules.
	source := noderecovery.InfrastructureSource{Namespace: "NAMESPACE"}
	source.Resource.Group = "GROUP"
	source.Resource.Resource = "RESOURCE"
	opts.Infrastructure = []noderecovery.InfrastructureSource{source}
	s.add("infrastructure", noderecovery.Rules(&opts)[baseCount:])
}
