// Package kube bundles client-go's clients and adds the behavior that a garbage collector needs on top of them:
//
//   - Strict NotFound. client-go reports any HTTP 404 as NotFound, including one from a proxy or for an uninstalled CRD.
//   - Single-attempt writes. client-go retries on Retry-After, by which time the checks behind a removal are out of date.
//   - Raw and streaming reads. Entries are tested and restored byte for byte, and a page of objects can exceed 100 MB.
//   - The API server's time. Processes on different nodes compare their timestamps, and any one clock can be wrong.
package kube

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/go-logr/logr"
	authorizationv1 "k8s.io/api/authorization/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/transport"
	"k8s.io/client-go/util/flowcontrol"
	"k8s.io/klog/v2"

	"github.com/unstale/unstale/internal/deadline"
)

const (
	// qps and burst limit all requests of a Client. At client-go's default of 5 QPS, reading 3,000 resources would take
	// ten minutes.
	qps   = 100
	burst = 200
	// RequestTimeout is the default of Client.Timeout.
	RequestTimeout = 15 * time.Second
	// CheckTimeout is the timeout for a read that guards a write. It is short because earlier checks expire meanwhile.
	CheckTimeout = 2 * time.Second

	acceptMetadata     = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1"
	acceptMetadataList = "application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1," +
		"application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"
)

// Built-in resources that several packages read.
var (
	Nodes      = corev1.SchemeGroupVersion.WithResource("nodes")
	Namespaces = corev1.SchemeGroupVersion.WithResource("namespaces")
	Pods       = corev1.SchemeGroupVersion.WithResource("pods")
	DaemonSets = schema.GroupVersionResource{Group: "apps", Version: "v1", Resource: "daemonsets"}
)

// Client is a set of clients that share a connection and a rate limiter. It is safe for concurrent use. Errors wrap
// client-go's, so the apierrors predicates apply to them.
type Client struct {
	Dynamic  dynamic.Interface
	Metadata metadata.Interface

	rest         *rest.RESTClient
	config       *rest.Config
	clock        *serverClock
	timeout      time.Duration
	fieldManager string // if empty, the API server derives it from the user agent
	dryRun       bool
	unthrottled  bool
}

// NewClient returns a Client for config. It sends no requests. Unless config has a RateLimiter, the client is limited
// to 100 requests per second.
func NewClient(config *rest.Config, userAgent string) (*Client, error) {
	timeout := cmp.Or(config.Timeout, deadline.Of(RequestTimeout))
	config = rest.CopyConfig(config)
	config.UserAgent = userAgent
	config.Timeout = 0                        // it would also end watches
	config.WarningHandler = rest.NoWarnings{} // a scan reads deprecated resources that the user did not choose
	if config.RateLimiter == nil {
		config.RateLimiter = flowcontrol.NewTokenBucketRateLimiter(qps, burst)
	}
	if config.CAFile != "" { // other transports are never cloned, and can be http.DefaultTransport or the caller's own
		config.WrapTransport = transport.Wrappers(keepPings, config.WrapTransport)
	}
	clock := &serverClock{}
	config.Wrap(func(next http.RoundTripper) http.RoundTripper { return clockTransport{next: next, clock: clock} })

	httpClient, err := rest.HTTPClientFor(config)
	if err != nil {
		return nil, fmt.Errorf("create client for %s: %w", config.Host, err)
	}
	restClient, err := rest.UnversionedRESTClientForConfigAndClient(dynamic.ConfigFor(config), httpClient)
	if err != nil {
		return nil, fmt.Errorf("create client for %s: %w", config.Host, err)
	}
	dynamicClient, err := dynamic.NewForConfigAndClient(config, httpClient)
	if err != nil {
		return nil, err
	}
	metadataClient, err := metadata.NewForConfigAndClient(config, httpClient)
	if err != nil {
		return nil, err
	}
	return &Client{Dynamic: dynamicClient, Metadata: metadataClient, rest: restClient, config: config, clock: clock, timeout: timeout}, nil
}

// Config returns a copy of the client's configuration. Clients created from it share the rate limiter.
func (c *Client) Config() *rest.Config { return rest.CopyConfig(c.config) }

