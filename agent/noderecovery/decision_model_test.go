package noderecovery

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/api/verdict"
)

// model states the safety invariants of Decide. It has its own type instead of embedding Evidence, and spells out all
// labels and limits, so that it shares no helpers or constants with the code under test.
type model Evidence

// optedOut reports whether the Node has the keep annotation, or the opt-out marker of another remediation tool.
func (m *model) optedOut() bool {
	hasMarker := func(key, value string) bool { return m.Node.Labels[key] == value || m.Node.Annotations[key] == value }
	keep, hasKeep := m.Node.Annotations["unstale.dev/keep"]
	return (hasKeep && keep != "false" && keep != "False") ||
		hasMarker("remediation.medik8s.io/exclude-from-remediation", "true") ||
		hasMarker("karpenter.sh/do-not-repair", "true") ||
		hasMarker("k8saas.nvidia.com/ManagedByNVSentinel", "false") ||
		hasMarker("nvsentinel.dgxc.nvidia.com/managed", "false")
}

// outOfServiceTaints reports whether the Node has any out-of-service taint, and whether it has the one that unstale adds.
func (m *model) outOfServiceTaints() (tainted, taintedByUnstale bool) {
	for _, taint := range m.Node.Taints {
		if taint.Key == "node.kubernetes.io/out-of-service" {
			tainted = true
			if taint.Value == "unstale" {
				taintedByUnstale = true
			}
		}
	}
	return tainted, taintedByUnstale
}

func (m *model) isShutDown() bool {
	return slices.ContainsFunc(m.Node.Taints, func(t corev1.Taint) bool { return t.Key == "node.cloudprovider.kubernetes.io/shutdown" })
}

func (m *model) isControlPlane() bool {
	for _, role := range []string{"control-plane", "controlplane", "master", "etcd"} {
		if _, ok := m.Node.Labels["node-role.kubernetes.io/"+role]; ok {
			return true
		}
	}
	return false
}

func (m *model) matchesTaintSelector() bool {
	for key, want := range m.Policy.TaintSelector {
		if value, ok := m.Node.Labels[key]; !ok || value != want {
			return false
		}
	}
	return true
}

func (m *model) hasOptInLabel() bool { return m.Node.Labels[m.Policy.Label] == "true" }

// zoneUnhealthy reports whether the Node's zone has at least two Nodes, and all of them are unhealthy.
func (m *model) zoneUnhealthy() bool {
	return m.Counts.ZoneTotal >= 2 && m.Counts.ZoneUnhealthy == m.Counts.ZoneTotal
}

// violatedInvariant describes the first safety invariant that the decision violates, or returns "" if there is none.
// The invariants only state what must be true for a write, regardless of the order of the checks.
func violatedInvariant(e Evidence, d Decision) string {
	m := (*model)(&e)
	var invariants []invariant
	switch d.Verdict {
	case Untaint:
		invariants = m.untaintInvariants()
	case Taint:
		invariants = append(m.commonInvariants(), m.taintInvariants()...)
	case Prune:
		invariants = append(m.commonInvariants(), m.pruneInvariants()...)
	}
	for _, inv := range invariants {
		if inv.violated {
			return inv.description
		}
	}
	return ""
}

// invariant is a condition under which a Node must not be written to.
type invariant struct {
	violated    bool
	description string
}

func unsafeIf(violated bool, description string) invariant {
	return invariant{violated: violated, description: description}
}

// untaintInvariants returns the invariants for removing the taint.
func (m *model) untaintInvariants() []invariant {
	_, taintedByUnstale := m.outOfServiceTaints()
	return []invariant{
		unsafeIf(m.Node.Terminating, "the Node is terminating"),
		unsafeIf(m.Node.Ready != corev1.ConditionTrue, "the Node is not Ready"),
		unsafeIf(!taintedByUnstale, "the Node does not have unstale's taint"),
		unsafeIf(!m.readyHasLasted(time.Minute), "the Node has not been Ready long enough"),
	}
}

