package kube

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/util/flowcontrol"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestMain(m *testing.M) { os.Exit(apiserver.Run(m)) }

var (
	widgets = schema.GroupVersionResource{Group: "example.com", Version: "v1", Resource: "widgets"}
	widget  = Ref{Resource: widgets, Namespace: "ns", Name: "w1"}
)

// newTestClient returns a client for config without client-side rate limiting.
func newTestClient(t *testing.T, config *rest.Config) *Client {
	t.Helper()
	config.RateLimiter = flowcontrol.NewFakeAlwaysRateLimiter()
	client, err := NewClient(config, "unstale-test")
	if err != nil {
		t.Fatal(err)
	}
	return client
}

// newFakeClient returns a client whose requests are served by handler.
func newFakeClient(t *testing.T, handler http.HandlerFunc) *Client {
	t.Helper()
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return newTestClient(t, &rest.Config{Host: server.URL})
}

// respond returns a handler that answers every request with the given status code and body. It declares a body that
// starts with a brace as JSON.
func respond(code int, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		if strings.HasPrefix(body, "{") {
			w.Header().Set("Content-Type", "application/json")
		}
		w.WriteHeader(code)
		fmt.Fprint(w, body)
	}
}

// writes holds a call of each method that modifies an object.
var writes = map[string]func(context.Context, *Client, Ref) error{
	"create": func(ctx context.Context, c *Client, ref Ref) error {
		_, err := c.CreateRaw(ctx, ref, []byte("{}"))
		return err
	},
	"patch": func(ctx context.Context, c *Client, ref Ref) error {
		return c.Patch(ctx, ref, "", types.MergePatchType, []byte("{}"))
	},
	"delete": func(ctx context.Context, c *Client, ref Ref) error { return c.Delete(ctx, ref, "uid", "1") },
}

// TestWritesIgnoreRetryAfter verifies that each kind of write is sent only once, even if the server asks for a retry,
// and that only a 5xx response leaves its outcome ambiguous.
func TestWritesIgnoreRetryAfter(t *testing.T) {
	for verb, write := range writes {
		for _, code := range []int{429, 500, 503, 504} {
			var requests atomic.Int32
			client := newFakeClient(t, func(w http.ResponseWriter, _ *http.Request) {
				requests.Add(1)
				w.Header().Set("Retry-After", "0")
				w.WriteHeader(code)
			})
			err := write(t.Context(), client, widget)
			if err == nil || requests.Load() != 1 {
				t.Errorf("%s with status %d: got %d requests and error %v, want one failed request", verb, code, requests.Load(), err)
			}
			if got, want := IsAmbiguous(err), code >= 500; got != want {
				t.Errorf("IsAmbiguous(%v) = %v, want %v", err, got, want)
			}
		}
	}
}

// TestWritesSendDeadline verifies that patches and deletes pass the context's deadline to the API server as a timeout.
func TestWritesSendDeadline(t *testing.T) {
	client := newFakeClient(t, func(_ http.ResponseWriter, r *http.Request) {
		timeout, err := time.ParseDuration(r.URL.Query().Get("timeout"))
		if err != nil || timeout > framework.Timeout {
			t.Errorf("%s %s: want a timeout of at most %s", r.Method, r.URL, framework.Timeout)
		}
	})
	ctx, cancel := context.WithTimeout(t.Context(), framework.Timeout)
	defer cancel()
	for _, verb := range []string{"patch", "delete"} {
		if err := writes[verb](ctx, client, widget); err != nil {
			t.Errorf("%s: %v", verb, err)
		}
	}
}

