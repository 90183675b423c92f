package advice

import (
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/diagnosis/storage"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/status/document"
)

const goneForGood = ", and the machine is gone for good"

// endMachine continues the precondition for removing the finalizer of the named object, which stands for a machine.
func endMachine(name string) string {
	return ", first end the machine of " + name + " at its provider, and remove its etcd member if it has one. Then remove that one finalizer"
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

// releaseClaim follows deleteClaim, so every claim is terminating.
func releaseClaim(f *facts) *stuck.Step {
	if len(f.claimed) == 0 {
		return nil
	}
	if v := first(f.claimed, func(v storage.LocalVolume) bool { return v.ClaimHolder != "" }); v != nil {
		if v.Erasable {
			return retainVolume(v, "Claim "+v.Claim+" is terminating, and disappears once "+v.ClaimHolder+" is gone. ", "delete that pod")
		}
		return &stuck.Step{
			Action:      stuck.CheckFinalizer,
			Instruction: "Claim " + v.Claim + " is terminating, and stays for as long as " + v.ClaimHolder + " uses it. Delete that pod once it is not needed.",
			Expect:      "If the pod then stays too, run this command for its node.",
		}
	}
	for _, v := range f.claimed {
		if i := slices.IndexFunc(v.ClaimFinalizers, isRemovable); i >= 0 && v.Erasable {
			return retainVolume(&v, "Claim "+v.Claim+" is terminating, and disappears with its finalizers. ", "have "+v.ClaimFinalizers[i]+" removed")
		} else if i >= 0 {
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
	step := removeFinalizer("the Node", []string{"node", f.Name}, f.Finalizers[0], 0, endMachine(f.Name))
	step.Instruction = nameOnlyCopies(f.OnlyCopies) + step.Instruction
	step.Expect = "The Node disappears with its last finalizer."
	return step
}

// releaseRenamedNode replaces releaseNode for the old Node of a renamed host, whose machine must stay.
func releaseRenamedNode(f *facts) *stuck.Step {
	if !f.Complete {
		return readEverything()
	}
	var condition string
	if mayRunPods := len(f.Pods)+len(f.attachments) > 0 || f.AgentRuns; mayRunPods {
		condition = ", and the machine has restarted since the rename, so that the pods of " + f.Name + " no longer run"
	}
	step := waitForController(f)
	if step == nil {
		step = removeFinalizer("the Node "+f.Name, []string{"node", f.Name}, f.Finalizers[0], 0, condition)
		step.Expect = "The old Node disappears with its last finalizer."
	}
	// The controller does not know of the rename, so its cleanup can still end the machine or delete its claims.
	step.Instruction = "The machine seems to run as " + f.RenamedTo + " now, which has the same address and system UUID. Its old Node is already terminating. " +
		f.majorityCheck() + nameOnlyCopies(f.OnlyCopies) + step.Instruction
	step.HelpURL = renamedHostsURL
	return step
}

// checkNodeFinalizer has no command, because the Node is still Ready.
func checkNodeFinalizer(f *facts) *stuck.Step {
	if len(f.Finalizers) == 0 {
		return nil
	}
	return &stuck.Step{
		Action: stuck.CheckFinalizer,
		Instruction: nameOnlyCopies(f.OnlyCopies) + checkController("the Node "+f.Name, f.Finalizers[0]) +
			", drain the Node, check that no volume is still attached, end its machine at its provider, and remove its etcd member if it has one. " +
			"Then remove that one finalizer. If a volume stays attached, only power the machine off, because its provider could delete that volume " +
			"when it deletes the machine.",
		Expect: "The controller may only be waiting for a drain or a volume. The machine's disks can also hold data that unstale does not see, " +
			"such as that of hostPath volumes. Once the machine is off, its Node becomes Unknown, and the steps that follow lead to the command for the finalizer.",
		CanLoseData: true,
	}
}

const etcdFinalizer = "wrangler.cattle.io/managed-etcd-controller"

// removeFinalizer returns the step for a finalizer of a terminating object, at an index of its finalizers. name is for display,
// such as "Pod shop/db-0", and ref has the arguments that select the object in kubectl. condition continues the precondition,
// and may be empty.
func removeFinalizer(name string, ref []string, finalizer string, index int, condition string) *stuck.Step {
	// The test fails if the finalizers have changed since.
	patch := fmt.Sprintf(`[{"op":"test","path":"/metadata/finalizers/%d","value":%s},{"op":"remove","path":"/metadata/finalizers/%[1]d"}]`,
		index, document.Quote(finalizer))
	return &stuck.Step{
		Action:      stuck.RemoveFinalizer,
		Instruction: checkController(name, finalizer) + condition + ":",
		Args:        slices.Concat([]string{"patch"}, ref, []string{"--type=json", "--patch", patch}),
		CanLoseData: true,
	}
}

// forHungDeletion returns the step for a custom resource, or nil if only Kubernetes' protections hold it. The step has a command
// only if one of the nodes explains why the finalizer's controller would never act, and the object names no existing Node or API server.
func forHungDeletion(d *scan.HungDeletion, nodes []*scan.Node) *stuck.Step {
	i := slices.IndexFunc(d.Finalizers, isRemovable)
	if i < 0 {
		return nil
	}
	var mention *scan.Mention // of a lost node
	var volumes []storage.LocalVolume
	var majorityCheck string
	for _, n := range nodes {
		if m := first(n.Mentions, func(m scan.Mention) bool { return m.Object == d.Object }); m != nil && isLost(n) {
			mention = m
			if n.ControlPlane {
				majorityCheck = checkMajority(n.Name)
			}
			for _, finding := range n.Storage {
				if finding.Volume != nil {
					volumes = append(volumes, *finding.Volume)
				}
			}
		}
	}
	step := &stuck.Step{Action: stuck.CheckFinalizer, Instruction: describeFinalizer(d.String(), d.Finalizers[i]) + " Check that controller."}
	switch {
	case d.Node != "":
		step.Instruction += " The object is about the Node " + d.Node + ", which exists, so the controller may be waiting for something that still runs there."
	case mention == nil:
		step.Instruction += ` If it waits for a node that is gone, pass that node's name or address to "unstale why".`
	case mention.InUse != "": // without the finalizer, the garbage collector would delete what runs there
		step.Instruction += " The object also names " + mention.InUse + ", so the controller may be protecting something that is still in use."
	case d.Machine: // without its object, a machine that still runs is lost to its controller
		step.Instruction = majorityCheck + nameOnlyCopies(volumes) + checkController(d.String(), d.Finalizers[i]) + endMachine(d.String()) + "."
	default:
		step = removeFinalizer(d.String(), d.Kubectl("patch")[1:], d.Finalizers[i], i, "")
	}
	step.Expect = "To let the object wait and silence the scan, annotate it with " + keepSetting + "."
	return step
}

func describeFinalizer(name, finalizer string) string {
	return "The finalizer " + finalizer + " holds " + name + ". It belongs to " + controllerOf(finalizer) + "."
}

// checkController names a finalizer and its controller, and ends with the condition for removing it.
func checkController(name, finalizer string) string {
	return describeFinalizer(name, finalizer) + " Check that controller first. " +
		"Removing the finalizer skips its cleanup, which can leak resources or lose data. Only if the controller will never act"
}

// isRemovable is false for the finalizers with which Kubernetes protects storage that is in use.
func isRemovable(finalizer string) bool {
	return finalizer != "kubernetes.io/pvc-protection" && finalizer != "kubernetes.io/pv-protection"
}

func controllerOf(finalizer string) string {
	switch domain, _, hasDomain := strings.Cut(finalizer, "/"); {
	case finalizer == stuck.KarpenterFinalizer:
		return "Karpenter, which terminates the instance"
	case finalizer == etcdFinalizer:
		return "the k3s or RKE2 server, which removes the etcd member"
	case domain == "external-provisioner.volume.kubernetes.io":
		return "the volume's provisioner, which erases the volume"
	case slices.Contains([]string{"batch.kubernetes.io", "kubernetes.io", metav1.FinalizerDeleteDependents, metav1.FinalizerOrphanDependents}, domain):
		return "kube-controller-manager"
	case hasDomain:
		return "a controller of " + domain
	}
	return "the controller that added it"
}
