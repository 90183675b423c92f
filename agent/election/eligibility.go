package election

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/gossip"
)

const (
	// retryInterval is the minimum time between two checks, and the initial backoff of an ineligible agent.
	retryInterval = 2 * time.Second
	// An owner repeats its checks twice per grace period, within these bounds.
	minCheckInterval = 10 * time.Second
	maxCheckInterval = time.Minute
	// minSlowInterval is the lower bound of slowInterval.
	minSlowInterval = 30 * time.Second
	// backoffReset is how long an agent must stay eligible to reset its backoff. It dampens a flapping connection.
	backoffReset = 3 * time.Minute
	// unreachableAfter is how long an expected agent must be missing before that is reported. The endpoint of a failed
	// node keeps serving for node-monitor-grace-period (50s), and the roster can be a minute old.
	unreachableAfter = 2 * time.Minute
)

var errMinority = errors.New("this agent is in a minority")

// slowInterval returns the longest time between the checks of an agent that owns nothing. The interval grows with the
// cluster, so that all such agents together perform about one check per second.
func slowInterval(agents int) time.Duration {
	return max(minSlowInterval, time.Duration(agents)*time.Second)
}

// checker decides whether this agent is eligible to own resources. A check has two parts: the agent's health check, and
// the majority check, which compares the gossip members with the roster (the agents that the API server knows about).
//
// The checker is in one of three states: unchecked, passed (c.passed) or ineligible (c.err). An unchecked agent can be
// elected, but must pass a check before it starts working. Only the atomic fields are safe for concurrent use.
type checker struct {
	opts      *Options
	jitter    float64 // scales the backoff; between 0.5 and 1
	roster    atomic.Pointer[Roster]
	requested atomic.Bool // Recheck has been called since the last check started

	passed       bool                 // the agent has passed a check since it was elected, and is still eligible
	err          error                // why the agent is ineligible
	failures     int                  // consecutive failed checks
	rosterTime   time.Time            // when the roster was last loaded
	lastCheck    time.Time            // when the last check ended
	lastFailure  time.Time            // when a check last left the agent ineligible
	backoff      time.Duration        // the time between the checks of an ineligible agent
	nextRefresh  time.Time            // when an agent that runs no checks reloads an outdated roster; zero if not scheduled
	missingSince map[string]time.Time // since when each expected agent has not been a member
	unverified   sets.Set[Endpoint]   // members that have been logged as unverified
}

// sync runs a check or reloads the roster when one is due, and reports whether it did:
//   - A settled or ineligible agent runs a check once per check interval.
//   - Any other agent only keeps its roster up to date.
//
// An agent is settled once it has been in the active set, or been the pruner, for SettleTime (see Elector.updateRank).
func (c *checker) sync(ctx context.Context, members []*gossip.Member, settled, rosterOutdated bool) bool {
	now := time.Now()
	if !settled {
		c.passed = false // the agent must pass a new check when it is next elected
	}
	eligible := c.err == nil
	if !settled && eligible {
		return c.refreshRoster(ctx, now, len(members), rosterOutdated)
	}

	if now.Sub(c.lastCheck) < c.checkInterval(members, rosterOutdated) {
		return false
	}
	c.checkEligibility(ctx)
	return true
}

// refreshRoster reloads an outdated roster (the agents that the API server knows about), and reports whether it did. It
// serves agents that run no checks. Without a current roster, such an agent would not notice if members other than
// agent pods filled the active set.
//
// The first reload waits for a random time, so that the agents do not all send their requests at once.
func (c *checker) refreshRoster(ctx context.Context, now time.Time, memberCount int, rosterOutdated bool) bool {
	interval := slowInterval(memberCount)
	switch {
	case !rosterOutdated:
		c.nextRefresh = time.Time{}
	case c.nextRefresh.IsZero():
		c.nextRefresh = now.Add(rand.N(interval))
	case now.After(c.nextRefresh):
		c.nextRefresh = now.Add(interval)
		err := c.loadRoster(ctx) // a failure is reported by the active agents
		return err == nil
	}
	return false
}

