package kube

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	testItems = `"items":[{"metadata":{"name":"a","uid":"1"}},{"metadata":{"name":"b","uid":"2"}}]`
	testPage  = `{"kind":"PartialObjectMetadataList","apiVersion":"meta.k8s.io/v1","metadata":{"continue":"next"},` + testItems + `}`
)

// nestedItems is like testItems, but its first item has the given number of levels.
func nestedItems(levels int) string {
	return strings.Replace(testItems, "[{", `[{"spec":`+strings.Repeat("[", levels-1)+strings.Repeat("]", levels-1)+",", 1)
}

// listNodeNames returns the names of the Nodes, which it lists in pages of two. It stops at a Node named "stop".
func listNodeNames(t *testing.T, client *Client) (names []string, err error) {
	opts := metav1.ListOptions{Limit: 2}
	err = EachMetadata(t.Context(), client, Ref{Resource: Nodes}, opts, func(item *metav1.PartialObjectMetadata) error {
		if item.Name == "stop" {
			return ErrStop
		}
		names = append(names, item.Name)
		return nil
	})
	return names, err
}

// TestEachAcceptsLists verifies that the streaming decoder handles each valid form of a list, and that ErrStop ends a
// list without an error.
func TestEachAcceptsLists(t *testing.T) {
	tests := []struct {
		name string
		body string
		want []string
	}{
		{name: "no list metadata", body: `{"kind":"NodeList",` + testItems + `}`, want: []string{"a", "b"}},
		{name: "kind after items", body: `{` + testItems + `,"metadata":{},"kind":"PartialObjectMetadataList"}`, want: []string{"a", "b"}},
		{name: "listKind of a CRD", body: `{"kind":"WidgetCollection",` + testItems + `}`, want: []string{"a", "b"}},
		{name: "no items", body: `{"kind":"NodeList"}`},
		{name: "null items", body: `{"kind":"PartialObjectMetadataList","items":null}`},
		{name: "white space", body: strings.NewReplacer(",", " ,\n", ":", " :\t", "]", "\r\n]").Replace(` {"kind":"NodeList",` + testItems + `}`), want: []string{"a", "b"}},
		{name: "deep item", body: `{"kind":"NodeList",` + nestedItems(9998) + `}`, want: []string{"a", "b"}},
		// listNodeNames returns ErrStop for the name "stop".
		{name: "callback stops at the second item", body: strings.Replace(testPage, `"b"`, `"stop"`, 1), want: []string{"a"}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			client := newFakeClient(t, respond(http.StatusOK, test.body))
			got, err := listNodeNames(t, client)
			if err != nil || !slices.Equal(got, test.want) {
				t.Errorf("got %v, %v, want %v", got, err, test.want)
			}
		})
	}
}

// TestEachRejectsInvalidLists verifies that a 200 response that is not a valid list is an error, not an empty list.
func TestEachRejectsInvalidLists(t *testing.T) {
	for name, body := range map[string]string{
		"empty":              ``,
		"HTML":               `<html>`,
		"no kind":            `{"items":[]}`,
		"wrong kind":         `{"kind":"Status","items":[]}`,
		"one object":         `{"kind":"Node","metadata":{"name":"a"}}`,
		"items is an object": `{"kind":"NodeList","items":{}}`,
		"null item":          `{"kind":"NodeList","items":[null]}`,
		"too deep":           `{"kind":"NodeList",` + nestedItems(9999) + `}`,
		"item without UID":   `{"kind":"NodeList","items":[{"metadata":{"name":"a"}}]}`,
		// testPage is valid and has a continue token, but the server also returns it as the next page.
		"repeated continue token": testPage,
	} {
		client := newFakeClient(t, respond(http.StatusOK, body))
		if got, err := listNodeNames(t, client); err == nil || !strings.HasPrefix(err.Error(), "list nodes: ") || len(err.Error()) > 300 {
			t.Errorf("%s: got %v and %.500v, want a short error that names the resource", name, got, err)
		}
	}
}

// TestEachPaginates verifies that a list follows continue tokens, and fails instead of starting over if one expires.
func TestEachPaginates(t *testing.T) {
	server := apiserver.Shared(t)
	want := []string{"n1", "n2", "n3", "n4", "n5"}
	server.CreateNodes(t, want...)
	proxy := server.Proxy(t)
	client := newTestClient(t, proxy.Config())

	// Five Nodes in pages of two take three requests.
	got, err := listNodeNames(t, client)
	if err != nil {
		t.Fatal(err)
	}
	framework.Equal(t, got, want)
	framework.Equal(t, len(proxy.Requests()), 3)

	// If the continue token has expired, only the first page is delivered, and only once.
	proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if r.URL.Query().Has("continue") {
			return apiserver.StatusFault(http.StatusGone, metav1.StatusReasonExpired, "expired")
		}
		return nil
	})
	got, err = listNodeNames(t, client)
	if !apierrors.IsResourceExpired(err) || !slices.Equal(got, want[:2]) {
		t.Errorf("got %v, %v, want the first page and Expired", got, err)
	}
}

// TestEachStreamsItems verifies that an item is delivered before the rest of its page arrives: the server sends one item
// and then hangs. A page must not be buffered, because managedFields can make even metadata large (gpu-operator#1049).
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

// FuzzDecodePage verifies that any page that decodePage accepts is valid JSON, and is rejected if it is cut short.
func FuzzDecodePage(f *testing.F) {
	for _, seed := range []string{testPage, `{"kind":"List","items":null}`, `{"kind":"List","items":[}}`, `{"kind":"List"]`, `{"kind":"List",null:1}`} {
		f.Add(seed)
	}
	ignore := func(*metav1.PartialObjectMetadata) error { return nil }
	f.Fuzz(func(t *testing.T, data string) {
		body := strings.NewReader(data)
		if _, err := decodePage(iotest.OneByteReader(body), ignore); err != nil {
			return
		}
		data = data[:len(data)-body.Len()]
		if !json.Valid([]byte(data)) {
			t.Fatalf("accepted invalid JSON %q", data)
		}

		const maxPrefixes = 500 // checking every prefix takes quadratic time
		for n := range min(len(data), maxPrefixes) {
			if _, err := decodePage(strings.NewReader(data[:n]), ignore); err == nil {
				t.Fatalf("accepted truncated page %q", data[:n])
			}
		}
	})
}
