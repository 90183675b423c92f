package gossip

import (
	"encoding/binary"
	"net"
	"sync"
	"testing"

	"github.com/unstale/unstale/gossip/transport"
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
						_, _ = conn.Write(binary.BigEndian.AppendUint32(nil, transport.MaxStreamMessageSize))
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
