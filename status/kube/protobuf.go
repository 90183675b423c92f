package kube

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/rest"
)

// maxItemBytes is far above the size of any object that etcd stores.
const maxItemBytes = 64 << 20

type message[T any] interface {
	*T
	Unmarshal([]byte) error
}

// EachProtobuf is like Each for a built-in type, but requests protobuf, which is many times faster for pods and Nodes. It
// also accepts JSON, with which a proxy may respond. It returns the resource version of the list.
func EachProtobuf[T any, PT message[T]](
	ctx context.Context, c *Client, collection Ref, opts metav1.ListOptions, fn func(*T) error,
) (resourceVersion string, err error) {
	return streamProtobuf[T, PT](ctx, c, collection, opts, runtime.ContentTypeProtobuf+","+runtime.ContentTypeJSON, fn)
}

// streamProtobuf passes the items of protobuf and JSON pages to fn. apimachinery's serializer would hold a whole page in memory,
// so this only splits the page, and the generated code decodes each item.
func streamProtobuf[T any, PT message[T]](
	ctx context.Context, c *Client, collection Ref, opts metav1.ListOptions, accept string, fn func(*T) error,
) (resourceVersion string, err error) {
	// Errors also arrive as protobuf, which only the metadata client's codecs can decode.
	clone := *c
	if clone.rest, err = rest.UnversionedRESTClientForConfigAndClient(metadata.ConfigFor(c.config), c.rest.Client); err != nil {
		return "", err
	}

	return streamList(ctx, &clone, collection, opts, accept, func(body io.Reader) (*metav1.List, error) {
		r := bufio.NewReaderSize(body, 64<<10)
		if magic, _ := r.Peek(4); string(magic) != "k8s\x00" {
			return decodePage(r, fn)
		}
		_, _ = r.Discard(4)
		return decodeProtobufPage(r, func(data []byte) error {
			item := new(T)
			if err := PT(item).Unmarshal(data); err != nil {
				return err
			}
			return fn(item)
		})
	})
}

// decodeProtobufPage reads a runtime.Unknown that holds a list, passes each item to fn, and returns the page without its
// items. It fails unless the list is complete. fn must not keep its argument.
func decodeProtobufPage(r *bufio.Reader, fn func([]byte) error) (*metav1.List, error) {
	const unknownTypeMeta, unknownRaw, listMetadata, listItems = 1, 2, 1, 2
	// All of these fields are a tag, a length and that many bytes.
	var data []byte
	readField := func() (number protowire.Number, size int, err error) {
		tag, tagErr := binary.ReadUvarint(r)
		length, err := binary.ReadUvarint(r)
		if err := errors.Join(tagErr, err); err != nil {
			return 0, 0, err
		}
		number, wireType := protowire.DecodeTag(tag)
		if wireType != protowire.BytesType || length > maxItemBytes {
			return 0, 0, errUnexpectedResponse
		}
		data = slices.Grow(data[:0], int(length))[:length]
		_, err = io.ReadFull(r, data)
		return number, protowire.SizeTag(number) + protowire.SizeBytes(len(data)), err
	}

	var typeMeta runtime.TypeMeta
	number, _, err := readField()
	if err != nil {
		return nil, err
	}
	if number != unknownTypeMeta || typeMeta.Unmarshal(data) != nil || !strings.HasSuffix(typeMeta.Kind, "List") {
		return nil, errUnexpectedResponse
	}
	tag, _ := binary.ReadUvarint(r)
	left, err := binary.ReadUvarint(r)
	if err != nil || tag != protowire.EncodeTag(unknownRaw, protowire.BytesType) {
		return nil, errUnexpectedResponse
	}

	page := &metav1.List{}
	for left > 0 {
		number, size, err := readField()
		switch {
		case err != nil:
		case uint64(size) > left:
			err = errUnexpectedResponse
		case number == listMetadata:
			err = page.ListMeta.Unmarshal(data)
		case number == listItems:
			err = fn(data)
		}
		if err != nil {
			return nil, err
		}
		left -= uint64(size)
	}
	return page, nil
}
