package storage

import (
	"fmt"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
)

// TestDecideVolume verifies which node affinities cause a volume to be reported, and which nodes the report names. A
// case without wantReason must not be reported.
func TestDecideVolume(t *testing.T) {
	const hostname, zone = "kubernetes.io/hostname", "topology.kubernetes.io/zone"
	// The labels of the existing Nodes, by name. The nodes gone, g1, g2 and g3 do not exist. A label identifies a node
	// if it is well known, like the hostname, or if its value is always the Node's name:
	//   - csi.example.com/node identifies a node.
	//   - edge.example.com/zone does not, although it holds the Node's name, because it is a zone.
	//   - pool does not, because it is n1 on n2 as well.
	//   - id does not, because its values are unique but are not Node names.
	nodes := map[string]map[string]string{
		"n1": {hostname: "n1", zone: "a", "csi.example.com/node": "n1", "pool": "n1", "id": "17", "edge.example.com/zone": "n1"},
		"n2": {hostname: "rack7", zone: "a", "pool": "n1", "id": "18"},
		"n3": {hostname: "shared", zone: "a"},
		"n4": {hostname: "shared", zone: "b"},
	}

	// These functions return the YAML of a requirement, of a term with label requirements, and of a term for a Node name.
	in := func(key, values string) string {
		return fmt.Sprintf("{key: %s, operator: In, values: [%s]}", key, values)
	}
	term := func(expressions ...string) string {
		return "{matchExpressions: [" + strings.Join(expressions, ", ") + "]}"
	}
	byName := func(name string) string { return "{matchFields: [" + in("metadata.name", name) + "]}" }

	for name, tc := range map[string]struct {
		terms      string
		wantReason verdict.Reason
		wantNodes  []string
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
		"ID of an unknown driver":         {terms: term(in("other.example.com/node", "i-0abc"))},
		"existing driver key":             {terms: term(in("csi.example.com/node", "n1"))},

		"deleted node": {
			terms:      term(in(hostname, "gone")),
			wantReason: verdict.PinnedToDeletedNode,
			wantNodes:  []string{"gone"},
		},
		"deleted node in a live zone": {
			terms:      term(in(zone, "a"), in(hostname, "gone")),
			wantReason: verdict.PinnedToDeletedNode,
			wantNodes:  []string{"gone"},
		},
		"all replicas deleted": {
			terms:      term(in(hostname, "g2, g1")) + "," + byName("g3"),
			wantReason: verdict.PinnedToDeletedNode,
			wantNodes:  []string{"g1", "g2", "g3"},
		},
		"recognized driver key": {
			terms:      term(in("csi.example.com/node", "gone")),
			wantReason: verdict.PinnedToDeletedNode,
			wantNodes:  []string{"gone"},
		},
		// No Node has this label, but it is one of knownNodeKeys.
		"last node of a known driver": {
			terms:      term(in("topology.topolvm.io/node", "gone")),
			wantReason: verdict.PinnedToDeletedNode,
			wantNodes:  []string{"gone"},
		},
		"last node of another driver": {
			terms:      term(in("topology.hostpath.csi/node", "gone")),
			wantReason: verdict.PinnedToDeletedNode,
			wantNodes:  []string{"gone"},
		},

		// In the remaining cases, n2 exists but does not match. Here, it lacks the label.
		"driver label is missing": {
			terms:      term(in("csi.example.com/node", "n2")),
			wantReason: verdict.NodeAffinityMismatch,
			wantNodes:  []string{"n2"},
		},
		// The hostname of n2 is now rack7.
		"hostname has changed": {
			terms:      term(in(hostname, "n2")),
			wantReason: verdict.NodeAffinityMismatch,
			wantNodes:  []string{"n2"},
		},
		// rack7 is n2, which is in zone a.
		"zone has changed": {
			terms:      term(in(hostname, "gone, rack7"), in(zone, "b")),
			wantReason: verdict.NodeAffinityMismatch,
			wantNodes:  []string{"n2"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			var v volume
			manifest := "spec: {nodeAffinity: {required: {nodeSelectorTerms: [" + tc.terms + "]}}}"
			if err := yaml.Unmarshal([]byte(manifest), &v); err != nil {
				t.Fatal(err)
			}
			index := status.NewNodeIndex()
			index.TrackKeys(v.Spec.NodeAffinity.Required)
			for nodeName, labels := range nodes {
				index.Add(nodeName, labels)
			}

			decision, names := decideVolume(&v, index)
			framework.Equal(t, decision.Reason, tc.wantReason)
			framework.Equal(t, names, tc.wantNodes)
		})
	}
}
