package transport

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
)

// Somebody who has a key, such as one node that was taken over, must not be able to end the agents of others.
// memberlist 0.7.0 makes room for as much as a message promises: 31 bytes can have it ask for 4 GB. So it gets only
// what looks like its own messages: a byte for the type, and then names with texts and numbers.

// The types of memberlist's messages.
const (
	typePing = iota
	typeIndirectPing
	typeAck
	typeSuspect
	typeAlive
	typeDead
	typeExchange // the number of members, then each of them
	typeList     // the number of messages (1 byte), the length of each (2 bytes), then they
	typeUser     // the length of what this package sends, then that
	_            // compressed: no agent sends it, and it may unpack to any size
	_            // encrypted
	typeNack
	typeChecked // a checksum (4 bytes), then a message
	typeError
)

const (
	// maxText is how many bytes a field may have: metadata has up to 512, names 253.
	maxText = 512
	// minMember is how many bytes a member takes in an exchange at least: the names of its fields have 42.
	minMember = 50
	// maxPacket is how many bytes a packet may have. memberlist sends up to 1,400.
	maxPacket = 1500
)

// errStrange is why memberlist does not get something.
var errStrange = errors.New("no agent sends such a message")

// checkPacket finds what is wrong with a packet, once it is opened. What this package sends goes by streams only.
func checkPacket(data []byte) error {
	r := reader{rest: data}
	kind := r.number(1)
	if kind == typeChecked {
		r.next(4)
		kind = r.number(1)
	}
	if kind != typeList {
		r.message(kind)
		return r.end()
	}
	lengths := reader{rest: r.next(2 * r.number(1))}
	for len(lengths.rest) > 0 && r.err == nil {
		one := reader{rest: r.next(lengths.number(2)), err: r.err}
		one.message(one.number(1))
		r.err = one.end()
	}
	return r.end()
}

// checkStream finds what is wrong with the message of a stream, once it is opened.
func checkStream(data []byte) error {
	r := reader{rest: data}
	kind := r.number(1)
	header := r.fields()
	switch kind {
	case typePing, typeAck, typeError:
	case typeExchange:
		if header.nodes > uint64(len(r.rest))/minMember {
			r.fail() // memberlist makes room for all of them
		}
		for i := uint64(0); i < header.nodes && r.err == nil; i++ {
			r.fields()
		}
		if header.userState > 0 {
			r.fail()
		}
	case typeUser:
		r.next(header.userMsg)
	default:
		r.fail()
	}
	return r.end()
}

// A reader reads a message from its beginning. Once something was wrong it returns nothing more.
type reader struct {
	rest []byte
	err  error
}

func (r *reader) fail() { r.rest, r.err = nil, errStrange }

// end finds out whether all was right, and nothing follows.
func (r *reader) end() error {
	if r.err == nil && len(r.rest) > 0 {
		return fmt.Errorf("%w: %d bytes follow it", errStrange, len(r.rest))
	}
	return r.err
}

func (r *reader) next(n uint64) []byte {
	if n > uint64(len(r.rest)) {
		r.fail()
		return nil
	}
	taken := r.rest[:n]
	r.rest = r.rest[n:]
	return taken
}

// number reads one of so many bytes.
func (r *reader) number(bytes uint64) (n uint64) {
	for _, b := range r.next(bytes) {
		n = n<<8 | uint64(b)
	}
	return n
}

// message reads one of a packet, after its type.
func (r *reader) message(kind uint64) {
	switch kind {
	case typePing, typeIndirectPing, typeAck, typeSuspect, typeAlive, typeDead, typeNack:
		r.fields()
	default:
		r.fail()
	}
}

// streamHeader holds the header fields from which memberlist sizes its allocations.
type streamHeader struct{ nodes, userState, userMsg uint64 }

// fields reads a MessagePack fixmap (github.com/msgpack/msgpack/blob/master/spec.md) and rejects duplicate keys. It is
// on the hot path and must not allocate.
func (r *reader) fields() (header streamHeader) {
	size := r.number(1)
	if size&0xf0 != 0x80 {
		r.fail()
	}
	var names [15][]byte
	for i := uint64(0); i < size&0x0f && r.err == nil; i++ {
		name, _ := r.value()
		text, number := r.value()
		duplicate := slices.ContainsFunc(names[:i], func(seen []byte) bool { return bytes.Equal(seen, name) })
		if duplicate || len(name) > maxText || len(text) > maxText {
			r.fail()
		}
		names[i] = name
		switch string(name) {
		case "Nodes":
			header.nodes = number
		case "UserStateLen":
			header.userState = number
		case "UserMsgLen":
			header.userMsg = number
		}
	}
	return header
}

// value reads a text or a number. That is all that fields hold.
func (r *reader) value() (text []byte, number uint64) {
	switch kind := r.number(1); {
	case kind <= 0x7f:
		return nil, kind
	case kind >= 0xa0 && kind <= 0xbf: // a text of up to 31 bytes
		return r.next(kind & 0x1f), 0
	case kind == 0xc0, kind == 0xc2, kind == 0xc3, kind >= 0xe0: // nil, false, true, and small negative numbers
		return nil, 0
	case kind >= 0xc4 && kind <= 0xc6: // bytes
		return r.next(r.number(1 << (kind - 0xc4))), 0
	case kind >= 0xcc && kind <= 0xcf:
		return nil, r.number(1 << (kind - 0xcc))
	case kind >= 0xd0 && kind <= 0xd3: // a number with a sign
		return nil, r.number(1 << (kind - 0xd0))
	case kind >= 0xd9 && kind <= 0xdb: // a longer text
		return r.next(r.number(1 << (kind - 0xd9))), 0
	}
	r.fail()
	return nil, 0
}
