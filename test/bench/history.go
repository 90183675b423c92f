package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/rest"
)

// revision is one observed version of an object that has a key per node in status.nodes.
type revision struct {
	observedAt time.Time
	size       int                        // of the object as JSON, in bytes
	entries    map[string]json.RawMessage // status.nodes
	// added, changed and removed count the keys that differ from the previous revision.
	added, changed, removed int
	// keysByConfig counts the entries of a SweepReport by the configuration hash that they report.
	keysByConfig map[string]int
}

// objectHistory records every revision of one object. It is safe for concurrent use.
type objectHistory struct {
	// Only the watch goroutine uses these fields, which describe the latest revision.
	entries map[string]json.RawMessage
	configs map[string]string // configuration hashes by key, to avoid decoding unchanged entries

	mu        sync.Mutex // guards the following fields
	revisions []revision
	err       error // set when the watch ends
}

// watchHistory records the revisions of an object until ctx is done or the API server stops. It returns after the first
// revision. It reads the watch as raw JSON, because decoding large objects would take CPU from the agents.
func (c *cluster) watchHistory(
	ctx context.Context, resource schema.GroupVersionResource, namespace, name string,
) (*objectHistory, error) {
	stream, err := c.openWatch(ctx, resource, namespace, name)
	if err != nil {
		return nil, fmt.Errorf("watch %s: %w", name, err)
	}
	h := &objectHistory{configs: map[string]string{}}
	go func() {
		defer stream.Close()
		// readEvents returns only with an error, which latest reports from then on.
		err := h.readEvents(stream)
		h.mu.Lock()
		defer h.mu.Unlock()
		h.err = fmt.Errorf("watch %s: %w", name, err)
	}()

	err = pollUntil(ctx, "the first revision of "+name+" is observed", setupTimeout, 10*time.Millisecond, func() (bool, error) {
		rev, err := h.latest()
		return rev.size > 0, err // the size is 0 until there is a revision
	})
	return h, err
}

// openWatch starts a watch of one object and returns the stream of JSON events, which the caller must close. namespace
// is empty for a cluster-scoped object.
func (c *cluster) openWatch(
	ctx context.Context, resource schema.GroupVersionResource, namespace, name string,
) (io.ReadCloser, error) {
	config := c.server.Config()
	client, err := rest.HTTPClientFor(config)
	if err != nil {
		return nil, err
	}

	path := "/apis/" + resource.GroupVersion().String()
	if namespace != "" {
		path += "/namespaces/" + namespace
	}
	path += "/" + resource.Resource
	query := url.Values{
		"watch":          {"1"},
		"fieldSelector":  {"metadata.name=" + name},
		"timeoutSeconds": {"36000"}, // 10 hours, because the watch is never restarted
		// Accept any version. Waiting for the latest one times out while the watch cache of a new CRD lags.
		"resourceVersion": {"0"},
	}

	req, err := http.NewRequestWithContext(ctx, http.MethodGet, config.Host+path+"?"+query.Encode(), nil)
	if err != nil {
		return nil, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode != http.StatusOK {
		resp.Body.Close()
		return nil, errors.New(resp.Status)
	}
	return resp.Body, nil
}

// readEvents records a revision for each watch event, until the stream ends or an event is invalid. It always returns
// an error.
func (h *objectHistory) readEvents(stream io.Reader) error {
	decoder := json.NewDecoder(stream)
	for {
		var event struct{ Object json.RawMessage }
		if err := decoder.Decode(&event); err != nil {
			return err
		}
		if err := h.addRevision(event.Object, time.Now()); err != nil {
			return err
		}
	}
}

// addRevision decodes the object of a watch event, compares its keys with the previous revision, and records the
// result. It fails if the event reports an error.
func (h *objectHistory) addRevision(data json.RawMessage, observedAt time.Time) error {
	var object struct {
		Kind   string
		Status struct{ Nodes map[string]json.RawMessage }
	}
	if err := json.Unmarshal(data, &object); err != nil {
		return err
	}
	if object.Kind == "Status" { // an ERROR event
		return errors.New(string(data))
	}

	rev := revision{observedAt: observedAt, size: len(data), entries: object.Status.Nodes, keysByConfig: map[string]int{}}
	if err := h.countChanges(&rev); err != nil {
		return err
	}
	h.entries = rev.entries

	h.mu.Lock()
	defer h.mu.Unlock()
	h.revisions = append(h.revisions, rev)
	return nil
}

// countChanges compares rev with the previous revision's entries in h.entries. It stores the numbers of added, changed
// and removed keys in rev. It also counts the keys per configuration hash. h.configs caches the hash of each key, so
// countChanges decodes only added and changed entries.
func (h *objectHistory) countChanges(rev *revision) error {
	for key, entry := range rev.entries {
		previous, existed := h.entries[key]
		if existed && bytes.Equal(previous, entry) {
			rev.keysByConfig[h.configs[key]]++
			continue
		}
		if existed {
			rev.changed++
		} else {
			rev.added++
		}

		var fields struct{ ConfigHash string }
		if err := json.Unmarshal(entry, &fields); err != nil {
			return fmt.Errorf("decode entry %s: %w", key, err)
		}
		h.configs[key] = fields.ConfigHash
		rev.keysByConfig[fields.ConfigHash]++
	}

	for key := range h.entries {
		if _, ok := rev.entries[key]; !ok {
			rev.removed++
		}
	}
	return nil
}

// latest returns the most recent revision, which is zero if there is none yet. It fails if the watch has ended.
func (h *objectHistory) latest() (revision, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.revisions) == 0 || h.err != nil {
		return revision{}, h.err
	}
	return h.revisions[len(h.revisions)-1], nil
}

// between returns the revisions that were observed in the interval (start, end].
func (h *objectHistory) between(start, end time.Time) []revision {
	h.mu.Lock()
	defer h.mu.Unlock()
	var revisions []revision
	for _, rev := range h.revisions {
		if rev.observedAt.After(start) && !rev.observedAt.After(end) {
			revisions = append(revisions, rev)
		}
	}
	return revisions
}
