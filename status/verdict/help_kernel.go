package verdict

// kernelHelp follows the order of the rules in package scrub.
var kernelHelp = HelpSection{
	Title:       "Kernel tables",
	Description: "A pod releases its IP address when it stops using it, for example because the pod is deleted. The agent on each node checks the entries of its [kernel tables](../concepts/kernel-tables.md) against the following rules in order, and the first rule that matches determines the verdict.\n\nIf several pods have used the IP address of an entry, the agent removes the entry only if all of them have released the address. Even after a `Remove` rule matches, the last rules of the list can still prevent the removal. The agent logs every entry that it removes.",
	Items: []Help{
		{
			Name: "ReleaseNotObserved", Verdict: "Keep",
			Meaning: "The agent did not see the IP address released by a pod that the entry belongs to. Usually, the entry is older than the agent's record of released addresses.",
			Advice:  "To list these entries, run `unstale kernel plan` on the node. Before you remove an entry manually, confirm that no pod sandbox uses its IP address.",
		},
		{
			Name: "PeerOnly", Verdict: "Keep",
			Meaning: "The released IP address appears in the entry only as the remote peer, so the entry does not belong to the pod that released the address.",
		},
		{
			Name: "Protected", Verdict: "Keep",
			Meaning: "The table records the network interface of each pod, and this entry has none. It belongs to something else, such as the host or Cilium's Ingress endpoint.",
		},
		{
			Name: "SandboxLost", Verdict: "Keep",
			Meaning: "The pod's sandbox no longer exists, but the pod's status still lists the IP address. The target has `onSandboxLoss: Report`, so the agent only reports the entry.",
			Advice:  "If the entry affects other pods, set `onSandboxLoss: Scrub` on the target.",
		},
		{
			Name: "SandboxLost", Verdict: "Wait",
			Meaning: "The pod's sandbox no longer exists, and the target has `onSandboxLoss: Scrub`. The agent is waiting for the grace period to end.",
		},
		{
			Name: "GracePeriodActive", Verdict: "Wait",
			Meaning: "A pod released the IP address, and the agent is waiting for the grace period to end. If the pod was deleted before its containers had terminated, an agent without `kernel.runtimeEndpoint` also waits for the pod's termination grace period plus 30 seconds.",
		},
		{
			Name: "BatchFull", Verdict: "Wait",
			Meaning: "This sweep has already reached its limit of 64 IP addresses. The agent handles the entry in the next sweep.",
		},
		{
			Name: "Unconfirmed", Verdict: "Keep",
			Meaning: "The agent cannot safely remove the entry. Either the agent could not log the removal or save a tombstone for it, or a request to the API server, the container runtime or the kernel failed. The agent also reports this reason if the IP address might have been assigned to a pod that does not report an address yet.",
			Advice:  "Resolve the error shown in the message. The agent retries automatically.",
		},
		{
			Name: "SandboxRunning", Verdict: "Wait",
			Meaning: "The pod was deleted before its containers had terminated, and the container runtime still lists its sandbox. The agent also waits if no pod is running on the node, because it then cannot verify that it is querying the kubelet's container runtime. This rule applies for at most the pod's termination grace period plus 30 seconds.",
		},
		{
			Name: "HostIP", Verdict: "Keep",
			Meaning: "The IP address is assigned to a network interface of the host.",
		},
		{
			Name: "NotMember", Verdict: "Remove",
			Meaning: "The IP address now belongs to another pod, which the set or NetworkPolicy does not select.",
		},
		{
			Name: "InterfaceDeleted", Verdict: "Remove",
			Meaning: "The IP address now belongs to another pod, but the entry refers to a network interface that was deleted.",
		},
		{
			Name: "PodTerminating", Verdict: "Keep",
			Meaning: "The entry is a TCP connection of a pod that is terminating. The agent checks the entry again after the pod is deleted.",
		},
		{
			Name: "AgeUnknown", Verdict: "Keep",
			Meaning: "The IP address now belongs to another pod. The connection has no start timestamp, so the agent cannot tell whether it belongs to the old pod or the new one.",
			Advice:  "If new connections are also reported with this reason, set the sysctl `net.netfilter.nf_conntrack_timestamp=1` on the node.",
		},
		{
			Name: "OlderThanPod", Verdict: "Remove",
			Meaning: "The IP address now belongs to another pod, but the connection started before that pod did.",
		},
		{
			Name: "SandboxExists", Verdict: "Keep",
			Meaning: "A pod sandbox still uses the IP address, according to a host route, the container runtime or an attached HNS endpoint. The agent checks again within 5 minutes.",
		},
		{
			Name: "IPInAnnotation", Verdict: "Keep",
			Meaning: "An annotation of a pod lists the IP address. For a Pending pod, the annotation protects the entry only for 5 minutes after the pod starts.",
		},
		{
			Name: "IPInUse", Verdict: "Keep",
			Meaning: "A pod on this node has the IP address, so the entry might belong to that pod.",
			Advice:  "If the pod's traffic is treated as if it came from the previous pod with this address, restart the component that manages the table.",
		},
		{
			Name: "InterfaceExists", Verdict: "Keep",
			Meaning: "The entry refers to a network interface that still exists, so a pod sandbox might be using the entry. This rule does not apply if a pod is known to use that interface with a different IP address.",
		},
		{
			Name: "SecondaryIP", Verdict: "Keep",
			Meaning: "The table contains the IP addresses of pods on all nodes. This address was a secondary IP address of its pod, and the API server can look up pods only by their primary address. The agent therefore cannot check whether a pod on another node uses it.",
			Advice:  "Inspect the entry. If it is stale, remove it manually.",
		},
		{
			Name: "IPInUseOnOtherNode", Verdict: "Keep",
			Meaning: "A pod on another node has the IP address.",
		},
		{
			Name: "IPReleased", Verdict: "Remove",
			Meaning: "The pod still exists, but it no longer has this IP address.",
		},
		{
			Name: "PodFinished", Verdict: "Remove",
			Meaning: "The pod that had the IP address has finished: its phase is `Succeeded` or `Failed`.",
		},
		{
			Name: "PodNotFound", Verdict: "Remove",
			Meaning: "The pod that had the IP address was deleted.",
		},
		{
			Name: "SandboxLost", Verdict: "Remove",
			Meaning: "The pod's sandbox no longer exists, the target has `onSandboxLoss: Scrub`, and the grace period has ended.",
		},
		{
			Name: "NotNodeLocal", Verdict: "Keep",
			Meaning: "The agent would have to restore the entry if another pod received the IP address. The address is outside the Node's `spec.podCIDRs`, so that pod might be on another node, where this agent would not notice it.",
			Advice:  "If pod IP addresses never move between nodes in your cluster, set `kernel.nodeLocalIPs`. Do not set it otherwise.",
		},
		{
			Name: "SandboxNotFound", Verdict: "Remove",
			Meaning: "The host-local IPAM plugin has reserved the IP address for a sandbox that the container runtime does not list. Nothing used the address at two checks ten minutes apart.",
		},
		{
			Name: "Modified", Verdict: "Wait",
			Meaning: "The entry changed while the agent was removing it. The agent retries automatically.",
		},
	},
}
