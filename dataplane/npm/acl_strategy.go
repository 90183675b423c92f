package npm

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"strings"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/writer"
)

// ACLStrategy is the writer.Strategy for the ACLs that NPM adds to HNS endpoints. An ACL is meant for the pods that its
// NetworkPolicy selects.
type ACLStrategy struct{ Cluster Cluster }

// NeedsRestorer returns false, because every sandbox gets a new endpoint.
func (ACLStrategy) NeedsRestorer() bool { return false }

// MayOwn reports whether the ACL's NetworkPolicy may be in the pod's namespace, which is the only one in which it selects pods.
// A match is not proof: policy "a-b-c" may be in namespace "a" or "a-b".
func (ACLStrategy) MayOwn(pod podip.PodRef, e dataplane.Entry) bool {
	return strings.HasPrefix(e.Policy, policyID(pod.Namespace, ""))
}

// policyID formats a NetworkPolicy name as in dataplane.Entry.Policy.
func policyID(namespace, name string) string { return namespace + "-" + name }

type aclAnswers struct {
	policies map[string][]string   // the policyID of each NetworkPolicy that selects a pod, by the pod's UID
	errors   map[netip.Addr]string // of ListPoliciesForPod
}

// Query lists the NetworkPolicies of each pod that may have one of the released IPs.
func (s ACLStrategy) Query(ctx context.Context, node writer.Node, entriesByIP map[netip.Addr][]dataplane.Entry) writer.Answers {
	answers := &aclAnswers{policies: map[string][]string{}, errors: map[netip.Addr]string{}}
	for ip, entries := range entriesByIP {
		if len(node.Releases[ip]) == 0 {
			continue
		}
		for i := range node.Pods {
			pod := &node.Pods[i]
			_, listed := answers.policies[pod.UID]
			if listed || !slices.ContainsFunc(entries, func(e dataplane.Entry) bool { return mayHaveIP(&node, pod, &e) }) {
				continue
			}

			names, err := s.Cluster.ListPoliciesForPod(ctx, pod.PodRef)
			if err != nil {
				answers.errors[ip] = err.Error()
				continue
			}
			var ids []string
			for _, name := range names {
				ids = append(ids, policyID(pod.Namespace, name))
			}
			answers.policies[pod.UID] = ids
		}
	}
	return answers
}

func mayHaveIP(node *writer.Node, pod *podip.Pod, e *dataplane.Entry) bool {
	return e.AnyIP(func(ip netip.Addr) bool { return pod.HasIP(ip) || pod.HasAnnotatedIP(ip, node.At) })
}

func (a *aclAnswers) Excludes(pod podip.PodRef, e dataplane.Entry) bool {
	policies, listed := a.policies[pod.UID]
	return listed && !slices.Contains(policies, e.Policy)
}

// Amend vetoes the removal of an ACL that the sandbox on its endpoint may still need.
func (a *aclAnswers) Amend(node writer.Node, e dataplane.Entry, _ *podip.Release, claimed bool) (amendment writer.Amendment) {
	if claimed {
		// The pod may count as the owner only because its NetworkPolicies could not be listed.
		return writer.Amendment{QueryError: a.errors[e.IP]}
	}

	for i := range node.Pods {
		pod := &node.Pods[i]
		if !mayHaveIP(&node, pod, &e) {
			continue
		}
		policies, listed := a.policies[pod.UID]
		if !listed {
			amendment.QueryError = cmp.Or(a.errors[e.IP], "pod "+pod.String()+" got the IP during the check")
		}
		// The stale ACLs may hold the pod's only Block rule, and NPM may never add its own.
		if slices.ContainsFunc(policies, func(id string) bool { return !slices.Contains(e.AppliedPolicies, id) }) {
			amendment.Veto = new(verdict.Keep.Because(verdict.PolicyNotApplied, "pod "+pod.String()+" has an earlier pod's ACLs "+
				"and lacks some of its own, so a removal could open it to all traffic; recreate the pod"))
		}
	}

	// No pod has a claim, so the NetworkPolicy selects none of those that hold the IP.
	if holders := findHolders(&node, &e); len(holders) > 0 {
		amendment.NonMember = holders[0].PodRef.String()
	} else {
		// ACLs are read only from attached endpoints, and NPM would not recreate a removed one.
		amendment.Veto = new(verdict.Keep.Because(verdict.SandboxExists, "the endpoint is still attached to a sandbox"))
	}
	return amendment
}
