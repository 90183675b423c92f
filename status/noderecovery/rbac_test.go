package noderecovery

import (
	"fmt"
	"strings"
	"testing"
	"time"

	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// The RBAC rules allow a pruner to taint and delete Nodes, and contain only what its options require. A pruner without
// them reports the missing rule.
func TestRecoveryRules(t *testing.T) {
	f := newCAPIFixture(t, "v1beta2").fixture
	f.enableTaint(5 * time.Minute)
	f.createNode("plain", "Unknown", 2*time.Hour, removableLabel+"=true")
	user := apiserver.Unique("pruner")
	var rules []rbacv1.PolicyRule
	for _, r := range append(append(Rules(&f.options), NodeRules()...),
		kube.Rule{PolicyRule: rbacv1.PolicyRule{
			APIGroups: []string{v1alpha1.SweepReports.Group}, Resources: []string{"sweepreports", "sweepreports/status"},
			Verbs: []string{"get", "patch"},
		}}) {
		rules = append(rules, r.PolicyRule)
	}
	f.server.Grant(t, user, rules...)
	f.user = user
	f.restart()
	report := f.advance(130 * time.Second)
	f.expectDecision(report, "plain", "Taint/UnknownTimeoutExceeded")
	f.expectDecision(report, "dead", "Refuse/MachineExists")
	f.advance(6 * time.Minute)
	if f.nodeExists("plain") {
		t.Errorf("the Node was not deleted: %s: %s", decisionFor(report, "plain"), report.Message)
	}
	if report.State != status.OK {
		t.Errorf("got state %s (%s), want OK", report.State, report.Message)
	}

	formatRules := func(o Options) string {
		var all []string
		for _, r := range Rules(&o) {
			all = append(all, fmt.Sprint(r.Namespace, r.APIGroups, r.Resources, r.Verbs))
		}
		return strings.Join(all, " ")
	}
	hosts := schema.GroupVersionResource{Group: "metal3.io", Version: "v1", Resource: "hosts"}
	openRemote := func() (*kube.Client, error) { return nil, nil }
	for name, test := range map[string]struct {
		options Options
		want    string
	}{
		"recovery disabled": {Options{Mode: status.Enforce}, "[] [nodes] [patch]"},
		"empty mode":        {Options{}, ""},
		"invalid mode":      {Options{Mode: "enforce"}, ""},
		"Report mode":       {Options{Mode: status.Report}, ""},
		"taint": {
			Options{Mode: status.Enforce, Policy: Policy{TaintAfter: 1}},
			"[] [nodes] [patch] kube-node-lease[coordination.k8s.io] [leases] [get] [cluster.x-k8s.io] [machines] [get] [infrastructure.cluster.x-k8s.io] [*] [get]",
		},
		"prune": {
			Options{
				Mode: status.Enforce, Policy: Policy{PruneAfter: 1}, Machines: openRemote,
				Infrastructure: []InfrastructureSource{{Resource: hosts, Namespace: "a"},
					{Resource: hosts, Open: openRemote}},
			},
			"[] [nodes] [patch delete] kube-node-lease[coordination.k8s.io] [leases] [get] [storage.k8s.io] [volumeattachments] [list] a[metal3.io] [hosts] [get list]",
		},
	} {
		got := formatRules(test.options)
		if got != test.want {
			t.Errorf("%s:\n got %s\nwant %s", name, got, test.want)
		}
	}
	f.user = apiserver.Unique("unprivileged")
	f.restart()
	if report := f.advance(time.Second); report.State != status.Forbidden ||
		!strings.Contains(report.Message, `resources: ["nodes"], verbs: ["get", "list"]`) {
		t.Errorf("got state %s (%s), want Forbidden with the missing rule", report.State, report.Message)
	}
}
