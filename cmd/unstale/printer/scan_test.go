package printer

import (
	"fmt"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/test/framework"
)

func TestScanFitsOneScreen(t *testing.T) {
	now := time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)
	result := &Scan{
		Header: Header{Context: "prod"},
		Now:    now,
		Hints:  []Hint{{"Explain a node", "kubectl unstale why gpu-7"}, {"Remove 1000 entries and 500 objects", "kubectl unstale sweep --context=prod"}},
		Result: &scan.Result{
			ExistingNodes: 412,
			Checked:       make([]string, 655),
			NotChecked:    []scan.NotChecked{{Name: "secretstores.example.com", Reason: scan.ReasonForbidden}},
			Nodes: []*scan.Node{{Node: stuck.Node{
				Name: "gpu-7", State: stuck.Unknown, Ready: stuck.Condition{Since: now.Add(-80 * time.Hour)}, Pods: make([]stuck.Pod, 2),
				Blocks: []stuck.Blocked{{Kind: "StatefulSet", Namespace: "shop", Name: "db"}, {Kind: "Pod", Name: strings.Repeat("n", 253)}},
			}}},
		},
	}
	for i := range 500 {
		node := &scan.Node{Node: stuck.Node{Name: fmt.Sprintf("ip-10-0-%d-34.eu-central-1.compute.internal", i), State: stuck.Deleted}}
		for _, path := range []string{"", "status.nodes", "metadata.finalizers"} {
			node.Items = append(node.Items, scan.Item{Finding: verdict.Finding{Path: path, Entries: 1}})
		}
		result.Nodes = append(result.Nodes, node)
	}
	for i := range 640 {
		result.PossiblyStale = append(result.PossiblyStale, scan.Guess{Resource: fmt.Sprintf("gpupools.g%d.example.com", i), Names: []string{"a"}})
	}
	framework.AssertGolden(t, "testdata/scan-80.txt", render(result, 80))

	for _, node := range result.Nodes[200:] {
		result.BrieflyNotReady = append(result.BrieflyNotReady, node.Name)
		object := scan.Object{Kind: "TunnelEndpoint", Namespace: "liqo-tenant-east", Name: "to-" + node.Name}
		result.HungDeletions = append(result.HungDeletions, scan.HungDeletion{Object: object, Since: now, Finalizers: []string{"example.com/f"}})
	}
	result.Nodes[0].Outage, result.Nodes[0].NextStep = "137 of 137 Nodes in zone eu-central-1a stopped reporting together", &stuck.Step{Action: stuck.CheckNetwork}
	for _, name := range []string{"spot-12", strings.Repeat("n", 253)} {
		result.Nodes[1].Name = name
		result.Nodes[1].Blocks = result.Nodes[0].Blocks[1:]
		lines := strings.Split(render(result, 80), "\n") // the last one is for the prompt
		for i, line := range lines {
			if i >= 24 || utf8.RuneCountInString(line) > 80 {
				t.Errorf("line %d does not fit: %s", i+1, line)
			}
		}
	}

	result.Wide = true
	wide := render(result, 80)
	for _, want := range []string{"ip-10-0-499-34.eu-central-1.compute.internal", "gpupools.g639.example.com", "secretstores.example.com", "to-ip-10-0-499-34"} {
		if !strings.Contains(wide, want) {
			t.Errorf("-o wide lacks %s", want)
		}
	}
}
