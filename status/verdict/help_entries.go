package verdict

// entryHelp follows the order of the rules in packages sweep and objects.
var entryHelp = HelpSection{
	Title:       "Entries and objects",
	Description: "unstale evaluates these rules in order for each entry or object, and the first match determines the verdict. If a target sets `livenessSource`, the selected pods take the place of Nodes and agents. In the output of `unstale sweep`, `Removed` marks a completed removal and `Skipped` marks `NotApproved`.",
	Items: []Help{
		{
			Name: "NoNodeName", Verdict: "Keep",
			Meaning: "The entry or object has no node name.",
			Advice:  "Check the target's `nodeField`, `pattern`, `keys` or `nodeName`.",
		},
		{
			Name: "NodeExists", Verdict: "Keep",
			Meaning: "The name is the name or an alias of an existing Node.",
		},
		{
			Name: "PodExists", Verdict: "Keep",
			Meaning: "A pod that the target's `livenessSource` selects runs on the node, is waiting to be scheduled there, or has this name.",
		},
		{
			Name: "UnknownName", Verdict: "Keep",
			Meaning: "The name is not a valid Node name.",
		},
		{
			Name: "KeptByAnnotation", Verdict: "Keep",
			Meaning: "The resource has the annotation `unstale.dev/keep: \"true\"`.",
			Advice:  "Remove the annotation to resume cleanup.",
		},
		{
			Name: "DeletionInProgress", Verdict: "Keep",
			Meaning: "The object is already terminating.",
			Advice:  "If the object remains, check the controllers that own the finalizers listed in the message.",
		},
		{
			Name: "HasFinalizers", Verdict: "Keep",
			Meaning: "The object has finalizers.",
			Advice:  "Check the controllers that own the finalizers listed in the message.",
		},
		{
			Name: "KeepIfMatched", Verdict: "Keep",
			Meaning: "The object has the annotation that the target's `keepIf` specifies.",
			Advice:  "Wait for the object's controller to delete it, or remove the annotation.",
		},
		{
			Name: "ExternallyManaged", Verdict: "Keep",
			Meaning: "Argo CD, Flux or Helm manages the object.",
			Advice:  "Remove the object from its source, or set `deleteManaged: true` on the target.",
		},
		{
			Name: "NotNodeLease", Verdict: "Keep",
			Meaning: "The Lease is in `kube-node-lease`, but no kubelet wrote it: its holder differs from its name, or it has no duration.",
		},
		{
			Name: "OwnerExists", Verdict: "Keep",
			Meaning: "An owner of the object still exists, or the object has too many owners to check. A report-only target also uses this reason for an owner that it has no permission to read.",
			Advice:  "Check why the owner's controller keeps the object, and remove the node through that controller. If the owner outlives nodes and never cleans up after them, list its kind in ignoreOwnerKinds.",
		},
		{
			Name: "Unconfirmed", Verdict: "Keep",
			Meaning: "unstale cannot confirm that the entry or object is stale because a watch or a read failed, or the removal itself failed.",
			Advice:  "Fix the error in the message. Agents retry automatically.",
		},
		{
			Name: "AgentRunning", Verdict: "Keep",
			Meaning: "The Node was deleted less than one grace period ago, and its agent is still running.",
		},
		{
			Name: "AgentWithoutNode", Verdict: "Keep",
			Meaning: "The Node has been missing for at least one grace period, but its agent is still running.",
			Advice:  "Restart the kubelet to register the Node again, or shut down the machine.",
		},
		{
			Name: "UnknownName", Verdict: "Keep",
			Meaning: "The name is an IP address that may belong to an existing Node. Or unstale has never observed a Node with this name, and either the target is not trusted or the name may have been truncated or hashed to fit a label or a finalizer.",
			Advice:  "If all names in the target are node names, set `trusted: true`. Remove entries with IP addresses or truncated names manually.",
		},
		{
			Name: "LeaseNotExpired", Verdict: "Keep",
			Meaning: "The Node was deleted, but its Lease has not expired.",
			Advice:  "Wait for the Lease to expire. If a kubelet is still renewing it, stop that kubelet.",
		},
		{
			Name: "LastFinalizer", Verdict: "Keep",
			Meaning: "The finalizer is stale, but it is the last one of a terminating resource. Removing it deletes the resource, which cannot be undone.",
			Advice:  "To let the deletion complete, set `removeLastFinalizer: true` on the target, or remove the finalizer with `kubectl edit`.",
		},
		{
			Name: "NotApproved", Verdict: "Keep",
			Meaning: "The entry or object became stale or was modified after you approved the plan of `unstale sweep`.",
			Advice:  "Run `unstale sweep` again to review it.",
		},
		{
			Name: "Modified", Verdict: "Wait",
			Meaning: "The stale entry or object was modified, which restarted its grace period.",
			Advice:  "If this keeps happening, find the component that still writes it.",
		},
		{
			Name: "GracePeriodActive", Verdict: "Wait",
			Meaning: "The entry or object is stale, but its grace period or a `maxStale` hold has not expired.",
		},
		{
			Name: "BatchFull", Verdict: "Wait",
			Meaning: "The current batch is full, so the removal is deferred to a later one.",
		},
		{
			Name: "NodeNotFound", Verdict: "Remove",
			Meaning: "The Node was deleted. With `mode: Enforce`, unstale logs an undo record and removes the entry or object. With `mode: Report`, it only reports it.",
		},
		{
			Name: "PodNotFound", Verdict: "Remove",
			Meaning: "No pod that the target's `livenessSource` selects is on the node. As with `NodeNotFound`, the target's mode determines whether the entry or object is removed.",
		},
		{
			Name: "AgentStopped", Verdict: "Remove",
			Meaning: "The node's agent is shutting down, and the target sets `clearOnStop`. This removal is requested by that agent and has no grace period.",
		},
	},
}
