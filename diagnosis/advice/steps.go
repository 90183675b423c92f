package advice

import (
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/diagnosis/storage"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/status/document"
)

// The times in the steps were measured with kube-controller-manager 1.34 at its defaults.

const (
	outOfService    = corev1.TaintNodeOutOfService + "=nodeshutdown:NoExecute"
	nodeRecoveryURL = "https://github.com/unstale/unstale/blob/main/docs/concepts/node-recovery.md"
)

func untaint(f *facts) *stuck.Step {
	if f.State != stuck.OutOfService {
		return nil
	}
	return &stuck.Step{
		Action:      stuck.Untaint,
		Instruction: "The Node is Ready, but Kubernetes never removes the out-of-service taint. If the machine is back for good, remove it:",
		Args:        []string{"taint", "node", f.Name, corev1.TaintNodeOutOfService + "-"},
		Expect:      "The taint then no longer keeps pods off the Node.",
	}
}

// checkDrain says nothing about the machine, because the Node is Ready, and its pods may be protected on purpose.
func checkDrain(f *facts) *stuck.Step {
	const maxListed = 10
	if len(f.Undrained) == 0 {
		return nil
	}
	pods := strings.Join(f.Undrained[:min(len(f.Undrained), maxListed)], ", ")
	if more := len(f.Undrained) - maxListed; more > 0 {
		pods += fmt.Sprintf(" and %d more", more)
	}
	step := &stuck.Step{
		Action: stuck.CheckFinalizer,
		Instruction: "The deletion of the Node may be waiting for what still runs on it: " + pods + ". Let that finish, or find out what keeps it " +
			"from being evicted, such as a PodDisruptionBudget or the annotation karpenter.sh/do-not-disrupt.",
		Expect: "If nothing protects a pod and it still stays, check the controller of the Node's finalizers, or drain the Node yourself. " +
			"Other steps follow once these pods are gone.",
	}
	if p := first(f.Pods, isOverdue); p != nil {
		step.Instruction += " " + notStopped(p)
	}
	return step
}

const doNotForce = "Do not taint the Node or force a deletion: a pod could run twice, and a volume could be detached while it is mounted."

// checkKubelet never suggests powering off, because the Node is Ready, and its other pods work.
func checkKubelet(f *facts) *stuck.Step {
	p := first(f.Pods, isOverdue)
	if p == nil {
		return nil
	}
	return &stuck.Step{
		Action:      stuck.RepairMachine,
		Instruction: notStopped(p) + " Fix that cause, or restart the kubelet and the container runtime.",
		Expect:      "The Node is Ready, so the pod may still run. " + doNotForce,
	}
}

func repairMachine(f *facts) *stuck.Step {
	if f.State != stuck.NotReady {
		return nil
	}
	step := &stuck.Step{
		Action:      stuck.RepairMachine,
		Instruction: "Repair the machine, or power it off.",
		Expect:      "Its kubelet reports, so the machine is on. " + doNotForce + " Once the machine is off, its Node becomes Unknown, and other steps follow.",
	}
	if f.mustStayOn() {
		step = repairControlPlane(f)
	}
	switch {
	case f.Tainted:
		step.Instruction += " If it needs a pod that the out-of-service taint keeps away, remove the taint."
	case f.Recent:
		step.Instruction = "A node that is joining or restarting needs a few minutes. Act only if this one stays NotReady. " + step.Instruction
	}
	return step
}

func repairControlPlane(f *facts) *stuck.Step {
	step := &stuck.Step{
		Action: stuck.RepairMachine,
		Instruction: rebooting(f) + "Leave the machine on, and repair its kubelet. The API server has answered although too few control plane Nodes are Ready, " +
			"so the API server or etcd may still run on this machine.",
		Expect: "Stopping that machine, or removing it from the cluster, can take the whole control plane down.",
	}
	if f.Outage != "" {
		step.Action, step.HelpURL = stuck.CheckNetwork, stuck.HelpURL+"#many-nodes-at-once"
		step.Instruction = "Check the network: " + f.Outage + ". " + step.Instruction
	}
	switch {
	case f.AgentRuns && f.Tainted:
		step.Expect += " Its unstale agent is still running, so remove the out-of-service taint now."
	case f.isOutOfService():
		step.Expect += " Node recovery has tainted the Node. If you know that the machine is already off, overwrite that taint with " +
			outOfService + ", and other steps follow."
	case f.unknown && !f.AgentRuns:
		step.Expect += " If you know that the machine is already off, give its Node the taint " + outOfService + ", and other steps follow." + taintScope(f)
	}
	return step
}

