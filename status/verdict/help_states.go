package verdict

// stateHelp lists the values of v1alpha1.State in order of increasing severity.
var stateHelp = HelpSection{
	Title:       "Target states",
	Description: "A state is the reason for the health of a target, or of the agents. The states are listed from least to most severe. Every state except `OK` comes with a message that gives the details. `OK` can have an informational message, for example if a configured path does not exist in any resource.",
	Items: []Help{
		{
			Name:    "OK",
			Meaning: "The last sweep of the target completed without errors.",
		},
		{
			Name:    "NotInstalled",
			Meaning: "The API server does not serve the target's resource in any version, for example because its CRD is not installed, or the kernel table does not exist. Agents start sweeping the target when it appears.",
		},
		{
			Name:    "Pending",
			Meaning: "The agents that are currently responsible for the target have not swept all of it yet, or other agents are still joining.",
			Advice:  "If the target stays in this state, check that the agents are running and ready.",
		},
		{
			Name:    "NoAgents",
			Meaning: "No agent maintains the SweepReport, so its content is out of date.",
			Advice:  "Check that the agents are running.",
		},
		{
			Name:    "ConfigurationRejected",
			Meaning: "An agent rejected a configuration change, and still uses the previous configuration.",
			Advice:  "Run `unstale validate FILE`, and correct the errors.",
		},
		{
			Name:    "NotSwept",
			Meaning: "No owner has swept some or all of the target for longer than a change of owner takes.",
			Advice:  "Check that all agents have the same configuration. For node recovery, check that a pruner is running.",
		},
		{
			Name:    "TooManyStale",
			Meaning: "The share of stale entries, or of the Nodes that were deleted within an hour, exceeds `maxStale`. Agents delay the removals for one hour, so that you can intervene if the Nodes were deleted by mistake.",
			Advice:  "Check that the Nodes were deleted on purpose. To remove the entries without waiting, run `unstale sweep`.",
		},
		{
			Name:    "Invalid",
			Meaning: "The configuration of the target does not match the resource or kernel table. For example, the API server serves the resource only in another version.",
			Advice:  "Correct the configuration of the target as described in the message.",
		},
		{
			Name:    "Unavailable",
			Meaning: "A request to the API server or the kernel failed or timed out. unstale tries again in the next sweep.",
			Advice:  "If the target stays in this state, resolve the error shown in the message.",
		},
		{
			Name:    "Forbidden",
			Meaning: "The API server rejected a request during authorization or admission control, or the agent does not have the privileges to access a kernel table.",
			Advice:  "Grant the permission named in the message, or change the admission policy to allow the request.",
		},
		{
			Name:    "NoEligibleAgents",
			Meaning: "No agent can be elected, because the agents cannot read Nodes or write their logs.",
			Advice:  "Resolve the error shown in the message.",
		},
		{
			Name:    "AgentsUnreachable",
			Meaning: "Expected agents are not gossip members.",
			Advice:  "Check that the agents are running, that the gossip port is open between all nodes, and that all agents have the same key.",
		},
	},
}
