package transport

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
)

// The filter accepts only the encoding that memberlist produces: a type byte, followed by flat MessagePack maps whose
// length fields match the data.

// Message types, from memberlist's net.go.
const (
	pingMsg = iota
	indirectPingMsg
	ackMsg
	suspectMsg
	aliveMsg
	deadMsg
	pushPullMsg // header, then one map per member
	compoundMsg // count (1 byte), lengths (2 bytes each), messages
	userMsg     // header, then the payload
	_           // compressed; rejected, because the decompressed size is unbounded
	_           // encrypted
	nackMsg
	crcMsg // checksum (4 bytes), then a message
	errMsg
)

const (
	// maxFieldSize limits a field, in bytes. The largest is metadata, at memberlist.MetaMaxSize.
	maxFieldSize = 512
	// minMemberSize is a lower bound for a member in a push/pull, in bytes. Its field names alone take 42.
	minMemberSize = 50
	// maxPacketSize limits a packet, in bytes. memberlist sends at most 1,400.
	maxPacketSize = 1500
)

// errMalformed is returned for messages that the filter rejects.
var errMalformed = errors.New("malformed message")

// checkPacket validates a decrypted packet. User messages are allowed only on streams.
func checkPacket(data []byte) error {
	r := reader{rest: data}
	kind := r.readUint(1)
	if kind == crcMsg {
		r.readBytes(4) // skip the checksum
		kind = r.readUint(1)
	}
	if kind != compoundMsg {
		r.readPacketMessage(kind)
		return r.finish()
	}
	// A compound message has a count, a 2-byte length for each inner message, and then the inner messages.
	count := r.readUint(1)
	lengths := reader{rest: r.readBytes(2 * count)}
	for len(lengths.rest) > 0 && r.err == nil {
		body := r.readBytes(lengths.readUint(2))
		inner := reader{rest: body, err: r.err}
		inner.readPacketMessage(inner.readUint(1))
		r.err = inner.finish()
	}
	return r.finish()
}

// checkStream validates a decrypted stream message.
func checkStream(data []byte) error {
	r := reader{rest: data}
	kind := r.readUint(1)
	header := r.readMap()
	switch kind {
	case pingMsg, ackMsg, errMsg:
	case pushPullMsg:
		if header.nodes > uint64(len(r.rest))/minMemberSize {
			r.fail() // memberlist preallocates this many members
		}
		for i := uint64(0); i < header.nodes && r.err == nil; i++ {
			r.readMap()
		}
		if header.userState > 0 {
			r.fail()
		}
	case userMsg:
		r.readBytes(header.userMsg)
	default:
		r.fail()
	}
	return r.finish()
}

// reader consumes a message. After the first error, all reads return zero values.
type reader struct {
	rest []byte
	err  error
}

// fail marks the message as malformed and discards the rest of it.
func (r *reader) fail() {
	r.rest = nil
	r.err = errMalformed
}

// finish returns an error if a read failed or data remains.
func (r *reader) finish() error {
	if r.err == nil && len(r.rest) > 0 {
		return fmt.Errorf("%w: %d trailing bytes", errMalformed, len(r.rest))
	}
	return r.err
}

func (r *reader) readBytes(n uint64) []byte {
	if n > uint64(len(r.rest)) {
		r.fail()
		return nil
	}
	data := r.rest[:n]
	r.rest = r.rest[n:]
	return data
}

// readUint reads a big-endian integer of size bytes.
func (r *reader) readUint(size uint64) (n uint64) {
	for _, b := range r.readBytes(size) {
		n = n<<8 | uint64(b)
	}
	return n
}

// readPacketMessage reads the body of a message of the given type.
func (r *reader) readPacketMessage(kind uint64) {
	switch kind {
	case pingMsg, indirectPingMsg, ackMsg, suspectMsg, aliveMsg, deadMsg, nackMsg:
		r.readMap()
	default:
		r.fail()
	}
}

// streamHeader holds the header fields from which memberlist sizes its allocations.
type streamHeader struct{ nodes, userState, userMsg uint64 }

// readMap reads a MessagePack fixmap (github.com/msgpack/msgpack/blob/master/spec.md) and rejects duplicate keys. It is
// on the hot path and must not allocate.
func (r *reader) readMap() (header streamHeader) {
	// The first byte of a fixmap is 0x80 plus the number of fields, which is at most 15.
	const fixmapPrefix, maxFields = 0x80, 0x0f
	firstByte := r.readUint(1)
	if firstByte&^maxFields != fixmapPrefix {
		r.fail()
	}
	fieldCount := firstByte & maxFields
	var names [maxFields][]byte
	for i := uint64(0); i < fieldCount && r.err == nil; i++ {
		name, _ := r.readScalar()
		data, number := r.readScalar()
		duplicate := slices.ContainsFunc(names[:i], func(seen []byte) bool { return bytes.Equal(seen, name) })
		if duplicate || len(name) > maxFieldSize || len(data) > maxFieldSize {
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

// readScalar reads a MessagePack scalar. It rejects arrays, maps, floats and extensions.
func (r *reader) readScalar() (data []byte, number uint64) {
	switch kind := r.readUint(1); {
	case kind <= 0x7f: // positive fixint
		return nil, kind
	case kind >= 0xa0 && kind <= 0xbf: // fixstr
		return r.readBytes(kind & 0x1f), 0
	case kind == 0xc0, kind == 0xc2, kind == 0xc3, kind >= 0xe0: // nil, false, true, negative fixint
		return nil, 0
	case kind >= 0xc4 && kind <= 0xc6: // bin 8, 16, 32
		return r.readBytes(r.readUint(1 << (kind - 0xc4))), 0
	case kind >= 0xcc && kind <= 0xcf: // uint 8, 16, 32, 64
		return nil, r.readUint(1 << (kind - 0xcc))
	case kind >= 0xd0 && kind <= 0xd3: // int 8, 16, 32, 64
		return nil, r.readUint(1 << (kind - 0xd0))
	case kind >= 0xd9 && kind <= 0xdb: // str 8, 16, 32
		return r.readBytes(r.readUint(1 << (kind - 0xd9))), 0
	}
	r.fail()
	return nil, 0
}
