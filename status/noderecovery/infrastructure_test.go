package noderecovery

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// capiFixture adds Cluster API objects to a fixture. Node dead has Machine m-dead, and worker-0 has m-live.
type capiFixture struct {
	*fixture
	namespace       string
	machines, infra apiserver.CRD
	contract        string // Cluster API version that determines the format of infrastructureRef
}

func newCAPIFixture(t *testing.T, contract string) *capiFixture {
	t.Helper()
	versions := []string{"v1beta1", "v1beta2"}
	f := &capiFixture{fixture: newFixture(t), machines: apiserver.CRD{Group: machineGroup, Plural: "machines",
		Kind: "Machine", Versions: versions}, contract: contract}
	f.infra = apiserver.CRD{Group: "infrastructure.cluster.x-k8s.io", Plural: "testmachines", Kind: "TestMachine",
		Versions: versions}
	f.server.Install(t, f.machines.YAML())
	f.server.Install(t, f.infra.YAML())
	f.namespace = f.server.Namespace(t)
	f.options.Policy.PruneAfter, f.options.Policy.TaintAfter = 5*time.Minute, 0
	f.restart()
	f.applyObject("TestMachine", "i-dead", "")
	f.applyObject("TestMachine", "i-live", "")
	f.applyMachine("m-dead", "i-dead", "dead")
	f.applyMachine("m-live", "i-live", "worker-0")
	f.createNode("dead", "Unknown", time.Hour, removableLabel+"=true")
	f.linkNode("dead", "m-dead")
	f.linkNode("worker-0", "m-live")
	return f
}

// applyObject applies a Machine or TestMachine with a finalizer.
func (f *capiFixture) applyObject(kind, name, fields string) {
	f.Helper()
	crd := f.infra
	if kind == "Machine" {
		crd = f.machines
	}
	f.server.Apply(f, f.namespace,
		fmt.Sprintf("apiVersion: %s/%s\nkind: %s\nmetadata: {name: %s, finalizers: [example.com/f]}\n%s\n", crd.Group,
			crd.Versions[0], kind, name, fields))
	f.Cleanup(func() { f.forceDelete(crd, name) })
}

func (f *capiFixture) applyMachine(name, infrastructure, node string) {
	f.Helper()
	ref := fmt.Sprintf("{apiVersion: %s/%s, kind: TestMachine, name: %s, namespace: %s}", f.infra.Group,
		f.infra.Versions[0], infrastructure, f.namespace)
	if f.contract == "v1beta2" {
		ref = fmt.Sprintf("{apiGroup: %s, kind: TestMachine, name: %s}", f.infra.Group, infrastructure)
	}
	f.applyObject("Machine", name, fmt.Sprintf("spec: {infrastructureRef: %s}\nstatus: {nodeRef: {name: %s}}", ref, node))
}

func (f *capiFixture) linkNode(node, machine string) {
	f.Helper()
	f.server.Apply(f, "", fmt.Sprintf(
		"apiVersion: v1\nkind: Node\nmetadata: {name: %s, labels: {%s: \"true\"}, annotations: {%s: %s, %s: %s}}\n",
		node, removableLabel, machineAnnotation, machine, namespaceAnnotation, f.namespace))
}

// startDeletion leaves an object terminating until forceDelete.
func (f *capiFixture) startDeletion(crd apiserver.CRD, name string) {
	f.Helper()
	if err := f.server.Dynamic().Resource(crd.GVR()).Namespace(f.namespace).Delete(f.Context(), name,
		metav1.DeleteOptions{}); err != nil {
		f.Fatal(err)
	}
}

func (f *capiFixture) forceDelete(crd apiserver.CRD, name string) {
	resource := f.server.Dynamic().Resource(crd.GVR()).Namespace(f.namespace)
	_, _ = resource.Patch(context.Background(), name, "application/merge-patch+json",
		[]byte(`{"metadata": {"finalizers": null}}`), metav1.PatchOptions{})
	_ = resource.Delete(context.Background(), name, metav1.DeleteOptions{})
}

