package simulation

import (
	"regexp"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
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