// Timeout returns the time limit for a single request, or for one page of a list. It is the Timeout of the client's
// configuration if that is set. Callers of Dynamic and Metadata must apply it themselves.
func (c *Client) Timeout() time.Duration { return c.timeout }

// Ref identifies an object, or a collection if Name is empty.
type Ref struct {
	Resource  schema.GroupVersionResource
	Namespace string
	Name      string
}

// String formats the reference for messages, for example "widgets.example.com w1 in namespace default".
func (r Ref) String() string {
	s := strings.TrimSpace(r.Resource.GroupResource().String() + " " + r.Name)
	if r.Namespace != "" {
		s += " in namespace " + r.Namespace
	}
	return s
}

// newRequest returns a request for the collection that contains ref. The request does not include ref.Name. References
// can come from untrusted owner references, so every path segment is validated, either here or by client-go.
func (c *Client) newRequest(method string, ref Ref) (*rest.Request, error) {
	if ref.Resource.Resource == "" { // the name would take its place and address a collection
		return nil, errors.New("resource must not be empty")
	}
	prefix, err := groupVersionPath(ref.Resource.GroupVersion())
	if err != nil {
		return nil, err
	}

	req := c.rest.Verb(method).
		AbsPath(prefix).
		NamespaceIfScoped(ref.Namespace, ref.Namespace != "").
		Resource(ref.Resource.Resource)
	if c.fieldManager != "" && (method == http.MethodPost || method == http.MethodPatch) {
		req.Param("fieldManager", c.fieldManager)
	}
	if c.dryRun {
		req.Param("dryRun", metav1.DryRunAll)
	}
	if c.unthrottled {
		req.Throttle(nil)
	}
	return req, nil
}

// groupVersionPath returns the URL prefix of an API version, or an error if gv is not a valid path.
func groupVersionPath(gv schema.GroupVersion) (string, error) {
	if gv.Version == "" || len(rest.IsValidPathSegmentName(gv.Group)) > 0 || len(rest.IsValidPathSegmentName(gv.Version)) > 0 {
		return "", fmt.Errorf("invalid API version %.100q", gv)
	}
	if gv.Group == "" {
		return "/api/" + gv.Version, nil
	}
	return "/apis/" + gv.String(), nil
}

// do sends a request for a single object and returns the response body. configure can modify the request before it is
// sent. The error of a failed request names the object, and works with IsNotFound.
func (c *Client) do(ctx context.Context, method string, ref Ref, configure func(*rest.Request)) ([]byte, error) {
	req, err := c.newRequest(method, ref)
	if err != nil {
		return nil, err
	}
	req.Name(ref.Name)
	configure(req)
	body, err := c.readResponse(ctx, req)
	return body, wrapError(strings.ToLower(method), ref, err)
}

func (c *Client) readResponse(ctx context.Context, req *rest.Request) ([]byte, error) {
	ctx, cancel := context.WithTimeout(WithoutLogging(ctx), c.timeout)
	defer cancel()
	result := req.Do(ctx)
	err := result.Error() // unlike Raw, Error decodes the server's Status
	if err == nil {
		return result.Raw()
	}

	// A NotFound in the body must not be taken as proof of a deletion if the HTTP status code contradicts it.
	var code int // client-go leaves it zero for a response that is not JSON
	result.StatusCode(&code)
	if apierrors.IsNotFound(err) && code != 0 && code != http.StatusNotFound {
		return nil, errUnexpectedResponse
	}
	return nil, err
}

// WithoutLogging returns a context that discards client-go's log output, for calls whose errors the caller reports.
func WithoutLogging(ctx context.Context) context.Context { return klog.NewContext(ctx, logr.Discard()) }

// GetRaw returns the JSON of an object exactly as the API server sent it.
func (c *Client) GetRaw(ctx context.Context, ref Ref) ([]byte, error) {
	return c.do(ctx, http.MethodGet, ref, func(*rest.Request) {})
}

