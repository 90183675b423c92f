package liveness

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

const (
	// MaxConfirmNames is the most that Confirm takes.
	MaxConfirmNames = 1000
	// MaxConfirmTime is how long after the start of its oldest GET Confirm stops waiting for the others.
	MaxConfirmTime = 3 * time.Second
	// nodePageSize is client-go's default page size.
	nodePageSize = 500
	// maxListAge bounds how long a stalled watch can hide the aliases of a new Node.
	maxListAge = time.Minute
)

// nodeList is the outcome of one consistent list, whose content has been added to the cache.
type nodeList struct {
	start, end time.Time
	err        error
}

// Confirmation is the result of Confirm.
type Confirmation struct {
	// Absent holds the names for which each GET returned a strict NotFound.
	Absent sets.Set[string]
	// Time is when the oldest of those GETs started.
	Time time.Time
}

// Confirm checks names that Lookup reports as absent, at most MaxConfirmNames of them. It takes two steps, whose requests
// concurrent and recent calls share:
//
//   - It adds a consistent list of Nodes to the cache, which started after since and ended within the last minute. Call
//     Lookup again afterward: the list finds the Nodes that the watch has missed, under all of their aliases.
//   - It gets each name that is still absent, and the deleted Node of which it is an alias, in order and for at most
//     MaxConfirmTime. Beyond status.BaseBatchSize, GETs start only in the first second, so that they take little time from a write.
//
// A name whose GET fails or comes too late is left out of the result. Confirm fails if the list does, if a GET finds a
// Node, or if failed GETs leave no name confirmed.
func (t *Tracker) Confirm(ctx context.Context, since time.Time, names ...string) (Confirmation, error) {
	if err := t.confirming.Acquire(ctx, 1); err != nil {
		return Confirmation{}, err
	}
	defer t.confirming.Release(1)

	t.mu.RLock()
	watching := !t.downSince.IsZero() && !t.usableAt.IsZero()
	t.mu.RUnlock()
	if !watching {
		return Confirmation{}, errNotSynced
	}

	list := &t.lastList
	age := t.clock.Since(list.end)
	isUsable := list.err == nil && age < maxListAge && list.start.After(since)
	hasJustFailed := list.err != nil && age < kube.CheckTimeout // otherwise, each resource that is due would repeat it
	if !isUsable && !hasJustFailed {
		list.start = t.clock.Now()
		list.err = t.refresh(ctx)
		list.end = t.clock.Now()
	}
	if list.err != nil {
		return Confirmation{}, list.err
	}
	return t.getNodes(ctx, names)
}

