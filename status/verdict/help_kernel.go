package verdict

// kernelHelp follows the order of the rules in package scrub.
var kernelHelp = HelpSection{
	Title:       "Kernel tables",
	Description: "A pod releases its IP address when it stops using it, for example because the pod is deleted. The agent on each node checks the entries of its [kernel tables](../concepts/kernel-tables.md) against the following rules.\n\nIf several pods have used the IP address of an entry, the agent removes the entry only if all of them have released the address. Even after a `Remove` rule matches, the last rules of the list can still prevent the removal. The agent logs every entry that it removes.",
	Items: []Help{
		{
			Name: "ReleaseNotObserved", Verdict: "Keep",
			Meaning: "The agent did not see the IP address released by a pod that the entry belongs to. Usually, the entry is older than the agent's record of released addresses.",
			Advice:  "To list these entries, run `unstale kernel plan` on the node. Before you remove an entry manually, confirm that no pod sandbox uses its IP address.",
		},
		{
			Name: "PeerOnly", Verdict: "Keep",
			Meaning: "The entry belongs to another pod, and has the released IP address only as its peer. Such entries are removed only once, within 30 seconds of the release, because a later one may be a connection of the address's next pod.",
		},
		{
			Name: "Protected", Verdict: "Keep",
			Meaning: "The table records the network interface of each pod, and this entry has none. It belongs to something else, such as the host or Cilium's Ingress endpoint.",
		},
		{
			Name: "NewerThanRelease", Verdict: "Keep",
			Meaning: "The connection began, or the neighbor answered, after the pod was last known to have the IP address, so the entry might belong to a new owner. If the pod released the address while the agent was down, the agent compares with the time at which it last saved its journal.",
		},
		{
			Name: "SandboxLost", Verdict: "Keep",
			Meaning: "The pod's status says that it has lost its sandbox, but the agent has no container runtime to confirm that with. The sets of Azure NPM need no confirmation, because the agent can restore their members.",
			Advice:  "Set `kernel.runtimeEndpoint`.",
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
			Name: "SandboxExists", Verdict: "Keep",
			Meaning: "A pod sandbox might still use the IP address, according to the container runtime, a host route, an attached HNS endpoint or the pod's `PodReadyToStartContainers` condition. The agent checks again within 5 minutes.",
		},
		{
			Name: "NotMember", Verdict: "Remove",
			Meaning: "The IP address now belongs to another pod, which the set or NetworkPolicy does not select, or no pod needs a set member that the agent restored.",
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
			Meaning: "Nothing is known to use the IP address, but the kernel does not record when connections begin. The connection is stale only if it began before the release.",
			Advice:  "Enforce mode sets the sysctl `net.netfilter.nf_conntrack_timestamp=1`. To see in Report mode which connections it would remove, set the sysctl on the node yourself.",
		},
		{
			Name: "IPInAnnotation", Verdict: "Keep",
			Meaning: "An annotation of a pod lists the IP address. For a Pending pod, the annotation protects the entry only for 5 minutes after the pod starts.",
		},
		{
			Name: "IPInUse", Verdict: "Keep",
			Meaning: "A pod on this node or an interface of the host has the IP address. For a table that holds the addresses of all nodes, it is enough that an EndpointSlice lists the address under anything but the pod that released it. A connection that is older than both the release and the new pod on this node is still removed. For `service-backends`, this reason also means that the pod left the EndpointSlices but still exists.",
			Advice:  "If the pod's traffic is treated as if it came from the previous pod with this address, restart the component that manages the table.",
		},
		{
			Name: "InterfaceExists", Verdict: "Keep",
			Meaning: "The entry refers to a network interface that still exists, so a pod sandbox might be using the entry.",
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
			Meaning: "The pod has lost its sandbox, although its status still lists the IP address.",
		},
		{
			Name: "NotNodeLocal", Verdict: "Keep",
			Meaning: "The IP address is outside the Node's `spec.podCIDRs`, so a pod on another node might receive it and need the entry, without this agent noticing.",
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
