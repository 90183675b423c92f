package noderecovery

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	infraGroup     = "infrastructure.cluster.x-k8s.io"
	infraNamespace = "infrastructure" // holds the objects of the following CRDs
)

var (
	capiVersions = []string{"v1beta1", "v1beta2"}
	machineCRD   = apiserver.CRD{Group: machineGroup, Plural: "machines", Kind: "Machine", Versions: capiVersions}
	infraCRD     = apiserver.CRD{Group: infraGroup, Plural: "testmachines", Kind: "TestMachine", Versions: capiVersions}
	// poolCRD is a second kind of infrastructure object. It lacks the preferred version of its group.
	poolCRD = apiserver.CRD{Group: infraGroup, Plural: "poolmachines", Kind: "PoolMachine", Versions: capiVersions[:1]}
	// boxCRD is a kind of infrastructure object whose name does not end in "Machine".
	boxCRD  = apiserver.CRD{Group: infraGroup, Plural: "boxes", Kind: "Box", Versions: capiVersions}
	hostCRD = apiserver.CRD{Group: "example.com", Plural: "hosts", Kind: "Host"}
)

// uninstall makes the API server respond as if a CRD were not installed, by redirecting its requests to an unknown group.
func (f *fixture) uninstall(crd apiserver.CRD) {
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		r.URL.Path = strings.Replace(r.URL.Path, "/apis/"+crd.Group, "/apis/uninstalled."+crd.Group, 1)
		return nil
	})
}

// capiFixture adds Cluster API objects to a fixture. Node dead has Machine m-dead, and worker-0 has m-live.
type capiFixture struct {
	*fixture
	contract string // Cluster API version that determines the format of infrastructureRef
}

// newCAPIFixture returns a fixture whose pruner deletes Nodes after two minutes. Two Nodes have Cluster API objects:
//   - The failed Node "dead" has the Machine m-dead and the infrastructure object i-dead.
//   - The Ready Node "worker-0" has the Machine m-live and the infrastructure object i-live.
//
// The contract argument is a Cluster API version. It selects the format of each Machine's infrastructureRef.
func newCAPIFixture(t *testing.T, contract string) *capiFixture {
	t.Helper()
	f := &capiFixture{fixture: newFixture(t), contract: contract}
	f.options.Policy.PruneAfter = 2 * time.Minute
	f.restart()

	f.applyObject(infraCRD, "i-dead", "spec: {providerID: x://dead}")
	f.applyObject(infraCRD, "i-live", "spec: {providerID: x://worker-0}")
	f.applyMachine("m-dead", "i-dead", "dead")
	f.applyMachine("m-live", "i-live", "worker-0")
	f.createFailedNode("dead")
	f.linkNode("dead", "m-dead")
	f.linkNode("worker-0", "m-live")
	return f
}

// applyObject applies an object of the given CRD, with a finalizer, and deletes it when the test ends. fields is YAML with
// additional top-level fields.
func (f *capiFixture) applyObject(crd apiserver.CRD, name, fields string) {
	f.Helper()
	f.applyf(infraNamespace, `
apiVersion: %s/%s
kind: %s
metadata: {name: %s, finalizers: [example.com/f]}
%s
`, crd.Group, crd.Versions[0], crd.Kind, name, fields)
	f.Cleanup(func() { f.forceDelete(crd, name) })
}

// applyMachine applies a provisioned Machine that refers to the named TestMachine and Node.
func (f *capiFixture) applyMachine(name, infrastructure, node string) {
	f.Helper()
	f.applyMachineOfKind(infraCRD, name, infrastructure, node, true)
}

func (f *capiFixture) applyMachineOfKind(crd apiserver.CRD, name, infrastructure, node string, provisioned bool) {
	f.Helper()
	ref := fmt.Sprintf("{apiVersion: %s/%s, kind: %s, name: %s, namespace: %s}", crd.Group, crd.Versions[0], crd.Kind,
		infrastructure, infraNamespace)
	state := fmt.Sprintf("infrastructureReady: %t", provisioned)
	if f.contract == "v1beta2" {
		ref = fmt.Sprintf("{apiGroup: %s, kind: %s, name: %s}", crd.Group, crd.Kind, infrastructure)
		state = fmt.Sprintf("initialization: {infrastructureProvisioned: %t}", provisioned)
	}
	f.applyObject(machineCRD, name, fmt.Sprintf("spec: {infrastructureRef: %s}\nstatus: {nodeRef: {name: %s}, %s}", ref, node, state))
}

func (f *capiFixture) pause(machineName string) {
	f.server.PatchStatus(f, machineCRD.GVR(), infraNamespace, machineName, `{"status": {"conditions": [{"type": "Paused", "status": "True"}]}}`)
}

// linkNode annotates a Node with the name of its Machine, gives it the provider ID x://NODE, and opts it in to recovery.
func (f *capiFixture) linkNode(node, machineName string) {
	f.Helper()
	f.linkNodeWithID(node, machineName, "x://"+node)
}