// The Node is kept until its Machine's infrastructure is deleted (cluster-api#2565).
func TestClusterAPIDeletionOrder(t *testing.T) {
	for _, contract := range []string{"v1beta1", "v1beta2"} {
		t.Run(contract, func(t *testing.T) {
			f := newCAPIFixture(t, contract)
			report := f.advance(6 * time.Minute)
			f.expectDecision(report, "dead", "Refuse/MachineExists", "infrastructure TestMachine i-dead of Machine", "m-dead exists")
			f.startDeletion(f.machines, "m-dead")
			f.expectDecision(f.advance(6*time.Minute), "dead", "Refuse/MachineExists", "still exists")
			f.startDeletion(f.infra, "i-dead")
			f.expectDecision(f.advance(6*time.Minute), "dead", "Refuse/MachineExists", "still exists")
			f.forceDelete(f.infra, "i-dead")
			f.advance(6 * time.Minute)
			if f.nodeExists("dead") {
				t.Error("the Node was not deleted")
			}
		})
	}
}

func TestClusterAPIConfirmation(t *testing.T) {
	for name, test := range map[string]struct {
		before      func(*capiFixture) // runs before the first reconcile
		after       func(*capiFixture) // runs after the first reconcile
		want        string             // empty if the Node must be deleted
		wantMessage string
	}{
		"terminating Machine, infrastructure never observed": {func(f *capiFixture) {
			f.startDeletion(f.machines, "m-dead")
			f.forceDelete(f.infra, "i-dead")
		}, nil, "", ""},
		"live Machine whose infrastructure was never seen": {
			func(f *capiFixture) { f.forceDelete(f.infra, "i-dead") }, nil, "Refuse/MachineUnconfirmed",
			"not being deleted"},
		"live Machine whose infrastructure was seen": {nil,
			func(f *capiFixture) { f.forceDelete(f.infra, "i-dead") }, "", ""},
		"both deleted before the first reconcile": {func(f *capiFixture) {
			f.forceDelete(f.infra, "i-dead")
			f.forceDelete(f.machines, "m-dead")
		}, nil, "", ""},
		"Machine deleted, infrastructure exists": {nil,
			func(f *capiFixture) { f.forceDelete(f.machines, "m-dead") }, "Refuse/MachineExists", "still exists"},
		"Machines of other Unknown Nodes deleted": {func(f *capiFixture) {
			for i := range maxClusterProbes {
				name := fmt.Sprint("another-", i)
				f.createNode(name, "Unknown", time.Minute, removableLabel+"=true")
				f.linkNode(name, "m-"+name)
			}
			f.forceDelete(f.infra, "i-dead")
			f.forceDelete(f.machines, "m-dead")
		}, nil, "", ""},
		"no Machines": {func(f *capiFixture) {
			f.forceDelete(f.machines, "m-dead")
			f.forceDelete(f.machines, "m-live")
		}, nil, "Refuse/MachineUnconfirmed", "verify the management cluster"},
		"Machine belongs to another Node": {func(f *capiFixture) {
			f.forceDelete(f.machines, "m-dead")
			f.applyMachine("m-dead", "i-dead", "worker-3")
		}, nil, "Refuse/MachineUnconfirmed", "belongs to Node worker-3"},
		"not a valid Machine name": {func(f *capiFixture) { f.linkNode("dead", `"../x"`) }, nil,
			"Refuse/MachineUnconfirmed", "not a valid Machine name"},
		"no infrastructureRef": {func(f *capiFixture) {
			f.applyObject("Machine", "m-dead",
				"spec: {infrastructureRef: null}")
		}, nil, "Refuse/MachineUnconfirmed", "has no valid infrastructureRef"},
		"infrastructure CRD uninstalled": {nil, func(f *capiFixture) {
			f.forceDelete(f.infra, "i-live")
			f.forceDelete(f.infra, "i-dead")
			f.server.Uninstall(f, f.infra.GVR())
		}, "Refuse/MachineUnconfirmed", ""},
		"Machine CRD uninstalled": {nil, func(f *capiFixture) {
			f.forceDelete(f.machines, "m-live")
			f.forceDelete(f.machines, "m-dead")
			f.server.Uninstall(f, f.machines.GVR())
		}, "Refuse/MachineUnconfirmed", "set nodeRecovery.clusterAPI.kubeconfig"},
		"failed request for the Machine": {nil, func(f *capiFixture) {
			f.proxy.SetFault(apiserver.On("GET machines.cluster.x-k8s.io", &apiserver.Fault{Drop: true}))
		}, "Refuse/MachineUnconfirmed", "connection failed"},
		"failed request for its infrastructure": {nil, func(f *capiFixture) {
			f.proxy.SetFault(apiserver.On("GET testmachines.infrastructure.cluster.x-k8s.io", apiserver.HTMLNotFound))
		}, "Refuse/MachineUnconfirmed", ""},
	} {
		t.Run(name, func(t *testing.T) {
			f := newCAPIFixture(t, "v1beta1")
			if test.before != nil {
				test.before(f)
			}
			f.advance(time.Second)
			if test.after != nil {
				test.after(f)
			}
			report := f.advance(6 * time.Minute)
			if test.want != "" {
				f.expectDecision(report, "dead", test.want, test.wantMessage)
			}
			if exists := f.nodeExists("dead"); exists != (test.want != "") {
				t.Errorf("got Node exists = %t, want %t; decision: %s (%s); report: %s", exists, !exists, decisionFor(report, "dead"), messageFor(report, "dead"), report.Message)
			}
		})
	}
}

