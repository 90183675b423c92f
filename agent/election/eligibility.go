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

// slowInterval is the longest time between the checks of an agent that owns nothing. It grows with the cluster, so that
// all such agents together perform about one check per second.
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

// sync runs a check if the check interval has passed, and the agent is either settled or ineligible. settled is true once
// the agent has been in the active set, or been the pruner, for SettleTime (see Elector.updateRank). Any other agent only
// keeps its roster up to date. sync reports whether it ran a check or reloaded the roster.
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

// refreshRoster reloads an outdated roster (the agents that the API server knows about) on an agent that runs no checks,
// and reports whether it did. Such agents need the roster too, because otherwise gossip members that are not agent pods
// could fill the active set unnoticed. The first reload is delayed by a random time, so that the agents do not all send
// their requests at once.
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
	// A change of owner restarts grace periods and lists all Nodes. An eligible agent therefore stays eligible after a
	// single failure, and while the API server is overloaded, unless it is in a minority.
	tolerable := c.failures == 1 || apierrors.IsTooManyRequests(err)
	wasEligible := c.err == nil
	if wasEligible && tolerable && !inMinority {
		return
	}
	c.markIneligible(err)
	c.increaseBackoff(len(members), expected)
}

// canReuseRoster reports whether a check can skip loading the roster. It can if the agent has already passed a check,
// loaded the roster less than minCheckInterval ago, and is not in a minority. Such an early check typically follows a
// failed request, and needs only the health check.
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

// markIneligible records that the last check failed with err. If the agent was eligible until now, it logs the change, and
// resets the backoff unless the previous failure was recent.
func (c *checker) markIneligible(err error) {
	if c.err == nil {
		c.opts.Logger.Warn("agent is ineligible and owns no resources", zap.Error(err))
		// The agent remained ineligible for up to c.backoff after its last failure, so that time does not count.
		if c.lastCheck.Sub(c.lastFailure) >= c.backoff+backoffReset {
			c.backoff = 0
		}
	}
	c.passed = false
	c.err = err
	c.lastFailure = c.lastCheck
}

// increaseBackoff doubles the time between the checks of an ineligible agent, within bounds that depend on the number of
// gossip members and of expected agents.
func (c *checker) increaseBackoff(members, expected int) {
	minBackoff := retryInterval
	if errors.Is(c.err, errMinority) {
		// Each network partition elects its own agents, which all send checks to the API server. To limit that load, wait
		// a second per partition. Their number is estimated by assuming that all have the size of this one.
		partitions := expected / max(members, 1)
		minBackoff = time.Duration(partitions) * time.Second
	}
	maxBackoff := slowInterval(max(members, expected))
	c.backoff = min(max(2*c.backoff, minBackoff), maxBackoff)
}

// loadRoster reloads the roster, and logs the gossip members that it does not list. It keeps the previous roster on error.
func (c *checker) loadRoster(ctx context.Context) error {
	members := c.opts.Cluster.Members()
	roster, err := c.opts.Roster(ctx, namesOf(members))
	if err != nil {
		return err
	}

	// If this agent is not listed, either the EndpointSlices lag or agents advertise other IPs than those of their pods.
	// In both cases, the endpoints cannot be used to verify members.
	self, _ := c.opts.Cluster.Member(c.opts.Node)
	if !roster.Endpoints.Has(endpointOf(&self)) {
		roster.Endpoints = nil
	}
	c.roster.Store(&roster)
	c.rosterTime = time.Now()
	c.logUnverifiedMembers(&roster, members)
	return nil
}

// logUnverifiedMembers logs a warning for each member that is not one of the roster's endpoints, unless the previous
// roster did not list it either. It logs nothing if roster.Endpoints is nil, which disables verification.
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

// setEligibility fills in the fields of state that the SweepReport's conditions are derived from. For an ineligible agent,
// these are the reason and whether it is the fallback reporter. For an eligible agent that is settled, which means that it
// has been in the active set or been the pruner for SettleTime, it is the list of unreachable agents.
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

// isFallbackReporter reports whether this ineligible agent is the one to update the SweepReport if no eligible agent does.
// That is the highest-ranked verified member. In a minority, it is the highest-ranked of all expected agents, so that
// not every partition has a reporter.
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

// trackMissingAgents records since when each expected agent has been missing from members. It returns the sorted names of
// the agents that have been missing for at least unreachableAfter.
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