func (f *capiFixture) linkNodeWithID(node, machineName, providerID string) {
	f.Helper()
	f.applyf("", `
apiVersion: v1
kind: Node
metadata:
  name: %s
  labels: {%s: "true"}
  annotations: {%s: %s, %s: %s}
spec: {providerID: %q}
`, node, removableLabel, machineAnnotation, machineName, namespaceAnnotation, infraNamespace, providerID)
}

// replaceDeadNode registers the Node "dead" again with another provider ID, because that field is immutable.
func (f *capiFixture) replaceDeadNode(providerID string) {
	f.Helper()
	f.server.DeleteNode(f, "dead")
	f.createFailedNode("dead")
	f.linkNodeWithID("dead", "m-dead", providerID)
}

// destroyMachine deletes the infrastructure object and the Machine of the Node "dead", as Cluster API does.
func (f *capiFixture) destroyMachine() {
	f.forceDelete(infraCRD, "i-dead")
	f.forceDelete(machineCRD, "m-dead")
}

// replaceMachine force-deletes m-dead, and leaves a terminating Machine of that name that never had a Node or an object.
func (f *capiFixture) replaceMachine() {
	f.Helper()
	f.forceDelete(machineCRD, "m-dead")
	f.applyMachineOfKind(infraCRD, "m-dead", "i-never", `""`, false)
	f.startDeletion(machineCRD, "m-dead")
}

// addPoolNode gives the Ready Node worker-1 a Machine with a PoolMachine.
func (f *capiFixture) addPoolNode() {
	f.Helper()
	f.applyObject(poolCRD, "i-pool", "spec: {providerID: x://worker-1}")
	f.applyMachineOfKind(poolCRD, "m-pool", "i-pool", "worker-1", true)
	f.linkNode("worker-1", "m-pool")
}

// startDeletion deletes an object. The object's finalizer keeps the object terminating until the test calls
// forceDelete.
func (f *capiFixture) startDeletion(crd apiserver.CRD, name string) {
	f.Helper()
	client := f.server.Dynamic().Resource(crd.GVR()).Namespace(infraNamespace)
	if err := client.Delete(f.Context(), name, metav1.DeleteOptions{}); err != nil {
		f.Fatal(err)
	}
}

// removeFinalizersPatch is a merge patch that removes all finalizers.
const removeFinalizersPatch = `{"metadata": {"finalizers": null}}`

// forceDelete removes an object's finalizers and deletes it. It also runs as a cleanup, so it does not use the test's
// context, and it ignores errors because the object may be gone already.
func (f *capiFixture) forceDelete(crd apiserver.CRD, name string) {
	client := f.server.Dynamic().Resource(crd.GVR()).Namespace(infraNamespace)
	_, _ = client.Patch(context.Background(), name, types.MergePatchType, []byte(removeFinalizersPatch), metav1.PatchOptions{})
	_ = client.Delete(context.Background(), name, metav1.DeleteOptions{})
}

// TestClusterAPIDeletionOrder verifies that the pruner keeps a Node until the Node's infrastructure object is gone.
//
// The failed Node "dead" is due for deletion after two minutes. It has the Machine m-dead and the infrastructure
// object i-dead.
func TestClusterAPIDeletionOrder(t *testing.T) {
	for _, contract := range capiVersions {
		t.Run(contract, func(t *testing.T) {
			f := newCAPIFixture(t, contract)

			// The Node is past its threshold, but its infrastructure object exists.
			report := f.advance(6 * time.Minute)
			f.expectDecision(report, "dead", "Refuse/MachineExists",
				"infrastructure TestMachine i-dead of Machine", "m-dead exists")

			// The Machine and then the infrastructure object start terminating, which is not enough.
			f.startDeletion(machineCRD, "m-dead")
			f.expectDecision(f.advance(6*time.Minute), "dead", "Refuse/MachineExists", "still exists")
			f.startDeletion(infraCRD, "i-dead")
			f.expectDecision(f.advance(6*time.Minute), "dead", "Refuse/MachineExists", "still exists")

			// The infrastructure object is finalized, so the Node is deleted.
			f.forceDelete(infraCRD, "i-dead")
			f.advance(6 * time.Minute)
			if f.nodeExists("dead") {
				t.Error("the Node was not deleted")
			}
		})
	}
}

