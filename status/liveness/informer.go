package liveness

import (
	"context"
	"errors"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/pager"
	"k8s.io/utils/lru"

	"github.com/unstale/unstale/status/kube"
)

// resumeDelay is how long a resumed watch must be open before the cache is used again. The API server does not signal
// when it has replayed the missed events.
const resumeDelay = time.Second

var (
	errNotSynced     = errors.New("the watch is not established")
	errListExpired   = errors.New("the continue token expired before the list was complete")
	errRepeatedToken = errors.New("the server repeated a continue token")
)

// informer keeps an index up to date with a client-go Reflector. It replaces a SharedInformer, which exposes neither
// relists nor the state of its watch, and delivers events only after they are visible in the cache.
type informer struct {
	tracker *Tracker
	api     nodeAPI
	// confirmations caches recent live reads by name, so that resources with the same stale node share them.
	confirmations *lru.Cache

	// The remaining fields are guarded by tracker.mu.
	index      *index
	syncEpoch  uint64    // the epoch since which no event has been missed
	requestErr error     // why listing or watching failed; cleared by a successful watch
	usableAt   time.Time // when the cache is current, by the real clock; zero while no watch is open
	downSince  time.Time // when the cache was last usable, or run started
	relisted   bool      // the next watch follows a list
	static     bool      // populated by load, so there is no watch
}

// run keeps the index up to date by listing and watching, until ctx is done.
func (i *informer) run(ctx context.Context) {
	i.tracker.mu.Lock()
	i.downSince = time.Now()
	// The result of an earlier load is out of date.
	i.static = false
	i.usableAt = time.Time{}
	i.tracker.mu.Unlock()

	listWatch := listThenWatch{&cache.ListWatch{ListWithContextFunc: i.listFunc(i.api), WatchFuncWithContext: i.watch}}
	reflector := cache.NewReflectorWithOptions(listWatch, nil, i, cache.ReflectorOptions{})
	reflector.RunWithContext(kube.WithoutLogging(ctx))
}

// listThenWatch opts out of streaming lists, so that an open watch always implies a populated cache.
type listThenWatch struct{ *cache.ListWatch }

// IsWatchListSemanticsUnSupported tells the Reflector to send a list and then a watch, rather than a streaming list.
func (listThenWatch) IsWatchListSemanticsUnSupported() bool { return true }

// load populates the index with a single list from api, without starting a watch. If that fails, errLocked reports the
// error.
func (i *informer) load(ctx context.Context, api nodeAPI) {
	var objs []any
	listPager := pager.New(pager.ListPageFunc(i.listFunc(api)))
	err := listPager.EachListItem(kube.WithoutLogging(ctx), metav1.ListOptions{}, func(obj runtime.Object) error {
		objs = append(objs, obj)
		return nil
	})
	if err == nil {
		err = i.Replace(objs, "")
	}
	i.tracker.mu.Lock()
	defer i.tracker.mu.Unlock()
	i.requestErr = err
	i.usableAt = time.Now() // there is no watch to wait for
	i.static = true         // nothing keeps the index current, so Confirm must fail
}

// listFunc returns a function that calls i.list with the given API.
func (i *informer) listFunc(api nodeAPI) cache.ListWithContextFunc {
	return func(ctx context.Context, opts metav1.ListOptions) (runtime.Object, error) {
		return i.list(ctx, api, opts)
	}
}

// list returns one page of a consistent list. On failure, it records the error for errLocked. list ignores all options
// but opts.Continue: with the resourceVersion that a Reflector sets, the API server could return arbitrarily old data.
func (i *informer) list(ctx context.Context, api nodeAPI, opts metav1.ListOptions) (runtime.Object, error) {
	ctx, cancel := context.WithTimeout(ctx, i.tracker.client.Timeout())
	defer cancel()
	list, err := api.ListWithContext(ctx, metav1.ListOptions{Continue: opts.Continue})

	page, isPage := list.(metav1.ListInterface)
	switch {
	case apierrors.IsResourceExpired(err):
		// On this error, the pager would request an unpaginated list and mistake the first page for all of it.
		err = errListExpired
	case isPage && opts.Continue != "" && page.GetContinue() == opts.Continue:
		// The pager would request the same page forever.
		err = errRepeatedToken
	}
	if err != nil {
		i.tracker.mu.Lock()
		defer i.tracker.mu.Unlock()
		i.requestErr = err
	}
	return list, err
}

