package noderecovery

import (
	"net/http"
	"sync/atomic"
	"time"
)

// serverClock tracks how far the local clock is ahead of the API server's. It is safe for concurrent use.
type serverClock struct {
	offset atomic.Pointer[time.Duration] // nil while the server's time is unknown
}

// serverTime converts a local time to the API server's time. It returns zero if the server's time is unknown.
func (c *serverClock) serverTime(local time.Time) time.Time {
	offset := c.offset.Load()
	if offset == nil {
		return time.Time{}
	}
	return local.Add(-*offset)
}

// wrapTransport returns a transport that updates the clock from each response's Date header. now returns the local time.
func (c *serverClock) wrapTransport(next http.RoundTripper, now func() time.Time) http.RoundTripper {
	return roundTripper(func(r *http.Request) (*http.Response, error) {
		sent := now()
		resp, err := next.RoundTrip(r)
		if err == nil {
			c.observeDate(resp.Header.Get("Date"), sent, now())
		}
		return resp, err
	})
}

// observeDate updates the offset from a Date header, assuming that the server wrote the header halfway between the local
// times sent and received. A missing or invalid header makes the server's time unknown.
func (c *serverClock) observeDate(date string, sent, received time.Time) {
	serverTime, err := http.ParseTime(date)
	if err != nil {
		c.offset.Store(nil)
		return
	}
	midpoint := sent.Add(received.Sub(sent) / 2)
	offset := midpoint.Sub(serverTime)
	c.offset.Store(&offset)
}

// roundTripper adapts a function to http.RoundTripper.
type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }
