package election

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/unstale/unstale/gossip"
)

// The package comment says what each of these waits prevents.
const (
	retryInterval    = 2 * time.Second
	maxCheckInterval = time.Minute
	minCheckInterval = maxCheckInterval / 6
	startupSpread    = 30 * time.Second
	// The endpoint of a failed node keeps serving for node-monitor-grace-period (50s), and the roster can be
	// maxCheckInterval old.
	unreachableAfter = 2 * maxCheckInterval
)

// ErrSlow marks the error of a HealthCheck if the agent is too slow to be an owner, but can still watch Nodes.
var ErrSlow = errors.New("this agent is too slow to confirm a removal")

var errMinority = errors.New("this agent is in a minority")

// slowInterval returns the longest time between the checks of an agent that owns nothing.
func slowInterval(agents int) time.Duration {
	return max(maxCheckInterval/2, time.Duration(agents)*time.Second)
}

// checker decides whether this agent is eligible to own resources. A check has two parts: the agent's health check, and
// the majority check, which compares the gossip members with the roster.
//
// The checker is in one of three states: unchecked, passed (c.passed) or ineligible (c.err). An unchecked agent can be
// elected, but must pass a check before it starts working. Only the atomic fields are safe for concurrent use.
type checker struct {
	opts      *Options
	started   time.Time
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
	lastCensus   census
}

// sync runs a check or reloads the roster when one is due, and reports whether it did. Only elected agents that have
// settled and ineligible agents run checks, so that the API load does not grow with the number of agents.
func (c *checker) sync(ctx context.Context, members []*gossip.Member, settled, rosterOutdated bool) bool {
	now := time.Now()
	if !settled {
		c.passed = false // the agent must pass a new check when it is next elected
	}
	if settled || c.err != nil {
		due := now.Sub(c.lastCheck) >= c.checkInterval(members, rosterOutdated)
		if due {
			c.checkEligibility(ctx)
		}
		return due
	}

	// The other agents still reload an outdated roster, or they would not notice if unverified members filled the active
	// set. The first reload waits for a random time, so that they do not all send their requests at once.
	interval := slowInterval(len(members))
	switch {
	case !rosterOutdated:
		c.nextRefresh = time.Time{}
	case c.nextRefresh.IsZero():
		c.nextRefresh = now.Add(rand.N(interval))
	case now.After(c.nextRefresh):
		c.nextRefresh = now.Add(interval)
		return c.loadRoster(ctx) == nil // a failure is reported by the active agents
	}
	return false
}

// checkInterval returns the time from the last check to the next.
func (c *checker) checkInterval(members []*gossip.Member, rosterOutdated bool) time.Duration {
	inMinority := c.takeCensus(members).inMinority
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
	return min(max(c.opts.GracePeriod()/2, minCheckInterval), maxCheckInterval)
}

// checkEligibility runs the majority check and the health check, and updates the agent's eligibility. It discards the
// outcome if ctx is done.
func (c *checker) checkEligibility(ctx context.Context) {
	c.requested.Store(false)
	var err error
	if c.takeCensus(c.opts.Cluster.Members()).inMinority || time.Since(c.rosterTime) >= minCheckInterval {
		err = c.loadRoster(ctx)
	}

	members := c.opts.Cluster.Members()
	expected := len(c.roster.Load().Expected)
	census := c.takeCensus(members)
	var minBackoff time.Duration
	if census.inMinority {
		err = fmt.Errorf(
			"%w: it sees %d of %d expected agents; check that the gossip port is open for TCP and UDP between all nodes",
			errMinority, expected-len(census.missing), expected)
		// Each partition elects its own agents, which all send checks. Wait one second per partition of this size.
		minBackoff = time.Duration(expected/max(len(members), 1)) * time.Second
	} else if err == nil {
		err = c.opts.HealthCheck(ctx)
	}
	if ctx.Err() != nil {
		return
	}

	c.lastCheck = time.Now()
	if err == nil {
		if c.err != nil {
			c.opts.Logger.Info("agent is eligible again")
		}
		c.passed, c.err, c.failures = true, nil, 0
		return
	}

	c.failures++
	if c.err == nil {
		// An eligible agent tolerates a single failure and any number of 429s, but never being in a minority.
		if !census.inMinority && (c.failures == 1 || apierrors.IsTooManyRequests(err)) {
			return
		}
		c.opts.Logger.Warn("agent is ineligible and owns no resources", zap.Error(err))
		if c.lastCheck.Sub(c.lastFailure) >= c.backoff+3*maxCheckInterval {
			c.backoff = 0
		}
	}
	c.passed, c.err, c.lastFailure = false, err, c.lastCheck
	c.backoff = min(max(2*c.backoff, minBackoff, retryInterval), slowInterval(max(len(members), expected)))
}