// commonInvariants returns the invariants for both tainting and deleting a Node.
func (m *model) commonInvariants() []invariant {
	counts := m.Counts
	ready := counts.Total - counts.Unhealthy
	peak := max(counts.Total, counts.HighWaterMark)
	unhealthyOrDeleted := peak - ready
	machineDeleted := m.Infrastructure == InfrastructureDeleted
	return []invariant{
		unsafeIf(m.Node.Terminating, "the Node is terminating"),
		unsafeIf(m.Node.Ready != corev1.ConditionUnknown, "the Node is not Unknown"),
		unsafeIf(m.AgentAlive, "the Node's agent is alive"),
		unsafeIf(m.Lease != LeaseIdle, "the Lease is not idle"),
		unsafeIf(m.optedOut(), "the Node has opted out"),
		unsafeIf(m.IsLocalNode, "the pruner runs on the Node"),
		unsafeIf(m.ReportError != "", "the SweepReport is unavailable"),
		unsafeIf(m.Paused != "", "recovery is paused"),
		unsafeIf(ready < 1, "no Node is Ready"),
		unsafeIf(counts.ReadyMembers <= ready/2, "the pruner is in a gossip minority"),
		unsafeIf(unhealthyOrDeleted*100 > peak*m.Policy.MaxUnhealthy, "maxUnhealthy is exceeded"),
		unsafeIf(!machineDeleted && m.zoneUnhealthy(), "the whole zone is unhealthy"),
	}
}

// taintInvariants returns the invariants for tainting a Node, in addition to commonInvariants.
func (m *model) taintInvariants() []invariant {
	tainted, _ := m.outOfServiceTaints()
	confirmedByLabel := m.Policy.ConfirmByLabel && m.hasOptInLabel() && m.Infrastructure == InfrastructureNone
	return []invariant{
		unsafeIf(m.Policy.TaintAfter <= 0 || !m.readyHasLasted(m.Policy.TaintAfter), "TaintAfter has not elapsed"),
		unsafeIf(!m.matchesTaintSelector(), "TaintSelector does not match"),
		unsafeIf(tainted, "the Node is already tainted"),
		unsafeIf(m.Infrastructure != InfrastructureDeleted && !m.isShutDown() && !confirmedByLabel, "the machine is not confirmed off"),
	}
}

// pruneInvariants returns the invariants for deleting a Node, in addition to commonInvariants.
func (m *model) pruneInvariants() []invariant {
	volumesMayBeAttached := len(m.Volumes) > 0 || m.VolumesError != ""
	hasMachine := m.Infrastructure != InfrastructureNone || m.isShutDown()
	recentDeletion := !m.LastDeletionTime.IsZero() && m.ServerNow.Sub(m.LastDeletionTime) < time.Minute
	return []invariant{
		unsafeIf(m.Policy.PruneAfter <= 0 || !m.readyHasLasted(m.Policy.PruneAfter), "PruneAfter has not elapsed"),
		unsafeIf(!m.hasOptInLabel(), "the Node is not opted in"),
		unsafeIf(m.isControlPlane(), "the Node has a control plane role"),
		unsafeIf(m.Counts.ReadyEtcd < m.Policy.MinReadyEtcdMembers, "too few etcd members are Ready"),
		unsafeIf(m.Infrastructure != InfrastructureDeleted && (hasMachine || !m.Policy.ConfirmByLabel), "the machine is not confirmed deleted"),
		unsafeIf(volumesMayBeAttached, "volumes may be attached"),
		unsafeIf(len(m.LocalClaims) > 0 && m.Infrastructure != InfrastructureDeleted, "a claim has its data on a machine that may exist"),
		unsafeIf(recentDeletion, "a Node was deleted within the last minute"),
	}
}

// readyHasLasted reports whether the Ready condition has been unchanged for at least the threshold. Both the observed
// time and the condition's lastTransitionTime must show this.
func (m *model) readyHasLasted(threshold time.Duration) bool {
	return m.Observed >= threshold && !m.ServerNow.Before(m.Node.ReadySince.Add(threshold))
}

// generator produces the random values for one Evidence.
type generator struct {
	*rand.Rand
	rarity int // rarely returns true once in this many calls, on average
}

// oneOf returns one of the values at random. Repeating a value makes it more likely.
func oneOf[T any](g generator, values ...T) T { return values[g.IntN(len(values))] }

