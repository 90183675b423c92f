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

// done does what is asked for at once.
func done(_ Question, answer func(error)) { answer(nil) }

func TestAsk(t *testing.T) {
	s := newSceneWithoutProbes(t)
	var mu sync.Mutex
	var got []string
	handle := func(c *Cluster) {
		c.Handle("test", func(q Question, answer func(error)) {
			mu.Lock()
			got = append(got, q.From+" "+q.About)
			mu.Unlock()
			go answer(nil) // it need not be at once
		})
		c.Handle("no", func(q Question, answer func(error)) { answer(errors.New(q.About)) })
	}
	a, b := s.start(s.config("a")), s.start(s.config("b"), handle)
	sees(t, "a b", a, b)
	for _, test := range []struct {
		name     string
		from     *agent
		to       string
		question string
		about    string
		want     string // of the error
	}{
		{"done", a, "b", "test", "one", ""},
		{"about nothing", a, "b", "test", "", ""},
		{"itself", b, "b", "test", "self", ""},
		{"refused", a, "b", "no", "not today", "ask b: refused: not today"},
		{"a long refusal", a, "b", "no", strings.Repeat("x", maxMessage/2), "refused: xxx"},
		{"too long", a, "b", "test", strings.Repeat("x", maxMessage), "4096 are allowed"},
		{"a question that the other does not know", a, "b", "other", "",
			`refused: this version does not know the question "other"`},
		{"nobody of that name", a, "c", "test", "", "not a live member"},
	} {
		t.Run(test.name, func(t *testing.T) {
			err := test.from.Ask(t.Context(), test.to, test.question, test.about)
			if test.want == "" && err != nil || test.want != "" && !strings.Contains(fmt.Sprint(err), test.want) {
				t.Errorf("got %.200v, want %q", err, test.want)
			}
		})
	}
	if want := []string{"a one", "a ", "b self"}; !slices.Equal(got, want) {
		t.Errorf("asked %q, want %q", got, want)
	}
	if got := b.Stats(); got.Received != 5 || got.Refused != 1 || got.Invalid != 0 {
		t.Errorf("%+v", got)
	}
	if got := a.Stats(); got.Sent != 2 || got.Failed != 4 {
		t.Errorf("%+v", got)
	}
	// The member's address is another's by now.
	if err := a.ask(t.Context(), "c", b.Address(), "test", ""); !strings.Contains(fmt.Sprint(err),
		"another member has this address now") {
		t.Error(err)
	}
}

// Without an answer there is an error, however well the question was sent.
func TestNoAnswer(t *testing.T) {
	s := newSceneWithoutProbes(t)
	a, b := s.start(s.config("a")), s.start(s.config("b"), func(c *Cluster) { c.Handle("test", done) })
	sees(t, "a b", a, b)
	for range maxAnswers {
		b.answers <- struct{}{} // too many are on their way already
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	asked := make(chan error, 1)
	go func() { asked <- a.Ask(ctx, "b", "test", "") }()
	eventually(t, func() (bool, string) {
		got := b.Stats()
		return got.Received == 0 && got.Refused == 1, fmt.Sprintf("%+v", got)
	})
	cancel()
	if err := <-asked; !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
	// A member that takes no connection.
	s.net.set(false, true)
	if err := a.Ask(t.Context(), "b", "test", ""); !strings.Contains(fmt.Sprint(err), "dial tcp") {
		t.Error(err)
	}
	for range maxAnswers {
		<-b.answers
	}
}

// What is no message is counted and ignored; an answer that nobody waits for does nothing.
func TestInvalidMessages(t *testing.T) {
	s := newSceneWithoutProbes(t)
	a, b := s.start(s.config("a")), s.start(s.config("b"), func(c *Cluster) { c.Handle("test", done) })
	sees(t, "a b", a, b)
	list, err := a.memberlist()
	if err != nil {
		t.Fatal(err)
	}
	address := b.Address()
	invalid := []string{"nonsense", `{"version":2,"from":"a"}`, `{"version":1}`, `{"version":1,"from":"a","about":"` +
		strings.Repeat("x", maxMessage) + `"}`}
	for _, data := range append(invalid, `{"version":1,"id":1,"from":"a","to":"b"}`) {
		if err := list.SendReliable(&memberlist.Node{Name: "b", Addr: address.Addr().AsSlice(), Port: address.Port()},
			[]byte(data)); err != nil {
			t.Fatal(err)
		}
	}
	eventually(t, func() (bool, string) {
		return b.Stats().Invalid == int64(len(invalid)), fmt.Sprintf("%+v", b.Stats())
	})
	if err := a.Ask(t.Context(), "b", "test", ""); err != nil {
		t.Error(err)
	}
}

// A member that leaves sends its last answers first: who asked would wait for seconds.
func TestAnswerOfALeaver(t *testing.T) {
	s := newSceneWithoutProbes(t)
	left := make(chan error, 1)
	a := s.start(s.config("a"))
	b := s.start(s.config("b"), func(c *Cluster) {
		c.Handle("test", func(_ Question, answer func(error)) {
			go func() { left <- c.Leave(10 * time.Second) }()
			go answer(nil)
		})
	})
	sees(t, "a b", a, b)
	if err := a.Ask(t.Context(), "b", "test", ""); err != nil {
		t.Error(err)
	}
	if err := <-left; err != nil {
		t.Error(err)
	}
}
