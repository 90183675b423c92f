package gossip

import (
	"encoding/binary"
	"net"
	"sync"
	"testing"

	"github.com/unstale/unstale/gossip/transport"
)

// TestStreamFlood verifies that requests and joins succeed while attackers open thousands of streams, and leave them
// idle, in the middle of a 4 MiB message, or after a replayed packet.
func TestStreamFlood(t *testing.T) {
	f := newSocketFixture(t)
	key := GenerateKey()
	a := f.start(f.newConfigWithKeys("a", key), handleTestMethod)
	b := f.start(f.newConfigWithKeys("b", key))
	waitForMembers(t, "a b", a, b)

	const compoundMsg = 7 // memberlist's type for a list of messages, which is empty here
	captured := b.cipher.Seal(transport.KindPacket, []byte{compoundMsg, 0})
	attackers := []streamFlooder{
		{ip: nextLoopbackIP(), replays: captured},
		{ip: nextLoopbackIP(), sendsPartialMessage: true},
		{ip: nextLoopbackIP()},
		{ip: nextLoopbackIP(), sendsPartialMessage: true},
		{ip: nextLoopbackIP()},
	}
	// Each batch fits in the listen backlog, and b's request waits behind it.
	const batches, streamsPerBatch = 10, 50
	for range batches {
		var wg sync.WaitGroup
		for _, attacker := range attackers {
			wg.Go(func() { attacker.openStreams(t, a, streamsPerBatch) })
		}
		if err := b.Call(t.Context(), "a", "test", ""); err != nil {
			t.Error(err)
		}
		wg.Wait()
	}

	// A new member can still join.
	c := f.start(f.newConfigWithKeys("c", key))
	waitForMembers(t, "a b c", a, b, c)
}

// streamFlooder is an attacker without the gossip key.
type streamFlooder struct {
	ip string
	// sendsPartialMessage makes each stream announce the largest allowed message, and send only its first 64 KiB.
	sendsPartialMessage bool
	// replays is an encrypted packet to send on each stream, if any.
	replays []byte
}

// openStreams opens count streams to the victim, and does not close them until the test ends.
func (s streamFlooder) openStreams(t *testing.T, victim *testMember, count int) {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(s.ip)}}
	for range count {
		conn, err := dialer.DialContext(t.Context(), "tcp", victim.Address().String())
		if err != nil {
			t.Errorf("open a stream: %v", err)
			return
		}
		t.Cleanup(func() { conn.Close() })

		// The writes may fail, because the victim evicts streams.
		if s.replays != nil {
			_, _ = conn.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(s.replays))), s.replays...))
		}
		if s.sendsPartialMessage {
			lengthPrefix := binary.BigEndian.AppendUint32(nil, transport.MaxStreamMessageSize)
			_, _ = conn.Write(lengthPrefix)
			_, _ = conn.Write(make([]byte, 64<<10))
		}
	}
}
