package kernel

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/tools/record"

	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/dataplane/writer"
	"github.com/unstale/unstale/internal/sleep"
)

// eventInterval limits 5,000 nodes to six Events per second. It exceeds the ten minutes within which client-go merges
// similar Events, which would overwrite their counts.
const eventInterval = 15 * time.Minute

// removalEvents sums up removals in Events on the Node. It is safe for concurrent use.
type removalEvents struct {
	recorder record.EventRecorder
	node     string
	counted  chan struct{} // has capacity 1

	mu     sync.Mutex
	counts map[string]int // removals since the last Event, by target; guarded by mu
}

func newRemovalEvents(recorder record.EventRecorder, node string) *removalEvents {
	return &removalEvents{recorder: recorder, node: node, counted: make(chan struct{}, 1), counts: map[string]int{}}
}

func (e *removalEvents) count(reports []scrub.TargetReport) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for i := range reports {
		for _, f := range reports[i].Findings {
			if f.Removed {
				e.counts[reports[i].Target]++
			}
		}
	}
	sleep.Wake(e.counted)
}

// run reports a removal at once, unless there was an Event within eventInterval.
func (e *removalEvents) run(ctx context.Context) {
	for sleep.UntilWoken(ctx, e.counted) == nil {
		if e.flush() && sleep.For(ctx, eventInterval) != nil {
			return
		}
	}
}

// flush emits an Event if there are unreported removals, and reports whether it did.
func (e *removalEvents) flush() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(e.counts) == 0 {
		return false
	}
	var parts []string
	for _, target := range slices.Sorted(maps.Keys(e.counts)) {
		parts = append(parts, fmt.Sprintf("%d from %s", e.counts[target], target))
	}
	clear(e.counts)
	e.recorder.Event(nodeReference(e.node), corev1.EventTypeNormal, "Scrubbed",
		"removed stale entries: "+strings.Join(parts, ", ")+"; the agent's log lists them")
	return true
}

func (c *Cleaner) recordRestore(r writer.Restoration) {
	c.Metrics.ObserveRestore(r)
	if r.Err == nil {
		return
	}
	object := nodeReference(c.Node)
	if pod := r.Pod; pod.UID != "" {
		object = &corev1.ObjectReference{APIVersion: "v1", Kind: "Pod", Namespace: pod.Namespace, Name: pod.Name, UID: types.UID(pod.UID)}
	}
	c.Events.Event(object, corev1.EventTypeWarning, "RestoreFailed", fmt.Sprintf(
		"NetworkPolicies may be applied incorrectly until the policy agent on node %s is restarted or the restore succeeds: %v",
		c.Node, r.Err))
}

// nodeReference uses the Node's name as its UID, as the kubelet does. "kubectl describe node" looks for Events with that UID.
func nodeReference(name string) *corev1.ObjectReference {
	return &corev1.ObjectReference{APIVersion: "v1", Kind: "Node", Name: name, UID: types.UID(name)}
}
