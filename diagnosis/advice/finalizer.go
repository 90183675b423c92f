package advice

import (
	"fmt"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/status/document"
)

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
// only if one of the nodes explains why the finalizer's controller would never act.
func forHungDeletion(d *scan.HungDeletion, nodes []*scan.Node) *stuck.Step {
	i := slices.IndexFunc(d.Finalizers, isRemovable)
	if i < 0 {
		return nil
	}
	mentionsLostNode := slices.ContainsFunc(nodes, func(n *scan.Node) bool {
		return isLost(n) && slices.ContainsFunc(n.Mentions, func(m scan.Mention) bool { return m.Object == d.Object })
	})
	step := &stuck.Step{Action: stuck.CheckFinalizer, Instruction: describeFinalizer(d.String(), d.Finalizers[i]) + " Check that controller."}
	switch {
	case d.Node != "":
		step.Instruction += " The object is about the Node " + d.Node + ", which exists, so the controller may be waiting for something that still runs there."
	case !mentionsLostNode:
		step.Instruction += ` If it waits for a node that is gone, pass that node's name or address to "unstale why".`
	case d.Machine: // without its object, a machine that still runs is lost to its controller
		step.Instruction = checkController(d.String(), d.Finalizers[i]) + endMachine + "."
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
