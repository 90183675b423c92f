package scan

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/diagnosis/storage"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/test/framework"
)

// itemsOf returns an item for each key. Those of the class Unverified belong to an untrusted target.
func itemsOf(class v1alpha1.Class, keys ...string) (items []Item) {
	for _, key := range keys {
		item := Item{Target: "trusted", Finding: verdict.Finding{Key: key, Path: "status.nodes", Entries: 1, Class: class}}
		if class == v1alpha1.Unverified {
			item.Target = "untrusted"
		}
		items = append(items, item)
	}
	return items
}

// TestGroupByNode uses a cluster whose only Node is live-1, with the hostname label host-1.
func TestGroupByNode(t *testing.T) {
	stale := func(keys ...string) []Item { return itemsOf(v1alpha1.Stale, keys...) }
	kept := itemsOf(v1alpha1.Blocked, "gone-1", "gone-2")
	kept[0].Reason, kept[1].Reason = verdict.KeptByAnnotation, verdict.KeptByAnnotation
	kept[1].Path, kept[1].Terminating = document.FinalizersPath, true
	withPod := func(name string, state stuck.State) stuck.Node {
		return stuck.Node{Name: name, State: state, Pods: make([]stuck.Pod, 1)}
	}
	volume := func(reason verdict.Reason, nodes ...string) storage.Finding {
		return storage.Finding{Reason: reason, Nodes: nodes}
	}

	for name, tc := range map[string]struct {
		items     []Item
		found     stuck.Result
		deletions []v1alpha1.DeletedNode
		only      string

		want         []string // a row for each node that needs attention; a key is followed by the name for --node
		wantGuesses  string
		wantSearched string
	}{
		"trusted and untrusted names": {
			items: slices.Concat(stale("gone-1"), itemsOf(v1alpha1.Unverified, "zone-2", "zone-1", "zone-1"), itemsOf(v1alpha1.Live, "live-1")),
			want:  []string{"gone-1 Deleted: gone-1=gone-1"}, wantGuesses: "zone-1 zone-2", wantSearched: "gone-1",
		},
		"short name": {
			items: stale("gone-1", "gone-1.example"),
			want:  []string{"gone-1.example Deleted: gone-1=gone-1.example gone-1.example=gone-1.example"}, wantSearched: "gone-1 gone-1.example",
		},
		"short name of two nodes": {
			items:        stale("a", "a.east", "a.west"),
			want:         []string{"a Deleted: a=a", "a.east Deleted: a.east=a.east", "a.west Deleted: a.west=a.west"},
			wantSearched: "a a.east a.west",
		},
		"hostname label of a deleted Node": {
			items: stale("rack-7"), deletions: []v1alpha1.DeletedNode{{Name: "gone-1", Hostname: "rack-7"}},
			want: []string{"gone-1 Deleted: rack-7=gone-1"}, wantSearched: "gone-1 rack-7",
		},
		"deletions whose names are in use again": {
			deletions: []v1alpha1.DeletedNode{{Name: "live-1"}, {Name: "gone-1", Hostname: "host-1"}}, wantSearched: "gone-1",
		},
		"pods under both names": {
			found: stuck.Result{Nodes: []stuck.Node{withPod("gone-1", stuck.NotFound), withPod("gone-1.example", stuck.Deleted)}},
			want:  []string{"gone-1.example Deleted: pod pod"}, wantSearched: "gone-1 gone-1.example",
		},
		"pod that is bound to the alias of a Node": {
			found: stuck.Result{Nodes: []stuck.Node{withPod("host-1", stuck.Deleted)}}, want: []string{"host-1 Deleted: pod"},
		},
		"template with the alias of a Node": {
			found: stuck.Result{Nodes: []stuck.Node{withPod("host-1", stuck.NotFound)}, Storage: []storage.Finding{volume(verdict.NodeAffinityMismatch, "host-1")}},
			want:  []string{"host-1 NotFound: pod", "live-1 Exists: volume"},
		},
		"one alias in a template has only its pods": {
			only: "host-1", items: itemsOf(v1alpha1.Live, "host-1"), found: stuck.Result{Nodes: []stuck.Node{withPod("host-1", stuck.NotFound)}},
			want: []string{"host-1 NotFound: pod"},
		},
		"one alias in a template, whose Node is down": {
			only: "host-1", items: itemsOf(v1alpha1.Live, "host-1"),
			found: stuck.Result{Nodes: []stuck.Node{withPod("host-1", stuck.NotFound), {Name: "live-1", State: stuck.Unknown}}},
			want:  []string{"live-1 Unknown: host-1="}, wantSearched: "host-1 live-1",
		},
		"pod that proves no deletion": {
			found: stuck.Result{Nodes: []stuck.Node{withPod("typo-1", stuck.NotFound)}}, want: []string{"typo-1 NotFound: pod"},
		},
		"storage": {
			found: stuck.Result{Storage: []storage.Finding{
				volume(verdict.PinnedToDeletedNode, "gone-1", "gone-2"),
				volume(verdict.SelectedNodeDeleted, "invented-1"),
				volume(verdict.NodeAffinityMismatch, "host-1"),
			}},
			want:         []string{"gone-1 Deleted: volume", "gone-2 Deleted: volume", "invented-1 NotFound: volume", "live-1 Exists: volume"},
			wantSearched: "gone-1 gone-2",
		},
		"kept storage counts only with a Pending pod": {
			found: stuck.Result{Storage: []storage.Finding{
				{Nodes: []string{"gone-1"}, Kept: true}, {Nodes: []string{"gone-2"}, Kept: true, PendingPods: []string{"shop/db-0"}},
			}},
			want: []string{"gone-2 Deleted: volume, blocks Pod shop/db-0"}, wantSearched: "gone-1 gone-2",
		},
		"a kept finalizer counts only if it holds a deletion": {
			items: kept, want: []string{"gone-2 Deleted: gone-2=gone-2, blocks deletion of"}, wantSearched: "gone-1 gone-2",
		},
		"one node by its alias": {
			only: "host-1", items: itemsOf(v1alpha1.Live, "live-1"),
			found: stuck.Result{Nodes: []stuck.Node{withPod("gone-1", stuck.Deleted)}},
			want:  []string{"live-1 Exists: live-1="}, wantSearched: "host-1 live-1",
		},
		"one name without evidence": {
			only: "zone-1", items: itemsOf(v1alpha1.Unverified, "zone-1"), want: []string{"zone-1 NotFound: zone-1="}, wantSearched: "zone-1",
		},
	} {
		t.Run(name, func(t *testing.T) {
			g := groupByNode(evidence{
				items:     tc.items,
				targets:   []status.Target{{Name: "trusted", Trusted: true}, {Name: "untrusted"}},
				found:     &tc.found,
				existing:  Nodes{"live-1": nodeCreationTime},
				deletions: tc.deletions,
				lookup: func(name string) liveness.Observation {
					return liveness.Observation{Node: map[string]string{"live-1": "live-1", "host-1": "live-1"}[name]}
				},
			}, tc.only)
			g.assignStorage()
			var rows, guesses []string
			for _, guess := range g.assignItems(tc.items) {
				guesses = append(guesses, guess.Names...)
			}
			nodes, searched := g.result()
			for _, node := range nodes {
				if node.addBlocks(); !node.NeedsAttention() {
					continue
				}
				row := fmt.Sprintf("%s %s:%s%s", node.Name, node.State, strings.Repeat(" pod", len(node.Pods)), strings.Repeat(" volume", len(node.Storage)))
				for _, item := range node.Items {
					row += " " + item.Key + "=" + item.NodeName
				}
				for _, blocked := range node.Blocks {
					row += ", blocks " + strings.TrimSpace(blocked.String())
				}
				rows = append(rows, row)
			}
			framework.Equal(t, rows, tc.want)
			framework.Equal(t, strings.Join(guesses, " "), tc.wantGuesses)
			framework.Equal(t, strings.Join(slices.Sorted(maps.Keys(searched)), " "), tc.wantSearched)
		})
	}
}
