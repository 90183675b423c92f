package kernel

import (
	"cmp"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
)

// A PodNote is what an event tells of a pod.
type PodNote struct {
	Pod          corev1.ObjectReference
	Reason, Note string
}

// PodNotes tell of pods that live, and of whose lost addresses entries were removed. Of a pod that has ended nobody
// reads events.
func PodNotes(reports []scrub.TargetReport) []PodNote {
	type loss struct {
		pod     podip.PodRef
		address string
		reason  dataplane.Reason
	}
	removed := map[loss]int{}
	for i := range reports {
		for _, f := range reports[i].Findings {
			if f.Removed && (f.ReleaseReason == dataplane.AddressLost || f.ReleaseReason == dataplane.SandboxLost) {
				removed[loss{f.Pod, f.IP.String(), f.ReleaseReason}]++
			}
		}
	}
	var notes []PodNote
	for l, n := range removed {
		entries := "entries"
		if n == 1 {
			entries = "entry"
		}
		notes = append(notes, PodNote{podReference(l.pod), string(l.reason),
			fmt.Sprintf("removed %d %s of its lost address %s from the node's kernel tables", n, entries, l.address)})
	}
	slices.SortFunc(notes, func(a, b PodNote) int {
		return cmp.Or(cmp.Compare(a.Pod.UID, b.Pod.UID), cmp.Compare(a.Note, b.Note))
	})
	return notes
}

// recordRestore counts a restore. If it failed, it emits an Event on the pod, or on the Node if the pod is unknown.
func (k *Cleaner) recordRestore(r scrub.Restoration) {
	k.Metrics.Restored(r)
	if r.Err == nil {
		return
	}
	object := podReference(r.Pod)
	if r.Pod.UID == "" {
		object = corev1.ObjectReference{APIVersion: "v1", Kind: "Node", Name: k.Node, UID: types.UID(k.Node)} // as the kubelet does
	}
	k.Warn(object, "RestoreFailed", fmt.Sprintf(
		"NetworkPolicies may be applied incorrectly until the policy agent on node %s is restarted or the restore succeeds: %v",
		k.Node, r.Err))
}

func podReference(pod podip.PodRef) corev1.ObjectReference {
	return corev1.ObjectReference{APIVersion: "v1", Kind: "Pod", Namespace: pod.Namespace, Name: pod.Name, UID: types.UID(pod.UID)}
}
