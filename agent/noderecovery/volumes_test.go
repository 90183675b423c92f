package noderecovery

import (
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestLocalVolumeKeepsItsNode verifies which volumes keep a tainted Node, and that it goes once the claim is given up.
func TestLocalVolumeKeepsItsNode(t *testing.T) {
	const driverKey = "disks.example.com/node"
	volumes := status.PersistentVolumes.GroupVersionResource
	for name, tc := range map[string]struct {
		phase, key, values string
		isLocal            bool
	}{
		"hostname":            {"Bound", corev1.LabelHostname, "host", true},
		"label of a driver":   {"Bound", driverKey, "dead", true},
		"hostname in a label": {"Bound", "example.com/server", "host", true},
		"ID of a driver":      {"Bound", "example.com/nodeid", "i-17", true},
		"only Node of a pool": {"Bound", "example.com/nodepool", "db", false},
		"deleted replica":     {"Bound", driverKey, "dead, gone", true},
		"existing replica":    {"Bound", driverKey, "dead, worker-0", false},
		"another Node":        {"Bound", driverKey, "worker-0", false},
		"only Node of a zone": {"Bound", corev1.LabelTopologyZone, "a", false},
		"released":            {"Released", corev1.LabelHostname, "host", false},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.enableTaintAndPruneAfter(4 * time.Minute)
			f.createNode("dead", corev1.ConditionUnknown, time.Hour, optInLabel, corev1.LabelHostname+"=host", driverKey+"=dead", corev1.LabelTopologyZone+"=a",
				"example.com/server=host", "example.com/nodeid=i-17", "example.com/nodepool=db")
			volume := apiserver.Unique("volume")
			f.applyf("", `{apiVersion: v1, kind: PersistentVolume, metadata: {name: %s}, status: {phase: %s}, spec: {
				accessModes: [ReadWriteOnce], capacity: {storage: 1}, local: {path: /d}, claimRef: {namespace: shop, name: data},
				nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: %s, operator: In, values: [%s]}]}]}}}}`,
				volume, tc.phase, tc.key, tc.values)

			f.advance(3 * time.Minute)
			framework.Equal(t, f.taintsOf("dead"), ownTaintString)
			framework.Equal(t, len(f.proxy.Matching("LIST persistentvolumes")), 0)
			report := f.advance(3 * time.Minute)
			framework.Equal(t, f.nodeExists("dead"), tc.isLocal)
			if tc.isLocal {
				f.expectDecision(report, "dead", "Refuse/LocalVolumeBound", "shop/data")
				framework.Equal(t, len(report.Upcoming), 0)
			}

			f.server.PatchStatus(t, volumes, "", volume, `{"status": {"phase": "Released"}}`)
			f.advance(time.Minute)
			framework.Equal(t, f.nodeExists("dead"), false)
		})
	}
}
