package advice

import (
	"regexp"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/test/framework"
)

// TestStepAfterMistakenDeletion verifies the order of the actions, because only a restart within about a minute saves a Node's pods.
func TestStepAfterMistakenDeletion(t *testing.T) {
	withPods := func(n stuck.Node) string {
		n.Name, n.State, n.Pods = "w", stuck.Deleted, []stuck.Pod{{Name: "db-0"}}
		return NextStep(&n, nil, Cluster{Complete: true}).Instruction
	}
	withoutPods := func(n stuck.Node) string {
		n.Name, n.State = "w", stuck.Deleted
		return (&Adviser{}).ForLeftovers(&scan.Result{Nodes: []*scan.Node{{Node: n}}}, "w")[0].Text
	}
	renamed := stuck.Node{AgentRuns: true, RenamedTo: "w.example.com"}
	actions := regexp.MustCompile(`restart|pause|resume|wait`)
	for name, tc := range map[string]struct{ text, want string }{
		"pods":                   {withPods(stuck.Node{}), "restart pause wait"},
		"pods and an agent":      {withPods(stuck.Node{AgentRuns: true}), "restart pause wait"},
		"only an agent":          {withoutPods(stuck.Node{AgentRuns: true}), "restart pause resume"},
		"help":                   {verdict.LookupHelp(string(verdict.AgentWithoutNode)).Advice, "restart pause resume"},
		"renamed host with pods": {withPods(renamed), "wait"},
		"renamed host":           {withoutPods(renamed), ""},
	} {
		t.Run(name, func(t *testing.T) {
			framework.Equal(t, strings.Join(actions.FindAllString(strings.ToLower(tc.text), -1), " "), tc.want)
		})
	}
}

// TestSelectorStepWarnsAboutClaims covers a StatefulSet, which owns its claims if it has whenDeleted: Delete.
func TestSelectorStepWarnsAboutClaims(t *testing.T) {
	pod := stuck.Pod{Name: "db-0", Controller: schema.GroupKind{Group: "apps", Kind: "StatefulSet"}}
	step := NextStep(&stuck.Node{Name: "w", State: stuck.Deleted, SelectedBy: []stuck.Pod{pod}}, nil, Cluster{Complete: true})
	if !regexp.MustCompile(`delete that workload[^.]* claims`).MatchString(step.Instruction) {
		t.Errorf("the step does not say what deleting the workload risks: %s", step.Instruction)
	}
}
