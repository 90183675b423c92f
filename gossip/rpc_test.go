package gossip

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
)

// respondOK is a Handler that succeeds immediately.
func respondOK(_ Request, respond func(error)) { respond(nil) }

func TestCall(t *testing.T) {
	f := newFixtureWithoutProbes(t)
	var mu sync.Mutex
	var got []string
	handle := func(c *Cluster) {
		c.Handle("test", func(req Request, respond func(error)) {
			mu.Lock()
			got = append(got, req.From+" "+req.Payload)
			mu.Unlock()
			go respond(nil) // handlers may respond asynchronously
		})
		c.Handle("fail", func(req Request, respond func(error)) { respond(errors.New(req.Payload)) })
	}
	a, b := f.start(f.newConfig("a")), f.start(f.newConfig("b"), handle)
	waitForMembers(t, "a b", a, b)
	for _, test := range []struct {
		name    string
		from    *testMember
		to      string
		method  string
		payload string
		want    string // error substring
	}{
		{"success", a, "b", "test", "one", ""},
		{"empty payload", a, "b", "test", "", ""},
		{"local member", b, "b", "test", "self", ""},
		{"handler error", a, "b", "fail", "injected error", "request to b: remote error: injected error"},
		{"long error", a, "b", "fail", strings.Repeat("x", maxMessageSize/2), "remote error: xxx"},
		{"payload too large", a, "b", "test", strings.Repeat("x", maxMessageSize), "exceeds the limit of 4096"},
		{"unknown method", a, "b", "other", "",
			`remote error: unknown method "other"`},
		{"unknown member", a, "c", "test", "", "not a live member"},
	} {
		t.Run(test.name, func(t *testing.T) {
			err := test.from.Call(t.Context(), test.to, test.method, test.payload)
			if test.want == "" && err != nil {
				t.Errorf("got %.200v, want no error", err)
			}
			if test.want != "" && !strings.Contains(fmt.Sprint(err), test.want) {
				t.Errorf("got %.200v, want an error containing %q", err, test.want)
			}
		})
	}
	if want := []string{"a one", "a ", "b self"}; !slices.Equal(got, want) {
		t.Errorf("got requests %q, want %q", got, want)
	}
	if got := b.Stats(); got.Received != 5 || got.Rejected != 1 || got.Invalid != 0 {
		t.Errorf("got recipient stats %+v, want 5 received, 1 rejected and 0 invalid", got)
	}
	if got := a.Stats(); got.Sent != 2 || got.Failed != 4 {
		t.Errorf("got sender stats %+v, want 2 sent and 4 failed", got)
	}
	// The IP was reassigned to another member.
	if err := a.sendRequest(t.Context(), "c", b.Address(), "test", ""); !strings.Contains(fmt.Sprint(err),
		"address belongs to another member") {
		t.Errorf("got %v, want an error about the reassigned address", err)
	}
}

// A request that an overloaded recipient drops fails when its context is canceled. A request to a recipient that
// accepts no connections fails with a dial error.
func TestNoResponse(t *testing.T) {
	f := newFixtureWithoutProbes(t)
	a, b := f.start(f.newConfig("a")), f.start(f.newConfig("b"), func(c *Cluster) { c.Handle("test", respondOK) })
	waitForMembers(t, "a b", a, b)
	for range maxInflightRequests {
		b.inflight <- struct{}{} // exhaust the semaphore
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	result := make(chan error, 1)
	go func() { result <- a.Call(ctx, "b", "test", "") }()
	eventually(t, func() (bool, string) {
		got := b.Stats()
		return got.Received == 0 && got.Rejected == 1, fmt.Sprintf("%+v", got)
	})
	cancel()
	if err := <-result; !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want Canceled", err)
	}
	// The recipient does not accept connections.
	f.net.blockProtocols(false, true)
	if err := a.Call(t.Context(), "b", "test", ""); !strings.Contains(fmt.Sprint(err), "dial tcp") {
		t.Errorf("got %v, want a dial error", err)
	}
	for range maxInflightRequests {
		<-b.inflight
	}
}