// TestClusterAPIConfirmation verifies which states of a Node's Machine and infrastructure object confirm that the
// machine was deleted. The pruner first observes the objects during the first reconcile. If a case calls forceDelete
// before that reconcile, the pruner never sees the object.
//
// The failed Node "dead" is due for deletion after two minutes. It has the Machine m-dead and the infrastructure
// object i-dead. The objects m-live and i-live belong to a Ready Node.
func TestClusterAPIConfirmation(t *testing.T) {
	for name, test := range map[string]struct {
		v1beta1     bool               // use the older format of Machines
		before      func(*capiFixture) // runs before the first reconcile
		after       func(*capiFixture) // runs after the first reconcile
		want        string             // Verdict/Reason, or actionApplied if the Node must be deleted
		wantMessage string
	}{
		"terminating Machine, infrastructure never observed": {
			before: func(f *capiFixture) {
				f.applyMachineOfKind(infraCRD, "m-dead", "i-dead", "dead", false)
				f.startDeletion(machineCRD, "m-dead")
				f.forceDelete(infraCRD, "i-dead")
			},
			want: actionApplied,
		},
		// The infrastructure object may not have been created yet.
		"unprovisioned": {
			before: func(f *capiFixture) {
				f.applyMachineOfKind(infraCRD, "m-dead", "i-dead", "dead", false)
				f.forceDelete(infraCRD, "i-dead")
			},
			want:        "Refuse/Unconfirmed",
			wantMessage: "not being deleted",
		},
		"unprovisioned Machine whose infrastructure was seen": {
			before: func(f *capiFixture) { f.applyMachineOfKind(infraCRD, "m-dead", "i-dead", "dead", false) },
			after:  func(f *capiFixture) { f.forceDelete(infraCRD, "i-dead") },
			want:   actionApplied,
		},
		// The usual order: the Node fails because its infrastructure was deleted.
		"provisioned": {
			before: func(f *capiFixture) { f.forceDelete(infraCRD, "i-dead") },
			want:   actionApplied,
		},
		"provisioned in v1beta1": {
			v1beta1: true,
			before:  func(f *capiFixture) { f.forceDelete(infraCRD, "i-dead") },
			want:    actionApplied,
		},
		"provisioned without a provider ID or a Ready peer": {
			before: func(f *capiFixture) {
				f.forceDelete(infraCRD, "i-dead")
				f.replaceDeadNode("")
				f.applyObject(infraCRD, "i-new", "") // has no provider ID either
				f.mergePatch(apiserver.Nodes, "worker-0", `{"metadata": {"annotations": null}}`)
			},
			want: actionApplied,
		},
		"provisioned beside a Machine of an unknown kind": {
			before: func(f *capiFixture) {
				f.forceDelete(infraCRD, "i-dead")
				f.applyObject(machineCRD, "m-typo", "spec: {infrastructureRef: {apiGroup: typo.example.com, kind: Typo, name: a}}")
			},
			want: actionApplied,
		},
		// clusterctl move pauses all Machines, and then deletes the objects of running hosts, the workers' first.
		"paused": {
			before: func(f *capiFixture) {
				f.pause("m-dead")
				f.forceDelete(infraCRD, "i-dead")
			},
			want:        "Refuse/Unconfirmed",
			wantMessage: "is paused",
		},
		"paused in v1beta1": {
			v1beta1: true,
			before: func(f *capiFixture) {
				f.server.PatchStatus(f, machineCRD.GVR(), infraNamespace, "m-dead", `{"status": {"v1beta2": {"conditions": [{"type": "Paused", "status": "True"}]}}}`)
				f.forceDelete(infraCRD, "i-dead")
			},
			want: "Refuse/Unconfirmed",
		},
		"both deleted while the others are paused": {
			before: func(f *capiFixture) {
				f.pause("m-live")
				f.destroyMachine()
			},
			want:        "Refuse/Unconfirmed",
			wantMessage: "not paused",
		},
		"only another Machine is paused": {
			before: func(f *capiFixture) {
				f.pause("m-live")
				f.forceDelete(infraCRD, "i-dead")
			},
			want: actionApplied,
		},
		// This is how an incomplete restore or an interrupted move would look.
		"all objects lost": {
			before: func(f *capiFixture) {
				f.forceDelete(infraCRD, "i-dead")
				f.forceDelete(infraCRD, "i-live")
			},
			want:        "Refuse/Unconfirmed",
			wantMessage: "Ready Node worker-0 is missing",
		},
		"all objects and the other Machines lost": {
			before: func(f *capiFixture) {
				f.forceDelete(infraCRD, "i-dead")
				f.forceDelete(infraCRD, "i-live")
				f.forceDelete(machineCRD, "m-live")
			},
			want:        "Refuse/Unconfirmed",
			wantMessage: "Ready Node worker-0 is missing",
		},
		// A restored Machine has no status yet, and its infrastructure object may follow later.
		"Machine restored from a backup": {
			after: func(f *capiFixture) {
				f.destroyMachine()
				f.applyMachineOfKind(infraCRD, "m-dead", "i-dead", "dead", false)
			},
			want: "Refuse/Unconfirmed",
		},
		"both deleted before the first reconcile": {before: (*capiFixture).destroyMachine, want: actionApplied},
		"both deleted in v1beta1":                 {v1beta1: true, before: (*capiFixture).destroyMachine, want: actionApplied},
		"both deleted after the first reconcile":  {after: (*capiFixture).destroyMachine, want: actionApplied},

		// In the following cases, the Machine's finalizer was removed by hand.
		"orphan with the provider ID": {
			before: func(f *capiFixture) {
				f.startDeletion(infraCRD, "i-dead")
				f.forceDelete(machineCRD, "m-dead")
			},
			want:        "Refuse/MachineExists",
			wantMessage: "TestMachine i-dead still exists",
		},
		"orphan with the name": {
			v1beta1: true,
			before: func(f *capiFixture) {
				f.destroyMachine()
				f.applyObject(infraCRD, "m-dead", "")
			},
			want: "Refuse/MachineExists",
		},
		"orphan of a second kind": {
			before: func(f *capiFixture) {
				f.destroyMachine()
				f.addPoolNode()
				f.applyObject(poolCRD, "i-dead", "spec: {providerID: x://dead}")
			},
			want:        "Refuse/MachineExists",
			wantMessage: "PoolMachine i-dead",
		},
		"orphan of a remembered kind": {
			before: func(f *capiFixture) {
				f.destroyMachine()
				f.applyObject(boxCRD, "i-dead", "spec: {providerID: x://dead}")
				f.applyMachineOfKind(boxCRD, "m-dead", "i-dead", "dead", true)
			},
			after:       func(f *capiFixture) { f.forceDelete(machineCRD, "m-dead") },
			want:        "Refuse/MachineExists",
			wantMessage: "still exists",
		},
		"orphan that is the last of its kind": {
			before: func(f *capiFixture) {
				f.destroyMachine()
				f.applyObject(poolCRD, "i-dead", "spec: {providerID: x://dead}")
			},
			want:        "Refuse/MachineExists",
			wantMessage: "PoolMachine i-dead",
		},
		"orphan of a pool without a Ready Node": {
			before: func(f *capiFixture) {
				f.destroyMachine()
				f.applyObject(boxCRD, "i-dead", "spec: {providerID: x://dead}")
				f.applyMachineOfKind(boxCRD, "m-another", "i-another", "another", true)
			},
			want:        "Refuse/MachineExists",
			wantMessage: "Box i-dead",
		},
		"orphan of a replaced Machine": {
			before:      (*capiFixture).replaceMachine,
			want:        "Refuse/MachineExists",
			wantMessage: "TestMachine i-dead",
		},
		"replaced Machine of a Node without a provider ID": {
			before: func(f *capiFixture) {
				f.replaceMachine()
				f.replaceDeadNode("")
			},
			want:        "Refuse/Unconfirmed",
			wantMessage: "no providerID",
		},
		"orphan of another provider": {
			before: func(f *capiFixture) {
				f.destroyMachine()
				f.replaceDeadNode("y://dead")
				f.applyObject(boxCRD, "m-dead", "spec: {providerID: y://dead}")
			},
			want:        "Refuse/Unconfirmed",
			wantMessage: `scheme "y"`,
		},
		"orphan without a provider ID": {
			before: func(f *capiFixture) {
				f.forceDelete(machineCRD, "m-dead")
				f.replaceDeadNode("")
				f.linkNodeWithID("worker-1", "m-live", "")
			},
			want:        "Refuse/Unconfirmed",
			wantMessage: "no providerID",
		},
		"orphan deleted later": {
			before: func(f *capiFixture) { f.forceDelete(machineCRD, "m-dead") },
			after:  func(f *capiFixture) { f.forceDelete(infraCRD, "i-dead") },
			want:   actionApplied,
		},
		"orphan in a list that fails": {
			before: func(f *capiFixture) {
				f.forceDelete(machineCRD, "m-dead")
				f.proxy.SetFault(apiserver.On("LIST testmachines."+infraGroup, forbidden("no list")))
			},
			want:        "Refuse/Unconfirmed",
			wantMessage: "no list",
		},
		"failed list of Machines": {
			before: func(f *capiFixture) {
				f.destroyMachine()
				f.proxy.SetFault(apiserver.On("LIST machines."+machineGroup, forbidden("no list")))
			},
			want:        "Refuse/Unconfirmed",
			wantMessage: "no list",
		},
		"object of a Ready Node missing": {
			before: func(f *capiFixture) {
				f.destroyMachine()
				f.forceDelete(infraCRD, "i-live")
			},
			want:        "Refuse/Unconfirmed",
			wantMessage: "Ready Node worker-0 is missing",
		},
		"object of an Unknown Node missing": {
			before: func(f *capiFixture) {
				f.destroyMachine()
				f.createNode("another", "Unknown", time.Minute)
				f.linkNode("another", "m-another")
				f.applyMachine("m-another", "i-another", "another")
			},
			want: actionApplied,
		},
		// This is how the wrong management cluster would look.
		"no Machines": {
			before: func(f *capiFixture) {
				f.destroyMachine()
				f.forceDelete(machineCRD, "m-live")
			},
			want:        "Refuse/Unconfirmed",
			wantMessage: "verify the management cluster",
		},
		"Machine belongs to another Node": {
			before: func(f *capiFixture) {
				f.forceDelete(machineCRD, "m-dead")
				f.applyMachine("m-dead", "i-dead", "worker-3")
			},
			want:        "Refuse/Unconfirmed",
			wantMessage: "belongs to Node worker-3",
		},
		"not a valid Machine name": {
			before:      func(f *capiFixture) { f.linkNode("dead", `"../x"`) },
			want:        "Refuse/Unconfirmed",
			wantMessage: "not a valid Machine name",
		},
		"no infrastructureRef": {
			before: func(f *capiFixture) {
				f.applyObject(machineCRD, "m-dead", "spec: {infrastructureRef: null}")
			},
			want:        "Refuse/Unconfirmed",
			wantMessage: "has no valid infrastructureRef",
		},
		"infrastructure CRD uninstalled": {
			after: func(f *capiFixture) { f.uninstall(infraCRD) },
			want:  "Refuse/Unconfirmed",
		},
		"Machine CRD uninstalled": {
			after:       func(f *capiFixture) { f.uninstall(machineCRD) },
			want:        "Refuse/Unconfirmed",
			wantMessage: "set nodeRecovery.clusterAPI.kubeconfig",
		},
		"failed request for the Machine": {
			after: func(f *capiFixture) {
				f.proxy.SetFault(apiserver.On("GET machines.cluster.x-k8s.io", &apiserver.Fault{Drop: true}))
			},
			want:        "Refuse/Unconfirmed",
			wantMessage: "connection failed",
		},
		"failed request for its infrastructure": {
			after: func(f *capiFixture) {
				f.proxy.SetFault(apiserver.On("GET testmachines.infrastructure.cluster.x-k8s.io", apiserver.HTMLNotFound))
			},
			want: "Refuse/Unconfirmed",
		},
	} {
		t.Run(name, func(t *testing.T) {
			contract := "v1beta2"
			if test.v1beta1 {
				contract = "v1beta1"
			}
			f := newCAPIFixture(t, contract)
			if test.before != nil {
				test.before(f)
			}
			f.advance(time.Second)
			if test.after != nil {
				test.after(f)
			}
			report := f.advance(2 * time.Minute)

			wantDeleted := test.want == actionApplied
			if !wantDeleted {
				f.expectDecision(report, "dead", test.want, test.wantMessage)
			}
			if deleted := !f.nodeExists("dead"); deleted != wantDeleted {
				t.Errorf("got Node deleted = %t, want %t; decision: %s", deleted, wantDeleted, describeDecision(report, "dead"))
			}
		})
	}
}

