package verdict

// nodeHelp roughly follows the order of the checks in package noderecovery, which also declares most of these reasons.
var nodeHelp = HelpSection{
	Title:       "Nodes",
	Description: "[Node recovery](../concepts/node-recovery.md) adds the out-of-service taint to failed Nodes and deletes them. The agent that does this is called the pruner.\n\nFor a Node whose Ready condition is Unknown, the pruner reports the first check that blocks an action. It decides separately whether to taint the Node and whether to delete it, so it can delete a Node that it refused to taint. If the pruner cannot carry out an action, it reports `Modified` or `Unconfirmed`.",
	Items: []Help{
		{
			Name: "DeletionInProgress", Verdict: "Keep",
			Meaning: "The Node is already being deleted, or another client has just deleted it.",
		},
		{
			Name: "NodeRecovered", Verdict: "Untaint",
			Meaning: "The Node has been Ready for one minute, so the pruner removes the out-of-service taint that unstale added.",
		},
		{
			Name: "NodeReady", Verdict: "Keep",
			Meaning: "The Node's Ready condition is True.",
		},
		{
			Name: "NodeNotReady", Verdict: "Keep",
			Meaning: "The Node's Ready condition is False, so the kubelet is still running, or the Node has no such condition yet. Node recovery does not apply.",
			Advice:  "To see why the Node is not ready, run `kubectl describe node`.",
		},
		{
			Name: "RecoveryDisabled", Verdict: "Keep",
			Meaning: "No recovery action is enabled for the Node. Either you have set neither `taint.after` nor `prune.after`, or the Node already has the out-of-service taint and deletion is not enabled for it.",
		},
		{
			Name: "KeptByAnnotation", Verdict: "Refuse",
			Meaning: "The Node is excluded from recovery. It has the annotation `unstale.dev/keep: \"true\"`, or a label or annotation that excludes it from remediation by medik8s, Karpenter or NVSentinel.",
			Advice:  "To allow recovery, remove the label or annotation named in the message.",
		},
		{
			Name: "ControlPlane", Verdict: "Refuse",
			Meaning: "The Node has a control plane or etcd role label. unstale never taints or deletes these Nodes.",
			Advice:  "Repair or replace the Node manually.",
		},
		{
			Name: "NotOptedIn", Verdict: "Refuse",
			Meaning: "The Node is not opted in to recovery. The label that `prune.label` specifies is not set to `true` on the Node, or the Node does not match `taint.nodeSelector`.",
			Advice:  "To allow recovery, add the labels named in the message to the Node.",
		},
		{
			Name: "AgentRunning", Verdict: "Refuse",
			Meaning: "The unstale agent on the node still responds, so the machine is running. The kubelet has stopped or cannot reach the API server.",
			Advice:  "Repair the kubelet, or restart or replace the machine.",
		},
		{
			Name: "InsufficientMembers", Verdict: "Refuse",
			Meaning: "At most half of the Ready Nodes have an agent that the pruner can reach. A network partition might have isolated the pruner, so it cannot tell which nodes have failed.",
			Advice:  "Restore network connectivity between the agents. To find the cause, check the `unstale_gossip_problems_total` metric and the logs of the agents.",
		},
		{
			Name: "BelowThreshold", Verdict: "Keep",
			Meaning: "The pruner has not yet observed the Node for the required time: `taint.after` or `prune.after` for an Unknown Node, one minute without a change to its Lease, or one minute to remove the taint from a Ready Node. The pruner polls the Leases of at most 20 Nodes at a time, so a Node also has this reason while it waits for its turn.",
		},
		{
			Name: "Unconfirmed", Verdict: "Refuse",
			Meaning: "A safety check failed or was inconclusive. The pruner cannot read the Node's Lease, list VolumeAttachments, read or update its state in the SweepReport, or confirm that the Node's machine was deleted.",
			Advice:  "Resolve the error shown in the message, or delete the Node manually.",
		},
		{
			Name: "TooFewEtcdMembers", Verdict: "Refuse",
			Meaning: "The number of Ready Nodes with the label `node-role.kubernetes.io/etcd` is less than `prune.minReadyEtcdMembers`.",
			Advice:  "Restore the etcd Nodes. If your cluster does not use this label, set `prune.minReadyEtcdMembers: 0`.",
		},
		{
			Name: "TooManyUnhealthy", Verdict: "Refuse",
			Meaning: "So many Nodes have failed that the control plane or the network might be the cause. Either no Node is Ready, or the Nodes that are unhealthy or deleted exceed `prune.maxUnhealthy` of the peak cluster size, or all Nodes in the Node's zone are unhealthy. The zone does not matter if it has only one Node, or if the Node's machine is confirmed deleted.",
			Advice:  "Check for a shared cause, such as a network or zone outage. If you scaled the cluster down on purpose, reset the peak by clearing `status.recovery` in the SweepReport.",
		},
		{
			Name: "Paused", Verdict: "Refuse",
			Meaning: "Node recovery is paused, because the SweepReport has the annotation `unstale.dev/node-recovery-paused`.",
			Advice:  "To resume node recovery, remove the annotation.",
		},
		{
			Name: "MachineExists", Verdict: "Refuse",
			Meaning: "The Node's machine might be running, because its kubelet renewed the Node's Lease within the last minute, or because the object that represents the machine still exists.",
			Advice:  "Repair the kubelet, or replace or delete the machine.",
		},
		{
			Name: "NoInfrastructure", Verdict: "Refuse",
			Meaning: "The pruner found no object that represents the Node's machine. `taint.confirm: Infrastructure` requires such an object.",
			Advice:  "Use the `infrastructure` setting to specify which resource represents your machines. To taint Nodes that have no such resource, set `taint.confirm: Label`.",
		},
		{
			Name: "UnknownTimeoutExceeded", Verdict: "Taint",
			Meaning: "The Node's Ready condition has been Unknown for at least `taint.after`, and all safety checks for the out-of-service taint have passed.",
		},
		{
			Name: "VolumeAttached", Verdict: "Refuse",
			Meaning: "A VolumeAttachment still refers to the Node, so the pruner does not delete the Node.",
			Advice:  "Detach the volume, or add the out-of-service taint to the Node so that Kubernetes detaches it.",
		},
		{
			Name: "RateLimited", Verdict: "Refuse",
			Meaning: "Another Node was deleted less than one minute ago. The pruner waits that long between deletions.",
		},
		{
			Name: "UnknownTimeoutExceeded", Verdict: "Prune",
			Meaning: "The Node's Ready condition has been Unknown for at least `prune.after`, and all safety checks for deleting the Node have passed.",
		},
		{
			Name: "Modified", Verdict: "Keep",
			Meaning: "The pruner did not carry out the action, because the Node changed after the decision or an admission policy rejected the request. The pruner evaluates the Node again.",
		},
		{
			Name: "Unconfirmed", Verdict: "Keep",
			Meaning: "The pruner did not carry out the action, because a request failed or the action could not be logged.",
			Advice:  "Resolve the error shown in the message. The pruner retries automatically.",
		},
	},
}