func notStopped(p *stuck.Pod) string {
	return "The kubelet has not stopped " + p.String() + ". Its log says why."
}

func checkRenamedHost(f *facts) *stuck.Step {
	step := &stuck.Step{
		Action: stuck.CheckRenamedHost,
		Instruction: "Check whether the host was renamed: the Node " + f.RenamedTo + " has the same address and system UUID, and its kubelet reports. " +
			"If so, the machine is on, and its volumes may be mounted, so do not taint this Node.",
		Expect: "Either restore the old hostname, which also makes its local volumes usable again, or reboot the machine and then delete this Node. " +
			"If this is another machine, delete this Node once it is off.",
		HelpURL: stuck.HelpURL + "#renamed-hosts",
	}
	if f.gone {
		step.Instruction = "Check whether the host was renamed: the Node " + f.RenamedTo + " has a matching name or address, and its kubelet reports. " +
			"If so, the machine is on, and its data is intact, so delete nothing."
		step.Expect = "Restore the old hostname, or replace each local volume with one that names the new Node. " +
			"If this was another machine, and it is gone for good, remove what is listed above by hand."
	}
	if f.ControlPlane {
		step.Instruction += " Both Nodes may stand for one etcd member, so back up etcd and check its members before you delete either."
	}
	return step
}

func repairKubelet(f *facts) *stuck.Step {
	step := &stuck.Step{
		Action: stuck.RepairMachine,
		Instruction: "The machine is on, because its unstale agent is still running. So its pods may be running too. " +
			"Restart the kubelet and check its connection to the API server, or power the machine off.",
		Expect: "Until then, free none of its pods or volumes: a second copy of a pod can corrupt data. " +
			"Once the machine is off, its agent is reported as missing within a few minutes, and other steps follow.",
	}
	if f.Tainted {
		step.Instruction += " If it stays on, remove the out-of-service taint now."
	}
	return step
}

func checkNetwork(f *facts) *stuck.Step {
	if f.Outage == "" || f.Tainted || f.ShutDown {
		return nil
	}
	return &stuck.Step{
		Action:      stuck.CheckNetwork,
		Instruction: "Check the network, the power and the control plane: " + f.Outage + ".",
		Expect: "If they are only cut off, their pods still run. A taint or a deletion would start second copies, " +
			"which can corrupt their volumes. Once you know that this machine is off, give its Node the taint " + outOfService + ", and other steps follow." +
			taintScope(f),
		HelpURL: stuck.HelpURL + "#many-nodes-at-once",
	}
}

func taint(f *facts) *stuck.Step {
	mayRun := first(f.Pods, func(p stuck.Pod) bool { return !p.Held || !p.Finished })
	hasNothingToFree := mayRun == nil && len(f.attachments) == 0
	if !f.unknown || f.Tainted || hasNothingToFree {
		return nil
	}
	step := &stuck.Step{
		Action: stuck.Taint,
		Instruction: rebooting(f) + "Bring the machine back, or make sure that it is powered off. If it is only cut off, " +
			"its pods will run twice and can corrupt data. Once it is off:",
		Args:        []string{"taint", "node", f.Name, outOfService},
		Expect:      "Kubernetes then frees the pods and their volumes in about 30 seconds. Do not delete the Node before then, or freeing a volume takes 7 minutes.",
		CanLoseData: true,
	}
	if f.ShutDown {
		step.Instruction = "The cloud provider reports that the machine is shut down. Start it again, or move its pods, which lose their emptyDir data:"
	}
	step.Expect += taintScope(f)
	if len(f.claimed) > 0 {
		step.Expect += " A pod with a local volume cannot move, and stays Pending."
	}
	if p := first(f.Pods, isPinned); p != nil {
		step.Expect += " Remove nodeName from the template of " + p.String() + " first, or its controller creates pods here without pause."
	}
	return step
}