// TestClusterAPIHostsDeletedTogether verifies that a Node that is still Ready after the deletion of its host only delays
// the recovery of other Nodes.
func TestClusterAPIHostsDeletedTogether(t *testing.T) {
	f := newCAPIFixture(t, "v1beta2")
	f.createNode("late", "True", time.Hour)
	f.linkNode("late", "m-late")
	f.applyMachine("m-late", "i-late", "late")
	f.forceDelete(infraCRD, "i-dead")
	f.expectDecision(f.advance(6*time.Minute), "dead", "Refuse/Unconfirmed", "Ready Node late is missing")

	f.setReady("late", "Unknown", 0)
	f.advance(6 * time.Minute)
	if f.nodeExists("dead") {
		t.Error("the Node was not deleted")
	}
}

// TestClusterAPIDeletesNodeFirst verifies that the pruner reports no error if the Machine controller deletes the Node
// first.
//
// The failed Node "dead" is due for deletion after two minutes. It has the Machine m-dead and the infrastructure
// object i-dead.
func TestClusterAPIDeletesNodeFirst(t *testing.T) {
	f := newCAPIFixture(t, "v1beta1")
	f.startDeletion(machineCRD, "m-dead")
	f.forceDelete(infraCRD, "i-dead")

	// The Machine controller deletes the Node and finalizes the Machine just before the pruner's request arrives.
	f.beforeNodeRequest("DELETE nodes", "dead", func() {
		f.server.DeleteNode(t, "dead")
		f.forceDelete(machineCRD, "m-dead")
	})
	report := f.reconcileUntil(func() bool { return !f.nodeExists("dead") })
	f.expectDecision(report, "dead", "Keep/DeletionInProgress")
	if report.State != status.OK || len(report.Upcoming) > 0 {
		t.Errorf("got state %s (%s) and the announcements %v, want OK and none", report.State, report.Message, report.Upcoming)
	}

	// The next report no longer contains the Node.
	report = f.advance(6 * time.Minute)
	f.expectDecision(report, "dead", "none")
	if report.State != status.OK {
		t.Errorf("got state %s (%s), want OK", report.State, report.Message)
	}
}

