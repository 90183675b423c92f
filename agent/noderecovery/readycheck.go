package noderecovery

import (
	"context"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/status"
)

// checkReadyNode runs the infrastructure check on one Ready Node, so that the report shows a missing permission or a wrong
// cluster before any Node fails. The Nodes take turns, but one whose check fails is checked again, so that the state is steady.
func (r *run) checkReadyNode(ctx context.Context) {
	nodes := r.checkableNodes()
	if len(nodes) == 0 {
		return
	}
	n := nodes[max(slices.IndexFunc(nodes, func(n *NodeView) bool { return n.Name > r.lastChecked }), 0)]
	e := Evidence{Policy: r.Policy, Node: *n}

	result := r.infrastructure.checkNode(ctx, n, r.nodes)
	if result.state == InfrastructureExists && n.hasMachine() {
		if err := r.infrastructure.checkListable(ctx, n, r.nodes); err != nil {
			result = cannotConfirm("%w", err)
		}
	}

	const failure = "the Ready Node %s could not be recovered if it failed: %s"
	lacksProof := result.state == InfrastructureNone && !r.Policy.ConfirmByLabel
	switch {
	case result.state == InfrastructureUnknown:
		r.report.AddMessage(status.StateOf(result.err), fmt.Sprintf(failure, n.Name, result.message))
		return
	case e.isDeletable() && r.summary.counts.ReadyEtcd == 0 && r.Policy.MinReadyEtcdMembers > 0:
		r.report.AddMessage(status.Unavailable, fmt.Sprintf("no Node can be deleted: "+tooFewEtcdFormat, 0, r.Policy.MinReadyEtcdMembers))
		return
	case lacksProof && !e.isDeletable() && n.ProviderID != "":
		r.report.AddMessage(status.OK, "Nodes without an infrastructure object are tainted only if a cloud provider reports them as shut down")
	case lacksProof:
		r.report.AddMessage(status.Unavailable, fmt.Sprintf(failure, n.Name, noInfrastructureMessage))
		return
	}
	r.lastChecked = n.Name
}

// checkableNodes returns the Ready Nodes that have opted in or, until there is one, those that have a Machine. It omits
// cordoned Nodes, because a Node that is being removed can lose its machine while it is still Ready.
func (r *run) checkableNodes() []*NodeView {
	var optedIn, withMachine []*NodeView
	for i := range r.nodes {
		n := &r.nodes[i]
		e := Evidence{Policy: r.Policy, Node: *n}
		isLeaving := n.Terminating || n.hasTaint(corev1.TaintNodeUnschedulable)
		isExempt := n.optOutMarker() != "" || n.isInMachinePool()
		switch {
		case n.Ready != corev1.ConditionTrue || isLeaving || isExempt:
		case e.mayTaint() || e.isDeletable():
			optedIn = append(optedIn, n)
		case n.hasMachine():
			withMachine = append(withMachine, n)
		}
	}
	if len(optedIn) == 0 {
		return withMachine
	}
	return optedIn
}
