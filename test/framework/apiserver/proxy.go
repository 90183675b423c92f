package apiserver

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"
)

// Proxy is a plain HTTP proxy for an API server that records requests and injects faults. It replaces the client's
// credentials with its own, but forwards impersonation headers. It is safe for concurrent use.
type Proxy struct {
	url     string
	server  *http.Server
	forward *httputil.ReverseProxy
	serving sync.WaitGroup

	faultMu sync.Mutex // serializes the calls of the FaultFunc

	mu       sync.Mutex // guards the following fields, and the Requests that they point to
	closed   bool
	fault    FaultFunc
	limits   map[string]metav1.ListOptions   // by request class; see Limit
	requests []*Request                      // since the last Reset
	active   map[*Request]context.CancelFunc // requests in flight
}

// Request is the record of a proxied request.
type Request struct {
	Class     string // see Class
	Method    string
	Path      string
	Query     url.Values
	UserAgent string
	Body      string // of the request
	Done      bool   // the request is no longer in flight
}

// Proxy starts a proxy for the server, and closes it when the test ends.
func (s *Server) Proxy(t testing.TB) *Proxy {
	t.Helper()
	p, err := NewProxy(s.Config())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	return p
}

// NewProxy starts a proxy for any upstream; most tests use Server.Proxy. The caller must call Close.
func NewProxy(upstream *rest.Config) (*Proxy, error) {
	transport, err := rest.TransportFor(upstream)
	if err != nil {
		return nil, fmt.Errorf("create the proxy's transport: %w", err)
	}
	target, err := url.Parse(upstream.Host)
	if err != nil {
		return nil, fmt.Errorf("parse the API server's address: %w", err)
	}
	listener, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("listen for the proxy: %w", err)
	}

	p := &Proxy{
		url:     "http://" + listener.Addr().String(),
		forward: newReverseProxy(target, transport),
		limits:  map[string]metav1.ListOptions{},
		active:  map[*Request]context.CancelFunc{},
	}
	p.server = &http.Server{Handler: p, ErrorLog: discardLog}
	p.serving.Go(func() { p.server.Serve(listener) })
	return p, nil
}

// discardLog silences net/http, which would otherwise log every aborted connection.
var discardLog = log.New(io.Discard, "", 0)

// newReverseProxy returns a handler that forwards requests to the target URL. The transport supplies the credentials.
// The handler applies the Fault from each request's context to the response.
func newReverseProxy(target *url.URL, transport http.RoundTripper) *httputil.ReverseProxy {
	return &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(target)
			r.Out.Header.Del("Authorization") // the transport does not replace an existing header
		},
		Transport:      transport,
		FlushInterval:  -1, // forward watch events immediately
		ErrorLog:       discardLog,
		ModifyResponse: applyResponseFault,
		// Abort the connection. The default 502 would be a response that the server never sent.
		ErrorHandler: func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) },
	}
}

// Close stops the proxy, aborts the requests in flight, and waits for their handlers.
func (p *Proxy) Close() {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()
	p.server.Close()
	p.CutConnections()
	p.serving.Wait()
}

// Config returns a client configuration for the proxy, with administrator access and no rate limit.
func (p *Proxy) Config() *rest.Config { return &rest.Config{Host: p.url, QPS: -1} }

// As is like Server.As, but connects through the proxy.
func (p *Proxy) As(user string) *rest.Config { return impersonate(p.Config(), user) }

// Kubeconfig writes Config to a temporary file and returns its path.
func (p *Proxy) Kubeconfig(t testing.TB) string {
	t.Helper()
	return WriteKubeconfig(t, p.Config())
}

// SetFault sets the function that selects faults for subsequent requests. nil disables fault injection.
func (p *Proxy) SetFault(fn FaultFunc) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.fault = fn
}

// Limit adds the label and field selectors of opts to all later lists and watches of a resource, such as "nodes" or
// "sweepreports.unstale.dev". It lets a parallel test hide the objects of other tests from its client, although a GET by
// name still finds them. A second call for a resource replaces the first. Proxy.Requests shows the query that the client sent.
func (p *Proxy) Limit(resource string, opts metav1.ListOptions) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.limits["LIST "+resource], p.limits["WATCH "+resource] = opts, opts
}

// applyLimit adds the selectors from Limit to those of a request.
func (p *Proxy) applyLimit(r *http.Request) {
	p.mu.Lock()
	opts, ok := p.limits[Class(r)]
	p.mu.Unlock()
	if !ok {
		return
	}
	query := r.URL.Query()
	query.Set("labelSelector", strings.Trim(query.Get("labelSelector")+","+opts.LabelSelector, ","))
	query.Set("fieldSelector", strings.Trim(query.Get("fieldSelector")+","+opts.FieldSelector, ","))
	r.URL.RawQuery = query.Encode()
}

// CutConnections aborts all requests in flight, including watches.
func (p *Proxy) CutConnections() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, cancel := range p.active {
		cancel()
	}
}

