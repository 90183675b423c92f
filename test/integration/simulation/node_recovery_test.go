package simulation

import (
	"errors"
	"regexp"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/unstale/unstale/agent"
	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/agent/noderecovery"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework"
)

// setPrunerRole lets the agents whose name starts with "pruner" taint and delete failed Nodes.
func setPrunerRole(opts *agent.Options) {
	if strings.HasPrefix(opts.Node, "pruner") {
		opts.Role = gossip.RolePruner
	}
}

// setReady creates removable Nodes if necessary, and gives them a Ready condition that is an hour old.
func (f *fixture) setReady(ready corev1.ConditionStatus, names ...string) {
	anHourAgo := metav1.NewTime(time.Now().Add(-time.Hour))
	for _, name := range names {
		f.createNode(name)
		node := f.nodes[name]
		node.Labels = map[string]string{config.RemovableLabel: "true"}
		node.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: ready, LastTransitionTime: anHourAgo}}
		node.ResourceVersion = f.nextRevision()
		f.sendEvent(watch.Modified, node)
	}
}

// TestFailedNodeIsNoticedPromptly verifies that a taint does not wait for the next periodic list, although the pruner has
// just started its term, and sees no agent leave.
func TestFailedNodeIsNoticedPromptly(t *testing.T) {
	const recovery = "nodeRecovery: {confirm: Label, taint: {after: 30s}}"
	for name, interrupt := range map[string]func(f *fixture, pruner string){
		"reload":   func(f *fixture, pruner string) { f.writeConfig(pruner, "maxRemovals: 7\n"+recovery) },
		"failover": func(f *fixture, pruner string) { f.stopCleanly(pruner) },
		"outage":   func(f *fixture, _ string) { f.compact(); f.dropWatches() },
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				f.extraConfig = recovery
				f.setOptions = setPrunerRole
				pruners := gossip.Rank(numbered("pruner", 3), election.PrunerKey, 3)
				f.setReady(corev1.ConditionTrue, append(pruners, "failed")...)
				f.start(time.Hour, pruners...)
				f.advance(time.Minute)

				interrupt(f, pruners[0])
				f.advance(40 * time.Second)
				f.setReady(corev1.ConditionUnknown, "failed")
				f.eventually(90*time.Second, f.hasEvent("failed", "NodeTainted"))
			})
		})
	}
}

// TestPlannedRebootPagesNobody verifies that the gauge behind UnstaleNodeRecoveryUpcoming leaves out cordoned Nodes, even if their
// announcements fill the report. They are still tainted, which has an alert of its own.
func TestPlannedRebootPagesNobody(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.extraConfig = "nodeRecovery: {confirm: Label, taint: {after: 5m}, maxUnhealthy: 100%}"
		f.setOptions = setPrunerRole
		drained := numbered("drained", v1alpha1.MaxUpcoming)
		f.setReady(corev1.ConditionTrue, append(drained, "pruner", "worker", "failed")...)
		for _, name := range drained {
			f.nodes[name].Spec.Taints = []corev1.Taint{{Key: corev1.TaintNodeUnschedulable, Effect: corev1.TaintEffectNoSchedule}}
		}
		f.start(time.Hour, "pruner", "worker")
		f.advance(time.Minute)
		exports := func(sample string) condition {
			return func() error {

				return compare(sample, regexp.MustCompile("(?m)^"+sample+"$").MatchString(f.get("pruner", "/metrics")), true)

			}
		}

		f.setReady(corev1.ConditionUnknown, drained...)
		f.consistently(2*time.Minute, exports("unstale_node_recovery_upcoming_actions 0"))
		framework.Equal(f, len(f.report.Status.Target(v1alpha1.RecoveryTarget).Upcoming), len(drained))

		f.setReady(corev1.ConditionUnknown, "failed")
		f.eventually(time.Minute, exports("unstale_node_recovery_upcoming_actions 1"))

		f.setReady(corev1.ConditionTrue, "failed")
		f.eventually(5*time.Minute, exports(`unstale_node_recovery_actions_total{action="Taint"} [1-9][0-9]*`))
	})
}

