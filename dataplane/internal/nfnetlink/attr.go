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

// ErrMalformed is returned for a truncated or invalid message.
var ErrMalformed = errors.New("malformed netlink message")

// NextAttr parses the first attribute in b, or returns ErrMalformed. kind is the attribute type without its flags, and
// rest holds the following attributes. value and rest alias b.
func NextAttr(b []byte) (kind uint16, value, rest []byte, err error) {
	if len(b) < 4 {
		return 0, nil, nil, ErrMalformed
	}
	size := int(binary.NativeEndian.Uint16(b))
	if size < 4 || size > len(b) {
		return 0, nil, nil, ErrMalformed
	}
	return binary.NativeEndian.Uint16(b[2:]) & attrTypeMask, b[4:size], b[min(len(b), (size+3)&^3):], nil
}

// ForEachAttr calls fn with the type, payload and raw encoding of each attribute in b. It stops at the first error.
func ForEachAttr(b []byte, fn func(kind uint16, value, raw []byte) error) error {
	for len(b) > 0 {
		kind, value, rest, err := NextAttr(b)
		if err == nil {
			err = fn(kind, value, b[:len(b)-len(rest)])
		}
		if err != nil {
			return err
		}
		b = rest
	}
	return nil
}

// AppendAttr appends an attribute to b, padded to 4 bytes. kind may include flags.
func AppendAttr(b []byte, kind uint16, value []byte) []byte {
	b = binary.NativeEndian.AppendUint16(b, uint16(4+len(value)))
	b = binary.NativeEndian.AppendUint16(b, kind)
	b = append(b, value...)
	return append(b, make([]byte, -len(value)&3)...)
}

// CheckSize returns value if it is exactly size bytes long, and ErrMalformed otherwise.
func CheckSize(value []byte, size int) ([]byte, error) {
	if len(value) != size {
		return nil, ErrMalformed
	}
	return value, nil
}
