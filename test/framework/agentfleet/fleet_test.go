package agentfleet

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/framework/memnet"
)

func TestMain(m *testing.M) { os.Exit(apiserver.Run(m)) }

// newTestFleet returns a Fleet whose SweepReport and Service have the given name. A cleanup function closes the Fleet.
// If the test has failed, the cleanup function also logs the Fleet's summary and warnings.
func newTestFleet(t *testing.T, api *rest.Config, name string) *Fleet {
	t.Helper()
	fleet, err := New(Options{
		API:     api,
		Network: &memnet.Network{Delay: 5 * time.Millisecond},
		Dir:     t.TempDir(),
		Service: name,
		Config:  fmt.Sprintf("report: {name: %s}\ngracePeriod: 1s\nsweepInterval: 5s", name),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		fleet.Close()
		if t.Failed() {
			t.Log(fleet.Summary(), fleet.Warnings())
		}
	})
	return fleet
}

// TestFleet starts 20 agents, kills two and deletes their Nodes, and then stops the rest. After each step, status.nodes
// of the SweepReport must have a key for exactly the nodes whose agent is running.
func TestFleet(t *testing.T) {
	server := apiserver.Shared(t)
	server.Install(t, deploy.SweepReportCRD)
	report := apiserver.Unique("fleet")
	server.Apply(t, "", fmt.Sprintf("apiVersion: unstale.dev/v1alpha1\nkind: SweepReport\nmetadata: {name: %s}\n", report))

	var nodes []string
	for range 20 {
		nodes = append(nodes, apiserver.Unique("fleet-node"))
	}
	server.CreateNodes(t, nodes...)
	slices.Sort(nodes)

	fleet := newTestFleet(t, server.Config(), report)
	play := func(script ...Event) {
		t.Helper()
		if err := fleet.Play(t.Context(), script...); err != nil {
			t.Fatal(err)
		}
	}
	waitForKeys := func(description string, want []string) {
		t.Helper()
		apiserver.Eventually(t, description, func() error {
			object := server.Get(t, v1alpha1.SweepReports, "", report).Object
			entries, _, _ := unstructured.NestedMap(object, "status", "nodes")
			if got := slices.Sorted(maps.Keys(entries)); !slices.Equal(got, want) {
				return fmt.Errorf("got keys %v, want %v", got, want)
			}
			return nil
		})
	}

	// Each agent adds its node's key when it starts.
	play(Event{Action: Start, Nodes: nodes})
	waitForKeys("all agents to publish their keys", nodes)

	// Killed agents cannot clear their keys. The other agents remove them once the Nodes are deleted.
	killed, live := nodes[:2], nodes[2:]
	play(Event{Action: Kill, Nodes: killed}, Event{Action: Delete, Nodes: killed})
	waitForKeys("the keys of the killed agents to be removed", live)
	if got := fleet.Running(); !slices.Equal(got, live) {
		t.Errorf("got running agents %v, want %v", got, live)
	}

	// Agents that stop gracefully clear their own keys.
	play(Event{Action: Stop, Nodes: live, Spread: time.Second})
	if exits := fleet.Wait(); exits.Clean != len(live) || exits.LastError != nil {
		t.Errorf("got exits %+v, want %d clean ones", exits, len(live))
	}
	waitForKeys("all keys to be cleared", nil)

	// No Node watch may be left open. The stats must also show that there were watches (PeakWatches), and that agents
	// listed all EndpointSlices (FirstRosterLoads).
	apiserver.Eventually(t, "all Node watches to be closed", func() error {
		stats := fleet.Stats()
		if stats.OpenWatches != 0 || stats.PeakWatches == 0 || stats.FirstRosterLoads == 0 {
			return fmt.Errorf("unexpected stats: %+v", stats)
		}
		return nil
	})
}
