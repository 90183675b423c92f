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
	rankedSince time.Time // since when this agent has been active or the pruner (see updateRank); zero if it is neither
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

	e := &Elector{
		opts:      opts,
		state:     &State{},
		changed:   make(chan struct{}),
		forbidden: map[string]forbiddenTarget{},
	}
	e.checker.opts = &e.opts
	e.checker.jitter = 0.5 + rand.Float64()/2 // between 0.5 and 1, so that agents that fail together retry at different times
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

// RunWhile calls run whenever condition becomes true, and cancels its context when it becomes false. Calls to run never
// overlap. RunWhile returns once ctx is done and run has returned.
func (e *Elector) RunWhile(ctx context.Context, condition func(*State) bool, run func(context.Context)) {
	conditionLost := func(state *State) bool { return !condition(state) }
	for {
		e.waitForState(ctx, condition)
		if ctx.Err() != nil {
			return
		}

		runCtx, cancel := context.WithCancel(ctx)
		var wg sync.WaitGroup
		wg.Go(func() { run(runCtx) })
		e.waitForState(ctx, conditionLost)
		cancel()
		wg.Wait()
	}
}

// waitForState blocks until the current state satisfies condition, or ctx is done.
func (e *Elector) waitForState(ctx context.Context, condition func(*State) bool) {
	state, changed := e.Watch()
	for ctx.Err() == nil && !condition(state) {
		select {
		case <-ctx.Done():
		case <-changed:
		}
		state, changed = e.Watch()
	}
}

// Ranking elects the active set from the current members, and returns it together with the remaining verified members.
// Those are in rank order, eligible ones first. It does not require Run to be running, so it can be used during shutdown.
func (e *Elector) Ranking() (active, others []string) {
	settings := e.opts.Settings()
	members := e.VerifiedMembers()
	cutoff := time.Now().Add(-settings.MinAge)
	active, _ = elect(members, settings.ActiveAgents, cutoff)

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
	return e.checker.roster.Load().verify(e.opts.Cluster.Members())
}

// Recheck requests an early eligibility check, for example after a request has failed. It never blocks.
func (e *Elector) Recheck() { e.checker.requested.Store(true) }

// ObserveAccess records whether a reconcile of the target got a 403. If it did, this agent advertises the target as
// forbidden for a while, so that the other active agents take it over. This agent keeps its other targets.
//
// A reconcile without a 403 matters only once that time has passed. It then schedules the end of the restriction.
func (e *Elector) ObserveAccess(target *status.Target, forbidden bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	now := time.Now()
	if forbidden {
		// The target passes from one active agent to the next, and each may wait a grace period before its first write
		// gets a 403 too. This record must last until all of them have tried.
		ttl := forbiddenTTL + time.Duration(len(e.state.Active))*target.GracePeriod
		e.forbidden[target.Name] = forbiddenTarget{expires: now.Add(ttl)}
		return
	}

	record, ok := e.forbidden[target.Name]
	if ok && !record.recovered && now.After(record.expires) {
		// One success does not prove that access is restored, because the resource may have needed no write. Keep the
		// restriction for recoveryDelay, during which a 403 for another resource renews it.
		e.forbidden[target.Name] = forbiddenTarget{expires: now.Add(recoveryDelay), recovered: true}
	}
}

// forbiddenMask returns the targets for which this agent recently got a 403, as the bit mask for
// gossip.Metadata.ForbiddenTargets. It deletes the records that have expired. If a target is forbidden to all active
// agents, its record expires only after a successful reconcile, so that ownership does not keep moving between them.
func (e *Elector) forbiddenMask(now time.Time) uint32 {
	e.mu.Lock()
	defer e.mu.Unlock()
	var mask uint32
	for target, record := range e.forbidden {
		mayExpire := record.recovered || len(e.state.permittedAgents(target)) > 0
		if mayExpire && now.After(record.expires) {
			delete(e.forbidden, target)
		} else {
			mask |= targetBit(target)
		}
	}
	return mask
}

