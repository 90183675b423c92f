package kernel

import (
	"cmp"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/status/verdict"
)

// PodEvent holds the reason and message of an Event on a pod.
type PodEvent struct {
	Pod             corev1.ObjectReference
	Reason, Message string
}

// PodEvents returns the Events that report removed entries, sorted by pod UID. It returns one Event for each
// combination of pod, IP and release reason. Only the release reasons IPReleased and SandboxLost get an Event. With any
// other reason, the pod has finished or was deleted.
func PodEvents(reports []scrub.TargetReport) []PodEvent {
	type release struct {
		pod    podip.PodRef
		ip     string
		reason verdict.Reason
	}
	removedCounts := map[release]int{}
	for i := range reports {
		for _, f := range reports[i].Findings {
			podIsLive := f.ReleaseReason == verdict.IPReleased || f.ReleaseReason == verdict.SandboxLost
			if f.Removed && podIsLive {
				removedCounts[release{pod: f.Pod, ip: f.IP.String(), reason: f.ReleaseReason}]++
			}
		}
	}

	var events []PodEvent
	for key, count := range removedCounts {
		noun := "entries"
		if count == 1 {
			noun = "entry"
		}
		events = append(events, PodEvent{
			Pod:     podReference(key.pod),
			Reason:  string(key.reason),
			Message: fmt.Sprintf("removed %d %s for released IP %s from the node's kernel tables", count, noun, key.ip),
		})
	}
	slices.SortFunc(events, func(a, b PodEvent) int {
		return cmp.Or(cmp.Compare(a.Pod.UID, b.Pod.UID), cmp.Compare(a.Message, b.Message))
	})
	return events
}

func (c *Cleaner) recordRestore(r scrub.Restoration) {
	c.Metrics.ObserveRestore(r)
	if r.Err == nil {
		return
	}
	object := podReference(r.Pod)
	if r.Pod.UID == "" {
		// Use the Node's name as its UID, as the kubelet does. "kubectl describe node" looks for Events with that UID.
		object = corev1.ObjectReference{APIVersion: "v1", Kind: "Node", Name: c.Node, UID: types.UID(c.Node)}
	}
	c.Warn(object, "RestoreFailed", fmt.Sprintf(
		"NetworkPolicies may be applied incorrectly until the policy agent on node %s is restarted or the restore succeeds: %v",
		c.Node, r.Err))
}

func podReference(pod podip.PodRef) corev1.ObjectReference {
	return corev1.ObjectReference{APIVersion: "v1", Kind: "Pod", Namespace: pod.Namespace, Name: pod.Name, UID: types.UID(pod.UID)}
}
