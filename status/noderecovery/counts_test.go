package noderecovery

import (
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

// Terminating and unready Nodes do not count as Ready etcd members, and zones are scoped to their region. removeNode
// subtracts a Node from the counts of the cluster and of its zone.
func TestCountNodes(t *testing.T) {
	node := func(ready corev1.ConditionStatus, labels ...string) NodeView {
		n := NodeView{Ready: ready, Labels: map[string]string{}}
		for _, l := range labels {
			key, value, _ := strings.Cut(l, "=")
			n.Labels[key] = value
		}
		return n
	}
	terminating := node(corev1.ConditionTrue, etcdRole+"=true")
	terminating.Terminating = true
	dead := node(corev1.ConditionUnknown, corev1.LabelTopologyZone+"=a", corev1.LabelTopologyRegion+"=r")
	c := countNodes([]NodeView{
		node(corev1.ConditionTrue, etcdRole+"=true"), node(corev1.ConditionTrue, etcdRole),
		node(corev1.ConditionTrue, etcdRole+"=false"),
		node(corev1.ConditionFalse, etcdRole+"=true"), node("", etcdRole+"=true"), node(corev1.ConditionTrue), terminating,
		dead,
		node(corev1.ConditionTrue, corev1.LabelTopologyZone+"=a"),
	})
	if got, want := c.forNode(&dead),
		(ClusterCounts{Total: 9, Unhealthy: 3, ReadyEtcd: 2, ZoneTotal: 1, ZoneUnhealthy: 1}); got != want {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
	c.removeNode(&dead)
	if got, want := c.forNode(&dead), (ClusterCounts{Total: 8, Unhealthy: 2, ReadyEtcd: 2}); got != want {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
}
