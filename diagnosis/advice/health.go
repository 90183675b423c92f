package advice

import (
	"slices"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
)

// AwaitConfigStep says what to do while agents have not loaded a change.
const AwaitConfigStep = "Wait, because a kubelet takes up to two minutes to deliver a change. " +
	"If it takes longer, check that the kubelet of that node is running, and that its agent is not older than this CLI."

// HealthStep returns what to do about the most severe problem of the agents themselves, or "" if they have none. state is
// the report's overall state. A failing target has its advice in its own message.
func HealthStep(report *v1alpha1.SweepReportStatus, state v1alpha1.State) string {
	nodes := report.NodesByState()
	switch {
	case state == v1alpha1.NoAgents || state.Health() == v1alpha1.Healthy:
		return ""
	case state == v1alpha1.AgentsUnreachable || len(nodes[v1alpha1.AgentsUnreachable]) > 0:
		return verdict.LookupHelp(string(v1alpha1.AgentsUnreachable)).Advice
	case len(nodes[v1alpha1.Unavailable]) > 0:
		return "To see why scrubbing fails, search the log of the agent on " + nodes[v1alpha1.Unavailable][0] + ` for "target state changed".`
	case len(nodes[v1alpha1.NotSwept]) > 0:
		return "To see why the agent's pod on " + nodes[v1alpha1.NotSwept][0] + " is not ready, read its Events and its log."
	case len(nodes[v1alpha1.ConfigurationRejected]) > 0:
		return verdict.LookupHelp(string(v1alpha1.ConfigurationRejected)).Advice
	case len(report.PausedAgents()) > 0:
		return "When it is safe to resume, set `paused: false` in the configuration. With the chart, upgrade with --reset-then-reuse-values --set config.paused=false."
	}
	return ""
}

// AgentsWithOtherConfig returns the nodes whose agents run with another configuration than the one that has this hash. It leaves
// out the agents that have rejected a change, because the report already explains those.
func AgentsWithOtherConfig(report *v1alpha1.SweepReportStatus, hash string) []string {
	return slices.DeleteFunc(report.RunningAgents(), func(node string) bool { return report.Nodes[node].ConfigHash == hash || !report.Nodes[node].Applied })
}
