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
	sets.addRecoveryRules()
	return sets
}

func (s ruleSets) add(key string, rules []kube.Rule) {
	s[key] = make([]rbacRule, len(rules))
	for i, r := range rules {
		s[key][i] = rbacRule{r.Namespace, r.APIGroups, r.Resources, r.ResourceNames, r.Verbs}
	}
}

// addTargetRules adds the rules for each kind of target in each mode. Keys have the form "KIND MODE", followed by
// " named" if the target lists the names of its resources.
func (s ruleSets) addTargetRules() {
	target := status.Target{Namespace: "NAMESPACE"}
	target.Resource.Group, target.Resource.Resource = "GROUP", "RESOURCE"
	paths := map[string]document.FieldPath{"entries": {"status", "nodes"}, "metadata entries": {"metadata", "annotations"}}
	for _, mode := range []status.Mode{status.Enforce, status.Report} {
		target.Mode, target.Objects = mode, nil
		for kind, path := range paths {
			key := kind + " " + string(mode)
			target.Paths, target.Names = []document.EntryPath{{Path: path}}, nil
			s.add(key, status.Rules(&target))
			target.Names = []string{"NAMES"}
			s.add(key+" named", status.Rules(&target))
		}
		target.Objects, target.Names = &status.Objects{}, nil
		s.add("objects "+string(mode), status.Rules(&target))
	}

	// Keep only the rules that a liveness source appends.
	base := len(status.Rules(&target))
	target.LivenessSource = &status.PodSelector{Namespace: "NAMESPACE"}
	s.add("livenessSource pods", status.Rules(&target)[base:])
}

// addRecoveryRules adds the rules for each combination of node recovery options, with keys such as
// "nodeRecovery Enforce taint prune".
func (s ruleSets) addRecoveryRules() {
	var opts noderecovery.Options
	for _, opts.Mode = range []status.Mode{status.Enforce, status.Report} {
		for _, opts.Policy.TaintAfter = range []time.Duration{0, time.Second} {
			for _, opts.Policy.PruneAfter = range []time.Duration{0, time.Second} {
				key := "nodeRecovery " + string(opts.Mode)
				if opts.Policy.TaintAfter > 0 {
					key += " taint"
				}
				if opts.Policy.PruneAfter > 0 {
					key += " prune"
				}
				opts.Machines = nil
				s.add(key, noderecovery.Rules(&opts))
				opts.Machines = func() (*kube.Client, error) { return nil, nil }
				s.add(key+" externalClusterAPI", noderecovery.Rules(&opts))
			}
		}
	}

	// Keep only the rules that an infrastructure source appends.
	base := len(noderecovery.Rules(&opts))
	source := noderecovery.InfrastructureSource{Namespace: "NAMESPACE"}
	source.Resource.Group, source.Resource.Resource = "GROUP", "RESOURCE"
	opts.Infrastructure = []noderecovery.InfrastructureSource{source}
	s.add("infrastructure", noderecovery.Rules(&opts)[base:])
}
