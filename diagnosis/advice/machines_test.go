package advice

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework/incident"
)

var (
	endsMachine = regexp.MustCompile(`end (its|the) machine|delete the [A-Za-z ]+ Machine|terminates the instance|drain the Node`)
	stopsNode   = regexp.MustCompile(endsMachine.String() + `|(?i:drain|evict|reboot the|power(ed)? (it |the machine )?off|once it is off|remove (its|the) etcd member|delete (the|this) Node)`)
)

// nodeState describes the control plane Node w.
type nodeState struct {
	ready, taint string
	terminating  bool
}

const (
	byHand     = "{key: node.kubernetes.io/out-of-service, value: nodeshutdown, effect: NoExecute}"
	byRecovery = "{key: node.kubernetes.io/out-of-service, value: unstale, effect: NoExecute}"
	byCloud    = "{key: node.cloudprovider.kubernetes.io/shutdown, effect: NoSchedule}"
)

// controlPlane describes the servers, of which w is one.
type controlPlane struct {
	labeled           bool
	size, othersReady int
	// stopped is the number of Ready others whose API server has stopped, and has left the EndpointSlice. Without a label, nothing
	// would show that such a Node is a server.
	stopped int
}

func controlPlanes() (all []controlPlane) {
	for _, labeled := range []bool{true, false} {
		for _, size := range []int{1, 2, 3, 5} {
			for othersReady := range size {
				all = append(all, controlPlane{labeled: labeled, size: size, othersReady: othersReady})
			}
		}
	}
	return append(all,
		controlPlane{labeled: true, size: 3, othersReady: 2, stopped: 1},
		controlPlane{labeled: true, size: 5, othersReady: 3, stopped: 1},
		controlPlane{labeled: true, size: 5, othersReady: 4, stopped: 1}, // the other three are still a majority
		controlPlane{labeled: true, size: 5, othersReady: 4, stopped: 2},
	)
}

// TestEveryRuleSparesTheControlPlane runs each rule on its own, so that no other hides it, for each state of a Node and each size
// of the control plane.
func TestEveryRuleSparesTheControlPlane(t *testing.T) {
	var states []nodeState
	for _, ready := range []string{"True", "False", "Unknown"} {
		for _, taint := range []string{"", byHand, byRecovery, byCloud} {
			states = append(states, nodeState{ready, taint, false}, nodeState{ready, taint, true})
		}
	}
	for _, plane := range controlPlanes() {
		t.Run(fmt.Sprintf("%+v", plane), func(t *testing.T) {
			label := ""
			if plane.labeled {
				label = `node-role.kubernetes.io/control-plane: "",`
			}
			f := incident.New(t)
			client, err := kube.NewClient(f.Proxy.Config(), "test")
			if err != nil {
				t.Fatal(err)
			}
			server := func(f *fixture, name string, number int, s nodeState) {
				terminate := f.Apply(kube.Nodes, "Node", name,
					fmt.Sprintf("labels: {%s kubernetes.io/hostname: %s}, finalizers: [%s]", label, name, stuck.KarpenterFinalizer),
					fmt.Sprintf("unschedulable: %t, taints: [%s]", s.terminating, s.taint),
					fmt.Sprintf("addresses: [{type: InternalIP, address: 10.0.0.%d}], conditions: [{type: Ready, status: %q, lastTransitionTime: %s}]",
						number, s.ready, f.Ago(time.Hour)))
				if s.terminating {
					terminate()
				}
			}
			for i := 1; i < plane.size; i++ {
				state := nodeState{ready: "True"}
				if i > plane.othersReady {
					state.ready = []string{"False", "Unknown"}[i%2]
				}
				server(f, fmt.Sprint("other-", i), i+1, state)
			}
			if !plane.labeled || plane.stopped > 0 {
				addresses := []string{"10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4", "10.0.0.5"}[:plane.size]
				f.APIServers(slices.Delete(addresses, 1, 1+plane.stopped)...)
			}
			f.Node("worker", "", "True", time.Hour)
			f.LocalVolume("data", "Bound", "kubernetes.io/hostname", "w")
			f.Pod("db-0", "w", "", "", running)

			for _, s := range states {
				t.Run(fmt.Sprint(s), func(t *testing.T) {
					own := *f
					own.T = t
					server(&own, "w", 1, s)
					result := stuck.Find(t.Context(), client, "", "", f.Now)
					n := result.Others["w"]
					if i := slices.IndexFunc(result.Nodes, func(n stuck.Node) bool { return n.Name == "w" }); i >= 0 {
						n = &result.Nodes[i]
					}
					isNeeded := (s.ready != "True" || s.terminating) && 2*(plane.othersReady-plane.stopped) <= plane.size
					isOff := s.ready == "Unknown" && (s.taint == byHand || s.taint == byCloud)
					checkEveryRule(t, *n, isNeeded && !isOff)
					if n.State == stuck.Unknown {
						renamed := *n
						renamed.RenamedTo, n.AgentRuns = "new", true
						checkEveryRule(t, renamed, isNeeded && !isOff)
						checkEveryRule(t, *n, isNeeded)
					}
				})
			}
		})
	}
}

// checkEveryRule gives a rule that does not apply the worst step instead, so that the result holds whatever its conditions are.
func checkEveryRule(t *testing.T, n stuck.Node, mustStayOn bool) {
	f := newFacts(&n, nil, Cluster{Complete: true})
	worst := &stuck.Step{Action: stuck.DeleteMachine, Instruction: "Power it off."}
	for i, r := range rules {
		step := firstStep([]rule{{func(f *facts) *stuck.Step { return cmp.Or(r.step(f), worst) }, r.requirement}}, f)
		text := step.Instruction + " " + step.Expect
		onlyUntaints := step.Action == stuck.Untaint
		if mustStayOn && (stopsNode.MatchString(text) || (len(step.Args) > 0 && !onlyUntaints)) {
			t.Errorf("rule %d can stop a machine that the control plane needs: %s %q", i, text, step.Args)
		}
		if !mustStayOn && strings.Contains(text, "Leave the machine on") {
			t.Errorf("rule %d keeps a machine that the control plane can do without: %s", i, text)
		}
		if end := endsMachine.FindStringIndex(text); end != nil && !strings.Contains(text[:end[0]], "/data") {
			t.Errorf("rule %d ends the machine before it has named its data: %s", i, text)
		}
	}
}
