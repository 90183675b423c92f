package noderecovery

import (
	"fmt"
	"net/http"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// deny makes the API server respond to one verb for a resource as RBAC does.
func (f *fixture) deny(verb string, crd apiserver.CRD) {
	message := fmt.Sprintf(`User "pruner" cannot %s resource %q in API group %q`, verb, crd.Plural, crd.Group)
	f.proxy.SetFault(apiserver.On(strings.ToUpper(verb)+" "+crd.Plural+"."+crd.Group, forbidden(message)))
}

// TestStateBeforeAnyNodeFails verifies that the report is not OK if the pruner could not recover a Node that is still Ready.
// The only Node with a Machine is worker-0, which has opted in.
func TestStateBeforeAnyNodeFails(t *testing.T) {
	annotate := func(f *capiFixture, node, key, value string) {
		f.mergePatch(apiserver.Nodes, node, fmt.Sprintf(`{"metadata": {"annotations": {%q: %q}}}`, key, value))
	}
	onlyTaint := func(f *capiFixture) {
		f.options.Policy.TaintAfter, f.options.Policy.PruneAfter = time.Minute, 0
		f.optIn("worker-1")
	}
	for name, test := range map[string]struct {
		change      func(*capiFixture)
		want        status.State
		wantMessage string
	}{
		"working": {change: func(*capiFixture) {}, want: status.OK},
		"no right to get the provider's objects": {
			change: func(f *capiFixture) { f.deny("get", infraCRD) },
			want:   status.Forbidden, wantMessage: `lacks this rule: {apiGroups: ["` + infraGroup,
		},
		"no right to list the provider's objects": {
			change: func(f *capiFixture) { f.deny("list", infraCRD) },
			want:   status.Forbidden, wantMessage: `verbs: ["list"]`,
		},
		"no Node has opted in yet": {
			change: func(f *capiFixture) {
				f.deny("get", machineCRD)
				f.options.Policy.Label = "example.com/unused"
			},
			want: status.Forbidden, wantMessage: "worker-0",
		},
		"the Machines have moved": {
			change: func(f *capiFixture) {
				f.forceDelete(machineCRD, "m-live")
				f.forceDelete(infraCRD, "i-live")
			},
			want: status.Unavailable, wantMessage: "worker-0",
		},
		"Cluster API is not installed": {
			change: func(f *capiFixture) { f.uninstall(machineCRD) },
			want:   status.Unavailable, wantMessage: "clusterAPI.kubeconfig",
		},
		"no object represents a machine": {
			change: func(f *capiFixture) { f.optIn("worker-1") },
			want:   status.Unavailable, wantMessage: "nodeRecovery.confirm: Label",
		},
		"no object and no cloud provider, for the taint": {
			change: onlyTaint,
			want:   status.Unavailable, wantMessage: "nodeRecovery.confirm: Label",
		},
		"no Node has the etcd role": {
			change: func(f *capiFixture) {
				for i := range 3 {
					f.mergePatch(apiserver.Nodes, fmt.Sprint("cp-", i), `{"metadata": {"labels": null}}`)
				}
			},
			want: status.Unavailable, wantMessage: "minReadyEtcdMembers: 0",
		},

		// The following only look like faults.
		"no object, but a cloud provider, for the taint": {
			change: func(f *capiFixture) {
				onlyTaint(f)
				f.mergePatch(apiserver.Nodes, "worker-1", `{"spec": {"providerID": "cloud://worker-1"}}`)
			},
			want: status.OK, wantMessage: "shut down",
		},
		"a control plane Node, which is never deleted, has no object": {
			change: func(f *capiFixture) { f.optIn("cp-1") },
			want:   status.OK,
		},
		"the label counts as proof": {
			change: func(f *capiFixture) {
				f.optIn("worker-1")
				f.options.Policy.ConfirmByLabel = true
			},
			want: status.OK,
		},
		"a MachinePool has no Machines": {
			change: func(f *capiFixture) {
				f.optIn("worker-1")
				annotate(f, "worker-1", namespaceAnnotation, infraNamespace)
			},
			want: status.OK,
		},
		"a Node that has opted out has no object": {
			change: func(f *capiFixture) {
				f.optIn("worker-1")
				annotate(f, "worker-1", "unstale.dev/keep", "true")
			},
			want: status.OK,
		},
		"a Node that has not opted in has an invalid Machine": {
			change: func(f *capiFixture) { annotate(f, "worker-1", machineAnnotation, "other") },
			want:   status.OK,
		},
		"a drained Node has just lost its Machine": {
			change: func(f *capiFixture) {
				f.linkNode("worker-1", "m-deleted")
				f.setTaints("worker-1", `{"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}`)
			},
			want: status.OK,
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newCAPIFixture(t, "v1beta2")
			f.server.DeleteNode(t, "dead")
			f.destroyMachine()
			f.options.Policy.ConfirmByLabel = false
			test.change(f)
			f.restart()

			// The first sweep may check worker-0 and the second worker-1. After that, a failure must not come and go.
			f.advance(20 * time.Minute)
			if report := f.reports[1]; !strings.Contains(report.Message, test.wantMessage) {
				t.Errorf("got the message %q, want it to contain %q", report.Message, test.wantMessage)
			}
			for i, report := range f.reports[1:] {
				if report.State != test.want {
					t.Errorf("sweep %d: got state %s (%s), want %s", i+2, report.State, report.Message, test.want)
				}
			}
		})
	}
}

// TestReadyNodesTakeTurns verifies that each sweep checks one Ready Node, that the Machines are listed only once for that, and
// that the state follows a fault that comes and goes.
func TestReadyNodesTakeTurns(t *testing.T) {
	f := newCAPIFixture(t, "v1beta2")
	f.server.DeleteNode(t, "dead")
	f.addPoolNode()

	var checked []string
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if apiserver.Class(r) == "GET machines."+machineGroup {
			checked = append(checked, path.Base(r.URL.Path))
		}
		return nil
	})
	f.advance(20 * time.Minute)
	framework.Equal(t, checked, slices.Repeat([]string{"m-live", "m-pool"}, 3)[:len(f.reports)])
	framework.Equal(t, len(f.proxy.Matching("LIST machines."+machineGroup)), 1)

	f.deny("get", machineCRD)
	framework.Equal(t, f.advance(6*time.Minute).State, status.Forbidden)
	f.proxy.SetFault(nil)
	framework.Equal(t, f.advance(6*time.Minute).State, status.OK)
}

// TestRevokedListIsForbidden verifies the state if the right to list ends after the check of a Ready Node has verified it.
func TestRevokedListIsForbidden(t *testing.T) {
	f := newCAPIFixture(t, "v1beta2")
	framework.Equal(t, f.advance(time.Second).State, status.OK)
	f.deny("list", infraCRD)
	f.destroyMachine()
	report := f.advance(6 * time.Minute)
	f.expectDecision(report, "dead", "Refuse/Unconfirmed", "lacks this rule")
	framework.Equal(t, report.State, status.Forbidden)
}
