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
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/test/apiserver"
)

// A machineInHistory is a machine with a Node, a kubelet and an agent. Each can fail on its own, and the node can be
// cut off, so that it looks dead from outside.
type machineInHistory struct {
	name            string
	exists          bool // so does its object in the infrastructure
	kubelet, cutOff bool
	renewed         int // how often its Lease was
}

// Random histories on a real API server: machines are deleted, kubelets fail and return, nodes are cut off, renew their
// Leases late, and are registered anew; the infrastructure does not answer for a while. Two pruners that know nothing
// of one another look at all of it. No Node goes whose machine exists; in the end those of all others have gone.
func TestMachineHistories(t *testing.T) {
	for seed := range uint64(3) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { machineHistory(t, rand.New(rand.NewPCG(seed, 7))) })
	}
}

func machineHistory(t *testing.T, random *rand.Rand) {
	s := newRecoverScene(t)
	hosts := apiserver.CRD{Group: apiserver.Unique("hosts") + ".example.com", Plural: "hosts", Kind: "Host"}
	s.server.Install(t, hosts.YAML())
	namespace := s.server.Namespace(t)
	s.options.Policy.PruneAfter, s.options.Policy.MaxUnhealthy = 5*time.Minute, 100
	s.options.Policy.PruneInterval = 0 // measured on the API server's clock, which is frozen
	s.options.Infrastructure = []InfrastructureSource{{Name: "hosts", Resource: hosts.GVR(), Namespace: namespace,
		ProviderID: document.FieldPath{"spec", "id"}}}
	s.restart()
	pruners := []*Recovery{s.recovery, s.another()}

	transitions := 0
	condition := func(m *machineInHistory, ready corev1.ConditionStatus) {
		transitions++ // each has a time of its own; how long it was so counts by the pruners' clock
		s.ready(m.name, ready, 2*time.Hour-time.Duration(transitions)*time.Second)
	}
	renew := func(m *machineInHistory) {
		m.renewed++
		s.server.Apply(t, nodeLeases, fmt.Sprintf("apiVersion: coordination.k8s.io/v1\nkind: Lease\nmetadata: {name: %s}\n"+
			"spec: {holderIdentity: \"%d\"}\n", m.name, m.renewed))
	}
	register := func(m *machineInHistory) {
		s.server.Apply(t, "", fmt.Sprintf("apiVersion: v1\nkind: Node\nmetadata: {name: %s, labels: {%s: \"true\"}}\n"+
			"spec: {providerID: \"x://%s\"}\n", m.name, removable, m.name))
		s.taints(m.name)
		condition(m, corev1.ConditionTrue)
	}
	var machines []*machineInHistory
	create := func(name string) {
		m := &machineInHistory{name: name, exists: true, kubelet: true}
		s.server.Apply(t, namespace, fmt.Sprintf("apiVersion: %s/v1\nkind: Host\nmetadata: {name: %s}\nspec: {id: "+
			"\"x://%s\"}\n", hosts.Group, name, name))
		register(m)
		renew(m)
		s.members.alive[name] = true
		machines = append(machines, m)
	}
	t.Cleanup(func() {
		for _, m := range machines {
			_ = s.server.Dynamic().Resource(apiserver.Nodes).Delete(context.Background(), m.name,
				metav1.DeleteOptions{})
		}
	})
	for i := range 5 {
		create(fmt.Sprint("machine-", i))
	}

	// pass lets time pass, in which each pruner looks whenever it wants to.
	pass := func(d time.Duration) {
		for end := s.now.Add(d); ; {
			first := slices.MinFunc(pruners, func(a, b *Recovery) int { return a.Next().Compare(b.Next()) })
			next := first.Next()
			if next.After(end) {
				s.now = end
				return
			}
			if next.After(s.now) {
				s.now = next
			}
			first.Look(t.Context())
			for _, m := range machines {
				if m.exists && !s.exists(m.name) {
					t.Fatalf("%s was deleted, and its machine exists; %+v", m.name, *m)
				}
			}
		}
	}
	pass(time.Minute)
	did := map[string]int{}
	for range 25 {
		m := machines[random.IntN(len(machines))]
		event := []string{"delete", "fail", "return", "cut off", "renew late", "register anew", "no answer"}[random.IntN(7)]
		switch {
		case event == "delete" && m.exists:
			m.exists = false
			s.server.Delete(t, hosts.GVR(), namespace, m.name)
			s.members.dies(m.name)
			condition(m, corev1.ConditionUnknown)
			create(fmt.Sprint("machine-", len(machines)))
		case event == "fail" && m.exists: // the agent lives
			m.kubelet = false
			condition(m, corev1.ConditionUnknown)
		case event == "cut off" && m.exists:
			m.cutOff = true
			s.members.dies(m.name)
			condition(m, corev1.ConditionUnknown)
		case event == "return" && m.exists:
			m.kubelet, m.cutOff, s.members.alive[m.name] = true, false, true
			renew(m)
			condition(m, corev1.ConditionTrue)
		case event == "renew late" && m.exists:
			renew(m)
		case event == "register anew" && m.exists && m.kubelet && !m.cutOff:
			s.server.Delete(t, apiserver.Nodes, "", m.name)
			register(m)
		case event == "no answer":
			s.proxy.SetFault(apiserver.On("LIST hosts."+hosts.Group, &apiserver.Fault{Drop: true}).Times(3))
		default:
			continue
		}
		did[event]++
		pass(time.Duration(random.IntN(240)) * time.Second)
	}
	pass(30 * time.Minute)
	for _, m := range machines {
		if !m.exists && s.exists(m.name) {
			report := s.recovery.Plan(t.Context())
			t.Errorf("%s stays, and its machine is gone: %s", m.name, message(report, m.name))
		}
	}
	t.Log(did)
}