func (g generator) rarely() bool { return g.IntN(g.rarity) == 0 }

func (g generator) flipCoin() bool { return g.IntN(2) == 0 }

// maybeError returns an error message rarely, and otherwise "".
func (g generator) maybeError() string {
	if g.rarely() {
		return "injected error"
	}
	return ""
}

// near returns d, or a duration that is between a nanosecond and an hour away from it.
func (g generator) near(d time.Duration) time.Duration {
	return d + oneOf(g, -time.Minute, -time.Second, -time.Nanosecond, 0, time.Nanosecond, time.Second, time.Hour)
}

// extremeTime returns a time so far from testTime that the difference overflows a Duration.
func (g generator) extremeTime() time.Time {
	return oneOf(g, time.Time{}, testTime.AddDate(-400, 0, 0), testTime.AddDate(400, 0, 0))
}

// randomEvidence returns a random input for Decide. It favors boundary values, and values that pass the guards so that
// the last checks are reached.
func randomEvidence(r *rand.Rand) Evidence {
	// Vary the rarity, so that some inputs trip several guards and others none.
	g := generator{Rand: r}
	g.rarity = oneOf(g, 4, 12, 60)

	e := Evidence{
		Paused:      g.maybeError(), // any non-empty text pauses recovery
		ServerNow:   testTime.Add(time.Duration(g.IntN(3600)) * time.Second),
		IsLocalNode: g.rarely(),
		AgentAlive:  g.rarely(),
	}
	if g.rarely() && g.flipCoin() {
		e.ServerNow = time.Time{} // the API server's time is unknown
	}
	e.Policy = g.randomPolicy()
	e.Node = g.randomNode(e.Policy.Label)
	g.setConditionTimes(&e)
	g.setRequestResults(&e)
	e.Counts = g.randomCounts()
	return e
}

// randomPolicy returns a policy in which each action may be disabled.
func (g generator) randomPolicy() Policy {
	thresholds := []time.Duration{0, time.Second, 5 * time.Minute, 10 * time.Minute}
	policy := Policy{
		TaintAfter:     oneOf(g, thresholds...),
		PruneAfter:     oneOf(g, thresholds...),
		ConfirmByLabel: g.flipCoin(),
		Label:          oneOf(g, "unstale.dev/removable", "unstale.dev/removable", "example.com/spot"),
	}
	// randomNode sets the labels "pool" and "empty". An empty value in a selector must not match a missing label.
	selectors := []map[string]string{nil, {}, {"pool": "a"}, {"pool": "a", "empty": ""}, {policy.Label: "true"}}
	policy.TaintSelector = oneOf(g, selectors...)
	policy.MinReadyEtcdMembers = oneOf(g, 0, 3)
	policy.MaxUnhealthy = oneOf(g, 0, 20, 25, 50, 50, 100)
	return policy
}

