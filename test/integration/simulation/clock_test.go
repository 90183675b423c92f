package simulation

import (
	"testing"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
)

// All agents share the fake clock, so these tests set the API server's instead.

// wrongClocks lists by how much the API server's clock is ahead of the nodes', and the Date header ahead of that.
var wrongClocks = map[string]struct{ server, date time.Duration }{
	"the nodes are behind":       {server: 70 * time.Minute},
	"the nodes are ahead":        {server: -70 * time.Minute},
	"the nodes are 2 min behind": {server: 2 * time.Minute},
	"the nodes are 2 min ahead":  {server: -2 * time.Minute},
	"a proxy is behind":          {date: -70 * time.Minute},
	"a proxy is ahead":           {date: 70 * time.Minute},
}

// TestReportFollowsServerClock reads the SweepReport and the history as a user would whose clock agrees with the API server's.
func TestReportFollowsServerClock(t *testing.T) {
	for name, wrong := range wrongClocks {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				f.clockOffset, f.dateOffset = wrong.server, wrong.date
				nodes := f.startCluster(3)
				f.consistently(10*time.Minute, f.isReady, f.isOwnedBy(nodes...), func() error {
					return compare("the heartbeat is on time", f.now().Sub(f.report.Status.LastHeartbeatTime.Time) < 80*time.Second, true)
				})

				f.expectCleanup()
				f.advance(15 * time.Second)
				target := f.report.Status.Targets[0]
				times := []time.Time{target.LastRemovalTime.Time, target.LastSweepTime.Time}
				for _, removal := range f.removals {
					times = append(times, removal.Time.Time)
				}
				framework.Equal(f.T, len(times) > 2, true)
				for _, got := range times {
					if age := f.now().Sub(got); age < -2*time.Second || age > 100*time.Second {
						f.Errorf("got the time %s at %s", got, f.now())
					}
				}
			})
		})
	}
}

// TestHoldSurvivesWrongClock replaces the agent during a hold. The clocks are wrong for one of the two agents.
func TestHoldSurvivesWrongClock(t *testing.T) {
	for name, wrong := range wrongClocks {
		for _, isFirstWrong := range []bool{true, false} {
			t.Run(name, func(t *testing.T) {
				runScenario(t, func(f *fixture) {
					setClocks := func(isWrong bool) {
						f.clockOffset, f.dateOffset = 0, 0
						if isWrong {
							f.clockOffset, f.dateOffset = wrong.server, wrong.date
						}
					}
					deleted := numbered("deleted", 10)
					setClocks(isFirstWrong)
					first := f.startCluster(1)
					f.addStaleEntries(deleted...)
					f.eventually(time.Minute, f.hasState(v1alpha1.TooManyStale))
					f.stopCleanly(first...)

					setClocks(!isFirstWrong)
					f.addNodes(numbered("replacement", 20)...)
					f.start(time.Hour, "second")
					f.advance(58 * time.Minute)
					f.expect(f.hasEntries(deleted...))
					f.advance(5 * time.Minute)
					f.expect(f.hasNoEntries(deleted...))
				})
			})
		}
	}
}

// TestJumpOfServerClockEndsNoWait moves the API server's clock forward during a hold.
func TestJumpOfServerClockEndsNoWait(t *testing.T) {
	runScenario(t, func(f *fixture) {
		deleted := numbered("deleted", 10)
		f.startCluster(2)
		f.addStaleEntries(deleted...)
		f.eventually(time.Minute, f.hasState(v1alpha1.TooManyStale))
		recorded := f.report.Status.DeletedNodes

		f.clockOffset = 2 * time.Hour
		f.advance(58 * time.Minute)
		f.expect(f.hasEntries(deleted...), func() error { return compare("deleted Nodes", f.report.Status.DeletedNodes, recorded) })
		f.advance(3 * time.Minute)
		f.expect(f.hasNoEntries(deleted...), f.isReady)
	})
}

// TestElectionWithWrongClock adds an agent whose clock is an hour ahead, so that its start lies in the others' future.
func TestElectionWithWrongClock(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(2)
		f.start(-time.Hour, "ahead")
		f.consistently(5*time.Second, f.isOwnedBy(nodes...))
		f.eventually(2*time.Minute, f.isReady, f.isOwnedBy(append(nodes, "ahead")...))
	})
}
