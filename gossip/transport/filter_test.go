package transport

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// encodeMessage returns a message in memberlist's wire format: the type byte, followed by the fields as a MessagePack map.
func encodeMessage(kind byte, fields map[string]any) []byte {
	var data []byte
	codec.NewEncoderBytes(&data, &codec.MsgpackHandle{}).MustEncode(fields)
	return append([]byte{kind}, data...)
}

// encodeCompound packs messages into one compound message: the type byte, their count, their lengths, and their bytes.
func encodeCompound(messages ...[]byte) []byte {
	data := []byte{compoundMsg, byte(len(messages))}
	for _, message := range messages {
		data = binary.BigEndian.AppendUint16(data, uint16(len(message)))
	}
	return append(data, bytes.Join(messages, nil)...)
}

// compressMsg is memberlist's type for compressed messages, which the filter rejects.
const compressMsg = 9

var (
	compressedMessage = encodeMessage(compressMsg, map[string]any{"Algo": 0, "Buf": make([]byte, 100)})
	// Members in a push/pull have no type byte.
	memberState = encodeMessage(0, map[string]any{
		"Name": "b", "Addr": []byte{10, 0, 0, 3}, "Port": 1, "Incarnation": 1, "State": 0, "Meta": []byte{1},
		"Vsn": []byte{1, 5, 2, 0, 0, 0},
	})[1:]
	pingMessage = encodeMessage(pingMsg, map[string]any{"SeqNo": 1, "Node": "a"})
)

// TestCheckMessages verifies which messages the filter accepts as a packet, and which on a stream.
func TestCheckMessages(t *testing.T) {
	// The first bytes of MessagePack maps with 0, 1 and 2 fields.
	const emptyMap, oneFieldMap, twoFieldMap = 0x80, 0x81, 0x82
	checksum := []byte{crcMsg, 1, 2, 3, 4} // the filter does not verify its value
	pushPull := func(header map[string]any, members ...byte) []byte {
		return append(encodeMessage(pushPullMsg, header), members...)
	}

	tests := []struct {
		name        string
		data        []byte
		validPacket bool
		validStream bool
	}{
		{name: "ping", data: pingMessage, validPacket: true, validStream: true},
		{name: "ping with checksum", data: slices.Concat(checksum, pingMessage), validPacket: true},
		{name: "compound", data: encodeCompound(pingMessage, pingMessage), validPacket: true},
		{name: "empty compound", data: encodeCompound(), validPacket: true},
		{
			name:        "push/pull",
			data:        pushPull(map[string]any{"Nodes": 1, "UserStateLen": 0, "Join": true}, memberState...),
			validStream: true,
		},
		{
			name:        "user message",
			data:        append(encodeMessage(userMsg, map[string]any{"UserMsgLen": 2}), "{}"...),
			validStream: true,
		},

		// The remaining messages are invalid both as a packet and on a stream. These two would take too much memory:
		// members below minMemberSize, and a field above maxFieldSize.
		{name: "1,000 empty members", data: pushPull(map[string]any{"Nodes": 1000}, bytes.Repeat([]byte{emptyMap}, 1000)...)},
		{name: "60 KB name", data: encodeMessage(aliveMsg, map[string]any{"Node": strings.Repeat("a", 60_000)})},
		// These are incomplete, or use an encoding that agents never send.
		{name: "empty", data: nil},
		{name: "empty, with a checksum", data: checksum},
		{name: "compressed", data: compressedMessage},
		{name: "compressed message in compound", data: encodeCompound(pingMessage, compressedMessage)},
		{name: "nested compound", data: encodeCompound(encodeCompound(pingMessage))},
		{name: "empty message in compound", data: encodeCompound(pingMessage, nil)},
		{name: "truncated compound", data: encodeCompound(pingMessage, pingMessage)[:10]},
		{name: "truncated ping", data: pingMessage[:len(pingMessage)-1]},
		{name: "trailing data", data: append(bytes.Clone(pingMessage), 0)},
		{name: "array field", data: encodeMessage(ackMsg, map[string]any{"SeqNo": 1, "More": []int{1}})},
		{name: "4 GB string", data: []byte{pingMsg, oneFieldMap, formatStr32, 0xff, 0xff, 0xff, 0xff}},
		{name: "duplicate field", data: append([]byte{pingMsg, twoFieldMap}, "\xa1a\x01\xa1a\x01"...)}, // {"a": 1, "a": 1}
		// These announce data that is not in the message.
		{name: "inflated member count", data: pushPull(map[string]any{"Nodes": 1 << 20})},
		{name: "user state", data: pushPull(map[string]any{"Nodes": 0, "UserStateLen": 20 << 20})},
		{name: "inflated user message length", data: encodeMessage(userMsg, map[string]any{"UserMsgLen": 20 << 20})},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if err := checkPacket(test.data); (err == nil) != test.validPacket {
				t.Errorf("checkPacket returned %v, want valid = %t", err, test.validPacket)
			}
			if err := checkStream(test.data); (err == nil) != test.validStream {
				t.Errorf("checkStream returned %v, want valid = %t", err, test.validStream)
			}
		})
	}
}

// fuzzSeeds is the seed corpus of FuzzPacket and FuzzStream, with examples of the common message types.
var fuzzSeeds = [][]byte{
	nil, pingMessage, compressedMessage, encodeCompound(pingMessage, pingMessage),
	encodeMessage(indirectPingMsg, map[string]any{"SeqNo": 1, "Target": []byte{10, 0, 0, 2}, "Port": 7947, "Node": "b", "Nack": true}),
	encodeMessage(ackMsg, map[string]any{"SeqNo": 1, "Payload": []byte("x")}),
	encodeMessage(suspectMsg, map[string]any{"Incarnation": 1 << 31, "Node": "a", "From": "b"}),
	encodeMessage(aliveMsg, map[string]any{
		"Incarnation": 1, "Node": "b", "Addr": []byte{10, 0, 0, 3}, "Port": 1, "Meta": []byte{1}, "Vsn": []byte{1, 5, 2, 0, 0, 0},
	}),
	encodeMessage(deadMsg, map[string]any{"Incarnation": 1, "Node": "b", "From": "b"}),
	append(encodeMessage(pushPullMsg, map[string]any{"Nodes": 1, "Join": true}), memberState...),
	append(encodeMessage(userMsg, map[string]any{"UserMsgLen": 2}), "{}"...),
}

// TestFilterDoesNotAllocate verifies that valid messages are checked without allocating. The filter runs for every gossip
// message, and for every member in a push/pull.
func TestFilterDoesNotAllocate(t *testing.T) {
	aliveMessage := append([]byte{aliveMsg}, memberState...)
	packet := encodeCompound(pingMessage, aliveMessage)
	stream := append(encodeMessage(pushPullMsg, map[string]any{"Nodes": 1}), memberState...)

	allocs := testing.AllocsPerRun(100, func() {
		if checkPacket(packet) != nil || checkStream(stream) != nil {
			t.Fatal("a valid message was rejected")
		}
	})
	if allocs != 0 {
		t.Errorf("got %v allocations, want 0", allocs)
	}
}
