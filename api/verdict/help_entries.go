package verdict

const (
	// WhenToResume ends the advice to pause the agents while deleted Nodes are brought back. With the chart, resuming is an upgrade,
	// whose validation Job hangs for as long as its pod gets no IP.
	WhenToResume = "resume when all are back and their pod network works"
	// CheckPodNetwork follows the advice to bring a deleted Node back, and needs ReturnedNodeURL as its link. The new Node can get another
	// podCIDR, while flannel keeps the old one. With Cilium, its pod network is partly broken. The sentence names no test and no reboot,
	// because once several Nodes have returned, a test from a broken one blames the wrong machine.
	CheckPodNetwork = "A Node that returns can be Ready with a broken pod network, so test and repair it as the linked page says."
	// ReturnedNodeURL links to the steps that test and repair the pod network of a Node that was deleted, and has registered again.
	ReturnedNodeURL = "https://github.com/unstale/unstale/blob/main/docs/troubleshooting/dead-nodes.md#a-deleted-node-has-returned"
	// DeletedByMistakeURL links to the steps that save the state of a running machine whose Node was deleted.
	DeletedByMistakeURL = "https://github.com/unstale/unstale/blob/main/docs/troubleshooting/dead-nodes.md#a-node-was-deleted-by-mistake"
)

