// Package liveness determines whether a name identifies something that is alive: a Node, a gossip member, or an alias
// of one of them.
//
// A Tracker caches Nodes, and remembers recent deletions and the drops in their number.
// Lookup reads that cache, and Confirm checks it against the API server before a removal.
package liveness

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/utils/clock"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/status/kube"
)

const (
	pruneInterval    = time.Hour
	syncPollInterval = 20 * time.Millisecond
	// maxWatchDowntime is how long a watch can hang without an error before WatchErr reports it.
	maxWatchDowntime = time.Minute
)

// NoNodesRemedy ends the errors about a cluster without Nodes.
const NoNodesRemedy = "if the machines are still running, first pause any unstale agents, " +
	"then restart the kubelets, so that the Nodes register again, and " + verdict.WhenToResume + "; to test that, see " + verdict.ReturnedNodeURL

var (
	errNotSynced = errors.New("the watch is not established")
	errNoNodes   = errors.New("the API server lists no Node at all, so a missing Node is not evidence of a deletion; " + NoNodesRemedy)
)

// Tracker tracks Nodes and gossip members. It is safe for concurrent use.
type Tracker struct {
	clock   clock.PassiveClock
	client  *kube.Client
	changed chan struct{}

	confirming *semaphore.Weighted // guards lastList and notFound
	lastList   nodeList
	notFound   map[string]time.Time // when the recent GETs of absent Nodes started

	mu      sync.RWMutex
	nodes   *index
	members *index
	epoch   uint64 // incremented by every event
	// disputed holds the Nodes on which a list or a GET contradicted the cache, and of which the watch has said nothing since.
	// The times are by the real clock.
	disputed map[string]time.Time
	history  history
	// inheritedAsOf is when the inherited Nodes were last watched. It is zero after the first list.
	inheritedAsOf time.Time

	syncEpoch  uint64    // the epoch since which no event has been missed
	gap        error     // why events may have been missed before syncEpoch
	watchEnd   error     // why the last watch could not be resumed, if that is known
	requestErr error     // why listing or watching failed; cleared by a successful watch
	usableAt   time.Time // when the cache is current, by the real clock; zero while no watch is open
	downSince  time.Time // when the cache was last usable; zero unless Run was called
	relisted   bool      // the next watch follows a list
}

// NewTracker returns an empty Tracker. Call Run or Load to populate it. A nil clk means the real clock.
func NewTracker(client *kube.Client, clk clock.PassiveClock) *Tracker {
	if clk == nil {
		clk = clock.RealClock{}
	}
	return &Tracker{
		clock:      clk,
		client:     client,
		changed:    make(chan struct{}, 1),
		confirming: semaphore.NewWeighted(1),
		notFound:   map[string]time.Time{},
		nodes:      newIndex(),
		members:    newIndex(),
		disputed:   map[string]time.Time{},
	}
}

// Now returns the time by the Tracker's clock, and by the API server's.
func (t *Tracker) Now() kube.Time {
	return kube.Time{Local: t.clock.Now(), Offset: t.client.Now().Offset}
}

// Observation is the cached state of a name.
type Observation struct {
	// Node is the name of the existing Node that keeps the name alive. It differs from the name for an alias: a short
	// name, a fully qualified name or a hostname label.
	Node string
	// PrefixOf is an existing Node whose name the name may be a truncated form of.
	PrefixOf string
	// Member is true if an agent with the name is running.
	Member bool
	// AmbiguousIP is true for an IP address that could belong to any Node. The metadata of Nodes has no addresses.
	AmbiguousIP bool
	// WasNode is true if a Node of exactly this name was deleted. An alias of a deleted Node can also mean something else,
	// such as its node pool.
	WasNode bool
	// WasControlPlane is true if the deleted Node with this name or alias had a control plane or etcd role.
	WasControlPlane bool
	// DeletionTime is when the Node with this name or alias was deleted, by the local clock. It is zero if no such Node is known.
	DeletionTime time.Time
	// Held is true if a maxStale hold has started since that deletion. See SetHeld.
	Held bool
	// Skewed is true if the deletion was reported with a future time, so that it may well precede DeletionTime.
	Skewed bool
	// Epoch increases whenever the name may have been alive. If two observations of an absent name have the same
	// epoch, the name was absent in between.
	Epoch uint64
	// Gap is set if Epoch last increased because events may have been missed, and says why.
	Gap error
	// Err is set if the cache is not current, in which case absence is inconclusive.
	Err error
}

// Exists reports whether a Node keeps the name alive.
func (o *Observation) Exists() bool { return o.Node != "" }

