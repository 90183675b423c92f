package transport

import (
	"bytes"
	"encoding/binary"
	"strings"
	"testing"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// encodeMessage makes a message of memberlist.
func encodeMessage(kind byte, fields map[string]any) []byte {
	var text []byte
	codec.NewEncoderBytes(&text, &codec.MsgpackHandle{}).MustEncode(fields)
	return append([]byte{kind}, text...)
}

// together is a list of messages.
func together(messages ...[]byte) []byte {
	text := []byte{typeList, byte(len(messages))}
	for _, message := range messages {
		text = binary.BigEndian.AppendUint16(text, uint16(len(message)))
	}
	return append(text, bytes.Join(messages, nil)...)
}

var (
	bomb = encodeMessage(9, map[string]any{"Algo": 0, "Buf": make([]byte, 100)})
	// as an exchange has it: without a type
	aMember = encodeMessage(0, map[string]any{
		"Name": "b", "Addr": []byte{10, 0, 0, 3}, "Port": 1, "Incarnation": 1, "State": 0, "Meta": []byte{1},
		"Vsn": []byte{1, 5, 2, 0, 0, 0},
	})[1:]
	aPing = encodeMessage(0, map[string]any{"SeqNo": 1, "Node": "a"})
)

func TestCheckMessages(t *testing.T) {
	exchange := func(fields map[string]any) []byte { return encodeMessage(typeExchange, fields) }
	nested := encodeMessage(typeAck, map[string]any{"SeqNo": 1, "More": []int{1}})
	huge := append(encodeMessage(typePing, map[string]any{"SeqNo": 1})[:2], 0xdb, 0xff, 0xff, 0xff, 0xff)
	for _, test := range []struct {
		name string
		text []byte
		ok   string // where it is right: in a packet, a stream, or both
	}{
		{"a ping", aPing, "packet stream"},
		{"a ping with its checksum", append([]byte{typeChecked, 1, 2, 3, 4}, aPing...), "packet"},
		{"several", together(aPing, aPing), "packet"},
		{"none", together(), "packet"},
		{"a full exchange", append(exchange(map[string]any{"Nodes": 1, "UserStateLen": 0, "Join": true}), aMember...),
			"stream"},
		{"1,000 members that are empty", append(exchange(map[string]any{"Nodes": 1000}), bytes.Repeat([]byte{0x80}, 1000)...),
			""},
		{"a name of 60 KB", encodeMessage(typeAlive, map[string]any{"Node": strings.Repeat("a", 60_000)}), ""},
		{"a question", append(encodeMessage(typeUser, map[string]any{"UserMsgLen": 2}), "{}"...), "stream"},
		{"nothing", nil, ""},
		{"nothing, with a checksum", []byte{typeChecked, 1, 2, 3, 4}, ""},
		{"compressed", bomb, ""},
		{"compressed, among others", together(aPing, bomb), ""},
		{"several, within another", together(together(aPing)), ""},
		{"an empty one among others", together(aPing, nil), ""},
		{"several, cut", together(aPing, aPing)[:10], ""},
		{"a ping, cut", aPing[:len(aPing)-1], ""},
		{"a ping and more", append(bytes.Clone(aPing), 0), ""},
		{"a list in a field", nested, ""},
		{"a text of 4 GB", huge, ""},
		{"a field twice", append([]byte{typePing, 0x82}, "\xa1a\x01\xa1a\x01"...), ""},
		{"more members than follow", exchange(map[string]any{"Nodes": 1 << 20}), ""},
		{"state that nobody has", exchange(map[string]any{"Nodes": 0, "UserStateLen": 20 << 20}), ""},
		{"a question that is longer", encodeMessage(typeUser, map[string]any{"UserMsgLen": 20 << 20}), ""},
	} {
		t.Run(test.name, func(t *testing.T) {
			packet, stream := checkPacket(test.text), checkStream(test.text)
			if (packet == nil) != strings.Contains(test.ok, "packet") ||
				(stream == nil) != strings.Contains(test.ok, "stream") {
				t.Errorf("packet: %v, stream: %v; want right in %q", packet, stream, test.ok)
			}
		})
	}
}

var seeds = [][]byte{
	nil, aPing, bomb, together(aPing, aPing),
	encodeMessage(1, map[string]any{"SeqNo": 1, "Target": []byte{10, 0, 0, 2}, "Port": 7947, "Node": "b", "Nack": true}),
	encodeMessage(2, map[string]any{"SeqNo": 1, "Payload": []byte("x")}),
	encodeMessage(3, map[string]any{"Incarnation": 1 << 31, "Node": "a", "From": "b"}),
	encodeMessage(4, map[string]any{
		"Incarnation": 1, "Node": "b", "Addr": []byte{10, 0, 0, 3}, "Port": 1, "Meta": []byte{1}, "Vsn": []byte{1, 5, 2, 0, 0, 0},
	}),
	encodeMessage(5, map[string]any{"Incarnation": 1, "Node": "b", "From": "b"}),
	append(encodeMessage(typeExchange, map[string]any{"Nodes": 1, "Join": true}), aMember...),
	append(encodeMessage(typeUser, map[string]any{"UserMsgLen": 2}), "{}"...),
}

// The filter runs for every gossip message, and for every member in a push/pull.
func TestFilterDoesNotAllocate(t *testing.T) {
	packet := together(aPing, append([]byte{typeAlive}, aMember...))
	stream := append(encodeMessage(typeExchange, map[string]any{"Nodes": 1}), aMember...)
	allocs := testing.AllocsPerRun(100, func() {
		if checkPacket(packet) != nil || checkStream(stream) != nil {
			t.Fatal("a valid message was rejected")
		}
	})
	if allocs != 0 {
		t.Errorf("got %v allocations, want 0", allocs)
	}
}
