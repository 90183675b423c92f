package nfnetlink

import (
	"encoding/binary"
	"errors"
)

const (
	AttrNested       = 0x8000 // NLA_F_NESTED
	AttrNetByteOrder = 0x4000 // NLA_F_NET_BYTEORDER
	attrType         = 0x3fff // NLA_TYPE_MASK
)

// sizeofNfgenmsg is the size of the header that netfilter's messages begin with: address family, version, resource
// (linux/netfilter/nfnetlink.h).
const SizeofNfgenmsg = 4

// errMalformed says that a message is none of the kernel's.
var ErrMalformed = errors.New("the kernel's answer cannot be understood")

// nextAttr cuts the first netlink attribute off b: a length with its header of 4 bytes, a type, the value, padding to 4
// bytes.
func NextAttr(b []byte) (kind uint16, value, rest []byte, err error) {
	if len(b) < 4 {
		return 0, nil, nil, ErrMalformed
	}
	size := int(binary.NativeEndian.Uint16(b))
	if size < 4 || size > len(b) {
		return 0, nil, nil, ErrMalformed
	}
	return binary.NativeEndian.Uint16(b[2:]) & attrType, b[4:size], b[min(len(b), (size+3)&^3):], nil
}

// eachAttr calls do for each attribute in b: its type, its value, and all its bytes.
func ForEachAttr(b []byte, do func(kind uint16, value, whole []byte) error) error {
	for len(b) > 0 {
		kind, value, rest, err := NextAttr(b)
		if err == nil {
			err = do(kind, value, b[:len(b)-len(rest)])
		}
		if err != nil {
			return err
		}
		b = rest
	}
	return nil
}

// appendAttr adds an attribute. kind has its flags.
func AppendAttr(b []byte, kind uint16, value []byte) []byte {
	b = binary.NativeEndian.AppendUint16(b, uint16(4+len(value)))
	b = binary.NativeEndian.AppendUint16(b, kind)
	b = append(b, value...)
	return append(b, make([]byte, -len(value)&3)...)
}

func CheckSize(value []byte, size int) ([]byte, error) {
	if len(value) != size {
		return nil, ErrMalformed
	}
	return value, nil
}