// GetRawSince is like GetRaw, but accepts any version from resourceVersion on, which the API server can take from its cache.
func (c *Client) GetRawSince(ctx context.Context, ref Ref, resourceVersion string) ([]byte, error) {
	return c.do(ctx, http.MethodGet, ref, func(req *rest.Request) { req.Param("resourceVersion", resourceVersion) })
}

// Get reads an object into obj; see Unmarshal.
func (c *Client) Get[T any](ctx context.Context, ref Ref, obj *T) error {
	body, err := c.GetRaw(ctx, ref)
	if err != nil {
		return err
	}
	return wrapError("decode", ref, Unmarshal(body, obj))
}

// GetMetadata reads the metadata of an object within CheckTimeout. Use IsNotFound to test whether the object is deleted.
func (c *Client) GetMetadata(ctx context.Context, ref Ref) (*metav1.PartialObjectMetadata, error) {
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(CheckTimeout))
	defer cancel()
	return c.getMetadata(ctx, ref)
}

// getMetadata reads the metadata of an object, and verifies that the response describes that object.
func (c *Client) getMetadata(ctx context.Context, ref Ref) (*metav1.PartialObjectMetadata, error) {
	body, err := c.do(ctx, http.MethodGet, ref, func(req *rest.Request) { req.SetHeader("Accept", acceptMetadata) })
	if err != nil {
		return nil, err
	}
	obj, err := DecodeMetadata(body)
	if err != nil || obj.Name != ref.Name || obj.UID == "" {
		return nil, wrapError("get", ref, errUnexpectedResponse)
	}
	return obj, nil
}

// ClusterUID returns the UID of the kube-system namespace, which by convention identifies a cluster.
func (c *Client) ClusterUID(ctx context.Context) (types.UID, error) {
	namespace, err := c.getMetadata(ctx, Ref{Resource: Namespaces, Name: metav1.NamespaceSystem})
	if err != nil {
		return "", Explain(err, ClusterUIDRule())
	}
	return namespace.UID, nil
}

// WithFieldManager returns a client that attributes its creates and patches to the given field manager.
func (c *Client) WithFieldManager(name string) *Client {
	clone := *c
	clone.fieldManager = name
	return &clone
}

// WithDryRun returns a client whose writes the API server checks, but does not store.
func (c *Client) WithDryRun() *Client {
	clone := *c
	clone.dryRun = true
	return &clone
}

// WithoutRateLimit returns a client for a caller that limits its concurrent requests instead. Dynamic and Metadata keep the limit.
func (c *Client) WithoutRateLimit() *Client {
	clone := *c
	clone.unthrottled = true
	return &clone
}

// CreateRaw creates an object in a collection from its JSON, and returns the server's copy. It makes one attempt.
func (c *Client) CreateRaw(ctx context.Context, collection Ref, obj []byte) ([]byte, error) {
	req, err := c.newRequest(http.MethodPost, collection)
	if err != nil {
		return nil, err
	}
	req.MaxRetries(0).SetHeader("Content-Type", runtime.ContentTypeJSON).Body(obj)
	body, err := c.readResponse(ctx, req)
	return body, wrapError("create", collection, err)
}

// IsAllowed asks whether the client's user is authorized for a verb on an object, or on a whole resource if ref has no name.
// Kubernetes lets every authenticated user ask that, through the ClusterRole system:basic-user.
func (c *Client) IsAllowed(ctx context.Context, verb string, ref Ref) (bool, error) {
	review := authorizationv1.SelfSubjectAccessReview{
		TypeMeta: metav1.TypeMeta{APIVersion: authorizationv1.SchemeGroupVersion.String(), Kind: "SelfSubjectAccessReview"},
		Spec: authorizationv1.SelfSubjectAccessReviewSpec{ResourceAttributes: &authorizationv1.ResourceAttributes{
			Verb: verb, Group: ref.Resource.Group, Resource: ref.Resource.Resource, Namespace: ref.Namespace, Name: ref.Name,
		}},
	}
	err := c.Review(ctx, authorizationv1.SchemeGroupVersion.WithResource("selfsubjectaccessreviews"), &review)
	return review.Status.Allowed, err
}

