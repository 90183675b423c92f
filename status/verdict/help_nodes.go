package verdict

// nodeHelp follows the order of the rules in package noderecovery, which also declares most of these reasons.
var nodeHelp = HelpSection{
	Title:       "Nodes",
	Description: "[Node recovery](../concepts/node-recovery.md) evaluates these rules in order for a Node whose Ready condition is Unknown, and reports the first match. It decides on the taint and on deletion separately, so a refused taint does not block deletion. `ConditionOutdated` and `UnhealthyTimeoutExceeded` apply only to running Nodes that match `prune.unhealthyConditions`. Such Nodes are subject to the same guards, except those for the agent, the Lease and volumes. `Modified` and `Unconfirmed` replace an action that could not be applied.",
	Items: []Help{
		{
			Name: "DeletionInProgress", Verdict: "Keep",
			Meaning: "The Node is terminating, or another client has just deleted it.",
		},
		{
			Name: "NodeRecovered", Verdict: "Untaint",
			Meaning: "The Node has unstale's out-of-service taint and has been Ready for one minute.",
		},
		{
			Name: "NodeReady", Verdict: "Keep",
			Meaning: "The Node's Ready condition is True.",
		},
		{
			Name: "NodeNotReady", Verdict: "Keep",
			Meaning: "The Node's Ready condition is False, which means that its kubelet is running.",
			Advice:  "Run `kubectl describe node` to see why the kubelet reports the Node as not ready.",
		},
		{
			Name: "RecoveryDisabled", Verdict: "Keep",
			Meaning: "Neither `taint.after` nor `prune.after` is set, or the Node already has the out-of-service taint and deletion is not enabled for it.",
		},
		{
			Name: "NoReadyCondition", Verdict: "Refuse",
			Meaning: "The Node has no Ready condition.",
			Advice:  "Find out why its kubelet has never reported a status.",
		},
		{
			Name: "KeptByAnnotation", Verdict: "Refuse",
			Meaning: "The Node has the annotation `unstale.dev/keep: \"true\"`, or a label or annotation that excludes it from remediation by medik8s, Karpenter or NVSentinel.",
			Advice:  "To enable recovery, remove the label or annotation named in the message.",
		},
		{
			Name: "LocalNode", Verdict: "Refuse",
			Meaning: "The pruner that made the decision runs on this Node. If the machine fails, another pruner takes over.",
		},
		{
			Name: "ControlPlane", Verdict: "Refuse",
			Meaning: "The Node has a control plane or etcd role.",
			Advice:  "Repair or replace the Node manually.",
		},
		{
			Name: "NotOptedIn", Verdict: "Refuse",
			Meaning: "The Node does not have the opt-in label (`prune.label`), or does not match `taint.nodeSelector`.",
			Advice:  "To enable recovery, add the labels named in the message.",
		},
		{
			Name: "AgentRunning", Verdict: "Refuse",
			Meaning: "The node's agent responds, so the machine is running. Its kubelet is down or cannot reach the API server.",
			Advice:  "Repair the kubelet, or restart or replace the machine.",
		},
		{
			Name: "ConditionOutdated", Verdict: "Refuse",
			Meaning: "The Node matches `prune.unhealthyConditions`, but the condition has had no heartbeat for one hour.",
			Advice:  "Check the component that reports the condition, or remove the condition from the Node.",
		},
		{
			Name: "InsufficientMembers", Verdict: "Refuse",
			Meaning: "The pruner can reach the agents of at most half of the Ready Nodes. It may be partitioned, so a missing agent is no evidence of a failure.",
			Advice:  "Restore connectivity between the agents. Check `unstale_gossip_problems_total` and the agents' logs.",
		},
		{
			Name: "LeaseRenewed", Verdict: "Refuse",
			Meaning: "The kubelet renewed its Lease within the last minute, so the machine is running.",
			Advice:  "Find out why the kubelet cannot update the Node's status.",
		},
		{
			Name: "BelowThreshold", Verdict: "Keep",
			Meaning: "The pruner has not observed the Node's condition for long enough to add the taint, remove the taint or delete the Node. The message has the threshold.",
		},
		{
			Name: "ReportUnavailable", Verdict: "Refuse",
			Meaning: "The pruner cannot read or write the SweepReport, which stores the state of node recovery.",
			Advice:  "Fix the error in the message. If the SweepReport is missing, apply the output of `unstale crd`.",
		},
		{
			Name: "TooFewEtcdMembers", Verdict: "Refuse",
			Meaning: "Fewer than `prune.minReadyEtcdMembers` Ready Nodes have the label `node-role.kubernetes.io/etcd`.",
			Advice:  "Restore the etcd Nodes. If your cluster does not use this label, set `prune.minReadyEtcdMembers: 0`.",
		},
		{
			Name: "NoReadyNodes", Verdict: "Refuse",
			Meaning: "No Node is Ready, which suggests a control plane or network failure.",
			Advice:  "Check the control plane and the network.",
		},
		{
			Name: "TooManyUnhealthy", Verdict: "Refuse",
			Meaning: "More than `prune.maxUnhealthy` of the Nodes are unhealthy or deleted, relative to the largest recorded size of the cluster.",
			Advice:  "Look for a common cause. If you scaled the cluster down on purpose, reset the recorded size by clearing `status.recovery` in the SweepReport.",
		},
		{
			Name: "Paused", Verdict: "Refuse",
			Meaning: "The SweepReport has the annotation `unstale.dev/node-recovery-paused`.",
			Advice:  "Remove the annotation to resume node recovery.",
		},
		{
			Name: "LeaseUnavailable", Verdict: "Refuse",
			Meaning: "The pruner cannot read the Node's Lease.",
			Advice:  "Fix the error in the message.",
		},
		{
			Name: "LeaseObservationPending", Verdict: "Keep",
			Meaning: "The pruner has not yet observed the Node's Lease unchanged for one minute.",
		},
		{
			Name: "MachineExists", Verdict: "Refuse",
			Meaning: "The Node's machine still exists, and deleting the Node is not known to terminate it. The message names the infrastructure object.",
			Advice:  "Repair, replace or delete the machine.",
		},
		{
			Name: "MachineUnconfirmed", Verdict: "Refuse",
			Meaning: "The pruner cannot confirm that the Node's machine was deleted or, for a running Node, that deleting the Node terminates the machine.",
			Advice:  "Fix the error in the message, or delete the Node manually.",
		},
		{
			Name: "ZoneUnhealthy", Verdict: "Refuse",
			Meaning: "All Nodes in the zone are unhealthy, which suggests a network failure, and the machine is not confirmed deleted.",
			Advice:  "Check the zone and its network.",
		},
		{
			Name: "NoInfrastructure", Verdict: "Refuse",
			Meaning: "No infrastructure object matches the Node. `taint.confirm: Infrastructure` and `prune.unhealthyConditions` both require one.",
			Advice:  "Configure `infrastructure`. For the taint, you can instead set `taint.confirm: Label`.",
		},
		{
			Name: "UnknownTimeoutExceeded", Verdict: "Taint",
			Meaning: "The Node has been Unknown for at least `taint.after`, and no guard blocks the out-of-service taint.",
		},
		{
			Name: "VolumeAttachmentsUnavailable", Verdict: "Refuse",
			Meaning: "The pruner cannot list VolumeAttachments.",
			Advice:  "Fix the error in the message.",
		},
		{
			Name: "VolumeAttached", Verdict: "Refuse",
			Meaning: "A VolumeAttachment refers to the Node, which blocks its deletion.",
			Advice:  "Detach the volume, or add the out-of-service taint to the Node so that Kubernetes detaches it.",
		},
		{
			Name: "RateLimited", Verdict: "Refuse",
			Meaning: "Another Node was deleted less than `prune.interval` ago.",
		},
		{
			Name: "UnknownTimeoutExceeded", Verdict: "Prune",
			Meaning: "The Node has been Unknown for at least `prune.after`, and no guard blocks its deletion.",
		},
		{
			Name: "UnhealthyTimeoutExceeded", Verdict: "Prune",
			Meaning: "The Node is running but has matched one of `prune.unhealthyConditions` for the configured time, and deleting the Node terminates its machine.",
		},
		{
			Name: "Modified", Verdict: "Keep",
			Meaning: "The action was not applied because the Node changed after the decision, or because an admission policy rejected the request. The pruner evaluates the Node again.",
		},
		{
			Name: "Unconfirmed", Verdict: "Keep",
			Meaning: "The action was not applied because a request failed or the action could not be logged.",
			Advice:  "Fix the error in the message. The pruner retries automatically.",
		},
	},
}
