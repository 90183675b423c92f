package verdict

// kernelHelp follows the order of the rules in package scrub.
var kernelHelp = HelpSection{
	Title:       "Kernel tables",
	Description: "unstale evaluates these rules in order for each entry of a [kernel table](../concepts/kernel-tables.md), and the first match determines the verdict. If several pods held the entry's IP, all of them must have released it. `ReportOnly`, `Unattributed`, `NotNodeLocal`, `JournalFull` and `Modified` can override any `Remove` verdict. The agent logs each entry that it removes.",
	Items: []Help{
		{
			Name: "ReleaseNotObserved", Verdict: "Keep",
			Meaning: "No pod holds the IP, but the agent did not observe its release. The entry usually predates the agent's journal.",
			Advice:  "Run `unstale kernel plan` on the node to list these entries. Confirm that no sandbox uses an IP before you remove its entries manually.",
		},
		{
			Name: "PeerOnly", Verdict: "Keep",
			Meaning: "The released IP is only the entry's remote peer.",
		},
		{
			Name: "Protected", Verdict: "Keep",
			Meaning: "The entry matches the target's `keepIf`.",
		},
		{
			Name: "SandboxLost", Verdict: "Keep",
			Meaning: "The pod's sandbox no longer exists, but its status still lists the IP, and the target has `onSandboxLoss: Report`.",
			Advice:  "If the entry affects other pods, set `onSandboxLoss: Scrub`.",
		},
		{
			Name: "SandboxLost", Verdict: "Wait",
			Meaning: "The pod's sandbox no longer exists and the target has `onSandboxLoss: Scrub`, but the grace period has not expired.",
		},
		{
			Name: "TerminationPending", Verdict: "Wait",
			Meaning: "The pod was deleted before its containers were reported as terminated. They may run for up to the pod's termination grace period plus 30 seconds.",
		},
		{
			Name: "GracePeriodActive", Verdict: "Wait",
			Meaning: "The IP was released, but the grace period has not expired.",
		},
		{
			Name: "BatchFull", Verdict: "Wait",
			Meaning: "The sweep has reached its limit of `kernel.maxRemovals` IPs, so the entry is deferred to the next sweep.",
		},
		{
			Name: "Unconfirmed", Verdict: "Keep",
			Meaning: "A request to the API server, the container runtime or the kernel failed, the removal could not be logged, or a pod that has no IP yet may have been assigned this one.",
			Advice:  "Fix the error in the message. The agent retries automatically.",
		},
		{
			Name: "SandboxRunning", Verdict: "Wait",
			Meaning: "The deleted pod still has a sandbox, or the agent cannot verify the container runtime because no pod is running on the node.",
		},
		{
			Name: "HostIP", Verdict: "Keep",
			Meaning: "The IP is assigned to a host interface.",
		},
		{
			Name: "NotMember", Verdict: "Remove",
			Meaning: "The IP was reused by a pod that the set or NetworkPolicy does not select.",
		},
		{
			Name: "InterfaceDeleted", Verdict: "Remove",
			Meaning: "The IP was reused, but the entry refers to a deleted interface.",
		},
		{
			Name: "PodTerminating", Verdict: "Keep",
			Meaning: "The entry is a TCP connection of a terminating pod. The agent checks it again when the pod is deleted.",
		},
		{
			Name: "AgeUnknown", Verdict: "Keep",
			Meaning: "The IP was reused, and the connection has no start timestamp, so it may belong to the new pod.",
			Advice:  "If this also affects new connections, set `net.netfilter.nf_conntrack_timestamp=1` on the node.",
		},
		{
			Name: "OlderThanPod", Verdict: "Remove",
			Meaning: "The IP was reused, but the connection started before the new pod did.",
		},
		{
			Name: "SandboxExists", Verdict: "Keep",
			Meaning: "A host route, the container runtime or an attached HNS endpoint shows that a sandbox holds the IP. The agent checks again within 5 minutes.",
		},
		{
			Name: "IPInAnnotation", Verdict: "Keep",
			Meaning: "A pod annotation lists the IP. If the pod is Pending, the annotation counts for 5 minutes.",
		},
		{
			Name: "IPInUse", Verdict: "Keep",
			Meaning: "A pod on this node holds the IP and may own the entry.",
			Advice:  "If the pod's traffic is handled as if it came from the previous owner of the IP, restart the component that writes the table.",
		},
		{
			Name: "InterfaceExists", Verdict: "Keep",
			Meaning: "The entry's interface still exists, and no other entry shows that its pod has a new IP.",
		},
		{
			Name: "SecondaryIP", Verdict: "Keep",
			Meaning: "The table holds the IPs of pods on all nodes, and the API server cannot look up pods by secondary IP.",
			Advice:  "Inspect the entry, and remove it manually if it is stale.",
		},
		{
			Name: "IPInUseOnOtherNode", Verdict: "Keep",
			Meaning: "A pod on another node holds the IP.",
		},
		{
			Name: "IPReleased", Verdict: "Remove",
			Meaning: "The pod exists but no longer holds the IP.",
		},
		{
			Name: "PodFinished", Verdict: "Remove",
			Meaning: "The pod's phase is `Succeeded` or `Failed`.",
		},
		{
			Name: "PodNotFound", Verdict: "Remove",
			Meaning: "The pod that held the IP was deleted.",
		},
		{
			Name: "SandboxLost", Verdict: "Remove",
			Meaning: "The pod's sandbox no longer exists, the target has `onSandboxLoss: Scrub`, and the grace period has expired.",
		},
		{
			Name: "ReportOnly", Verdict: "Keep",
			Meaning: "The entry appears to be stale, but its table cannot be scrubbed safely.",
			Advice:  "If the entry affects traffic, restart the component that writes the table.",
		},
		{
			Name: "Unattributed", Verdict: "Keep",
			Meaning: "The membership rule does not attribute the set to the pod that released the IP, or the pod's labels were not recorded.",
			Advice:  "If the entry affects traffic, restart the component that writes the table.",
		},
		{
			Name: "NotNodeLocal", Verdict: "Keep",
			Meaning: "The agent would have to restore the entry if the IP were reused, but the IP is outside the Node's `spec.podCIDRs` and may be reused on another node.",
			Advice:  "Set `kernel.nodeLocalIPs` only if pod IPs never move between nodes.",
		},
		{
			Name: "JournalFull", Verdict: "Keep",
			Meaning: "The journal has no room for the tombstone that the agent needs to restore the entry. It holds at most 10,240 tombstones.",
			Advice:  "Restart the component that writes the table.",
		},
		{
			Name: "Modified", Verdict: "Wait",
			Meaning: "The entry was modified while the agent was removing it. The agent retries automatically.",
		},
	},
}
