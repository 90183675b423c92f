package kube

import (
	"context"
	"errors"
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

	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestMain(m *testing.M) { os.Exit(apiserver.Run(m)) }

var (
	widgets = schema.GroupVersionResource{Group: "example.com", Version: "v1", Resource: "widgets"}
	widget  = Ref{Resource: widgets, Namespace: "ns", Name: "w1"}
)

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

func TestWritesSendDeadline(t *testing.T) {
	client := newFakeClient(t, func(_ http.ResponseWriter, r *http.Request) {
		if timeout, err := time.ParseDuration(r.URL.Query().Get("timeout")); err != nil || timeout > time.Minute {
			t.Errorf("%s %s: want a timeout of at most 1m", r.Method, r.URL)
		}
	})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := errors.Join(writes["patch"](ctx, client, widget), writes["delete"](ctx, client, widget)); err != nil {
		t.Fatal(err)
	}
}

func TestDeletePreconditions(t *testing.T) {
	server := apiserver.Shared(t)
	server.CreateNodes(t, "n1")
	client, ref, node := newTestClient(t, server.Config()), Ref{Resource: Nodes, Name: "n1"}, server.Get(t, Nodes, "", "n1")
	for uid, version := range map[types.UID]string{"other": node.GetResourceVersion(), node.GetUID(): "1", "": ""} {
		if err := client.Delete(t.Context(), ref, uid, version); !apierrors.IsConflict(err) {
			t.Errorf("Delete(%q, %q) = %v, want Conflict", uid, version, err)
		}
	}
	if err := client.Delete(t.Context(), ref, node.GetUID(), node.GetResourceVersion()); err != nil {
		t.Fatal(err)
	}
	if _, err := client.GetRaw(t.Context(), ref); !IsNotFound(err) {
		t.Errorf("got %v, want NotFound", err)
	}
}

func TestGetMetadataVerifiesResponse(t *testing.T) {
	for _, body := range []string{``, `<html>`, `{}`, `{"metadata":{"name":"w1"}}`, `{"metadata":{"name":"w2","uid":"1"}}`} {
		if _, err := newFakeClient(t, respond(200, body)).GetMetadata(t.Context(), widget); err == nil || IsNotFound(err) {
			t.Errorf("%q: got %v, want an error other than NotFound", body, err)
		}
	}
}

func TestInvalidPathSegmentsAreNotSent(t *testing.T) {
	client := newFakeClient(t, func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("unexpected request: %s %s", r.Method, r.URL)
	})
	ctx := t.Context()
	for _, segment := range []string{"", ".", "..", "../secrets", "a/b", "/", "%2e%2e"} {
		for field, set := range map[string]func(*Ref){
			"group":     func(r *Ref) { r.Resource.Group = segment },
			"version":   func(r *Ref) { r.Resource.Version = segment },
			"resource":  func(r *Ref) { r.Resource.Resource = segment },
			"namespace": func(r *Ref) { r.Namespace = segment },
			"name":      func(r *Ref) { r.Name = segment },
		} {
			if segment == "" && (field == "group" || field == "namespace") {
				continue
			}
			ref := widget
			set(&ref)
			errs := map[string]error{"patch": writes["patch"](ctx, client, ref), "delete": writes["delete"](ctx, client, ref)}
			_, errs["get"] = client.GetMetadata(ctx, ref)
			if field != "name" {
				errs["create"] = writes["create"](ctx, client, ref)
				errs["list"] = Each(ctx, client, ref, metav1.ListOptions{}, func(*any) error { return nil })
			}
			for verb, err := range errs {
				if err == nil || apierrors.IsNotFound(err) {
					t.Errorf("%s with %s %q: got %v, want an error other than NotFound", verb, field, segment, err)
				}
			}
		}
		if _, err := client.PreferredVersion(ctx, segment); err == nil {
			t.Errorf("group %q was accepted", segment)
		}
		if _, err := client.ResourceForKind(ctx, "example.com/"+segment, "Widget"); err == nil {
			t.Errorf("version %q was accepted", segment)
		}
		if segment != "" && client.Patch(ctx, widget, segment, types.MergePatchType, nil) == nil {
			t.Errorf("subresource %q was accepted", segment)
		}
	}
}
