package advice

import (
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/diagnosis/stuck"
)

func notStopped(p *stuck.Pod) string {
	return "The kubelet has not stopped " + p.String() + ". Its log says why."
}

func deleteToleratingPod(f *facts) *stuck.Step {
	p := first(f.Pods, func(p stuck.Pod) bool { return tolerates(p) && !hasReturned(p) && !p.Pinned })
	if !f.isOutOfService() || p == nil {
		return nil
	}
	step := &stuck.Step{
		Action: stuck.DeletePod,
		Instruction: "The taint does not evict " + p.String() + ". If you force its deletion while the machine is still running, " +
			"the pod will run twice and can corrupt its data. If the machine is powered off:",
		Args:        deletePodArgs(p),
		Expect:      "Kubernetes then frees the pod and its volumes in about 30 seconds.",
		CanLoseData: true,
	}
	if p.Attracted {
		step.Expect += " Its replacement can be scheduled onto this Node again, unless you first narrow the tolerations in its controller's pod template."
	}
	return step
}

func removeNodeName(f *facts) *stuck.Step {
	p := first(f.Pods, isPinned)
	if !f.hasNoKubelet() || p == nil {
		return nil
	}
	step := &stuck.Step{
		Action: stuck.RemoveNodeName,
		Instruction: p.String() + " was created with this node in spec.nodeName, and so is each replacement. " +
			"Remove nodeName from the pod template of " + workload(p) + ".",
		Expect: "Kubernetes then removes the pods that are left here in about a minute." + changingTemplate(p),
	}
	if f.unknown && tolerates(*p) {
		step.Instruction += " Once the template also no longer tolerates " + corev1.TaintNodeOutOfService + ", and if the machine is powered off:"
		step.Args = deletePodArgs(p)
	}
	return step
}

// correctNodeName is removeNodeName for a template that has a live Node's alias or address. Nothing shows that a pod ran
// under that name, so the cause is more likely the template than a renamed host.
func correctNodeName(f *facts) *stuck.Step {
	step := removeNodeName(f)
	if step == nil || f.State != stuck.NotFound || f.RenamedTo == "" {
		return nil
	}
	step.Instruction += " If the pod must run on the Node " + f.RenamedTo + ", set nodeName to that name instead."
	return step
}

func narrowToleration(f *facts) *stuck.Step {
	p := first(f.Pods, hasReturned)
	if !f.isOutOfService() || p == nil || f.onlyReturned() {
		return nil
	}
	return &stuck.Step{
		Action:      stuck.NarrowToleration,
		Instruction: returning(p) + ". Once the template no longer tolerates " + corev1.TaintNodeOutOfService + ", and if the machine is powered off:",
		Args:        deletePodArgs(p),
		Expect:      "Its replacement then stays off this Node." + changingTemplate(p),
	}
}

const checkControllerManager = "If nothing has changed after 5 minutes, check kube-controller-manager."

func waitForPods(f *facts) *stuck.Step {
	if !f.gone || len(f.Pods) == 0 {
		return nil
	}
	// The restart is only for a Ready worker, because a machine that was cut off can have old mounts, and because on k3s, restarting a
	// server's kubelet restarts its control plane. Unlike registerOrStop, this asks for no pause if the restart is impossible, because
	// the machine may never return.
	start := "If a Ready worker Node was deleted by mistake, restart its kubelet now; if several were, pause any unstale agents first. Otherwise, wait a minute."
	if f.RenamedTo != "" { // its kubelet would not register this name again
		start = "Wait a minute."
	}
	step := &stuck.Step{
		Action: stuck.Wait,
		Instruction: start + " Kubernetes deletes these pods by itself. If the Node stays deleted and " + f.machine() +
			" is still on, stop them there, or they can run twice.",
		// A managed cluster may not show the controller manager's log, but the error of a dry run names the webhook.
		Expect: checkControllerManager + " Also try to delete these pods with --dry-run=server, in case an admission webhook or policy refuses that.",
	}
	if len(f.attachments) > 0 {
		step.Expect += " Their volumes stay attached for 6 minutes more. Run this command again once the pods are gone, to free the volumes sooner."
	}
	if f.RenamedTo == "" {
		step.Expect += " " + verdict.CheckPodNetwork
		step.HelpURL = verdict.ReturnedNodeURL
	}
	return step
}

