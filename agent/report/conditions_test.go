package report

import (
	"cmp"
	"strconv"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework"
)

// TestReady verifies the Ready condition of a report with 20 agents and two targets, of which the second is OK.
func TestReady(t *testing.T) {
	type agents = map[v1alpha1.AgentStatus]int // how many agents have each status; the others work
	var (
		rejecting = v1alpha1.AgentStatus{Paused: true}
		paused    = v1alpha1.AgentStatus{Applied: true, Paused: true}
		failing   = v1alpha1.AgentStatus{Applied: true, KernelState: v1alpha1.Unavailable}
		starting  = v1alpha1.AgentStatus{Applied: true, KernelState: v1alpha1.Pending}
		lacking   = v1alpha1.AgentStatus{Applied: true, KernelState: v1alpha1.NotInstalled}
		dead      = v1alpha1.AgentStatus{Missing: true, Paused: true, KernelState: v1alpha1.Unavailable}
	)
	for name, tc := range map[string]struct {
		target, previous v1alpha1.State
		election         election.State
		agents           agents
		absent           map[string]v1alpha1.State
		enforced         []string // the targets of one name in enforce; this node lacks the kernel table "table"
		notReporter      bool
		heartbeatAge     time.Duration
		want             string
	}{
		"healthy":                     {want: "True OK"},
		"too many stale entries":      {target: v1alpha1.TooManyStale, want: "False TooManyStale"},
		"pending":                     {target: v1alpha1.Pending, previous: v1alpha1.OK, want: "Unknown Pending"},
		"not swept":                   {target: v1alpha1.NotSwept, want: "False NotSwept"},
		"rejected configuration":      {target: v1alpha1.Pending, agents: agents{rejecting: 3}, want: "False ConfigurationRejected"},
		"a failed target comes first": {target: v1alpha1.Forbidden, agents: agents{rejecting: 3}, want: "False Forbidden"},
		"no heartbeat":                {notReporter: true, heartbeatAge: 3 * time.Minute, want: "Unknown Pending"},
		"minority":                    {election: election.State{Ineligible: "why", Minority: true}, want: "False AgentsUnreachable"},
		"ineligible":                  {election: election.State{Ineligible: "why"}, want: "False NoEligibleAgents"},

		"the reporter clears an election problem": {previous: v1alpha1.AgentsUnreachable, want: "True OK"},
		"another agent preserves it":              {previous: v1alpha1.AgentsUnreachable, notReporter: true, want: "False AgentsUnreachable"},

		"a tenth fails":                    {agents: agents{failing: 2}, want: "True Partial"},
		"more than a tenth fails":          {agents: agents{failing: 3}, want: "False Unavailable"},
		"dead nodes are no problem":        {agents: agents{dead: 15}, want: "True OK"},
		"dead nodes do not dilute one":     {agents: agents{dead: 11, failing: 1}, want: "False Unavailable"},
		"a node counts once":               {agents: agents{failing: 2}, absent: map[string]v1alpha1.State{"0": v1alpha1.NotSwept}, want: "True Partial"},
		"different problems add up":        {agents: agents{failing: 1, rejecting: 1}, absent: map[string]v1alpha1.State{"x": v1alpha1.AgentsUnreachable}, want: "False AgentsUnreachable"},
		"one paused agent":                 {agents: agents{paused: 1}, want: "True Partial"},
		"all are paused":                   {agents: agents{paused: 20}, want: "True Partial"},
		"a pause does not hide a failure":  {agents: agents{paused: 20}, target: v1alpha1.Invalid, want: "False Invalid"},
		"agents are awaited":               {election: election.State{AwaitsAgents: true}, want: "Unknown Pending"},
		"unreachable, but not yet listed":  {election: election.State{Unreachable: []string{"x"}}, notReporter: true, want: "Unknown Pending"},
		"paused agents are awaited":        {election: election.State{AwaitsAgents: true}, agents: agents{paused: 1}, want: "Unknown Pending"},
		"a node joins":                     {election: election.State{AwaitsAgents: true}, previous: v1alpha1.OK, want: "True OK"},
		"a node joins during a pause":      {election: election.State{AwaitsAgents: true}, agents: agents{paused: 20}, previous: v1alpha1.Partial, want: "True Partial"},
		"kernel tables have no result yet": {agents: agents{starting: 3}, want: "Unknown Pending"},
		"only a few have none":             {agents: agents{starting: 2}, want: "True OK"},
		"no agent is listed as running":    {agents: agents{dead: 20}, want: "Unknown Pending"},

		"not installed, and not enforced": {target: v1alpha1.NotInstalled, want: "True OK"},
		"not installed, but enforced":     {target: v1alpha1.NotInstalled, enforced: []string{"first"}, want: "True Partial"},
		"one of a name's targets is":      {target: v1alpha1.NotInstalled, enforced: []string{"first", "second"}, want: "True OK"},
		"no node has the table":           {agents: agents{lacking: 20}, enforced: []string{"table"}, want: "True Partial"},
		"one node has the table":          {agents: agents{lacking: 19}, enforced: []string{"table"}, want: "True OK"},
		"the name also has a target":      {agents: agents{lacking: 20}, enforced: []string{"table", "second"}, want: "True OK"},
	} {
		t.Run(name, func(t *testing.T) {
			report := &v1alpha1.SweepReport{Status: v1alpha1.SweepReportStatus{
				LastHeartbeatTime: metav1.NewTime(testTime.Add(-tc.heartbeatAge)),
				Nodes:             map[string]v1alpha1.AgentStatus{},
				AbsentAgents:      tc.absent,
				Targets: []v1alpha1.TargetStatus{
					{Name: "first", Result: v1alpha1.Result{State: cmp.Or(tc.target, v1alpha1.OK)}},
					{Name: "second", Result: v1alpha1.Result{State: v1alpha1.OK}},
				},
			}}
			s := &report.Status
			for agent, count := range tc.agents {
				for range count {
					s.Nodes[strconv.Itoa(len(s.Nodes))] = agent
				}
			}
			for len(s.Nodes) < 20 {
				s.Nodes[strconv.Itoa(len(s.Nodes))] = v1alpha1.AgentStatus{Applied: true}
			}
			in := &syncInput{now: kube.Time{Local: testTime}, state: &tc.election, missingTables: sets.New("table")}
			switch {
			case tc.notReporter:
				in.role = elected
			case tc.election.Ineligible != "":
				in.role = standIn
			default:
				in.role = owner
			}
			if tc.enforced != nil {
				in.Enforced = map[string][]string{"name": tc.enforced}
			}

			state, message := overallState(report, in, tc.previous, "")
			setReady(s, state, message, testTime)
			framework.Equal(t, string(s.Conditions[0].Status)+" "+s.Conditions[0].Reason, tc.want)
		})
	}
}
