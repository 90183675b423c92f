package noderecovery

import (
	"net/http"
	"time"
)

// serverClock tracks how far the local clock is ahead of the API server's.
type serverClock struct {
	offset time.Duration
	known  bool
}

// wrapTransport returns a transport that updates the clock from the Date header of each response. now returns the local
// time. The clock has no lock, so requests must not be concurrent.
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

// observeDate updates the clock's offset from a response's Date header. The arguments sent and received are the local
// start and end times of the request. observeDate assumes that the server wrote the header halfway between these times.
// A missing or invalid header makes the server's time unknown.
func (c *serverClock) observeDate(date string, sent, received time.Time) {
	serverTime, err := http.ParseTime(date)
	if err != nil {
		c.known = false
		return
	}
	midpoint := sent.Add(received.Sub(sent) / 2)
	c.offset = midpoint.Sub(serverTime)
	c.known = true
}

// roundTripper adapts a function to http.RoundTripper.
type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }
