package agentfleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// An Action is what happens to nodes, their agents or the network between them.
type Action string

// The actions. Start, Stop, Kill and Delete happen to each of an event's nodes, evenly spread over its time; the others
// to all at once.
const (
	Start     Action = "start agents"
	Stop      Action = "stop agents with SIGTERM"
	Kill      Action = "kill agents"
	Delete    Action = "delete Nodes"
	Configure Action = "new configuration"
	Split     Action = "split these from all others"
	Heal      Action = "heal the split"
)

// An Event is a line of a script.
type Event struct {
	At     time.Duration // since the script's begin
	Over   time.Duration // from the first node's turn to the last one's
	Do     Action
	Nodes  []string
	Config string // for Configure; see Options
}

func (e Event) String() string {
	text := fmt.Sprintf("%s: %s", e.At, e.Do)
	if e.Over > 0 {
		text = fmt.Sprintf("%s to %s: %s", e.At, e.At+e.Over, e.Do)
	}
	if len(e.Nodes) > 0 {
		text += fmt.Sprintf(" (%d)", len(e.Nodes))
	}
	return text
}

// A turn is one thing that happens at one time.
type turn struct {
	at time.Duration
	do func(context.Context) error
}

// turns are what the event comes to.
func (l *Fleet) turns(e Event) []turn {
	each := func(do func(context.Context, string) error) []turn {
		var all []turn
		for i, node := range e.Nodes {
			at := e.At + e.Over*time.Duration(i)/time.Duration(max(len(e.Nodes)-1, 1))
			all = append(all, turn{at, func(ctx context.Context) error { return do(ctx, node) }})
		}
		return all
	}
	once := func(do func() error) []turn {
		return []turn{{e.At, func(context.Context) error { return do() }}}
	}
	switch e.Do {
	case Start:
		return each(func(_ context.Context, node string) error { return l.start(node) })
	case Stop:
		return each(func(_ context.Context, node string) error { return l.stop(node) })
	case Kill:
		return each(func(_ context.Context, node string) error { return l.kill(node) })
	case Delete:
		return each(l.deleteNode)
	case Configure:
		return once(func() error { return l.configure(e.Config) })
	case Split:
		return once(func() error { l.options.Network.Partition(e.Nodes...); return nil })
	case Heal:
		return once(func() error { l.options.Network.Heal(); return nil })
	}
	return once(func() error { return fmt.Errorf("there is no action %q", e.Do) })
}

// Play plays a script to its last event, and returns what failed. Agents that were told to stop may still be at it.
func (l *Fleet) Play(ctx context.Context, script ...Event) error {
	var all []turn
	for _, e := range script {
		all = append(all, l.turns(e)...)
		l.mu.Lock()
		l.played = append(l.played, e)
		l.mu.Unlock()
	}
	slices.SortStableFunc(all, func(a, b turn) int { return cmp.Compare(a.at, b.at) })
	begun := time.Now()
	var acting sync.WaitGroup
	failures := make([]error, len(all))
	defer acting.Wait()
	for i, t := range all {
		select {
		case <-time.After(time.Until(begun.Add(t.at))):
		case <-ctx.Done():
			return ctx.Err()
		}
		acting.Go(func() { failures[i] = t.do(ctx) })
	}
	acting.Wait()
	return errors.Join(failures...)
}

// deleteNode deletes a Node that may be gone already.
func (l *Fleet) deleteNode(ctx context.Context, node string) error {
	atOnce := int64(0)
	err := l.nodes.Delete(ctx, node, metav1.DeleteOptions{GracePeriodSeconds: &atOnce})
	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("delete node %s: %w", node, err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.service.setPhase(l.numbers[node], node, podDeleted)
	return nil
}
