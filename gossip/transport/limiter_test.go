package transport

import (
	"math/rand/v2"
	"net"
	"slices"
	"testing"
)

// Under random operations, usage stays within capacity and no authenticated stream is evicted.
func TestStreamLimiter(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	limiter := newStreamLimiter(100, 0)
	var streams, authenticated []*inboundStream
	for range 20_000 {
		switch n := r.IntN(10); {
		case n < 5:
			streams = append(streams, limiter.admit(fakeConn{host: byte(r.IntN(5))}, 1+r.IntN(10)))
		case n < 8 && len(streams) > 0:
			if stream := streams[r.IntN(len(streams))]; !stream.authenticated && stream.reserved < 30 {
				stream.grow(r.IntN(10))
			}
		case n < 9 && len(streams) > 0:
			if stream := streams[r.IntN(len(streams))]; !stream.closed && len(authenticated) < 2 && stream.reserved < 30 {
				stream.markAuthenticated()
				authenticated = append(authenticated, stream)
			}
		case len(authenticated) > 0:
			authenticated[0].Close()
			authenticated = authenticated[1:]
		}
		used := 0
		for _, s := range limiter.streams {
			used += s.reserved
		}
		if used != limiter.used || used > limiter.capacity {
			t.Fatalf("streams reserve %d bytes, limiter counts %d, capacity is %d", used, limiter.used, limiter.capacity)
		}
		if slices.ContainsFunc(authenticated, func(s *inboundStream) bool { return s.closed }) {
			t.Fatal("an authenticated stream was evicted")
		}
	}
}

type fakeConn struct {
	net.Conn
	host byte
}

func (c fakeConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(10, 0, 0, c.host), Port: 1} }
func (c fakeConn) Close() error         { return nil }
