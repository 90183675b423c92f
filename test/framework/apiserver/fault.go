package apiserver

import (
	"encoding/json"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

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
	// DateOffset is added to the Date header of the response, as by a proxy whose clock is wrong.
	DateOffset time.Duration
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

// Times returns a FaultFunc that injects only the first n faults that fn selects. Requests for which fn returns nil do
// not count.
func (fn FaultFunc) Times(n int) FaultFunc {
	var selected atomic.Int64
	return func(r *http.Request) *Fault {
		fault := fn(r)
		if fault == nil {
			return nil
		}
		count := selected.Add(1)
		if count > int64(n) {
			return nil
		}
		return fault
	}
}

// StatusFault responds with a Status object, as the API server does for an error.
func StatusFault(code int, reason metav1.StatusReason, message string) *Fault {
	return newStatusFault(code, reason, message, nil)
}

// newStatusFault returns a fault that responds with a failure Status as JSON. details may be nil.
func newStatusFault(code int, reason metav1.StatusReason, message string, details *metav1.StatusDetails) *Fault {
	body, err := json.Marshal(metav1.Status{
		TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Status"},
		Status:   metav1.StatusFailure,
		Code:     int32(code),
		Reason:   reason,
		Message:  message,
		Details:  details,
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
	path, ok := parseResourcePath(r.URL.Path)
	if !ok {
		return r.Method + " " + r.URL.Path
	}

	class := kubernetesVerb(r, path) + " " + path.resource
	if path.group != "" {
		class += "." + path.group
	}
	if path.subresource != "" {
		class += "/" + path.subresource
	}
	return class
}

// resourcePath holds the parts of a URL path that determine the class of a resource request.
type resourcePath struct {
	group        string // empty for the core group
	resource     string
	subresource  string
	isCollection bool // the path does not name an object
}

// parseResourcePath parses the URL path of a resource request. It returns false for any other path, such as /version or
// a discovery endpoint.
func parseResourcePath(urlPath string) (resourcePath, bool) {
	var path resourcePath
	segments := strings.Split(strings.Trim(urlPath, "/"), "/")
	switch {
	case len(segments) > 2 && segments[0] == "api": // /api/VERSION/...
		segments = segments[2:]
	case len(segments) > 3 && segments[0] == "apis": // /apis/GROUP/VERSION/...
		path.group = segments[1]
		segments = segments[3:]
	default:
		return resourcePath{}, false
	}

	// Strip namespaces/NAME from the path of a namespaced resource, but not from a subresource of the Namespace itself.
	if len(segments) > 2 && segments[0] == "namespaces" {
		isNamespaceSubresource := segments[2] == "status" || segments[2] == "finalize"
		if !isNamespaceSubresource {
			segments = segments[2:]
		}
	}

	// The remaining segments are RESOURCE[/NAME[/SUBRESOURCE]].
	path.resource = segments[0]
	path.isCollection = len(segments) == 1
	if len(segments) > 2 {
		path.subresource = segments[2]
	}
	return path, true
}

// kubernetesVerb returns the uppercase API verb of a resource request, such as LIST for a GET of a collection.
func kubernetesVerb(r *http.Request, path resourcePath) string {
	switch {
	case r.Method == http.MethodGet && path.isCollection:
		if watch := r.URL.Query().Get("watch"); watch == "true" || watch == "1" {
			return "WATCH"
		}
		return "LIST"
	case r.Method == http.MethodPost:
		return "CREATE"
	case r.Method == http.MethodPut:
		return "UPDATE"
	case r.Method == http.MethodDelete && path.isCollection:
		return "DELETECOLLECTION"
	default:
		return r.Method
	}
}