// Invalid messages are counted and dropped. Unsolicited responses are ignored.
func TestInvalidMessages(t *testing.T) {
	f := newFixtureWithoutProbes(t)
	a, b := f.start(f.newConfig("a")), f.start(f.newConfig("b"), func(c *Cluster) { c.Handle("test", respondOK) })
	waitForMembers(t, "a b", a, b)
	list, err := a.getMemberlist()
	if err != nil {
		t.Fatal(err)
	}
	address := b.Address()
	invalid := []string{"nonsense", `{"version":2,"from":"a"}`, `{"version":1}`, `{"version":1,"from":"a","payload":"` +
		strings.Repeat("x", maxMessageSize) + `"}`}
	for _, data := range append(invalid, `{"version":1,"id":1,"from":"a","to":"b"}`) {
		if err := list.SendReliable(&memberlist.Node{Name: "b", Addr: address.Addr().AsSlice(), Port: address.Port()},
			[]byte(data)); err != nil {
			t.Fatal(err)
		}
	}
	eventually(t, func() (bool, string) {
		return b.Stats().Invalid == int64(len(invalid)), fmt.Sprintf("%+v", b.Stats())
	})
	if err := a.Call(t.Context(), "b", "test", ""); err != nil {
		t.Error(err)
	}
}

// Leave sends pending responses first, so that requesters do not have to time out.
func TestLeaveDrainsResponses(t *testing.T) {
	f := newFixtureWithoutProbes(t)
	left := make(chan error, 1)
	a := f.start(f.newConfig("a"))
	b := f.start(f.newConfig("b"), func(c *Cluster) {
		c.Handle("test", func(_ Request, respond func(error)) {
			go func() { left <- c.Leave(10 * time.Second) }()
			go respond(nil)
		})
	})
	waitForMembers(t, "a b", a, b)
	if err := a.Call(t.Context(), "b", "test", ""); err != nil {
		t.Error(err)
	}
	if err := <-left; err != nil {
		t.Error(err)
	}
}

// Ping succeeds only if the named agent itself responds, whether or not it is still a member.
func TestPing(t *testing.T) {
	f := newFixture(t)
	a, b, c := f.start(f.newConfig("a")), f.start(f.newConfig("b")), f.start(f.newConfig("c"))
	waitForMembers(t, "a b c", a, b, c)
	if !a.Ping(t.Context(), "b") || !a.Ping(t.Context(), "a") {
		t.Error("Ping failed for a live member")
	}
	if a.Ping(t.Context(), "unknown") {
		t.Error("Ping succeeded for an unknown member")
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if a.Ping(ctx, "b") {
		t.Error("Ping succeeded with a canceled context")
	}
	b.Close()
	if a.Ping(t.Context(), "b") {
		t.Error("Ping succeeded for a crashed member")
	}
	waitForMembers(t, "a c", a, c)
	if a.Ping(t.Context(), "b") {
		t.Error("Ping succeeded for a departed member")
	}
	// Another member reuses b's address.
	cfg := f.newConfig("d")
	cfg.BindAddress, cfg.Port = b.config.BindAddress, int(b.Address().Port())
	d := f.start(cfg)
	waitForMembers(t, "a c d", a, c, d)
	if a.Ping(t.Context(), "b") {
		t.Error("Ping succeeded for a reused address")
	}
	// A live member that was declared dead still responds.
	f.mu.Lock()
	f.peers = nil // prevent rejoins
	f.mu.Unlock()
	f.net.partition([]*testMember{a, d}, []*testMember{c})
	waitForMembers(t, "a d", a, d)
	f.net.heal()
	eventually(t, func() (bool, string) { return a.Ping(t.Context(), "c"), "c does not respond" })
}
