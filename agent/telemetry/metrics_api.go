package telemetry

import (
	"net/http"
	"strconv"
	"strings"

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
	t.requests.WithLabelValues(verbOf(request), code).Inc()
	return response, err
}

// WrappedRoundTripper lets client-go close the idle connections of the underlying transport.
func (t countingTransport) WrappedRoundTripper() http.RoundTripper { return t.RoundTripper }

// verbOf returns the RBAC verb of a request.
func verbOf(r *http.Request) string {
	switch r.Method {
	case http.MethodPost:
		return "create"
	case http.MethodPut:
		return "update"
	case http.MethodPatch:
		return "patch"
	case http.MethodDelete:
		return "delete"
	}

	// The three verbs for reading all use GET.
	switch {
	case r.URL.Query().Has("watch"):
		return "watch"
	case isCollection(r.URL.Path):
		return "list"
	}
	return "get"
}

// isCollection reports whether path names a collection, such as /api/v1/nodes or
// /apis/GROUP/VERSION/namespaces/NAMESPACE/RESOURCE.
func isCollection(path string) bool {
	segments := strings.Split(strings.Trim(path, "/"), "/")
	switch {
	case len(segments) > 2 && segments[0] == "api":
		segments = segments[2:] // drop api/VERSION
	case len(segments) > 3 && segments[0] == "apis":
		segments = segments[3:] // drop apis/GROUP/VERSION
	default:
		return false
	}
	// A collection is either RESOURCE or namespaces/NAMESPACE/RESOURCE.
	return len(segments) == 1 || (len(segments) == 3 && segments[0] == "namespaces")
}
