package noderecovery

import (
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// simulatedMachine has a Node, a kubelet and an agent, which can fail or be partitioned.
type simulatedMachine struct {
	name                        string
	exists                      bool // the infrastructure object exists
	kubeletRunning, partitioned bool
	renewals                    int // number of Lease renewals
}

// simulation is a cluster of simulated machines that two pruners observe.
type simulation struct {
	*hostFixture
	pruners     []*Recovery
	machines    []*simulatedMachine
	transitions int // number of changes to a Ready condition
}

// TestRandomMachineFailures runs two independent pruners against a real API server, and injects random failures. The
// pruners must never delete a Node whose machine exists. They must eventually delete every Node whose machine is gone.
func TestRandomMachineFailures(t *testing.T) {
	for seed := range uint64(2) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 7))
			simulateMachines(t, random)
		})
	}
}

// simulateMachines injects up to 25 random events into a cluster, and runs the pruners for up to two minutes after each.
// It then verifies that the Nodes of all deleted machines are deleted within 15 minutes.
func simulateMachines(t *testing.T, random *rand.Rand) {
	s := newSimulation(t)
	s.runPruners(time.Minute)

	events := []string{"delete", "fail", "recover", "partition", "renew late", "re-register", "list failure"}
	eventCounts := map[string]int{}
	for range 25 {
		m := s.machines[random.IntN(len(s.machines))]
		event := events[random.IntN(len(events))]
		injected := s.injectEvent(event, m)
		if injected {
			eventCounts[event]++
			s.runPruners(time.Duration(random.IntN(120)) * time.Second)
		}
	}

	s.runPruners(15 * time.Minute)
	for _, m := range s.machines {
		if !m.exists && s.nodeExists(m.name) {
			report := s.recovery.Plan(t.Context())
			t.Errorf("%s was kept although its machine was deleted: %s", m.name, messageFor(report, m.name))
		}
	}
	if eventCounts["delete"] == 0 || eventCounts["partition"] == 0 {
		t.Errorf("got the events %v, want a deletion and a partition", eventCounts)
	}
}

// newSimulation returns a simulation with five running machines. Its pruners delete a Node after two minutes, with no limit
// on the number of unhealthy Nodes.
func newSimulation(t *testing.T) *simulation {
	s := &simulation{hostFixture: newHostFixture(t)}
	s.options.Policy.PruneAfter = 2 * time.Minute
	s.options.Policy.MaxUnhealthy = 100
	s.options.Infrastructure = []InfrastructureSource{s.sourceByProviderID()}
	s.restart()
	s.pruners = []*Recovery{s.recovery, s.newRecovery()}

	for range 5 {
		s.addMachine()
	}
	return s
}

// addMachine starts a machine with a Host, a Ready Node, a Lease and a live agent.
func (s *simulation) addMachine() {
	m := &simulatedMachine{name: fmt.Sprint("machine-", len(s.machines)), exists: true, kubeletRunning: true}
	s.applyHost(m.name, "x://"+m.name)
	s.registerNode(m)
	s.renewMachineLease(m)
	s.members.alive[m.name] = true
	s.machines = append(s.machines, m)
}

// registerNode creates the machine's Node, which is Ready and has opted in to recovery.
func (s *simulation) registerNode(m *simulatedMachine) {
	s.applyf("", `
apiVersion: v1
kind: Node
metadata: {name: %s, labels: {%s: "true"}}
spec: {providerID: "x://%s"}
`, m.name, removableLabel, m.name)
	s.setTaints(m.name) // clear the taint added by admission
	s.transitionNode(m, corev1.ConditionTrue)
}

// transitionNode sets the Ready condition of the machine's Node. Each call uses a different lastTransitionTime, so that
// the pruners notice every transition. The API server's clock is frozen, so transitionNode backdates that time by about
// two hours, which exceeds the threshold.
func (s *simulation) transitionNode(m *simulatedMachine, ready corev1.ConditionStatus) {
	s.transitions++
	age := 2*time.Hour - time.Duration(s.transitions)*time.Second
	s.setReady(m.name, ready, age)
}

// renewMachineLease creates or modifies the machine's Lease. The pruners treat any modification as a renewal.
func (s *simulation) renewMachineLease(m *simulatedMachine) {
	m.renewals++
	s.renewLease(m.name, testTime.Add(time.Duration(m.renewals)*time.Second).Format(metav1.RFC3339Micro))
}

// injectEvent simulates the named event on a machine. It returns false if the event cannot happen in the machine's current
// state.
func (s *simulation) injectEvent(event string, m *simulatedMachine) bool {
	if event == "list failure" { // does not involve the machine
		s.proxy.SetFault(apiserver.On("LIST hosts."+hostCRD.Group, &apiserver.Fault{Drop: true}).Times(3))
		return true
	}
	if !m.exists {
		return false
	}

	switch event {
	case "delete": // and replace it with a new machine
		m.exists = false
		s.deleteHost(m.name)
		s.members.depart(m.name)
		s.transitionNode(m, corev1.ConditionUnknown)
		s.addMachine()
	case "fail": // the agent keeps running
		m.kubeletRunning = false
		s.transitionNode(m, corev1.ConditionUnknown)
	case "partition":
		m.partitioned = true
		s.members.depart(m.name)
		s.transitionNode(m, corev1.ConditionUnknown)
	case "recover":
		m.kubeletRunning = true
		m.partitioned = false
		s.members.alive[m.name] = true
		s.renewMachineLease(m)
		s.transitionNode(m, corev1.ConditionTrue)
	case "renew late": // the Lease changes, but the Ready condition does not
		s.renewMachineLease(m)
	case "re-register": // the kubelet recreates its Node, with a new UID
		if !m.kubeletRunning || m.partitioned {
			return false
		}
		s.server.Delete(s, apiserver.Nodes, "", m.name)
		s.registerNode(m)
	}
	return true
}

// runPruners advances the clock by d and runs each pruner on its own schedule. After every reconcile, it verifies that no
// deletion was requested for the Node of an existing machine.
func (s *simulation) runPruners(d time.Duration) {
	end := s.now.Add(d)
	for {
		pruner := slices.MinFunc(s.pruners, func(a, b *Recovery) int { return a.Next().Compare(b.Next()) })
		next := pruner.Next()
		if next.After(end) {
			s.now = end
			return
		}
		if next.After(s.now) {
			s.now = next
		}
		pruner.Reconcile(s.Context())

		for _, deletion := range s.proxy.Matching("DELETE nodes") {
			for _, m := range s.machines {
				if m.exists && m.name == path.Base(deletion.Path) {
					s.Fatalf("Node %s was deleted although its machine exists: %+v", m.name, *m)
				}
			}
			s.expirePruneInterval()
		}
		s.proxy.Reset()
	}
}
