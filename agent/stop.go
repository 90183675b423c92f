package agent

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
)

// phaseStopping is why an agent that stops is not ready.
const phaseStopping = "stopping"

const (
	// StopTimeout is longer than a stop takes, whatever the API server and the other agents do.
	StopTimeout = 28 * time.Second
	// defaultClearTimeout limits how long shutdown waits for this node's entries to be cleared. It allows for one
	// unresponsive owner.
	defaultClearTimeout = 8 * time.Second
	// defaultOwnerTimeout limits a clear request to a single owner. Owners batch these requests for up to 2s.
	defaultOwnerTimeout = 4 * time.Second
	// serveTimeout is how long an agent that stops goes on serving others that stop.
	serveTimeout = 10 * time.Second
)

// An EntriesLeftError says that a stop left entries of the agent's own node behind.
type EntriesLeftError struct{ cause error }

func (e *EntriesLeftError) Error() string {
	return "this node's entries were not all cleared; their owners remove them when the node is gone: " +
		e.cause.Error()
}

func (e *EntriesLeftError) Unwrap() error { return e.cause }

// stop ends what runs, in this order, each step within its time whatever happens:
//
//   - not ready: nobody waits for this agent any more;
//   - what works by the configuration ends, so that nothing is begun that cannot be finished;
//   - the owners of the SweepReport, and of targets with clearOnStop, clear what this node has there;
//   - other agents that stop, and ask this one, are served;
//   - the agent leaves gossip, so that nobody takes it for dead;
//   - a removal from a kernel table is finished;
//   - events that are queued are sent, HTTP ends.
//
// The error is an *EntriesLeftError if entries are left.
func (a *Agent) stop(running *parts) error {
	a.setPhase(phaseStopping)
	last := []step{
		{"send events", time.Second, running.events.end},
		{"close HTTP", 2 * time.Second, running.http.end},
	}
	if running.gossip == nil { // it came no further
		take(last, a.log)
		return nil
	}
	a.log.Info("stopping: this takes 27 seconds at most; a second signal ends it at once")
	const clear = 1 // the step that clears the entries
	failures := take(append([]step{
		{"end sweeps", 2 * time.Second, func(ctx context.Context) error {
			return errors.Join(running.work.end(ctx), running.health.end(ctx), running.evidence.end(ctx))
		}},
		{"have this node's entries cleared", a.options.clearTimeout, a.haveEntriesCleared},
		{"serve other agents that stop", serveTimeout, a.report.waitUntilQuiet},
		{"end the report", time.Second, running.report.end},
		{"leave gossip", gossip.LeaveTimeout + time.Second, func(context.Context) error {
			return a.cluster.Leave(gossip.LeaveTimeout)
		}},
		{"finish with the kernel tables", time.Second, running.work.end}, // it may have a removal to finish
	}, last...), a.log)
	if failures[clear] != nil {
		return &EntriesLeftError{failures[clear]}
	}
	return nil
}

// haveEntriesCleared has this node's entries cleared: that in the SweepReport, and those in targets with clearOnStop.
func (a *Agent) haveEntriesCleared(ctx context.Context) error {
	a.mu.Lock()
	c, applied := a.config, a.generation > 0
	a.mu.Unlock()
	if !applied {
		// it never worked, and what is there may be of another agent that does: the one that has its port, say
		return nil
	}
	keys := map[string]string{} // of the owners, by target
	if c.Report.Name != "" {
		keys[""] = reportKey
	}
	for i, t := range c.StatusTargets()[:len(c.Entries)] {
		switch {
		case !c.Entries[i].ClearOnStop:
		case t.Mode == status.Report:
			a.log.Info("this node's entry would be cleared, but the mode is Report", zap.String("target", t.Name))
		default:
			keys[t.Name] = ownerKey(t.Resource)
		}
	}
	var asking sync.WaitGroup
	failures := make([]error, 0, len(keys))
	var mu sync.Mutex // guards failures
	for target, key := range keys {
		asking.Go(func() {
			if err := a.askOwners(ctx, target, key); err != nil {
				mu.Lock()
				defer mu.Unlock()
				failures = append(failures, err)
			}
		})
	}
	asking.Wait()
	return errors.Join(failures...)
}

// askOwners sends a request to clear this node's entry to each candidate owner of key, in rank order, until one
// succeeds or ctx is done. Every request but the last is limited to ownerTimeout. If no agent is eligible, this agent
// clears the entry itself.
func (a *Agent) askOwners(ctx context.Context, target, key string) error {
	ranked := a.owners.ranked(key)
	if len(ranked) == 0 {
		ranked = []string{a.options.Node}
	}
	var failure error
	for i, owner := range ranked {
		limit := a.options.ownerTimeout
		if i == len(ranked)-1 {
			limit = a.options.clearTimeout
		}
		asking, cancel := context.WithTimeout(ctx, limit)
		err := a.cluster.Ask(asking, owner, stoppedQuestion, target)
		cancel()
		if err == nil {
			return nil
		}
		a.log.Debug("an owner did not clear this node's entry", zap.String("owner", owner),
			zap.String("target", target), zap.Error(err))
		failure = err
		if ctx.Err() != nil {
			break
		}
	}
	return fmt.Errorf("nobody cleared this node's entry in %s: %w", entryPlace(target), failure)
}

func entryPlace(target string) string {
	if target == "" {
		return "the SweepReport"
	}
	return "target " + target
}

// clearStopped clears what nodes have in a target with clearOnStop, as their agents stop, and answers these. Nodes
// whose agents run again are left out.
func (a *Agent) clearStopped(ctx context.Context, target string, nodes map[string]stopping) {
	stops := func(node string) bool {
		m, alive := a.cluster.Member(node)
		return alive && m.Incarnation == nodes[node].life
	}
	ctx, cancel := context.WithTimeout(ctx, a.options.ownerTimeout)
	defer cancel()
	c := a.present()
	err := errors.New("this agent has no such target with clearOnStop")
	if i := slices.IndexFunc(c.Entries, func(e config.Entries) bool {
		return e.Name == target && e.ClearOnStop
	}); i >= 0 {
		names := slices.Sorted(maps.Keys(nodes))
		var removed []status.TargetReport
		removed, err = status.ClearStopped(ctx, c.StatusTargets()[i], a.client, a.options.Recorded,
			a.log.Named("sweep"),
			names, stops)
		for i := range removed {
			newResults(a).recordRemovals(&removed[i]) // sweeps may not have begun yet, or have ended
		}
	}
	for node, s := range nodes {
		if err == nil && !stops(node) {
			s.answer(errors.New("it is no member any more"))
			continue
		}
		s.answer(err)
	}
}
