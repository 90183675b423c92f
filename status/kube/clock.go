package kube

import (
	"encoding/json"
	"net/http"
	"sync"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// datePrecision is that of the Date header, and of the times in an object's metadata.
const datePrecision = time.Second

// Time is one moment by two clocks: the local one, and the API server's, as the Date header of its responses shows it. Either
// can be wrong, because a proxy can write that header, so each use takes the clock whose error is harmless:
//
//   - Grace periods, holds and other waits use only Local, because the other clock can jump. So do the ages of pods and deletions in
//     kernel scrubbing and in a scan.
//   - A deleted Node, or a drop in their number, is dated by Later. Agents pass that time on unchanged, unless it is over ten minutes ahead.
//   - The age of a reported deletion, and the expiry of a Lease, are measured by Earlier.
//   - A heartbeat or a shutdown request is recent if either clock says so; see Nearest.
//   - Heartbeats, results and undo records are dated by Server, unless the time in the SweepReport's managedFields shows that the local
//     clock is right.
//   - Node recovery uses Server, and does nothing without a Date header.
type Time struct {
	Local time.Time
	// Offset is how far the API server's clock is ahead. It is zero if the clocks agree to a second, or if that is unknown.
	Offset time.Duration
}

// Server returns the time by the API server's clock, or Local if that is unknown.
func (t Time) Server() time.Time { return t.Local.Round(0).Add(t.Offset) }

// Earlier returns the time by the clock that is behind. An age that is measured by it is not too high.
func (t Time) Earlier() time.Time { return t.Local.Round(0).Add(min(t.Offset, 0)) }

// Later returns the time by the clock that is ahead. An event that is dated by it does not seem too old.
func (t Time) Later() time.Time { return t.Local.Round(0).Add(max(t.Offset, 0)) }

// Nearest returns the time by the clock that is closer to another process's timestamp, which is recent if either clock says so.
func (t Time) Nearest(timestamp time.Time) time.Time {
	if timestamp.After(t.Earlier().Add(t.Offset.Abs() / 2)) {
		return t.Later()
	}
	return t.Earlier()
}

// Now returns the current time. It sends no request, but relies on the earlier responses to this client. A nil Client knows
// only the local clock.
func (c *Client) Now() Time {
	if c == nil {
		return Time{Local: time.Now()}
	}
	now, _ := c.clock.now()
	return now
}

// ServerTime returns the current time by the API server's clock, or zero if the last response had no Date header.
func (c *Client) ServerTime() time.Time {
	if now, isKnown := c.clock.now(); isKnown {
		return now.Server()
	}
	return time.Time{}
}

// Timestamp returns the current time for a record that other processes read. It follows the API server's clock, which they
// share, unless the client's last write of a SweepReport has shown that the local clock is right and the Date header is not.
func (c *Client) Timestamp() time.Time {
	now := c.Now()
	c.clock.mu.Lock()
	defer c.clock.mu.Unlock()
	if c.clock.isLocalRight {
		now.Offset = 0
	}
	return now.Server()
}

// serverClock estimates the API server's time from its responses.
type serverClock struct {
	mu sync.Mutex
	// The server's clock showed serverTime at localTime. The estimate advances with the monotonic clock, so that setting the
	// local one does not change it. Both are zero while the server's time is unknown.
	serverTime, localTime time.Time
	isLocalRight          bool
}

func (c *serverClock) now() (now Time, isKnown bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now.Local = time.Now()
	if c.serverTime.IsZero() {
		return now, false
	}
	if offset := c.estimateLocked(now.Local).Sub(now.Local); offset.Abs() >= datePrecision {
		now.Offset = offset
	}
	return now, true
}

func (c *serverClock) estimateLocked(local time.Time) time.Time {
	return c.serverTime.Add(local.Sub(c.localTime))
}

// span is the range of times that the API server's clock can show when a response arrives.
type span struct{ earliest, latest time.Time }

// spanOf takes a time that the server has written at some point of a request, without its fraction of a second.
func spanOf(written, sent, received time.Time) span {
	return span{earliest: written, latest: written.Add(datePrecision + received.Sub(sent))}
}

func (s span) contains(t time.Time) bool { return !t.Before(s.earliest) && !t.After(s.latest) }

// observeDate corrects the estimate only if the header rules it out, and then stays as close to the local clock as it can.
func (c *serverClock) observeDate(header string, sent, received time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	date, err := http.ParseTime(header)
	if err != nil {
		c.serverTime, c.localTime = time.Time{}, time.Time{}
		return
	}
	possible := spanOf(date, sent, received)
	switch {
	case !c.serverTime.IsZero() && possible.contains(c.estimateLocked(received)):
	case received.Before(possible.earliest):
		c.serverTime, c.localTime = possible.earliest, received
	case received.After(possible.latest):
		c.serverTime, c.localTime = possible.latest, received
	default:
		c.serverTime, c.localTime = received.Round(0), received
	}
}

// observeWrite takes the response to a write. The API server has put its own time in managedFields, which no proxy changes.
func (c *serverClock) observeWrite(response []byte, sent, received time.Time) {
	var written metav1.PartialObjectMetadata
	_ = json.Unmarshal(response, &written) // a response without a valid time confirms nothing
	var latest time.Time
	for _, entry := range written.ManagedFields {
		if entry.Time != nil && entry.Time.After(latest) {
			latest = entry.Time.Time
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isLocalRight = spanOf(latest, sent, received).contains(received)
}

// clockTransport passes the Date header of each response to a serverClock.
type clockTransport struct {
	next  http.RoundTripper
	clock *serverClock
}

func (t clockTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	sent := time.Now()
	resp, err := t.next.RoundTrip(req)
	if err == nil && resp.StatusCode < http.StatusInternalServerError { // a load balancer answers for a server that is down
		t.clock.observeDate(resp.Header.Get("Date"), sent, time.Now())
	}
	return resp, err
}

// WrappedRoundTripper lets client-go cancel requests and close idle connections.
func (t clockTransport) WrappedRoundTripper() http.RoundTripper { return t.next }
