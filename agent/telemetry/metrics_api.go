package telemetry

import (
	"net/http"
	"strconv"

	"github.com/prometheus/client_golang/prometheus"
)

// InstrumentTransport wraps a transport to count its API requests.
func (m *Metrics) InstrumentTransport(next http.RoundTripper) http.RoundTripper {
	return countingTransport{RoundTripper: next, requests: m.requests}
}

type countingTransport struct {
	http.RoundTripper
	requests *prometheus.CounterVec
}

func (t countingTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	response, err := t.RoundTripper.RoundTrip(request)
	code := "none"
	if err == nil {
		code = strconv.Itoa(response.StatusCode)
	}
	t.requests.WithLabelValues(request.Method, code).Inc()
	return response, err
}

// WrappedRoundTripper lets client-go close the idle connections of the underlying transport.
func (t countingTransport) WrappedRoundTripper() http.RoundTripper { return t.RoundTripper }
