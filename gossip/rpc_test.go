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

func TestRequest(t *testing.T) {
	s := newFixtureWithoutProbes(t)
	var mu sync.Mutex
	var got []string
	handle := func(c *Cluster) {
		c.Handle("test", func(req Request, respond func(error)) {
			mu.Lock()
			got = append(got, req.From+" "+req.Payload)
			mu.Unlock()
			go respond(nil) // handlers may respond asynchronously
		})
		c.Handle("no", func(req Request, respond func(error)) { respond(errors.New(req.Payload)) })
	}
	a, b := s.start(s.newConfig("a")), s.start(s.newConfig("b"), handle)
	waitForMembers(t, "a b", a, b)
	for _, test := range []struct {
		name    string
		from    *agent
		to      string
		method  string
		payload string
		want    string // error substring
	}{
		{"success", a, "b", "test", "one", ""},
		{"empty payload", a, "b", "test", "", ""},
		{"local member", b, "b", "test", "self", ""},
		{"refused", a, "b", "no", "not today", "request to b: refused: not today"},
		{"long error", a, "b", "no", strings.Repeat("x", maxMessageSize/2), "refused: xxx"},
		{"too long", a, "b", "test", strings.Repeat("x", maxMessageSize), "exceeds the limit of 4096"},
		{"unknown method", a, "b", "other", "",
			`refused: unknown method "other"`},
		{"unknown member", a, "c", "test", "", "not a live member"},
	} {
		t.Run(test.name, func(t *testing.T) {
			err := test.from.Call(t.Context(), test.to, test.method, test.payload)
			if test.want == "" && err != nil || test.want != "" && !strings.Contains(fmt.Sprint(err), test.want) {
				t.Errorf("got %.200v, want %q", err, test.want)
			}
		})
	}
	if want := []string{"a one", "a ", "b self"}; !slices.Equal(got, want) {
		t.Errorf("got requests %q, want %q", got, want)
	}
	if got := b.Stats(); got.Received != 5 || got.Rejected != 1 || got.Invalid != 0 {
		t.Errorf("unexpected result: %+v", got)
	}
	if got := a.Stats(); got.Sent != 2 || got.Failed != 4 {
		t.Errorf("unexpected result: %+v", got)
	}
	// The IP was reassigned to another member.
	if err := a.sendRequest(t.Context(), "c", b.Address(), "test", ""); !strings.Contains(fmt.Sprint(err),
		"address belongs to another member") {
		t.Error(err)
	}
}

// A request that is delivered but gets no response fails.
func TestNoResponse(t *testing.T) {
	s := newFixtureWithoutProbes(t)
	a, b := s.start(s.newConfig("a")), s.start(s.newConfig("b"), func(c *Cluster) { c.Handle("test", respondOK) })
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
		t.Error(err)
	}
	// The recipient does not accept connections.
	s.net.blockProtocols(false, true)
	if err := a.Call(t.Context(), "b", "test", ""); !strings.Contains(fmt.Sprint(err), "dial tcp") {
		t.Error(err)
	}
	for range maxInflightRequests {
		<-b.inflight
	}
}

// Invalid messages are counted and dropped. Unsolicited responses are ignored.
func TestInvalidMessages(t *testing.T) {
	s := newFixtureWithoutProbes(t)
	a, b := s.start(s.newConfig("a")), s.start(s.newConfig("b"), func(c *Cluster) { c.Handle("test", respondOK) })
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
	s := newFixtureWithoutProbes(t)
	left := make(chan error, 1)
	a := s.start(s.newConfig("a"))
	b := s.start(s.newConfig("b"), func(c *Cluster) {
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