// Losing the race against the Machine controller is not an error.
func TestClusterAPIDeletesNodeFirst(t *testing.T) {
	f := newCAPIFixture(t, "v1beta1")
	f.startDeletion(f.machines, "m-dead")
	f.forceDelete(f.infra, "i-dead")
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if apiserver.Class(r) == "DELETE nodes" {
			f.server.DeleteNode(t, "dead")
			f.forceDelete(f.machines, "m-dead")
		}
		return nil
	})
	report := f.advance(6 * time.Minute)
	f.expectDecision(report, "dead", "Keep/DeletionInProgress")
	if report.State != status.OK {
		t.Errorf("got state %s (%s), want OK", report.State, report.Message)
	}
	report = f.advance(6 * time.Minute)
	f.expectDecision(report, "dead", "none")
	if report.State != status.OK {
		t.Errorf("got state %s (%s), want OK", report.State, report.Message)
	}
}

// An unreachable management cluster is not evidence that a machine was deleted (cloud-provider-vsphere#479).
func TestManagementClusterUnreachable(t *testing.T) {
	f := newCAPIFixture(t, "v1beta1")
	f.options.Machines = func() (*kube.Client, error) { return nil, errors.New("kubeconfig /etc/m: no such file") }
	f.restart()
	f.expectDecision(f.advance(6*time.Minute), "dead", "Refuse/MachineUnconfirmed", "kubeconfig /etc/m: no such file")
	config := f.proxy.Config()
	config.Wrap(failFast)
	config.Host = "http://127.0.0.1:1" // unlike a closed ephemeral port, this cannot be reassigned to another test
	f.options.Machines = func() (*kube.Client, error) { return kube.NewClient(config, "t") }
	f.restart()
	f.expectDecision(f.advance(6*time.Minute), "dead", "Refuse/MachineUnconfirmed", "connection failed")
	if !f.nodeExists("dead") {
		t.Error("the Node was deleted")
	}
}

// An unreachable management cluster receives only one request per Node list, and does not delay the deletion of Nodes
// that have no Machine.
func TestManagementClusterFailsFast(t *testing.T) {
	f := newCAPIFixture(t, "v1beta1")
	f.options.Policy.MaxUnhealthy = 100
	for i := range 3 {
		name := fmt.Sprint("another-", i)
		f.createNode(name, "Unknown", 2*time.Hour, removableLabel+"=true")
		f.linkNode(name, "m-"+name)
	}
	f.createNode("plain", "Unknown", time.Hour, removableLabel+"=true")
	management := f.server.Proxy(t)
	management.SetFault(apiserver.OnEach(&apiserver.Fault{Drop: true}))
	config := management.Config()
	config.Wrap(failFast)
	client, err := kube.NewClient(config, "t")
	if err != nil {
		t.Fatal(err)
	}
	f.options.Machines = func() (*kube.Client, error) { return client, nil }
	f.restart()

	// The first list sends one request to the management cluster, and reports the failure.
	report := f.advance(time.Second)
	if n := len(management.Requests()); n != 1 {
		t.Errorf("got %d requests to the unreachable cluster, want 1", n)
	}
	if report.State != status.Unavailable || !strings.Contains(report.Message, "clusterAPI: ") {
		t.Errorf("got state %s (%s), want Unavailable with a clusterAPI message", report.State, report.Message)
	}

	// After the threshold, a Node with a Machine is kept, and a Node without one is deleted.
	report = f.advance(6 * time.Minute)
	f.expectDecision(report, "dead", "Refuse/MachineUnconfirmed", "connection failed")
	if f.nodeExists("plain") {
		t.Errorf("Node plain was not deleted: %s", messageFor(report, "plain"))
	}
}