// TestManagementClusterRole verifies that the documented Role suffices in the management cluster, and that Nodes without
// a Machine share their lists.
func TestManagementClusterRole(t *testing.T) {
	f := newCAPIFixture(t, "v1beta2")
	f.forceDelete(machineCRD, "m-dead")
	f.createFailedNode("gone")
	f.linkNode("gone", "m-gone")

	user := apiserver.Unique("pruner")
	_, blocks := framework.SplitMarkdown(framework.ReadFile(t, "../../docs/tasks/enable-node-recovery.md"))
	role := blocks[slices.IndexFunc(blocks, func(b framework.CodeBlock) bool { return strings.Contains(b.Text, "kind: Role") })]
	f.server.Apply(t, infraNamespace, strings.ReplaceAll(role.Text, "my-cluster", infraNamespace))
	f.applyf(infraNamespace, `
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: %s}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: unstale}
subjects: [{kind: User, name: %[1]s}]
`, user)
	management := f.server.Proxy(t)
	client, err := kube.NewClient(management.As(user), "t")
	if err != nil {
		t.Fatal(err)
	}
	apiserver.Eventually(t, "the Role to take effect", func() error {
		_, err := client.GetMetadata(t.Context(), kube.Ref{Resource: machineCRD.GVR(), Namespace: infraNamespace, Name: "m-live"})
		return err
	})
	f.options.Machines = func() (*kube.Client, error) { return client, nil }

	report := f.newRecovery().Plan(t.Context())
	f.expectDecision(report, "dead", "Refuse/MachineExists")
	f.expectDecision(report, "gone", "Prune/UnknownTimeoutExceeded")
	if n := len(management.Matching("LIST testmachines." + infraGroup)); n != 1 {
		t.Errorf("got %d lists of the infrastructure objects, want 1", n)
	}
}