// TestNodeRecovery verifies that node recovery survives a failover. One pruner taints a failed Node, and the next one
// deletes it. Both leave an unready Node alone whose agent is running.
func TestNodeRecovery(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.extraConfig = `nodeRecovery:
  confirm: Label
  taint: {after: 2m}
  prune: {after: 10m, minReadyEtcdMembers: 0}
  maxUnhealthy: 100%`
		f.setOptions = setPrunerRole
		pruners := gossip.Rank(numbered("pruner", 2), election.PrunerKey, 2)
		f.setReady(corev1.ConditionTrue, pruners[0], pruners[1], "worker")
		f.setReady(corev1.ConditionUnknown, "running", "failed")
		f.start(time.Hour, pruners[0], pruners[1], "worker", "running")

		f.advance(time.Minute)
		upcoming := f.report.Status.Target(v1alpha1.RecoveryTarget).Upcoming
		if len(upcoming) != 2 || upcoming[0].Node != "failed" || upcoming[0].Action != string(noderecovery.Taint) {
			f.Fatalf("the SweepReport announces %+v", upcoming)
		}
		f.advance(time.Until(upcoming[0].DueTime.Time) - time.Second)
		framework.Equal(f.T, len(f.nodes["failed"].Spec.Taints), 0)
		f.eventually(30*time.Second, f.hasEvent("failed", "NodeTainted"))
		framework.Equal(f.T, len(f.nodes["failed"].Spec.Taints), 1)
		f.kill(pruners[0])
		f.setReady(corev1.ConditionFalse, pruners[0]) // with Unknown, this Node would count as failed too

		f.eventually(20*time.Minute, f.hasEvent("failed", "NodeDeleted"), f.hasEvent("running", string(verdict.AgentRunning)))
		framework.Equal(f.T, sortedKeys(f.nodes), []string{"pruner-0", "pruner-1", "running", "worker"})
		framework.Equal(f.T, len(f.nodes["running"].Spec.Taints), 0)
		framework.Equal(f.T, f.writes, map[string]int{pruners[0]: 1, pruners[1]: 1})

		// The SweepReport records the original number of Nodes, the deletion and the new owner.
		f.advance(30 * time.Second)
		report := f.report.Status
		framework.Equal(f.T, report.Recovery.HighWaterMark, 5)
		framework.Equal(f.T, report.Recovery.LastDeletionTime.IsZero(), false)
		framework.Equal(f.T, report.Target(v1alpha1.RecoveryTarget).Owners[0].Name, pruners[1])
	})
}

// pingTime is how long the ping of a silent machine takes.
const pingTime = 3 * time.Second

// failRack starts a pruner with the given actions, and then fails three times as many Nodes as it can watch. Each has been a gossip
// member, and its machine is now silent, so each ping takes its full time.
func (f *fixture) failRack(actions string) (rack []string) {
	f.extraConfig = "nodeRecovery: {confirm: Label, maxUnhealthy: 100%, " + actions + "}"
	f.setOptions = setPrunerRole
	rack = numbered("rack", 60)
	f.setReady(corev1.ConditionTrue, "pruner")
	f.start(time.Hour, "pruner")
	for _, name := range rack {
		member := f.join(name, nil)
		f.advance(5 * time.Second)
		f.unlocked(func() { _ = member.Leave(time.Second) }) // detecting 60 failures would take a lone pruner minutes
		f.unlocked(member.Close)
	}
	f.network.Partition(rack...)
	f.advance(time.Minute)
	f.setReady(corev1.ConditionUnknown, rack...)
	return rack
}

// areRecovered holds if each of the Nodes is tainted or deleted.
func (f *fixture) areRecovered(names ...string) condition {
	return func() error {
		for _, name := range names {
			if node := f.nodes[name]; node != nil && len(node.Spec.Taints) == 0 {
				return errors.New(name + " is neither tainted nor deleted")
			}
		}
		return nil
	}
}

// TestRackIsRecovered verifies that the work gets done if more Nodes fail than the pruner can watch.
func TestRackIsRecovered(t *testing.T) {
	skipUnderRace(t)
	const taintAfter, maxDelay = 2 * time.Minute, 5 * time.Minute
	for name, test := range map[string]struct {
		prune string
		nodes int // in the end
	}{
		"no pruning": {nodes: 62},
		"long wait":  {prune: "prune: {after: 24h, minReadyEtcdMembers: 0}", nodes: 62},
		"short wait": {prune: "prune: {after: 3m, minReadyEtcdMembers: 0}", nodes: 1},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				rack := f.failRack("taint: {after: 2m}, " + test.prune)
				start := time.Now()
				f.eventually(taintAfter+maxDelay, f.areRecovered(rack...))
				if time.Since(start) < taintAfter+time.Duration(len(rack))*pingTime {
					f.Fatalf("the rack was tainted after %s, so some pings were too fast", time.Since(start))
				}
				f.Logf("the rack was tainted after %s", time.Since(start))

				start = time.Now()
				f.setReady(corev1.ConditionUnknown, "late")
				f.eventually(taintAfter+maxDelay, f.areRecovered("late"))
				f.Logf("the late Node was tainted after %s", time.Since(start))

				// The usual rate is one deletion a minute, and 61 Nodes have failed.
				for len(f.nodes) > test.nodes && time.Since(start) < 64*time.Minute {
					before := len(f.nodes)
					f.advance(59 * time.Second)
					if deleted := before - len(f.nodes); deleted > 1 {
						f.Fatalf("%d Nodes were deleted within a minute", deleted)
					}
				}
				framework.Equal(f, len(f.nodes), test.nodes)
			})
		})
	}
}