// refresh lists the Nodes, and adds those that the watch has not reported yet to the cache. It removes none, because
// only the watch knows whether they exist again by now. Any difference is disputed until the watch catches up.
func (t *Tracker) refresh(ctx context.Context) error {
	t.mu.RLock()
	startEpoch := t.epoch
	t.mu.RUnlock()
	list, err := listNodes(ctx, t.client, nil)
	if err != nil {
		return err
	}
	if len(list.Items) == 0 {
		return errNoNodes
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	listed := sets.New[string]()
	for _, node := range list.Items {
		listed.Insert(node.Name)
		hostname := node.Labels[corev1.LabelHostname]
		r := t.nodes.records[node.Name]
		isCached := r != nil && r.live
		if isCached && (hostname == "" || slices.Contains(r.names, hostname)) {
			continue
		}
		// An event during the list may be newer than the list. It has restarted the grace period in any case.
		if r = t.nodes.add(node.Name, hostname); r.epoch <= startEpoch {
			t.setNodeLocked(&node, true)
			t.disputeLocked(node.Name)
		}
	}
	for name, r := range t.nodes.records {
		if r.live && !listed.Has(name) && r.epoch <= startEpoch {
			t.disputeLocked(name)
		}
	}
	return nil
}

func (t *Tracker) disputeLocked(name string) {
	if _, ok := t.disputed[name]; !ok {
		t.disputed[name] = time.Now()
	}
}

// getNodes gets even the Nodes whose deletion the watch has reported: a filtered watch does so for a Node that merely
// stops matching.
func (t *Tracker) getNodes(ctx context.Context, names []string) (Confirmation, error) {
	required := map[string][]string{} // the GETs that confirm each name
	var gets []string
	isBase := sets.New[string]() // the GETs of the first status.BaseBatchSize
	t.mu.RLock()
	for i, name := range names {
		node := t.nodes.find(name)
		if node != nil && node.live {
			continue
		}
		required[name] = []string{name}
		if node = cmp.Or(node, t.nodes.findByPrefix(name)); node != nil && !node.live {
			required[name] = append(required[name], node.names[0])
		}
		gets = append(gets, required[name]...)
		if i < status.BaseBatchSize {
			isBase.Insert(required[name]...)
		}
	}
	disputed := sets.New(gets...).Intersection(sets.KeySet(t.disputed))
	t.mu.RUnlock()
	// Such a Node has existed until recently. Its grace period restarts when the dispute ends.
	if disputed.Len() > 0 {
		return Confirmation{}, missedNodeError(sets.List(disputed)[0])
	}

	start := t.clock.Now()
	maps.DeleteFunc(t.notFound, func(_ string, at time.Time) bool { return start.Sub(at) >= kube.CheckTimeout })
	oldest := start
	absent := sets.New[string]()
	var pending []string
	for _, name := range gets {
		if at, ok := t.notFound[name]; ok {
			absent.Insert(name)
			if at.Before(oldest) {
				oldest = at
			}
		} else if !slices.Contains(pending, name) {
			pending = append(pending, name)
		}
	}

	first := time.Now().Add(-start.Sub(oldest))
	end := first.Add(deadline.Of(MaxConfirmTime))
	ctx, cancel := context.WithDeadline(ctx, end)
	defer cancel()
	var (
		group   errgroup.Group
		mu      sync.Mutex // guards absent, t.notFound and the following
		failure error
		latency time.Duration // of the latest NotFound
	)
	group.SetLimit(status.BaseBatchSize / 4) // waiting for the rate limiter or in the server's queue counts toward each timeout
	for _, name := range pending {
		group.Go(func() error {
			sent := time.Now()
			mu.Lock()
			tooLate := sent.Add(latency).After(end) // waiting for it would only take time from the write
			mu.Unlock()
			if tooLate || !isBase.Has(name) && sent.Sub(first) >= MaxConfirmTime/3 {
				return nil
			}
			_, err := t.client.GetMetadata(ctx, kube.Ref{Resource: kube.Nodes, Name: name})
			if err == nil {
				t.mu.Lock()
				defer t.mu.Unlock()
				if r := t.nodes.records[name]; r == nil || !r.live {
					t.disputeLocked(name)
				}
				return missedNodeError(name)
			}
			mu.Lock()
			defer mu.Unlock()
			if kube.IsNotFound(err) {
				absent.Insert(name)
				t.notFound[name] = start
				latency = time.Since(sent)
			} else {
				failure = cmp.Or(failure, err)
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return Confirmation{}, err
	}
	maps.DeleteFunc(required, func(_ string, gets []string) bool { return !absent.HasAll(gets...) })
	if len(required) == 0 && failure != nil {
		return Confirmation{}, failure
	}
	return Confirmation{Absent: sets.KeySet(required), Time: oldest}, nil
}

func missedNodeError(name string) error {
	return fmt.Errorf("the Node %s exists, but the watch has not reported it; if this persists, check whether a proxy filters Nodes", name)
}

// listNodes returns a consistent list of Nodes, reduced to their names, ages, hostname labels and roles. It holds only one page
// of their complete metadata at a time, which it passes to visit unless that is nil.
func listNodes(ctx context.Context, client *kube.Client, visit func(*metav1.PartialObjectMetadata)) (*metav1.PartialObjectMetadataList, error) {
	list := &metav1.PartialObjectMetadataList{}
	opts := metav1.ListOptions{Limit: nodePageSize}
	for {
		pageCtx, cancel := context.WithTimeout(kube.WithoutLogging(ctx), client.Timeout())
		page, err := client.Metadata.Resource(kube.Nodes).List(pageCtx, opts)
		cancel()
		if err != nil {
			return nil, fmt.Errorf("list nodes: %w", err)
		}
		for i, node := range page.Items {
			if visit != nil {
				visit(&page.Items[i])
			}
			labels := map[string]string{corev1.LabelHostname: node.Labels[corev1.LabelHostname]}
			if role := kube.ControlPlaneRole(node.Labels); role != "" {
				labels[role] = node.Labels[role]
			}
			reduced := metav1.ObjectMeta{Name: node.Name, CreationTimestamp: node.CreationTimestamp, Labels: labels}
			list.Items = append(list.Items, metav1.PartialObjectMetadata{ObjectMeta: reduced})
		}

		switch page.Continue {
		case "":
			list.ResourceVersion = page.ResourceVersion
			return list, nil
		case opts.Continue:
			return nil, errors.New("list nodes: the server repeated a continue token")
		}
		opts.Continue = page.Continue
	}
}
