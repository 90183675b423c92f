package advice

import (
	"strings"
	"testing"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/diagnosis/storage"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/test/framework"
)

// TestForLeftovers verifies when the advice for a name without a Node has commands.
func TestForLeftovers(t *testing.T) {
	adviser := &Adviser{
		Target:  func(string) Target { return Target{} },
		Sweep:   func(...string) string { return "sweep" },
		Kubectl: func(args []string) string { return args[0] },
	}
	unverifiedLock := []scan.Item{{IsLock: true, IfNode: verdict.Decision{Verdict: verdict.Remove}}}
	object := scan.Object{Resource: "widgets.example.com", Kind: "Widget", Name: "a", Terminating: true}
	guess := []scan.Guess{{Resource: "pools.example.com", Manual: &scan.ManualStep{Commands: [][]string{{"edit"}}}}}
	for _, tc := range []struct {
		name           string
		node           stuck.Node
		items          []scan.Item
		guesses        []scan.Guess
		machine        bool
		storage        []storage.Finding
		commands, says string
	}{
		{name: "gone", guesses: guess, commands: "patch edit"},
		{name: "agent", node: stuck.Node{AgentRuns: true}, guesses: guess, says: "agent is still running"},
		{name: "reporting Node", node: stuck.Node{RenamedTo: "well"}, guesses: guess, says: "Node well"},
		{name: "lock", items: unverifiedLock, commands: "sweep patch"},
		{name: "lock and agent", node: stuck.Node{AgentRuns: true}, items: unverifiedLock, says: "agent is still running"},
		{name: "machine", machine: true, says: "first end the machine"},
		{name: "machine of a server", node: stuck.Node{Facts: stuck.Facts{ControlPlane: true}}, machine: true, says: "etcd itself"},
		{name: "machine with data", machine: true, storage: []storage.Finding{{Kept: true, Volume: &storage.LocalVolume{Claim: "shop/db"}}}, says: "claim shop/db is only on"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			tc.node.Name, tc.node.State = "w", stuck.NotFound
			result := &scan.Result{
				Nodes:         []*scan.Node{{Node: tc.node, Items: tc.items, Storage: tc.storage, Mentions: []scan.Mention{{Object: object}}}},
				PossiblyStale: tc.guesses,
				HungDeletions: []scan.HungDeletion{{Object: object, Finalizers: []string{"example.com/f"}, Machine: tc.machine}},
			}
			adviser.Annotate(result)
			var commands, texts []string
			for _, a := range adviser.ForLeftovers(result, "w") {
				commands, texts = append(commands, a.Commands...), append(texts, a.Text)
			}
			framework.Equal(t, strings.Join(commands, " "), tc.commands)
			if text := strings.Join(texts, " "); !strings.Contains(text, tc.says) {
				t.Errorf("want %q in: %s", tc.says, text)
			}
		})
	}
}

// TestFinalizerOfCustomResource verifies when a hung deletion gets a command, in the scan and in why alike.
func TestFinalizerOfCustomResource(t *testing.T) {
	object := scan.Object{Resource: "widgets.example.com", Kind: "Widget", Name: "a", Terminating: true}
	for _, tc := range []struct {
		name             string
		node             stuck.Node
		mentions         scan.Object
		owner            string
		machine, command bool
	}{
		{name: "deleted", node: stuck.Node{State: stuck.Deleted}, mentions: object, command: true},
		{name: "not found", node: stuck.Node{State: stuck.NotFound}, mentions: object, command: true},
		{name: "no mention", node: stuck.Node{State: stuck.Deleted}, mentions: scan.Object{Name: "b"}},
		{name: "Unknown", node: stuck.Node{State: stuck.Unknown}, mentions: object},
		{name: "agent", node: stuck.Node{State: stuck.Deleted, AgentRuns: true}, mentions: object},
		{name: "renamed", node: stuck.Node{State: stuck.Deleted, RenamedTo: "well"}, mentions: object},
		{name: "moved to another Node", node: stuck.Node{State: stuck.Deleted}, mentions: object, owner: "well"},
		{name: "machine of a Node", node: stuck.Node{State: stuck.Deleted}, mentions: object, owner: "well", machine: true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			result := &scan.Result{
				Nodes:         []*scan.Node{{Node: tc.node, Mentions: []scan.Mention{{Object: tc.mentions}}}},
				HungDeletions: []scan.HungDeletion{{Object: object, Finalizers: []string{"example.com/f"}, Node: tc.owner, Machine: tc.machine}},
			}
			(&Adviser{Kubectl: func(args []string) string { return args[0] }}).Annotate(result)
			step := result.HungDeletions[0].NextStep
			framework.Equal(t, step.Command != "", tc.command)
			framework.Equal(t, strings.Contains(step.Instruction, "end the machine"), false)
		})
	}
}
