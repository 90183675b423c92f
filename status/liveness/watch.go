package liveness

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/tools/cache"

	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/status/kube"
)

const (
	// resumeDelay is how long a resumed watch must be open before the cache is used again. The API server does not
	// signal when it has replayed the missed events.
	resumeDelay = time.Second
	// maxWatchLag is how long a working watch may take to report what a list or a GET has shown.
	maxWatchLag = 5 * time.Second
)

// Run watches Nodes until ctx is done. If Confirm contradicts the watch for longer than maxWatchLag, as after an etcd
// restore, Run rebuilds the cache, which restarts all grace periods.
func (t *Tracker) Run(ctx context.Context) {
	lastPrune := t.clock.Now()
	for ctx.Err() == nil {
		t.mu.Lock()
		t.downSince = time.Now()
		t.usableAt = time.Time{}
		t.mu.Unlock()

		// A SharedInformer exposes neither relists nor the state of its watch.
		listWatch := listThenWatch{&cache.ListWatch{ListWithContextFunc: t.listForWatch, WatchFuncWithContext: t.watch}}
		reflector := cache.NewReflectorWithOptions(listWatch, nil, reflectorStore{t}, cache.ReflectorOptions{})
		watchCtx, stop := context.WithCancel(kube.WithoutLogging(ctx))
		stopped := make(chan struct{})
		go func() {
			defer close(stopped)
			reflector.RunWithContext(watchCtx)
		}()

		for sleep.For(ctx, maxWatchLag/2) == nil && !t.isStalled() {
			if now := t.clock.Now(); now.Sub(lastPrune) >= pruneInterval {
				lastPrune = now
				t.mu.Lock()
				t.nodes.prune(now)
				t.members.prune(now)
				t.mu.Unlock()
			}
		}
		stop()
		<-stopped
	}
}

func (t *Tracker) isStalled() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.usableAt.IsZero() || time.Now().Before(t.usableAt) {
		return false // a watch that has been interrupted is expected to lag
	}
	for name, since := range t.disputed {
		if time.Since(since) > deadline.Of(maxWatchLag) {
			t.watchEnd = fmt.Errorf("it missed a change of the Node %s", name)
			return true
		}
	}
	return false
}

// Load lists Nodes once, which needs no permission to watch. That is enough for a plan, but Confirm fails without Run.
// Errors are reported by Lookup, WaitForSync and WatchErr.
func (t *Tracker) Load(ctx context.Context) { t.LoadAndVisit(ctx, nil) }

// LoadAndVisit is like Load, but also calls visit, which may be nil, with the complete metadata of each Node. If WatchErr
// returns an error afterward, visit may have missed Nodes.
func (t *Tracker) LoadAndVisit(ctx context.Context, visit func(*metav1.PartialObjectMetadata)) {
	list, err := listNodes(ctx, t.client, visit)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.requestErr = err
	if err == nil {
		t.replaceLocked(list.Items)
		t.usableAt = time.Now()
	}
}

// ProbeNodeWatch returns an error if the client cannot list and watch Nodes. It reads at most one Node.
func ProbeNodeWatch(ctx context.Context, client *kube.Client) error {
	ctx, cancel := context.WithTimeout(kube.WithoutLogging(ctx), client.Timeout())
	defer cancel()
	nodes := client.Metadata.Resource(kube.Nodes)
	list, err := nodes.List(ctx, metav1.ListOptions{Limit: 1})
	if err != nil {
		return fmt.Errorf("list nodes: %w", err)
	}
	w, err := nodes.Watch(ctx, metav1.ListOptions{ResourceVersion: list.ResourceVersion})
	if err != nil {
		return fmt.Errorf("watch nodes: %w", err)
	}
	w.Stop()
	return nil
}

// listThenWatch opts out of streaming lists, so that an open watch always implies a populated cache.
type listThenWatch struct{ *cache.ListWatch }

// IsWatchListSemanticsUnSupported tells the Reflector to send a list and then a watch, rather than a streaming list.
func (listThenWatch) IsWatchListSemanticsUnSupported() bool { return true }

// listForWatch ignores the Reflector's options: with its resourceVersion, the API server could return arbitrarily old
// data.
func (t *Tracker) listForWatch(ctx context.Context, _ metav1.ListOptions) (runtime.Object, error) {
	list, err := listNodes(ctx, t.client, nil)
	if err != nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.requestErr = err
		return nil, err
	}
	return list, nil
}

// watch opens a watch. One that follows a list is trusted at once, and a resumed one after resumeDelay.
func (t *Tracker) watch(ctx context.Context, opts metav1.ListOptions) (watch.Interface, error) {
	w, err := t.client.Metadata.Resource(kube.Nodes).Watch(ctx, opts)
	t.mu.Lock()
	defer t.mu.Unlock()
	resumed := !t.relisted
	t.relisted = false
	if err != nil {
		if ctx.Err() == nil {
			t.watchEnd = err
		}
		t.requestErr = fmt.Errorf("watch nodes: %w", err)
		return nil, t.requestErr
	}

	if t.requestErr != nil {
		sleep.Wake(t.changed) // the error prevented removals, which can now proceed
	}
	t.requestErr, t.watchEnd = nil, nil
	t.usableAt = time.Now()
	if resumed {
		t.usableAt = t.usableAt.Add(resumeDelay)
	}
	tracked := &trackedWatch{source: w, tracker: t, events: make(chan watch.Event)}
	tracked.ProxyWatcher = watch.NewProxyWatcher(tracked.events)
	go tracked.forward()
	return tracked, nil
}

