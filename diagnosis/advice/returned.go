package advice

import (
	"fmt"
	"slices"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/status"
)

// ForReturnedNode returns the advice to test the pod network of a Node that is younger than pods on it. It is no next step,
// because the Node may work, and nothing in the API changes once it has passed the test.
func ForReturnedNode(n *stuck.Node) []Advice {
	// A Node that is down cannot be tested, and the step of a replaced one has the same link.
	if len(n.OlderPods) == 0 || n.State.IsDown() || n.State == stuck.Replaced {
		return nil
	}
	pods := n.OlderPods[0]
	if len(n.OlderPods) > 1 {
		pods = fmt.Sprintf("%d of its pods, such as %s", len(n.OlderPods), pods)
	}
	return []Advice{{Text: "This Node is younger than " + pods + ", so an earlier Node of this name was deleted. " +
		verdict.CheckPodNetwork + " " + verdict.ReturnedNodeURL}}
}

// returnWindow is how long a Node counts as new, and how long before its creation an earlier Node of its name may have lost its state.
const returnWindow = 24 * time.Hour

// MayHaveReturned reports whether it is worth searching the history for what a Node has lost, and from when. That takes seconds, and
// would offer a new machine the state of its predecessor, so it is only for a Node that is up and new.
func MayHaveReturned(n *stuck.Node, now time.Time) (since time.Time, ok bool) {
	return n.Created.Add(-returnWindow), !n.State.IsDown() && now.Sub(n.Created) < returnWindow
}

// IsStillMissing reports whether a record of a node's name is about state that was removed while that Node was gone, and is not back.
func IsStillMissing(node *scan.Node, record *status.UndoRecord) bool {
	const margin = time.Minute // for the agent's clock, and for a write that was under way
	if record.Target == v1alpha1.RecoveryTarget || record.Time.After(node.Created.Add(margin)) {
		return false
	}
	ref := record.Object.Ref()
	lacks := func(path string) bool {
		return !slices.ContainsFunc(node.Items, func(item scan.Item) bool {
			return item.Path == path && item.Resource == ref.Resource.GroupResource().String() && item.Namespace == ref.Namespace && item.Name == ref.Name
		})
	}
	return len(record.Entries) == 0 && lacks("") || slices.ContainsFunc(record.Entries, func(e status.RemovedEntry) bool { return lacks(e.Path) })
}

// IsLock reports whether a record is about a lock. A Node that has returned must not get that back, because nothing would release it.
func IsLock(targets []status.Target, record *status.UndoRecord) bool {
	return slices.ContainsFunc(targets, func(t status.Target) bool { return t.Lock && t.Name == record.Target })
}

// ForMissingState returns the advice to run the given undo commands.
func ForMissingState(commands []string) []Advice {
	if len(commands) == 0 {
		return nil
	}
	return []Advice{{Commands: commands, Text: "The agents removed state under this name before this Node registered, and that state is still missing. " +
		"Restore it only if this is the same machine:"}}
}
