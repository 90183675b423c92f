package advice

import (
	"regexp"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/diagnosis/storage"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/test/framework"
)

// TestStepAfterMistakenDeletion verifies the order of the actions, because only a restart within about a minute saves a Node's pods.
// The reboot repairs the pod network of a Node that has returned, so it must follow each restart, and nothing else.
func TestStepAfterMistakenDeletion(t *testing.T) {
	withPods := func(n stuck.Node) string {
		n.Name, n.State, n.Pods = "w", stuck.Deleted, []stuck.Pod{{Name: "db-0"}}
		return NextStep(&n, nil, Cluster{Complete: true}).Instruction
	}
	withoutPods := func(n stuck.Node) string {
		n.Name, n.State = "w", stuck.Deleted
		return (&Adviser{}).ForLeftovers(&scan.Result{Nodes: []*scan.Node{{Node: n}}}, "w")[0].Text
	}
	withVolume := func(n stuck.Node) string {
		n.Name, n.State, n.Attachments = "w", stuck.Deleted, []storage.Attachment{{Name: "disk"}}
		return NextStep(&n, nil, Cluster{Complete: true}).Instruction
	}
	renamed := stuck.Node{AgentRuns: true, RenamedTo: "w.example.com"}
	actions := regexp.MustCompile(`restart|pause|resume|wait|reboot`)
	for name, tc := range map[string]struct{ text, want string }{
		"pods":                       {withPods(stuck.Node{}), "restart pause wait reboot"},
		"pods and an agent":          {withPods(stuck.Node{AgentRuns: true}), "restart pause wait reboot"},
		"only an agent":              {withoutPods(stuck.Node{AgentRuns: true}), "restart pause resume reboot"},
		"a volume and an agent":      {withVolume(stuck.Node{AgentRuns: true}), "restart pause resume reboot"},
		"help":                       {verdict.LookupHelp(string(verdict.AgentWithoutNode)).Advice, "restart pause resume reboot"},
		"no Nodes":                   {liveness.NoNodesRemedy, "pause restart resume reboot"},
		"renamed host with pods":     {withPods(renamed), "wait"},
		"renamed host":               {withoutPods(renamed), ""},
		"renamed host with a volume": {withVolume(renamed), ""},
	} {
		t.Run(name, func(t *testing.T) {
			framework.Equal(t, strings.Join(actions.FindAllString(strings.ToLower(tc.text), -1), " "), tc.want)
			if strings.Contains(tc.want, "reboot") && !rebootIfBroken.MatchString(tc.text) {
				t.Errorf("the reboot lacks a condition: %s", tc.text)
			}
		})
	}
}

// rebootIfBroken matches a sentence that has all conditions for the reboot of a Node that has returned.
var rebootIfBroken = regexp.MustCompile(`[Ii]f[^.]* new pod[^.]* another node's host, reboot[^.]* unless[^.]* majority`)

// TestStepAfterNodeHasReturned verifies that the pod network is checked before a pod is deleted. A Node can return without its role
// label, so the step must be the same for every Node.
func TestStepAfterNodeHasReturned(t *testing.T) {
	stepFor := func(pod stuck.Pod, isControlPlane bool) *stuck.Step {
		n := stuck.Node{Name: "w", State: stuck.Replaced, ControlPlane: isControlPlane, Pods: []stuck.Pod{pod}}
		return NextStep(&n, nil, Cluster{Complete: true})
	}
	pod := stuck.Pod{Namespace: "shop", Name: "web"}
	step := stepFor(pod, false)
	framework.Equal(t, step.Action, stuck.DeletePod)
	framework.Equal(t, stepFor(pod, true), step)
	want := regexp.MustCompile(rebootIfBroken.String() + `.* ignore podCIDRs.* If new pods work[^.]* shop/web is unreachable:$`)
	if !want.MatchString(step.Instruction) {
		t.Errorf("the step does not match %s: %s", want, step.Instruction)
	}

	// This is the last step, because the scan shows nothing once the pod is gone.
	pod.Terminating = true
	if step := stepFor(pod, false); step.Action != stuck.Wait || !rebootIfBroken.MatchString(step.Expect) {
		t.Errorf("want a wait, followed by the check of the pod network: %+v", step)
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