// watch opens a watch. On failure, it records the error for errLocked. On success, it sets usableAt, the time from
// which the cache can be trusted:
//   - A watch that follows a list is trusted at once.
//   - A resumed watch is trusted after resumeDelay, because it must first replay missed events.
func (i *informer) watch(ctx context.Context, opts metav1.ListOptions) (watch.Interface, error) {
	w, err := i.api.WatchWithContext(ctx, opts)
	i.tracker.mu.Lock()
	defer i.tracker.mu.Unlock()
	if err != nil {
		i.requestErr = err
		i.relisted = false
		return nil, err
	}

	if i.requestErr != nil {
		i.tracker.notify() // the error prevented removals, which can now proceed
	}
	i.usableAt = time.Now()
	if !i.relisted {
		i.usableAt = i.usableAt.Add(resumeDelay)
	}
	i.requestErr = nil
	i.relisted = false
	return &trackedWatch{Interface: w, informer: i}, nil
}

// trackedWatch marks the cache as unusable when the watch ends. The Reflector calls Stop however that happens.
type trackedWatch struct {
	watch.Interface
	informer *informer
}

// Stop marks the cache as unusable and stops the watch.
func (w *trackedWatch) Stop() {
	w.informer.recordWatchEnd()
	w.Interface.Stop()
}

// recordWatchEnd marks the cache as unusable until the next watch opens, and starts measuring the downtime.
func (i *informer) recordWatchEnd() {
	i.tracker.mu.Lock()
	defer i.tracker.mu.Unlock()
	// client-go turns some connection errors into a watch that ends immediately. Such a watch is not a recovery, so the
	// earlier downtime continues.
	wasHealthy := !i.usableAt.IsZero() && time.Since(i.usableAt) > resumeDelay
	if wasHealthy {
		i.downSince = time.Now()
	}
	i.usableAt = time.Time{}
}

// errLocked returns nil if a name that is missing from the cache can be considered absent. It returns an error if:
//   - a request failed;
//   - the watch is not current; or
//   - the cache has no Node.
//
// The caller must hold tracker.mu.
func (i *informer) errLocked() error {
	switch {
	case i.requestErr != nil:
		return i.requestErr
	case i.usableAt.IsZero() || time.Now().Before(i.usableAt):
		return errNotSynced
	case i.index.live == 0:
		return errNoNodes
	}
	return nil
}

// Add, Update, Delete, Replace and Resync implement cache.ReflectorStore.

// Add records a created object as live. The Reflector calls it.
func (i *informer) Add(obj any) error { return i.applyEvent(obj, true) }

// Update records a modified object as live. The Reflector calls it.
func (i *informer) Update(obj any) error { return i.applyEvent(obj, true) }

// Delete records an object as no longer live. The Reflector calls it.
func (i *informer) Delete(obj any) error { return i.applyEvent(obj, false) }

// Resync does nothing. The Reflector's store interface requires it, but no resync period is set.
func (i *informer) Resync() error { return nil }

// Replace applies a full list to the index. Objects that are missing from the list are recorded as deleted.
func (i *informer) Replace(objs []any, _ string) error {
	i.tracker.mu.Lock()
	defer i.tracker.mu.Unlock()
	isRelist := i.syncEpoch > 0
	if isRelist {
		i.tracker.notify()
	}
	// Events may have been missed. Advancing syncEpoch restarts all grace periods.
	i.syncEpoch = i.tracker.nextEpochLocked()
	i.relisted = true

	// Mark every object as deleted, and then revive the listed ones. A record keeps its names when it is updated.
	for key, r := range i.index.records {
		if r.live {
			i.index.set(key, i.tracker.stampLocked(record{live: false}))
		}
	}
	for _, obj := range objs {
		if err := i.setLocked(obj, true); err != nil {
			return err
		}
	}
	return nil
}

// applyEvent applies a watch event to the index, and notifies the Tracker's receiver if entries may have become stale.
// live is false for a deletion.
func (i *informer) applyEvent(obj any, live bool) error {
	i.tracker.mu.Lock()
	defer i.tracker.mu.Unlock()
	// The cache is not trusted while it has no Node (see errLocked). This event may add the first one. Advancing syncEpoch
	// restarts the grace periods, and notify triggers a new check of the entries that were kept in the meantime.
	wasEmpty := i.index.live == 0
	if wasEmpty {
		i.syncEpoch = i.tracker.nextEpochLocked()
	}
	if !live || wasEmpty {
		i.tracker.notify()
	}
	return i.setLocked(obj, live)
}

// setLocked records in the index that an object exists or, if live is false, was deleted. The caller must hold tracker.mu.
func (i *informer) setLocked(obj any, live bool) error {
	accessor, err := meta.Accessor(obj)
	if err != nil {
		return err
	}
	r := record{names: []string{accessor.GetName(), accessor.GetLabels()[corev1.LabelHostname]}, live: live}
	key := accessor.GetName() + "/" + string(accessor.GetUID())
	i.index.set(key, i.tracker.stampLocked(r))
	return nil
}
