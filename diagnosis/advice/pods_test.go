package advice

import (
	"regexp"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/diagnosis/storage"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/test/framework"
)

// TestStepAfterMistakenDeletion verifies the order of the actions, because only a restart within about a minute saves a Node's pods.
// The check of the pod network and its link must follow each restart, and nothing else. Only the linked page may order a reboot.
// A resume must wait for the pod network, because the chart's upgrade hangs without one.
func TestStepAfterMistakenDeletion(t *testing.T) {
	stepFor := func(n stuck.Node) string {
		n.Name, n.State = "w", stuck.Deleted
		return stepText(NextStep(&scan.Node{Node: n}, Cluster{Complete: true}))
	}
	withPods := func(n stuck.Node) string {
		n.Pods = []stuck.Pod{{Name: "db-0"}}
		return stepFor(n)
	}
	withoutPods := func(n stuck.Node) string {
		n.Name, n.State = "w", stuck.Deleted
		return (&Adviser{}).ForLeftovers(&scan.Result{Nodes: []*scan.Node{{Node: n}}}, "w")[0].Text
	}
	withVolume := func(n stuck.Node) string {
		n.Attachments = []storage.Attachment{{Name: "disk"}}
		return stepFor(n)
	}
	renamed := stuck.Node{AgentRuns: true, RenamedTo: "w.example.com"}
	actions := regexp.MustCompile(`restart|pause|resume|wait|reboot|network works|network|<link>`)
	for name, tc := range map[string]struct{ text, want string }{
		"pods":                       {withPods(stuck.Node{}), "restart pause wait network <link>"},
		"pods and an agent":          {withPods(stuck.Node{AgentRuns: true}), "restart pause wait network <link>"},
		"only an agent":              {withoutPods(stuck.Node{AgentRuns: true}), "restart pause resume network works network <link>"},
		"a volume and an agent":      {withVolume(stuck.Node{AgentRuns: true}), "restart pause resume network works network <link>"},
		"help":                       {verdict.LookupHelp(string(verdict.AgentWithoutNode)).Advice, "restart pause resume network works network <link>"},
		"help for a hold":            {verdict.LookupHelp(string(v1alpha1.TooManyStale)).Advice, "pause pause resume network works network <link> wait"},
		"no Nodes":                   {liveness.NoNodesRemedy, "pause restart resume network works <link>"},
		"renamed host with pods":     {withPods(renamed), "wait"},
		"renamed host":               {withoutPods(renamed), ""},
		"renamed host with a volume": {withVolume(renamed), ""},
	} {
		t.Run(name, func(t *testing.T) {
			text := strings.ReplaceAll(tc.text+" ", verdict.ReturnedNodeURL+" ", "<link> ") // punctuation after a link would break it
			framework.Equal(t, strings.Join(actions.FindAllString(strings.ToLower(text), -1), " "), tc.want)
		})
	}
}

// stepText returns the sentences and the link of a step, in the order in which they are printed.
func stepText(step *stuck.Step) string {
	return step.Instruction + " " + step.Expect + " " + step.HelpURL
}

// TestStepAfterNodeHasReturned verifies that the pod network is checked before a pod is deleted. A Node can return without its role
// label, so the step must be the same for every Node.
func TestStepAfterNodeHasReturned(t *testing.T) {
	stepFor := func(pod stuck.Pod, isControlPlane bool) *stuck.Step {
		n := stuck.Node{Name: "w", State: stuck.Replaced, Facts: stuck.Facts{ControlPlane: isControlPlane}, Pods: []stuck.Pod{pod}}
		return NextStep(&scan.Node{Node: n}, Cluster{Complete: true})
	}
	pod := stuck.Pod{Namespace: "shop", Name: "web"}
	step := stepFor(pod, false)
	framework.Equal(t, step.Action, stuck.DeletePod)
	framework.Equal(t, stepFor(pod, true), step)
	want := regexp.MustCompile(`broken pod network.* ignore podCIDRs.* If new pods work[^.]* shop/web is unreachable: .* if new pods do not work, see: ` +
		regexp.QuoteMeta(verdict.ReturnedNodeURL) + `$`)
	if text := stepText(step); !want.MatchString(text) || strings.Contains(text, "reboot") {
		t.Errorf("the step orders a reboot, or does not match %s: %s", want, text)
	}

	// This is the last step, because the scan shows nothing once the pod is gone.
	pod.Terminating = true
	if step := stepFor(pod, false); step.Action != stuck.Wait || !strings.HasSuffix(stepText(step), verdict.CheckPodNetwork+" "+verdict.ReturnedNodeURL) {
		t.Errorf("want a wait, followed by the check of the pod network: %+v", step)
	}
}

// TestSelectorStepWarnsAboutClaims covers a StatefulSet, which owns its claims if it has whenDeleted: Delete.
func TestSelectorStepWarnsAboutClaims(t *testing.T) {
	pod := stuck.Pod{Name: "db-0", Controller: schema.GroupKind{Group: "apps", Kind: "StatefulSet"}}
	step := NextStep(&scan.Node{Node: stuck.Node{Name: "w", State: stuck.Deleted, Facts: stuck.Facts{SelectedBy: []stuck.Pod{pod}}}}, Cluster{Complete: true})
	if !regexp.MustCompile(`delete that workload[^.]* claims`).MatchString(step.Instruction) {
		t.Errorf("the step does not say what deleting the workload risks: %s", step.Instruction)
	}
}
