package transport

import (
	"math/rand/v2"
	"net"
	"slices"
	"testing"
)

// TestStreamLimiter applies random operations to a limiter. After each, it verifies that the limiter's usage is accurate
// and within its capacity, and that no served stream was evicted.
func TestStreamLimiter(t *testing.T) {
	const (
		capacity = 100
		hosts    = 5
		// With no share per host, streams are evicted without delay.
		noHostShare = 0
		// These two limits keep the streams that cannot be evicted small. The test has one goroutine, so it would hang
		// if the limiter had to wait for capacity.
		maxServed   = 2
		largeStream = 30
	)
	random := rand.New(rand.NewPCG(1, 2))
	limiter := newStreamLimiter(capacity, noHostShare)
	var streams []*inboundStream // all that were admitted, including closed ones
	var served []*inboundStream  // those that must still be open, oldest first

	for range 20_000 {
		switch roll := random.IntN(10); {
		case roll < 5: // 50%: admit a stream
			conn := fakeConn{host: byte(random.IntN(hosts))}
			streams = append(streams, limiter.admit(conn, 1+random.IntN(10)))
		case roll < 8 && len(streams) > 0: // 30%: grow a stream
			stream := streams[random.IntN(len(streams))]
			if !stream.served && stream.reserved < largeStream {
				stream.grow(random.IntN(10))
			}
		case roll < 9 && len(streams) > 0: // 10%: serve a stream
			stream := streams[random.IntN(len(streams))]
			if !stream.closed && len(served) < maxServed && stream.reserved < largeStream {
				stream.markServed()
				served = append(served, stream)
			}
		case len(served) > 0: // 10%: close the oldest served stream
			served[0].Close()
			served = served[1:]
		}
		checkLimiterInvariants(t, limiter, served)
	}
}

// checkLimiterInvariants verifies that the limiter's usage equals the sum of its streams' reservations and is within its
// capacity, and that the served streams are still open.
func checkLimiterInvariants(t *testing.T, limiter *streamLimiter, served []*inboundStream) {
	t.Helper()
	reserved := 0
	for _, stream := range limiter.streams {
		reserved += stream.reserved
	}
	if reserved != limiter.used || reserved > limiter.capacity {
		t.Fatalf("streams reserve %d bytes, limiter counts %d, capacity is %d", reserved, limiter.used, limiter.capacity)
	}
	if slices.ContainsFunc(served, func(s *inboundStream) bool { return s.closed }) {
		t.Fatal("a served stream was evicted")
	}
}

// fakeConn is a connection from 10.0.0.<host> that supports only RemoteAddr and Close.
type fakeConn struct {
	net.Conn
	host byte
}

func (c fakeConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(10, 0, 0, c.host), Port: 1} }
func (c fakeConn) Close() error         { return nil }
