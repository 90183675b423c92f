package verdict

// kernelHelp follows the order of the rules in package scrub.
var kernelHelp = HelpSection{
	Title:       "Kernel tables",
	Description: "A pod releases an IP when it stops using it. Each agent decides about the entries for released IPs in its node's [kernel tables](../concepts/kernel-tables.md).",
	Items: []Help{
		{
			Name: "ReleaseNotObserved", Verdict: "Keep",
			Meaning: "The agent did not see the entry's pod release the IP, usually because the entry is older than the agent's journal.",
			Advice:  "`unstale kernel plan` lists these entries, except for connections. Before you remove one manually, confirm that no sandbox uses its IP.",
		},
		{
			Name: "PeerOnly", Verdict: "Keep",
			Meaning: "The released IP is only the peer in another pod's entry. Such entries are removed only once, within 30 seconds of the release, because a later one may belong to the IP's next pod.",
		},
		{
			Name: "NewerThanRelease", Verdict: "Keep",
			Meaning: "The connection began after the pod was last known to have the IP. The entry might belong to a new owner.",
		},
		{
			Name: "SandboxLost", Verdict: "Keep",
			Meaning: "The pod's status says that it lost its sandbox, but the agent has no container runtime to confirm that.",
			Advice:  "On Linux, set `kernel.runtimeEndpoint`. On Windows, delete the pod if it does not get a new sandbox.",
		},
		{
			Name: "GracePeriodActive", Verdict: "Wait",
			Meaning: "The grace period, which is ten minutes for host-local reservations, has not ended. Without `kernel.runtimeEndpoint`, a pod that was deleted while its containers ran also gets its termination grace period plus 30 seconds.",
		},
		{
			Name: "Unconfirmed", Verdict: "Keep",
			Meaning: "A check or the removal itself failed, or a starting pod might have the IP.",
			Advice:  "Resolve the error in the message. The agent retries automatically.",
		},
		{
			Name: "SandboxExists", Verdict: "Keep",
			Meaning: "A sandbox might still use the IP, according to the container runtime, a host route, a pod's link, an HNS endpoint or the pod's conditions. An agent also puts removed entries back for this reason, if a pod that was starting turns out to have the IP.",
		},
		{
			Name: "NotMember", Verdict: "Remove",
			Meaning: "The set or NetworkPolicy does not select the IP's new pod, or no pod needs a member that the agent restored.",
		},
		{
			Name: "PodTerminating", Verdict: "Keep",
			Meaning: "The entry is a TCP connection of a terminating pod, and is checked again after the pod is deleted.",
		},
		{
			Name: "AgeUnknown", Verdict: "Keep",
			Meaning: "The kernel did not record when the connection began, so it might be newer than the release.",
			Advice:  "Enforcing `conntrack` or `service-backends` sets the sysctl `net.netfilter.nf_conntrack_timestamp=1`. To preview removals before that, set it yourself.",
		},
		{
			Name: "IPInAnnotation", Verdict: "Keep",
			Meaning: "A pod's annotation lists the IP. For a Pending pod, that counts only for 5 minutes after it starts.",
		},
		{
			Name: "IPInUse", Verdict: "Keep",
			Meaning: "A local pod, a host interface or another endpoint in an EndpointSlice has the IP. For `service-backends`, the pod may also have left its EndpointSlices but still exist.",
			Advice:  "If a pod's traffic is treated like that of the IP's previous pod, restart the component that manages the table.",
		},
		{
			Name: "IPReleased", Verdict: "Remove",
			Meaning: "The pod still exists, but no longer has the IP.",
		},
		{
			Name: "PodFinished", Verdict: "Remove",
			Meaning: "The pod that had the IP has succeeded or failed.",
		},
		{
			Name: "PodNotFound", Verdict: "Remove",
			Meaning: "The pod that had the IP was deleted.",
		},
		{
			Name: "SandboxLost", Verdict: "Remove",
			Meaning: "The pod lost its sandbox, although its status still lists the IP.",
		},
		{
			Name: "NoOtherBackend", Verdict: "Keep",
			Meaning: "The connection's backend does not serve, but one of its Services has no other backend. A reset might not help the client, and the connection can resume if the backend returns.",
			Advice:  "Restore a backend of the Service that the message names.",
		},
		{
			Name: "TrafficUnknown", Verdict: "Keep",
			Meaning: "The connection's backend does not serve, but the agent cannot see whether it still answers. The kernel does not count the connection's packets, or conntrack has missed some of them, as it does in a flowtable.",
			Advice:  "If the backend's node is dead, `unstale why NODE` tells how to delete its pods, which usually ends these connections. If one still hangs, restart its client. The kernel counts the packets of connections that begin after `net.netfilter.nf_conntrack_acct=1` is set. Enforcing `service-backends` sets that sysctl, and for a preview you can set it yourself.",
		},
		{
			Name: "BackendUnresponsive", Verdict: "Remove",
			Meaning: "The connection's backend has left its Service or is not serving, as on a dead node, and the Service has another. The TCP client has unacknowledged data and has sent data again, and 10 seconds later the backend has still sent nothing.",
		},
		{
			Name: "PolicyNotApplied", Verdict: "Keep",
			Meaning: "A pod on Windows has the ACLs of an earlier pod with its IP, and lacks those of a NetworkPolicy that selects it. Removing the earlier pod's ACLs could open it to all traffic.",
			Advice:  "Recreate the pod that the message names. Until then, the earlier pod's rules apply to it.",
		},
		{
			Name: "NotNodeLocal", Verdict: "Keep",
			Meaning: "The IP is outside the Node's `spec.podCIDRs`, so a pod on another node might get it unnoticed and need the entry.",
			Advice:  "Set `kernel.nodeLocalIPs` only if pod IPs never move between nodes.",
		},
		{
			Name: "SandboxNotFound", Verdict: "Remove",
			Meaning: "The host-local IPAM plugin reserves the IP for a sandbox that the runtime does not list, and nothing used it at two checks ten minutes apart.",
		},
		{
			Name: "Modified", Verdict: "Wait",
			Meaning: "The entry changed during its removal. The agent retries automatically.",
		},
	},
}
