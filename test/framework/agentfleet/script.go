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

// Action is the type of an Event.
type Action string

// Configure applies to all agents at once. The other actions apply to each node of an Event.
const (
	Start     Action = "start agents"
	Stop      Action = "stop agents with SIGTERM"
	Kill      Action = "kill agents"
	Delete    Action = "delete Nodes"
	Configure Action = "change the configuration"
)

// Event is an entry of a script.
type Event struct {
	Action Action
	// At is the start time, relative to the start of the script.
	At time.Duration
	// Spread is the time between the first and the last of the Nodes, which are evenly spaced.
	Spread time.Duration
	Nodes  []string
	// Config replaces Options.Config. Only Configure uses it.
	Config string
}

// String describes the event, as in "0s to 1s: kill agents (20)".
func (e Event) String() string {
	text := fmt.Sprintf("%s: %s", e.At, e.Action)
	if e.Spread > 0 {
		text = fmt.Sprintf("%s to %s: %s", e.At, e.At+e.Spread, e.Action)
	}
	if len(e.Nodes) > 0 {
		text += fmt.Sprintf(" (%d)", len(e.Nodes))
	}
	return text
}

// step is the part of an Event that happens at one time.
type step struct {
	event *Event
	at    time.Duration
	node  string // empty for Configure
}

// steps splits the event into one step per node, evenly spaced over Spread. Configure has a single step without a node.
func (e Event) steps() []step {
	if e.Action == Configure {
		return []step{{event: &e, at: e.At}}
	}

	gaps := max(len(e.Nodes)-1, 1) // at least 1, to avoid dividing by zero for a single node
	var steps []step
	for i, node := range e.Nodes {
		offset := e.Spread * time.Duration(i) / time.Duration(gaps)
		steps = append(steps, step{event: &e, at: e.At + offset, node: node})
	}
	return steps
}

// scheduleSteps returns the steps of all events, ordered by time. Simultaneous steps keep the order of the script.
func scheduleSteps(script []Event) []step {
	var steps []step
	for _, event := range script {
		steps = append(steps, event.steps()...)
	}
	slices.SortStableFunc(steps, func(a, b step) int { return cmp.Compare(a.at, b.at) })
	return steps
}

// Play applies each event at its time, and returns the joined errors after the last one. Steps run concurrently, so that a
// slow one does not delay the script. Play does not wait for agents to become ready or to exit. If ctx is canceled, it
// skips the remaining steps, waits for the running ones, and returns ctx.Err().
func (f *Fleet) Play(ctx context.Context, script ...Event) error {
	f.mu.Lock()
	f.events = append(f.events, script...)
	f.mu.Unlock()

	steps := scheduleSteps(script)
	start := time.Now()
	errs := make([]error, len(steps))
	var wg sync.WaitGroup
	for i, s := range steps {
		delay := time.Until(start.Add(s.at))
		select {
		case <-time.After(delay):
			wg.Go(func() { errs[i] = f.runStep(ctx, s) })
		case <-ctx.Done():
			wg.Wait()
			return ctx.Err()
		}
	}
	wg.Wait()
	return errors.Join(errs...)
}

// runStep performs one step of a script. The Configure action applies to the whole Fleet. Every other action applies to
// the step's node.
func (f *Fleet) runStep(ctx context.Context, s step) error {
	switch s.event.Action {
	case Start:
		return f.startAgent(s.node)
	case Stop:
		return f.stopAgent(s.node)
	case Kill:
		return f.killAgent(s.node)
	case Delete:
		return f.deleteNode(ctx, s.node)
	case Configure:
		return f.writeConfig(s.event.Config)
	}
	return fmt.Errorf("unknown action %q", s.event.Action)
}

// deleteNode deletes a Node, if it exists, and removes its agent from the EndpointSlices.
func (f *Fleet) deleteNode(ctx context.Context, node string) error {
	err := f.nodes.Delete(ctx, node, *metav1.NewDeleteOptions(0))
	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("delete Node %s: %w", node, err)
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	f.service.setPhase(f.numbers[node], node, podDeleted)
	return nil
}
