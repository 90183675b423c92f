package scrub

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"strings"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
)

// amendForACL prevents the removal of an HNS ACL that the sandbox on its endpoint may still need.
func amendForACL(e *Evidence, decision verdict.Decision) verdict.Decision {
	if decision.Verdict != verdict.Remove {
		return decision
	}

	ownerUnknown := e.NonMember == "" && e.anyClaim() == nil
	switch {
	case e.Entry.Policy != "" && ownerUnknown:
		// HNS ACLs are read only from attached endpoints, and the policy agent would not recreate a removed one.
		return verdict.Keep.Because(verdict.SandboxExists, "the endpoint is still attached to a sandbox")
	case e.LacksACLs != "": // the stale ACLs may hold the pod's only Block rule, and NPM may never add its own
		return verdict.Keep.Because(verdict.PolicyNotApplied, "pod "+e.LacksACLs+" has an earlier pod's ACLs and lacks "+
			"some of its own, so a removal could open it to all traffic; recreate the pod")
	}
	return decision
}

// addPolicyEvidence fills in the evidence for an ACL whose NetworkPolicy selects none of the pods that have its IP.
func (sw *sweep) addPolicyEvidence(evidence *Evidence) {
	e := &evidence.Entry
	if holders := sw.findHolders(e); len(holders) > 0 {
		evidence.NonMember = holders[0].PodRef.String()
	}
	for i := range sw.pods {
		pod := &sw.pods[i]
		if !sw.mayHaveIP(pod, e) {
			continue
		}
		policies, listed := sw.policies[pod.UID]
		if !listed {
			evidence.QueryError = cmp.Or(sw.policyErrors[e.IP], "pod "+pod.String()+" got the IP during the check")
		}
		if slices.ContainsFunc(policies, func(id string) bool { return !slices.Contains(e.AppliedPolicies, id) }) {
			evidence.LacksACLs = pod.String()
		}
	}
}

// fetchPolicies lists the NetworkPolicies that select each pod that may have an IP of the given entries.
func (s *sources) fetchPolicies(ctx context.Context, live *liveState, ip netip.Addr, entries []dataplane.Entry) {
	for i := range live.pods {
		pod := &live.pods[i]
		if _, fetched := live.policies[pod.UID]; fetched {
			continue
		}
		if !slices.ContainsFunc(entries, func(e dataplane.Entry) bool { return live.mayHaveIP(pod, &e) }) {
			continue
		}

		names, err := s.cluster.ListPoliciesForPod(ctx, pod.PodRef)
		if err != nil {
			live.policyErrors[ip] = err.Error()
			continue
		}
		ids := make([]string, 0, len(names))
		for _, name := range names {
			ids = append(ids, policyID(pod.Namespace, name))
		}
		live.policies[pod.UID] = ids
	}
}

func (live *liveState) mayHaveIP(p *podip.Pod, e *dataplane.Entry) bool {
	return e.AnyIP(p.HasIP) || live.isAnnotated(p, e)
}

// mayOwnEntry returns false only if a NetworkPolicy produced the entry, and is known not to select the pod.
func (live *liveState) mayOwnEntry(pod podip.PodRef, e *dataplane.Entry) bool {
	if e.Policy == "" {
		return true
	}
	if !matchesPolicyNamespace(e, pod) {
		return false
	}
	policies, known := live.policies[pod.UID]
	return !known || slices.Contains(policies, e.Policy)
}

// matchesPolicyNamespace reports whether e's NetworkPolicy may be in the pod's namespace. A policy selects only pods in
// its own namespace. A match is not proof: policy "a-b-c" may be in namespace "a" or "a-b". The result is true if e has
// no policy.
func matchesPolicyNamespace(e *dataplane.Entry, pod podip.PodRef) bool {
	return e.Policy == "" || strings.HasPrefix(e.Policy, policyID(pod.Namespace, ""))
}

// policyID formats a NetworkPolicy name as in dataplane.Entry.Policy.
func policyID(namespace, name string) string { return namespace + "-" + name }
