package verdict

// entryHelp follows the order of the rules in packages sweep and objects.
var entryHelp = HelpSection{
	Title:       "Entries and objects",
	Description: "An entry is the data of one node inside a shared resource, such as a key in a status field. An object is an API object that belongs to one node. A target is the part of your configuration that selects them.\n\nunstale checks each entry or object against the following rules in order, and the first rule that matches determines the verdict.\n\nThe output of `unstale sweep` shows `Removed` for a completed removal, and `Skipped` for an entry or object with the reason `NotApproved`.",
	Items: []Help{
		{
			Name: "NoNodeName", Verdict: "Keep",
			Meaning: "unstale could not find a node name in the entry or object.",
			Advice:  "If you expect it to have one, check the `nodeField`, `pattern`, `keys` or `nodeName` setting of the target.",
		},
		{
			Name: "NodeExists", Verdict: "Keep",
			Meaning: "A Node with this name exists, or the name is an alias of an existing Node, such as its fully qualified name or its hostname label.",
		},
		{
			Name: "NotNodeLease", Verdict: "Keep",
			Meaning: "The Lease is in the `kube-node-lease` namespace, but it is not a kubelet's heartbeat: its holder differs from its name, or it has no duration.",
		},
		{
			Name: "Unconfirmed", Verdict: "Keep",
			Meaning: "A watch or a request to the API server failed, so unstale cannot confirm that the entry or object is stale. unstale also reports this reason if the removal itself failed.",
			Advice:  "Resolve the error shown in the message. Agents retry automatically.",
		},
		{
			Name: "UnknownName", Verdict: "Keep",
			Meaning: "unstale cannot tell whether the name refers to a deleted Node: it has never been observed as a Node, and the target is not trusted. Even in a trusted target, unstale keeps a name that is not a valid Node name, an IP address that might belong to an existing Node, and a name that might have been truncated or hashed.",
			Advice:  "Find out what wrote the name. Set `trusted: true` only on a target of your own that can hold nothing but node names; a preset that is not trusted also holds other names. You must remove entries with IP addresses or truncated names manually.",
		},
		{
			Name: "KeptByAnnotation", Verdict: "Keep",
			Meaning: "The resource has the annotation `unstale.dev/keep: \"true\"`, or the one in the target's `keepIfAnnotated`.",
			Advice:  "To resume cleanup, remove the annotation.",
		},
		{
			Name: "DeletionInProgress", Verdict: "Keep",
			Meaning: "The object is terminating: its `deletionTimestamp` is set.",
			Advice:  "If the object is stuck in this state, check the controllers that are responsible for the finalizers listed in the message.",
		},
		{
			Name: "HasFinalizers", Verdict: "Keep",
			Meaning: "The object has finalizers. unstale leaves its deletion to the controllers that added them.",
			Advice:  "Check the controllers that are responsible for the finalizers listed in the message.",
		},
		{
			Name: "ExternallyManaged", Verdict: "Keep",
			Meaning: "The object is managed by Argo CD, Flux or Helm, which might create it again if unstale deleted it.",
			Advice:  "Remove the object from the repository or chart that defines it.",
		},
		{
			Name: "AgentRunning", Verdict: "Keep",
			Meaning: "The Node was deleted less than one grace period ago, and the unstale agent on that node is still running. This is normal while a node shuts down.",
		},
		{
			Name: "AgentWithoutNode", Verdict: "Keep",
			Meaning: "The Node has been missing for at least one grace period, but the unstale agent on that node is still running. The machine has therefore not shut down.",
			Advice:  "If the Node was deleted by mistake, restart the kubelet so that it registers the Node again. Otherwise, shut down the machine.",
		},
		{
			Name: "ReportOnly", Verdict: "Keep",
			Meaning: "The Node was deleted, but the target itself sets `mode: Report`, so it is never enforced.",
			Advice:  "For a preset, `unstale presets NAME` explains why it only reports. For your own target, remove its `mode`.",
		},
		{
			Name: "LeaseNotExpired", Verdict: "Keep",
			Meaning: "The Node was deleted, but its Lease has not expired yet, so its kubelet might still be running.",
			Advice:  "Wait for the Lease to expire. If a kubelet is still renewing it, stop that kubelet.",
		},
		{
			Name: "OwnerExists", Verdict: "Keep",
			Meaning: "The object has an owner in its `ownerReferences`. unstale ignores the object's own Node, DaemonSets, Namespaces, and pods and Nodes that are deleted. It does not check whether owners of other kinds exist, because Kubernetes removes the references to deleted owners.",
			Advice:  "Remove the node through the owner's controller, so that the controller deletes the object. If the owner outlives nodes and never cleans up after them, add its kind to the target's `ignoreOwnerKinds`.",
		},
		{
			Name: "NotApproved", Verdict: "Keep",
			Meaning: "The entry or object became stale, or was modified, after `unstale sweep` created the plan that you approved.",
			Advice:  "To review and remove it, run `unstale sweep` again.",
		},
		{
			Name: "Modified", Verdict: "Wait",
			Meaning: "The entry or object is stale, but it was modified recently, so its grace period has restarted.",
			Advice:  "If the grace period keeps restarting, stop the component that still updates the entry or object.",
		},
		{
			Name: "GracePeriodActive", Verdict: "Wait",
			Meaning: "The entry or object is stale, and unstale is waiting for its grace period to end. If the target exceeded `maxStale`, unstale also waits for the one-hour delay to end.",
		},
		{
			Name: "BatchFull", Verdict: "Wait",
			Meaning: "The entry or object is stale, but unstale deferred it to a later batch of removals. The usual cause is that `maxRemovals` limits the size of a batch.",
		},
		{
			Name: "NodeNotFound", Verdict: "Remove",
			Meaning: "The Node was deleted. In Enforce mode, unstale logs an undo record and then removes the entry or object. In Report mode, unstale only reports it.",
		},
		{
			Name: "AgentStopped", Verdict: "Remove",
			Meaning: "The unstale agent on the node is shutting down, and the target sets `clearOnStop`. That agent requests the removal itself, so there is no grace period.",
		},
	},
}