func TestInfrastructureSources(t *testing.T) {
	type host struct {
		*fixture
		crd       apiserver.CRD
		namespace string
	}
	applyHost := func(h *host, name, id string) {
		h.server.Apply(h, h.namespace,
			fmt.Sprintf("apiVersion: %s/v1\nkind: Host\nmetadata: {name: %s}\nspec: {id: %q}\n", h.crd.Group, name, id))
	}
	addFinalizer := func(h *host) { // adds the termination finalizer to the Node
		setFinalizers := func(finalizers string) {
			if _, err := h.server.Dynamic().Resource(kube.Nodes).Patch(context.Background(), "dead",
				types.MergePatchType, []byte(`{"metadata": {"finalizers": `+finalizers+`}}`),
				metav1.PatchOptions{}); err != nil {
				h.Error(err)
			}
		}
		setFinalizers(`["example.com/termination"]`)
		h.Cleanup(func() { setFinalizers("null") })
	}
	deleteHost := func(h *host, name string) { h.server.Delete(h, h.crd.GVR(), h.namespace, name) }
	byID := func(h *host) InfrastructureSource {
		return InfrastructureSource{Name: "hosts", Resource: h.crd.GVR(), Namespace: h.namespace,
			ProviderID: document.FieldPath{"spec", "id"}}
	}
	byAnnotation := func(h *host) InfrastructureSource {
		return InfrastructureSource{Name: "hosts", Resource: h.crd.GVR(), Annotation: "example.com/host"}
	}
	claims := func(h *host) InfrastructureSource {
		source := byID(h)
		source.DeletedWithNode = true
		return source
	}
	for name, test := range map[string]struct {
		source      func(*host) InfrastructureSource
		before      func(*host)
		after       func(*host)
		testTaint   bool // test the taint instead of deletion
		want        string
		wantMessage string
	}{
		"by providerID, exists": {byID, nil, nil, false, "Refuse/MachineExists", "hosts "},
		// The claim outlives its Node (karpenter-provider-aws#8629).
		"DeletedWithNode allows deletion":  {claims, addFinalizer, nil, false, "", ""},
		"DeletedWithNode blocks the taint": {claims, addFinalizer, nil, true, "Refuse/MachineExists", "may be running"},
		"DeletedWithNode without finalizer": {claims, nil, nil, false, "Refuse/MachineExists",
			"no finalizer"},
		"DeletedWithNode with deleted object": {claims, addFinalizer, func(h *host) { deleteHost(h, "a") }, true, "Refuse/MachineUnconfirmed",
			"should outlive the Node"},
		"by providerID, deleted": {byID, nil, func(h *host) { deleteHost(h, "a") }, true, "", ""},
		"by providerID, object refers to another machine": {byID, nil, func(h *host) { applyHost(h, "a", "x://other") }, false,
			"Refuse/MachineUnconfirmed", "another machine"},
		"by providerID, moved to another object": {byID, nil, func(h *host) {
			deleteHost(h, "a")
			applyHost(h, "c", "x://dead")
		}, false, "Refuse/MachineExists", ""},
		"by providerID, no matching object": {byID, func(h *host) { deleteHost(h, "a") }, nil, false, "", ""},
		"by providerID, taint without a matching object": {byID, func(h *host) { deleteHost(h, "a") }, nil, true,
			"Refuse/NoInfrastructure", ""},
		"by providerID, no Node matches": {byID, func(h *host) { deleteHost(h, "a"); applyHost(h, "b", "y://b") }, nil,
			false, "Refuse/MachineUnconfirmed", "check match.providerID"},
		"by providerID, no objects": {byID, func(h *host) { deleteHost(h, "a"); deleteHost(h, "b") }, nil, false,
			"Refuse/MachineUnconfirmed", "no objects found"},
		"by providerID, another cluster": {byID, nil, func(h *host) { deleteHost(h, "a"); deleteHost(h, "b") }, false,
			"Refuse/MachineUnconfirmed", "remains to verify the cluster"},
		"by providerID, the list fails": {byID, func(h *host) {
			h.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
				if strings.HasPrefix(apiserver.Class(r), "LIST hosts") {
					return &apiserver.Fault{Drop: true}
				}
				return nil
			})
		}, nil, false, "Refuse/MachineUnconfirmed", "connection failed"},
		"by providerID, CRD uninstalled": {byID, nil, func(h *host) { h.server.Uninstall(h, h.crd.GVR()) }, false,
			"Refuse/MachineUnconfirmed", ""},
		"by providerID, empty IDs": {byID, func(h *host) {
			applyHost(h, "a", "")
			applyHost(h, "b", "")
		}, nil, false, "Refuse/MachineUnconfirmed", "check match.providerID"},
		"by annotation, another cluster": {byAnnotation, nil, func(h *host) {
			deleteHost(h, "a")
			deleteHost(h, "b")
			applyHost(h, "c", "")
		}, false, "Refuse/MachineUnconfirmed", "remains to verify the cluster"},
		"by annotation, another cluster with the same names": {byAnnotation, nil, func(h *host) {
			deleteHost(h, "a")
			deleteHost(h, "b")
			applyHost(h, "b", "")
		}, false,
			"Refuse/MachineUnconfirmed", "remains to verify the cluster"},
		"by annotation, exists":  {byAnnotation, nil, nil, false, "Refuse/MachineExists", ""},
		"by annotation, deleted": {byAnnotation, nil, func(h *host) { deleteHost(h, "a") }, true, "", ""},
		"by annotation, recreated": {byAnnotation, nil, func(h *host) { deleteHost(h, "a"); applyHost(h, "a", "") }, false,
			"Refuse/MachineExists", ""},
		"by annotation, never observed": {byAnnotation, func(h *host) { deleteHost(h, "a") }, nil, false,
			"Refuse/MachineUnconfirmed", "never observed"},
		"by annotation, invalid name": {byAnnotation, func(h *host) {
			h.server.Apply(h, "", "apiVersion: v1\nkind: Node\nmetadata: {name: dead, labels: {"+removableLabel+
				": \"true\"}, annotations: {example.com/host: \"../../x\"}}\nspec: {providerID: \"x://dead\"}\n")
		}, nil, false, "Refuse/MachineUnconfirmed", "not a valid namespace/name"},
	} {
		t.Run(name, func(t *testing.T) {
			h := &host{fixture: newFixture(t),
				crd: apiserver.CRD{Group: apiserver.Unique("hosts") + ".example.com", Plural: "hosts", Kind: "Host"}}
			h.server.Install(t, h.crd.YAML())
			h.namespace = h.server.Namespace(t)
			applyHost(h, "a", "x://dead")
			applyHost(h, "b", "x://worker-0")
			h.createNode("dead", "Unknown", time.Hour, removableLabel+"=true")
			for node, object := range map[string]string{"dead": "a", "worker-0": "b"} {
				h.server.Apply(h, "", fmt.Sprintf(
					"apiVersion: v1\nkind: Node\nmetadata: {name: %s, labels: {%s: \"true\"}, annotations: {example.com/host: %s/%s}}\nspec: {providerID: \"x://%s\"}\n",
					node, removableLabel, h.namespace, object, node))
			}
			h.options.Infrastructure = []InfrastructureSource{test.source(h)}
			if test.testTaint {
				h.options.Policy.TaintAfter, h.options.Policy.PruneAfter = 5*time.Minute, 0
			} else {
				h.options.Policy.PruneAfter = 5 * time.Minute
			}
			if test.before != nil {
				test.before(h)
			}
			h.restart()
			h.advance(time.Second)
			if test.after != nil {
				test.after(h)
			}
			report := h.advance(6 * time.Minute)
			done := !h.nodeExists("dead") || h.taintsOf("dead") == ownTaintString || h.getNode("dead").Terminating
			if test.want != "" {
				h.expectDecision(report, "dead", test.want, test.wantMessage)
			}
			if done != (test.want == "") {
				t.Errorf("got action applied = %t, want %t; decision: %s (%s); report: %s", done, !done, decisionFor(report, "dead"), messageFor(report, "dead"), report.Message)
			}
		})
	}
}

