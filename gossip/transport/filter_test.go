package transport

import (
	"bytes"
	"encoding/binary"
	"strings"
	"testing"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// encodeMessage returns a message in memberlist's wire format.
func encodeMessage(kind byte, fields map[string]any) []byte {
	var data []byte
	codec.NewEncoderBytes(&data, &codec.MsgpackHandle{}).MustEncode(fields)
	return append([]byte{kind}, data...)
}

// encodeCompound returns a compound message.
func encodeCompound(messages ...[]byte) []byte {
	data := []byte{compoundMsg, byte(len(messages))}
	for _, message := range messages {
		data = binary.BigEndian.AppendUint16(data, uint16(len(message)))
	}
	return append(data, bytes.Join(messages, nil)...)
}

var (
	compressedMessage = encodeMessage(9, map[string]any{"Algo": 0, "Buf": make([]byte, 100)})
	// Members in a push/pull have no type byte.
	memberState = encodeMessage(0, map[string]any{
		"Name": "b", "Addr": []byte{10, 0, 0, 3}, "Port": 1, "Incarnation": 1, "State": 0, "Meta": []byte{1},
		"Vsn": []byte{1, 5, 2, 0, 0, 0},
	})[1:]
	pingMessage = encodeMessage(pingMsg, map[string]any{"SeqNo": 1, "Node": "a"})
)

func TestCheckMessages(t *testing.T) {
	pushPull := func(fields map[string]any) []byte { return encodeMessage(pushPullMsg, fields) }
	nested := encodeMessage(ackMsg, map[string]any{"SeqNo": 1, "More": []int{1}})
	huge := []byte{pingMsg, 0x81, 0xdb, 0xff, 0xff, 0xff, 0xff} // a map whose first key claims to be a 4 GB string
	for _, test := range []struct {
		name    string
		data    []byte
		validAs string // "packet", "stream", both or neither
	}{
		{"ping", pingMessage, "packet stream"},
		{"ping with checksum", append([]byte{crcMsg, 1, 2, 3, 4}, pingMessage...), "packet"},
		{"compound", encodeCompound(pingMessage, pingMessage), "packet"},
		{"empty compound", encodeCompound(), "packet"},
		{"push/pull", append(pushPull(map[string]any{"Nodes": 1, "UserStateLen": 0, "Join": true}), memberState...),
			"stream"},
		{"1,000 empty members", append(pushPull(map[string]any{"Nodes": 1000}), bytes.Repeat([]byte{0x80}, 1000)...),
			""},
		{"60 KB name", encodeMessage(aliveMsg, map[string]any{"Node": strings.Repeat("a", 60_000)}), ""},
		{"user message", append(encodeMessage(userMsg, map[string]any{"UserMsgLen": 2}), "{}"...), "stream"},
		{"empty", nil, ""},
		{"empty, with a checksum", []byte{crcMsg, 1, 2, 3, 4}, ""},
		{"compressed", compressedMessage, ""},
		{"compressed message in compound", encodeCompound(pingMessage, compressedMessage), ""},
		{"nested compound", encodeCompound(encodeCompound(pingMessage)), ""},
		{"empty message in compound", encodeCompound(pingMessage, nil), ""},
		{"truncated compound", encodeCompound(pingMessage, pingMessage)[:10], ""},
		{"truncated ping", pingMessage[:len(pingMessage)-1], ""},
		{"trailing data", append(bytes.Clone(pingMessage), 0), ""},
		{"array field", nested, ""},
		{"4 GB string", huge, ""},
		{"duplicate field", append([]byte{pingMsg, 0x82}, "\xa1a\x01\xa1a\x01"...), ""},
		{"inflated member count", pushPull(map[string]any{"Nodes": 1 << 20}), ""},
		{"user state", pushPull(map[string]any{"Nodes": 0, "UserStateLen": 20 << 20}), ""},
		{"inflated user message length", encodeMessage(userMsg, map[string]any{"UserMsgLen": 20 << 20}), ""},
	} {
		t.Run(test.name, func(t *testing.T) {
			packet, stream := checkPacket(test.data), checkStream(test.data)
			if (packet == nil) != strings.Contains(test.validAs, "packet") ||
				(stream == nil) != strings.Contains(test.validAs, "stream") {
				t.Errorf("packet: %v, stream: %v; want valid in %q", packet, stream, test.validAs)
			}
		})
	}
}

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

// The filter runs for every gossip message, and for every member in a push/pull.
func TestFilterDoesNotAllocate(t *testing.T) {
	packet := encodeCompound(pingMessage, append([]byte{aliveMsg}, memberState...))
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
