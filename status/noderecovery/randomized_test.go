package noderecovery

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// simulatedMachine has a Node, a kubelet and an agent, which can fail or be partitioned.
type simulatedMachine struct {
	name                        string
	exists                      bool // the infrastructure object exists
	kubeletRunning, partitioned bool
	renewed                     int // number of Lease renewals
}

// Two independent pruners observe random failures on a real API server. They never delete a Node whose machine exists,
// and eventually delete all other Nodes.
func TestRandomMachineFailures(t *testing.T) {
	for seed := range uint64(3) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { simulateMachines(t, rand.New(rand.NewPCG(seed, 7))) })
	}
}

// simulateMachines injects 25 random events into a cluster with five machines, and runs two pruners after each.
func simulateMachines(t *testing.T, random *rand.Rand) {
	f := newFixture(t)
	hosts := apiserver.CRD{Group: apiserver.Unique("hosts") + ".example.com", Plural: "hosts", Kind: "Host"}
	f.server.Install(t, hosts.YAML())
	namespace := f.server.Namespace(t)
	f.options.Policy.PruneAfter, f.options.Policy.MaxUnhealthy = 5*time.Minute, 100
	f.options.Policy.PruneInterval = 0 // measured on the API server's clock, which is frozen
	f.options.Infrastructure = []InfrastructureSource{{Name: "hosts", Resource: hosts.GVR(), Namespace: namespace,
		ProviderID: document.FieldPath{"spec", "id"}}}
	f.restart()
	pruners := []*Recovery{f.recovery, f.newRecovery()}

	transitions := 0
	setReady := func(m *simulatedMachine, ready corev1.ConditionStatus) {
		transitions++ // makes each lastTransitionTime unique
		f.setReady(m.name, ready, 2*time.Hour-time.Duration(transitions)*time.Second)
	}
	renewLease := func(m *simulatedMachine) {
		m.renewed++
		f.server.Apply(t, corev1.NamespaceNodeLease, fmt.Sprintf("apiVersion: coordination.k8s.io/v1\nkind: Lease\nmetadata: {name: %s}\nspec: {holderIdentity: \"%d\"}\n", m.name, m.renewed))
	}
	registerNode := func(m *simulatedMachine) {
		f.server.Apply(t, "", fmt.Sprintf("apiVersion: v1\nkind: Node\nmetadata: {name: %s, labels: {%s: \"true\"}}\nspec: {providerID: \"x://%s\"}\n", m.name, removableLabel, m.name))
		f.setTaints(m.name)
		setReady(m, corev1.ConditionTrue)
	}
	var machines []*simulatedMachine
	createMachine := func(name string) {
		m := &simulatedMachine{name: name, exists: true, kubeletRunning: true}
		f.server.Apply(t, namespace, fmt.Sprintf("apiVersion: %s/v1\nkind: Host\nmetadata: {name: %s}\nspec: {id: \"x://%s\"}\n", hosts.Group, name, name))
		registerNode(m)
		renewLease(m)
		f.members.alive[name] = true
		machines = append(machines, m)
	}
	t.Cleanup(func() {
		for _, m := range machines {
			_ = f.server.Dynamic().Resource(apiserver.Nodes).Delete(context.Background(), m.name,
				metav1.DeleteOptions{})
		}
	})
	for i := range 5 {
		createMachine(fmt.Sprint("machine-", i))
	}

	// advance advances the clock and runs each pruner on its own schedule.
	advance := func(d time.Duration) {
		for end := f.now.Add(d); ; {
			first := slices.MinFunc(pruners, func(a, b *Recovery) int { return a.Next().Compare(b.Next()) })
			next := first.Next()
			if next.After(end) {
				f.now = end
				return
			}
			if next.After(f.now) {
				f.now = next
			}
			first.Reconcile(t.Context())
			for _, m := range machines {
				if m.exists && !f.nodeExists(m.name) {
					t.Fatalf("Node %s was deleted although its machine exists: %+v", m.name, *m)
				}
			}
		}
	}
	advance(time.Minute)
	eventCounts := map[string]int{}
	for range 25 {
		m := machines[random.IntN(len(machines))]
		event := []string{"delete", "fail", "recover", "partition", "renew late", "re-register", "list failure"}[random.IntN(7)]
		switch {
		case event == "delete" && m.exists:
			m.exists = false
			f.server.Delete(t, hosts.GVR(), namespace, m.name)
			f.members.depart(m.name)
			setReady(m, corev1.ConditionUnknown)
			createMachine(fmt.Sprint("machine-", len(machines)))
		case event == "fail" && m.exists: // the agent keeps running
			m.kubeletRunning = false
			setReady(m, corev1.ConditionUnknown)
		case event == "partition" && m.exists:
			m.partitioned = true
			f.members.depart(m.name)
			setReady(m, corev1.ConditionUnknown)
		case event == "recover" && m.exists:
			m.kubeletRunning, m.partitioned, f.members.alive[m.name] = true, false, true
			renewLease(m)
			setReady(m, corev1.ConditionTrue)
		case event == "renew late" && m.exists:
			renewLease(m)
		case event == "re-register" && m.exists && m.kubeletRunning && !m.partitioned:
			f.server.Delete(t, apiserver.Nodes, "", m.name)
			registerNode(m)
		case event == "list failure":
			f.proxy.SetFault(apiserver.On("LIST hosts."+hosts.Group, &apiserver.Fault{Drop: true}).Times(3))
		default:
			continue
		}
		eventCounts[event]++
		advance(time.Duration(random.IntN(240)) * time.Second)
	}
	advance(30 * time.Minute)
	for _, m := range machines {
		if !m.exists && f.nodeExists(m.name) {
			report := f.recovery.Plan(t.Context())
			t.Errorf("%s was kept although its machine was deleted: %s", m.name, messageFor(report, m.name))
		}
	}
	t.Log(eventCounts)
}