// TestManagementClusterUnreachable verifies that an unreachable management cluster does not count as evidence of a
// deleted machine.
func TestManagementClusterUnreachable(t *testing.T) {
	f := newCAPIFixture(t, "v1beta1") // includes the failed Node dead, which has a Machine

	// The client for the management cluster cannot be created.
	f.options.Machines = func() (*kube.Client, error) { return nil, errors.New("kubeconfig /etc/m: no such file") }
	f.restart()
	f.expectDecision(f.advance(6*time.Minute), "dead", "Refuse/Unconfirmed", "kubeconfig /etc/m: no such file")

	// The client can be created, but cannot connect.
	config := f.proxy.Config()
	config.Wrap(failFast)
	config.Host = "http://127.0.0.1:1" // unlike a closed ephemeral port, this cannot be reassigned to another test
	f.options.Machines = func() (*kube.Client, error) { return kube.NewClient(config, "t") }
	f.restart()
	f.expectDecision(f.advance(6*time.Minute), "dead", "Refuse/Unconfirmed", "connection failed")
	if !f.nodeExists("dead") {
		t.Error("the Node was deleted")
	}
}

// TestManagementClusterFailsFast verifies that the pruner sends only one request per Node list to an unreachable
// management cluster. The outage must not delay the deletion of a Node without a Machine.
func TestManagementClusterFailsFast(t *testing.T) {
	f := newCAPIFixture(t, "v1beta1") // includes the failed Node dead, which has a Machine
	f.options.Policy.MaxUnhealthy = 100
	for i := range 3 {
		name := fmt.Sprint("another-", i)
		f.createNode(name, "Unknown", 2*time.Hour, optInLabel)
		f.linkNode(name, "m-"+name)
	}
	f.createFailedNode("plain") // has no Machine

	// The management cluster drops every request.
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
	f.expectDecision(report, "dead", "Refuse/Unconfirmed", "connection failed")
	if f.nodeExists("plain") {
		t.Errorf("Node plain was not deleted: %s", messageFor(report, "plain"))
	}
}

// hostFixture adds a custom resource, Host, to a fixture. Each Host represents a machine, and has its provider ID in spec.id.
type hostFixture struct {
	*fixture
}

// Names of the Hosts that TestInfrastructureSources starts with.
const (
	deadHost = "a" // of the failed Node dead
	liveHost = "b" // of the Ready Node worker-0
)

func newHostFixture(t *testing.T) *hostFixture {
	t.Helper()
	h := &hostFixture{fixture: newFixture(t)}
	h.deleteAllOnCleanup(hostCRD.GVR(), infraNamespace)
	return h
}

func (h *hostFixture) applyHost(name, providerID string) {
	h.Helper()
	h.applyf(infraNamespace, "apiVersion: %s/v1\nkind: Host\nmetadata: {name: %s}\nspec: {id: %q}\n",
		hostCRD.Group, name, providerID)
}

func (h *hostFixture) deleteHost(name string) {
	h.server.Delete(h, hostCRD.GVR(), infraNamespace, name)
}

// linkNode opts a Node in to recovery, and gives it the provider ID x://NODE.
func (h *hostFixture) linkNode(node string) {
	h.Helper()
	h.applyf("", `{apiVersion: v1, kind: Node, metadata: {name: %s, labels: {%s: "true"}}, spec: {providerID: "x://%[1]s"}}`, node, removableLabel)
}

// addNodeFinalizer adds the finalizer of the Host's controller to the Node "dead".
func (h *hostFixture) addNodeFinalizer() {
	h.mergePatch(kube.Nodes, "dead", `{"metadata": {"finalizers": ["example.com/termination"]}}`)
}

// sourceByProviderID returns a source that matches Hosts with Nodes by their provider ID.
func (h *hostFixture) sourceByProviderID() InfrastructureSource {
	return InfrastructureSource{
		Resource:   hostCRD.GVR(),
		Namespace:  infraNamespace,
		ProviderID: document.FieldPath{"spec", "id"},
	}
}