// TestPauseStopsABatch pauses node recovery during a ping, when no write is in flight, and then resumes it. It does so three times,
// because the reloader can notice a file by chance.
func TestPauseStopsABatch(t *testing.T) {
	skipUnderRace(t)
	for name, pause := range map[string]func(*fixture){
		"annotation":    func(f *fixture) { f.report.Annotations = map[string]string{v1alpha1.PausedAnnotation: "true"} },
		"configuration": func(f *fixture) { f.writeConfig("pruner", "paused: true\n"+f.extraConfig) },
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				rack := f.failRack("taint: {after: 2m}")
				for taints := 1; taints <= 3; taints++ {
					f.eventually(5*time.Minute, f.hasRequests("patch nodes", taints))
					pause(f)
					f.consistently(2*time.Minute, f.hasRequests("patch nodes", taints))

					clear(f.requests)
					f.report.Annotations = nil
					f.writeConfig("pruner", f.extraConfig)
				}
				f.eventually(7*time.Minute, f.areRecovered(rack...))
			})
		})
	}
}

// TestSlowBatchIsNoFailure has requests that make a full batch of taints outlast its list of Nodes.
func TestSlowBatchIsNoFailure(t *testing.T) {
	skipUnderRace(t)
	runScenario(t, func(f *fixture) {
		rack := f.failRack("taint: {after: 2m}")
		f.injectOn("patch nodes", fault{delay: time.Second})
		f.consistently(8*time.Minute, f.isReady)
		f.expect(f.areRecovered(rack...))
	})
}

// TestBrokenServiceStopsRecovery starts an agent that can find no peers, on a node whose kubelet then hangs.
func TestBrokenServiceStopsRecovery(t *testing.T) {
	running := sets.New("pruner", "worker", "late")
	for name, breakService := range map[string]func(*fixture){
		"deleted":        func(f *fixture) { f.hasNoService = true },
		"selects no pod": func(f *fixture) { f.unlisted = running },
		"selects a dead pod": func(f *fixture) {
			f.unlisted = running
			f.addEndpoint("dead").Conditions.Serving = new(false)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				f.extraConfig = "nodeRecovery: {confirm: Label, taint: {after: 30s}}"
				f.setOptions = setPrunerRole
				f.setReady(corev1.ConditionTrue, "pruner", "worker")
				f.start(time.Hour, "pruner", "worker")
				f.eventually(2*time.Minute, f.isReady)

				breakService(f)
				f.start(0, "late")
				f.setReady(corev1.ConditionUnknown, "late")
				f.consistently(5*time.Minute, f.hasNoWritesBy("pruner"))
				f.expect(f.hasState(v1alpha1.NoEligibleAgents))

				f.hasNoService, f.unlisted = false, nil
				f.consistently(5*time.Minute, f.hasNoWritesBy("pruner"))
				f.expect(f.isReady, f.listsAgents())
			})
		})
	}
}

// TestRenewalBetweenTurns renews each Lease once, shortly before the wait would end. Two thirds of the Nodes are not watched then.
func TestRenewalBetweenTurns(t *testing.T) {
	skipUnderRace(t)
	for name, action := range map[string]string{"taint": "taint: {after: 10m}", "prune": "prune: {after: 10m, minReadyEtcdMembers: 0}"} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				rack := f.failRack(action)
				renew := func() {
					for _, name := range rack {
						f.leases[name] = metav1.ObjectMeta{Name: name, UID: "lease", ResourceVersion: f.nextRevision()}
					}
				}
				renew()
				f.advance(9*time.Minute + 50*time.Second)
				renew()
				f.advance(10 * time.Minute)
				framework.Equal(f, f.writes["pruner"], 0)
				f.eventually(5*time.Minute, func() error { return compare("the pruner has acted", f.writes["pruner"] > 0, true) })
			})
		})
	}
}

