package kube

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"strings"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/tools/pager"
)

// defaultPageSize keeps a page of large objects well within RequestTimeout.
const defaultPageSize = 200

// ErrStop can be returned by the callback of Each or EachMetadata to end the list without an error.
var ErrStop = errors.New("stop listing")

// Each lists a collection and calls fn for each item, holding only one item in memory at a time. It uses the selectors
// of opts, and opts.Limit as the page size. After an error, the items seen so far are an incomplete list.
func Each[T any](ctx context.Context, c *Client, collection Ref, opts metav1.ListOptions, fn func(*T) error) error {
	_, err := streamList(ctx, c, collection, opts, runtime.ContentTypeJSON, jsonPages(fn))
	return err
}

// EachMetadata is like Each, but requests only the metadata of each item, with managedFields reduced as by
// DecodeMetadata. An item without a name or UID is an error.
func EachMetadata(
	ctx context.Context, c *Client, collection Ref, opts metav1.ListOptions, fn func(*metav1.PartialObjectMetadata) error,
) error {
	visit := func(item *metav1.PartialObjectMetadata) error {
		if item.Name == "" || item.UID == "" {
			return errors.New("a listed object has no name or UID")
		}
		for i, entry := range item.ManagedFields {
			item.ManagedFields[i] = metav1.ManagedFieldsEntry{Manager: entry.Manager}
		}
		return fn(item)
	}
	fallback := jsonPages(func(metadata *wireMetadata) error { return visit(metadata.object()) })
	_, err := streamProtobuf(ctx, c, collection, opts, acceptMetadataList, visit, fallback)
	return err
}

// A pageDecoder consumes the items of a page, and returns the page without them.
type pageDecoder func(io.Reader) (*metav1.List, error)

func jsonPages[T any](fn func(*T) error) pageDecoder {
	return func(body io.Reader) (*metav1.List, error) { return decodePage(&jsonStream{body: body}, fn) }
}

// streamList implements Each for the given Accept header. client-go's pager only follows the continue tokens: the items
// are consumed by decode, and the pages that the pager receives are empty.
func streamList(
	ctx context.Context, c *Client, collection Ref, opts metav1.ListOptions, accept string, decode pageDecoder,
) (resourceVersion string, err error) {
	listPager := pager.New(func(ctx context.Context, opts metav1.ListOptions) (runtime.Object, error) {
		return streamPage(ctx, c, collection, opts, accept, decode)
	})
	listPager.PageSize = defaultPageSize
	listPager.FullListIfExpired = false // decode would see items twice

	list, _, err := listPager.List(WithoutLogging(ctx), opts)
	if errors.Is(err, ErrStop) {
		return "", nil
	}
	if err != nil {
		return "", wrapError("list", collection, err)
	}
	return meta.NewAccessor().ResourceVersion(list)
}

func streamPage(
	ctx context.Context, c *Client, collection Ref, opts metav1.ListOptions, accept string, decode pageDecoder,
) (runtime.Object, error) {
	req, err := c.newRequest(http.MethodGet, collection)
	if err != nil {
		return nil, err
	}
	req.SetHeader("Accept", accept)
	req.SpecificallyVersionedParams(&opts, metav1.ParameterCodec, metav1.SchemeGroupVersion)

	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	body, err := req.Stream(ctx)
	if err != nil {
		return nil, err
	}
	defer body.Close()

	page, err := decode(body)
	if err != nil {
		return nil, err
	}
	if page.Continue != "" && page.Continue == opts.Continue { // the list would never end
		return nil, errors.New("the server repeated a continue token")
	}
	return page, nil
}

// decodePage passes each item to fn and returns the page without its items. It fails unless the input is a complete list.
func decodePage[T any](stream *jsonStream, fn func(*T) error) (*metav1.List, error) {
	page, hasItems := &metav1.List{}, false
	err := stream.each('{', '}', func() error {
		field, err := stream.name()
		if err != nil {
			return err
		}
		switch field {
		case "kind":
			return stream.decode(&page.Kind)
		case "metadata":
			return stream.decode(&page.ListMeta)
		case "items":
			hasItems = true
			return decodeItems(stream, fn)
		default:
			return stream.decode(new(json.RawMessage))
		}
	})
	if err != nil {
		return nil, err
	}

	// A CRD can choose any listKind, and an aggregated API server can omit empty items.
	isList := strings.HasSuffix(page.Kind, "List") || (hasItems && page.Kind != "" && page.Kind != "Status")
	if !isList {
		return nil, errUnexpectedResponse
	}
	return page, nil
}

func decodeItems[T any](stream *jsonStream, fn func(*T) error) error {
	next, err := stream.peek()
	if err != nil {
		return err
	}
	if next == 'n' { // null is an empty list
		return stream.decode(new(json.RawMessage))
	}
	return stream.each('[', ']', func() (err error) {
		item := new(T)
		if _, hasObjectMeta := any(item).(metav1.Object); hasObjectMeta {
			var raw []byte
			if raw, err = stream.value(); err == nil {
				err = unmarshal(raw, item)
			}
		} else {
			err = stream.decode(item)
		}
		if err != nil {
			return err
		}
		return fn(item)
	})
}