// Review creates a TokenReview or an access review, and decodes the answer into review, which must be a pointer. It makes
// one attempt, and waits for at most CheckTimeout.
func (c *Client) Review(ctx context.Context, resource schema.GroupVersionResource, review any) error {
	request, err := json.Marshal(review)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(CheckTimeout))
	defer cancel()
	response, err := c.CreateRaw(ctx, Ref{Resource: resource}, request)
	if err != nil {
		return err
	}
	return json.Unmarshal(response, review)
}

// Patch sends a patch exactly once. subresource may be empty. The API server abandons the write at the deadline of ctx.
func (c *Client) Patch(ctx context.Context, ref Ref, subresource string, patchType types.PatchType, patch []byte) error {
	_, err := c.patch(ctx, ref, subresource, patchType, patch)
	return err
}

// PatchVersion is like Patch, but also returns the resourceVersion of the patched object, or "" if the response has none.
func (c *Client) PatchVersion(ctx context.Context, ref Ref, subresource string, patchType types.PatchType, patch []byte) (string, error) {
	body, err := c.patch(ctx, ref, subresource, patchType, patch)
	if obj, decodeErr := DecodeMetadata(body); err == nil && decodeErr == nil {
		return obj.ResourceVersion, nil
	}
	return "", err
}

// patch also returns the JSON of the patched object's metadata.
func (c *Client) patch(ctx context.Context, ref Ref, subresource string, patchType types.PatchType, patch []byte) ([]byte, error) {
	return c.do(ctx, http.MethodPatch, ref, func(req *rest.Request) {
		singleAttempt(ctx, req).SubResource(subresource).SetHeader("Content-Type", string(patchType)).Body(patch)
	})
}

// Delete deletes an object only if the object has the given UID and resourceVersion. Dependents are deleted in the
// background. Like Patch, Delete makes one attempt.
func (c *Client) Delete(ctx context.Context, ref Ref, uid types.UID, resourceVersion string) error {
	opts := metav1.DeleteOptions{
		TypeMeta:          metav1.TypeMeta{APIVersion: "v1", Kind: "DeleteOptions"},
		Preconditions:     &metav1.Preconditions{UID: &uid, ResourceVersion: &resourceVersion},
		PropagationPolicy: new(metav1.DeletePropagationBackground),
	}
	if c.dryRun {
		opts.DryRun = []string{metav1.DryRunAll} // the API server ignores the query of a deletion that has a body
	}
	body, err := json.Marshal(opts)
	if err != nil {
		return err
	}
	_, err = c.do(ctx, http.MethodDelete, ref, func(req *rest.Request) {
		singleAttempt(ctx, req).SetHeader("Content-Type", runtime.ContentTypeJSON).Body(body)
	})
	return err
}

// ReadBackContext returns the context for a read that finds out whether a write was applied. If ctx is done, because a pause or a
// shutdown has interrupted that write, the read still gets CheckTimeout.
func ReadBackContext(ctx context.Context) (context.Context, context.CancelFunc) {
	if ctx.Err() == nil {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(context.WithoutCancel(ctx), deadline.Of(CheckTimeout))
}

// IsDeleted reports whether a read shows that the object with the given UID is gone, replaced or terminating. It is false
// if the read fails.
func (c *Client) IsDeleted(ctx context.Context, ref Ref, uid types.UID) bool {
	current, err := c.GetMetadata(ctx, ref)
	if err != nil {
		return IsNotFound(err)
	}
	return current.UID != uid || current.DeletionTimestamp != nil
}

// singleAttempt disables retries and client-side throttling for a write, and passes the deadline of ctx to the API
// server as the request's timeout. It asks for only the metadata in the response, and returns req for chaining.
func singleAttempt(ctx context.Context, req *rest.Request) *rest.Request {
	if expiry, ok := ctx.Deadline(); ok {
		timeLeft := time.Until(expiry).Truncate(time.Millisecond)
		req.Timeout(max(timeLeft, time.Millisecond)) // zero would mean no timeout
	}
	// Time spent in the rate limiter would not count toward the server-side timeout. Callers pace their own writes.
	return req.MaxRetries(0).Throttle(nil).SetHeader("Accept", acceptMetadata)
}
