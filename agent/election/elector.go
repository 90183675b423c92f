package election

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/internal/sleep"
)

const (
	defaultSettleTime = 3 * time.Second
	// busyTick is the resolution of the Elector's timeouts. idleTick applies while none of them concerns this agent.
	busyTick = 500 * time.Millisecond
	idleTick = 20 * busyTick
)

// Options configures an Elector. All fields but SettleTime and VerifyMembers are required.
type Options struct {
	Node    string // name of the local member
	Cluster *gossip.Cluster
	// GracePeriod returns how long a new owner waits before it removes anything. A reload can change it.
	GracePeriod func() time.Duration
	Roster      RosterFunc
	// VerifyMembers must be true if Roster sets Roster.Endpoints.
	VerifyMembers bool
	// HealthCheck returns an error if this agent cannot do an owner's work.
	HealthCheck func(context.Context) error
	// SettleTime is how long this agent must be in the active set, or be the pruner, before it starts working.
	// Defaults to 3s.
	SettleTime time.Duration
	Logger     *zap.Logger
}

// Elector tracks the election for one agent. It is safe for concurrent use.
type Elector struct {
	opts    Options
	roster  rosterCache
	recheck atomic.Bool // Recheck has been called since the last check started

	// These fields are used only by Run.
	self        eligibility
	jitter      float64 // scales the backoff by 0.5 to 1, so that agents that fail together retry at different times
	absences    absences
	rankedSince time.Time // since when this agent has been active, a standby or the pruner; zero if it is none of them
	lastWatcher time.Time // when it was last in the active set or a standby

	mu      sync.Mutex
	state   *State
	changed chan struct{} // closed and replaced when state changes
}

// New returns an Elector and advertises the agent as eligible. Call it before the cluster joins its peers, because
// metadata updates spread slowly in a large cluster.
func New(opts Options) *Elector {
	opts.SettleTime = cmp.Or(opts.SettleTime, defaultSettleTime)
	opts.Cluster.SetEligible(true)

	e := &Elector{opts: opts, jitter: 0.5 + rand.Float64()/2, state: &State{}, changed: make(chan struct{})}
	e.roster.current.Store(&Roster{})
	e.absences = absences{opts: &e.opts, started: time.Now()}
	return e
}

// minAge returns how long an agent must have been running to be eligible. When an owner restarts, its successor needs that
// time to notice, to settle, and to finish a grace period.
func (e *Elector) minAge() time.Duration { return e.opts.GracePeriod() * 3 / 2 }

// State returns the current state.
func (e *Elector) State() *State {
	state, _ := e.Watch()
	return state
}

// Watch returns the current state, and a channel that is closed when it changes.
func (e *Elector) Watch() (*State, <-chan struct{}) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.state, e.changed
}

// RunWhile calls the function run each time that condition becomes true. When condition becomes false, RunWhile cancels
// the context of that call. The calls never overlap. RunWhile returns once ctx is done and the last call has returned.
func (e *Elector) RunWhile(ctx context.Context, condition func(*State) bool, run func(context.Context)) {
	for {
		e.waitForState(ctx, condition)
		if ctx.Err() != nil {
			return
		}

		runCtx, cancel := context.WithCancel(ctx)
		var wg sync.WaitGroup
		wg.Go(func() { run(runCtx) })
		e.waitForState(ctx, func(state *State) bool { return !condition(state) })
		cancel()
		wg.Wait()
	}
}

func (e *Elector) waitForState(ctx context.Context, condition func(*State) bool) {
	state, changed := e.Watch()
	for !condition(state) && sleep.UntilWoken(ctx, changed) == nil {
		state, changed = e.Watch()
	}
}

// Ranking runs an election among the verified members. It returns the active set and the remaining members. The
// remaining members are in rank order, with all eligible members first. Ranking does not depend on Run, so it works
// during shutdown.
func (e *Elector) Ranking() (active, others []string) {
	members := e.VerifiedMembers()
	cutoff := time.Now().Add(-e.minAge())
	active, _ = elect(members, activeSetSize, cutoff)

	var eligible, ineligible []string
	for _, m := range members {
		switch {
		case slices.Contains(active, m.Name):
			continue
		case m.Eligible:
			eligible = append(eligible, m.Name)
		default:
			ineligible = append(ineligible, m.Name)
		}
	}
	others = slices.Concat(
		gossip.Rank(eligible, activeSetKey, len(eligible)),
		gossip.Rank(ineligible, activeSetKey, len(ineligible)),
	)
	return active, others
}

// VerifiedMembers returns the members that are agent pods according to the last roster.
func (e *Elector) VerifiedMembers() []*gossip.Member {
	return e.roster.current.Load().verify(e.opts.Cluster.Members())
}

// NotServing returns the nodes whose agent pods are not ready according to the last roster, which only elected agents
// keep up to date. The caller must not modify the result.
func (e *Elector) NotServing() sets.Set[string] { return e.roster.current.Load().NotServing }

