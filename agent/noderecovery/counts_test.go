package noderecovery

import (
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/status/kube"
)

// TestCountNodes verifies three rules:
//   - A terminating or unready Node does not count as a Ready etcd member.
//   - Zones with the same name in different regions are different zones.
//   - removeNode subtracts a Node from both the cluster's counts and the zone's counts.
func TestCountNodes(t *testing.T) {
	newNode := func(ready corev1.ConditionStatus, labels ...string) NodeView {
		return NodeView{Ready: ready, Labels: parseLabels(labels)}
	}
	terminating := newNode(corev1.ConditionTrue, kube.EtcdRole+"=true")
	terminating.Terminating = true
	dead := newNode(corev1.ConditionUnknown, corev1.LabelTopologyZone+"=a", corev1.LabelTopologyRegion+"=r")
	summary := countNodes([]NodeView{
		// Ready etcd members.
		newNode(corev1.ConditionTrue, kube.EtcdRole+"=true"),
		newNode(corev1.ConditionTrue, kube.EtcdRole),
		// Other healthy Nodes.
		newNode(corev1.ConditionTrue, kube.EtcdRole+"=false"),
		newNode(corev1.ConditionTrue),
		newNode(corev1.ConditionTrue, corev1.LabelTopologyZone+"=a"), // not in the region of dead
		terminating,
		// Unhealthy Nodes.
		newNode(corev1.ConditionFalse, kube.EtcdRole+"=true"),
		newNode("", kube.EtcdRole+"=true"),
		dead,
	})
	want := ClusterCounts{Total: 9, Unhealthy: 3, ReadyEtcd: 2, ZoneTotal: 1, ZoneUnhealthy: 1}
	if got := summary.forNode(&dead); got != want {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}

	summary.removeNode(&dead)
	want = ClusterCounts{Total: 8, Unhealthy: 2, ReadyEtcd: 2}
	if got := summary.forNode(&dead); got != want {
		t.Errorf("after removeNode:\ngot  %+v\nwant %+v", got, want)
	}
}
