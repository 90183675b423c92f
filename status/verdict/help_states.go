package verdict

// stateHelp lists the values of v1alpha1.State in order of increasing severity.
var stateHelp = HelpSection{
	Title:       "Target states",
	Description: "Each target is in one of these states, listed in order of increasing severity. Every state except `OK` comes with a message. `OK` has a message only if something is unusual, such as a configured path that no resource has.",
	Items: []Help{
		{
			Name:    "OK",
			Meaning: "The last sweep completed without errors.",
		},
		{
			Name:    "NotInstalled",
			Meaning: "The API server does not serve the resource, or the kernel table does not exist. Agents start sweeping it when it appears.",
			Advice:  "If the message says that another version is served, set `resource.version`.",
		},
		{
			Name:    "Pending",
			Meaning: "The current owners have not swept all of the target yet.",
			Advice:  "If this state persists, check that the agents are running and ready.",
		},
		{
			Name:    "TooManyStale",
			Meaning: "More than `maxStale` of the entries are stale at once, so their removal is held for one hour.",
			Advice:  "Check that the Nodes were deleted on purpose. To remove the entries sooner, run `unstale sweep`.",
		},
		{
			Name:    "Invalid",
			Meaning: "The resource or kernel table does not match the configuration, or the selector of `livenessSource` matches no pod.",
			Advice:  "Correct the target's configuration as described in the message.",
		},
		{
			Name:    "Unavailable",
			Meaning: "A request to the API server or the kernel failed or timed out. The next sweep retries it.",
			Advice:  "If this state persists, fix the error in the message.",
		},
		{
			Name:    "Forbidden",
			Meaning: "Authorization or admission control rejected a request, or the agent lacks the privileges to access a kernel table.",
			Advice:  "Grant the permission named in the message, or adjust the admission policy.",
		},
	},
}