// TestInfrastructureSources verifies when the objects of an infrastructure source allow a Node to be tainted or
// deleted. Each case starts with two Hosts: deadHost for the failed Node "dead", and liveHost for the Ready Node
// "worker-0". A case deletes both Hosts to simulate a client that now points at another cluster.
func TestInfrastructureSources(t *testing.T) {
	tests := map[string]struct {
		before      func(*hostFixture) // runs before the first reconcile
		after       func(*hostFixture) // runs after the first reconcile, which lists the Hosts
		testTaint   bool               // enable the taint instead of deletion
		want        string             // Verdict/Reason, or actionApplied if the Node must be tainted or deleted
		wantMessage string             // substring
	}{
		"exists": {want: "Refuse/MachineExists", wantMessage: "hosts.example.com "},
		// A provider with a finalizer on the Node deletes its object last. If the object is missing, it was force-deleted.
		"finalizer, object exists": {before: (*hostFixture).addNodeFinalizer, want: "Refuse/MachineExists"},
		"finalizer blocks the taint after the object was deleted": {
			before:      (*hostFixture).addNodeFinalizer,
			after:       func(h *hostFixture) { h.deleteHost(deadHost) },
			testTaint:   true,
			want:        "Refuse/Unconfirmed",
			wantMessage: "still has a finalizer",
		},
		"finalizer of another API group": {
			before: func(h *hostFixture) {
				h.mergePatch(kube.Nodes, "dead", `{"metadata": {"finalizers": ["wrangler.cattle.io/node"]}}`)
			},
			after: func(h *hostFixture) { h.deleteHost(deadHost) },
			want:  actionApplied,
		},
		"deleted": {
			after:     func(h *hostFixture) { h.deleteHost(deadHost) },
			testTaint: true,
			want:      actionApplied,
		},
		"object refers to another machine": {
			after:       func(h *hostFixture) { h.applyHost(deadHost, "x://other") },
			want:        "Refuse/Unconfirmed",
			wantMessage: "another machine",
		},
		"moved to another object": {
			after: func(h *hostFixture) {
				h.deleteHost(deadHost)
				h.applyHost("other", "x://dead")
			},
			want: "Refuse/MachineExists",
		},
		// The Host is deleted before the first reconcile, so the Node appears to have no infrastructure object.
		"no matching object": {
			before:      func(h *hostFixture) { h.deleteHost(deadHost) },
			want:        "Refuse/NoInfrastructure",
			wantMessage: "deleted before the pruner started",
		},
		"no provider ID": {
			before: func(h *hostFixture) {
				h.server.Delete(h, kube.Nodes, "", "dead")
				h.createFailedNode("dead")
			},
			want:        "Refuse/NoInfrastructure",
			wantMessage: "no known object",
		},
		"no matching object, confirmed by label": {
			before: func(h *hostFixture) {
				h.deleteHost(deadHost)
				h.options.Policy.ConfirmByLabel = true
			},
			want: actionApplied,
		},
		"taint without a matching object": {
			before:    func(h *hostFixture) { h.deleteHost(deadHost) },
			testTaint: true,
			want:      "Refuse/NoInfrastructure",
		},
		// The only Host has a provider ID that no Node has, which suggests that the wrong field is configured.
		"no Node matches": {
			before: func(h *hostFixture) {
				h.deleteHost(deadHost)
				h.applyHost(liveHost, "y://b")
			},
			want:        "Refuse/Unconfirmed",
			wantMessage: "check match.providerID",
		},
		"no objects": {
			before: func(h *hostFixture) {
				h.deleteHost(deadHost)
				h.deleteHost(liveHost)
			},
			want:        "Refuse/Unconfirmed",
			wantMessage: "no objects found",
		},
		"another cluster": {
			after: func(h *hostFixture) {
				h.deleteHost(deadHost)
				h.deleteHost(liveHost)
			},
			want:        "Refuse/Unconfirmed",
			wantMessage: "remains to verify the cluster",
		},
		"the list fails": {
			before: func(h *hostFixture) {
				h.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
					if strings.HasPrefix(apiserver.Class(r), "LIST hosts") {
						return &apiserver.Fault{Drop: true}
					}
					return nil
				})
			},
			want:        "Refuse/Unconfirmed",
			wantMessage: "connection failed",
		},
		"CRD uninstalled": {
			after: func(h *hostFixture) { h.uninstall(hostCRD) },
			want:  "Refuse/Unconfirmed",
		},
		"empty IDs": {
			before: func(h *hostFixture) {
				h.applyHost(deadHost, "")
				h.applyHost(liveHost, "")
			},
			want:        "Refuse/Unconfirmed",
			wantMessage: "check match.providerID",
		},
		"another cluster with other objects": {
			after: func(h *hostFixture) {
				h.deleteHost(deadHost)
				h.deleteHost(liveHost)
				h.applyHost("other", "")
			},
			want:        "Refuse/Unconfirmed",
			wantMessage: "remains to verify the cluster",
		},
		// The Host of worker-0 exists, but with a new UID, so it does not verify the cluster.
		"another cluster with the same names": {
			after: func(h *hostFixture) {
				h.deleteHost(deadHost)
				h.deleteHost(liveHost)
				h.applyHost(liveHost, "x://worker-0")
			},
			want:        "Refuse/Unconfirmed",
			wantMessage: "remains to verify the cluster",
		},
		// The next list observes the new Host, which then represents the machine.
		"recreated": {
			after: func(h *hostFixture) {
				h.deleteHost(deadHost)
				h.applyHost(deadHost, "x://dead")
			},
			want: "Refuse/MachineExists",
		},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			h := newHostFixture(t)
			h.applyHost(deadHost, "x://dead")
			h.applyHost(liveHost, "x://worker-0")
			h.createFailedNode("dead")
			h.linkNode("dead")
			h.linkNode("worker-0")
			h.options.Infrastructure = []InfrastructureSource{h.sourceByProviderID()}
			h.options.Policy.ConfirmByLabel = false
			if test.testTaint {
				h.options.Policy.TaintAfter = 2 * time.Minute
				h.options.Policy.PruneAfter = 0
			} else {
				h.options.Policy.PruneAfter = 2 * time.Minute
			}

			if test.before != nil {
				test.before(h)
			}
			h.restart()
			h.advance(time.Second)
			if test.after != nil {
				test.after(h)
			}
			report := h.advance(2 * time.Minute)

			wantApplied := test.want == actionApplied
			if !wantApplied {
				h.expectDecision(report, "dead", test.want, test.wantMessage)
			}
			applied := !h.nodeExists("dead") || h.getNode("dead").Terminating || h.taintsOf("dead") == ownTaintString
			if applied != wantApplied {
				t.Errorf("got action applied = %t, want %t; decision: %s", applied, wantApplied, describeDecision(report, "dead"))
			}
		})
	}
}