// Recheck requests an early eligibility check, for example after a request has failed. It never blocks.
func (e *Elector) Recheck() { e.recheck.Store(true) }

// Run repeats the election periodically and after membership changes. When ctx is done, it publishes an empty State,
// in which this agent has no role, and returns.
func (e *Elector) Run(ctx context.Context) {
	memberChanges := e.opts.Cluster.Subscribe()
	defer memberChanges.Close()
	defer e.publishState(&State{})

	for ctx.Err() == nil {
		memberChanges.Drain() // sync reads the full member list
		nextSyncDelay := e.sync(ctx)

		// Membership changes come in bursts, and in a large cluster each election hashes thousands of names. An agent
		// without a role can afford to wait longer.
		minDelay := busyTick / 2
		if e.rankedSince.IsZero() {
			minDelay = max(minDelay, time.Duration(e.opts.Cluster.Stats().Members)*3*time.Millisecond)
		}
		select {
		case <-ctx.Done():
		case <-time.After(max(nextSyncDelay, minDelay)):
		case <-memberChanges.C:
			_ = sleep.For(ctx, minDelay)
		}
	}
}

// sync runs the election once, checks this agent's eligibility if a check is due, and publishes the resulting State. It
// returns the delay until the next sync.
func (e *Elector) sync(ctx context.Context) time.Duration {
	now := time.Now()
	cutoff := now.Add(-e.minAge())
	members := e.opts.Cluster.Members()
	census := e.roster.takeCensus(members)
	verified := census.verified

	state := &State{}
	state.Active, state.Pruner = elect(verified, activeSetSize, cutoff)
	active := slices.Contains(state.Active, e.opts.Node)
	standby := slices.Contains(electStandbys(verified, state.Active, activeSetSize), e.opts.Node)
	watcher := active || standby
	if watcher {
		e.lastWatcher = now
	} else {
		// An agent keeps its Node watch if it drops out briefly, although it owns nothing meanwhile.
		watcher = e.State().WatchesNodes && now.Sub(e.lastWatcher) < e.opts.SettleTime
	}
	switch {
	case standby:
		// A standby counts as settled, because it has already learned the members from an old agent.
		e.rankedSince = now.Add(-e.opts.SettleTime)
	case !watcher && state.Pruner != e.opts.Node:
		e.rankedSince = time.Time{}
	case e.rankedSince.IsZero():
		e.rankedSince = now
	}
	settled := !e.rankedSince.IsZero() && now.Sub(e.rankedSince) >= e.opts.SettleTime

	// The roster may be outdated if it has no endpoints, if this agent is alone, or if it omits members that would
	// change the outcome.
	rosterOutdated := e.opts.VerifyMembers && (census.roster.Endpoints == nil || len(members) == 1)
	if len(verified) < len(members) {
		unverifiedActive, unverifiedPruner := elect(members, activeSetSize, cutoff)
		rosterOutdated = !slices.Equal(unverifiedActive, state.Active) || unverifiedPruner != state.Pruner
	}
	checked := e.checkIfDue(ctx, census, settled, rosterOutdated)
	eligible := e.self.verdict != ineligible
	e.opts.Cluster.SetEligible(eligible)

	census = e.roster.takeCensus(members) // the roster may be new
	e.absences.describe(state, census, e.roster.loadedAt, settled && eligible)
	if !eligible {
		e.describeIneligible(state, census)
	} else if settled && e.self.verdict == passed {
		state.IsActive = active
		state.WatchesNodes = watcher
		state.IsPruner = state.Pruner == e.opts.Node
	}
	if errors.Is(e.self.reason, ErrSlow) {
		// All other agents may be slow too, and a mass deletion that nobody watches may start no hold.
		state.WatchesNodes = slices.Contains(gossip.Rank(namesOf(verified), activeSetKey, activeSetSize), e.opts.Node)
	}
	e.publishState(state)

	// In these cases, the next outcome can differ even without a membership change.
	comesOfAge := func(m *gossip.Member) bool {
		return m.StartTime.After(cutoff) && !m.StartTime.After(cutoff.Add(idleTick))
	}
	runsChecks := checked || !e.rankedSince.IsZero() || !eligible
	if runsChecks || slices.ContainsFunc(members, comesOfAge) {
		return busyTick
	}
	return idleTick
}

func (e *Elector) describeIneligible(state *State, c census) {
	state.Ineligible = e.self.reason.Error()
	state.Minority = errors.Is(e.self.reason, errMinority)
	// Minorities rank all expected agents, so that the partitions do not each choose their own reporter.
	reporter := gossip.Owner(namesOf(c.verified), activeSetKey)
	if state.Minority {
		reporter = gossip.Owner(c.roster.Expected.UnsortedList(), activeSetKey)
	}
	state.IsFallbackReporter = reporter == e.opts.Node || reporter == e.opts.Cluster.Address().String()
}

func (e *Elector) publishState(state *State) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !reflect.DeepEqual(state, e.state) {
		close(e.changed)
		e.state = state
		e.changed = make(chan struct{})
	}
}
