package gossip

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"

	wrong "github.com/unstale/unstale/test/network"
)

// Whoever reaches the gossip port opens thousands of streams and closes none; some say nothing, some begin a message of
// 4 MiB. Members go on asking one another all the while, and others join.
func TestFloodOfStreams(t *testing.T) {
	s := newScene(t)
	key := GenerateKey()
	a := s.start(s.keyed("a", key), func(c *Cluster) { c.Handle("test", done) })
	b := s.start(s.keyed("b", key))
	sees(t, "a b", a, b)

	var strangers [4]net.Dialer
	for i := range strangers {
		strangers[i].LocalAddr = &net.TCPAddr{IP: net.ParseIP(freeIP())}
	}
	for range 20 {
		// So many at a time that a busy machine can take them while b waits for its answer.
		var wg sync.WaitGroup
		for i, stranger := range strangers {
			wg.Go(func() {
				for range 50 {
					conn, err := stranger.DialContext(t.Context(), "tcp", a.Address().String())
					if err != nil {
						t.Errorf("open a stream: %v", err)
						return
					}
					t.Cleanup(func() { conn.Close() })
					if i%2 == 0 {
						_, _ = conn.Write(binary.BigEndian.AppendUint32(nil, maxStream))
						_, _ = conn.Write(make([]byte, 64<<10))
					}
				}
			})
		}
		if err := b.Ask(t.Context(), "a", "test", ""); err != nil {
			t.Error(err)
		}
		wg.Wait()
	}
	c := s.start(s.keyed("c", key))
	sees(t, "a b c", a, b, c)
}

// However streams come, grow and go: together they take no more than they may, and those that have shown a key stay.
func TestStreamLimit(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	limit := newStreamLimit(100, 0)
	var streams, safe []*incomingStream
	for range 20_000 {
		switch n := r.IntN(10); {
		case n < 5:
			streams = append(streams, limit.admit(fakeConn{host: byte(r.IntN(5))}, 1+r.IntN(10)))
		case n < 8 && len(streams) > 0:
			if one := streams[r.IntN(len(streams))]; !one.safe && one.bytes < 30 {
				one.grow(r.IntN(10))
			}
		case n < 9 && len(streams) > 0:
			if one := streams[r.IntN(len(streams))]; !one.gone && len(safe) < 2 && one.bytes < 30 {
				one.trust()
				safe = append(safe, one)
			}
		case len(safe) > 0:
			safe[0].Close()
			safe = safe[1:]
		}
		taken := 0
		for _, s := range limit.streams {
			taken += s.bytes
		}
		if taken != limit.taken || taken > limit.bytes {
			t.Fatalf("%d bytes are taken, %d are counted, %d allowed", taken, limit.taken, limit.bytes)
		}
		if slices.ContainsFunc(safe, func(s *incomingStream) bool { return s.gone }) {
			t.Fatal("a stream that has shown a key was closed")
		}
	}
}

type fakeConn struct {
	net.Conn
	host byte
}

func (c fakeConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(10, 0, 0, c.host), Port: 1} }
func (c fakeConn) Close() error         { return nil }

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

// A stranger has a member's key and sends what it likes.
type stranger struct {
	*sealed
	member *Cluster
}

// meet starts a member, and a stranger beside it.
func meet(t testing.TB) stranger {
	var network wrong.Network
	member, err := New(Config{
		Name: "a", Label: "cluster", Role: Agent, BindAddress: "10.0.0.1", Port: 7947, Insecure: true, Transport: network.Transport,
	})
	if err != nil {
		t.Fatal(err)
	}
	go member.Run(t.Context())
	t.Cleanup(member.Close)
	<-member.Ready()
	inner, err := network.Transport(&memberlist.Config{Name: "stranger", AdvertiseAddr: "10.0.0.2", AdvertisePort: 7947})
	if err != nil {
		t.Fatal(err)
	}
	s := stranger{newSealed(inner, newEncryption("cluster", Keys{}), func(from net.Addr, why error) {
		panic(fmt.Sprintf("the member at %v answers what cannot be read: %v", from, why))
	}), member}
	t.Cleanup(func() { s.Shutdown() })
	return s
}

// pings waits until the member answers.
func (s stranger) pings(t testing.TB) {
	t.Helper()
	over := time.After(patience)
	for {
		if _, err := s.WriteTo(aPing, "10.0.0.1:7947"); err != nil {
			t.Fatal(err)
		}
		select {
		case <-s.packets:
			return
		case <-time.After(time.Second): // the member had too many waiting
		case <-over:
			t.Fatal("the member does not answer")
		}
	}
}

// streams sends a text as a stream, and takes what the member says.
func (s stranger) streams(t testing.TB, text []byte) {
	t.Helper()
	conn, err := s.DialTimeout("10.0.0.1:7947", patience)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := conn.Write(text); err == nil {
		_, _ = conn.Read(make([]byte, 1))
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

// Nothing that somebody with a key sends ends a member.
func FuzzPacket(f *testing.F) {
	for _, seed := range seeds {
		f.Add(seed)
	}
	s := meet(f)
	f.Fuzz(func(t *testing.T, text []byte) {
		if _, err := s.WriteTo(text, "10.0.0.1:7947"); err != nil {
			t.Fatal(err)
		}
		s.pings(t)
	})
}

func FuzzStream(f *testing.F) {
	for _, seed := range seeds {
		f.Add(seed)
	}
	s := meet(f)
	f.Fuzz(func(t *testing.T, text []byte) {
		s.streams(t, text)
		s.pings(t)
	})
}

// Nor does anything that somebody without a key sends.
func FuzzSealed(f *testing.F) {
	e := newEncryption("cluster", Keys{})
	known := []byte("known") // the fuzzer's processes do not encode a map alike
	f.Add(e.seal(packetKind, known))
	f.Add(e.seal(streamKind, known))
	f.Add(e.header(refusalKind, headerSize))
	f.Fuzz(func(t *testing.T, message []byte) {
		for _, kind := range []byte{packetKind, streamKind} {
			if text, err := e.open(kind, message); err == nil && !bytes.Equal(text, known) {
				t.Errorf("%x was opened: %x", message, text)
			}
		}
	})
}

// Members that nobody can be are refused, so that one who has a key cannot keep all others from exchanging what they
// know, nor fill their memory.
func TestImpossibleMembers(t *testing.T) {
	s := meet(t)
	alive := func(name string, versions ...byte) []byte {
		return encodeMessage(typeAlive, map[string]any{"Incarnation": 1, "Node": name, "Addr": []byte{10, 0, 0, 3}, "Port": 1,
			"Vsn": versions})
	}
	for _, message := range [][]byte{
		alive("Not_a_node", 1, 5, 2, 0, 0, 0), alive("a"+strings.Repeat(".a", 17), 1, 5, 2, 0, 0, 0),
		alive("newer", 5, 5, 5, 0, 0, 0), alive("good", 1, 5, 2, 0, 0, 0),
	} {
		if _, err := s.WriteTo(message, "10.0.0.1:7947"); err != nil {
			t.Fatal(err)
		}
	}
	eventually(t, func() (bool, string) { _, is := s.member.Member("good"); return is, "no member was taken in" })
	s.pings(t)
	if got := s.member.dir.names(); got != 2 {
		t.Errorf("%d members, want 2", got)
	}
}
