package noderecovery

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/status/verdict"
)

// modelRow is a row of a decision table. The first matching row wins.
type modelRow struct {
	matches   bool
	verdict   verdict.Verdict
	reason    verdict.Reason
	notBefore time.Time
}

// firstMatch returns the first row whose condition holds.
func firstMatch(rows []modelRow) modelRow {
	for _, row := range rows {
		if row.matches {
			return row
		}
	}
	panic("no row matches")
}

// modelDecide is a table-driven reference implementation of Decide. It shares no helpers or label lists with it.
func modelDecide(e Evidence) modelRow {
	p, n, c := e.Policy, e.Node, e.Counts
	age := e.ServerNow.Sub(n.ReadySince)
	if e.Observed < age {
		age = e.Observed
	}
	if age < 0 {
		age = 0
	}
	belowThreshold := func(after time.Duration) modelRow {
		notBefore := time.Time{}
		if !e.ServerNow.IsZero() {
			notBefore = e.ServerNow.Add(after - age)
		}
		return modelRow{age < after, verdict.Keep, BelowThreshold, notBefore}
	}
	refuse := func(matches bool, reason verdict.Reason) modelRow {
		return modelRow{matches: matches, verdict: Refuse, reason: reason}
	}
	keep := func(matches bool, reason verdict.Reason) modelRow {
		return modelRow{matches: matches, verdict: verdict.Keep, reason: reason}
	}

	tainted, taintedByUs := false, false
	for _, t := range n.Taints {
		if t.Key == "node.kubernetes.io/out-of-service" {
			tainted = true
			if t.Value == "unstale" {
				taintedByUs = true
			}
		}
	}
	controlPlane := false
	for key := range n.Labels {
		switch key {
		case "node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master", "node-role.kubernetes.io/etcd",
			"node-role.kubernetes.io/controlplane":
			controlPlane = true
		}
	}
	selected := true
	for key, want := range p.TaintSelector {
		if value, ok := n.Labels[key]; !ok || value != want {
			selected = false
		}
	}
	labeled := n.Labels[p.Label] == "true"
	taintable := p.TaintAfter > 0 && selected
	prunable := p.PruneAfter > 0 && labeled

	ready := c.Total - c.Unhealthy
	peak, missing := c.Total, 0
	if c.HighWaterMark > c.Total {
		peak, missing = c.HighWaterMark, c.HighWaterMark-c.Total
	}
	clusterGuards := []modelRow{
		refuse(e.ReportError != "", ReportUnavailable),
		refuse(c.ReadyEtcd < p.MinReadyEtcdMembers, TooFewEtcdMembers),
		refuse(ready <= 0, NoReadyNodes),
		refuse(100*(c.Unhealthy+missing) > p.MaxUnhealthy*peak, TooManyUnhealthy),
		refuse(e.Paused != "", Paused),
	}
	zoneUnhealthy := c.ZoneTotal >= 2 && c.ZoneUnhealthy == c.ZoneTotal
	deletedWithNode := e.Infrastructure == InfrastructureDeletedWithNode
	hasFinalizer := slices.Contains(n.Finalizers, "karpenter.sh/termination")
	minority := refuse(ready > 0 && 2*c.ReadyMembers <= ready, InsufficientMembers)
	nextDeletion := e.LastDeletionTime.Add(p.PruneInterval)
	rateLimited := modelRow{!e.LastDeletionTime.IsZero() && e.ServerNow.Before(nextDeletion), Refuse, RateLimited, nextDeletion}
	optedOut := n.Annotations["unstale.dev/keep"] == "true"
	for _, metadata := range []map[string]string{n.Labels, n.Annotations} {
		optedOut = optedOut || metadata["remediation.medik8s.io/exclude-from-remediation"] == "true" ||
			metadata["karpenter.sh/do-not-repair"] == "true" || metadata["k8saas.nvidia.com/ManagedByNVSentinel"] == "false" ||
			metadata["nvsentinel.dgxc.nvidia.com/managed"] == "false"
	}
	// Guards for both actions.
	commonGuards := func(after time.Duration) []modelRow {
		return slices.Concat([]modelRow{
			minority,
			refuse(e.Lease == LeaseChanged, LeaseRenewed),
			belowThreshold(after),
		}, clusterGuards, []modelRow{
			refuse(e.Lease == LeaseUnknown, LeaseUnavailable),
			keep(e.Lease == LeasePending, LeaseObservationPending),
			refuse(e.Infrastructure == InfrastructureExists, MachineExists),
			refuse(e.Infrastructure == InfrastructureUnknown, MachineUnconfirmed),
			refuse(e.Infrastructure != InfrastructureDeleted && zoneUnhealthy, ZoneUnhealthy),
		})
	}
	taint := func() modelRow {
		none := e.Infrastructure == InfrastructureNone
		return firstMatch(append(commonGuards(p.TaintAfter),
			refuse(deletedWithNode, MachineExists),
			refuse(none && !p.ConfirmByLabel, NoInfrastructure),
			refuse(none && p.ConfirmByLabel && !labeled, NotOptedIn),
			modelRow{matches: true, verdict: Taint, reason: UnknownTimeoutExceeded},
		))
	}
	prune := func() modelRow {
		return firstMatch(append(commonGuards(p.PruneAfter),
			refuse(deletedWithNode && !hasFinalizer, MachineExists),
			refuse(!deletedWithNode && e.VolumesError != "", VolumeAttachmentsUnavailable),
			refuse(!deletedWithNode && len(e.Volumes) > 0, VolumeAttached),
			rateLimited,
			modelRow{matches: true, verdict: Prune, reason: UnknownTimeoutExceeded},
		))
	}
	decideTaintOrPrune := func() modelRow {
		switch {
		case !prunable && tainted:
			return keep(true, RecoveryDisabled)
		case !prunable:
			return taint()
		case !taintable || tainted:
			return prune()
		}
		// Both actions are enabled. The taint goes first, but its refusal is reported only while deletion is below its
		// threshold.
		t, d := taint(), prune()
		if t.verdict == Taint || d.reason == BelowThreshold {
			return t
		}
		return d
	}

	recovered := n.Ready == "True" && taintedByUs
	byReadiness := firstMatch([]modelRow{
		keep(n.Terminating, verdict.DeletionInProgress),
		{matches: recovered && age >= time.Minute, verdict: Untaint, reason: NodeRecovered},
		{recovered, verdict.Keep, BelowThreshold, belowThreshold(time.Minute).notBefore},
		keep(n.Ready == "True", NodeReady),
		keep(n.Ready == "False", NodeNotReady),
		keep(p.TaintAfter == 0 && p.PruneAfter == 0, RecoveryDisabled),
		refuse(n.Ready != "Unknown", NoReadyCondition),
		refuse(optedOut, verdict.KeptByAnnotation),
		refuse(e.IsLocalNode, LocalNode),
		refuse(controlPlane, ControlPlane),
		refuse(!taintable && !prunable, NotOptedIn),
		refuse(e.AgentAlive, verdict.AgentRunning),
		decideTaintOrPrune(),
	})
	if n.Unhealthy.Type == "" || !prunable || n.Terminating || byReadiness.verdict == Untaint ||
		n.Ready != "True" && n.Ready != "False" {
		return byReadiness
	}

	// The Node is running and has a configured unhealthy condition.
	unhealthyAge := e.ServerNow.Sub(n.UnhealthySince)
	if e.UnhealthyObserved < unhealthyAge {
		unhealthyAge = e.UnhealthyObserved
	}
	notBefore := time.Time{}
	if !e.ServerNow.IsZero() {
		notBefore = e.ServerNow.Add(n.Unhealthy.After - max(unhealthyAge, 0))
	}
	return firstMatch(slices.Concat([]modelRow{
		refuse(optedOut, verdict.KeptByAnnotation),
		refuse(e.IsLocalNode, LocalNode),
		refuse(controlPlane, ControlPlane),
		refuse(!n.UnhealthyHeartbeat.IsZero() && e.ServerNow.Sub(n.UnhealthyHeartbeat) > time.Hour, ConditionOutdated),
		minority,
		{max(unhealthyAge, 0) < n.Unhealthy.After, verdict.Keep, BelowThreshold, notBefore},
	}, clusterGuards, []modelRow{
		refuse(zoneUnhealthy, ZoneUnhealthy),
		keep(e.Lease == LeasePending, LeaseObservationPending),
		refuse(e.Infrastructure == InfrastructureUnknown || e.Infrastructure == InfrastructureDeleted, MachineUnconfirmed),
		refuse(e.Infrastructure == InfrastructureNone, NoInfrastructure),
		refuse(!deletedWithNode || !hasFinalizer, MachineExists),
		rateLimited,
		{matches: true, verdict: Prune, reason: UnhealthyTimeoutExceeded},
	}))
}

