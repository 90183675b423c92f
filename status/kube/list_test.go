package kube

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	testItems = `"items":[{"metadata":{"name":"a","uid":"1"}},{"metadata":{"name":"b","uid":"2"}}]`
	testPage  = `{"kind":"PartialObjectMetadataList","apiVersion":"meta.k8s.io/v1","metadata":{"continue":"next"},` + testItems + `}`
)

// listNodeNames returns the names of the Nodes, which it lists in pages of two. It stops at a Node named "stop".
func listNodeNames(t *testing.T, client *Client) (names []string, err error) {
	err = EachMetadata(t.Context(), client, Ref{Resource: Nodes}, metav1.ListOptions{Limit: 2}, func(item *metav1.PartialObjectMetadata) error {
		if item.Name == "stop" {
			return ErrStop
		}
		names = append(names, item.Name)
		return nil
	})
	return names, err
}

func TestEachAcceptsLists(t *testing.T) {
	for body, want := range map[string][]string{
		`{"kind":"NodeList",` + testItems + `}`:                                {"a", "b"},
		`{` + testItems + `,"metadata":{},"kind":"PartialObjectMetadataList"}`: {"a", "b"},
		`{"kind":"PartialObjectMetadataList","items":null}`:                    nil,
		strings.Replace(testPage, `"b"`, `"stop"`, 1):                          {"a"},
	} {
		if got, err := listNodeNames(t, newFakeClient(t, respond(200, body))); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: got %v, %v, want %v", body, got, err, want)
		}
	}
}

func TestEachRejectsInvalidLists(t *testing.T) {
	for name, body := range map[string]string{
		"empty":                   ``,
		"HTML":                    `<html>`,
		"no kind":                 `{"items":[]}`,
		"wrong kind":              `{"kind":"Status","items":[]}`,
		"items is an object":      `{"kind":"NodeList","items":{}}`,
		"null item":               `{"kind":"NodeList","items":[null]}`,
		"item without UID":        `{"kind":"NodeList","items":[{"metadata":{"name":"a"}}]}`,
		"repeated continue token": testPage,
	} {
		if got, err := listNodeNames(t, newFakeClient(t, respond(200, body))); err == nil {
			t.Errorf("%s: got %v, want an error", name, got)
		}
	}
}

func TestEachPaginates(t *testing.T) {
	server, want := apiserver.Shared(t), []string{"n1", "n2", "n3", "n4", "n5"}
	server.CreateNodes(t, want...)
	proxy := server.Proxy(t)
	client := newTestClient(t, proxy.Config())
	got, err := listNodeNames(t, client)
	if err != nil {
		t.Fatal(err)
	}
	framework.Equal(t, got, want)
	framework.Equal(t, len(proxy.Requests()), 3)

	proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if r.URL.Query().Has("continue") {
			return apiserver.StatusFault(410, metav1.StatusReasonExpired, "expired")
		}
		return nil
	})
	if got, err = listNodeNames(t, client); !apierrors.IsResourceExpired(err) || !slices.Equal(got, want[:2]) {
		t.Errorf("got %v, %v, want the first page and Expired", got, err)
	}
}

// Even metadata can be large because of managedFields (gpu-operator#1049), so a page must not be buffered.
func TestEachStreamsItems(t *testing.T) {
	client := newFakeClient(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, `{"kind":"NodeList","items":[{"metadata":{"name":"stop","uid":"1"}},`)
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
	})
	if _, err := listNodeNames(t, client); err != nil {
		t.Errorf("the first item was not delivered before the end of the page: %v", err)
	}
}

// An accepted page is a complete JSON object, and no truncation of it is accepted.
func FuzzDecodePage(f *testing.F) {
	for _, seed := range []string{testPage, `{"kind":"List","items":null}`, `{"kind":"List","items":[}}`, `{"kind":"List"]`} {
		f.Add(seed)
	}
	ignore := func(*metav1.PartialObjectMetadata) error { return nil }
	f.Fuzz(func(t *testing.T, data string) {
		decoder := json.NewDecoder(strings.NewReader(data))
		if _, err := decodePage(decoder, ignore); err != nil {
			return
		}
		data = data[:decoder.InputOffset()]
		if !json.Valid([]byte(data)) {
			t.Fatalf("accepted invalid JSON %q", data)
		}
		for n := range min(len(data), 500) {
			if _, err := decodePage(json.NewDecoder(strings.NewReader(data[:n])), ignore); err == nil {
				t.Fatalf("accepted truncated page %q", data[:n])
			}
		}
	})
}
