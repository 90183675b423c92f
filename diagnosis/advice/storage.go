package advice

import (
	"slices"
	"strings"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/diagnosis/storage"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/internal/phrase"
	"github.com/unstale/unstale/status/document"
)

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
	volume := "the volume of VolumeAttachment " + a.Name
	if a.Claim != "" {
		volume = "the volume of claim " + a.Claim
	}
	step := &stuck.Step{
		Action:      stuck.CheckDriver,
		Instruction: "Check that the controller of the CSI driver runs on a healthy node. It has been asked to detach " + volume + ", but has not.",
		Expect: "The volume may already be in use on another node, and must stay attached there. Only if the driver will never act, and " + f.machine() +
			" is off, use the storage system to detach the volume from that machine alone. Then remove the finalizer of VolumeAttachment " + a.Name + ".",
		HelpURL: stuck.HelpURL + "#a-volume-does-not-detach",
	}
	if !f.Complete {
		step.Expect = "If the driver will never act, another step follows. " + readEverything().Instruction
	}
	if a.DetachError != "" {
		step.Instruction = "Fix the CSI driver's error, after which the driver tries again. It cannot detach " + volume + ": " + a.DetachError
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
	// Do not advise moving the disks, because a driver can erase the volumes that it finds on a Node of another name.
	restore := rebooting(f) + "Bring the machine back: the volume of claim " + v.Claim + " is tied to it. " +
		"If you cannot, check whether you can recover the data from the disks or from a replica. If the volume has a storage driver, follow its recovery instructions. " +
		"If an operator manages the application, first take this member out as that operator documents. "
	if v.Kept {
		return &stuck.Step{
			Action:      stuck.RestoreMachine,
			Instruction: restore + "If you want to give up that data instead, remove the annotation " + document.KeepAnnotation + " from the claim and its volume.",
		}
	}
	if v.Erasable {
		return retainVolume(v, restore+"If the data is lost, or the application can rebuild it, you can start over by deleting the claim. ", "delete claim "+v.Claim)
	}
	return &stuck.Step{
		Action:      stuck.DeleteClaim,
		Instruction: restore + "Deleting the claim takes that data from the application, so do it only if the data is lost anyway, or the application can rebuild it:",
		Args:        slices.Concat([]string{"delete"}, claimRef(v), []string{"--wait=false"}),
		Expect: "A StatefulSet then creates a new claim, and its pod starts with an empty volume. If the pod of that claim stays Pending, delete the pod. " +
			"You have to recreate any other claim yourself. Let a database recover before you replace its next member.",
		CanLoseData: true,
	}
}

// retainVolume precedes each step that would make a driver erase a volume, because the API never proves that its disks are lost.
func retainVolume(v *storage.LocalVolume, introduction, next string) *stuck.Step {
	return &stuck.Step{
		Action:      stuck.RetainVolume,
		Instruction: introduction + "The storage driver would then erase the volume and its replicas, even if they are intact, so first prevent that:",
		Args:        []string{"patch", "pv", v.Name, "--patch", `{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}`},
		Expect:      "If the data may be erased, you can skip this command, and " + next + ".",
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
	if v.Erasable {
		return retainVolume(v, "No claim is bound to PersistentVolume "+v.Name+", so you can delete it if nobody needs its data. ", "delete the volume")
	}
	return &stuck.Step{
		Action:      stuck.DeleteVolume,
		Instruction: "No claim is bound to PersistentVolume " + v.Name + ". Deleting it can lose its data. If nobody needs that, and the machine is gone for good:",
		Args:        []string{"delete", "pv", v.Name, "--wait=false"},
		Expect:      "To keep the volume instead, annotate it with " + keepSetting + ".",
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

// nameOnlyCopies returns the sentences that start a step which ends the machine of the volumes, or "" if there are none.
func nameOnlyCopies(volumes []storage.LocalVolume) string {
	var names []string
	for _, v := range volumes {
		if v.Claim != "" {
			names = append(names, "claim "+v.Claim)
		} else {
			names = append(names, "PersistentVolume "+v.Name)
		}
	}
	if len(names) == 0 {
		return ""
	}
	return "The data of " + phrase.List(names, maxListedNames) + " is only on this machine's disks, and would be lost with it. " +
		"Copy that data elsewhere first, unless it is not needed or the application can rebuild it. "
}

func claimRef(v *storage.LocalVolume) []string {
	namespace, name, _ := strings.Cut(v.Claim, "/")
	return []string{"pvc", name, "--namespace=" + namespace}
}

func deleteAttachmentArgs(names []string) []string {
	return slices.Concat([]string{"delete", "volumeattachment"}, names, []string{"--wait=false"})
}