// Karpenter's order (karpenter-provider-aws#8629): the NodeClaim stays until the Node goes. A Node that is deleted
// stays until its machine has ended, and only then the claim goes.
func TestKarpenterInOrder(t *testing.T) {
	s := newRecoverScene(t)
	claims := apiserver.CRD{Group: "karpenter.sh", Plural: "nodeclaims", Kind: "NodeClaim", ClusterScoped: true}
	s.server.Install(t, claims.YAML())
	s.options.Policy.Label = "karpenter.sh/registered"
	s.options.Infrastructure = []InfrastructureSource{{Name: "nodeclaims", Resource: claims.GVR(),
		ProviderID: document.FieldPath{"status", "providerID"}, EndsWithNode: true}}
	s.restart()
	const claim = "default-sfpsl"
	s.server.Apply(t, "", "apiVersion: karpenter.sh/v1\nkind: NodeClaim\nmetadata: {name: "+claim+
		", finalizers: [karpenter.sh/termination]}\nstatus: {providerID: \"aws:///a/i-1\"}\n")
	s.node("dead", "Unknown", time.Hour)
	s.server.Apply(t, "", "apiVersion: v1\nkind: Node\nmetadata: {name: dead, labels: {karpenter.sh/registered: \"true\"}, "+
		"finalizers: [karpenter.sh/termination]}\nspec: {providerID: \"aws:///a/i-1\"}\n")
	unlock := func(gvr schema.GroupVersionResource, name string) {
		if _, err := s.server.Dynamic().Resource(gvr).Patch(t.Context(), name, "application/merge-patch+json",
			[]byte(`{"metadata": {"finalizers": null}}`), metav1.PatchOptions{}); err != nil {
			t.Fatal(err)
		}
	}

	s.want(s.pass(9*time.Minute), "dead", "Keep/BelowThreshold")
	s.proxy.SetFault(apiserver.On("DELETE nodes", &apiserver.Fault{Lose: true}).Times(1)) // only the answer is lost
	s.pass(2 * time.Minute)
	if !s.view("dead").Deleted || s.logs.FilterMessage("done").Len() != 1 {
		t.Fatalf("deleted: %v; %v", s.view("dead").Deleted, s.logs.FilterMessage("done").All())
	}
	deletions := func() (n int) {
		for _, r := range s.proxy.Requests() {
			if r.Method == "DELETE" {
				n++
			}
		}
		return n
	}
	s.want(s.pass(10*time.Minute), "dead", "Keep/BeingDeleted") // Karpenter drains the node and ends the machine
	if n := deletions(); n != 1 {
		t.Errorf("%d deletions", n)
	}
	unlock(apiserver.Nodes, "dead")
	if s.exists("dead") || !s.server.Exists(t, claims.GVR(), "", claim) {
		t.Error("the Node goes first, then the claim")
	}
	unlock(claims.GVR(), claim)
	s.server.Delete(t, claims.GVR(), "", claim)
	if report := s.pass(10 * time.Minute); report.Removed() > 0 || report.Count(Refuse) > 0 {
		t.Errorf("%+v", report)
	}
}
