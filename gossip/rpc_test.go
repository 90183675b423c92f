package gossip

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
)

// TestCall verifies the result of each kind of request, and then that the handler and the counters saw exactly those
// requests.
func TestCall(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
		var mu sync.Mutex
		var handled []Request // guarded by mu
		registerHandlers := func(c *Cluster) {
			c.Handle("test", func(req Request, respond func(error)) {
				mu.Lock()
				handled = append(handled, Request{From: req.From, Payload: req.Payload})
				mu.Unlock()
				go respond(nil) // handlers may respond asynchronously
			})
			c.Handle("fail", func(req Request, respond func(error)) { respond(errors.New(req.Payload)) })
		}
		a := f.start(f.newConfig("a"))
		b := f.start(f.newConfig("b"), registerHandlers)
		waitForMembers(t, "a b", a, b)

		tests := []struct {
			name    string
			from    *testMember
			to      string
			method  string
			payload string
			wantErr string // substring; empty for no error
		}{
			{name: "success", from: a, to: "b", method: "test", payload: "one"},
			{name: "empty payload", from: a, to: "b", method: "test"},
			{name: "local member", from: b, to: "b", method: "test", payload: "self"},
			{
				name:    "handler error",
				from:    a,
				to:      "b",
				method:  "fail",
				payload: "injected error",
				wantErr: "request to b: remote error: injected error",
			},
			{
				name:    "long error", // the handler returns the payload as its error
				from:    a,
				to:      "b",
				method:  "fail",
				payload: strings.Repeat("x", maxMessageSize/2),
				wantErr: "remote error: xxx",
			},
			{
				name:    "payload too large",
				from:    a,
				to:      "b",
				method:  "test",
				payload: strings.Repeat("x", maxMessageSize),
				wantErr: "exceeds the limit of 4096",
			},
			{name: "unknown method", from: a, to: "b", method: "other", wantErr: `remote error: unknown method "other"`},
			{name: "unknown member", from: a, to: "c", method: "test", wantErr: "not a live member"},
		}
		for _, test := range tests {
			t.Log(test.name)
			err := test.from.Call(t.Context(), test.to, test.method, test.payload)
			checkError(t, err, test.wantErr)
		}

		wantHandled := []Request{{From: "a", Payload: "one"}, {From: "a"}, {From: "b", Payload: "self"}}
		if !slices.Equal(handled, wantHandled) {
			t.Errorf("got requests %+v, want %+v", handled, wantHandled)
		}

		// The recipient's IP was reassigned to another member.
		err := a.sendRequest(t.Context(), "c", b.Address(), "test", "")
		checkError(t, err, "address belongs to another member")
	})
}

// TestNoResponse verifies that Call returns an error if the recipient is overloaded or accepts no connections.
func TestNoResponse(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
		a := f.start(f.newConfig("a"))
		b := f.start(f.newConfig("b"), handleTestMethod)
		waitForMembers(t, "a b", a, b)

		// Overload b by taking all of its request slots. It drops the request without a response.
		for range maxInflightRequests {
			b.inflight <- struct{}{}
		}
		if err := a.Call(t.Context(), "b", "test", ""); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want DeadlineExceeded", err)
		}

		// A canceled context ends the wait.
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)
		if err := a.Call(ctx, "b", "test", ""); !errors.Is(err, context.Canceled) {
			t.Errorf("got %v, want Canceled", err)
		}

		// If b accepts no connections, Call returns the dial error.
		f.block("tcp")
		err := a.Call(t.Context(), "b", "test", "")
		checkError(t, err, "dial tcp")
	})
}

// TestInvalidMessages verifies that a member handles no invalid request, ignores a response to a request that it never
// sent, and keeps serving requests afterward.
func TestInvalidMessages(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
		var handled atomic.Int64
		a := f.start(f.newConfig("a"))
		b := f.start(f.newConfig("b"), func(c *Cluster) {
			c.Handle("test", func(_ Request, respond func(error)) {
				handled.Add(1)
				respond(nil)
			})
		})
		waitForMembers(t, "a b", a, b)
		list, err := a.getMemberlist()
		if err != nil {
			t.Fatal(err)
		}
		recipient := &memberlist.Node{Name: "b", Addr: b.Address().Addr().AsSlice(), Port: b.Address().Port()}

		const request = `"to":"b","method":"test"}`
		for _, data := range []string{
			"nonsense",                           // not JSON
			`{"version":2,"from":"a",` + request, // unknown version
			`{"version":1,` + request,            // no sender
			`{"version":1,"from":"a","payload":"` + strings.Repeat("x", maxMessageSize) + `",` + request, // too large
			`{"version":1,"id":1,"from":"a","to":"b"}`,                                                   // unsolicited response
			`{"version":1,"from":"a",` + request,                                                         // valid
		} {
			if err := list.SendReliable(recipient, []byte(data)); err != nil {
				t.Fatal(err)
			}
		}

		time.Sleep(time.Second)
		if got := handled.Load(); got != 1 {
			t.Errorf("handled %d requests, want only the valid one", got)
		}
		if err := a.Call(t.Context(), "b", "test", ""); err != nil {
			t.Error(err)
		}
	})
}

// TestLeaveDrainsResponses makes a member start to leave while it handles a request. The member must still send the
// response, so that the requester does not have to time out.
func TestLeaveDrainsResponses(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
		f.tune = func(m *memberlist.Config) { m.GossipInterval = 10 * time.Millisecond } // the broadcast is faster than the handler
		leaveErr := make(chan error, 1)
		a := f.start(f.newConfig("a"))
		b := f.start(f.newConfig("b"), func(c *Cluster) {
			c.Handle("test", func(_ Request, respond func(error)) {
				go func() { leaveErr <- c.Leave(10 * time.Second) }()
				time.AfterFunc(LeaveTimeout/4, func() { respond(nil) })
			})
		})
		waitForMembers(t, "a b", a, b)
		if err := a.Call(t.Context(), "b", "test", ""); err != nil {
			t.Error(err)
		}
		if err := <-leaveErr; err != nil {
			t.Error(err)
		}
	})
}

// TestPing verifies that Ping succeeds only if the named agent itself responds, whether or not it is still a member.
func TestPing(t *testing.T) {
	withFixture(t, func(t *testing.T, f *fixture) {
		a := f.start(f.newConfig("a"))
		b := f.start(f.newConfig("b"))
		c := f.start(f.newConfig("c"))
		waitForMembers(t, "a b c", a, b, c)

		// Live members respond, including the local one. An unknown name or a canceled context fails.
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

		// A crashed member does not respond, either before or after its failure is detected.
		b.Close()
		if a.Ping(t.Context(), "b") {
			t.Error("Ping succeeded for a crashed member")
		}
		waitForMembers(t, "a c", a, c)
		if a.Ping(t.Context(), "b") {
			t.Error("Ping succeeded for a departed member")
		}

		// Another member that reuses b's address does not respond in its place.
		cfg := f.newConfig("d")
		cfg.BindAddress = b.config.BindAddress
		d := f.start(cfg)
		waitForMembers(t, "a c d", a, c, d)
		if a.Ping(t.Context(), "b") {
			t.Error("Ping succeeded for a reused address")
		}

		// A running agent that was declared dead during a partition responds once the partition heals.
		f.net.Partition("c")
		waitForMembers(t, "a d", a, d)
		f.net.Heal()
		if !a.Ping(t.Context(), "c") {
			t.Error("Ping failed for a running agent that was declared dead")
		}
	})
}
