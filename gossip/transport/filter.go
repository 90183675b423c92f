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
	// checksumSize is the size in bytes of the checksum in a crcMsg.
	checksumSize = 4
	// compoundLengthSize is the size in bytes of each length in a compoundMsg.
	compoundLengthSize = 2
)

// MessagePack format bytes, which start each scalar. A fixint is its own value, and a fixstr includes its length.
const (
	formatMaxPositiveFixint = 0x7f
	formatMinFixstr         = 0xa0
	formatMaxFixstr         = 0xbf
	formatNil               = 0xc0
	formatFalse             = 0xc2
	formatTrue              = 0xc3
	formatBin8              = 0xc4
	formatBin32             = 0xc6
	formatUint8             = 0xcc
	formatUint64            = 0xcf
	formatInt8              = 0xd0
	formatInt64             = 0xd3
	formatStr8              = 0xd9
	formatStr32             = 0xdb
	formatMinNegativeFixint = 0xe0
)

var errMalformed = errors.New("malformed message")

// checkPacket returns an error unless a decrypted packet consists of an optional checksum, and either one message or a
// compound of messages. User messages are allowed only on streams.
func checkPacket(data []byte) error {
	r := reader{rest: data}
	kind := r.readUint(1)
	if kind == crcMsg {
		r.readBytes(checksumSize) // memberlist verifies the checksum
		kind = r.readUint(1)
	}

	if kind == compoundMsg {
		r.readCompound()
	} else {
		r.readPacketMessage(kind)
	}
	return r.finish()
}

// checkStream returns an error unless a decrypted stream message has a type that is used on streams, and contains exactly
// the data that its header announces.
func checkStream(data []byte) error {
	r := reader{rest: data}
	kind := r.readUint(1)
	header := r.readMap()
	switch kind {
	case pingMsg, ackMsg, errMsg:
		// The map is the whole message.
	case pushPullMsg:
		r.readPushPull(header)
	case userMsg:
		r.readBytes(header.userMsgLen)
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

func (r *reader) fail() {
	r.rest = nil
	r.err = errMalformed
}

func (r *reader) finish() error {
	if r.err == nil && len(r.rest) > 0 {
		return fmt.Errorf("%w: %d trailing bytes", errMalformed, len(r.rest))
	}
	return r.err
}

// readBytes does not copy.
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

// readCompound consumes the body of a compound message: a count, the length of each inner message, and then the inner
// messages. Each of them must fill its length exactly.
func (r *reader) readCompound() {
	count := r.readUint(1)
	lengths := reader{rest: r.readBytes(count * compoundLengthSize)}
	for len(lengths.rest) > 0 && r.err == nil {
		length := lengths.readUint(compoundLengthSize)
		body := r.readBytes(length)

		// Give each message a separate reader, so that parsing cannot run past the message's length. Copy r.err, which
		// is set if the body was truncated.
		inner := reader{rest: body, err: r.err}
		kind := inner.readUint(1)
		inner.readPacketMessage(kind)
		r.err = inner.finish()
	}
}

// readPushPull consumes the members that follow the header of a push/pull, memberlist's exchange of all members.
func (r *reader) readPushPull(header streamHeader) {
	// memberlist preallocates the announced number of members, so that number must be plausible for the message's size.
	maxMembers := uint64(len(r.rest)) / minMemberSize
	if header.nodes > maxMembers {
		r.fail()
	}
	for i := uint64(0); i < header.nodes && r.err == nil; i++ {
		r.readMap()
	}

	// Agents never send user state.
	if header.userStateLen > 0 {
		r.fail()
	}
}

func (r *reader) readPacketMessage(kind uint64) {
	switch kind {
	case pingMsg, indirectPingMsg, ackMsg, suspectMsg, aliveMsg, deadMsg, nackMsg:
		r.readMap()
	default:
		r.fail()
	}
}

// streamHeader holds the header fields from which memberlist sizes its allocations.
type streamHeader struct {
	nodes        uint64 // members in a push/pull
	userStateLen uint64 // bytes of user state in a push/pull
	userMsgLen   uint64 // bytes of payload in a user message
}

// readMap consumes a MessagePack fixmap of scalars (github.com/msgpack/msgpack/blob/master/spec.md). If the map has any
// fields of streamHeader, readMap returns their values. It fails on a duplicate key, and on a key or value above
// maxFieldSize. readMap is on the hot path and must not allocate.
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
		// A field is a string name, followed by a value that is either data or a number.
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
			header.userStateLen = number
		case "UserMsgLen":
			header.userMsgLen = number
		}
	}
	return header
}

// readScalar consumes a MessagePack scalar. The result depends on the scalar's type:
//   - A string or a binary value is returned in data.
//   - An integer is returned in number. The bits of a signed integer are read as unsigned.
//   - Nil, a boolean or a negative fixint leaves both results zero.
//   - An array, a map, a float or an extension makes the reader fail.
func (r *reader) readScalar() (data []byte, number uint64) {
	format := r.readUint(1)
	switch {
	case format <= formatMaxPositiveFixint:
		return nil, format
	case format >= formatMinFixstr && format <= formatMaxFixstr:
		return r.readBytes(format - formatMinFixstr), 0
	case format == formatNil, format == formatFalse, format == formatTrue, format >= formatMinNegativeFixint:
		return nil, 0
	case format >= formatBin8 && format <= formatBin32:
		length := r.readSizedUint(format, formatBin8)
		return r.readBytes(length), 0
	case format >= formatUint8 && format <= formatUint64:
		return nil, r.readSizedUint(format, formatUint8)
	case format >= formatInt8 && format <= formatInt64:
		return nil, r.readSizedUint(format, formatInt8)
	case format >= formatStr8 && format <= formatStr32:
		length := r.readSizedUint(format, formatStr8)
		return r.readBytes(length), 0
	}
	r.fail()
	return nil, 0
}

// readSizedUint reads the integer that follows a MessagePack format byte. The format determines the integer's size: one
// byte for oneByteFormat, two bytes for oneByteFormat+1, four bytes for oneByteFormat+2, and so on.
func (r *reader) readSizedUint(format, oneByteFormat uint64) uint64 {
	return r.readUint(1 << (format - oneByteFormat))
}
