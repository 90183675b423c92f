package advice

import (
	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/internal/phrase"
)

const (
	outOfService    = corev1.TaintNodeOutOfService + "=nodeshutdown:NoExecute"
	nodeRecoveryURL = "https://github.com/unstale/unstale/blob/main/docs/concepts/node-recovery.md"
	renamedHostsURL = stuck.HelpURL + "#renamed-hosts"
)

func untaint(f *facts) *stuck.Step {
	if f.State != stuck.OutOfService {
		return nil
	}
	return &stuck.Step{
		Action: stuck.Untaint,
		Instruction: "The Node is Ready, but Kubernetes never removes the out-of-service taint. First, " + beforeUntaint(f) +
			" Then, if the machine is back for good, remove the taint:",
		Args:   []string{"taint", "node", f.Name, corev1.TaintNodeOutOfService + "-"},
		Expect: "The taint then no longer keeps pods off the Node.",
	}
}

// beforeUntaint returns the precondition of every step that removes the out-of-service taint. A storage driver that fences a tainted
// node ends the fence with the taint, and the old mounts can then write again (rook/rook#17790).
func beforeUntaint(f *facts) string {
	recovery := ""
	if !f.TaintedByHand {
		recovery = " Node recovery does not wait for that, and can remove its own taint a minute after the Node is Ready."
	}
	if f.ControlPlane {
		return "follow your storage driver's instructions if the machine kept running while it was tainted. " +
			"It can still have volumes mounted that other nodes now use, and a restart could cost the control plane its majority." + recovery
	}
	return "restart the machine if it kept running while it was tainted, because it can still have volumes mounted that other nodes now use." + recovery
}

// checkDrain does not suggest ending the machine, because the Node is Ready, and its pods may be protected on purpose.
func checkDrain(f *facts) *stuck.Step {
	if len(f.Undrained) == 0 {
		return nil
	}
	step := &stuck.Step{
		Action: stuck.CheckFinalizer,
		// Once the Node is drained, its controller may end the machine.
		Instruction: nameOnlyCopies(f.OnlyCopies) + "The deletion of the Node may be waiting for what still runs on it: " + phrase.List(f.Undrained, maxListedNames) +
			". Let that finish, or find out what keeps it from being evicted, such as a PodDisruptionBudget or the annotation karpenter.sh/do-not-disrupt.",
		Expect: "If nothing protects a pod and it still stays, check the controller of the Node's finalizers, or drain the Node " + f.Name + " yourself. " +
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
		Instruction: rebooting(f) + f.repairOrStop("Repair "+f.machine(), "power it off."),
		Expect:      "Its kubelet reports, so the machine is on. " + doNotForce + " Once the machine is off, its Node becomes Unknown, and other steps follow.",
	}
	if f.Tainted {
		step.Instruction += " If it needs a pod that the out-of-service taint keeps away, remove the taint, but first " + beforeUntaint(f)
	}
	return step
}

// keepControlPlane replaces the step of any rule if the cluster may depend on the machine.
func keepControlPlane(f *facts) *stuck.Step {
	step := &stuck.Step{
		Action: stuck.RepairMachine,
		Instruction: rebooting(f) + "Leave the machine on, and repair its kubelet. Too few control plane Nodes are known to be working, yet the API server answers, " +
			"so the API server or etcd may still be running on this machine.",
		Expect: "Stopping that machine, or removing it from the cluster, can take the whole control plane down.",
	}
	switch {
	case f.State == stuck.Terminating:
		step.Action = stuck.CheckFinalizer
		step.Instruction = "Leave the machine on, and let its pods run. This is a control plane Node, and too few others are known to be working to form a majority without it. " +
			"Before you retire it, repair or add control plane Nodes."
		step.Expect += " Other steps follow once a majority works and is not terminating."
		step.HelpURL = stuck.HelpURL + "#control-plane-nodes"
	case f.RenamedTo != "":
		step.Action, step.HelpURL = stuck.CheckRenamedHost, renamedHostsURL
		step.Instruction = suspectRename(f) + " Leave the machine on, and restore its old hostname or repair its kubelet." + sharedMember
		if f.Tainted {
			step.Instruction += " If it is the same machine, remove the out-of-service taint from " + f.Name + ", but first " + beforeUntaint(f)
		}
	case f.Outage != "":
		step.Action, step.HelpURL = stuck.CheckNetwork, stuck.HelpURL+"#many-nodes-at-once"
		step.Instruction = "Check the network: " + f.Outage + ". " + step.Instruction
	}
	if len(f.UnprovenServers) > 0 {
		step.Instruction += " Check the API server and etcd on " + phrase.List(f.UnprovenServers, maxListedNames) +
			" too. A Ready Node counts only if its own address is in the EndpointSlice default/kubernetes."
	}
	switch {
	case f.RenamedTo != "":
		step.Expect += " Other steps follow once the other machines of the control plane are a working majority. " +
			"If there are too few of them, plan for an outage before you follow the page below."
	case f.AgentRuns && f.Tainted:
		step.Expect += " Its unstale agent is still running, so remove the out-of-service taint, but first " + beforeUntaint(f)
	case f.Ready.Reports() && f.Tainted:
		step.Expect += " Its kubelet reports, so remove the out-of-service taint, but first " + beforeUntaint(f)
	case f.isOutOfService():
		step.Expect += " Node recovery has tainted the Node. If you know that " + f.machine() + " is already off, overwrite that taint with " +
			outOfService + ", and other steps follow."
	case f.unknown && !f.AgentRuns:
		step.Expect += " If you know that " + f.machine() + " is already off, give its Node the taint " + outOfService + ", and other steps follow." + taintScope(f)
	}
	return step
}