// TestKarpenter verifies that the pruner leaves a Node alone while Karpenter manages it, because deleting the Node would
// terminate a machine that may be running.
func TestKarpenter(t *testing.T) {
	f := newFixture(t)
	claims := apiserver.CRD{Group: "karpenter.sh", Plural: "nodeclaims", Kind: "NodeClaim", ClusterScoped: true}
	f.server.Install(t, claims.YAML())
	f.options.Infrastructure = []InfrastructureSource{{
		Resource:   claims.GVR(),
		ProviderID: document.FieldPath{"status", "providerID"},
	}}
	f.enableTaintAndPruneAfter(3 * time.Minute)

	f.createFailedNode("dead")
	for _, name := range []string{"dead", "worker-0"} {
		f.applyf("", "{apiVersion: karpenter.sh/v1, kind: NodeClaim, metadata: {name: %s}, status: {providerID: 'x://%[1]s'}}", name)
		f.mergePatch(apiserver.Nodes, name,
			`{"metadata": {"finalizers": ["karpenter.sh/termination"]}, "spec": {"providerID": "x://`+name+`"}}`)
	}
	f.expectDecision(f.advance(6*time.Minute), "dead", "Refuse/MachineExists")

	// The NodeClaim is force-deleted. A new pruner has never seen it, and must not fall back to the opt-in label.
	f.server.Delete(t, claims.GVR(), "", "dead")
	f.expectDecision(f.advance(6*time.Minute), "dead", "Refuse/Unconfirmed", "finalizer of karpenter.sh")
	f.restart()
	f.expectDecision(f.advance(6*time.Minute), "dead", "Refuse/Unconfirmed", "finalizer of karpenter.sh")
	if writes := len(f.proxy.Matching("PATCH nodes")) + len(f.proxy.Matching("DELETE nodes")); writes > 0 {
		t.Fatalf("got %d writes to Nodes, want none", writes)
	}

	// Nothing of Karpenter's is left.
	f.mergePatch(apiserver.Nodes, "dead", removeFinalizersPatch)
	f.advance(7 * time.Minute)
	if f.nodeExists("dead") {
		t.Error("the Node was not deleted")
	}
}

// TestMachinePool verifies that the pruner leaves the Node of a MachinePool without Machines alone, even if the label counts
// as proof. Cluster API deletes that Node when its host leaves the pool.
func TestMachinePool(t *testing.T) {
	f := newFixture(t)
	f.enableTaintAndPruneAfter(3 * time.Minute)
	f.createFailedNode("pooled")
	f.createFailedNode("plain")
	f.mergePatch(apiserver.Nodes, "pooled", fmt.Sprintf(`{"metadata": {"annotations": {%q: "shop"}}}`, namespaceAnnotation))

	f.advance(6 * time.Minute)
	f.expirePruneInterval()
	f.expectDecision(f.advance(6*time.Minute), "pooled", "Refuse/Unconfirmed", "MachinePool")
	framework.Equal(t, f.taintsOf("pooled"), "")
	framework.Equal(t, f.nodeExists("plain"), false)
}