// entryHelp follows the order of the rules in packages sweep and objects.
var entryHelp = HelpSection{
	Title:       "Entries and objects",
	Description: "These reasons apply to one node's entry in a shared resource, or to an object that belongs to one node.",
	Items: []Help{
		{
			Name: "NoNodeName", Verdict: "Keep",
			Meaning: "The status entry or object contains no node name.",
			Advice:  "If it should, check the target's `nodeField`, `pattern` or `nodeName`.",
		},
		{
			Name: "NodeExists", Verdict: "Keep",
			Meaning: "A Node has this name, or has it as an alias, such as its hostname label.",
		},
		{
			Name: "NotNodeLease", Verdict: "Keep",
			Meaning: "The Lease is not a kubelet's heartbeat: its holder differs from its name, or it has no duration.",
		},
		{
			Name: "Unconfirmed", Verdict: "Keep",
			Meaning: "A watch, a check or the removal itself failed, or the history cannot be saved.",
			Advice:  "Resolve the error in the message. Agents retry automatically. A Removal with this reason records a write that may or may not have been applied.",
		},
		{
			Name: "UnknownName", Verdict: "Keep",
			Meaning: "The name was never observed as a Node, and the target is not trusted. Even a trusted target keeps invalid names, ambiguous IP addresses and names that might be shortened.",
			Advice:  "If it was a node of this cluster, and the product no longer needs its entry, pass `--node NAME` to `sweep`. Set `trusted: true` only for unattended use, and only on your own target that holds nothing but node names.",
		},
		{
			Name: "KeptByAnnotation", Verdict: "Keep",
			Meaning: "The resource has the annotation `unstale.dev/keep`, or the target's `keepIfAnnotated`.",
			Advice:  "To resume cleanup, remove the annotation.",
		},
		{
			Name: "DeletionInProgress", Verdict: "Keep",
			Meaning: "The object is already terminating.",
			Advice:  "If it is stuck, check the controllers of the finalizers in the message.",
		},
		{
			Name: "HasFinalizers", Verdict: "Keep",
			Meaning: "The object has finalizers, so unstale leaves it to their controllers.",
			Advice:  "Remove the object as its product documents. If a finalizer then waits for the deleted node's own agent, remove that finalizer.",
		},
		{
			Name: "ExternallyManaged", Verdict: "Keep",
			Meaning: "Argo CD, Flux or Helm manages the object, and might recreate it.",
			Advice:  "Remove it from the repository or chart that defines it.",
		},
		{
			Name: "AgentRunning", Verdict: "Keep",
			Meaning: "The Node was just deleted, and its unstale agent is still running. This is normal while a node shuts down.",
		},
		{
			Name: "AgentWithoutNode", Verdict: "Keep",
			Meaning: "The Node has been missing for a grace period, but its unstale agent is still running.",
			Advice: "If one Node was deleted by mistake, restart its kubelet now. " +
				"If several were, or you cannot do it at once, first pause the agents, and " + WhenToResume + ". " +
				CheckPodNetwork + " " + ReturnedNodeURL + " " +
				"If the Node is meant to be gone, stop that Node's pods on its machine, including the agent, but not an API server or etcd.",
		},
		{
			Name: "ReportOnly", Verdict: "Keep",
			Meaning: "The Node was deleted, but the target sets `reportOnly: true`.",
			Advice:  "For a preset, `unstale why NODE` prints the manual step. For your own target, remove `reportOnly`.",
		},
		{
			Name: "LeaseNotExpired", Verdict: "Keep",
			Meaning: "The Node was deleted, but its Lease has not expired, so its kubelet might be running.",
			Advice:  "Wait, or stop the kubelet that renews it.",
		},
		{
			Name: "ControlPlaneLock", Verdict: "Keep",
			Meaning: "A deleted control plane or etcd Node holds the lock. Agents never release it, because the next holder could reboot another member, which can cost the control plane its majority.",
			Advice:  "Replace that member first. Then run `unstale why NODE`, which prints the sweep that releases the lock. For kured, that is `unstale sweep kured --node NODE`.",
		},
		{
			Name: "OwnerExists", Verdict: "Keep",
			Meaning: "The object has an owner reference to something other than its own Node, a DaemonSet or a Namespace.",
			Advice:  "If the owner is a pod, wait until Kubernetes has deleted it. Otherwise, remove the node through the owner's controller. If the owner never cleans up after nodes, add its kind to the target's `ignoreOwnerKinds`, with a `labelSelector` such as `app=cache` that matches only the per-node objects.",
		},
		{
			Name: "TooLargeForHistory", Verdict: "Keep",
			Meaning: "Agents remove an object or an entry only if they can save it in the history. This one exceeds 4 MiB, or about 1 MB after compression.",
			Advice:  "Run the `unstale sweep` that `unstale status` prints. It saves the content in a file, and then removes it.",
		},
		{
			Name: "OwnsStorage", Verdict: "Keep",
			Meaning: "The object owns the claim or volume that the message names, directly or through something like a StatefulSet. Kubernetes would delete that storage together with the object. Or unstale lacks a permission to rule that out.",
			Advice:  "Move or retire the object as its product documents, unless the message names an RBAC rule to grant. Delete it by hand only if nobody needs the data of any claim or volume that it owns, because nothing restores that.",
		},
		{
			Name: "NotApproved", Verdict: "Keep",
			Meaning: "The entry or object became stale or changed after you approved the plan, so it was skipped.",
			Advice:  "Run `unstale sweep` again.",
		},
		{
			Name: "Modified", Verdict: "Wait",
			Meaning: "The entry or object is stale, but a change restarted its grace period.",
			Advice:  "If this continues, stop the component that updates it.",
		},
		{
			Name: "GracePeriodActive", Verdict: "Wait",
			Meaning: "The entry or object is stale, and waits for its grace period or for a `maxStale` hold to end.",
		},
		{
			Name: "Deferred", Verdict: "Wait",
			Meaning: "The entry or object is stale, and waits for a later batch, usually because of `maxRemovals`.",
		},
		{
			Name: "NodeNotFound", Verdict: "Remove",
			Meaning: "The Node was deleted. If the target is enforced, unstale removes the entry or object, and saves an undo record.",
		},
		{
			Name: "AgentStopped", Verdict: "Remove",
			Meaning: "The node's unstale agent is shutting down, and the target sets `clearOnStop`. There is no grace period.",
		},
	},
}