func deleteToleratingPod(f *facts) *stuck.Step {
	p := first(f.Pods, func(p stuck.Pod) bool { return tolerates(p) && !hasReturned(p) && !p.Pinned })
	if !f.isOutOfService() || p == nil {
		return nil
	}
	step := &stuck.Step{
		Action: stuck.DeletePod,
		Instruction: "The taint does not evict " + p.String() + ". If the machine is only cut off, " +
			"the pod will run twice and can corrupt its data. If it is powered off:",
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

func releasePod(f *facts) *stuck.Step {
	p := first(f.Pods, func(p stuck.Pod) bool { return p.Held })
	if p == nil {
		return nil
	}
	var condition string
	if f.Ready.Status != corev1.ConditionTrue {
		condition = ", and the pod no longer runs or its machine is powered off"
	}
	step := removeFinalizer(p.String(), []string{"pod", p.Name, "--namespace=" + p.Namespace}, p.Finalizers[0], 0, condition)
	step.Expect = "The pod disappears with its last finalizer. A forced deletion does not help."
	return step
}

const checkControllerManager = "If nothing has changed after 5 minutes, check kube-controller-manager."

func waitForPods(f *facts) *stuck.Step {
	if !f.gone || len(f.Pods) == 0 {
		return nil
	}
	step := &stuck.Step{
		Action:      stuck.Wait,
		Instruction: "Wait a minute. Kubernetes deletes these pods by itself. If the machine is still on, power it off, or they can run twice.",
		Expect:      checkControllerManager,
	}
	if len(f.attachments) > 0 {
		step.Expect += " Their volumes stay attached for 6 minutes more. Run this command again once the pods are gone, to free the volumes sooner."
	}
	return step
}

func deleteAttachments(f *facts) *stuck.Step {
	names := f.attachmentNames(isDetachable)
	if !f.gone || len(names) == 0 {
		return nil
	}
	return &stuck.Step{
		Action:      stuck.DeleteAttachment,
		Instruction: "Kubernetes normally detaches a volume 6 minutes after its pod is gone. " + riskOfDetaching + "If the machine is powered off, you need not wait:",
		Args:        deleteAttachmentArgs(names),
		Expect:      "The CSI driver then detaches the volume, and its pod can start elsewhere in about a minute.",
		CanLoseData: true,
	}
}

// deleteOrphanedAttachments follows taint, so the Node is tainted, and Kubernetes detaches the other volumes.
func deleteOrphanedAttachments(f *facts) *stuck.Step {
	names := f.attachmentNames(func(a storage.Attachment) bool { return a.Orphaned && isDetachable(a) })
	if !f.unknown || len(f.Pods) > 0 || len(names) == 0 {
		return nil
	}
	return &stuck.Step{
		Action:      stuck.DeleteAttachment,
		Instruction: "Kubernetes does not detach a volume whose PersistentVolume is gone. " + riskOfDetaching + "If the machine is powered off:",
		Args:        deleteAttachmentArgs(names),
		Expect:      "The VolumeAttachment then disappears, unless the finalizer of its CSI driver holds it." + keepNode,
		CanLoseData: true,
	}
}

const riskOfDetaching = "Detaching it from a machine that still runs can corrupt its data. "

func checkDriver(f *facts) *stuck.Step {
	a := first(f.attachments, func(a storage.Attachment) bool { return a.DetachError != "" || a.Overdue })
	if !f.hasNoKubelet() || a == nil {
		return nil
	}
	step := &stuck.Step{
		Action:      stuck.CheckDriver,
		Instruction: "Check that the controller of the CSI driver runs on a healthy node. It has been asked to detach a volume, but has not.",
		Expect: "Only if the driver will never act, and the machine is off, detach the volume in the storage system, " +
			"and then remove the finalizer of VolumeAttachment " + a.Name + ".",
		HelpURL: stuck.HelpURL + "#a-volume-does-not-detach",
	}
	if !f.Complete {
		step.Expect = "If the driver will never act, another step follows. " + readEverything().Instruction
	}
	if a.DetachError != "" {
		step.Instruction = "Fix the CSI driver's error, and it tries again. It cannot detach a volume: " + a.DetachError
	}
	if !f.gone {
		step.Expect += keepNode
	}
	return step
}

const keepNode = " Do not delete the Node yet: the taint works only while the Node exists."

func waitForDetach(f *facts) *stuck.Step {
	if !f.hasNoKubelet() || len(f.Pods)+len(f.attachments) == 0 || f.onlyReturned() {
		return nil
	}
	step := &stuck.Step{
		Action:      stuck.Wait,
		Instruction: "Wait a minute, while Kubernetes frees the pods and volumes.",
		Expect:      "If nothing has changed after 7 minutes, check kube-controller-manager and the CSI driver.",
		HelpURL:     stuck.HelpURL + "#a-volume-does-not-detach",
	}
	// Kubernetes never detaches a volume that it has lost track of.
	if a := first(f.attachments, func(a storage.Attachment) bool { return !a.Terminating }); a != nil && len(f.Pods) == 0 {
		switch {
		case !f.Complete:
			step.Expect += " If both work, another step follows. " + readEverything().Instruction
		case a.Kept:
			step.Expect += " If both work, and VolumeAttachment " + a.Name + " need not stay, remove the annotation " + document.KeepAnnotation + " from it and its claim."
		default:
			step.Expect += " If both work, and the machine is powered off, delete VolumeAttachment " + a.Name + "."
		}
	}
	if !f.gone {
		step.Expect += keepNode
	}
	return step
}

func deleteClaim(f *facts) *stuck.Step {
	v := first(f.claimed, func(v storage.LocalVolume) bool { return v.Kept || len(v.ClaimFinalizers) == 0 })
	if v == nil {
		return nil
	}
	restore := rebooting(f) + "Bring the machine back: the data of claim " + v.Claim + " is on its disk, and no pod can use it elsewhere. "
	if v.Kept {
		return &stuck.Step{
			Action:      stuck.RestoreMachine,
			Instruction: restore + "Only to give up that data, remove the annotation " + document.KeepAnnotation + " from the claim and its volume.",
		}
	}
	return &stuck.Step{
		Action:      stuck.DeleteClaim,
		Instruction: restore + "Deleting the claim loses that data. Only if it is lost anyway, or the application can rebuild it:",
		Args:        slices.Concat([]string{"delete"}, claimRef(v), []string{"--wait=false"}),
		Expect: "A StatefulSet then creates a new claim, and its pod starts with an empty volume. If the pod stays Pending, delete it. " +
			"Any other claim is yours to recreate. Let a database recover before you replace its next member.",
		CanLoseData: true,
	}
}

func reselectNode(f *facts) *stuck.Step {
	claim := f.findings[verdict.SelectedNodeDeleted]
	if claim == nil {
		return nil
	}
	return &stuck.Step{
		Action:      stuck.ReselectNode,
		Instruction: "If the node will not return, let the scheduler select another one for claim " + claim.Claim + ":",
		Args:        []string{"annotate", "pvc", claim.Name, "--namespace=" + claim.Namespace, "volume.kubernetes.io/selected-node-"},
		Expect:      "The volume is then provisioned there. A partly provisioned one might remain in the storage system.",
	}
}

func deleteVolume(f *facts) *stuck.Step {
	v := first(f.unclaimed, func(v storage.LocalVolume) bool { return len(v.Finalizers) == 0 })
	if v == nil {
		return nil
	}
	return &stuck.Step{
		Action:      stuck.DeleteVolume,
		Instruction: "No claim is bound to PersistentVolume " + v.Name + ". Deleting it can lose its data. If nobody needs that, and the machine is gone for good:",
		Args:        []string{"delete", "pv", v.Name, "--wait=false"},
		Expect:      "To keep the volume instead, annotate it with " + keepSetting + ".",
		CanLoseData: true,
	}
}

// releaseClaim follows deleteClaim, so every claim is terminating.
func releaseClaim(f *facts) *stuck.Step {
	if len(f.claimed) == 0 {
		return nil
	}
	if v := first(f.claimed, func(v storage.LocalVolume) bool { return v.ClaimHolder != "" }); v != nil {
		return &stuck.Step{
			Action:      stuck.CheckFinalizer,
			Instruction: "Claim " + v.Claim + " is terminating, and stays for as long as " + v.ClaimHolder + " uses it. Delete that pod once it is not needed.",
			Expect:      "If the pod then stays too, run this command for its node.",
		}
	}
	for _, v := range f.claimed {
		if i := slices.IndexFunc(v.ClaimFinalizers, isRemovable); i >= 0 {
			return removeFinalizer("claim "+v.Claim, claimRef(&v), v.ClaimFinalizers[i], i, goneForGood)
		}
	}
	return &stuck.Step{
		Action:      stuck.Wait,
		Instruction: "Wait a minute. Kubernetes finishes deleting claim " + f.claimed[0].Claim + ", because no scheduled pod uses it.",
		Expect:      checkControllerManager,
	}
}

// releaseVolume follows deleteVolume, so every volume is terminating.
func releaseVolume(f *facts) *stuck.Step {
	if len(f.unclaimed) == 0 {
		return nil
	}
	for _, v := range f.unclaimed {
		if i := slices.IndexFunc(v.Finalizers, isRemovable); i >= 0 {
			return removeFinalizer("PersistentVolume "+v.Name, []string{"pv", v.Name}, v.Finalizers[i], i, goneForGood)
		}
	}
	return &stuck.Step{
		Action:      stuck.Wait,
		Instruction: "Wait a minute. Kubernetes finishes deleting PersistentVolume " + f.unclaimed[0].Name + ", because no claim is bound to it.",
		Expect:      checkControllerManager,
	}
}

const (
	goneForGood = ", and the machine is gone for good"
	endMachine  = ", first end the machine at its provider, and remove its etcd member if it has one. Then remove that one finalizer"
)

func waitForController(f *facts) *stuck.Step {
	if !f.JustDeleted || len(f.Finalizers) == 0 {
		return nil
	}
	return &stuck.Step{
		Action:      stuck.Wait,
		Instruction: "Wait a few minutes. " + describeFinalizer("the Node", f.Finalizers[0]) + " That controller needs time to finish its cleanup.",
		Expect:      "If the Node is still there 5 minutes after its deletion, another step follows.",
	}
}

func releaseNode(f *facts) *stuck.Step {
	if !f.unknown || len(f.Finalizers) == 0 {
		return nil
	}
	step := removeFinalizer("the Node", []string{"node", f.Name}, f.Finalizers[0], 0, endMachine)
	step.Expect = "The Node disappears with its last finalizer."
	return step
}

// checkNodeFinalizer has no command, because the Node is still Ready.
func checkNodeFinalizer(f *facts) *stuck.Step {
	if len(f.Finalizers) == 0 {
		return nil
	}
	return &stuck.Step{
		Action: stuck.CheckFinalizer,
		Instruction: checkController("the Node", f.Finalizers[0]) +
			", drain the Node, end its machine at its provider, and remove its etcd member if it has one. Then remove that one finalizer.",
		Expect: "The controller may only be waiting for a drain or a volume. Once the machine is off, its Node becomes Unknown, and the command for the finalizer follows.",
	}
}

func deleteNode(f *facts) *stuck.Step {
	if !f.unknown || f.Parked {
		return nil
	}
	left := "No workload is left on the Node."
	if f.onlyReturned() {
		left = returning(&f.Pods[0]) + ". Removing the Node also ends that, and nothing else is left on it."
	}
	step := &stuck.Step{
		Action:      stuck.DeleteNode,
		Instruction: rebooting(f) + left + " If it is parked, annotate it with " + keepSetting + ". If the machine is gone for good",
		Args:        []string{"delete", "node", f.Name, "--wait=false"},
		Expect:      "What the node leaves behind then becomes stale.",
	}
	switch {
	case f.Machine != "":
		instruction, expect := describeMachineDeletion(f)
		step.Action, step.Args, step.CanLoseData = stuck.DeleteMachine, nil, true
		step.Instruction, step.Expect = step.Instruction+instruction, expect
	case f.ControlPlane:
		step.Instruction += removeEtcdMember + "Then:"
	case f.Karpenter:
		step.CanLoseData = true
		step.Instruction += ", delete the Node. Karpenter then terminates the instance, and the data on its disks is lost:"
	default:
		step.Instruction += ":"
	}
	if f.Tainted {
		step.Expect += " If you keep the Node and the machine returns, remove the out-of-service taint."
	}
	if !f.HasNodeRecovery && !f.ControlPlane { // node recovery never deletes those
		step.Expect += " If Nodes die often, node recovery can take these steps for you:"
		step.HelpURL = nodeRecoveryURL
	}
	return step
}

const removeEtcdMember = ", first remove its etcd member, if it has one: a dead member can keep a new one from joining. "

// describeMachineDeletion continues the precondition of deleteNode. Deleting only the Node would leave a Machine that nothing replaces.
func describeMachineDeletion(f *facts) (instruction, expect string) {
	product, fallback := "Cluster API", "delete the Node."
	switch {
	case f.OpenShift && f.ControlPlane:
		product, instruction = "OpenShift", removeEtcdMember+"Then delete the OpenShift Machine "+f.Machine+"."
	case f.OpenShift:
		product, instruction = "OpenShift", ", delete the OpenShift Machine "+f.Machine+"."
	default:
		instruction = ", delete the Cluster API Machine " + f.Machine + " in the management cluster."
		if f.ControlPlane { // Cluster API removes the member when it deletes a Machine
			fallback = "remove the etcd member if it is still there, and delete the Node."
		}
	}
	return instruction + " If that Machine no longer exists, " + fallback,
		product + " destroys the machine of a deleted Machine, with the data on its disks, and deletes the Node."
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
		change = "change the node selector or affinity in the pod template of " + workload(p) + ", or delete that workload. " +
			"If an operator manages it, replace that member as the operator documents."
	}
	restore := "Bring the machine back."
	if f.State == stuck.NotFound {
		restore = "Nothing shows that a Node had it, so check the selector for a typo. If it was a node, bring the machine back."
	}
	return &stuck.Step{
		Action:      stuck.ChangeSelector,
		Instruction: p.String() + " selects this hostname, so it can run on no other node. " + restore + " If it is gone for good, " + change,
		Expect:      "On another node, the pod lacks any data that it had on local disks." + changingTemplate(p),
	}
}

func deleteEarlierPod(f *facts) *stuck.Step {
	if f.State != stuck.Replaced || len(f.Pods) == 0 {
		return nil
	}
	p := first(f.Pods, func(p stuck.Pod) bool { return !p.Terminating })
	if p == nil {
		return &stuck.Step{
			Action:      stuck.Wait,
			Instruction: "Wait a few minutes, while the kubelet removes these pods.",
			Expect:      "If they are still there 5 minutes after their deadline, read the kubelet's log.",
		}
	}
	return &stuck.Step{
		Action: stuck.DeletePod,
		Instruction: "The addresses of these pods suggest an earlier Node of this name. Deleting a pod loses its emptyDir data. " +
			"If " + p.String() + " is unreachable:",
		Args:        deletePodArgs(p),
		Expect:      "Its controller then replaces it. Nothing recreates a pod that has no controller.",
		CanLoseData: true,
	}
}

func restoreLabels(f *facts) *stuck.Step {
	volume := f.findings[verdict.NodeAffinityMismatch]
	if volume == nil {
		return nil
	}
	return &stuck.Step{
		Action: stuck.RestoreLabels,
		Instruction: "Confirm that this is the same machine with the same disks. Then start the CSI driver on it, or restore the labels " +
			"that the node affinity of PersistentVolume " + volume.Name + " requires.",
		Expect:  "Do not delete the volume unless the machine or its disks were replaced, because its data might be intact.",
		HelpURL: volume.HelpURL,
	}
}

func readEverything() *stuck.Step {
	return &stuck.Step{
		Action: stuck.ReadEverything,
		Instruction: "Look at the whole cluster: without --namespace or --selector, and with permission to list all pods and storage " +
			"objects. The step depends on whether others are left on this node.",
	}
}

func taintScope(f *facts) string {
	if f.Complete {
		return ""
	}
	return " The taint affects the pods of every namespace, including those that were not read."
}

func rebooting(f *facts) string {
	saysOff := f.ShutDown || f.Tainted
	if f.unknown && f.Recent && !saysOff {
		return "The machine may only be rebooting, so give it a few minutes. "
	}
	return ""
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
		stuck.ReplicaSetKind: " If the Deployment's old ReplicaSet still creates pods, delete that ReplicaSet.",
		stuck.JobKind:        " The template of a Job cannot be changed, so delete the Job and create it again.",
	}[p.Controller]
}

func claimRef(v *storage.LocalVolume) []string {
	namespace, name, _ := strings.Cut(v.Claim, "/")
	return []string{"pvc", name, "--namespace=" + namespace}
}

func deleteAttachmentArgs(names []string) []string {
	return slices.Concat([]string{"delete", "volumeattachment"}, names, []string{"--wait=false"})
}

func deletePodArgs(p *stuck.Pod) []string {
	return []string{"delete", "pod", p.Name, "--namespace=" + p.Namespace, "--wait=false"}
}
