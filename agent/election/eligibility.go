package election

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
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

type verdict int

const (
	unchecked  verdict = iota // the agent can be elected, but must pass a check before it starts working
	passed                    // it has passed a check since it was elected
	ineligible                // it owns nothing until it passes a check
)

// eligibility says whether this agent may own resources. Only next decides that.
type eligibility struct {
	verdict     verdict
	reason      error         // why the agent is ineligible, or else nil
	failures    int           // consecutive failed checks
	lastCheck   time.Time     // when the last check ended
	lastFailure time.Time     // when a check last left the agent ineligible
	backoff     time.Duration // the time between the checks of an ineligible agent
}

// event is the outcome of a check, unless unsettled is set.
type event struct {
	unsettled bool // the agent is not elected, or has been for less than SettleTime
	time      time.Time
	census    census
	err       error // from loading the roster, or from the health check
}

// next returns the eligibility after an event. The package comment has the diagram.
func (e eligibility) next(ev event) eligibility {
	if ev.unsettled {
		if e.verdict == passed {
			e.verdict = unchecked
		}
		return e
	}

	members, expected := len(ev.census.members), len(ev.census.roster.Expected)
	minBackoff := retryInterval
	if ev.census.inMinority {
		ev.err = fmt.Errorf("%w: it sees %d of %d expected agents; check that the gossip port is open for TCP and UDP between all nodes",
			errMinority, expected-len(ev.census.missing), expected)
		// Each partition elects its own agents, which all send checks. Wait one second per partition of this size.
		minBackoff = max(minBackoff, time.Duration(expected/max(members, 1))*time.Second)
	}
	if ev.err == nil {
		return eligibility{verdict: passed, lastCheck: ev.time, lastFailure: e.lastFailure, backoff: e.backoff}
	}

	e.lastCheck = ev.time
	e.failures++
	if e.verdict != ineligible {
		// An eligible agent tolerates a single failure and any number of 429s, but never being in a minority.
		if !ev.census.inMinority && (e.failures == 1 || apierrors.IsTooManyRequests(ev.err)) {
			return e
		}
		if ev.time.Sub(e.lastFailure) >= e.backoff+3*maxCheckInterval {
			e.backoff = 0
		}
	}
	e.verdict, e.reason, e.lastFailure = ineligible, ev.err, ev.time
	e.backoff = min(max(2*e.backoff, minBackoff), slowInterval(max(members, expected)))
	return e
}

func (e *Elector) checkInterval(inMinority, rosterOutdated bool) time.Duration {
	regainedMajority := errors.Is(e.self.reason, errMinority) && !inMinority
	switch {
	case e.self.verdict == passed && inMinority:
		// A working agent may have been cut off by a partition, and must find out immediately.
		return 0
	case e.self.verdict == ineligible && !regainedMajority:
		// An ineligible agent backs off, unless the member list shows that the cause has gone.
		return time.Duration(e.jitter * float64(e.self.backoff))
	case e.self.verdict != passed, e.self.failures > 0, e.recheck.Load():
		// The agent is waiting to start working, or there is a sign of a problem.
		return retryInterval
	case rosterOutdated:
		return minCheckInterval
	}
	return min(max(e.opts.GracePeriod()/2, minCheckInterval), maxCheckInterval)
}

// checkIfDue runs a check or reloads the roster when one is due, and reports whether it did. Only settled and ineligible agents
// run checks, so that the API load does not grow with the number of agents.
func (e *Elector) checkIfDue(ctx context.Context, before census, settled, rosterOutdated bool) bool {
	wasIneligible := e.self.verdict == ineligible
	if !settled && !wasIneligible {
		e.self = e.self.next(event{unsettled: true})
		// Without a new roster, this agent would not notice if unverified members filled the active set.
		return e.roster.refresh(ctx, &e.opts, rosterOutdated, slowInterval(len(before.members)))
	}
	if time.Since(e.self.lastCheck) < e.checkInterval(before.inMinority, rosterOutdated) {
		return false
	}

	e.recheck.Store(false)
	var err error
	if e.roster.takeCensus(e.opts.Cluster.Members()).inMinority || time.Since(e.roster.loadedAt) >= minCheckInterval {
		err = e.roster.load(ctx, &e.opts)
	}
	census := e.roster.takeCensus(e.opts.Cluster.Members())
	if err == nil && !census.inMinority {
		err = e.opts.HealthCheck(ctx)
	}
	if ctx.Err() != nil {
		return false // the outcome says nothing about this agent
	}

	e.self = e.self.next(event{time: time.Now(), census: census, err: err})
	if isIneligible := e.self.verdict == ineligible; isIneligible && !wasIneligible {
		e.opts.Logger.Warn("agent is ineligible and owns no resources", zap.Error(e.self.reason))
	} else if wasIneligible && !isIneligible {
		e.opts.Logger.Info("agent is eligible again")
	}
	return true
}