// randomNode returns a Node that is usually Unknown. It leaves the times of the conditions unset. The Node may get
// policyLabel, the label that opts a Node in to recovery.
func (g generator) randomNode(policyLabel string) NodeView {
	node := NodeView{
		Name:            "node-1",
		UID:             "u",
		ResourceVersion: "7",
		ProviderID:      oneOf(g, "", "aws:///a/i-1"),
		Labels:          map[string]string{"node-role.kubernetes.io/worker": ""},
		Annotations:     map[string]string{},
		Ready:           corev1.ConditionUnknown,
	}

	// Labels that may match the taint selector or opt the Node in.
	if !g.rarely() {
		node.Labels["pool"] = oneOf(g, "a", "a", "a", "b")
	}
	if g.flipCoin() {
		node.Labels["empty"] = oneOf(g, "", "", "x")
	}
	if g.flipCoin() {
		key := oneOf(g, policyLabel, policyLabel, "unstale.dev/removable")
		node.Labels[key] = oneOf(g, "true", "true", "true", "true", "True", "false", "")
	}

	// Labels and annotations that may exempt the Node.
	if g.rarely() {
		role := oneOf(g, "control-plane", "master", "etcd", "controlplane")
		node.Labels["node-role.kubernetes.io/"+role] = oneOf(g, "", "true", "false")
	}
	if g.rarely() {
		node.Annotations["unstale.dev/keep"] = oneOf(g, "true", "True", "yes", "", "false", "False")
	}
	if g.rarely() {
		metadata := oneOf(g, node.Labels, node.Annotations)
		key := oneOf(g, "remediation.medik8s.io/exclude-from-remediation", "karpenter.sh/do-not-repair",
			"k8saas.nvidia.com/ManagedByNVSentinel", "nvsentinel.dgxc.nvidia.com/managed")
		metadata[key] = oneOf(g, "true", "false")
	}

	if g.flipCoin() {
		// Karpenter's finalizer terminates the machine, which is no reason to delete the Node of an existing machine.
		node.Finalizers = []string{oneOf(g, "karpenter.sh/termination", "karpenter.sh/termination", "wrangler.cattle.io/node")}
	}
	node.Terminating = g.rarely() && g.flipCoin()
	if g.rarely() {
		node.Ready = oneOf[corev1.ConditionStatus](g, "True", "True", "True", "False", "", "unknown") // the last two are missing and invalid
	}
	// Any number of taints. The value of an out-of-service taint shows whether unstale or an operator added it.
	for g.IntN(3) == 0 {
		node.Taints = append(node.Taints, corev1.Taint{
			Key:    oneOf(g, corev1.TaintNodeOutOfService, corev1.TaintNodeOutOfService, "node.kubernetes.io/unreachable"),
			Value:  oneOf(g, "unstale", "unstale", "nodeshutdown", ""),
			Effect: oneOf(g, corev1.TaintEffectNoExecute, corev1.TaintEffectNoSchedule),
		})
	}
	if g.IntN(3) == 0 {
		key := oneOf(g, "node.cloudprovider.kubernetes.io/shutdown", "node.cloudprovider.kubernetes.io/uninitialized")
		node.Taints = append(node.Taints, corev1.Taint{Key: key, Effect: corev1.TaintEffectNoSchedule})
	}
	return node
}

// setConditionTimes sets the age and the observed time of the Ready condition, each to a value near a threshold.
func (g generator) setConditionTimes(e *Evidence) {
	node := &e.Node
	// A minute is the delay before the taint is removed. An hour exceeds every threshold, and is twice as likely.
	thresholds := []time.Duration{e.Policy.TaintAfter, e.Policy.PruneAfter, time.Minute, time.Hour, time.Hour}
	readyAge := g.near(oneOf(g, thresholds...))
	node.ReadySince = e.ServerNow.Add(-readyAge)
	e.Observed = g.near(oneOf(g, thresholds...))
	if g.rarely() {
		node.ReadySince = g.extremeTime()
	}
}

// setRequestResults sets the evidence that comes from the Lease, the infrastructure, the volumes and the
// SweepReport.
func (g generator) setRequestResults(e *Evidence) {
	e.Lease = LeaseIdle
	e.Infrastructure = oneOf(g, InfrastructureNone, InfrastructureDeleted)
	if g.rarely() {
		e.Lease = oneOf(g, LeasePending, LeaseIdle, LeaseChanged, LeaseUnknown)
	}
	if g.rarely() {
		e.Infrastructure = oneOf(g, InfrastructureNone, InfrastructureExists, InfrastructureDeleted, InfrastructureUnknown)
	}
	// The next two only appear in messages, so they must not affect the verdict.
	e.InfrastructureMessage = oneOf(g, "", "i-1")
	e.LeaseError = oneOf(g, "", "down")
	e.VolumesError = g.maybeError()
	e.ReportError = g.maybeError()

	if g.rarely() {
		e.Volumes = oneOf(g, []string{"csi-1"}, []string{"csi-1", "csi-2"})
	}
	if g.IntN(4) == 0 {
		e.LocalClaims = []string{"shop/data"}
	}
	if g.flipCoin() {
		e.LastDeletionTime = e.ServerNow.Add(-g.near(time.Minute))
	}
	if g.rarely() {
		e.LastDeletionTime = g.extremeTime()
	}
}

