package printer

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/test/framework"
)

// newPlan returns a plan in which each node has an entry, an object, a kept object, and a finalizer on two resources.
func newPlan(nodes []string) *Plan {
	target := func(kind, group, resource string) status.TargetReport {
		return status.TargetReport{
			Target: resource, Kind: kind, Resource: schema.GroupResource{Group: group, Resource: resource},
			Result: v1alpha1.Result{Mode: status.Enforce, State: status.OK},
		}
	}
	shared := func(kind, namespace, name, path, message string) status.ResourceReport {
		resource := status.ResourceReport{Type: metav1.TypeMeta{Kind: kind}, Namespace: namespace, Name: name}
		for _, node := range nodes {
			resource.Findings = append(resource.Findings, verdict.Finding{
				Key: node, Path: path, Entries: 1, Class: v1alpha1.Stale, Verdict: verdict.Remove, Reason: verdict.NodeNotFound, Message: message,
			})
		}
		return resource
	}

	policies := target(status.KindEntries, "config.nri", "topologyawarepolicies")
	policies.Resources = append(policies.Resources, shared("TopologyAwarePolicy", "kube-system", "workers", "status.nodes", status.NodeGone))
	rules := target(status.KindEntries, "artifact.falcosecurity.dev", "rulesfiles")
	for _, name := range []string{"base", "extra"} {
		rules.Resources = append(rules.Resources, shared("Rulesfile", "falco", name, document.FinalizersPath, status.CompletesDeletion))
	}
	features := target(status.KindObjects, "nfd.k8s-sigs.io", "nodefeatures")
	for _, f := range shared("", "", "", "", status.NodeGone).Findings {
		features.Resources = append(features.Resources, status.ResourceReport{Namespace: "nfd", Name: f.Key, Findings: []verdict.Finding{f}})
		f.Class, f.Verdict, f.Reason, f.Message = v1alpha1.Blocked, verdict.Keep, verdict.HasFinalizers, "the object has finalizers: example.com/f"
		features.Resources = append(features.Resources, status.ResourceReport{Namespace: "other", Name: f.Key, Findings: []verdict.Finding{f}})
	}

	plan := &Plan{Header: Header{Context: "prod"}, Targets: []status.TargetReport{policies, rules, features}}
	for i := range plan.Targets {
		plan.Targets[i].CountFindings()
	}
	return plan
}

// TestPlanIsReviewable verifies that a plan of any size fits 80 columns, and names every node and every resource whose
// deletion it completes.
func TestPlanIsReviewable(t *testing.T) {
	for _, tc := range []struct {
		format          string
		nodes, maxLines int
		golden          string
	}{
		{format: "worker-%d", nodes: 3, maxLines: 30, golden: "testdata/plan-few.txt"},
		{format: "worker-%d", nodes: 30, maxLines: 30, golden: "testdata/plan-many.txt"},
		{format: "worker-%d", nodes: 500, maxLines: 100},
		{format: "ip-10-0-12-%d.us-west-2.compute.internal", nodes: 3, maxLines: 40, golden: "testdata/plan-long-names.txt"},
		{format: "gke-production-europe-west4-highmem-pool-5f1c0a9e-node-%d", nodes: 3, maxLines: 60},
	} {
		var nodes []string
		for i := range tc.nodes {
			nodes = append(nodes, fmt.Sprintf(tc.format, i))
		}
		text := render(newPlan(nodes), 80)
		if tc.golden != "" {
			framework.AssertGolden(t, tc.golden, text)
		}
		lines := strings.Split(text, "\n")
		if len(lines) > tc.maxLines || slices.ContainsFunc(lines, func(line string) bool { return len(line) > 80 }) {
			t.Errorf("want at most %d lines of 80 columns, got:\n%s", tc.maxLines, text)
		}
		words := strings.Fields(text)
		for _, want := range append(nodes, "falco/base", "falco/extra", "completes", "HasFinalizers:") {
			if !slices.Contains(words, want) {
				t.Errorf("%s is missing from:\n%s", want, text)
			}
		}
	}
}

// TestPlanNamesIPVS verifies that another table that is not installed does not hide why resets do not work.
func TestPlanNamesIPVS(t *testing.T) {
	var plan Plan
	for target, message := range map[string]string{"npm-pods": "no set", "service-backends": "IPVS mode"} {
		plan.Targets = append(plan.Targets,
			status.TargetReport{Target: target, Kind: "kernel", Result: v1alpha1.Result{State: status.NotInstalled, Message: message}})
	}
	if text := render(&plan, 80); !strings.Contains(text, "IPVS mode") {
		t.Errorf("want the message about IPVS, got:\n%s", text)
	}
}
