package storage

import (
	"fmt"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/status/verdict"
	"github.com/unstale/unstale/test/framework"
)

func TestDecideVolume(t *testing.T) {
	const hostname, zone = "kubernetes.io/hostname", "topology.kubernetes.io/zone"
	nodes := map[string]map[string]string{
		"n1": {hostname: "n1", zone: "a", "csi.example.com/node": "n1", "pool": "n1", "id": "17", "edge.example.com/zone": "n1"},
		"n2": {hostname: "rack7", zone: "a", "pool": "n1", "id": "18"},
		"n3": {hostname: "shared", zone: "a"},
		"n4": {hostname: "shared", zone: "b"},
	}
	in := func(key, values string) string {
		return fmt.Sprintf("{key: %s, operator: In, values: [%s]}", key, values)
	}
	term := func(expressions ...string) string {
		return "{matchExpressions: [" + strings.Join(expressions, ", ") + "]}"
	}
	byName := func(name string) string { return "{matchFields: [" + in("metadata.name", name) + "]}" }
	for name, tc := range map[string]struct {
		terms  string
		reason verdict.Reason
		nodes  string
	}{
		"no terms":                        {},
		"empty term":                      {terms: "{}"},
		"existing node":                   {terms: term(in(hostname, "n1"))},
		"hostname differs from name":      {terms: term(in(hostname, "rack7"))},
		"one of several values exists":    {terms: term(in(hostname, "gone, n1"))},
		"one of several terms matches":    {terms: term(in(hostname, "gone")) + "," + term(in(hostname, "n1"))},
		"second Node with the hostname":   {terms: term(in(hostname, "shared"), in(zone, "b"))},
		"zone scaled to zero":             {terms: term(in(zone, "c"))},
		"zone named after its node":       {terms: term(in("edge.example.com/zone", "gone"))},
		"deleted node or an empty zone":   {terms: term(in(hostname, "gone")) + "," + term(in(zone, "c"))},
		"pool named after one node":       {terms: term(in("pool", "gone"))},
		"unique values that are no names": {terms: term(in("id", "'19'"))},
		"label that no Node has":          {terms: term(in("unknown", "gone"))},
		"NotIn":                           {terms: term("{key: " + hostname + ", operator: NotIn, values: [gone]}")},
		"invalid requirement":             {terms: term(in(hostname, "gone"), "{key: id, operator: Gt, values: [x]}")},
		"existing name":                   {terms: byName("n2")},
		"existing driver key":             {terms: term(in("csi.example.com/node", "n1"))},

		"deleted node":                {term(in(hostname, "gone")), verdict.PinnedToDeletedNode, "gone"},
		"deleted node in a live zone": {term(in(zone, "a"), in(hostname, "gone")), verdict.PinnedToDeletedNode, "gone"},
		"all replicas deleted":        {term(in(hostname, "g2, g1")) + "," + byName("g3"), verdict.PinnedToDeletedNode, "g1 g2 g3"},
		"recognized driver key":       {term(in("csi.example.com/node", "gone")), verdict.PinnedToDeletedNode, "gone"},
		"last node of a known driver": {term(in("topology.topolvm.io/node", "gone")), verdict.PinnedToDeletedNode, "gone"},

		"driver label is missing": {term(in("csi.example.com/node", "n2")), verdict.NodeAffinityMismatch, "n2"},
		"hostname has changed":    {term(in(hostname, "n2")), verdict.NodeAffinityMismatch, "n2"},
		"zone has changed":        {term(in(hostname, "gone, rack7"), in(zone, "b")), verdict.NodeAffinityMismatch, "n2"},
	} {
		t.Run(name, func(t *testing.T) {
			var v volume
			if err := yaml.Unmarshal([]byte("spec: {nodeAffinity: {required: {nodeSelectorTerms: ["+tc.terms+"]}}}"), &v); err != nil {
				t.Fatal(err)
			}
			index := newNodeIndex()
			index.trackKeys(v.Spec.NodeAffinity.Required)
			for name, labels := range nodes {
				index.add(name, labels)
			}
			decision, names := decideVolume(&v, index)
			framework.Equal(t, decision.Reason, tc.reason)
			framework.Equal(t, strings.Join(names, " "), tc.nodes)
		})
	}
}

func TestDependsOn(t *testing.T) {
	for _, tc := range []struct {
		reason verdict.Reason
		node   string
		want   bool
	}{
		{verdict.AttachedToDeletedNode, "n1", true},
		{verdict.AttachedToDeletedNode, "n1.example.com", false},
		{verdict.PinnedToDeletedNode, "n1.example.com", true},
		{verdict.PinnedToDeletedNode, "n10", false},
	} {
		f := Finding{Reason: tc.reason, Nodes: []string{"n1"}}
		if got := f.DependsOn(tc.node); got != tc.want {
			t.Errorf("%s: DependsOn(%q) = %t, want %t", tc.reason, tc.node, got, tc.want)
		}
	}
}