// TestTaintedNodeAndScaleDown verifies that a tainted Node keeps a scale-down from being forgotten only if it waits to be deleted.
func TestTaintedNodeAndScaleDown(t *testing.T) {
	skipUnderRace(t)
	const prune = "prune: {after: 24h, minReadyEtcdMembers: 0}"
	for name, test := range map[string]struct {
		prune    string
		isServer bool
		wantPeak int64
	}{
		"no pruning":          {wantPeak: 2},
		"control plane":       {prune: prune, isServer: true, wantPeak: 2},
		"waits to be deleted": {prune: prune, wantPeak: 3},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				f.extraConfig = "nodeRecovery: {confirm: Label, maxUnhealthy: 100%, taint: {after: 2m}, " + test.prune + "}"
				f.setOptions = setPrunerRole
				f.setReady(corev1.ConditionTrue, "pruner")
				f.setReady(corev1.ConditionUnknown, "failed")
				if test.isServer {
					f.nodes["failed"].Labels[kube.EtcdRole] = "true"
				}
				f.createNode("surplus")
				f.start(time.Hour, "pruner")
				f.eventually(5*time.Minute, f.areRecovered("failed"))

				f.deleteNode("surplus")
				f.advance(75 * time.Minute)
				framework.Equal(f, f.report.Status.Recovery.HighWaterMark, test.wantPeak)
			})
		})
	}
}

// TestRecoveryMustBeEnforced verifies that a failed Node is tainted only once node recovery is named in enforce, and the
// agents are not paused.
func TestRecoveryMustBeEnforced(t *testing.T) {
	runScenario(t, func(f *fixture) {
		const recovery = "nodeRecovery: {confirm: Label, taint: {after: 30s}}\n"
		f.extraConfig = recovery + "enforce: ['*']"
		f.setOptions = setPrunerRole
		pruners := numbered("pruner", 3)
		f.setReady(corev1.ConditionTrue, pruners...)
		f.setReady(corev1.ConditionUnknown, "failed")
		f.addEntries("failed")
		f.start(time.Hour, pruners...)
		expect := func(widgets, nodeRecovery v1alpha1.Mode, taints int) {
			f.Helper()
			f.advance(5 * time.Minute)
			f.expect(f.listsAgents())
			s := f.report.Status
			framework.Equal(f.T, []any{s.Target("widgets").Mode, s.Target(v1alpha1.RecoveryTarget).Mode}, []any{widgets, nodeRecovery})
			framework.Equal(f.T, len(f.nodes["failed"].Spec.Taints), taints)
		}
		expect(v1alpha1.Enforce, v1alpha1.Report, 0)
		framework.Equal(f.T, f.report.Status.Target(v1alpha1.RecoveryTarget).StaleNames, []string{"failed"})
		f.expectCleanup()

		for _, pruner := range pruners {
			f.reconfigure(pruner, recovery+"enforce: [nodeRecovery]\npaused: true")
		}
		expect(v1alpha1.Report, v1alpha1.Report, 0)

		for _, pruner := range pruners {
			f.reconfigure(pruner, recovery+"enforce: [nodeRecovery]")
		}
		expect(v1alpha1.Report, v1alpha1.Enforce, 1)
	})
}

// TestPausedAgentsAnnounceNothing verifies that the announcements end with the pause, and not with the next list of Nodes.
func TestPausedAgentsAnnounceNothing(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.extraConfig = "nodeRecovery: {confirm: Label, taint: {after: 10m}, maxUnhealthy: 100%}"
		f.setOptions = setPrunerRole
		f.setReady(corev1.ConditionTrue, "pruner")
		f.setReady(corev1.ConditionUnknown, "failed")
		f.start(time.Hour, "pruner")
		f.advance(time.Minute)
		framework.Equal(f, len(f.report.Status.Target(v1alpha1.RecoveryTarget).Upcoming), 1)

		f.writeConfig("pruner", "paused: true\n"+f.extraConfig)
		f.eventually(time.Minute, func() error { return compare("mode", f.report.Status.Mode, v1alpha1.Report) })
		f.consistently(time.Minute, func() error {
			return compare("upcoming", f.report.Status.Target(v1alpha1.RecoveryTarget).Upcoming, nil)
		})
	})
}

// TestPauseInterruptsRecovery verifies that a pause takes effect while node recovery is blocked in a request, instead of
// waiting for that request to time out.
func TestPauseInterruptsRecovery(t *testing.T) {
	runScenario(t, func(f *fixture) {
		const recovery = "nodeRecovery: {confirm: Label, prune: {after: 10m}}"
		f.extraConfig = recovery
		f.setOptions = setPrunerRole
		f.start(time.Hour, "pruner")
		f.eventually(time.Minute, f.isWatchedBy("pruner", "pruner")) // for the Node cache, and for node recovery

		// From now on, only node recovery lists Nodes.
		f.injectOn("list nodes", fault{delay: time.Minute})
		clear(f.requests)
		f.eventually(time.Minute, f.hasRequests("list nodes", 1))
		f.writeConfig("pruner", "paused: true\n"+recovery)
		f.advance(kube.RequestTimeout / 2)
		framework.Equal(f.T, f.report.Status.Paused, true)
	})
}
