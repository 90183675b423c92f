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
	name            string
	exists          bool // the infrastructure object exists
	kubelet, cutOff bool
	renewed         int // number of Lease renewals
}

// Two independent pruners observe random failures on a real API server. They never delete a Node whose machine exists,
// and eventually delete all other Nodes.
func TestRandomMachineFailures(t *testing.T) {
	for seed := range uint64(3) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { simulateMachines(t, rand.New(rand.NewPCG(seed, 7))) })
	}
}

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
	condition := func(m *simulatedMachine, ready corev1.ConditionStatus) {
		transitions++ // makes each lastTransitionTime unique
		f.setReady(m.name, ready, 2*time.Hour-time.Duration(transitions)*time.Second)
	}
	renew := func(m *simulatedMachine) {
		m.renewed++
		f.server.Apply(t, nodeLeases, fmt.Sprintf("apiVersion: coordination.k8s.io/v1\nkind: Lease\nmetadata: {name: %s}\nspec: {holderIdentity: \"%d\"}\n", m.name, m.renewed))
	}
	register := func(m *simulatedMachine) {
		f.server.Apply(t, "", fmt.Sprintf("apiVersion: v1\nkind: Node\nmetadata: {name: %s, labels: {%s: \"true\"}}\nspec: {providerID: \"x://%s\"}\n", m.name, removable, m.name))
		f.setTaints(m.name)
		condition(m, corev1.ConditionTrue)
	}
	var machines []*simulatedMachine
	create := func(name string) {
		m := &simulatedMachine{name: name, exists: true, kubelet: true}
		f.server.Apply(t, namespace, fmt.Sprintf("apiVersion: %s/v1\nkind: Host\nmetadata: {name: %s}\nspec: {id: \"x://%s\"}\n", hosts.Group, name, name))
		register(m)
		renew(m)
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
		create(fmt.Sprint("machine-", i))
	}

	// pass advances the clock and runs each pruner on its own schedule.
	pass := func(d time.Duration) {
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
				if m.exists && !f.exists(m.name) {
					t.Fatalf("%s was deleted, and its machine exists; %+v", m.name, *m)
				}
			}
		}
	}
	pass(time.Minute)
	eventCounts := map[string]int{}
	for range 25 {
		m := machines[random.IntN(len(machines))]
		event := []string{"delete", "fail", "return", "cut off", "renew late", "re-register", "list failure"}[random.IntN(7)]
		switch {
		case event == "delete" && m.exists:
			m.exists = false
			f.server.Delete(t, hosts.GVR(), namespace, m.name)
			f.members.depart(m.name)
			condition(m, corev1.ConditionUnknown)
			create(fmt.Sprint("machine-", len(machines)))
		case event == "fail" && m.exists: // the agent keeps running
			m.kubelet = false
			condition(m, corev1.ConditionUnknown)
		case event == "cut off" && m.exists:
			m.cutOff = true
			f.members.depart(m.name)
			condition(m, corev1.ConditionUnknown)
		case event == "return" && m.exists:
			m.kubelet, m.cutOff, f.members.alive[m.name] = true, false, true
			renew(m)
			condition(m, corev1.ConditionTrue)
		case event == "renew late" && m.exists:
			renew(m)
		case event == "re-register" && m.exists && m.kubelet && !m.cutOff:
			f.server.Delete(t, apiserver.Nodes, "", m.name)
			register(m)
		case event == "list failure":
			f.proxy.SetFault(apiserver.On("LIST hosts."+hosts.Group, &apiserver.Fault{Drop: true}).Times(3))
		default:
			continue
		}
		eventCounts[event]++
		pass(time.Duration(random.IntN(240)) * time.Second)
	}
	pass(30 * time.Minute)
	for _, m := range machines {
		if !m.exists && f.exists(m.name) {
			report := f.recovery.Plan(t.Context())
			t.Errorf("%s was kept although its machine was deleted: %s", m.name, messageFor(report, m.name))
		}
	}
	t.Log(eventCounts)
}
