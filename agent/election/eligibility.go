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

// checker decides whether this agent is eligible. It is in one of three states: unchecked, passed (c.passed) or
// ineligible (c.err). Only its atomic fields are safe for concurrent use.
type checker struct {
	opts      *Options
	jitter    float64 // scales slow intervals; between 0.5 and 1
	roster    atomic.Pointer[Roster]
	requested atomic.Bool

	passed       bool  // the agent has passed a check since it gained its rank, and is still eligible
	err          error // why the agent is ineligible
	failures     int   // consecutive failed checks
	rosterTime   time.Time
	lastCheck    time.Time
	lastFailure  time.Time
	backoff      time.Duration
	nextRefresh  time.Time // when an agent without a rank reloads an outdated roster
	missingSince map[string]time.Time
	unverified   sets.Set[Endpoint] // members that have been logged as unverified
}

// sync performs any check that is due, and reports whether it did. ranked is true if the agent is to own resources.
func (c *checker) sync(ctx context.Context, members []*gossip.Member, ranked, rosterOutdated bool) bool {
	now := time.Now()
	c.passed = c.passed && ranked
	if ranked || c.err != nil {
		due := now.Sub(c.lastCheck) >= c.checkInterval(members, rosterOutdated)
		if due {
			c.check(ctx)
		}
		return due
	}

	// Other agents need the roster too. Otherwise, unverified members could fill the active set unnoticed.
	switch {
	case !rosterOutdated:
		c.nextRefresh = time.Time{}
	case c.nextRefresh.IsZero():
		c.nextRefresh = now.Add(rand.N(slowInterval(len(members))))
	case now.After(c.nextRefresh):
		c.nextRefresh = now.Add(slowInterval(len(members)))
		return c.loadRoster(ctx) == nil // a failure is reported by the active agents
	}
	return false
}

// checkInterval returns the time from the last check to the next.
func (c *checker) checkInterval(members []*gossip.Member, rosterOutdated bool) time.Duration {
	_, minority := c.roster.Load().missingAgents(members)
	switch {
	case c.passed && minority:
		return 0
	case c.err != nil && (minority || !errors.Is(c.err, errMinority)):
		return time.Duration(c.jitter * float64(c.backoff))
	case !c.passed, c.failures > 0, c.requested.Load():
		return retryInterval
	case rosterOutdated:
		return minCheckInterval
	}
	return min(max(c.opts.Settings().MinAge/2, minCheckInterval), maxCheckInterval)
}

// check runs the health check and the majority check, and updates the agent's eligibility and backoff.
func (c *checker) check(ctx context.Context) {
	c.requested.Store(false)
	err := c.opts.HealthCheck(ctx)
	// A healthy owner that only rechecks after a failed request reuses a recent roster.
	_, wasMinority := c.roster.Load().missingAgents(c.opts.Cluster.Members())
	if err == nil && (!c.passed || wasMinority || time.Since(c.rosterTime) >= minCheckInterval) {
		err = c.loadRoster(ctx)
	}
	if ctx.Err() != nil {
		return
	}
	members := c.opts.Cluster.Members()
	roster := c.roster.Load()
	missing, minority := roster.missingAgents(members)
	if minority {
		err = fmt.Errorf("%w: it sees %d of %d expected agents; check that the gossip port is open for TCP and UDP between all nodes",
			errMinority, len(roster.Expected)-len(missing), len(roster.Expected))
	}
	c.lastCheck = time.Now()
	if err == nil {
		if c.err != nil {
			c.opts.Logger.Info("agent is eligible again")
		}
		c.passed = true
		c.err = nil
		c.failures = 0
		return
	}

	c.failures++
	// A change of owner restarts grace periods and lists all Nodes, so tolerate one failure, and an overloaded server.
	tolerable := c.failures == 1 || apierrors.IsTooManyRequests(err)
	if tolerable && !minority && c.err == nil {
		return
	}
	if c.err == nil {
		c.opts.Logger.Warn("agent is ineligible and owns no resources", zap.Error(err))
		if c.lastCheck.Sub(c.lastFailure) >= c.backoff+backoffReset {
			c.backoff = 0
		}
	}
	c.passed = false
	c.err = err
	c.lastFailure = c.lastCheck
	minBackoff := retryInterval
	if minority {
		// Each partition checks on its own, and there may be as many partitions as agents.
		minBackoff = time.Duration(len(roster.Expected)/max(len(members), 1)) * time.Second
	}
	maxBackoff := slowInterval(max(len(members), len(roster.Expected)))
	c.backoff = min(max(2*c.backoff, minBackoff), maxBackoff)
}

// loadRoster reloads the roster. It logs a warning, once per member, for gossip members that the roster does not list.
func (c *checker) loadRoster(ctx context.Context) error {
	members := c.opts.Cluster.Members()
	roster, err := c.opts.Roster(ctx, namesOf(members))
	if err != nil {
		return err
	}
	// If this agent is not listed, the slices lag or agents advertise other IPs, so they cannot verify members.
	if self, _ := c.opts.Cluster.Member(c.opts.Node); !roster.Endpoints.Has(endpointOf(&self)) {
		roster.Endpoints = nil
	}
	c.roster.Store(&roster)
	c.rosterTime = time.Now()

	unverified := sets.New[Endpoint]()
	for _, m := range members {
		endpoint := endpointOf(m)
		if roster.Endpoints != nil && !roster.Endpoints.Has(endpoint) {
			unverified.Insert(endpoint)
			if !c.unverified.Has(endpoint) {
				c.opts.Logger.Warn("member is not an endpoint of the agents' Service and owns no resources; if this persists, rotate the gossip key",
					zap.String("member", m.Name), zap.Stringer("address", m.Address))
			}
		}
	}
	c.unverified = unverified
	return nil
}

// setEligibility sets the fields of state that describe eligibility and reachability.
func (c *checker) setEligibility(state *State, members []*gossip.Member, ranked bool) {
	now := time.Now()
	roster := c.roster.Load()
	missingSince := map[string]time.Time{}
	if c.err != nil {
		state.Ineligible = c.err.Error()
		state.Minority = errors.Is(c.err, errMinority)
		peers := namesOf(roster.verify(members))
		if state.Minority {
			peers = roster.Expected.UnsortedList()
		}
		state.IsFallbackReporter = gossip.Owner(peers, activeSetKey) == c.opts.Node
	} else if ranked {
		missing, _ := roster.missingAgents(members)
		for _, name := range sets.List(missing) {
			missingSince[name] = cmp.Or(c.missingSince[name], now)
			if now.Sub(missingSince[name]) >= unreachableAfter {
				state.Unreachable = append(state.Unreachable, name)
			}
		}
	}
	c.missingSince = missingSince
}