// violatedInvariant describes the first safety invariant that the decision violates, or returns "" if there is none.
func violatedInvariant(e Evidence, d Decision) string {
	v := d.Verdict
	hasLasted := func(after time.Duration) bool {
		return e.Observed >= after && !e.ServerNow.Before(e.Node.ReadySince.Add(after))
	}
	hasOwnTaint, hasTaint, controlPlane, notSelected := false, false, false, false
	for _, t := range e.Node.Taints {
		hasTaint = hasTaint || t.Key == corev1.TaintNodeOutOfService
		hasOwnTaint = hasOwnTaint || t.Key == corev1.TaintNodeOutOfService && t.Value == taintValue
	}
	for _, key := range []string{"control-plane", "controlplane", "master", "etcd"} {
		_, ok := e.Node.Labels["node-role.kubernetes.io/"+key]
		controlPlane = controlPlane || ok
	}
	for key, value := range e.Policy.TaintSelector {
		got, ok := e.Node.Labels[key]
		notSelected = notSelected || !ok || got != value
	}
	isOptedIn := e.Node.Labels[e.Policy.Label] == "true"
	ready, peak := e.Counts.Total-e.Counts.Unhealthy, max(e.Counts.Total, e.Counts.HighWaterMark)
	machineDeleted := e.Infrastructure == InfrastructureDeleted
	// The finalizer terminates the machine before the Node is removed.
	terminatesMachine := v == Prune && e.Infrastructure == InfrastructureDeletedWithNode &&
		slices.Contains(e.Node.Finalizers, "karpenter.sh/termination")
	replaced := terminatesMachine && d.Reason == UnhealthyTimeoutExceeded
	taintOrPrune, taint, prune, untaint := v == Taint || v == Prune, v == Taint, v == Prune, v == Untaint
	for _, invariant := range []struct {
		violated    bool
		description string
	}{
		{(taintOrPrune || untaint) && e.Node.Terminating, "the Node is terminating"},
		{untaint && e.Node.Ready != corev1.ConditionTrue, "the Node is not Ready"},
		{untaint && !hasOwnTaint, "the Node does not have unstale's taint"},
		{untaint && !hasLasted(untaintDelay), "the Node has not been Ready long enough"},
		{taintOrPrune && !replaced && e.Node.Ready != corev1.ConditionUnknown, "the Node is not Unknown"},
		{taintOrPrune && e.Node.Annotations["unstale.dev/keep"] == "true", "the Node has the keep annotation"},
		{taintOrPrune && e.IsLocalNode, "the pruner runs on the Node"},
		{taintOrPrune && !replaced && e.AgentAlive, "the Node's agent is alive"},
		{taintOrPrune && controlPlane, "the Node has a control plane role"},
		{taintOrPrune && !replaced && e.Lease != LeaseIdle, "the Lease is not idle"},
		{taintOrPrune && !machineDeleted && !terminatesMachine && e.Infrastructure != InfrastructureNone, "the machine may exist"},
		{taintOrPrune && e.ReportError != "", "the SweepReport is unavailable"},
		{taintOrPrune && e.Paused != "", "recovery is paused"},
		{taintOrPrune && e.Counts.ReadyEtcd < e.Policy.MinReadyEtcdMembers, "too few etcd members are Ready"},
		{taintOrPrune && ready < 1, "no Node is Ready"},
		{taintOrPrune && e.Counts.ReadyMembers <= ready/2, "the pruner is in a gossip minority"},
		{taintOrPrune && (peak-ready)*100 > peak*e.Policy.MaxUnhealthy, "maxUnhealthy is exceeded"},
		{taintOrPrune && !machineDeleted && e.Counts.ZoneTotal > 1 && e.Counts.ZoneUnhealthy >= e.Counts.ZoneTotal, "the whole zone is unhealthy"},
		{taint && (e.Policy.TaintAfter <= 0 || !hasLasted(e.Policy.TaintAfter)), "TaintAfter has not elapsed"},
		{taint && notSelected, "TaintSelector does not match"},
		{taint && hasTaint, "the Node is already tainted"},
		{taint && !machineDeleted && !(e.Policy.ConfirmByLabel && isOptedIn), "the machine is not confirmed deleted"},
		{prune && !replaced && (e.Policy.PruneAfter <= 0 || !hasLasted(e.Policy.PruneAfter)), "PruneAfter has not elapsed"},
		{replaced && e.Node.Ready == corev1.ConditionUnknown, "the conditions of an Unknown Node are outdated"},
		{replaced && !e.Node.UnhealthyHeartbeat.IsZero() && e.ServerNow.Sub(e.Node.UnhealthyHeartbeat) > time.Hour,
			"the condition has no recent heartbeat"},
		{replaced && (e.UnhealthyObserved < e.Node.Unhealthy.After ||
			e.ServerNow.Before(e.Node.UnhealthySince.Add(e.Node.Unhealthy.After))), "the condition's threshold has not elapsed"},
		{prune && !isOptedIn, "the Node is not opted in"},
		{prune && !terminatesMachine && (len(e.Volumes) > 0 || e.VolumesError != ""), "volumes may be attached"},
		{prune && !e.LastDeletionTime.IsZero() && e.ServerNow.Sub(e.LastDeletionTime) < e.Policy.PruneInterval,
			"PruneInterval has not elapsed"},
	} {
		if invariant.violated {
			return invariant.description
		}
	}
	return ""
}

