package noderecovery

import (
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/verdict"
	"github.com/unstale/unstale/test/framework"
)

var testTime = time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)

// prunableEvidence returns evidence that results in Prune.
func prunableEvidence() Evidence {
	return Evidence{
		Policy: Policy{
			PruneAfter: 10 * time.Minute, Label: "unstale.dev/removable",
			TaintSelector:       map[string]string{"unstale.dev/removable": "true"},
			MinReadyEtcdMembers: 3, MaxUnhealthy: 40, PruneInterval: time.Minute,
		},
		Node: NodeView{
			Name: "node-1", UID: "u", ResourceVersion: "1", Labels: map[string]string{"unstale.dev/removable": "true"},
			Ready: corev1.ConditionUnknown, ReadySince: testTime.Add(-time.Hour),
		},
		ServerNow: testTime, Observed: time.Hour, Lease: LeaseIdle,
		Counts: ClusterCounts{Total: 10, Unhealthy: 1, HighWaterMark: 10, ReadyEtcd: 3, ReadyMembers: 9},
	}
}

// enableOnlyTaint disables deletion, enables the taint after two minutes, and marks the machine as deleted, which the
// taint requires.
func enableOnlyTaint(e *Evidence) {
	e.Policy.PruneAfter, e.Policy.TaintAfter, e.Infrastructure = 0, 2*time.Minute, InfrastructureDeleted
}

// setDeletedWithNode adds a machine that a Node finalizer terminates.
func setDeletedWithNode(e *Evidence) {
	e.Infrastructure, e.InfrastructureGroup = InfrastructureDeletedWithNode, "karpenter.sh"
	e.Node.Finalizers = []string{"wrangler.cattle.io/node", "karpenter.sh/termination"}
}

// setUnhealthy makes the Node Ready, with an unhealthy condition that has exceeded its threshold and a machine that is
// terminated when the Node is deleted.
func setUnhealthy(e *Evidence) {
	setDeletedWithNode(e)
	e.Node.Ready, e.Node.Unhealthy = corev1.ConditionTrue, Condition{"KernelDeadlock", "True", 10 * time.Minute}
	e.Node.UnhealthySince, e.UnhealthyObserved = testTime.Add(-30*time.Minute), 30*time.Minute
}

