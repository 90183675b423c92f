package noderecovery

import (
	"net/http"
	"time"
)

// serverNow returns the API server's time, or zero if it is unknown.
func (r *Recovery) serverNow() time.Time {
	offset := r.clockOffset.Load()
	if offset == nil {
		return time.Time{}
	}
	return r.Now().Add(-*offset)
}

// trackServerClock updates r.clockOffset from the Date header of each response, assuming that the server wrote it halfway
// through the request. A missing or invalid header makes the server's time unknown.
func (r *Recovery) trackServerClock(next http.RoundTripper) http.RoundTripper {
	return roundTripper(func(req *http.Request) (*http.Response, error) {
		sent := r.Now()
		resp, err := next.RoundTrip(req)
		if err != nil {
			return nil, err
		}
		if date, err := http.ParseTime(resp.Header.Get("Date")); err != nil {
			r.clockOffset.Store(nil)
		} else {
			offset := sent.Add(r.Now().Sub(sent) / 2).Sub(date)
			r.clockOffset.Store(&offset)
		}
		return resp, nil
	})
}

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }
