package verdict

// stateHelp lists the values of v1alpha1.State in order of increasing severity.
var stateHelp = HelpSection{
	Title:       "Target states",
	Description: "A state explains the health of a target or of the agents. The states are listed from least to most severe.",
	Items: []Help{
		{
			Name:    "OK",
			Meaning: "The last sweep completed without errors.",
		},
		{
			Name:    "NotInstalled",
			Meaning: "The target's resource or kernel table does not exist. Agents sweep it when it appears. `service-backends` also has this state where kube-proxy uses IPVS, in which resets do not work.",
		},
		{
			Name:    "Partial",
			Meaning: "Removals are paused, an agent found nothing to work on for a name in `enforce`, or at most a tenth of the nodes have a problem. The SweepReport stays Ready.",
			Advice:  "Run `unstale status`, which names each cause and what to do about it.",
		},
		{
			Name:    "Pending",
			Meaning: "The target's owners have not swept all of it yet, or agents are still starting, or have not loaded the last change of their ConfigMap.",
			Advice:  "If this lasts for more than two minutes, check that the agents are ready, and that their kubelets are running.",
		},
		{
			Name:    "NoAgents",
			Meaning: "No agent maintains the SweepReport, so its content is out of date.",
			Advice:  "Check that the agents are running. If they are, their logs say why they cannot write the SweepReport.",
		},
		{
			Name:    "ConfigurationRejected",
			Meaning: "An agent rejected a configuration change, and is paused until the file is valid again.",
			Advice:  "Fix the errors that `unstale validate FILE` lists. For the chart's ConfigMap, write `configmap:NAMESPACE/NAME` as FILE.",
		},
		{
			Name:    "NotSwept",
			Meaning: "Some of the target has gone unswept for longer than a change of owner takes, or Ready Nodes have no agent to scrub their kernel tables.",
			Advice:  "If the message names an owner, read its log. Otherwise, check that the agents' pods are ready, that all have the same configuration and, for node recovery, that a pruner is running.",
		},
		{
			Name:    "TooManyStale",
			Meaning: "So many nodes are gone that it looks like a mass deletion: at least five, and more than the share in `maxStale`. Agents hold the removals, usually for an hour.",
			Advice: "If the Nodes were deleted by mistake, first pause the agents with `paused: true`. Then restore the Nodes, and " + WhenToResume + ". " +
				CheckPodNetwork + " " + ReturnedNodeURL + " " +
				"If they are gone for good, you can skip the wait with the sweep that `unstale status` prints.",
		},
		{
			Name:    "Invalid",
			Meaning: "The target does not match its resource or kernel table, for example in its API version.",
			Advice:  "Correct the target as the message describes.",
		},
		{
			Name:    "Unavailable",
			Meaning: "A request to the API server, the container runtime or the kernel failed, the watch of Nodes keeps restarting, or node recovery cannot find the machine of a Ready Node. The next sweep tries again.",
			Advice:  "If this lasts, resolve the error in the message. For kernel tables, the error is in the log of the node's agent.",
		},
		{
			Name:    "Forbidden",
			Meaning: "Authorization or admission control rejected a request, or the agent may not access a kernel table.",
			Advice:  "Grant the permission in the message, or change the admission policy.",
		},
		{
			Name:    "NoEligibleAgents",
			Meaning: "No agent can be elected, because none can read Nodes quickly enough, or because the agents' Service lists none of them.",
			Advice:  "Resolve the error in the message.",
		},
		{
			Name:    "AgentsUnreachable",
			Meaning: "Expected agents are not gossip members.",
			Advice: "Check that the agents' pods are running, and that the gossip port (7947 by default) is open between all nodes, " +
				`for TCP and UDP. Then search the agents' logs for "problem". Those warnings name other causes, such as different keys.`,
		},
	},
}