// changeSelector follows deleteNode, so the Node is deleted or parked. It has no command, because the pod is probably pinned to
// data on that machine.
func changeSelector(f *facts) *stuck.Step {
	if len(f.SelectedBy) == 0 {
		return nil
	}
	p := &f.SelectedBy[0]
	change := "delete the pod, and create it again with another node selector or affinity."
	if !p.Controller.Empty() {
		change = "change the node selector or affinity in the pod template of " + workload(p) + ". " +
			"If you delete that workload instead, its claims can be deleted with it. " +
			"If " + p.String() + " stays Pending after the change, delete that pod, because some controllers, such as a StatefulSet, do not replace it. " +
			"If an operator manages the workload, replace that member as the operator documents."
	}
	restore := "Bring the machine back."
	if f.State == stuck.NotFound {
		restore = "Nothing shows that a Node ever had this name, so check the selector for a typo. If it was a node, bring the machine back."
	}
	return &stuck.Step{
		Action:      stuck.ChangeSelector,
		Instruction: p.String() + " selects this hostname, so it can run on no other node. " + restore + " If it is gone for good, " + change,
		Expect:      "On another node, the pod lacks any data that it had on local disks." + changingTemplate(p),
	}
}

// deleteEarlierPod checks the node's pod network first. If that is broken, a deletion repairs nothing, and once the earlier pods are gone,
// the scan no longer shows the Node.
func deleteEarlierPod(f *facts) *stuck.Step {
	if f.State != stuck.Replaced || len(f.Pods) == 0 {
		return nil
	}
	p := first(f.Pods, func(p stuck.Pod) bool { return !p.Terminating })
	if p == nil {
		return &stuck.Step{
			Action:      stuck.Wait,
			Instruction: "Wait a few minutes, while the kubelet removes these pods.",
			Expect:      "If they are still there 5 minutes after their deadline, read the kubelet's log. " + verdict.CheckPodNetwork,
			HelpURL:     verdict.ReturnedNodeURL,
		}
	}
	return &stuck.Step{
		Action: stuck.DeletePod,
		Instruction: verdict.CheckPodNetwork + " The addresses of these pods suggest an earlier Node of this name, but some network plugins " +
			"ignore podCIDRs, so leave a pod that works. Deleting a pod loses its emptyDir data. " +
			"If new pods work on this Node, but " + p.String() + " is unreachable:",
		Args:        deletePodArgs(p),
		Expect:      "Its controller then replaces it. Nothing recreates a pod that has no controller. To test the pod network, or if new pods do not work, see:",
		HelpURL:     verdict.ReturnedNodeURL,
		CanLoseData: true,
	}
}

func returning(p *stuck.Pod) string {
	return p.String() + " has not started. It tolerates the Node's taints, so each replacement can be scheduled here again. " +
		"Narrow the tolerations in the pod template of " + workload(p) + ", and then delete the pod"
}

// workload names the object whose template the operator must change.
func workload(p *stuck.Pod) string {
	switch p.Controller {
	case stuck.ReplicaSetKind:
		return "its Deployment or ReplicaSet"
	case stuck.JobKind:
		return "its Job or CronJob"
	}
	return "its " + p.Controller.Kind
}

// changingTemplate returns a sentence for the controllers that go on with the old template.
func changingTemplate(p *stuck.Pod) string {
	return map[schema.GroupKind]string{
		stuck.ReplicaSetKind: " If the Deployment's old ReplicaSet, which owns " + p.String() + ", still creates pods, delete that ReplicaSet.",
		stuck.JobKind:        " The template of a Job cannot be changed, so delete the Job of " + p.String() + ", and create it again.",
	}[p.Controller]
}

func deletePodArgs(p *stuck.Pod) []string {
	return []string{"delete", "pod", p.Name, "--namespace=" + p.Namespace, "--wait=false"}
}
