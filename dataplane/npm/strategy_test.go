package npm

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"testing"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/writer"
	"github.com/unstale/unstale/test/framework"
)

// policyCluster has the NetworkPolicies of each pod, by UID. It fails for any other pod.
type policyCluster struct {
	Cluster
	policies map[string][]string
}

func (c *policyCluster) ListPoliciesForPod(_ context.Context, pod podip.PodRef) ([]string, error) {
	policies, exists := c.policies[pod.UID]
	if !exists {
		return nil, errors.New("no such pod")
	}
	return policies, nil
}

// judgment is a writer.Amendment without the message of its veto.
type judgment struct {
	QueryError, NonMember string
	Veto                  verdict.Reason
}

// judge asks a strategy about an entry whose IP pod A has released. Each of the node's pods is a UID followed by the tokens of
// testutil.ParsePod.
func judge(t *testing.T, strategy writer.Strategy, e dataplane.Entry, released *podip.Identity, pods []string, claimed bool) judgment {
	release := &podip.Release{Pod: podip.PodRef{Namespace: "ns", Name: "a", UID: "A"}, IP: e.IP, Identity: released}
	node := writer.Node{Releases: map[netip.Addr][]*podip.Release{e.IP: {release}}}
	for _, spec := range pods {
		fields := strings.Fields(spec)
		node.Pods = append(node.Pods, testutil.ParsePod(fields[0], fields[1:]))
	}

	amendment := strategy.Query(t.Context(), node, map[netip.Addr][]dataplane.Entry{e.IP: {e}}).Amend(node, e, release, claimed)
	got := judgment{QueryError: amendment.QueryError, NonMember: amendment.NonMember}
	if amendment.Veto != nil {
		framework.Equal(t, amendment.Veto.Verdict, verdict.Keep)
		got.Veto = amendment.Veto.Reason
	}
	return got
}

func TestACLStrategy(t *testing.T) {
	acl := dataplane.Entry{IP: testutil.IP("10.0.0.1"), Policy: "ns-web", AppliedPolicies: []string{"ns-web", "ns-db"}}
	strategy := ACLStrategy{Cluster: &policyCluster{policies: map[string][]string{"Web": {"web"}, "DB": {"db"}, "Cache": {"cache"}}}}
	for name, test := range map[string]struct {
		pods    []string
		claimed bool
		want    judgment
	}{
		"no pod shows the endpoint's IP":     {want: judgment{Veto: verdict.SandboxExists}},
		"the policy selects the next pod":    {pods: []string{"Web run 10.0.0.1"}, claimed: true},
		"the next pod has its own ACLs":      {pods: []string{"DB run 10.0.0.1"}, want: judgment{NonMember: "ns/db"}},
		"the next pod lacks its own ACLs":    {pods: []string{"Cache run 10.0.0.1"}, want: judgment{NonMember: "ns/cache", Veto: verdict.PolicyNotApplied}},
		"the policies cannot be listed":      {pods: []string{"X run 10.0.0.1"}, claimed: true, want: judgment{QueryError: "no such pod"}},
		"nor those of a pod without a claim": {pods: []string{"X run 10.0.0.1"}, want: judgment{QueryError: "no such pod", NonMember: "ns/x"}},
	} {
		t.Run(name, func(t *testing.T) {
			framework.Equal(t, judge(t, strategy, acl, nil, test.pods, test.claimed), test.want)
		})
	}
}

func TestSetStrategy(t *testing.T) {
	for name, test := range map[string]struct {
		set      string // a namespace
		released string // the namespace of pod A
		pods     []string
		want     judgment
	}{
		"the IP is unused":               {set: "ns", released: "ns"},
		"the next pod belongs too":       {set: "ns", released: "ns", pods: []string{"B run 10.0.0.1"}},
		"the next pod does not belong":   {set: "other", released: "other", pods: []string{"B run 10.0.0.1"}, want: judgment{NonMember: "ns/b"}},
		"no earlier pod explains the IP": {set: "other", released: "ns", want: judgment{Veto: verdict.ReleaseNotObserved}},
	} {
		t.Run(name, func(t *testing.T) {
			member := dataplane.Entry{Table: SetNames("ns-" + test.set)[0], IP: testutil.IP("10.0.0.1"), Text: "10.0.0.1"}
			framework.Equal(t, judge(t, SetStrategy{}, member, &podip.Identity{Namespace: test.released}, test.pods, len(test.pods) > 0), test.want)
		})
	}
}
