package kube

import (
	"context"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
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
// of opts, and opts.Limit as the page size. Items are decoded as by Unmarshal. After an error, the items seen so far are an
// incomplete list.
func Each[T any](ctx context.Context, c *Client, collection Ref, opts metav1.ListOptions, fn func(*T) error) error {
	_, err := streamList(ctx, c, collection, opts, runtime.ContentTypeJSON, func(body io.Reader) (*metav1.List, error) { return decodePage(body, fn) })
	return err
}

// EachMetadata is like Each, but requests only the metadata of each item. An item without a name or UID is an error.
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
	_, err := streamProtobuf(ctx, c, collection, opts, acceptMetadataList, visit)
	return err
}

// A pageDecoder consumes the items of a page, and returns the page without them.
type pageDecoder func(io.Reader) (*metav1.List, error)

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
func decodePage[T any](body io.Reader, fn func(*T) error) (*metav1.List, error) {
	decoder := jsontext.NewDecoder(body, decodeOptions)
	page, hasItems := &metav1.List{}, false
	err := decodeEach(decoder, jsontext.KindBeginObject, func() error {
		name, err := decoder.ReadToken()
		if err != nil {
			return err
		}
		switch name.String() {
		case "kind":
			return jsonv2.UnmarshalDecode(decoder, &page.Kind)
		case "metadata":
			return jsonv2.UnmarshalDecode(decoder, &page.ListMeta)
		case "items":
			hasItems = true
			return decodeEach(decoder, jsontext.KindBeginArray, func() error {
				item := new(T)
				if err := jsonv2.UnmarshalDecode(decoder, item); err != nil {
					return err
				}
				return fn(item)
			})
		default:
			return decoder.SkipValue()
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

// decodeEach reads an object or an array, and calls consume for each member or element. null counts as empty.
func decodeEach(decoder *jsontext.Decoder, opening jsontext.Kind, consume func() error) error {
	token, err := decoder.ReadToken()
	switch _, isMalformed := errors.AsType[*jsontext.SyntacticError](err); {
	case err != nil && !isMalformed, token.Kind() == jsontext.KindNull:
		return err
	case token.Kind() != opening:
		return errUnexpectedResponse
	}
	for decoder.PeekKind() != jsontext.KindEndObject && decoder.PeekKind() != jsontext.KindEndArray {
		if err := consume(); err != nil {
			return err
		}
	}
	_, err = decoder.ReadToken()
	return err
}