// Requests returns a snapshot of the requests since the last Reset, in order of arrival. It includes requests that are
// still in flight.
func (p *Proxy) Requests() []Request {
	p.mu.Lock()
	defer p.mu.Unlock()
	out := make([]Request, len(p.requests))
	for i, r := range p.requests {
		out[i] = *r
	}
	return out
}

// Matching returns the recorded requests of a class. See Class.
func (p *Proxy) Matching(class string) []Request {
	var out []Request
	for _, r := range p.Requests() {
		if r.Class == class {
			out = append(out, r)
		}
	}
	return out
}

// Counts returns the number of recorded requests by class.
func (p *Proxy) Counts() map[string]int {
	counts := map[string]int{}
	for _, r := range p.Requests() {
		counts[r.Class]++
	}
	return counts
}

// Reset discards the recorded requests.
func (p *Proxy) Reset() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.requests = nil
}

// ServeHTTP records a request and applies its fault. Unless the fault prevents it, the request is then forwarded to the
// API server. Panicking with http.ErrAbortHandler makes net/http close the connection without a response.
func (p *Proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	r = r.WithContext(ctx)

	// net/http only detects a disconnected client after the body has been read. Test bodies are small.
	body, err := io.ReadAll(r.Body)
	if err != nil {
		panic(http.ErrAbortHandler)
	}

	record := newRequestRecord(r, body)
	faultFunc, ok := p.startRequest(record, cancel)
	if !ok {
		panic(http.ErrAbortHandler)
	}
	defer p.finishRequest(record)

	fault := p.selectFault(faultFunc, r)
	if fault.Before != nil {
		fault.Before(r)
	}
	switch {
	case fault.Hang:
		<-ctx.Done()
		panic(http.ErrAbortHandler)
	case fault.Drop:
		panic(http.ErrAbortHandler)
	case fault.Status != 0:
		fault.Respond(w)
	default:
		p.applyLimit(r)
		// Restore the consumed body, and pass the fault on to applyResponseFault.
		r.Body = io.NopCloser(bytes.NewReader(body))
		r.ContentLength = int64(len(body))
		faultCtx := context.WithValue(ctx, faultKey{}, fault)
		p.forward.ServeHTTP(w, r.WithContext(faultCtx))
	}
}

// newRequestRecord returns the record of a request that is in flight.
func newRequestRecord(r *http.Request, body []byte) *Request {
	return &Request{
		Class:     Class(r),
		Method:    r.Method,
		Path:      r.URL.Path,
		Query:     r.URL.Query(),
		UserAgent: r.UserAgent(),
		Body:      string(body),
	}
}

// startRequest records a request as in flight, so that CutConnections can cancel it and Close waits for it. It returns
// the current FaultFunc, which may be nil. If the proxy is closed, it records nothing and returns false. Otherwise, the
// caller must call finishRequest.
func (p *Proxy) startRequest(record *Request, cancel context.CancelFunc) (FaultFunc, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, false
	}
	p.serving.Add(1)
	p.requests = append(p.requests, record)
	p.active[record] = cancel
	return p.fault, true
}

// finishRequest marks a request as no longer in flight.
func (p *Proxy) finishRequest(record *Request) {
	p.mu.Lock()
	record.Done = true
	delete(p.active, record)
	p.mu.Unlock()

	p.serving.Done()
}

// selectFault returns the fault that fn selects for a request. If fn is nil or selects none, it returns an empty Fault,
// which has no effect. The calls of fn are serialized, as FaultFunc promises.
func (p *Proxy) selectFault(fn FaultFunc, r *http.Request) *Fault {
	if fn == nil {
		return &Fault{}
	}
	p.faultMu.Lock()
	defer p.faultMu.Unlock()
	if fault := fn(r); fault != nil {
		return fault
	}
	return &Fault{}
}

// faultKey is the context key of a request's Fault.
type faultKey struct{}

// applyResponseFault applies the parts of a Fault that follow the response of the server. If it returns an error,
// the reverse proxy closes the client's connection.
func applyResponseFault(resp *http.Response) error {
	fault := resp.Request.Context().Value(faultKey{}).(*Fault)
	if fault.After != nil {
		fault.After(resp.Request, resp.StatusCode)
		if err := resp.Request.Context().Err(); err != nil {
			return err // the client has disconnected
		}
	}
	if fault.DateOffset != 0 {
		resp.Header.Set("Date", time.Now().Add(fault.DateOffset).UTC().Format(http.TimeFormat))
	}
	if fault.DropResponse {
		return errors.New("injected fault: response dropped")
	}
	if fault.Truncate {
		resp.Body = &truncatedBody{ReadCloser: resp.Body, remaining: fault.TruncateAfter}
	}
	return nil
}

// truncatedBody is a response body that fails after a number of bytes.
type truncatedBody struct {
	io.ReadCloser
	remaining int64
}

// Read passes on up to b.remaining more bytes of the body, and then fails.
func (b *truncatedBody) Read(buf []byte) (int, error) {
	if b.remaining <= 0 {
		return 0, errors.New("injected fault: response truncated")
	}
	if int64(len(buf)) > b.remaining {
		buf = buf[:b.remaining]
	}
	n, err := b.ReadCloser.Read(buf)
	b.remaining -= int64(n)
	return n, err
}
