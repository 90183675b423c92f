package noderecovery

import (
	"context"
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

// NodeRules returns the RBAC rules for reading Nodes. WatchNodes needs status.NodeRules instead, which include watch.
func NodeRules() []kube.Rule {
	return []kube.Rule{kube.Allow("", "", "nodes", "get", "list")}
}

// Rules returns the minimal RBAC rules that a Recovery needs in the local cluster, in addition to NodeRules and access
// to the SweepReport. They allow writes only in Enforce mode. Cluster API infrastructure resources depend on the
// provider, so their rule uses a wildcard.
func Rules(o *Options) []kube.Rule {
	var rules []kube.Rule
	if o.Mode == status.Enforce {
		rules = append(rules, kube.Allow("", "", "nodes", o.Policy.writeVerbs()...))
	}
	if !o.Policy.enablesRecovery() {
		return rules
	}

	rules = append(rules, kube.Allow(corev1.NamespaceNodeLease, leases.Group, leases.Resource, "get"))
	if o.Policy.PruneAfter > 0 {
		rules = append(rules, kube.Allow("", status.VolumeAttachments.Group, status.VolumeAttachments.Resource, "list"),
			kube.Allow("", "", status.PersistentVolumes.Resource, "list"))
	}

	// Objects in another cluster are read with that cluster's credentials, so they need no rule here.
	if o.Machines == nil {
		rules = append(rules, kube.Allow("", machineGroup, "machines", "get", "list"),
			kube.Allow("", "infrastructure."+machineGroup, "*", "get", "list"))
	}
	for _, s := range o.Infrastructure {
		if s.Open == nil {
			rules = append(rules, s.rule())
		}
	}
	return rules
}

func (p *Policy) writeVerbs() []string {
	verbs := []string{"patch"} // needed to remove the taint even if tainting is disabled
	if p.PruneAfter > 0 {
		verbs = append(verbs, "delete")
	}
	return verbs
}

// checkAccess reports a missing permission to taint or delete Nodes, which would otherwise first show during an outage. One that
// has just been lost is reported by the next sweep, because a pause through Helm revokes it before the pruner has paused.
func (r *run) checkAccess(ctx context.Context) {
	var denied []string
	for _, verb := range r.Policy.writeVerbs() {
		allowed, err := r.client.IsAllowed(ctx, verb, kube.Ref{Resource: kube.Nodes})
		if err != nil {
			r.addError(err)
			return
		}
		if !allowed {
			denied = append(denied, verb)
		}
	}
	if len(denied) > 0 && !r.hadAccess {
		r.report.AddMessage(status.Forbidden, fmt.Sprintf("no Node could be recovered, because the pruner may not %s Nodes; grant it %s",
			strings.Join(denied, " or "), kube.Allow("", "", "nodes", denied...)))
	}
	r.hadAccess = len(denied) == 0
}
