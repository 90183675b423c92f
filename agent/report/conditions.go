package report

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane/backend"
	"github.com/unstale/unstale/internal/phrase"
)

// maxListedNames limits each list in the message of the Ready condition.
const maxListedNames = 5

// nodeProblems describes the keys of SweepReportStatus.NodesByState that are faults.
var nodeProblems = []struct {
	state   v1alpha1.State
	message string
}{
	{v1alpha1.AgentsUnreachable, "gossip cannot reach the agents on: "},
	{v1alpha1.Unavailable, "kernel scrubbing fails on: "},
	{v1alpha1.NotSwept, "no agent scrubs the kernel tables of the Ready Nodes: "},
	{v1alpha1.ConfigurationRejected, "an invalid configuration file has paused the agents on: "},
}

// describeTarget says in words what is wrong with a target, because the name of the state already precedes the message.
func describeTarget(name string, state v1alpha1.State) string {
	switch state {
	case v1alpha1.TooManyStale:
		return "removals from " + name + " are on hold"
	case v1alpha1.Forbidden:
		return "a request for " + name + " was denied"
	case v1alpha1.Invalid:
		return name + " does not match its resource"
	case v1alpha1.Unavailable:
		return name + " is failing"
	case v1alpha1.NotSwept:
		return "no agent is sweeping some or all of " + name
	case v1alpha1.Pending:
		return name + " has not been swept completely yet"
	}
	return fmt.Sprintf("%s is %s", name, state)
}

// overallState decides the health of the agents, which everything else only displays. The state is OK only if every
// configured job was recently seen to work, and the message explains any other state. previous and previousMessage are from before
// this update.
func overallState(report *v1alpha1.SweepReport, in *syncInput, previous v1alpha1.State, previousMessage string) (v1alpha1.State, string) {
	s := &report.Status

	// Each agent has its own view of gossip, so only the reporter's counts. An ineligible agent is the reporter only if
	// no other agent sends heartbeats.
	switch {
	case !in.role.sendsHeartbeat():
		if previous == v1alpha1.AgentsUnreachable || previous == v1alpha1.NoEligibleAgents {
			return previous, previousMessage
		}
	case in.state.Minority:
		return v1alpha1.AgentsUnreachable, s.Reporter + ": " + in.state.Ineligible
	case in.state.Ineligible != "":
		return v1alpha1.NoEligibleAgents, s.Reporter + ": " + in.state.Ineligible
	}

	var causes v1alpha1.Result
	var worst v1alpha1.State
	var targets []string
	for _, t := range s.Targets {
		if t.State.Health() == v1alpha1.Healthy {
			continue
		}
		targets = append(targets, describeTarget(t.Name, t.State))
		if t.State.WorseThan(worst) {
			worst = t.State
		}
	}
	if len(targets) > 0 {
		causes.AddMessage(cmp.Or(worst, v1alpha1.Pending), phrase.List(targets, maxListedNames))
	}

	// In a large cluster some node is always broken or starting, so up to a tenth of them do not affect Ready.
	running, nodes := s.RunningAgents(), s.NodesByState()
	allNodes := sets.KeySet(s.AbsentAgents).Insert(running...).Len()
	isFew := func(count int) bool { return 10*count <= allNodes }
	broken := 0
	for _, problem := range nodeProblems {
		broken += len(nodes[problem.state])
	}
	for _, problem := range nodeProblems {
		state, names := problem.state, nodes[problem.state]
		if isFew(broken) {
			state = v1alpha1.Partial
		}
		if len(names) > 0 {
			causes.AddMessage(state, problem.message+phrase.List(names, maxListedNames))
		}
	}

	if len(s.PausedAgents()) > 0 {
		causes.AddMessage(v1alpha1.Partial, "agents are paused")
	}
	if _, isPaused := report.Annotations[v1alpha1.PausedAnnotation]; isPaused && s.Target(v1alpha1.RecoveryTarget) != nil {
		causes.AddMessage(v1alpha1.Partial, "node recovery is paused until the annotation "+v1alpha1.PausedAnnotation+" is removed from the SweepReport")
	}
	if names := findUninstalled(s, in); len(names) > 0 {
		causes.AddMessage(v1alpha1.Partial, "an agent found nothing to work on for these names that enforce covers, so check them: "+phrase.List(names, maxListedNames))
		if slices.Contains(names, backend.TargetName) {
			causes.AddMessage(v1alpha1.Partial, "take "+backend.TargetName+" out of enforce if kube-proxy uses IPVS, because resets do not work there")
		}
	}

	// Agents that are still starting only delay the first Ready. After that, they are part of churn.
	awaitsGossip := in.state.AwaitsAgents || len(in.state.Unreachable) > len(nodes[v1alpha1.AgentsUnreachable])
	isStarting := awaitsGossip || len(running) == 0 || !isFew(len(nodes[v1alpha1.Pending]))
	switch {
	case causes.State.WorseThan(v1alpha1.Partial):
	case !s.IsFresh(in.heartbeatNow(s)):
		causes.AddMessage(v1alpha1.Pending, "waiting for a heartbeat")
	case isStarting && !previous.IsReady():
		causes.AddMessage(v1alpha1.Pending, "waiting for agents to start")
	case causes.State == "":
		return v1alpha1.OK, "all configured jobs work"
	}
	return causes.State, causes.Message
}

// findUninstalled returns the names in enforce of which no target is installed. A kernel table may exist on only some nodes,
// so one that this node lacks counts only if no agent has all that it enforces.
func findUninstalled(s *v1alpha1.SweepReportStatus, in *syncInput) (names []string) {
	someNodeHasAll := slices.ContainsFunc(s.RunningAgents(), func(node string) bool { return s.Nodes[node].KernelState == "" })
	mayBeInstalled := func(name string) bool {
		if target := s.Target(name); target != nil {
			return target.State != v1alpha1.NotInstalled
		}
		return someNodeHasAll || !in.missingTables.Has(name)
	}
	for _, name := range slices.Sorted(maps.Keys(in.Enforced)) {
		if !slices.ContainsFunc(in.Enforced[name], mayBeInstalled) {
			names = append(names, name)
		}
	}
	return names
}

func setReady(s *v1alpha1.SweepReportStatus, state v1alpha1.State, message string, now time.Time) {
	value := metav1.ConditionUnknown
	switch {
	case state.IsReady():
		value = metav1.ConditionTrue
	case state.Health() == v1alpha1.Degraded:
		value = metav1.ConditionFalse
	}
	meta.SetStatusCondition(&s.Conditions, metav1.Condition{
		Type:               v1alpha1.ConditionReady,
		Status:             value,
		LastTransitionTime: metav1.NewTime(now),
		Reason:             string(state),
		Message:            fmt.Sprintf("%.*s", v1alpha1.MaxMessageLength, message),
	})
}
