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

// TestLab: agents start and publish, two are killed with their Nodes, the others remove what those left, and clear
// their own keys.
func TestLab(t *testing.T) {
	server := apiserver.Shared(t)
	server.Install(t, deploy.SweepReportCRD)
	report := apiserver.Unique("lab")
	server.Apply(t, "", fmt.Sprintf("apiVersion: unstale.dev/v1alpha1\nkind: SweepReport\nmetadata: {name: %s}\n",
		report))
	var nodes []string
	for range 20 {
		nodes = append(nodes, apiserver.Unique("lab-node"))
	}
	server.CreateNodes(t, nodes...)
	slices.Sort(nodes)
	l, err := New(Options{
		API: server.Config(), Network: &memnet.Network{Delay: 5 * time.Millisecond}, Folder: t.TempDir(), Service: report,
		Config: fmt.Sprintf("report: {name: %s}\ngracePeriod: 1s\nsweepInterval: 5s", report),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		l.Close()
		if t.Failed() {
			t.Log(l.Report(), l.Report().Warnings)
		}
	})
	play := func(script ...Event) {
		t.Helper()
		if err := l.Play(t.Context(), script...); err != nil {
			t.Fatal(err)
		}
	}
	await := func(what string, want []string) {
		t.Helper()
		apiserver.Eventually(t, what, func() error {
			keys, _, _ := unstructured.NestedMap(server.Get(t, v1alpha1.SweepReports, "", report).Object, "status",
				"nodes")
			if got := slices.Sorted(maps.Keys(keys)); !slices.Equal(got, want) {
				return fmt.Errorf("%d keys: %v", len(got), got)
			}
			return nil
		})
	}

	play(Event{Do: Start, Nodes: nodes})
	await("all agents' keys", nodes)
	dead, alive := nodes[:2], nodes[2:]
	play(Event{Do: Kill, Nodes: dead}, Event{Do: Delete, Nodes: dead})
	await("the end of the dead ones' keys", alive)
	if got := l.Running(); !slices.Equal(got, alive) {
		t.Errorf("these run: %v", got)
	}
	play(Event{Do: Stop, Nodes: alive, Over: time.Second})
	if ended := l.Wait(); ended.Clean != len(alive) || ended.Error != nil {
		t.Errorf("%+v", ended)
	}
	await("the end of all keys", nil)
	apiserver.Eventually(t, "all Node watches are closed", func() error {
		if stats := l.Stats(); stats.OpenWatches != 0 || stats.PeakWatches == 0 || stats.FirstRosterLoads == 0 {
			return fmt.Errorf("unexpected stats: %+v", stats)
		}
		return nil
	})
}
