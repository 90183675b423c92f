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
	// PeakWatches is the maximum of OpenWatches, and TotalWatches the number of Node watches opened.
	PeakWatches, TotalWatches int
	// FirstRosterLoads is the number of agents that listed all EndpointSlices for the first time. Each agent does so
	// once, at a random time after it starts.
	FirstRosterLoads int
}

// Stats returns the counts since the last ResetStats.
func (f *Fleet) Stats() (stats Stats) {
	f.stats.update(func(s *Stats) { stats = *s })
	return stats
}

// ResetStats starts a new measurement. Open watches count toward its peak.
func (f *Fleet) ResetStats() {
	f.stats.update(func(s *Stats) { *s = Stats{OpenWatches: s.OpenWatches, PeakWatches: s.OpenWatches} })
}

// statsRecorder guards the Stats that all agents update.
type statsRecorder struct {
	mu    sync.Mutex
	stats Stats
}

func (r *statsRecorder) update(fn func(*Stats)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	fn(&r.stats)
}

// countingTransport records the requests of one agent.
type countingTransport struct {
	next       http.RoundTripper
	recorder   *statsRecorder
	rosterOnce sync.Once
}

func (t *countingTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	query := req.URL.Query()
	if strings.HasSuffix(req.URL.Path, "/endpointslices") && query.Get("limit") != "1" { // joining reads one slice
		t.rosterOnce.Do(func() { t.recorder.update(func(s *Stats) { s.FirstRosterLoads++ }) })
	}
	resp, err := t.next.RoundTrip(req)
	if err == nil && req.URL.Path == "/api/v1/nodes" && query.Has("watch") {
		t.recorder.update(func(s *Stats) {
			s.OpenWatches++
			s.TotalWatches++
			s.PeakWatches = max(s.PeakWatches, s.OpenWatches)
		})
		resp.Body = &watchBody{resp.Body, sync.OnceFunc(func() { t.recorder.update(func(s *Stats) { s.OpenWatches-- }) })}
	}
	return resp, err
}

// watchBody is a response body that calls onClose when it is closed.
type watchBody struct {
	io.ReadCloser
	onClose func()
}

func (b *watchBody) Close() error {
	defer b.onClose()
	return b.ReadCloser.Close()
}