// randomEvidence returns a random input for Decide. It favors boundary values, and values that pass the guards so that
// the last rows of the model are reached.
func randomEvidence(r *rand.Rand) Evidence {
	rarity := []int{4, 12, 60}[r.IntN(3)]
	rarely := func() bool { return r.IntN(rarity) == 0 }
	flipCoin := func() bool { return r.IntN(2) == 0 }
	pick := func(of ...string) string { return of[r.IntN(len(of))] }
	maybeError := func() string {
		if rarely() {
			return "injected error"
		}
		return ""
	}
	near := func(d time.Duration) time.Duration {
		return d + []time.Duration{-time.Minute, -time.Second, -1, 0, 1, time.Second, time.Hour}[r.IntN(7)]
	}
	threshold := func() time.Duration {
		return []time.Duration{0, time.Second, 5 * time.Minute, 10 * time.Minute}[r.IntN(4)]
	}

	e := Evidence{Paused: maybeError(), ServerNow: testTime.Add(time.Duration(r.IntN(3600)) * time.Second), IsLocalNode: rarely(),
		AgentAlive: rarely()}
	if rarely() && flipCoin() {
		e.ServerNow = time.Time{}
	}
	p, n, c := &e.Policy, &e.Node, &e.Counts
	p.TaintAfter, p.PruneAfter, p.ConfirmByLabel, p.Label = threshold(), threshold(), flipCoin(),
		pick("unstale.dev/removable", "unstale.dev/removable", "example.com/spot")
	p.TaintSelector = []map[string]string{nil, {}, {"pool": "a"}, {"pool": "a", "empty": ""},
		{p.Label: "true"}}[r.IntN(5)]
	p.MinReadyEtcdMembers, p.MaxUnhealthy = []int{0, 3}[r.IntN(2)], []int{0, 20, 25, 50, 50, 100}[r.IntN(6)]
	p.PruneInterval = []time.Duration{0, time.Minute, time.Minute}[r.IntN(3)]

	n.Name, n.UID, n.ResourceVersion, n.ProviderID = "node-1", "u", "7", pick("", "aws:///a/i-1")
	n.Labels, n.Annotations = map[string]string{"node-role.kubernetes.io/worker": ""}, map[string]string{}
	if !rarely() {
		n.Labels["pool"] = pick("a", "a", "a", "b")
	}
	if flipCoin() {
		n.Labels["empty"] = pick("", "", "x")
	}
	if flipCoin() {
		n.Labels[pick(p.Label, p.Label, "unstale.dev/removable")] = pick("true", "true", "true", "true", "True", "false",
			"")
	}
	if rarely() {
		n.Labels["node-role.kubernetes.io/"+pick("control-plane", "master", "etcd", "controlplane")] = pick("", "true",
			"false")
	}
	if rarely() {
		n.Annotations["unstale.dev/keep"] = pick("true", "false", "")
	}
	if rarely() {
		markers := []map[string]string{n.Labels, n.Annotations}[r.IntN(2)]
		markers[pick("remediation.medik8s.io/exclude-from-remediation", "karpenter.sh/do-not-repair",
			"k8saas.nvidia.com/ManagedByNVSentinel", "nvsentinel.dgxc.nvidia.com/managed")] = pick("true", "false")
	}
	if flipCoin() {
		n.Finalizers = []string{pick("karpenter.sh/termination", "karpenter.sh/termination", "wrangler.cattle.io/node")}
	}
	e.InfrastructureGroup = "karpenter.sh"
	n.Ready, n.Terminating = corev1.ConditionUnknown, rarely() && flipCoin()
	if rarely() {
		n.Ready = corev1.ConditionStatus(pick("True", "True", "False", "", "unknown"))
	}
	for r.IntN(3) == 0 {
		n.Taints = append(n.Taints, corev1.Taint{
			Key:    pick(corev1.TaintNodeOutOfService, corev1.TaintNodeOutOfService, "node.kubernetes.io/unreachable"),
			Value:  pick("unstale", "unstale", "nodeshutdown", ""),
			Effect: corev1.TaintEffect(pick("NoExecute", "NoSchedule")),
		})
	}
	limits := []time.Duration{p.TaintAfter, p.PruneAfter, time.Minute, time.Hour, time.Hour}
	n.ReadySince, e.Observed = e.ServerNow.Add(-near(limits[r.IntN(5)])), near(limits[r.IntN(5)])
	extremeTimes := []time.Time{{}, testTime.AddDate(-400, 0, 0), testTime.AddDate(400, 0, 0)} // overflows a Duration
	if rarely() {
		n.ReadySince = extremeTimes[r.IntN(3)]
	}

	if r.IntN(3) == 0 {
		n.Unhealthy = Condition{"KernelDeadlock", "True", 10 * time.Minute}
		n.UnhealthySince, e.UnhealthyObserved = e.ServerNow.Add(-near(10*time.Minute)), near(10*time.Minute)
		n.Ready = corev1.ConditionStatus(pick("True", "False", "Unknown"))
		n.UnhealthyHeartbeat = []time.Time{{}, e.ServerNow, e.ServerNow.Add(-near(time.Hour))}[r.IntN(3)]
	}

	e.Lease, e.Infrastructure = LeaseIdle, []InfrastructureState{InfrastructureNone, InfrastructureDeleted,
		InfrastructureDeletedWithNode}[r.IntN(3)]
	if rarely() {
		e.Lease = LeaseState(r.IntN(4))
	}
	if rarely() {
		e.Infrastructure = InfrastructureState(r.IntN(5))
	}
	e.InfrastructureMessage, e.LeaseError, e.VolumesError, e.ReportError = pick("", "i-1"), pick("", "down"), maybeError(), maybeError()
	if rarely() {
		e.Volumes = []string{"csi-1", "csi-2"}[:1+r.IntN(2)]
	}
	if flipCoin() {
		e.LastDeletionTime = e.ServerNow.Add(-near(p.PruneInterval))
	}
	if rarely() {
		e.LastDeletionTime = extremeTimes[r.IntN(3)]
	}

	c.Total = 1 + r.IntN(12)
	c.Unhealthy = min(c.Total, r.IntN(3))
	if rarely() {
		c.Unhealthy = r.IntN(c.Total + 1)
	}
	if rarely() {
		c.Unhealthy = c.Total
	}
	c.HighWaterMark = max(0, c.Total+[]int{-2, 0, 0, 0, 1, 3}[r.IntN(6)])
	c.ReadyMembers = c.Total - c.Unhealthy
	if rarely() {
		c.ReadyMembers = r.IntN(c.ReadyMembers + 1)
	}
	c.ReadyEtcd = 3
	if rarely() {
		c.ReadyEtcd = r.IntN(5)
	}
	c.ZoneTotal = r.IntN(5)
	c.ZoneUnhealthy = r.IntN(c.ZoneTotal + 1)
	return e
}

