package simulation

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/unstale/unstale/agent"
)

// TestFailoverOnAPIErrors verifies that an owner gives up its widgets while all of its requests fail, and takes them
// back afterward.
func TestFailoverOnAPIErrors(t *testing.T) {
	for name, err := range map[string]error{"unauthorized": errUnauthorized, "forbidden": errForbidden, "refused": errRefused} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				nodes := f.startCluster(2)
				owner := widgetOwner(nodes, "widget-0")
				f.inject = func(req request) fault {
					if req.client == owner {
						return fault{err: err}
					}
					return fault{}
				}
				f.eventually(2*time.Minute, f.isWatchedBy(without(nodes, owner)...))
				f.expectCleanup()

				f.inject = nil
				f.eventually(2*time.Minute, f.isReady, f.isWatchedBy(nodes...), f.isOwnedBy(nodes...))
				f.expectCleanup()
			})
		})
	}
}

// TestFailoverOnLogFailure verifies that an owner that cannot write undo records to its log removes nothing, and that
// the other agent takes over.
func TestFailoverOnLogFailure(t *testing.T) {
	runScenario(t, func(f *fixture) {
		owner := widgetOwner(rankedNodes(2), "widget-0")
		errDiskFull := errors.New("no space left on device")
		var knownToFail atomic.Bool
		f.setOptions = func(opts *agent.Options) {
			if opts.Node != owner {
				return
			}
			opts.LogVerifier = func() (verify func() error, err error) {
				if knownToFail.Load() {
					return nil, errDiskFull
				}
				return func() error { return errDiskFull }, nil
			}
		}
		nodes := f.startCluster(2)

		// At first the log appears healthy, and only the check after each write of records fails.
		f.addStaleEntries("deleted")
		f.consistently(3*gracePeriod, f.hasNoWritesBy(owner))
		if target := f.report.Status.Target("widgets"); !strings.Contains(target.Message, errDiskFull.Error()) {
			f.Errorf("got target %+v, want the log's error", target)
		}

		knownToFail.Store(true)
		f.eventually(3*gracePeriod, f.hasNoEntries("deleted"), f.isWatchedBy(without(nodes, owner)...))
		f.expect(f.hasNoWritesBy(owner), f.hasEntries(nodes...))
	})
}

// TestOwnerCrashesDuringRemoval kills an owner at each stage of its patch. The next owner must remove what is left, but
// only after a full grace period of its own.
func TestOwnerCrashesDuringRemoval(t *testing.T) {
	for name, injected := range map[string]fault{
		"before the patch": {err: errLost},
		"during the patch": {delay: time.Minute},
		"after the patch":  {loseResponse: true},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				nodes := f.startCluster(3)
				owner := widgetOwner(nodes, "widget-0")
				f.addStaleEntries("deleted")
				f.inject = func(req request) fault {
					if req.client != owner || req.action != "patch widgets" || req.name != "widget-0" {
						return fault{}
					}
					if f.agents[owner] != nil {
						f.kill(owner)
					}
					return injected
				}
				f.eventually(2*gracePeriod, func() error { return compare("agents", len(f.agents), 2) })

				isApplied := injected.loseResponse
				f.consistently(gracePeriod, func() error {
					_, kept := f.widgets["widget-0"].Status.Nodes["deleted"]
					return compare("the entry is kept", kept, !isApplied)
				})
				f.eventually(time.Minute, f.hasNoEntries("deleted"), f.hasEntries(nodes...))
			})
		})
	}
}