// Lookup returns what the cache knows about name. It sends no requests.
func (t *Tracker) Lookup(name string) Observation {
	t.mu.RLock()
	defer t.mu.RUnlock()
	o := Observation{Epoch: t.syncEpoch, Err: t.errLocked()}

	node := t.nodes.find(name)
	if node != nil && node.live {
		o.Node = node.names[0]
		return o
	}
	members := []*record{t.members.find(name)}
	if node == nil {
		members = append(members, t.members.findByPrefix(name))
	}
	if longer := t.nodes.findByPrefix(name); longer != nil && longer.live {
		o.PrefixOf = longer.names[0]
	} else if longer != nil {
		o.Epoch = max(o.Epoch, longer.epoch)
		if node == nil {
			node = longer
		}
	}
	if node != nil {
		o.DeletionTime, o.WasControlPlane = node.deletionTime, node.controlPlane
		o.Held, o.Skewed = node.held, node.skewed
		o.Epoch = max(o.Epoch, node.epoch)
		members = append(members, t.members.find(node.names[0])) // agents are not named after hostname labels
	}
	for _, member := range members {
		if member != nil {
			o.Member = o.Member || member.live
			o.Epoch = max(o.Epoch, member.epoch)
		}
	}
	o.WasNode = t.nodes.records[name] != nil && !t.nodes.records[name].deletionTime.IsZero()
	if o.Epoch == t.syncEpoch {
		o.Gap = t.gap
	}
	o.AmbiguousIP = isIP(name) && !t.nodes.namedByIP()
	return o
}

// Matcher returns a function that reports whether a name is one of the given ones, or an alias of one: a short name, a
// fully qualified name, or a hostname label that is known now.
func (t *Tracker) Matcher(names ...string) func(string) bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	named := newIndex()
	for _, name := range names {
		switch node := t.nodes.find(name); {
		case node == nil:
			named.add(name)
		case node.live: // a short name stands for this Node, and not for deleted ones in other domains
			named.add(node.names[0], node.names[1:]...)
		default:
			named.add(name, node.names...)
		}
	}
	return func(name string) bool { return named.find(name) != nil }
}

// errLocked returns nil if a name that is missing from the cache can be considered absent.
func (t *Tracker) errLocked() error {
	switch {
	case t.requestErr != nil:
		return t.requestErr
	case t.usableAt.IsZero() || time.Now().Before(t.usableAt):
		return errNotSynced
	case t.nodes.live == 0:
		return errNoNodes
	}
	return nil
}

// WaitForSync blocks while the cache is being populated or a watch is resuming, for at most the client's timeout. It
// returns the error that Lookup would report.
func (t *Tracker) WaitForSync(ctx context.Context) error {
	var cacheErr error
	isSettled := func(context.Context) (bool, error) {
		t.mu.RLock()
		defer t.mu.RUnlock()
		cacheErr = t.errLocked()
		return !errors.Is(cacheErr, errNotSynced), nil
	}
	// After a timeout, cacheErr is errNotSynced, which is more useful than the error of the poll.
	_ = wait.PollUntilContextTimeout(ctx, syncPollInterval, t.client.Timeout(), true, isSettled)
	return cacheErr
}

// WatchErr returns the error that keeps the Tracker from listing or watching Nodes, if any. It also returns an error if
// no request has failed, but no watch has been established for longer than maxWatchDowntime.
func (t *Tracker) WatchErr() error {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if t.requestErr != nil {
		return t.requestErr
	}
	if !t.downSince.IsZero() && t.usableAt.IsZero() && time.Since(t.downSince) > maxWatchDowntime {
		return fmt.Errorf("watch nodes: %w", errNotSynced)
	}
	return nil
}

// Changed returns a channel that receives a value when entries may have become stale. Notifications are coalesced, and
// there must be only one receiver.
func (t *Tracker) Changed() <-chan struct{} { return t.changed }

// SetMember records that the agent of a node has joined or left.
func (t *Tracker) SetMember(name string, alive bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.setLocked(t.members, t.members.add(name), alive)
	if node := t.nodes.find(name); !alive && (node == nil || !node.live) {
		sleep.Wake(t.changed) // the agent may have been all that kept the node's entries
	}
}

// setNodeLocked is like setLocked, and also records what the labels of a Node say.
func (t *Tracker) setNodeLocked(node *metav1.PartialObjectMetadata, live bool) {
	r := t.nodes.add(node.Name, node.Labels[corev1.LabelHostname])
	r.controlPlane = kube.ControlPlaneRole(node.Labels) != ""
	t.setLocked(t.nodes, r, live)
}

// setLocked records as the latest event that a Node or member exists, or was deleted just now.
func (t *Tracker) setLocked(x *index, r *record, live bool) {
	t.epoch++
	if r.live {
		x.live--
	}
	*r = record{names: r.names, live: live, epoch: t.epoch, controlPlane: r.controlPlane}
	if live {
		x.live++
	} else {
		now := t.Now()
		r.setObserved(now.Local, now)
	}
}
