//go:build !race

package simulation

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"net/http"
	"slices"
	"strconv"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
)

// nodeEvent is an encoded watch event.
type nodeEvent struct {
	revision int
	content  []byte
}

// nodeWatch is the response body of a watch. Its fields are guarded by server.mu.
type nodeWatch struct {
	server  *apiServer
	client  string
	ctx     context.Context
	cancel  context.CancelFunc
	wake    chan struct{}
	pending bytes.Buffer
	// stalledUntil withholds events while the connection stays open.
	stalledUntil time.Time
}

// setNode creates or deletes a Node, and reports whether that was a change.
func (s *apiServer) setNode(name string, exists bool) bool {
	node, eventType := s.nodes[name], watch.Added
	switch {
	case exists == (node != nil):
		return false
	case exists:
		node = &metav1.PartialObjectMetadata{ObjectMeta: s.newMeta("", name)}
		node.Kind = "PartialObjectMetadata"
		node.APIVersion = "meta.k8s.io/v1"
		s.nodes[name] = node
	default:
		node.ResourceVersion = s.nextRevision()
		eventType = watch.Deleted
		delete(s.nodes, name)
	}
	s.tracef("Node %s %s", name, eventType)
	event := nodeEvent{s.revision, mustMarshal(object{"type": eventType, "object": node})}
	s.nodeEvents = append(s.nodeEvents, event)
	for _, w := range s.openWatches() {
		w.send(event.content)
	}
	return true
}

// compact discards the event history, so that resuming from any earlier revision fails.
func (s *apiServer) compact() {
	s.tracef("compacted at revision %s", s.nextRevision())
	s.nodeEvents, s.compacted = nil, s.revision
}

func (s *apiServer) dropWatches() {
	s.tracef("watches dropped")
	for _, w := range s.watches {
		w.cancel()
	}
}

func (s *apiServer) openWatches() []*nodeWatch {
	s.watches = slices.DeleteFunc(s.watches, func(w *nodeWatch) bool { return w.ctx.Err() != nil })
	return s.watches
}

func (s *apiServer) watchNodes(client string, r *http.Request) *nodeWatch {
	from, _ := strconv.Atoi(r.URL.Query().Get("resourceVersion"))
	seconds, _ := strconv.Atoi(r.URL.Query().Get("timeoutSeconds"))
	w := &nodeWatch{server: s, client: client, wake: make(chan struct{}, 1)}
	w.ctx, w.cancel = context.WithTimeout(r.Context(), cmp.Or(time.Duration(seconds)*time.Second, time.Hour))
	if from > 0 { // the first event arrives after the response header
		w.stalledUntil = time.Now().Add(100 * time.Millisecond)
	}
	if from < s.compacted { // reported in the stream, after HTTP 200
		w.send(mustMarshal(object{"type": watch.Error, "object": statusOf(apierrors.NewResourceExpired("too old resource version"))}))
		return w
	}
	for _, event := range s.nodeEvents {
		if event.revision > from {
			w.send(event.content)
		}
	}
	s.watches = append(s.watches, w)
	return w
}

func (w *nodeWatch) send(content []byte) {
	w.pending.Write(content)
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

func (w *nodeWatch) Read(p []byte) (int, error) {
	w.server.mu.Lock()
	defer w.server.mu.Unlock()
	for w.ctx.Err() == nil {
		var resume <-chan time.Time
		if stall := time.Until(w.stalledUntil); stall > 0 {
			resume = time.After(stall)
		} else if w.pending.Len() > 0 {
			return w.pending.Read(p)
		}
		w.server.unlocked(func() {
			select {
			case <-w.ctx.Done():
			case <-w.wake:
			case <-resume:
			}
		})
	}
	return 0, io.EOF
}

func (w *nodeWatch) Close() error {
	w.cancel()
	return nil
}
