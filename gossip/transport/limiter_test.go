package transport

import (
	"math/rand/v2"
	"net"
	"slices"
	"testing"
)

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
