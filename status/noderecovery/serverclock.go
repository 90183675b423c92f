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

// wrapTransport observes the Date header of each response. Requests must not be concurrent.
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

// observeDate updates the offset, assuming that the server generated the Date header halfway through the request.
func (c *serverClock) observeDate(date string, sent, received time.Time) {
	at, err := http.ParseTime(date)
	c.known = err == nil
	if c.known {
		c.offset = sent.Add(received.Sub(sent) / 2).Sub(at)
	}
}

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }
