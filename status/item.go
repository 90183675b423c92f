package status

import (
	"crypto/sha256"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status/document"
)

// Item is the unit of a decision: all entries of one node in a shared resource, or one per-node object.
type Item struct {
	// ID is unique among the items of one read.
	ID string
	// Node is the node name, or empty if the item has none.
	Node string
	// Truncated is true if Node may be a longer name that was shortened to fit a label, a key or a finalizer.
	Truncated bool
	// Object is the shared resource, or the per-node object itself.
	Object *corev1.ObjectReference
	// Resource is the parsed shared resource. It is nil for objects.
	Resource *document.Resource
	// Paths holds the field path of each of the node's entries. For an object, it holds one empty string.
	Paths []string
	// Bytes is the size of the paths, keys and values of the node's entries. It is zero for an object.
	Bytes int
	// Hash changes whenever the item is modified or recreated.
	Hash [sha256.Size]byte
	// Protection, if set, keeps the item regardless of its node.
	Protection verdict.Decision
	// LeaseExpiry is zero unless the item is a Lease that a kubelet has renewed. The item is kept until then.
	LeaseExpiry time.Time
}

// Size returns the number of entries, which is 1 for an object.
func (i *Item) Size() int { return len(i.Paths) }

// IsTruncationOf reports whether the item's node name appears to be the given name, cut to fit a length limit. Like the
// Node cache, it ignores prefixes of fewer than 40 characters, which many names share.
func (i *Item) IsTruncationOf(name string) bool {
	atLimit := len(i.Node) >= document.TruncatedLabelLength || (i.Truncated && len(i.Node) >= 40)
	return atLimit && strings.HasPrefix(name, i.Node)
}

// NodeGone is the message for a stale item about which there is nothing else to say.
const NodeGone = "the Node is gone"

// CompletesDeletion is the message for the finalizers of a terminating resource that has only stale finalizers left. It
// holds for each of them, however they are divided into batches.
const CompletesDeletion = "the resource is terminating, and only stale finalizers remain; removing them completes the deletion, which cannot be undone"

// ReadInfo describes a completed read of items.
type ReadInfo struct {
	// Object is the shared resource. It is nil for a target of objects.
	Object *corev1.ObjectReference
	// PathUsage has one element for each of the target's paths, or a single element for a target of objects.
	PathUsage []PathUsage
}

// PathUsage describes the content of a configured path, to help detect typos. Usages are combined with max.
type PathUsage int

// Path usages, from least to most evidence that the path is correct.
const (
	PathMissing PathUsage = iota
	PathEmpty
	PathWithoutNodeNames
	PathWithNodeNames
)

// Observe records that the path holds an entry. node is the entry's node name, or empty if it has none. Once an entry
// with a node name was observed, entries without one no longer change u.
func (u *PathUsage) Observe(node string) {
	if node != "" {
		*u = PathWithNodeNames
		return
	}
	*u = max(*u, PathWithoutNodeNames)
}

// BaseBatchSize is the number of nodes that a batch falls back to. Their GETs fit in a second of kube.Client's rate limit.
const BaseBatchSize = 100

// Batch is a non-empty set of items from one read that are to be removed.
type Batch struct {
	Items  []*Item
	Reason verdict.Reason
	// TimeLeft returns the time within which a write that removes the item must complete, or zero if the item must not
	// be removed. It must be called immediately before the write.
	TimeLeft func(*Item) time.Duration
}
