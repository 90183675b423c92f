package noderecovery

import (
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework"
)

var testTime = time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)

// prunePolicy returns the policy that tests start from. It deletes opted-in Nodes, and taints none.
func prunePolicy() Policy {
	return Policy{
		PruneAfter:          10 * time.Minute,
		ConfirmByLabel:      true,
		Label:               removableLabel,
		TaintSelector:       map[string]string{removableLabel: "true"},
		MinReadyEtcdMembers: 3,
		MaxUnhealthy:        40,
	}
}

// prunableEvidence returns evidence that results in Prune: an opted-in Node without an infrastructure object has been
// Unknown for an hour, and the other nine Nodes are healthy. The label counts as proof, and tainting is disabled.
func prunableEvidence() Evidence {
	return Evidence{
		Policy: prunePolicy(),
		Node: NodeView{
			Name:            "node-1",
			UID:             "u",
			ResourceVersion: "1",
			Labels:          map[string]string{"unstale.dev/removable": "true"},
			Ready:           corev1.ConditionUnknown,
			ReadySince:      testTime.Add(-time.Hour),
		},
		ServerNow: testTime,
		Observed:  time.Hour,
		Lease:     LeaseIdle,
		Counts:    ClusterCounts{Total: 10, Unhealthy: 1, HighWaterMark: 10, ReadyEtcd: 3, ReadyMembers: 9},
	}
}

// enableOnlyTaint disables deletion, enables the taint after two minutes, and marks the machine as deleted, which the
// taint requires.
func enableOnlyTaint(e *Evidence) {
	e.Policy.PruneAfter = 0
	e.Policy.TaintAfter = 2 * time.Minute
	e.Policy.ConfirmByLabel = false
	e.Infrastructure = InfrastructureDeleted
}

