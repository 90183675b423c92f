package gossip

import (
	"encoding/binary"
	"net"
	"sync"
	"testing"

	"github.com/unstale/unstale/gossip/transport"
)

// Requests and joins succeed while attackers hold thousands of streams open, either idle or with a partial 4 MiB
// message.
func TestStreamFlood(t *testing.T) {
	f := newFixture(t)
	key := GenerateKey()
	a := f.start(f.newConfigWithKeys("a", key), func(c *Cluster) { c.Handle("test", respondOK) })
	b := f.start(f.newConfigWithKeys("b", key))
	waitForMembers(t, "a b", a, b)

	var attackers [4]net.Dialer
	for i := range attackers {
		attackers[i].LocalAddr = &net.TCPAddr{IP: net.ParseIP(nextLoopbackIP())}
	}
	for range 20 {
		// Open streams in batches that a busy machine can accept before b's request times out.
		var wg sync.WaitGroup
		for i, attacker := range attackers {
			wg.Go(func() {
				for range 50 {
					conn, err := attacker.DialContext(t.Context(), "tcp", a.Address().String())
					if err != nil {
						t.Errorf("open a stream: %v", err)
						return
					}
					t.Cleanup(func() { conn.Close() })
					if i%2 == 0 {
						_, _ = conn.Write(binary.BigEndian.AppendUint32(nil, transport.MaxStreamMessageSize))
						_, _ = conn.Write(make([]byte, 64<<10))
					}
				}
			})
		}
		if err := b.Call(t.Context(), "a", "test", ""); err != nil {
			t.Error(err)
		}
		wg.Wait()
	}
	c := f.start(f.newConfigWithKeys("c", key))
	waitForMembers(t, "a b c", a, b, c)
}
