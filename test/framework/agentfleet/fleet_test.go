package agentfleet

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/framework/memnet"
)

func TestMain(m *testing.M) { os.Exit(apiserver.Run(m)) }

// TestFleet starts 20 agents, kills two and deletes their Nodes, and then stops the rest. The keys of the SweepReport
// must follow each step.
func TestFleet(t *testing.T) {
	server := apiserver.Shared(t)
	server.Install(t, deploy.SweepReportCRD)
	report := apiserver.Unique("fleet")
	server.Apply(t, "", fmt.Sprintf("apiVersion: unstale.dev/v1alpha1\nkind: SweepReport\nmetadata: {name: %s}\n",
		report))
	var nodes []string
	for range 20 {
		nodes = append(nodes, apiserver.Unique("fleet-node"))
	}
	server.CreateNodes(t, nodes...)
	slices.Sort(nodes)
	fleet, err := New(Options{
		API: server.Config(), Network: &memnet.Network{Delay: 5 * time.Millisecond}, Dir: t.TempDir(), Service: report,
		Config: fmt.Sprintf("report: {name: %s}\ngracePeriod: 1s\nsweepInterval: 5s", report),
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
	play := func(script ...Event) {
		t.Helper()
		if err := fleet.Play(t.Context(), script...); err != nil {
			t.Fatal(err)
		}
	}
	waitForKeys := func(description string, want []string) {
		t.Helper()
		apiserver.Eventually(t, description, func() error {
			keys, _, _ := unstructured.NestedMap(server.Get(t, v1alpha1.SweepReports, "", report).Object, "status",
				"nodes")
			if got := slices.Sorted(maps.Keys(keys)); !slices.Equal(got, want) {
				return fmt.Errorf("got keys %v, want %v", got, want)
			}
			return nil
		})
	}

	play(Event{Action: Start, Nodes: nodes})
	waitForKeys("all agents to publish their keys", nodes)
	killed, live := nodes[:2], nodes[2:]
	play(Event{Action: Kill, Nodes: killed}, Event{Action: Delete, Nodes: killed})
	waitForKeys("the keys of the killed agents to be removed", live)
	if got := fleet.Running(); !slices.Equal(got, live) {
		t.Errorf("got running agents %v, want %v", got, live)
	}
	play(Event{Action: Stop, Nodes: live, Spread: time.Second})
	if exits := fleet.Wait(); exits.Clean != len(live) || exits.LastError != nil {
		t.Errorf("got exits %+v, want %d clean ones", exits, len(live))
	}
	waitForKeys("all keys to be cleared", nil)
	apiserver.Eventually(t, "all Node watches to be closed", func() error {
		if stats := fleet.Stats(); stats.OpenWatches != 0 || stats.PeakWatches == 0 || stats.FirstRosterLoads == 0 {
			return fmt.Errorf("unexpected stats: %+v", stats)
		}
		return nil
	})
}