// A Node is deleted exactly once although its NodeClaim still exists. Karpenter then terminates the machine, finalizes
// the Node, and finalizes the NodeClaim last (karpenter-provider-aws#8629).
func TestKarpenterDeletionOrder(t *testing.T) {
	f := newFixture(t)
	claims := apiserver.CRD{Group: "karpenter.sh", Plural: "nodeclaims", Kind: "NodeClaim", ClusterScoped: true}
	f.server.Install(t, claims.YAML())
	f.options.Policy.Label = "karpenter.sh/registered"
	f.options.Infrastructure = []InfrastructureSource{{Name: "nodeclaims", Resource: claims.GVR(),
		ProviderID: document.FieldPath{"status", "providerID"}, DeletedWithNode: true}}
	f.restart()
	const claim = "default-sfpsl"
	f.server.Apply(t, "", "apiVersion: karpenter.sh/v1\nkind: NodeClaim\nmetadata: {name: "+claim+
		", finalizers: [karpenter.sh/termination]}\nstatus: {providerID: \"aws:///a/i-1\"}\n")
	f.createNode("dead", "Unknown", time.Hour)
	f.server.Apply(t, "", "apiVersion: v1\nkind: Node\nmetadata: {name: dead, labels: {karpenter.sh/registered: \"true\"}, finalizers: [karpenter.sh/termination]}\nspec: {providerID: \"aws:///a/i-1\"}\n")
	removeFinalizers := func(gvr schema.GroupVersionResource, name string) {
		if _, err := f.server.Dynamic().Resource(gvr).Patch(t.Context(), name, "application/merge-patch+json",
			[]byte(`{"metadata": {"finalizers": null}}`), metav1.PatchOptions{}); err != nil {
			t.Fatal(err)
		}
	}

	f.expectDecision(f.advance(9*time.Minute), "dead", "Keep/BelowThreshold")

	// The Node is deleted after the threshold, and its finalizer retains it. The response to the deletion is lost.
	f.proxy.SetFault(apiserver.On("DELETE nodes", &apiserver.Fault{DropResponse: true}).Times(1))
	f.advance(2 * time.Minute)
	if !f.getNode("dead").Terminating || f.logs.FilterMessage("node action applied").Len() != 1 {
		t.Fatalf("got terminating = %t and log entries %v, want a terminating Node and one entry", f.getNode("dead").Terminating, f.logs.FilterMessage("node action applied").All())
	}
	deletions := func() (n int) {
		for _, r := range f.proxy.Requests() {
			if r.Method == "DELETE" {
				n++
			}
		}
		return n
	}

	// The deletion is not repeated while the Node is terminating.
	f.expectDecision(f.advance(10*time.Minute), "dead", "Keep/DeletionInProgress") // Karpenter is terminating the machine
	if n := deletions(); n != 1 {
		t.Errorf("got %d deletions, want 1", n)
	}

	// Karpenter finalizes the Node first.
	removeFinalizers(apiserver.Nodes, "dead")
	if f.nodeExists("dead") || !f.server.Exists(t, claims.GVR(), "", claim) {
		t.Error("want the Node deleted and the claim kept")
	}

	// Karpenter then finalizes the NodeClaim, which causes no further action.
	removeFinalizers(claims.GVR(), claim)
	f.server.Delete(t, claims.GVR(), "", claim)
	if report := f.advance(10 * time.Minute); report.Removed() > 0 || report.Count(Refuse) > 0 {
		t.Errorf("got report %+v, want no removals or refusals", report)
	}
}
