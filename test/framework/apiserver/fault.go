package apiserver

import (
	"encoding/json"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// Fault describes how a Proxy interferes with one request. The fields take effect in order. The zero value does
// nothing.
type Fault struct {
	// Before is called before the request is forwarded. Use it to simulate a concurrent write by another client.
	Before func(*http.Request)
	// Hang blocks until the client cancels the request. The request is not forwarded.
	Hang bool
	// Drop closes the connection. The request is not forwarded.
	Drop bool
	// Status, if nonzero, is returned with Header and Body. The request is not forwarded.
	Status int
	Header http.Header
	Body   string
	// After is called when the server's response headers arrive, before the client receives them. If it blocks until the
	// request's context is done, the client times out although the server has processed the request.
	After func(r *http.Request, status int)
	// DropResponse closes the connection after the server has responded, so the client cannot know the result.
	DropResponse bool
	// Truncate closes the connection after TruncateAfter bytes of the response body.
	Truncate      bool
	TruncateAfter int64
}

// FaultFunc returns the fault for a request, or nil for none. A Proxy serializes the calls, so the function needs no
// lock for its own state, but must not wait for another request; use Fault.Before for that. The request body has
// already been consumed, and is available from Proxy.Requests.
type FaultFunc func(*http.Request) *Fault

// On applies f to all requests of a class, such as "PATCH nodes/status". See Class.
func On(class string, f *Fault) FaultFunc {
	return func(r *http.Request) *Fault {
		if Class(r) == class {
			return f
		}
		return nil
	}
}

// OnEach applies f to every request.
func OnEach(f *Fault) FaultFunc { return func(*http.Request) *Fault { return f } }

// Times limits fn to its first n faults.
func (fn FaultFunc) Times(n int) FaultFunc {
	var used atomic.Int64
	return func(r *http.Request) *Fault {
		f := fn(r)
		if f == nil || used.Add(1) > int64(n) {
			return nil
		}
		return f
	}
}

// StatusFault responds with a Status object, as the API server does for an error.
func StatusFault(code int, reason metav1.StatusReason, message string) *Fault {
	return newStatusFault(code, reason, message, nil)
}

func newStatusFault(code int, reason metav1.StatusReason, message string, details *metav1.StatusDetails) *Fault {
	body, err := json.Marshal(metav1.Status{
		TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Status"},
		Status:   metav1.StatusFailure, Code: int32(code), Reason: reason, Message: message, Details: details,
	})
	if err != nil {
		panic(err) // a Status can always be encoded
	}
	return &Fault{Status: code, Header: http.Header{"Content-Type": {"application/json"}}, Body: string(body)}
}

// RetryAfterFault is like StatusFault, but asks the client to retry after the given number of seconds, in both the
// Status and the Retry-After header.
func RetryAfterFault(code int, reason metav1.StatusReason, message string, seconds int32) *Fault {
	f := newStatusFault(code, reason, message, &metav1.StatusDetails{RetryAfterSeconds: seconds})
	f.Header.Set("Retry-After", strconv.Itoa(int(seconds)))
	return f
}

// PlainNotFound and HTMLNotFound are 404 responses that do not come from an API server, but for example from a
// misconfigured proxy or an ingress without a backend.
var (
	PlainNotFound = &Fault{
		Status: http.StatusNotFound,
		Header: http.Header{"Content-Type": {"text/plain; charset=utf-8"}}, Body: "404 page not found\n",
	}
	HTMLNotFound = &Fault{
		Status: http.StatusNotFound,
		Header: http.Header{"Content-Type": {"text/html"}},
		Body:   "<html><head><title>404 Not Found</title></head><body><center><h1>404 Not Found</h1></center></body></html>\n",
	}
)

// Class returns the uppercase Kubernetes verb of a request, followed by its resource, group and subresource, as in
// "LIST nodes" or "PATCH topologyawarepolicies.config.nri/status". For a non-resource request, it returns the HTTP
// method and the path, as in "GET /version".
func Class(r *http.Request) string {
	parts := strings.Split(strings.Trim(r.URL.Path, "/"), "/")
	var group string
	switch {
	case len(parts) > 2 && parts[0] == "api": // /api/VERSION/...
		parts = parts[2:]
	case len(parts) > 3 && parts[0] == "apis": // /apis/GROUP/VERSION/...
		group = "." + parts[1]
		parts = parts[3:]
	default:
		return r.Method + " " + r.URL.Path
	}
	// Strip the prefix of namespaced resources, but not the subresources of the Namespace itself.
	if parts[0] == "namespaces" && len(parts) > 2 && parts[2] != "status" && parts[2] != "finalize" {
		parts = parts[2:]
	}
	// The remaining parts are RESOURCE[/NAME[/SUBRESOURCE]].
	class := parts[0] + group
	if len(parts) > 2 {
		class += "/" + parts[2]
	}
	named := len(parts) > 1
	watch := r.URL.Query().Get("watch")
	verb := r.Method
	switch {
	case r.Method == http.MethodGet && !named && (watch == "true" || watch == "1"):
		verb = "WATCH"
	case r.Method == http.MethodGet && !named:
		verb = "LIST"
	case r.Method == http.MethodPost:
		verb = "CREATE"
	case r.Method == http.MethodPut:
		verb = "UPDATE"
	case r.Method == http.MethodDelete && !named:
		verb = "DELETECOLLECTION"
	}
	return verb + " " + class
}