func TestDecideNode(t *testing.T) {
	ownTaint := corev1.Taint{Key: corev1.TaintNodeOutOfService, Value: "unstale", Effect: corev1.TaintEffectNoExecute}
	operatorTaint := corev1.Taint{Key: corev1.TaintNodeOutOfService, Value: "nodeshutdown", Effect: corev1.TaintEffectNoExecute}
	var seen []string
	for _, test := range []struct {
		name        string
		change      func(*Evidence)
		verdict     verdict.Verdict
		reason      verdict.Reason
		wantMessage string // substring
	}{
		{"Unknown past the threshold", func(*Evidence) {}, Prune, UnknownTimeoutExceeded, "Unknown for 1h"},
		{"machine deleted", func(e *Evidence) { e.Infrastructure = InfrastructureDeleted }, Prune,
			UnknownTimeoutExceeded, ""},
		{"taint only", enableOnlyTaint, Taint, UnknownTimeoutExceeded, ""},
		{"taint confirmed by label", func(e *Evidence) {
			enableOnlyTaint(e)
			e.Policy.ConfirmByLabel, e.Infrastructure = true, InfrastructureNone
		}, Taint, UnknownTimeoutExceeded, ""},
		{"taint precedes deletion", func(e *Evidence) {
			e.Policy.TaintAfter, e.Infrastructure = 2*time.Minute, InfrastructureDeleted
		}, Taint, UnknownTimeoutExceeded, ""},
		{"tainted Node is deleted", func(e *Evidence) {
			e.Policy.TaintAfter, e.Node.Taints = 2*time.Minute, []corev1.Taint{ownTaint}
		}, Prune, UnknownTimeoutExceeded, ""},
		{"taint unconfirmed, deletion below threshold", func(e *Evidence) {
			e.Policy.TaintAfter, e.Observed = 2*time.Minute, 5*time.Minute
		}, Refuse, NoInfrastructure, "confirmed deleted"},
		{"taint unconfirmed, deletion opted in", func(e *Evidence) {
			e.Policy.TaintAfter = 2 * time.Minute
		}, Prune, UnknownTimeoutExceeded, ""},
		{"empty selector without opt-in label", func(e *Evidence) {
			enableOnlyTaint(e)
			e.Policy.TaintSelector, e.Policy.ConfirmByLabel, e.Infrastructure, e.Node.Labels = nil, true,
				InfrastructureNone, nil
		}, Refuse, NotOptedIn, "required by taint.confirm"},
		{"empty selector with deleted machine", func(e *Evidence) {
			enableOnlyTaint(e)
			e.Policy.TaintSelector, e.Node.Labels = nil, nil
		}, Taint, UnknownTimeoutExceeded, ""},
		{"tainted by an operator", func(e *Evidence) { enableOnlyTaint(e); e.Node.Taints = []corev1.Taint{operatorTaint} },
			verdict.Keep, RecoveryDisabled, "already"},

		{"Ready", func(e *Evidence) { e.Node.Ready = corev1.ConditionTrue }, verdict.Keep, NodeReady, ""},
		{"NotReady", func(e *Evidence) { e.Node.Ready = corev1.ConditionFalse }, verdict.Keep, NodeNotReady,
			"kubelet is running"},
		{"Ready again", func(e *Evidence) {
			e.Node.Ready, e.Node.Taints = corev1.ConditionTrue, []corev1.Taint{operatorTaint, ownTaint}
		}, Untaint, NodeRecovered, ""},
		{"Ready again with recovery disabled", func(e *Evidence) {
			e.Node.Ready, e.Node.Taints, e.Policy = corev1.ConditionTrue, []corev1.Taint{ownTaint}, Policy{}
		}, Untaint, NodeRecovered, ""},
		{"Ready for less than untaintDelay", func(e *Evidence) {
			e.Node.Ready, e.Node.Taints, e.Observed = corev1.ConditionTrue, []corev1.Taint{ownTaint}, 59*time.Second
		}, verdict.Keep, BelowThreshold, ""},
		{"Ready, with an operator's taint", func(e *Evidence) {
			e.Node.Ready, e.Node.Taints = corev1.ConditionTrue, []corev1.Taint{operatorTaint}
		}, verdict.Keep, NodeReady, ""},
		{"NotReady with our taint", func(e *Evidence) {
			e.Node.Ready, e.Node.Taints = corev1.ConditionFalse, []corev1.Taint{ownTaint}
		}, verdict.Keep, NodeNotReady, ""},
		{"recovery disabled", func(e *Evidence) { e.Policy.PruneAfter = 0 }, verdict.Keep, RecoveryDisabled, "prune.after"},
		{"terminating Node", func(e *Evidence) { e.Node.Terminating = true }, verdict.Keep, verdict.DeletionInProgress, ""},

		{"no Ready condition", func(e *Evidence) { e.Node.Ready = "" }, Refuse, NoReadyCondition, ""},
		{"keep annotation", func(e *Evidence) { e.Node.Annotations = map[string]string{document.KeepAnnotation: "true"} }, Refuse,
			verdict.KeptByAnnotation, ""},
		{"own Node", func(e *Evidence) { e.IsLocalNode = true }, Refuse, LocalNode, ""},
		{"control plane", func(e *Evidence) { e.Node.Labels["node-role.kubernetes.io/control-plane"] = "" }, Refuse,
			ControlPlane, "control-plane"},
		{"master", func(e *Evidence) { e.Node.Labels["node-role.kubernetes.io/master"] = "true" }, Refuse, ControlPlane,
			"master"},
		{"etcd", func(e *Evidence) { e.Node.Labels["node-role.kubernetes.io/etcd"] = "true" }, Refuse, ControlPlane,
			"etcd"},
		{"no opt-in label", func(e *Evidence) { delete(e.Node.Labels, "unstale.dev/removable") }, Refuse, NotOptedIn,
			"unstale.dev/removable=true"},
		{"opt-in label is not true", func(e *Evidence) { e.Node.Labels["unstale.dev/removable"] = "yes" }, Refuse,
			NotOptedIn, ""},
		{"not selected for the taint", func(e *Evidence) {
			enableOnlyTaint(e)
			e.Policy.TaintSelector = map[string]string{"a": "b", "c": "d"}
		}, Refuse, NotOptedIn, "a=b,c=d"},
		{"agent alive", func(e *Evidence) { e.AgentAlive = true }, Refuse, verdict.AgentRunning, "kubelet is down"},
		{"gossip minority", func(e *Evidence) { e.Counts.ReadyMembers = 4 }, Refuse, InsufficientMembers, "4 of 9"},
		{"exactly half of the agents are members", func(e *Evidence) { e.Counts.Total, e.Counts.ReadyMembers = 11, 5 }, Refuse,
			InsufficientMembers, ""},
		{"not long enough by the server's clock", func(e *Evidence) {
			e.Node.ReadySince = testTime.Add(-10*time.Minute + time.Second)
		}, verdict.Keep, BelowThreshold, "9m59s"},
		{"not observed long enough", func(e *Evidence) { e.Observed = 10*time.Minute - time.Second },
			verdict.Keep, BelowThreshold, ""},
		{"transition time in the future", func(e *Evidence) { e.Node.ReadySince = testTime.Add(time.Hour) }, verdict.Keep,
			BelowThreshold, ""},
		{"Lease renewed below the threshold", func(e *Evidence) {
			e.Lease, e.Observed = LeaseChanged, time.Minute
		}, Refuse, LeaseRenewed, ""},
		{"server time unknown", func(e *Evidence) { e.ServerNow = time.Time{} }, verdict.Keep, BelowThreshold,
			""},
		{"Lease observation pending", func(e *Evidence) { e.Lease = LeasePending }, verdict.Keep, LeaseObservationPending, ""},
		{"the Lease is renewed", func(e *Evidence) { e.Lease = LeaseChanged }, Refuse, LeaseRenewed, ""},
		{"the Lease cannot be read", func(e *Evidence) { e.Lease, e.LeaseError = LeaseUnknown, "injected error" }, Refuse,
			LeaseUnavailable, "injected error"},
		{"the machine exists", func(e *Evidence) {
			e.Infrastructure, e.InfrastructureMessage = InfrastructureExists, "host x exists"
		}, Refuse, MachineExists, "host x"},
		{"the machine cannot be confirmed", func(e *Evidence) {
			e.Infrastructure, e.InfrastructureMessage = InfrastructureUnknown, "injected error"
		}, Refuse, MachineUnconfirmed, "injected error"},
		{"volume attached", func(e *Evidence) { e.Volumes = []string{"csi-1"} }, Refuse, VolumeAttached, "csi-1"},
		{"volumes do not block the taint", func(e *Evidence) { enableOnlyTaint(e); e.Volumes = []string{"csi-1"} },
			Taint, UnknownTimeoutExceeded, ""},
		{"volumes cannot be read", func(e *Evidence) { e.VolumesError = "injected error" }, Refuse, VolumeAttachmentsUnavailable, "injected error"},
		{"two etcd members", func(e *Evidence) { e.Counts.ReadyEtcd = 2 }, Refuse, TooFewEtcdMembers, "2 Ready Nodes"},
		{"no etcd member required", func(e *Evidence) {
			e.Counts.ReadyEtcd, e.Policy.MinReadyEtcdMembers = 0, 0
		}, Prune, UnknownTimeoutExceeded, ""},
		{"no etcd member", func(e *Evidence) { e.Counts.ReadyEtcd = 0 }, Refuse, TooFewEtcdMembers,
			"minReadyEtcdMembers: 0"},
		{"etcd quorum blocks the taint", func(e *Evidence) { enableOnlyTaint(e); e.Counts.ReadyEtcd = 2 }, Refuse,
			TooFewEtcdMembers, ""},
		{"40% unhealthy", func(e *Evidence) { e.Counts.Unhealthy = 4 }, Prune, UnknownTimeoutExceeded, ""},
		{"60% unhealthy", func(e *Evidence) { e.Counts.Unhealthy = 6 }, Refuse, TooManyUnhealthy, "6 of 10"},
		{"earlier deletions within maxUnhealthy", func(e *Evidence) { e.Counts.HighWaterMark = 14 }, Prune, UnknownTimeoutExceeded, ""},
		{"earlier deletions exceed maxUnhealthy", func(e *Evidence) { e.Counts.HighWaterMark = 16 }, Refuse,
			TooManyUnhealthy, "7 of 16"},
		{"no Node is Ready", func(e *Evidence) {
			e.Counts.Unhealthy, e.Policy.MaxUnhealthy, e.Policy.MinReadyEtcdMembers = 10, 100, 0
		}, Refuse, NoReadyNodes, ""},
		{"unhealthy zone", func(e *Evidence) { e.Counts.ZoneTotal, e.Counts.ZoneUnhealthy = 2, 2 }, Refuse, ZoneUnhealthy,
			"zone"},
		{"unhealthy zone with deleted machine", func(e *Evidence) {
			e.Counts.ZoneTotal, e.Counts.ZoneUnhealthy, e.Infrastructure = 2, 2, InfrastructureDeleted
		}, Prune, UnknownTimeoutExceeded, ""},
		{"single-Node zone", func(e *Evidence) { e.Counts.ZoneTotal, e.Counts.ZoneUnhealthy = 1, 1 }, Prune,
			UnknownTimeoutExceeded, ""},
		{"partially healthy zone", func(e *Evidence) { e.Counts.ZoneTotal, e.Counts.ZoneUnhealthy = 3, 2 }, Prune,
			UnknownTimeoutExceeded, ""},
		{"SweepReport unavailable", func(e *Evidence) { e.ReportError = "injected error" }, Refuse, ReportUnavailable, "injected error"},
		{"within the prune interval", func(e *Evidence) { e.LastDeletionTime = testTime.Add(-59 * time.Second) }, Refuse,
			RateLimited, "between two deletions"},
		{"after the prune interval", func(e *Evidence) { e.LastDeletionTime = testTime.Add(-time.Minute) }, Prune, UnknownTimeoutExceeded,
			""},
		{"last deletion in the future", func(e *Evidence) { e.LastDeletionTime = testTime.AddDate(400, 0, 0) }, Refuse,
			RateLimited, ""},
		{"prune interval does not block the taint", func(e *Evidence) { enableOnlyTaint(e); e.LastDeletionTime = testTime }, Taint,
			UnknownTimeoutExceeded, ""},

		{"paused", func(e *Evidence) { e.Paused = "an upgrade" }, Refuse, Paused, "an upgrade"},
		{"third-party opt-out", func(e *Evidence) {
			e.Node.Annotations = map[string]string{"karpenter.sh/do-not-repair": "true"}
		}, Refuse, verdict.KeptByAnnotation, "karpenter.sh/do-not-repair"},
		{"DeletedWithNode ignores volumes", func(e *Evidence) { setDeletedWithNode(e); e.Volumes = []string{"csi-1"} }, Prune,
			UnknownTimeoutExceeded, ""},
		{"DeletedWithNode without finalizer", func(e *Evidence) {
			setDeletedWithNode(e)
			e.Node.Finalizers = []string{"wrangler.cattle.io/node"}
		}, Refuse, MachineExists, "no finalizer"},
		{"no taint while its machine may run", func(e *Evidence) {
			enableOnlyTaint(e)
			setDeletedWithNode(e)
			e.Policy.ConfirmByLabel = true
		}, Refuse, MachineExists, "may be running"},

		{"Ready and unhealthy", setUnhealthy, Prune, UnhealthyTimeoutExceeded, "KernelDeadlock=True for 30m"},
		{"unhealthy, and agent alive", func(e *Evidence) { setUnhealthy(e); e.AgentAlive = true }, Prune, UnhealthyTimeoutExceeded,
			""},
		{"unhealthy below the threshold", func(e *Evidence) { setUnhealthy(e); e.UnhealthyObserved = time.Minute },
			verdict.Keep, BelowThreshold, "KernelDeadlock=True for 1m0s"},
		{"unhealthy without infrastructure", func(e *Evidence) {
			setUnhealthy(e)
			e.Infrastructure = InfrastructureNone
		}, Refuse, NoInfrastructure, "replace it yourself"},
		{"unhealthy, and its machine outlives the Node", func(e *Evidence) {
			setUnhealthy(e)
			e.Infrastructure = InfrastructureExists
		}, Refuse, MachineExists, "replace it yourself"},
		{"unhealthy with outdated heartbeat", func(e *Evidence) {
			setUnhealthy(e)
			e.Node.UnhealthyHeartbeat = testTime.Add(-2 * time.Hour)
		}, Refuse, ConditionOutdated, "since 2026"},
		{"unhealthy, and gossip minority", func(e *Evidence) { setUnhealthy(e); e.Counts.ReadyMembers = 4 }, Refuse,
			InsufficientMembers, ""},
		{"unhealthy and not opted in", func(e *Evidence) { setUnhealthy(e); e.Node.Labels = nil }, verdict.Keep, NodeReady,
			""},
		{"unhealthy in an unhealthy zone", func(e *Evidence) {
			setUnhealthy(e)
			e.Counts.ZoneTotal, e.Counts.ZoneUnhealthy = 2, 2
		}, Refuse, ZoneUnhealthy, ""},
		{"Unknown overrides the unhealthy condition", func(e *Evidence) {
			setUnhealthy(e)
			e.Node.Ready, e.Node.ReadySince, e.Observed, e.AgentAlive = corev1.ConditionUnknown, testTime.Add(-time.Hour),
				time.Hour, true
		}, Refuse, verdict.AgentRunning, ""},
		{"unhealthy with pending Lease", func(e *Evidence) { setUnhealthy(e); e.Lease = LeasePending }, verdict.Keep,
			LeaseObservationPending, ""},
		{"unhealthy with unknown infrastructure", func(e *Evidence) {
			setUnhealthy(e)
			e.Infrastructure, e.InfrastructureMessage = InfrastructureUnknown, "injected error"
		}, Refuse, MachineUnconfirmed, "injected error"},
	} {
		seen = append(seen, string(test.reason))
		t.Run(test.name, func(t *testing.T) {
			e := prunableEvidence()
			test.change(&e)
			got := Decide(e)
			if got.Verdict != test.verdict || got.Reason != test.reason {
				t.Errorf("got %s/%s (%s), want %s/%s", got.Verdict, got.Reason, got.Message, test.verdict, test.reason)
			}
			if got.Message == "" || !strings.Contains(got.Message, test.wantMessage) {
				t.Errorf("got message %q, want a non-empty one containing %q", got.Message, test.wantMessage)
			}
		})
	}
	for _, reason := range framework.StringConstants(t, "decision.go", "Reason") {
		if !slices.Contains(seen, reason) {
			t.Errorf("no test case covers the reason %s", reason)
		}
	}
}

func TestDecideNotBefore(t *testing.T) {
	e := prunableEvidence()
	e.Observed = 4 * time.Minute
	if d := Decide(e); !d.NotBefore.Equal(testTime.Add(6 * time.Minute)) {
		t.Errorf("below the threshold: got NotBefore %v, want 6m from now", d.NotBefore)
	}
	e.ServerNow = time.Time{}
	if d := Decide(e); !d.NotBefore.IsZero() {
		t.Errorf("without the server time: got NotBefore %v, want zero", d.NotBefore)
	}
	e = prunableEvidence()
	e.LastDeletionTime = testTime.Add(-20 * time.Second)
	if d := Decide(e); !d.NotBefore.Equal(testTime.Add(40 * time.Second)) {
		t.Errorf("within the prune interval: got NotBefore %v, want 40s from now", d.NotBefore)
	}
}
