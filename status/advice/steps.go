package advice

import (
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/stuck"
	"github.com/unstale/unstale/status/verdict"
)

// The times in the steps were measured with kube-controller-manager 1.34 at its defaults.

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

func repairMachine(f *facts) *stuck.Step {
	overdue := f.pod(func(p stuck.Pod) bool { return p.Overdue && !p.Held })
	if f.State != stuck.NotReady && overdue == nil {
		return nil
	}
	step := &stuck.Step{
		Action:      stuck.RepairMachine,
		Instruction: "Repair the machine, or power it off.",
		Expect: "Its kubelet reports, so the machine is on. Do not taint the Node or force a deletion: " +
			"a pod could run twice, and a volume could be detached while it is mounted.",
	}
	switch {
	case overdue != nil:
		step.Instruction = "The kubelet has not stopped " + overdue.String() + ". Its log says why. " + step.Instruction
	case f.Tainted:
		step.Instruction += " If it needs a pod that the out-of-service taint keeps away, remove the taint."
	case f.Recent:
		step.Instruction = "A node that is joining or restarting needs a few minutes. If this one stays NotReady, repair the machine, or power it off."
	}
	return step
}

func checkRenamedHost(f *facts) *stuck.Step {
	if f.RenamedTo == "" {
		return nil
	}
	step := &stuck.Step{
		Action: stuck.CheckRenamedHost,
		Instruction: "Check whether the host was renamed: the Ready Node " + f.RenamedTo + " has the same address and system UUID. " +
			"If so, the machine is on, and its volumes may be mounted, so do not taint this Node.",
		HelpURL: stuck.HelpURL + "#renamed-hosts",
	}
	if f.ControlPlane {
		step.Instruction += " Both Nodes may stand for one etcd member, so back up etcd and check its members before you delete either."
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
			"which can corrupt their volumes.",
		HelpURL: stuck.HelpURL + "#many-nodes-at-once",
	}
}

func taint(f *facts) *stuck.Step {
	mayRun := f.pod(func(p stuck.Pod) bool { return !p.Held || !p.Finished })
	if !f.unknown || f.Tainted || (mayRun == nil && len(f.attachments) == 0) {
		return nil
	}
	step := &stuck.Step{
		Action: stuck.Taint,
		Instruction: rebooting(f) + "Bring the machine back, or make sure that it is powered off. If it is only cut off, " +
			"its pods will run twice and can corrupt data. Once it is off:",
		Args:        []string{"taint", "node", f.Name, corev1.TaintNodeOutOfService + "=nodeshutdown:NoExecute"},
		Expect:      "Kubernetes then frees the pods and their volumes in about 30 seconds. Do not delete the Node before that: a volume would take 7 minutes.",
		CanLoseData: true,
	}
	if f.ShutDown {
		step.Instruction = "The cloud provider reports that the machine is shut down. Start it again, or move its pods, which lose their emptyDir data:"
	}
	if f.claim.Claim != "" {
		step.Expect += " A pod with a local volume cannot move, and stays Pending."
	}
	return step
}