func suspectRename(f *facts) string {
	return "Check whether the host was renamed: the Node " + f.RenamedTo + " has the same address and system UUID, and its kubelet reports. " +
		"If so, the machine is on, and its volumes may be mounted, so do not taint this Node."
}

const sharedMember = " Both Nodes may stand for one etcd member, so back up etcd before you delete either."

func checkRenamedHost(f *facts) *stuck.Step {
	step := &stuck.Step{Action: stuck.CheckRenamedHost, Instruction: suspectRename(f), HelpURL: renamedHostsURL}
	switch {
	case f.gone:
		step.Instruction = "Check whether the host was renamed: the Node " + f.RenamedTo + " has a matching name or address, and its kubelet reports. " +
			"If so, the machine is on, and its data is intact, so delete nothing."
		step.Expect = "Restore the old hostname, or replace each local volume with one that names the new Node. " +
			"If this was another machine, and it is gone for good, remove by hand what is listed above for " + f.Name + "."
		return step
	case len(f.Finalizers) > 0:
		return releaseRenamedNode(f)
	}

	step.Expect = f.repairOrStop("Restore the old hostname", "reboot the machine that now runs as "+f.RenamedTo+", and then delete this Node, "+f.Name+".")
	if f.ControlPlane {
		step.Expect += sharedMember
	}
	if f.Karpenter {
		step.Expect += " Karpenter would destroy the machine and its disks along with this Node, so delete it only if you can do without " + f.RenamedTo + " too."
	}
	if len(f.LocalVolumes) > 0 {
		step.Expect += " Its local volumes work only under the old hostname. Copy their data before you delete the Node, " +
			"because some storage drivers then delete their claims."
	}
	step.Expect += " If they are different machines, delete the Node " + f.Name + " once its own machine is off."
	return step
}

// registerOrStop never says to power off the machine of a deleted Node, which may be running under a new name, or as the control plane.
//
// For one Node, the restart comes first, because a pause does not keep Kubernetes from deleting its pods after about a minute. For several,
// the pause does, because the repair can take longer than a hold. The caller must add verdict.ReturnedNodeURL.
func registerOrStop(node string) string {
	return "If one Node was deleted by mistake, restart its kubelet now. If several were, or you cannot do it at once, first pause the agents, " +
		"and " + verdict.WhenToResume + ". " + verdict.CheckPodNetwork + " If the Node is meant to be gone, stop its pods on the machine of " +
		node + ", including the agent, but not an API server or etcd."
}