// TestNodeModel compares Decide with the reference model and the safety invariants, on random inputs. It also verifies
// that the inputs reach each verdict and reason.
func TestNodeModel(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	verdicts, reasons := map[verdict.Verdict]int{}, map[verdict.Reason]int{}
	for range 100_000 {
		e := randomEvidence(r)
		got, want := Decide(e), modelDecide(e)
		if got.Verdict != want.verdict || got.Reason != want.reason || !got.NotBefore.Equal(want.notBefore) {
			t.Fatalf("got %s %s, not before %v (%s)\nwant %s %s, not before %v\n%+v",
				got.Verdict, got.Reason, got.NotBefore, got.Message, want.verdict, want.reason, want.notBefore, e)
		}
		if got.Message == "" {
			t.Fatalf("%s %s without a message: %+v", got.Verdict, got.Reason, e)
		}
		if violation := violatedInvariant(e, got); violation != "" {
			t.Fatalf("%s %s, but %s: %+v", got.Verdict, got.Reason, violation, e)
		}
		verdicts[got.Verdict]++
		reasons[got.Reason]++
	}
	for _, v := range []verdict.Verdict{verdict.Keep, Taint, Untaint, Prune, Refuse} {
		if verdicts[v] < 10 {
			t.Errorf("got the verdict %s only %d times, want at least 10", v, verdicts[v])
		}
	}
	for _, reason := range []verdict.Reason{
		verdict.DeletionInProgress, verdict.KeptByAnnotation, verdict.AgentRunning, NodeReady, NodeNotReady, RecoveryDisabled,
		BelowThreshold, LeaseObservationPending, UnknownTimeoutExceeded, NodeRecovered,
		NoReadyCondition, LocalNode, ControlPlane, NotOptedIn, InsufficientMembers, LeaseRenewed, LeaseUnavailable,
		MachineExists, MachineUnconfirmed,
		NoInfrastructure, VolumeAttached, VolumeAttachmentsUnavailable, TooFewEtcdMembers, TooManyUnhealthy, NoReadyNodes, ZoneUnhealthy,
		ReportUnavailable, RateLimited, Paused, UnhealthyTimeoutExceeded, ConditionOutdated,
	} {
		if reasons[reason] < 10 {
			t.Errorf("got the reason %s only %d times, want at least 10", reason, reasons[reason])
		}
	}
}
