package verdict

// nodeHelp roughly follows the order of the checks in package noderecovery, which also declares most of these reasons.
var nodeHelp = HelpSection{
	Title:       "Nodes",
	Description: "The pruner, the agent that performs node recovery, reports the first check that blocks an action. It can delete a Node that it refused to taint.",
	Items: []Help{
		{
			Name: "DeletionInProgress", Verdict: "Keep",
			Meaning: "The Node is already being deleted.",
		},
		{
			Name: "NodeRecovered", Verdict: "Untaint",
			Meaning: "The Node has been Ready for one minute, so the pruner removes its own taint.",
		},
		{
			Name: "NodeReady", Verdict: "Keep",
			Meaning: "The Node's Ready condition is True.",
		},
		{
			Name: "NodeNotReady", Verdict: "Keep",
			Meaning: "The Node's Ready condition is False or missing, and recovery applies only to Unknown.",
			Advice:  "Run `kubectl describe node`.",
		},
		{
			Name: "RecoveryDisabled", Verdict: "Keep",
			Meaning: "Neither `taint.after` nor `prune.after` is set, or the Node is already tainted and may not be deleted.",
		},
		{
			Name: "KeptByAnnotation", Verdict: "Refuse",
			Meaning: "The Node has the annotation `unstale.dev/keep`, or opts out of remediation by medik8s, Karpenter or NVSentinel.",
			Advice:  "To allow recovery, remove the marker in the message.",
		},
		{
			Name: "ControlPlane", Verdict: "Refuse",
			Meaning: "unstale never deletes a control plane or etcd Node, because that can remove an etcd member. It can taint one.",
			Advice:  "Repair this Node's machine. If it is gone for good, remove its etcd member, and then delete the Node.",
		},
		{
			Name: "NotOptedIn", Verdict: "Refuse",
			Meaning: "The Node lacks the opt-in label, or does not match `taint.nodeSelector`.",
			Advice:  "To allow recovery, add the labels in the message.",
		},
		{
			Name: "AgentRunning", Verdict: "Refuse",
			Meaning: "The node's unstale agent still responds, so the machine is running.",
			Advice:  "Repair the kubelet. If you cannot, follow `unstale why NODE`, because the control plane may depend on this Node's machine.",
		},
		{
			Name: "InsufficientMembers", Verdict: "Refuse",
			Meaning: "The pruner reaches the agents of at most half of the Ready Nodes, so it might be isolated. Nodes without an agent, such as virtual ones, count as unreachable.",
			Advice:  "Check the agents' logs, and restore the network between them.",
		},
		{
			Name: "BelowThreshold", Verdict: "Keep",
			Meaning: "The pruner has not yet observed the Node for `taint.after` or `prune.after`, or its idle Lease or its recovery for one minute.",
		},
		{
			Name: "Unconfirmed", Verdict: "Refuse",
			Meaning: "The pruner cannot check the Node's Lease, volumes or machine, or cannot use the SweepReport.",
			Advice:  "Resolve the error in the message. Leave the Node of a MachinePool to Cluster API.",
		},
		{
			Name: "TooFewEtcdMembers", Verdict: "Refuse",
			Meaning: "Fewer than `prune.minReadyEtcdMembers` Ready Nodes have the label `node-role.kubernetes.io/etcd`, so no Node is deleted.",
			Advice:  "Restore them, or set the field to 0 if your cluster does not use the label.",
		},
		{
			Name: "TooManyUnhealthy", Verdict: "Refuse",
			Meaning: "No Node is Ready, the Node's whole zone is unhealthy, or unhealthy and deleted Nodes exceed `maxUnhealthy` of the peak cluster size.",
			Advice:  "Look for a shared cause, such as a network outage. After a deliberate scale-down, clear `status.recovery` in the SweepReport.",
		},
		{
			Name: "Paused", Verdict: "Refuse",
			Meaning: "The SweepReport has the annotation `unstale.dev/node-recovery-paused`, or the configuration has just been paused or become invalid.",
			Advice:  "To resume, remove the annotation. If there is none, check the configuration.",
		},
		{
			Name: "MachineExists", Verdict: "Refuse",
			Meaning: "The machine might be running, because its Lease was just renewed or its infrastructure object exists. Or it is only shut down, which rules out deletion.",
			Advice:  "Repair the kubelet, or start, replace or delete this Node's machine.",
		},
		{
			Name: "NoInfrastructure", Verdict: "Refuse",
			Meaning: "The Node has neither the cloud provider's shutdown taint nor an object for its machine, so nothing shows that the machine is gone. " +
				"An object that was deleted before the pruner started does not count.",
			Advice: "If the object is already gone, follow `unstale why NODE`. Otherwise, list your machines' resource in `nodeRecovery.infrastructure`. Or set `nodeRecovery.confirm: Label`, which also acts on machines that may still run.",
		},
		{
			Name: "UnknownTimeoutExceeded", Verdict: "Taint",
			Meaning: "The Node has been Unknown for `taint.after`, and all safety checks passed.",
		},
		{
			Name: "LocalVolumeBound", Verdict: "Refuse",
			Meaning: "A claim has its data only on this Node's disks, and the machine is not confirmed to be deleted. " +
				"The Node is not deleted, because some storage drivers would then delete the claim.",
			Advice: "Bring this Node's machine back. To give up the data instead, follow `unstale why NODE`. The pruner deletes the Node once the claim is gone.",
		},
		{
			Name: "VolumeAttached", Verdict: "Refuse",
			Meaning: "A VolumeAttachment still refers to the Node, so it is not deleted.",
			Advice: "Once this Node's machine is off, give the Node the out-of-service taint. If the volume stays attached, follow `unstale why NODE`. " +
				"Detach it only from that machine, because it may already be in use on another node.",
		},
		{
			Name: "RateLimited", Verdict: "Refuse",
			Meaning: "Another Node was deleted less than one minute ago.",
		},
		{
			Name: "UnknownTimeoutExceeded", Verdict: "Prune",
			Meaning: "The Node has been Unknown for `prune.after`, and all safety checks passed.",
		},
		{
			Name: "Modified", Verdict: "Keep",
			Meaning: "The Node changed after the decision. The pruner decides again.",
		},
		{
			Name: "Unconfirmed", Verdict: "Keep",
			Meaning: "The action failed, or an admission policy or a webhook denied it.",
			Advice:  "Resolve the error in the message. The pruner retries automatically.",
		},
	},
}
