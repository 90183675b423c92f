package election

import (
	"cmp"
	"context"
	"math/rand/v2"
	"reflect"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

const (
	defaultSettleTime = 3 * time.Second
	// debounce coalesces membership changes, which come in bursts in a large cluster.
	debounce = 250 * time.Millisecond
	// debouncePerMember slows down the election on agents that are neither active nor the pruner. In a large cluster,
	// each election hashes thousands of names.
	debouncePerMember = 3 * time.Millisecond
	// busyTick is the resolution of the Elector's timeouts. idleTick applies while none of them concerns this agent.
	busyTick = 500 * time.Millisecond
	idleTick = 10 * time.Second
	// forbiddenTTL, plus a few grace periods, is how long an agent gives up ownership of a target after a 403.
	forbiddenTTL = 10 * time.Minute
	// recoveryDelay is how long a target stays flagged after a successful reconcile. It allows for one resync of all of
	// its resources.
	recoveryDelay = time.Minute
)

// Settings holds the election parameters that a configuration reload can change.
type Settings struct {
	// ActiveAgents is the size of the active set.
	ActiveAgents int
	// MinAge is how long an agent must have been running to be eligible.
	MinAge time.Duration
}

// Options configures an Elector. All fields but SettleTime and VerifyMembers are required.
type Options struct {
	Node     string // name of the local member
	Cluster  *gossip.Cluster
	Settings func() Settings
	Roster   RosterFunc
	// VerifyMembers must be true if Roster sets Roster.Endpoints.
	VerifyMembers bool
	// HealthCheck returns an error if this agent cannot do an owner's work.
	HealthCheck func(context.Context) error
	// SettleTime is how long this agent must be in the active set, or be the pruner, before it starts working. It keeps
	// transient membership changes from opening watches. Defaults to 3s.
	SettleTime time.Duration
	Logger     *zap.Logger
}

// Elector tracks the election for one agent. It is safe for concurrent use.
type Elector struct {
	opts Options

	// These fields are used only by Run.
	checker     checker
	rankedSince time.Time // since when this agent has been in the active set or the pruner; zero if it is neither
	lastActive  time.Time // when it was last in the active set

	mu        sync.Mutex
	state     *State
	changed   chan struct{} // closed and replaced when state changes
	forbidden map[string]forbiddenTarget
}

// forbiddenTarget records a 403 for a target.
type forbiddenTarget struct {
	expires   time.Time
	recovered bool // a reconcile after the TTL did not get a 403
}

// New returns an Elector and advertises the agent as eligible. Call it before the cluster joins its peers, because
// metadata updates spread slowly in a large cluster.
func New(opts Options) *Elector {
	opts.SettleTime = cmp.Or(opts.SettleTime, defaultSettleTime)
	opts.Cluster.SetEligible(true)
	e := &Elector{opts: opts, state: &State{}, changed: make(chan struct{}), forbidden: map[string]forbiddenTarget{}}
	e.checker.opts = &e.opts
	e.checker.jitter = 0.5 + rand.Float64()/2 // between 0.5 and 1
	e.checker.roster.Store(&Roster{})
	return e
}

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

// RunWhile calls run whenever condition becomes true, and cancels its context when it becomes false. It returns once
// ctx is done and run has returned.
func (e *Elector) RunWhile(ctx context.Context, condition func(*State) bool, run func(context.Context)) {
	waitFor := func(want bool) bool {
		state, changed := e.Watch()
		for ctx.Err() == nil && condition(state) != want {
			select {
			case <-ctx.Done():
			case <-changed:
			}
			state, changed = e.Watch()
		}
		return ctx.Err() == nil
	}
	for waitFor(true) {
		runCtx, cancel := context.WithCancel(ctx)
		var wg sync.WaitGroup
		wg.Go(func() { run(runCtx) })
		waitFor(false)
		cancel()
		wg.Wait()
	}
}

// Ranking returns the current active set, and the remaining verified members in rank order, eligible ones first. It
// does not require Run to be running.
func (e *Elector) Ranking() (active, others []string) {
	settings := e.opts.Settings()
	members := e.VerifiedMembers()
	active, _ = elect(members, settings.ActiveAgents, time.Now().Add(-settings.MinAge))
	for _, eligible := range []bool{true, false} {
		names := namesOf(slices.DeleteFunc(slices.Clone(members), func(m *gossip.Member) bool {
			return m.Eligible != eligible || slices.Contains(active, m.Name)
		}))
		others = append(others, gossip.Rank(names, activeSetKey, len(names))...)
	}
	return active, others
}

// VerifiedMembers returns the members that are agent pods according to the last roster.
func (e *Elector) VerifiedMembers() []*gossip.Member {
	return e.checker.roster.Load().verify(e.opts.Cluster.Members())
}

// Recheck requests an early eligibility check, for example after a request has failed. It never blocks.
func (e *Elector) Recheck() { e.checker.requested.Store(true) }

// ObserveAccess records whether a reconcile of the target was forbidden. The other active agents take a
// forbidden target over, while this agent keeps its other targets.
func (e *Elector) ObserveAccess(target *status.Target, forbidden bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if forbidden {
		// Each of the other agents may need a grace period to find out that it is forbidden too.
		ttl := forbiddenTTL + time.Duration(len(e.state.Active))*target.GracePeriod
		e.forbidden[target.Name] = forbiddenTarget{expires: time.Now().Add(ttl)}
	} else if f, ok := e.forbidden[target.Name]; ok && !f.recovered && time.Now().After(f.expires) {
		// Resources that need no write always succeed, so wait for the results of the others.
		e.forbidden[target.Name] = forbiddenTarget{expires: time.Now().Add(recoveryDelay), recovered: true}
	}
}

// forbiddenMask returns the value of gossip.Metadata.ForbiddenTargets, after dropping expired 403s. If a target is
// forbidden to all active agents, its 403 expires only after a successful reconcile, so that ownership does not keep
// moving between them.
func (e *Elector) forbiddenMask(now time.Time) (mask uint32) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for name, f := range e.forbidden {
		if now.After(f.expires) && (f.recovered || len(e.state.permittedAgents(name)) > 0) {
			delete(e.forbidden, name)
		} else {
			mask |= targetBit(name)
		}
	}
	return mask
}

