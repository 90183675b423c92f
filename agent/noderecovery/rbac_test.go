package noderecovery

import (
	"reflect"
	"strings"
	"testing"
	"time"

	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestRecoveryRules verifies that the RBAC rules allow a pruner to taint and delete Nodes. A pruner without permissions
// must report the missing rule.
func TestRecoveryRules(t *testing.T) {
	f := newCAPIFixture(t, "v1beta2")
	f.enableTaintAndPruneAfter(5 * time.Minute)
	f.createNode("plain", "Unknown", 2*time.Hour, optInLabel) // unlike Node dead, it has no Machine

	// Run as a user who has only the pruner's rules and access to the SweepReport.
	var rules []rbacv1.PolicyRule
	for _, rule := range append(Rules(&f.options), NodeRules()...) {
		rules = append(rules, rule.PolicyRule)
	}
	rules = append(rules, rbacv1.PolicyRule{
		APIGroups: []string{v1alpha1.SweepReports.Group},
		Resources: []string{"sweepreports", "sweepreports/status"},
		Verbs:     []string{"get", "patch"},
	})
	f.user = apiserver.Unique("pruner")
	f.server.Grant(t, f.user, rules...)
	f.restart()

	// The user can taint the Node "plain" after two minutes, and delete it after five. The user can also read the
	// Machine and the infrastructure object of the Node "dead". Both objects exist, so the pruner keeps that Node.
	report := f.advance(130 * time.Second)
	f.expectDecision(report, "plain", "Taint/UnknownTimeoutExceeded")
	f.expectDecision(report, "dead", "Refuse/MachineExists")
	if report.State != status.OK {
		t.Errorf("got state %s (%s), want OK", report.State, report.Message)
	}
	report = f.advance(6 * time.Minute)
	if f.nodeExists("plain") {
		t.Errorf("the Node was not deleted: %s", describeDecision(report, "plain"))
	}

	// The user can also find the infrastructure object without its Machine.
	f.forceDelete(machineCRD, "m-dead")
	f.restart()
	f.expectDecision(f.advance(6*time.Minute), "dead", "Refuse/MachineExists")

	// For a user without any rules, the report names the rule for listing Nodes.
	f.user = apiserver.Unique("unprivileged")
	f.restart()
	report = f.advance(time.Second)
	const missingRule = `resources: ["nodes"], verbs: ["get", "list"]`
	if report.State != status.Forbidden || !strings.Contains(report.Message, missingRule) {
		t.Errorf("got state %s (%s), want Forbidden with the missing rule", report.State, report.Message)
	}
}

// TestMissingPermissionShowsBeforeAnOutage runs a pruner that may taint Nodes, but not delete them, while all Nodes are Ready.
func TestMissingPermissionShowsBeforeAnOutage(t *testing.T) {
	f := newFixture(t)
	f.enableTaintAndPruneAfter(5 * time.Minute)
	rules := []rbacv1.PolicyRule{
		kube.Allow("", "", "nodes", "get", "list", "patch").PolicyRule,
		{APIGroups: []string{v1alpha1.SweepReports.Group}, Resources: []string{"*"}, Verbs: []string{"get", "patch"}},
	}
	f.user = apiserver.Unique("pruner")
	f.server.Grant(t, f.user, rules...)
	f.restart()
	if report := f.advance(time.Second); report.State != status.Forbidden || !strings.Contains(report.Message, `verbs: ["delete"]`) {
		t.Errorf("got state %s (%s), want Forbidden with the missing rule", report.State, report.Message)
	}

	f.options.Mode = status.Report
	f.restart()
	if report := f.advance(time.Second); report.State != status.OK {
		t.Errorf("got state %s (%s) in Report mode, want OK", report.State, report.Message)
	}
}

// TestRulesAreMinimal verifies that Rules returns only the rules that the options require. A case without a want field
// expects no rules.
func TestRulesAreMinimal(t *testing.T) {
	newRule := func(namespace, group, resource string, verbs ...string) kube.Rule {
		policyRule := rbacv1.PolicyRule{APIGroups: []string{group}, Resources: []string{resource}, Verbs: verbs}
		return kube.Rule{Namespace: namespace, PolicyRule: policyRule}
	}
	hosts := schema.GroupVersionResource{Group: "metal3.io", Version: "v1", Resource: "hosts"}
	openRemote := func() (*kube.Client, error) { return nil, nil }
	tests := map[string]struct {
		options Options
		want    []kube.Rule
	}{
		// A taint from an earlier configuration must still be removed.
		"recovery disabled": {
			options: Options{Mode: status.Enforce},
			want:    []kube.Rule{newRule("", "", "nodes", "patch")},
		},
		"empty mode":   {options: Options{}},
		"invalid mode": {options: Options{Mode: "enforce"}}, // modes are case-sensitive
		"Report mode":  {options: Options{Mode: status.Report}},
		"taint": {
			options: Options{Mode: status.Enforce, Policy: Policy{TaintAfter: time.Minute}},
			want: []kube.Rule{
				newRule("", "", "nodes", "patch"),
				newRule("kube-node-lease", "coordination.k8s.io", "leases", "get"),
				newRule("", "cluster.x-k8s.io", "machines", "get", "list"),
				newRule("", "infrastructure.cluster.x-k8s.io", "*", "get", "list"),
			},
		},
		// The pruner reads another cluster with that cluster's credentials. Only the local source, which is in
		// namespace "a", needs a rule.
		"prune, with Machines and one source in another cluster": {
			options: Options{
				Mode:     status.Enforce,
				Policy:   Policy{PruneAfter: time.Minute},
				Machines: openRemote,
				Infrastructure: []InfrastructureSource{
					{Resource: hosts, Namespace: "a"},
					{Resource: hosts, Open: openRemote},
				},
			},
			want: []kube.Rule{
				newRule("", "", "nodes", "patch", "delete"),
				newRule("kube-node-lease", "coordination.k8s.io", "leases", "get"),
				newRule("", "storage.k8s.io", "volumeattachments", "list"),
				newRule("", "", "persistentvolumes", "list"),
				newRule("a", "metal3.io", "hosts", "get", "list"),
			},
		},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			if got := Rules(&test.options); !reflect.DeepEqual(got, test.want) {
				t.Errorf("got  %#v\nwant %#v", got, test.want)
			}
		})
	}
}
