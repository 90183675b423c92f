package gossip

import (
	"fmt"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"go.uber.org/zap/zapcore"

	"github.com/unstale/unstale/test/framework"
)

// disablePushPull leaves packets as the only way for news to spread.
func disablePushPull(m *memberlist.Config) { m.PushPullInterval = 0 }

// TestGossipWithoutUDP verifies that news spreads within seconds if only TCP is open, and that the members do not keep
// warning about it.
func TestGossipWithoutUDP(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
		f.tune = disablePushPull
		f.block("udp")
		a, b := f.startWithoutRejoins("a"), f.startWithoutRejoins("b")
		time.Sleep(time.Minute)

		for _, member := range []*testMember{a, b} {
			member.logs.TakeAll()
		}
		problems := a.Stats().Problems
		b.SetEligible(true)
		time.Sleep(broadcastTime)
		if got, _ := a.Member("b"); !got.Eligible {
			t.Error("a has not received b's update")
		}

		time.Sleep(10 * warnInterval)
		framework.Equal(t, a.Stats().Problems, problems)
		framework.Equal(t, a.logs.FilterLevelExact(zapcore.WarnLevel).Len(), 0)

		checkError(t, b.Leave(LeaveTimeout), "")
		framework.Equal(t, a.memberNames(), "a")
	})
}

// countDials counts the TCP connections that the members open from now on, and drops nothing.
func (f *fixture) countDials() *atomic.Int64 {
	var dials atomic.Int64
	f.setDrop(func(network string, _, _ netip.Addr) bool {
		if network == "tcp" {
			dials.Add(1)
		}
		return false
	})
	return &dials
}

// TestHealthyNetworkCarriesNoPacketsOverTCP includes a member that has just joined. It gossips about every other member,
// and so sends many more packets than it receives.
func TestHealthyNetworkCarriesNoPacketsOverTCP(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
		f.tune = disablePushPull
		for i := range 40 {
			f.startWithoutRejoins(fmt.Sprintf("%0200d", i)) // long names take many packets
		}
		time.Sleep(time.Minute)

		member := f.startWithoutRejoins("new")
		dials := f.countDials()
		time.Sleep(time.Minute)
		framework.Equal(t, len(member.Members()) > 30, true)
		framework.Equal(t, dials.Load(), 0)
	})
}

// TestFallbackEnds verifies that the members stop sending packets over TCP once UDP works.
func TestFallbackEnds(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
		f.tune = disablePushPull
		f.block("udp")
		for _, name := range []string{"a", "b", "c"} {
			f.startWithoutRejoins(name)
		}
		time.Sleep(time.Minute)

		f.setDrop(nil)
		time.Sleep(10 * time.Second)
		dials := f.countDials()
		time.Sleep(time.Minute)
		framework.Equal(t, dials.Load(), 0)
	})
}