// checkInterval returns the time from the last check to the next.
func (c *checker) checkInterval(members []*gossip.Member, rosterOutdated bool) time.Duration {
	_, inMinority := c.roster.Load().missingAgents(members)
	regainedMajority := errors.Is(c.err, errMinority) && !inMinority
	switch {
	case c.passed && inMinority:
		// A working agent may have been cut off by a partition, and must find out immediately.
		return 0
	case c.err != nil && !regainedMajority:
		// An ineligible agent backs off, unless the member list shows that the cause has gone.
		return time.Duration(c.jitter * float64(c.backoff))
	case !c.passed, c.failures > 0, c.requested.Load():
		// The agent is waiting to start working, or there is a sign of a problem.
		return retryInterval
	case rosterOutdated:
		return minCheckInterval
	}
	halfGracePeriod := c.opts.Settings().MinAge / 2 // the agent sets MinAge to the configured grace period
	return min(max(halfGracePeriod, minCheckInterval), maxCheckInterval)
}

// checkEligibility runs the health check and the majority check, and updates the agent's eligibility. It discards the
// outcome if ctx is done.
func (c *checker) checkEligibility(ctx context.Context) {
	c.requested.Store(false)
	err := c.opts.HealthCheck(ctx)
	if err == nil && !c.canReuseRoster() {
		err = c.loadRoster(ctx)
	}
	if ctx.Err() != nil {
		return
	}

	// Being in a minority takes precedence over any other error.
	members := c.opts.Cluster.Members()
	roster := c.roster.Load()
	expected := len(roster.Expected)
	missing, inMinority := roster.missingAgents(members)
	if inMinority {
		err = fmt.Errorf(
			"%w: it sees %d of %d expected agents; check that the gossip port is open for TCP and UDP between all nodes",
			errMinority, expected-len(missing), expected)
	}
	c.lastCheck = time.Now()
	if err == nil {
		c.markPassed()
		return
	}

	c.failures++
	// A change of owner is costly: the new owner restarts grace periods and lists all Nodes. An eligible agent
	// therefore tolerates a single failure, and any number of 429s. It never tolerates being in a minority.
	tolerable := c.failures == 1 || apierrors.IsTooManyRequests(err)
	wasEligible := c.err == nil
	if wasEligible && tolerable && !inMinority {
		return
	}
	c.markIneligible(err)
	c.increaseBackoff(len(members), expected)
}

// canReuseRoster reports whether a check can skip loading the roster. A check that comes early typically follows a
// failed request, and needs only the health check. All of these must hold:
//   - The agent has already passed a check.
//   - The agent is not in a minority.
//   - The roster is younger than minCheckInterval.
func (c *checker) canReuseRoster() bool {
	_, inMinority := c.roster.Load().missingAgents(c.opts.Cluster.Members())
	return c.passed && !inMinority && time.Since(c.rosterTime) < minCheckInterval
}

// markPassed records a successful check, which makes the agent eligible.
func (c *checker) markPassed() {
	if c.err != nil {
		c.opts.Logger.Info("agent is eligible again")
	}
	c.passed = true
	c.err = nil
	c.failures = 0
}

// markIneligible records a failed check, which makes the agent ineligible. If the agent was eligible until now,
// markIneligible logs the change. It also resets the backoff if the agent had stayed eligible for backoffReset.
func (c *checker) markIneligible(err error) {
	if c.err == nil {
		c.opts.Logger.Warn("agent is ineligible and owns no resources", zap.Error(err))
		// After its last failure, the agent remained ineligible for up to c.backoff. That time does not count toward
		// backoffReset.
		if c.lastCheck.Sub(c.lastFailure) >= c.backoff+backoffReset {
			c.backoff = 0
		}
	}
	c.passed = false
	c.err = err
	c.lastFailure = c.lastCheck
}