func deleteToleratingPod(f *facts) *stuck.Step {
	p := f.pod(func(p stuck.Pod) bool { return tolerates(p) && !hasReturned(p) })
	if !f.unknown || !f.Tainted || p == nil {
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

func narrowToleration(f *facts) *stuck.Step {
	p := f.pod(hasReturned)
	if !f.unknown || !f.Tainted || p == nil || f.onlyReturned() {
		return nil
	}
	return &stuck.Step{
		Action:      stuck.NarrowToleration,
		Instruction: returning(p) + ". Once the template no longer tolerates " + corev1.TaintNodeOutOfService + ", and if the machine is powered off:",
		Args:        deletePodArgs(p),
		Expect:      "Its replacement then stays off this Node.",
	}
}

func releasePod(f *facts) *stuck.Step {
	p := f.pod(func(p stuck.Pod) bool { return p.Held })
	if p == nil {
		return nil
	}
	var condition string
	if f.Ready.Status != corev1.ConditionTrue {
		condition = ", and the pod no longer runs or its machine is powered off"
	}
	step := removeFinalizer(p.String(), []string{"pod", p.Name, "--namespace=" + p.Namespace}, p.Finalizers, 0, condition)
	step.Expect = "The pod disappears with its last finalizer. A forced deletion does not help."
	return step
}

func waitForPods(f *facts) *stuck.Step {
	if !f.gone || len(f.Pods) == 0 {
		return nil
	}
	step := &stuck.Step{
		Action:      stuck.Wait,
		Instruction: "Wait a minute. Kubernetes deletes these pods by itself. If the machine is still on, power it off, or they can run twice.",
	}
	if len(f.attachments) > 0 {
		step.Expect = "Their volumes stay attached for 6 minutes more, unless you take the step that follows."
	}
	return step
}

func deleteAttachments(f *facts) *stuck.Step {
	if !f.gone || len(f.detachable) == 0 {
		return nil
	}
	if !f.complete {
		return readEverything()
	}
	return &stuck.Step{
		Action: stuck.DeleteAttachment,
		Instruction: "Kubernetes normally detaches a volume 6 minutes after its pod is gone. Detaching it from a machine that still runs " +
			"can corrupt its data. If the machine is powered off, you need not wait:",
		Args:        slices.Concat([]string{"delete", "volumeattachment"}, f.detachable, []string{"--wait=false"}),
		Expect:      "The CSI driver then detaches the volume, and its pod can start elsewhere in about a minute.",
		CanLoseData: true,
	}
}

func waitForDetach(f *facts) *stuck.Step {
	if (!f.gone && !f.unknown) || len(f.Pods)+len(f.attachments) == 0 || f.onlyReturned() {
		return nil
	}
	step := &stuck.Step{
		Action:      stuck.Wait,
		Instruction: "Wait a minute, while Kubernetes frees the pods and volumes. If a volume stays attached, check its CSI driver.",
		HelpURL:     stuck.HelpURL + "#a-volume-does-not-detach",
	}
	for _, a := range f.attachments {
		if a.DetachError != "" {
			step.Instruction = "Fix the CSI driver's error, and wait for it to try again. It cannot detach a volume: " + a.DetachError
		}
	}
	if !f.gone {
		step.Expect = "Do not delete the Node yet: the taint works only while the Node exists."
	}
	return step
}

func deleteClaim(f *facts) *stuck.Step {
	if f.claim.Claim == "" {
		return nil
	}
	if f.unknown && !f.Tainted && !f.complete { // the taint may be due
		return readEverything()
	}
	restore := rebooting(f) + "Bring the machine back: the data of claim " + f.claim.Claim + " is on its disk, and no pod can use it elsewhere. "
	if f.claim.Kept {
		return &stuck.Step{
			Action:      stuck.RestoreMachine,
			Instruction: restore + "Only to give up that data, remove the annotation " + document.KeepAnnotation + " from the claim and its volume.",
		}
	}
	namespace, name, _ := strings.Cut(f.claim.Claim, "/")
	return &stuck.Step{
		Action:      stuck.DeleteClaim,
		Instruction: restore + "Deleting the claim loses that data. Only if it is lost anyway, or the application can rebuild it:",
		Args:        []string{"delete", "pvc", name, "--namespace=" + namespace, "--wait=false"},
		Expect: "A StatefulSet then creates a new claim, and its pod starts with an empty volume. If the pod stays Pending, delete it. " +
			"Any other claim is yours to recreate. Let a database recover before you replace its next member.",
		CanLoseData: true,
	}
}

func releaseNode(f *facts) *stuck.Step {
	if f.DeletionTime.IsZero() {
		return nil
	}
	step := &stuck.Step{
		Action:      stuck.CheckFinalizer,
		Instruction: "Read the logs of the controllers that hold the Node, which may be waiting for a drain or a volume.",
		Expect:      "Do not remove a finalizer yourself: that skips its cleanup, and can leave a machine or an etcd member behind.",
	}
	for _, finalizer := range f.Finalizers {
		step.Instruction += " The finalizer " + finalizer + " belongs to " + controllerOf(finalizer) + "."
	}
	return step
}

func deleteNode(f *facts) *stuck.Step {
	if !f.unknown || f.Parked {
		return nil
	}
	if !f.complete {
		return readEverything()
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
	case f.Machine != "": // Cluster API also removes the etcd member
		step.Action, step.Args, step.CanLoseData = stuck.DeleteMachine, nil, true
		step.Instruction += ", delete the Cluster API Machine " + f.Machine + " in the management cluster."
		step.Expect = "Cluster API then destroys the machine with the data on its disks, and deletes the Node."
	case f.ControlPlane:
		step.Instruction += ", first remove its etcd member, if it has one: a dead member can keep a new one from joining. Then:"
	case f.Karpenter:
		step.CanLoseData = true
		step.Instruction += ", delete the Node. Karpenter then terminates the instance, and the data on its disks is lost:"
	default:
		step.Instruction += ":"
	}
	if f.Tainted {
		step.Expect += " If you keep the Node and the machine returns, remove the out-of-service taint."
	}
	return step
}

func deleteEarlierPod(f *facts) *stuck.Step {
	if f.State != stuck.Replaced || len(f.Pods) == 0 {
		return nil
	}
	p := &f.Pods[0]
	return &stuck.Step{
		Action: stuck.DeletePod,
		Instruction: "The addresses of these pods suggest an earlier Node of this name. Deleting a pod loses its emptyDir data. " +
			"If " + p.String() + " is unreachable:",
		Args:        deletePodArgs(p),
		Expect:      "Its controller then replaces it. Nothing recreates a pod that has no controller.",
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

func restoreLabels(f *facts) *stuck.Step {
	volume := f.findings[verdict.NodeAffinityMismatch]
	if volume == nil {
		return nil
	}
	return &stuck.Step{
		Action: stuck.RestoreLabels,
		Instruction: "Confirm that this is the same machine with the same disks. Then start the CSI driver on it, or restore the labels " +
			"that the node affinity of PersistentVolume " + volume.Name + " requires.",
		Expect: "Do not delete the volume, because its data might be intact.",
	}
}

func deleteVolume(f *facts) *stuck.Step {
	volume := f.findings[verdict.PinnedToDeletedNode]
	if volume == nil {
		return nil
	}
	return &stuck.Step{
		Action:      stuck.DeleteVolume,
		Instruction: "No claim is bound to PersistentVolume " + volume.Name + ". Deleting it can lose its data. If nobody needs that, and the machine is gone for good:",
		Args:        []string{"delete", "pv", volume.Name, "--wait=false"},
		Expect:      "If the volume stays terminating, check the provisioner that its finalizer names.",
		CanLoseData: true,
	}
}

func readEverything() *stuck.Step {
	return &stuck.Step{
		Action: stuck.ReadEverything,
		Instruction: "Look at the whole cluster: without --namespace or --selector, and with permission to list all pods and storage " +
			"objects. The step depends on whether others are left on this node.",
	}
}

func rebooting(f *facts) string {
	if f.unknown && f.Recent && !f.ShutDown && !f.Tainted {
		return "The machine may only be rebooting, so give it a few minutes. "
	}
	return ""
}

func returning(p *stuck.Pod) string {
	return p.String() + " has not started. It tolerates the Node's taints, so each replacement can be scheduled here again. " +
		"Narrow the tolerations in its controller's pod template, and then delete the pod"
}

func deletePodArgs(p *stuck.Pod) []string {
	return []string{"delete", "pod", p.Name, "--namespace=" + p.Namespace, "--wait=false"}
}