// Run repeats the election periodically and after membership changes. When ctx is done, it publishes an empty State,
// in which this agent has no role, and returns.
func (e *Elector) Run(ctx context.Context) {
	memberChanges := e.opts.Cluster.Subscribe()
	defer memberChanges.Close()
	defer e.publishState(&State{})

	for ctx.Err() == nil {
		memberChanges.Drain() // sync reads the full member list
		nextSyncDelay := e.sync(ctx)
		minDelay := e.debounceDelay()
		select {
		case <-ctx.Done():
		case <-time.After(max(nextSyncDelay, minDelay)):
		case <-memberChanges.C:
			_ = kube.Sleep(ctx, minDelay)
		}
	}
}

// debounceDelay returns the minimum time between two elections. Each election hashes the names of all members, so the
// delay grows with their number, unless this agent has a role (see isRanked) and must react quickly.
func (e *Elector) debounceDelay() time.Duration {
	if e.isRanked() {
		return debounce
	}
	members := e.opts.Cluster.Stats().Members
	return max(debounce, time.Duration(members)*debouncePerMember)
}

// isRanked reports whether the last election placed this agent in the active set or made it the pruner. If the agent drops
// out of the active set while it is working (State.IsActive), isRanked stays true for up to SettleTime.
func (e *Elector) isRanked() bool { return !e.rankedSince.IsZero() }

// sync runs the election once, checks this agent's eligibility if it is time to, and publishes the resulting State. This
// agent takes up a role only after it has been elected for the settle time and has passed a check. sync returns the time
// until it should be called again.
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
	active, settled := e.updateRank(state, now)

	// The roster may be out of date if it should list the agents' pods but does not, or if an election that includes the
	// members that it omits has a different outcome.
	rosterOutdated := e.opts.VerifyMembers && c.roster.Load().Endpoints == nil
	if len(verified) < len(members) {
		unverifiedActive, unverifiedPruner := elect(members, settings.ActiveAgents, cutoff)
		rosterOutdated = !slices.Equal(unverifiedActive, state.Active) || unverifiedPruner != state.Pruner
	}
	checked := c.sync(ctx, members, settled, rosterOutdated)
	eligible := c.err == nil
	e.opts.Cluster.SetEligible(eligible)
	e.opts.Cluster.SetForbiddenTargets(e.forbiddenMask(now))

	c.setEligibility(state, members, settled)
	// Take up the role only after the settle time and a successful check.
	if settled && c.passed {
		state.IsActive = active
		state.IsPruner = state.Pruner == e.opts.Node
	}
	e.publishState(state)

	// In these cases, the next outcome can differ even without a membership change.
	if checked || e.isRanked() || !eligible || anyReachesMinAgeSoon(members, cutoff) {
		return busyTick
	}
	return idleTick
}

// updateRank records this agent's position in the outcome of an election. active is true if the agent is in the active
// set, or dropped out of it less than SettleTime ago while it was working (State.IsActive). settled is true if it has been
// active or the pruner for at least SettleTime.
func (e *Elector) updateRank(state *State, now time.Time) (active, settled bool) {
	if slices.Contains(state.Active, e.opts.Node) {
		e.lastActive = now
		active = true
	} else {
		// An active agent keeps its Node watch if it drops out briefly, although it owns nothing meanwhile.
		active = e.State().IsActive && now.Sub(e.lastActive) < e.opts.SettleTime
	}

	if !active && state.Pruner != e.opts.Node {
		e.rankedSince = time.Time{}
		return false, false
	}
	if e.rankedSince.IsZero() {
		e.rankedSince = now
	}
	return active, now.Sub(e.rankedSince) >= e.opts.SettleTime
}

// anyReachesMinAgeSoon reports whether a member that started after cutoff, and is therefore too recent to be elected, will
// be old enough within idleTick.
func anyReachesMinAgeSoon(members []*gossip.Member, cutoff time.Time) bool {
	nextCutoff := cutoff.Add(idleTick)
	return slices.ContainsFunc(members, func(m *gossip.Member) bool {
		return startedAfter(m, cutoff) && !startedAfter(m, nextCutoff)
	})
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