// TestDeletePreconditions verifies that Delete succeeds only if both the UID and the resourceVersion match.
func TestDeletePreconditions(t *testing.T) {
	server := apiserver.Shared(t)
	server.CreateNodes(t, "n1")
	node := server.Get(t, Nodes, "", "n1")
	client := newTestClient(t, server.Config())
	ref := Ref{Resource: Nodes, Name: "n1"}

	mismatches := []struct {
		name            string
		uid             types.UID
		resourceVersion string
	}{
		{name: "other UID", uid: "other", resourceVersion: node.GetResourceVersion()},
		{name: "old resourceVersion", uid: node.GetUID(), resourceVersion: "1"},
		{name: "empty preconditions"},
	}
	for _, test := range mismatches {
		if err := client.Delete(t.Context(), ref, test.uid, test.resourceVersion); !apierrors.IsConflict(err) {
			t.Errorf("%s: got %v, want Conflict", test.name, err)
		}
	}

	// With matching preconditions, the Node is deleted.
	if err := client.Delete(t.Context(), ref, node.GetUID(), node.GetResourceVersion()); err != nil {
		t.Fatal(err)
	}
	if _, err := client.GetRaw(t.Context(), ref); !IsNotFound(err) {
		t.Errorf("got %v, want NotFound", err)
	}
}

// TestGetMetadataVerifiesResponse verifies that a 200 response that does not describe the requested object is an error,
// and so proves neither that the object exists nor that it is deleted.
func TestGetMetadataVerifiesResponse(t *testing.T) {
	for name, body := range map[string]string{
		"empty":        ``,
		"HTML":         `<html>`,
		"no metadata":  `{}`,
		"no UID":       `{"metadata":{"name":"w1"}}`,
		"another name": `{"metadata":{"name":"w2","uid":"1"}}`,
	} {
		client := newFakeClient(t, respond(http.StatusOK, body))
		if _, err := client.GetMetadata(t.Context(), widget); err == nil || IsNotFound(err) {
			t.Errorf("%s: got %v, want an error other than NotFound", name, err)
		}
	}
}

// TestInvalidPathSegmentsAreNotSent verifies that the client fails without sending a request if any part of a reference
// could redirect the request to another URL. References can come from untrusted owner references.
func TestInvalidPathSegmentsAreNotSent(t *testing.T) {
	client := newFakeClient(t, func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("unexpected request: %s %s", r.Method, r.URL)
	})
	ctx := t.Context()
	setters := map[string]func(*Ref, string){
		"group":     func(r *Ref, value string) { r.Resource.Group = value },
		"version":   func(r *Ref, value string) { r.Resource.Version = value },
		"resource":  func(r *Ref, value string) { r.Resource.Resource = value },
		"namespace": func(r *Ref, value string) { r.Namespace = value },
		"name":      func(r *Ref, value string) { r.Name = value },
	}

	for _, segment := range []string{"", ".", "..", "../secrets", "a/b", "/", "%2e%2e"} {
		for field, set := range setters {
			if segment == "" && (field == "group" || field == "namespace") {
				continue // valid for the core group and for cluster-scoped objects
			}
			ref := widget
			set(&ref, segment)

			errByVerb := map[string]error{}
			errByVerb["patch"] = writes["patch"](ctx, client, ref)
			errByVerb["delete"] = writes["delete"](ctx, client, ref)
			_, errByVerb["get"] = client.GetMetadata(ctx, ref)
			if field != "name" { // requests for a collection do not use the name
				errByVerb["create"] = writes["create"](ctx, client, ref)
				errByVerb["list"] = Each(ctx, client, ref, metav1.ListOptions{}, func(*any) error { return nil })
			}
			for verb, err := range errByVerb {
				if err == nil || apierrors.IsNotFound(err) {
					t.Errorf("%s with %s %q: got %v, want an error other than NotFound", verb, field, segment, err)
				}
			}
		}

		// Discovery requests and subresources take path segments that are not part of a Ref.
		if _, err := client.PreferredVersion(ctx, segment); err == nil {
			t.Errorf("group %q was accepted", segment)
		}
		if _, err := client.ResourceForKind(ctx, "example.com/"+segment, "Widget"); err == nil {
			t.Errorf("version %q was accepted", segment)
		}
		if segment == "" {
			continue // valid for a patch of the main resource
		}
		if err := client.Patch(ctx, widget, segment, types.MergePatchType, nil); err == nil {
			t.Errorf("subresource %q was accepted", segment)
		}
	}
}