// randomCounts returns the counts for a cluster of 1 to 12 Nodes. Usually, at most two Nodes are unhealthy, every Ready Node
// has a live agent, and three etcd members are Ready.
func (g generator) randomCounts() ClusterCounts {
	var counts ClusterCounts
	counts.Total = 1 + g.IntN(12)
	counts.Unhealthy = min(counts.Total, g.IntN(3))
	if g.rarely() {
		counts.Unhealthy = g.IntN(counts.Total + 1)
	}
	if g.rarely() {
		counts.Unhealthy = counts.Total
	}
	// The high-water mark lags behind if the cluster has just grown, and is higher if Nodes were deleted.
	counts.HighWaterMark = max(0, counts.Total+oneOf(g, -2, 0, 0, 0, 1, 3))

	counts.ReadyMembers = counts.Total - counts.Unhealthy
	if g.rarely() {
		counts.ReadyMembers = g.IntN(counts.ReadyMembers + 1)
	}
	counts.ReadyEtcd = 3
	if g.rarely() {
		counts.ReadyEtcd = g.IntN(5)
	}

	counts.ZoneTotal = g.IntN(5)
	counts.ZoneUnhealthy = g.IntN(counts.ZoneTotal + 1)
	return counts
}

// TestNodeModel checks Decide against the safety invariants, on random inputs. It also verifies
// that the inputs reach each verdict and reason.
func TestNodeModel(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	verdicts := map[verdict.Verdict]int{}
	reasons := map[verdict.Reason]int{}
	taintsDespite := map[string]int{} // the taints of Nodes that must not be deleted
	prunedWithLocalVolume := false
	for range 200_000 {
		e := randomEvidence(r)
		got := Decide(e)
		if got.Message == "" {
			t.Fatalf("%s %s without a message: %+v", got.Verdict, got.Reason, e)
		}
		if violation := violatedInvariant(e, got); violation != "" {
			t.Fatalf("%s %s, but %s: %+v", got.Verdict, got.Reason, violation, e)
		}
		verdicts[got.Verdict]++
		reasons[got.Reason]++
		prunedWithLocalVolume = prunedWithLocalVolume || (got.Verdict == Prune && len(e.LocalClaims) > 0)
		for condition, holds := range map[string]bool{
			"a control plane role": (*model)(&e).isControlPlane(),
			"too few etcd members": e.Counts.ReadyEtcd < e.Policy.MinReadyEtcdMembers,
			"a local volume":       len(e.LocalClaims) > 0 && e.Infrastructure != InfrastructureDeleted,
			"an existing machine":  e.Infrastructure == InfrastructureExists,
			"an unknown machine":   e.Infrastructure == InfrastructureUnknown,
			"no confirming label":  e.Infrastructure == InfrastructureNone && !e.Policy.ConfirmByLabel,
		} {
			taintsDespite[condition] += 0
			if holds && got.Verdict == Taint {
				taintsDespite[condition]++
			}
		}
	}
	if !prunedWithLocalVolume {
		t.Error("no Node with a local volume was deleted, even if its machine was")
	}
	for condition, count := range taintsDespite {
		if count == 0 {
			t.Errorf("no Node was tainted despite %s", condition)
		}
	}

	// The check is only meaningful if the inputs reach every outcome repeatedly.
	for _, v := range []verdict.Verdict{verdict.Keep, Taint, Untaint, Prune, Refuse} {
		if verdicts[v] < 10 {
			t.Errorf("got the verdict %s only %d times, want at least 10", v, verdicts[v])
		}
	}
	for _, reason := range []verdict.Reason{
		verdict.DeletionInProgress, verdict.KeptByAnnotation, verdict.AgentRunning, NodeReady, NodeNotReady, RecoveryDisabled,
		BelowThreshold, UnknownTimeoutExceeded, NodeRecovered, ControlPlane, NotOptedIn, InsufficientMembers, MachineExists,
		verdict.Unconfirmed, NoInfrastructure, LocalVolumeBound, VolumeAttached, TooFewEtcdMembers, TooManyUnhealthy, RateLimited, Paused,
	} {
		if reasons[reason] < 10 {
			t.Errorf("got the reason %s only %d times, want at least 10", reason, reasons[reason])
		}
	}
}