// TestDecideNode verifies the verdict, reason and message that Decide returns. Together, the cases must cover every
// reason in decision.go. Each case modifies prunableEvidence, which by itself results in Prune:
//   - One of ten Nodes is unhealthy, and maxUnhealthy is 40%.
//   - The Node has opted in, has been Unknown for an hour, and has no infrastructure object.
//   - The policy deletes a Node after ten minutes, and at most one Node per minute. It does not taint Nodes.
func TestDecideNode(t *testing.T) {
	ownTaint := corev1.Taint{Key: corev1.TaintNodeOutOfService, Value: "unstale", Effect: corev1.TaintEffectNoExecute}
	operatorTaint := corev1.Taint{Key: corev1.TaintNodeOutOfService, Value: "nodeshutdown", Effect: corev1.TaintEffectNoExecute}
	shutDown := func(e *Evidence) {
		enableOnlyTaint(e)
		e.Infrastructure = InfrastructureExists
		e.Node.Taints = []corev1.Taint{{Key: kube.ShutdownTaint}}
	}
	tests := []struct {
		name        string
		change      func(*Evidence)
		wantVerdict verdict.Verdict
		wantReason  verdict.Reason
		wantMessage string // substring
	}{
		{
			name:        "Unknown past the threshold",
			change:      func(*Evidence) {},
			wantVerdict: Prune,
			wantReason:  UnknownTimeoutExceeded,
			wantMessage: "Unknown for 1h",
		},
		{
			name:        "machine deleted",
			change:      func(e *Evidence) { e.Infrastructure = InfrastructureDeleted },
			wantVerdict: Prune,
			wantReason:  UnknownTimeoutExceeded,
		},
		{
			name:        "taint only",
			change:      enableOnlyTaint,
			wantVerdict: Taint,
			wantReason:  UnknownTimeoutExceeded,
		},
		{
			name: "taint confirmed by label",
			change: func(e *Evidence) {
				enableOnlyTaint(e)
				e.Policy.ConfirmByLabel = true
				e.Infrastructure = InfrastructureNone
			},
			wantVerdict: Taint,
			wantReason:  UnknownTimeoutExceeded,
		},
		{
			name: "taint precedes deletion",
			change: func(e *Evidence) {
				e.Policy.TaintAfter = 2 * time.Minute
				e.Infrastructure = InfrastructureDeleted
			},
			wantVerdict: Taint,
			wantReason:  UnknownTimeoutExceeded,
		},
		{
			name: "tainted Node is deleted",
			change: func(e *Evidence) {
				e.Policy.TaintAfter = 2 * time.Minute
				e.Node.Taints = []corev1.Taint{ownTaint}
			},
			wantVerdict: Prune,
			wantReason:  UnknownTimeoutExceeded,
		},
		{
			name:        "deletion without proof",
			change:      func(e *Evidence) { e.Policy.ConfirmByLabel = false },
			wantVerdict: Refuse,
			wantReason:  NoInfrastructure,
			wantMessage: "nodeRecovery.confirm: Label, which also acts on machines that may still run",
		},
		{
			name:        "taint and deletion without proof",
			change:      func(e *Evidence) { e.Policy.TaintAfter, e.Policy.ConfirmByLabel = 2*time.Minute, false },
			wantVerdict: Refuse,
			wantReason:  NoInfrastructure,
			wantMessage: "nodeRecovery.infrastructure",
		},
		{
			name:        "deletion of a deleted machine needs no confirmation by label",
			change:      func(e *Evidence) { e.Policy.ConfirmByLabel, e.Infrastructure = false, InfrastructureDeleted },
			wantVerdict: Prune,
			wantReason:  UnknownTimeoutExceeded,
		},
		{
			name: "confirmation by label is not suggested for a machine that is shut down",
			change: func(e *Evidence) {
				e.Policy.ConfirmByLabel = false
				e.Node.Taints = []corev1.Taint{{Key: kube.ShutdownTaint}}
			},
			wantVerdict: Refuse,
			wantReason:  MachineExists,
		},
		{
			name: "empty selector without opt-in label",
			change: func(e *Evidence) {
				enableOnlyTaint(e)
				e.Policy.TaintSelector = nil
				e.Policy.ConfirmByLabel = true
				e.Infrastructure = InfrastructureNone
				e.Node.Labels = nil
			},
			wantVerdict: Refuse,
			wantReason:  NotOptedIn,
			wantMessage: "required by confirm: Label",
		},
		{
			name: "empty selector with deleted machine",
			change: func(e *Evidence) {
				enableOnlyTaint(e)
				e.Policy.TaintSelector = nil
				e.Node.Labels = nil
			},
			wantVerdict: Taint,
			wantReason:  UnknownTimeoutExceeded,
		},
		{
			// RecoveryDisabled also means that no action is left to take.
			name: "tainted by an operator",
			change: func(e *Evidence) {
				enableOnlyTaint(e)
				e.Node.Taints = []corev1.Taint{operatorTaint}
			},
			wantVerdict: verdict.Keep,
			wantReason:  RecoveryDisabled,
			wantMessage: "already",
		},

		{
			name:        "Ready",
			change:      func(e *Evidence) { e.Node.Ready = corev1.ConditionTrue },
			wantVerdict: verdict.Keep,
			wantReason:  NodeReady,
		},
		{
			name:        "NotReady",
			change:      func(e *Evidence) { e.Node.Ready = corev1.ConditionFalse },
			wantVerdict: verdict.Keep,
			wantReason:  NodeNotReady,
			wantMessage: "kubelet is running",
		},
		{
			name: "Ready again",
			change: func(e *Evidence) {
				e.Node.Ready = corev1.ConditionTrue
				e.Node.Taints = []corev1.Taint{operatorTaint, ownTaint}
			},
			wantVerdict: Untaint,
			wantReason:  NodeRecovered,
		},
		{
			name: "Ready again with recovery disabled",
			change: func(e *Evidence) {
				e.Node.Ready = corev1.ConditionTrue
				e.Node.Taints = []corev1.Taint{ownTaint}
				e.Policy = Policy{}
			},
			wantVerdict: Untaint,
			wantReason:  NodeRecovered,
		},
		{
			name: "Ready for less than settlePeriod",
			change: func(e *Evidence) {
				e.Node.Ready = corev1.ConditionTrue
				e.Node.Taints = []corev1.Taint{ownTaint}
				e.Observed = 59 * time.Second
			},
			wantVerdict: verdict.Keep,
			wantReason:  BelowThreshold,
		},
		{
			name: "Ready, with an operator's taint",
			change: func(e *Evidence) {
				e.Node.Ready = corev1.ConditionTrue
				e.Node.Taints = []corev1.Taint{operatorTaint}
			},
			wantVerdict: verdict.Keep,
			wantReason:  NodeReady,
		},
		{
			name: "NotReady with our taint",
			change: func(e *Evidence) {
				e.Node.Ready = corev1.ConditionFalse
				e.Node.Taints = []corev1.Taint{ownTaint}
			},
			wantVerdict: verdict.Keep,
			wantReason:  NodeNotReady,
		},
		{
			name:        "recovery disabled",
			change:      func(e *Evidence) { e.Policy.PruneAfter = 0 },
			wantVerdict: verdict.Keep,
			wantReason:  RecoveryDisabled,
			wantMessage: "prune.after",
		},
		{
			name:        "terminating Node",
			change:      func(e *Evidence) { e.Node.Terminating = true },
			wantVerdict: verdict.Keep,
			wantReason:  verdict.DeletionInProgress,
		},

		{
			name:        "no Ready condition",
			change:      func(e *Evidence) { e.Node.Ready = "" },
			wantVerdict: verdict.Keep,
			wantReason:  NodeNotReady,
			wantMessage: "no Ready condition",
		},
		{
			name:        "keep annotation",
			change:      func(e *Evidence) { e.Node.Annotations = map[string]string{document.KeepAnnotation: "true"} },
			wantVerdict: Refuse,
			wantReason:  verdict.KeptByAnnotation,
		},
		{
			name:        "keep annotation in another spelling",
			change:      func(e *Evidence) { e.Node.Annotations = map[string]string{document.KeepAnnotation: "yes"} },
			wantVerdict: Refuse,
			wantReason:  verdict.KeptByAnnotation,
		},
		{
			name:        "own Node",
			change:      func(e *Evidence) { e.IsLocalNode = true },
			wantVerdict: Refuse,
			wantReason:  verdict.AgentRunning,
		},
		{
			name:        "control plane",
			change:      func(e *Evidence) { e.Node.Labels["node-role.kubernetes.io/control-plane"] = "" },
			wantVerdict: Refuse,
			wantReason:  ControlPlane,
			wantMessage: "control-plane",
		},
		{
			name:        "master",
			change:      func(e *Evidence) { e.Node.Labels["node-role.kubernetes.io/master"] = "true" },
			wantVerdict: Refuse,
			wantReason:  ControlPlane,
			wantMessage: "master",
		},
		{
			name:        "server of MicroK8s",
			change:      func(e *Evidence) { e.Node.Labels["node.kubernetes.io/microk8s-controlplane"] = "microk8s-controlplane" },
			wantVerdict: Refuse,
			wantReason:  ControlPlane,
			wantMessage: "microk8s-controlplane",
		},
		{
			name:        "etcd",
			change:      func(e *Evidence) { e.Node.Labels["node-role.kubernetes.io/etcd"] = "true" },
			wantVerdict: Refuse,
			wantReason:  ControlPlane,
			wantMessage: "etcd",
		},
		{
			name:        "no opt-in label",
			change:      func(e *Evidence) { delete(e.Node.Labels, "unstale.dev/removable") },
			wantVerdict: Refuse,
			wantReason:  NotOptedIn,
			wantMessage: "unstale.dev/removable=true",
		},
		{
			name:        "opt-in label is not true",
			change:      func(e *Evidence) { e.Node.Labels["unstale.dev/removable"] = "yes" },
			wantVerdict: Refuse,
			wantReason:  NotOptedIn,
		},
		{
			name: "not selected for the taint",
			change: func(e *Evidence) {
				enableOnlyTaint(e)
				e.Policy.TaintSelector = map[string]string{"a": "b", "c": "d"}
			},
			wantVerdict: Refuse,
			wantReason:  NotOptedIn,
			wantMessage: "a=b,c=d",
		},
		{
			name:        "agent alive",
			change:      func(e *Evidence) { e.AgentAlive = true },
			wantVerdict: Refuse,
			wantReason:  verdict.AgentRunning,
			wantMessage: "kubelet is down",
		},
		{
			name:        "gossip minority",
			change:      func(e *Evidence) { e.Counts.ReadyMembers = 4 },
			wantVerdict: Refuse,
			wantReason:  InsufficientMembers,
			wantMessage: "4 of 9",
		},
		{
			// Ten of the eleven Nodes are Ready.
			name: "exactly half of the agents are members",
			change: func(e *Evidence) {
				e.Counts.Total = 11
				e.Counts.ReadyMembers = 5
			},
			wantVerdict: Refuse,
			wantReason:  InsufficientMembers,
		},
		{
			name: "not long enough by the server's clock",
			change: func(e *Evidence) {
				e.Node.ReadySince = testTime.Add(-10*time.Minute + time.Second)
			},
			wantVerdict: verdict.Keep,
			wantReason:  BelowThreshold,
			wantMessage: "9m59s",
		},
		{
			name:        "not observed long enough",
			change:      func(e *Evidence) { e.Observed = 10*time.Minute - time.Second },
			wantVerdict: verdict.Keep,
			wantReason:  BelowThreshold,
		},
		{
			name:        "transition time in the future",
			change:      func(e *Evidence) { e.Node.ReadySince = testTime.Add(time.Hour) },
			wantVerdict: verdict.Keep,
			wantReason:  BelowThreshold,
		},
		{
			name: "Lease renewed below the threshold",
			change: func(e *Evidence) {
				e.Lease = LeaseChanged
				e.Observed = time.Minute
			},
			wantVerdict: Refuse,
			wantReason:  MachineExists,
			wantMessage: "renewing its Lease",
		},
		{
			name:        "server time unknown",
			change:      func(e *Evidence) { e.ServerNow = time.Time{} },
			wantVerdict: verdict.Keep,
			wantReason:  BelowThreshold,
		},
		{
			name:        "Lease observation pending",
			change:      func(e *Evidence) { e.Lease = LeasePending },
			wantVerdict: verdict.Keep,
			wantReason:  BelowThreshold,
			wantMessage: "its Lease",
		},
		{
			name:        "the Lease is renewed",
			change:      func(e *Evidence) { e.Lease = LeaseChanged },
			wantVerdict: Refuse,
			wantReason:  MachineExists,
			wantMessage: "renewing its Lease",
		},
		{
			name: "the Lease cannot be read",
			change: func(e *Evidence) {
				e.Lease = LeaseUnknown
				e.LeaseError = "injected error"
			},
			wantVerdict: Refuse,
			wantReason:  verdict.Unconfirmed,
			wantMessage: "injected error",
		},
		{
			name:        "the Lease state is invalid",
			change:      func(e *Evidence) { e.Lease = -1 },
			wantVerdict: Refuse,
			wantReason:  verdict.Unconfirmed,
			wantMessage: "its Lease",
		},
		{
			name:        "the infrastructure state is invalid",
			change:      func(e *Evidence) { e.Infrastructure = -1 },
			wantVerdict: Refuse,
			wantReason:  verdict.Unconfirmed,
			wantMessage: "its machine",
		},
		{
			name: "the machine exists",
			change: func(e *Evidence) {
				e.Infrastructure = InfrastructureExists
				e.InfrastructureMessage = "host x exists"
			},
			wantVerdict: Refuse,
			wantReason:  MachineExists,
			wantMessage: "host x",
		},
		{
			name: "the machine cannot be confirmed",
			change: func(e *Evidence) {
				e.Infrastructure = InfrastructureUnknown
				e.InfrastructureMessage = "injected error"
			},
			wantVerdict: Refuse,
			wantReason:  verdict.Unconfirmed,
			wantMessage: "injected error",
		},
		{
			name:        "local volume",
			change:      func(e *Evidence) { e.LocalClaims, e.Infrastructure = []string{"shop/data"}, InfrastructureNone },
			wantVerdict: Refuse,
			wantReason:  LocalVolumeBound,
			wantMessage: "shop/data",
		},
		{
			name:        "local volume of a deleted machine",
			change:      func(e *Evidence) { e.LocalClaims, e.Infrastructure = []string{"shop/data"}, InfrastructureDeleted },
			wantVerdict: Prune,
			wantReason:  UnknownTimeoutExceeded,
		},
		{
			name:        "volume attached",
			change:      func(e *Evidence) { e.Volumes = []string{"csi-1"} },
			wantVerdict: Refuse,
			wantReason:  VolumeAttached,
			wantMessage: "csi-1",
		},
		{
			name: "volumes do not block the taint",
			change: func(e *Evidence) {
				enableOnlyTaint(e)
				e.Volumes = []string{"csi-1"}
			},
			wantVerdict: Taint,
			wantReason:  UnknownTimeoutExceeded,
		},
		{
			name:        "volumes cannot be read",
			change:      func(e *Evidence) { e.VolumesError = "injected error" },
			wantVerdict: Refuse,
			wantReason:  verdict.Unconfirmed,
			wantMessage: "injected error",
		},
		{
			name:        "two etcd members",
			change:      func(e *Evidence) { e.Counts.ReadyEtcd = 2 },
			wantVerdict: Refuse,
			wantReason:  TooFewEtcdMembers,
			wantMessage: "2 Ready Nodes",
		},
		{
			name: "no etcd member required",
			change: func(e *Evidence) {
				e.Counts.ReadyEtcd = 0
				e.Policy.MinReadyEtcdMembers = 0
			},
			wantVerdict: Prune,
			wantReason:  UnknownTimeoutExceeded,
		},
		{
			name:        "no etcd member",
			change:      func(e *Evidence) { e.Counts.ReadyEtcd = 0 },
			wantVerdict: Refuse,
			wantReason:  TooFewEtcdMembers,
			wantMessage: "minReadyEtcdMembers: 0",
		},
		{
			name: "one of three servers is tainted",
			change: func(e *Evidence) {
				e.Policy.TaintAfter, e.Policy.ConfirmByLabel = 2*time.Minute, true
				e.Node.Labels[kube.EtcdRole] = "true"
				e.Counts = ClusterCounts{Total: 3, Unhealthy: 1, ReadyEtcd: 2, ReadyMembers: 2}
			},
			wantVerdict: Taint,
			wantReason:  UnknownTimeoutExceeded,
		},
		{
			name: "a server waits for the taint",
			change: func(e *Evidence) {
				e.Policy.TaintAfter, e.Observed = 2*time.Minute, time.Minute
				e.Node.Labels[kube.EtcdRole] = "true"
			},
			wantVerdict: verdict.Keep,
			wantReason:  BelowThreshold,
		},
		{
			name: "a tainted server is not deleted",
			change: func(e *Evidence) {
				e.Policy.TaintAfter = 2 * time.Minute
				e.Node.Labels[kube.EtcdRole] = "true"
				e.Node.Taints = []corev1.Taint{ownTaint}
			},
			wantVerdict: Refuse,
			wantReason:  ControlPlane,
		},
		{
			name:        "shut down",
			change:      shutDown,
			wantVerdict: Taint,
			wantReason:  UnknownTimeoutExceeded,
			wantMessage: "cloud provider",
		},
		{
			name:        "shut down, but the agent answers",
			change:      func(e *Evidence) { shutDown(e); e.AgentAlive = true },
			wantVerdict: Refuse,
			wantReason:  verdict.AgentRunning,
		},
		{
			name:        "shut down, but the kubelet renews its Lease",
			change:      func(e *Evidence) { shutDown(e); e.Lease = LeaseChanged },
			wantVerdict: Refuse,
			wantReason:  MachineExists,
			wantMessage: "renewing its Lease",
		},
		{
			name:        "shut down without an infrastructure object",
			change:      func(e *Evidence) { e.Node.Taints = []corev1.Taint{{Key: kube.ShutdownTaint}} },
			wantVerdict: Refuse,
			wantReason:  MachineExists,
			wantMessage: "started again",
		},
		{
			name: "shut down and then deleted",
			change: func(e *Evidence) {
				e.Node.Taints = []corev1.Taint{{Key: kube.ShutdownTaint}}
				e.Infrastructure = InfrastructureDeleted
			},
			wantVerdict: Prune,
			wantReason:  UnknownTimeoutExceeded,
		},
		{
			name:        "40% unhealthy",
			change:      func(e *Evidence) { e.Counts.Unhealthy = 4 },
			wantVerdict: Prune,
			wantReason:  UnknownTimeoutExceeded,
		},
		{
			name:        "60% unhealthy",
			change:      func(e *Evidence) { e.Counts.Unhealthy = 6 },
			wantVerdict: Refuse,
			wantReason:  TooManyUnhealthy,
			wantMessage: "6 of 10",
		},
		{
			// The four Nodes that were deleted since the peak count as unhealthy, which makes 5 of 14.
			name:        "earlier deletions within maxUnhealthy",
			change:      func(e *Evidence) { e.Counts.HighWaterMark = 14 },
			wantVerdict: Prune,
			wantReason:  UnknownTimeoutExceeded,
		},
		{
			name:        "earlier deletions exceed maxUnhealthy",
			change:      func(e *Evidence) { e.Counts.HighWaterMark = 16 },
			wantVerdict: Refuse,
			wantReason:  TooManyUnhealthy,
			wantMessage: "7 of 16",
		},
		{
			name: "no Node is Ready",
			change: func(e *Evidence) {
				e.Counts.Unhealthy = 10
				e.Policy.MaxUnhealthy = 100
				e.Policy.MinReadyEtcdMembers = 0
			},
			wantVerdict: Refuse,
			wantReason:  TooManyUnhealthy,
			wantMessage: "no Node is Ready",
		},
		{
			name: "unhealthy zone",
			change: func(e *Evidence) {
				e.Counts.ZoneTotal = 2
				e.Counts.ZoneUnhealthy = 2
			},
			wantVerdict: Refuse,
			wantReason:  TooManyUnhealthy,
			wantMessage: "zone",
		},
		{
			name: "unhealthy zone with deleted machine",
			change: func(e *Evidence) {
				e.Counts.ZoneTotal = 2
				e.Counts.ZoneUnhealthy = 2
				e.Infrastructure = InfrastructureDeleted
			},
			wantVerdict: Prune,
			wantReason:  UnknownTimeoutExceeded,
		},
		{
			name: "single-Node zone",
			change: func(e *Evidence) {
				e.Counts.ZoneTotal = 1
				e.Counts.ZoneUnhealthy = 1
			},
			wantVerdict: Prune,
			wantReason:  UnknownTimeoutExceeded,
		},
		{
			name: "partially healthy zone",
			change: func(e *Evidence) {
				e.Counts.ZoneTotal = 3
				e.Counts.ZoneUnhealthy = 2
			},
			wantVerdict: Prune,
			wantReason:  UnknownTimeoutExceeded,
		},
		{
			name:        "SweepReport unavailable",
			change:      func(e *Evidence) { e.ReportError = "injected error" },
			wantVerdict: Refuse,
			wantReason:  verdict.Unconfirmed,
			wantMessage: "injected error",
		},
		{
			name:        "within the prune interval",
			change:      func(e *Evidence) { e.LastDeletionTime = testTime.Add(-59 * time.Second) },
			wantVerdict: Refuse,
			wantReason:  RateLimited,
			wantMessage: "between two deletions",
		},
		{
			name:        "after the prune interval",
			change:      func(e *Evidence) { e.LastDeletionTime = testTime.Add(-time.Minute) },
			wantVerdict: Prune,
			wantReason:  UnknownTimeoutExceeded,
		},
		{
			name:        "last deletion in the future",
			change:      func(e *Evidence) { e.LastDeletionTime = testTime.AddDate(400, 0, 0) },
			wantVerdict: Refuse,
			wantReason:  RateLimited,
		},
		{
			name: "prune interval does not block the taint",
			change: func(e *Evidence) {
				enableOnlyTaint(e)
				e.LastDeletionTime = testTime
			},
			wantVerdict: Taint,
			wantReason:  UnknownTimeoutExceeded,
		},

		{
			name:        "paused",
			change:      func(e *Evidence) { e.Paused = "an upgrade" },
			wantVerdict: Refuse,
			wantReason:  Paused,
			wantMessage: "an upgrade",
		},
		{
			name: "third-party opt-out",
			change: func(e *Evidence) {
				e.Node.Annotations = map[string]string{"karpenter.sh/do-not-repair": "true"}
			},
			wantVerdict: Refuse,
			wantReason:  verdict.KeptByAnnotation,
			wantMessage: "karpenter.sh/do-not-repair",
		},
		{
			name: "no taint while its machine may run",
			change: func(e *Evidence) {
				enableOnlyTaint(e)
				e.Infrastructure = InfrastructureExists
				e.Policy.ConfirmByLabel = true
			},
			wantVerdict: Refuse,
			wantReason:  MachineExists,
		},
		{
			name: "no deletion in order to terminate the machine",
			change: func(e *Evidence) {
				e.Infrastructure = InfrastructureExists
				e.Node.Finalizers = []string{"karpenter.sh/termination"}
			},
			wantVerdict: Refuse,
			wantReason:  MachineExists,
		},
	}

	var coveredReasons []string
	for _, test := range tests {
		coveredReasons = append(coveredReasons, string(test.wantReason))
		t.Run(test.name, func(t *testing.T) {
			e := prunableEvidence()
			test.change(&e)
			got := Decide(e)
			if got.Verdict != test.wantVerdict || got.Reason != test.wantReason {
				t.Errorf("got %s/%s (%s), want %s/%s", got.Verdict, got.Reason, got.Message, test.wantVerdict, test.wantReason)
			}
			if got.Message == "" || !strings.Contains(got.Message, test.wantMessage) {
				t.Errorf("got message %q, want a non-empty one containing %q", got.Message, test.wantMessage)
			}
		})
	}

	for _, reason := range framework.StringConstants(t, "decision.go", "Reason") {
		if !slices.Contains(coveredReasons, reason) {
			t.Errorf("no test case covers the reason %s", reason)
		}
	}
}

// TestDecideNotBefore verifies that a decision to wait sets NotBefore to the end of the wait, on the API server's
// clock. NotBefore must be zero if the server's time is unknown.
func TestDecideNotBefore(t *testing.T) {
	e := prunableEvidence()
	e.Observed = 4 * time.Minute // of the ten that PruneAfter requires
	if d := Decide(e); !d.NotBefore.Equal(testTime.Add(6 * time.Minute)) {
		t.Errorf("below the threshold: got NotBefore %v, want 6m from now", d.NotBefore)
	}

	e.ServerNow = time.Time{}
	if d := Decide(e); !d.NotBefore.IsZero() {
		t.Errorf("without the server time: got NotBefore %v, want zero", d.NotBefore)
	}

	e = prunableEvidence()
	e.LastDeletionTime = testTime.Add(-20 * time.Second) // the prune interval is one minute
	if d := Decide(e); !d.NotBefore.Equal(testTime.Add(40 * time.Second)) {
		t.Errorf("within the prune interval: got NotBefore %v, want 40s from now", d.NotBefore)
	}
}
