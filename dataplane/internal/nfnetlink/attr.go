package nfnetlink

import (
	"encoding/binary"
	"errors"
)

// Attribute type flags from linux/netlink.h.
const (
	AttrNested       = 0x8000 // NLA_F_NESTED
	AttrNetByteOrder = 0x4000 // NLA_F_NET_BYTEORDER
	attrTypeMask     = 0x3fff // NLA_TYPE_MASK
)

// SizeofNfgenmsg is the size in bytes of struct nfgenmsg from linux/netfilter/nfnetlink.h.
const SizeofNfgenmsg = 4

// SizeofAttrHeader is the size in bytes of struct nlattr, which precedes the payload of an attribute. It consists of two
// host-endian uint16 values: the length including the header, and the type.
const SizeofAttrHeader = 4

// attrAlignment is NLA_ALIGNTO. Attributes are padded to a multiple of this many bytes.
const attrAlignment = 4

// ErrMalformed is returned for a truncated or invalid message.
var ErrMalformed = errors.New("malformed netlink message")

// NextAttr parses the first attribute in b, or returns ErrMalformed. kind is the attribute type without its flags, and
// rest holds the following attributes. value and rest alias b.
func NextAttr(b []byte) (kind uint16, value, rest []byte, err error) {
	if len(b) < SizeofAttrHeader {
		return 0, nil, nil, ErrMalformed
	}
	size := int(binary.NativeEndian.Uint16(b))
	if size < SizeofAttrHeader || size > len(b) {
		return 0, nil, nil, ErrMalformed
	}

	kind = binary.NativeEndian.Uint16(b[2:]) & attrTypeMask
	// Round the size up to skip the padding, which the last attribute may lack.
	next := min(len(b), (size+attrAlignment-1)&^(attrAlignment-1))
	return kind, b[SizeofAttrHeader:size], b[next:], nil
}

// ForEachAttr calls fn with the type, payload and raw encoding of each attribute in b. It stops at the first error.
func ForEachAttr(b []byte, fn func(kind uint16, value, raw []byte) error) error {
	for len(b) > 0 {
		kind, value, rest, err := NextAttr(b)
		if err != nil {
			return err
		}
		raw := b[:len(b)-len(rest)]
		if err := fn(kind, value, raw); err != nil {
			return err
		}
		b = rest
	}
	return nil
}

// AppendAttr appends an attribute to b, padded to 4 bytes. kind may include flags.
func AppendAttr(b []byte, kind uint16, value []byte) []byte {
	b = binary.NativeEndian.AppendUint16(b, uint16(SizeofAttrHeader+len(value)))
	b = binary.NativeEndian.AppendUint16(b, kind)
	b = append(b, value...)
	padding := (attrAlignment - len(value)%attrAlignment) % attrAlignment
	return append(b, make([]byte, padding)...)
}

// CheckSize returns value if it is exactly size bytes long, and ErrMalformed otherwise.
func CheckSize(value []byte, size int) ([]byte, error) {
	if len(value) != size {
		return nil, ErrMalformed
	}
	return value, nil
}