// Run updates the state until ctx is done, and then gives up all roles.
func (e *Elector) Run(ctx context.Context) {
	subscription := e.opts.Cluster.Subscribe()
	defer subscription.Close()
	defer e.publishState(&State{})
	for ctx.Err() == nil {
		subscription.Drain()
		tick := e.sync(ctx)
		delay := debounce
		if e.rankedSince.IsZero() {
			delay = max(delay, time.Duration(e.opts.Cluster.Stats().Members)*debouncePerMember)
		}
		select {
		case <-ctx.Done():
		case <-time.After(max(tick, delay)):
		case <-subscription.C:
			_ = kube.Sleep(ctx, delay)
		}
	}
}

// sync runs the election, and any check that is due. It returns the time until the next call.
func (e *Elector) sync(ctx context.Context) time.Duration {
	now := time.Now()
	settings := e.opts.Settings()
	c := &e.checker
	cutoff := now.Add(-settings.MinAge)
	members := e.opts.Cluster.Members()
	verified := c.roster.Load().verify(members)

	state := &State{}
	state.Active, state.Pruner = elect(verified, settings.ActiveAgents, cutoff)
	for _, name := range state.Active {
		member, _ := e.opts.Cluster.Member(name)
		state.forbidden = append(state.forbidden, member.ForbiddenTargets)
	}
	if slices.Contains(state.Active, e.opts.Node) {
		e.lastActive = now
	}
	// An active agent keeps its Node watch if it drops out of the active set briefly, although it owns nothing meanwhile.
	active := e.lastActive.Equal(now) || (e.State().IsActive && now.Sub(e.lastActive) < e.opts.SettleTime)
	if active || state.Pruner == e.opts.Node {
		e.rankedSince = cmp.Or(e.rankedSince, now)
	} else {
		e.rankedSince = time.Time{}
	}
	settled := !e.rankedSince.IsZero() && now.Sub(e.rankedSince) >= e.opts.SettleTime

	// The roster may be out of date if it has no endpoints, or if the members that it omits would change the outcome.
	outdated := e.opts.VerifyMembers && c.roster.Load().Endpoints == nil
	if len(verified) < len(members) {
		active, pruner := elect(members, settings.ActiveAgents, cutoff)
		outdated = !slices.Equal(active, state.Active) || pruner != state.Pruner
	}
	checked := c.sync(ctx, members, settled, outdated)
	e.opts.Cluster.SetEligible(c.err == nil)
	e.opts.Cluster.SetForbiddenTargets(e.forbiddenMask(now))

	c.setEligibility(state, members, settled)
	if settled && c.passed {
		state.IsActive = active
		state.IsPruner = state.Pruner == e.opts.Node
	}
	e.publishState(state)

	// The outcome can also change when a member reaches the minimum age.
	reachesMinAgeSoon := func(m *gossip.Member) bool {
		return startedAfter(m, cutoff) && !startedAfter(m, cutoff.Add(idleTick))
	}
	if checked || !e.rankedSince.IsZero() || c.err != nil || slices.ContainsFunc(members, reachesMinAgeSoon) {
		return busyTick
	}
	return idleTick
}

// publishState stores state and notifies watchers if it has changed.
func (e *Elector) publishState(state *State) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !reflect.DeepEqual(state, e.state) {
		close(e.changed)
		e.state = state
		e.changed = make(chan struct{})
	}
}
