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

// setNode creates or deletes a Node, and sends the event to all open watches. It returns false, and does nothing, if
// the Node is already in that state.
func (s *apiServer) setNode(name string, exists bool) bool {
	node, existed := s.nodes[name]
	if exists == existed {
		return false
	}

	var eventType watch.EventType
	if exists {
		eventType = watch.Added
		node = &nodeObject{}
		node.ObjectMeta = s.newMeta("", name)
		node.CreationTimestamp = metav1.NewTime(s.now())
		node.Kind = "PartialObjectMetadata"
		node.APIVersion = "meta.k8s.io/v1"
		s.nodes[name] = node
	} else {
		node.ResourceVersion = s.nextRevision()
		eventType = watch.Deleted
		delete(s.nodes, name)
	}

	s.sendEvent(eventType, node)
	return true
}

func (s *apiServer) sendEvent(eventType watch.EventType, node *nodeObject) {
	s.tracef("Node %s %s", node.Name, eventType)
	event := nodeEvent{revision: s.revision, content: mustMarshal(object{"type": eventType, "object": node})}
	s.nodeEvents = append(s.nodeEvents, event)
	for _, w := range s.openWatches() {
		w.send(event.content)
	}
}

func (s *apiServer) createNode(name string) { s.setNode(name, true) }
func (s *apiServer) deleteNode(name string) { s.setNode(name, false) }

// compact discards the event history, so that resuming from any earlier revision fails.
func (s *apiServer) compact() {
	revision := s.nextRevision()
	s.tracef("compacted at revision %s", revision)
	s.nodeEvents = nil
	s.compacted = s.revision
}

// dropWatches closes all watches, as a broken connection does.
func (s *apiServer) dropWatches() {
	s.tracef("watches dropped")
	for _, w := range s.watches {
		w.cancel()
	}
}

// openWatches returns the watches that are still open, and forgets the others.
func (s *apiServer) openWatches() []*nodeWatch {
	s.watches = slices.DeleteFunc(s.watches, func(w *nodeWatch) bool { return w.ctx.Err() != nil })
	return s.watches
}

// watchNodes starts a watch that first replays the events after the requested resourceVersion. If that revision has
// been compacted, the watch delivers only an error event. The watch ends after the request's timeoutSeconds, which
// defaults to an hour.
func (s *apiServer) watchNodes(client string, r *http.Request) *nodeWatch {
	from, _ := strconv.Atoi(r.URL.Query().Get("resourceVersion"))
	seconds, _ := strconv.Atoi(r.URL.Query().Get("timeoutSeconds"))
	w := &nodeWatch{server: s, client: client, wake: make(chan struct{}, 1)}
	timeout := cmp.Or(time.Duration(seconds)*time.Second, time.Hour)
	w.ctx, w.cancel = context.WithTimeout(r.Context(), timeout)

	if from > 0 { // the first event arrives after the response header
		w.stalledUntil = time.Now().Add(100 * time.Millisecond)
	}
	if from < s.compacted { // reported in the stream, after HTTP 200
		expired := statusOf(apierrors.NewResourceExpired("too old resource version"))
		w.send(mustMarshal(object{"type": watch.Error, "object": expired}))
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

// send queues an encoded event, and wakes up a blocked Read.
func (w *nodeWatch) send(content []byte) {
	w.pending.Write(content)
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// Read blocks until events are queued and the watch is not stalled. It returns io.EOF once the watch is closed, even if
// events are still queued.
func (w *nodeWatch) Read(p []byte) (int, error) {
	w.server.mu.Lock()
	defer w.server.mu.Unlock()
	for w.ctx.Err() == nil {
		var resume <-chan time.Time // nil, and so never ready, unless the watch is stalled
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
