package agentfleet

import (
	"io"
	"net/http"
	"strings"
	"sync"
)

// Stats counts selected API requests of all agents.
type Stats struct {
	// OpenWatches is the number of Node watches that are open now.
	OpenWatches int
	// TotalWatches is the number of Node watches opened so far.
	TotalWatches int
	// FirstRosterLoads is the number of agents that listed all EndpointSlices for the first time. Each agent does so
	// once, at a random time after it starts.
	FirstRosterLoads int
}

// Stats returns the current counts.
func (f *Fleet) Stats() Stats {
	f.stats.mu.Lock()
	defer f.stats.mu.Unlock()
	return f.stats.current
}

// statsRecorder guards the Stats that all agents update.
type statsRecorder struct {
	mu      sync.Mutex
	current Stats // guarded by mu
}

func (r *statsRecorder) recordWatchOpened() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.current.OpenWatches++
	r.current.TotalWatches++
}

func (r *statsRecorder) recordWatchClosed() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.current.OpenWatches--
}

// recordFirstSliceList increments Stats.FirstRosterLoads, which counts each agent's first list of all EndpointSlices.
func (r *statsRecorder) recordFirstSliceList() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.current.FirstRosterLoads++
}

// countingTransport records the requests of one agent.
type countingTransport struct {
	next           http.RoundTripper
	recorder       *statsRecorder
	firstSliceList sync.Once
}

// RoundTrip forwards a request. It counts two kinds of requests:
//   - The agent's first list of all EndpointSlices.
//   - Node watches. A watch counts as open until its response body is closed.
func (t *countingTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	query := req.URL.Query()
	// An agent that joins the gossip also lists EndpointSlices, but with limit=1, and stops once it has found peers.
	listsAllSlices := strings.HasSuffix(req.URL.Path, "/endpointslices") && query.Get("limit") != "1"
	watchesNodes := req.URL.Path == "/api/v1/nodes" && query.Has("watch")

	if listsAllSlices {
		t.firstSliceList.Do(t.recorder.recordFirstSliceList)
	}
	resp, err := t.next.RoundTrip(req)
	if err == nil && watchesNodes {
		t.recorder.recordWatchOpened()
		resp.Body = &watchBody{ReadCloser: resp.Body, onClose: sync.OnceFunc(t.recorder.recordWatchClosed)}
	}
	return resp, err
}

// watchBody is a response body that calls onClose when it is closed.
type watchBody struct {
	io.ReadCloser
	onClose func()
}

// Close closes the body, and then records that the watch has ended.
func (b *watchBody) Close() error {
	defer b.onClose()
	return b.ReadCloser.Close()
}