// trackedWatch marks the cache as unusable when the watch ends. The Reflector calls Stop however that happens.
type trackedWatch struct {
	*watch.ProxyWatcher
	source  watch.Interface
	events  chan watch.Event
	tracker *Tracker
}

// forward passes on the events, but ends without an error if the stream breaks, so that the Reflector resumes the watch.
// client-go reports the reset of an HTTP/2 stream as a decoding error, after which the Reflector would list again. It still
// does if the resumed watch ends at once, as it would for an event that really cannot be decoded.
func (w *trackedWatch) forward() {
	defer close(w.events)
	for event := range w.source.ResultChan() {
		if event.Type == watch.Error {
			err := apierrors.FromObject(event.Object)
			w.tracker.mu.Lock()
			w.tracker.watchEnd = cmp.Or(w.tracker.watchEnd, err)
			w.tracker.mu.Unlock()
			if apierrors.HasStatusCause(err, "ClientWatchDecoding") {
				return
			}
		}
		select {
		case w.events <- event:
		case <-w.StopChan():
			return
		}
	}
}

func (w *trackedWatch) Stop() {
	defer w.source.Stop()
	w.ProxyWatcher.Stop()
	t := w.tracker
	t.mu.Lock()
	defer t.mu.Unlock()
	// client-go turns some connection errors into a watch that ends immediately. Such a watch is not a recovery, so the
	// earlier downtime continues.
	if !t.usableAt.IsZero() && time.Since(t.usableAt) > resumeDelay {
		t.downSince = time.Now()
	}
	t.usableAt = time.Time{}
}

// reflectorStore implements cache.ReflectorStore.
type reflectorStore struct{ tracker *Tracker }

func (s reflectorStore) Add(obj any) error    { return s.tracker.applyEvent(obj, watch.Added) }
func (s reflectorStore) Update(obj any) error { return s.tracker.applyEvent(obj, watch.Modified) }
func (s reflectorStore) Delete(obj any) error { return s.tracker.applyEvent(obj, watch.Deleted) }
func (s reflectorStore) Resync() error        { return nil }

func (s reflectorStore) Replace(objs []any, _ string) error {
	nodes := make([]metav1.PartialObjectMetadata, len(objs))
	for i, obj := range objs {
		nodes[i] = *obj.(*metav1.PartialObjectMetadata) // from listForWatch
	}
	s.tracker.mu.Lock()
	defer s.tracker.mu.Unlock()
	s.tracker.replaceLocked(nodes)
	s.tracker.relisted = true
	return nil
}

// replaceLocked applies a full list. Nodes that are missing from it are recorded as deleted.
func (t *Tracker) replaceLocked(nodes []metav1.PartialObjectMetadata) {
	if t.syncEpoch > 0 {
		sleep.Wake(t.changed)
	}
	t.restartGracePeriodsLocked(cmp.Or(t.watchEnd, errors.New("it ended at once"))) // events may have been missed
	clear(t.disputed)

	listed := sets.New[string]()
	created := make([]time.Time, len(nodes))
	for i, node := range nodes {
		listed.Insert(node.Name)
		created[i] = node.CreationTimestamp.Time
		t.setNodeLocked(&node, true)
	}
	missing := 0
	for name, r := range t.nodes.records {
		if r.live && !listed.Has(name) {
			t.setLocked(t.nodes, r, false)
			missing++
		}
	}
	t.history.listed(created, missing, t.Now())
	t.inheritedAsOf = time.Time{}
}

func (t *Tracker) applyEvent(obj any, event watch.EventType) error {
	node, ok := obj.(*metav1.PartialObjectMetadata)
	if !ok {
		return fmt.Errorf("unexpected object of type %T", obj)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	// An empty cache proves nothing, so the time without any Node does not count toward a grace period.
	wasEmpty := t.nodes.live == 0
	if wasEmpty {
		t.restartGracePeriodsLocked(errNoNodes)
	}
	if event == watch.Deleted || wasEmpty {
		sleep.Wake(t.changed)
	}
	t.setNodeLocked(node, event != watch.Deleted)
	delete(t.disputed, node.Name)
	switch event {
	case watch.Added:
		t.history.nodeAdded(node.CreationTimestamp.Time)
	case watch.Deleted:
		t.history.nodeDeleted(t.Now())
	}
	return nil
}

func (t *Tracker) restartGracePeriodsLocked(cause error) {
	t.epoch++
	t.syncEpoch, t.gap = t.epoch, cause
}
