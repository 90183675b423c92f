package scan

import (
	"cmp"
	"path"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/status/kube"
)

// HungDeletion is a custom resource that has been terminating for longer than stuck.LongTime. The cause need not be a node.
type HungDeletion struct {
	Object
	// Since is the object's deletionTimestamp.
	Since time.Time `json:"since"`
	// Finalizers lists the first few finalizers of the object.
	Finalizers []string `json:"finalizers"`
	// Node names the existing Node that the object belongs to, if there is one.
	Node string `json:"node,omitempty"`
	// Machine is true if the objects of the resource represent machines.
	Machine bool `json:"-"`
	// NextStep is set by package advice.
	NextStep *stuck.Step `json:"nextStep,omitempty"`
}

func (t *tally) addDeletion(obj *object, names []ownName) {
	if !obj.isTerminating() || obj.isKept() {
		return
	}
	meta := &obj.Metadata
	terminating := newObject(t.resource, meta.Namespace, meta.Name)
	terminating.Terminating = true
	t.deletions = append(t.deletions, HungDeletion{
		Object:     terminating,
		Since:      meta.DeletionTimestamp.Time,
		Finalizers: kube.FirstFinalizers(meta.Finalizers),
		Node:       t.nodes.ownerAmong(names),
	})
	t.size++
}

func (t *tally) hungDeletions(now time.Time) (hung []HungDeletion) {
	for _, d := range t.deletions {
		if now.Sub(d.Since) > stuck.LongTime {
			d.Machine = t.machines
			hung = append(hung, d)
		}
	}
	return hung
}

// isMachineTerminating is false for a Machine in another cluster. A scan of all nodes finds no mentions of an existing Node, and
// so knows only of a deletion that hangs.
func (n *Node) isMachineTerminating(hung []HungDeletion) bool {
	resource := "machines.cluster.x-k8s.io"
	if n.OpenShift {
		resource = "machines.machine.openshift.io"
	}
	matches := func(o Object) bool {
		return o.Terminating && o.Resource == resource && path.Join(o.Namespace, o.Name) == n.Machine
	}
	return slices.ContainsFunc(n.Mentions, func(m Mention) bool { return matches(m.Object) }) ||
		slices.ContainsFunc(hung, func(d HungDeletion) bool { return matches(d.Object) })
}

// selectDeletions returns the deletions to report, oldest first. For one node, they are those of the objects that mention it.
// Otherwise, they are those that the row of no node has already.
func selectDeletions(deletions []HungDeletion, nodes []*Node, isOneNode bool) []HungDeletion {
	mentioned, blocked := sets.New[Object](), sets.New[Object]()
	for _, node := range nodes {
		for _, mention := range node.Mentions {
			mentioned.Insert(mention.Object)
			if node.State == stuck.Deleted {
				blocked.Insert(mention.Object)
			}
		}
		for _, item := range node.Items {
			if item.blocksDeletion() && node.State == stuck.Deleted {
				blocked.Insert(item.Object)
			}
		}
	}
	deletions = slices.DeleteFunc(deletions, func(d HungDeletion) bool {
		if isOneNode {
			return !mentioned.Has(d.Object)
		}
		return blocked.Has(d.Object)
	})
	slices.SortFunc(deletions, func(a, b HungDeletion) int {
		return cmp.Or(a.Since.Compare(b.Since), cmp.Compare(a.Resource, b.Resource), cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
	})
	return deletions
}