// increaseBackoff doubles the time between the checks of an ineligible agent. The bounds of the backoff depend on two
// counts: the gossip members and the expected agents.
func (c *checker) increaseBackoff(members, expected int) {
	minBackoff := retryInterval
	if errors.Is(c.err, errMinority) {
		// Each network partition elects its own agents, and they all send checks to the API server. To limit that load,
		// wait one second per partition. To estimate the number of partitions, assume that all are equally large.
		partitions := expected / max(members, 1)
		minBackoff = time.Duration(partitions) * time.Second
	}
	maxBackoff := slowInterval(max(members, expected))
	c.backoff = min(max(2*c.backoff, minBackoff), maxBackoff)
}

// loadRoster reloads the roster, and logs the gossip members that are missing from the new roster. On error, the
// previous roster remains.
func (c *checker) loadRoster(ctx context.Context) error {
	members := c.opts.Cluster.Members()
	roster, err := c.opts.Roster(ctx, namesOf(members))
	if err != nil {
		return err
	}

	// If the endpoints omit this agent, they cannot verify other members either. Either the EndpointSlices lag, or the
	// agents do not advertise their pod IPs. A nil set disables verification.
	self, _ := c.opts.Cluster.Member(c.opts.Node)
	if !roster.Endpoints.Has(endpointOf(&self)) {
		roster.Endpoints = nil
	}
	c.roster.Store(&roster)
	c.rosterTime = time.Now()
	c.logUnverifiedMembers(&roster, members)
	return nil
}

// logUnverifiedMembers logs a warning for each member that is missing from roster.Endpoints. It skips members that were
// already unverified in the previous call. It logs nothing if roster.Endpoints is nil, which disables verification.
func (c *checker) logUnverifiedMembers(roster *Roster, members []*gossip.Member) {
	unverified := sets.New[Endpoint]()
	for _, m := range members {
		endpoint := endpointOf(m)
		if roster.Endpoints == nil || roster.Endpoints.Has(endpoint) {
			continue
		}
		unverified.Insert(endpoint)
		if !c.unverified.Has(endpoint) {
			c.opts.Logger.Warn(
				"member is not an endpoint of the agents' Service and owns no resources; if this persists, rotate the gossip key",
				zap.String("member", m.Name), zap.Stringer("address", m.Address))
		}
	}
	c.unverified = unverified
}

// setEligibility fills in the fields of state that determine the SweepReport's conditions:
//   - An ineligible agent sets Ineligible, Minority and IsFallbackReporter.
//   - An eligible, settled agent sets Unreachable.
//
// An agent is settled once it has been in the active set, or been the pruner, for SettleTime.
func (c *checker) setEligibility(state *State, members []*gossip.Member, settled bool) {
	switch {
	case c.err != nil:
		state.Ineligible = c.err.Error()
		state.Minority = errors.Is(c.err, errMinority)
		state.IsFallbackReporter = c.isFallbackReporter(members)
		c.missingSince = nil
	case settled:
		state.Unreachable = c.trackMissingAgents(members)
	default:
		c.missingSince = nil
	}
}

// isFallbackReporter reports whether this ineligible agent should update the SweepReport when no eligible agent does.
// Normally, the highest-ranked verified member has that role. In a minority, the ranking covers all expected agents
// instead, so that the partitions do not each choose their own reporter.
func (c *checker) isFallbackReporter(members []*gossip.Member) bool {
	roster := c.roster.Load()
	var agents []string
	if errors.Is(c.err, errMinority) {
		agents = roster.Expected.UnsortedList()
	} else {
		agents = namesOf(roster.verify(members))
	}
	return gossip.Owner(agents, activeSetKey) == c.opts.Node
}

// trackMissingAgents records when each expected agent went missing from the gossip members. It returns the sorted names
// of the agents that have been missing for at least unreachableAfter.
func (c *checker) trackMissingAgents(members []*gossip.Member) (unreachable []string) {
	now := time.Now()
	missing, _ := c.roster.Load().missingAgents(members)
	missingSince := map[string]time.Time{}
	for _, name := range sets.List(missing) {
		missingSince[name] = cmp.Or(c.missingSince[name], now)
		if now.Sub(missingSince[name]) >= unreachableAfter {
			unreachable = append(unreachable, name)
		}
	}
	c.missingSince = missingSince
	return unreachable
}
