package liveness

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/status/kube"
)

const (
	// nodePageSize is client-go's default page size.
	nodePageSize = 500
	// A list is shared for a millisecond per Node, within these bounds, and the next one starts no earlier. The upper
	// bound leaves half of the write window for the write.
	minListInterval = time.Second
	maxListInterval = 3 * time.Second
	// maxSpotChecks is the number of names that are checked with a GET for each list. Each further batch adds one.
	maxSpotChecks = 20
)

// nodeList is the outcome of one consistent list, whose content has been added to the cache.
type nodeList struct {
	start, end  time.Time
	err         error
	spotChecked sets.Set[string]
}

// Confirm brings the cache up to date with a consistent list of Nodes that starts no earlier than notBefore, and returns
// the time at which that list started. If there is no error, every name that Lookup still reports as absent was absent
// at that time, under all of its aliases. Concurrent and recent calls share one list.
//
// A proxy can filter lists, so Confirm also gets some of the given names, and fails unless they are all NotFound.
func (t *Tracker) Confirm(ctx context.Context, notBefore time.Time, names ...string) (time.Time, error) {
	called := t.clock.Now()
	if err := t.listing.Acquire(ctx, 1); err != nil {
		return time.Time{}, err
	}
	defer t.listing.Release(1)

	t.mu.RLock()
	watching := !t.downSince.IsZero() && !t.usableAt.IsZero()
	interval := min(max(time.Duration(t.nodes.live)*time.Millisecond, minListInterval), maxListInterval)
	t.mu.RUnlock()
	if !watching {
		return time.Time{}, errNotSynced
	}

	list := &t.lastList
	age := t.clock.Since(list.start)
	// The callers that waited for a slow or failing list share it too, instead of repeating it one after the other.
	isRecent := (age < interval && list.err == nil) || list.end.After(called)
	if !isRecent || list.start.Before(notBefore) {
		if age < interval {
			if err := sleep.For(ctx, interval-age); err != nil {
				return time.Time{}, err
			}
		}
		*list = nodeList{start: t.clock.Now(), spotChecked: sets.New[string]()}
		list.err = t.refresh(ctx)
		list.end = t.clock.Now()
	}
	if list.err == nil {
		list.err = t.spotCheck(ctx, names)
	}
	return list.start, list.err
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
	dispute := func(name string) {
		if _, ok := t.disputed[name]; !ok {
			t.disputed[name] = time.Now()
		}
	}
	listed := sets.New[string]()
	for _, node := range list.Items {
		listed.Insert(node.Name)
		hostname := node.Labels[corev1.LabelHostname]
		r := t.nodes.records[node.Name]
		if r != nil && r.live && (hostname == "" || slices.Contains(r.names, hostname)) {
			continue
		}
		// An event during the list may be newer than the list. It has restarted the grace period in any case.
		if r = t.nodes.add(node.Name, hostname); r.epoch <= startEpoch {
			t.setLocked(t.nodes, r, true)
			dispute(node.Name)
		}
	}
	for name, r := range t.nodes.records {
		if r.live && !listed.Has(name) && r.epoch <= startEpoch {
			dispute(name)
		}
	}
	if listed.Has(t.hidden) {
		t.hidden = "" // it had only just registered
	}
	return nil
}

// spotCheck gets a random sample of the names, even if the watch has reported their deletion: a filtered watch does so for
// a Node that merely stops matching. A Node that it finds is part of every later sample, so that a lucky sample cannot
// make a filtered list look complete.
func (t *Tracker) spotCheck(ctx context.Context, names []string) error {
	names = slices.Clone(names)
	rand.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	checked := t.lastList.spotChecked
	var sample []string
	if t.hidden != "" && !checked.Has(t.hidden) {
		checked.Insert(t.hidden)
		sample = append(sample, t.hidden)
	}
	t.mu.RLock()
	for _, name := range names {
		r := t.nodes.find(name)
		if r != nil {
			name = r.names[0] // a GET cannot find an alias
		}
		hasRoom := len(checked) < maxSpotChecks || len(sample) == 0
		if (r == nil || !r.live) && !checked.Has(name) && hasRoom {
			checked.Insert(name)
			sample = append(sample, name)
		}
	}
	t.mu.RUnlock()

	found := make([]bool, len(sample))
	var group errgroup.Group
	for i, name := range sample {
		group.Go(func() error {
			_, err := t.client.GetMetadata(ctx, kube.Ref{Resource: kube.Nodes, Name: name})
			found[i] = err == nil
			if kube.IsNotFound(err) {
				return nil
			}
			return err
		})
	}
	err := group.Wait()
	if i := slices.Index(found, true); i >= 0 {
		t.hidden = sample[i]
		return fmt.Errorf("the Node %s exists, but is missing from the list of Nodes; check whether a proxy filters lists", t.hidden)
	}
	if err == nil && t.hidden != "" {
		t.hidden = ""
		t.mu.Lock()
		defer t.mu.Unlock()
		t.restartGracePeriodsLocked() // the Node has existed until recently, and the watch may never say so
	}
	return err
}

// listNodes returns a consistent list of Nodes, reduced to their names and hostname labels. It holds only one page of
// their complete metadata at a time, which it passes to visit unless that is nil.
func listNodes(ctx context.Context, client *kube.Client, visit func(*metav1.PartialObjectMetadata)) (*metav1.PartialObjectMetadataList, error) {
	list := &metav1.PartialObjectMetadataList{}
	opts := metav1.ListOptions{Limit: nodePageSize}
	for {
		// Unlike kube.EachMetadata, this client uses protobuf.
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
			list.Items = append(list.Items, metav1.PartialObjectMetadata{ObjectMeta: metav1.ObjectMeta{
				Name:   node.Name,
				Labels: map[string]string{corev1.LabelHostname: node.Labels[corev1.LabelHostname]},
			}})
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