func repairKubelet(f *facts) *stuck.Step {
	remedy := f.repairOrStop("Restart the kubelet of "+f.Name+" and check its connection to the API server", "power the machine off.")
	outcome := "Once the machine is off, its agent is reported as missing within a few minutes, and other steps follow."
	var helpURL string
	if f.gone {
		remedy, outcome, helpURL = registerOrStop(f.Name), "Other steps follow a few minutes after its agent has stopped.", verdict.ReturnedNodeURL
	}
	step := &stuck.Step{
		Action:      stuck.RepairMachine,
		Instruction: "The machine is on, because its unstale agent is still running. Its pods may therefore be running too. " + remedy,
		Expect:      "Until then, do not free its pods or volumes, because a second copy of a pod can corrupt data. " + outcome,
		HelpURL:     helpURL,
	}
	if f.Tainted {
		step.Instruction += " Unless you power it off, remove the out-of-service taint, but first " + beforeUntaint(f)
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
		Expect: "If these machines are only cut off from the network, their pods are still running. A taint or a deletion would start second copies, " +
			"which can corrupt their volumes. " + f.majorityCheck() + "Once you know that " + f.machine() + " is off, give its Node the taint " + outOfService +
			", and other steps follow." + taintScope(f),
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
		Instruction: rebooting(f) + f.repairOrStop("Bring the machine back", "make sure that it is powered off. ") +
			"If you taint a machine that is still running, its pods will run twice and can corrupt data. Once it is off:",
		Args:        []string{"taint", "node", f.Name, outOfService},
		Expect:      "Kubernetes then frees the pods and their volumes in about 30 seconds. Do not delete the Node yet, because freeing the volumes would then take 7 minutes.",
		CanLoseData: true,
	}
	if f.ShutDown {
		// Some providers also report a suspended machine. This step can lack the majority check, so it must not ask to power one off.
		step.Instruction = "The cloud provider reports that the machine is shut down. Start it again, or check that it is really off. " +
			"If you taint a machine that is only suspended, its pods could run twice. If it is off, move its pods, which lose their emptyDir data:"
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

func deleteNode(f *facts) *stuck.Step {
	if !f.unknown || f.Parked {
		return nil
	}
	left := "No workload is left on the Node."
	if f.onlyReturned() {
		left = returning(&f.Pods[0]) + ". Removing the Node also ends that, and nothing else is left on it."
	}
	alternative := " Bring the machine back if you can. If you have switched it off on purpose, or it awaits repair, annotate it with " + keepSetting + " until it is back. "
	condition := "If " + f.machine() + " is gone for good"
	if f.MachineTerminating {
		alternative = " Its Machine " + f.Machine + " is already terminating, and that normally ends with the deletion of the Node. " +
			"If it hangs, check the controllers of the Machine and of its provider. "
		condition = "If they do not finish, and " + f.machine() + " is gone for good"
	}
	step := &stuck.Step{
		Action:      stuck.DeleteNode,
		Instruction: rebooting(f) + left + alternative + f.majorityCheck() + condition,
		Args:        []string{"delete", "node", f.Name, "--wait=false"},
		Expect:      "What the node leaves behind then becomes stale.",
	}
	if f.Machine != "" || f.Karpenter {
		step.Instruction = nameOnlyCopies(f.OnlyCopies) + step.Instruction
	}
	switch {
	case f.Machine != "" && !f.MachineTerminating:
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
	if f.MachineTerminating {
		step.Expect += " If a finalizer still holds the Machine, a step for that follows."
	}
	if f.Tainted {
		step.Expect += " If you keep the Node and the machine returns, remove the out-of-service taint, but first " + beforeUntaint(f)
	}
	if !f.HasNodeRecovery && !f.ControlPlane && !f.MachineTerminating { // node recovery would not delete those
		step.Expect += " If Nodes die often, node recovery can take these steps for you:"
		step.HelpURL = nodeRecoveryURL
	}
	return step
}

const removeEtcdMember = ", first remove its etcd member, if it has one: a dead member can keep a new one from joining. "

// describeMachineDeletion continues the precondition of deleteNode. Deleting only the Node would leave a Machine that nothing replaces.
func describeMachineDeletion(f *facts) (instruction, expect string) {
	product, fallback := "Cluster API", "delete the Node "+f.Name+"."
	switch {
	case f.OpenShift && f.ControlPlane:
		product, instruction = "OpenShift", removeEtcdMember+"Then delete the OpenShift Machine "+f.Machine+"."
	case f.OpenShift:
		product, instruction = "OpenShift", ", delete the OpenShift Machine "+f.Machine+"."
	default:
		instruction = ", delete the Cluster API Machine " + f.Machine + " in the management cluster."
		if f.ControlPlane { // Cluster API removes the member when it deletes a Machine
			fallback = "remove the etcd member of " + f.Name + " if it is still there, and " + fallback
		}
	}
	return instruction + " If that Machine is already terminating, check the controllers of its finalizers. If it no longer exists, " + fallback,
		product + " destroys the machine of a deleted Machine, with the data on its disks, and deletes the Node."
}

func taintScope(f *facts) string {
	if f.Complete {
		return ""
	}
	return " The taint affects the pods of every namespace, including those that were not read."
}

func rebooting(f *facts) string {
	saysOff := f.ShutDown || f.Tainted
	switch {
	case f.unknown && f.Recent && !saysOff:
		return "The machine may only be rebooting, so give it a few minutes. "
	case f.State == stuck.NotReady && f.Recent && !f.Tainted:
		return "A node that is joining or restarting needs a few minutes. Act only if this one stays NotReady. "
	}
	return ""
}
