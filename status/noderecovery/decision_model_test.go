package noderecovery

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/status/verdict"
)

// nodeRow is a row of a decision table. The first matching row wins.
type nodeRow struct {
	matches   bool
	verdict   verdict.Verdict
	reason    verdict.Reason
	notBefore time.Time
}

func firstNodeRow(rows []nodeRow) nodeRow {
	for _, row := range rows {
		if row.matches {
			return row
		}
	}
	panic("no row matches")
}

// modelNode is a table-driven reference implementation of Decide. It shares no helpers or label lists with it.
func modelNode(e Evidence) nodeRow {
	p, n, c := e.Policy, e.Node, e.Counts
	age := e.ServerNow.Sub(n.ReadySince)
	if e.Observed < age {
		age = e.Observed
	}
	if age < 0 {
		age = 0
	}
	notYet := func(after time.Duration) nodeRow {
		when := time.Time{}
		if e.ServerNow != when {
			when = e.ServerNow.Add(after - age)
		}
		return nodeRow{age < after, verdict.Keep, BelowThreshold, when}
	}
	refuse := func(matches bool, reason verdict.Reason) nodeRow {
		return nodeRow{matches: matches, verdict: Refuse, reason: reason}
	}
	keep := func(matches bool, reason verdict.Reason) nodeRow {
		return nodeRow{matches: matches, verdict: verdict.Keep, reason: reason}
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
	labelled := n.Labels[p.Label] == "true"
	taintable := p.TaintAfter > 0 && selected
	prunable := p.PruneAfter > 0 && labelled

	ready := c.Total - c.Unhealthy
	peak, missing := c.Total, 0
	if c.HighWaterMark > c.Total {
		peak, missing = c.HighWaterMark, c.HighWaterMark-c.Total
	}
	clusterGuards := []nodeRow{
		refuse(e.ReportError != "", ReportUnavailable),
		refuse(c.ReadyEtcd < p.MinReadyEtcdMembers, TooFewEtcdMembers),
		refuse(ready <= 0, NoReadyNodes),
		refuse(100*(c.Unhealthy+missing) > p.MaxUnhealthy*peak, TooManyUnhealthy),
		refuse(e.Paused != "", Paused),
	}
	zoneDown := c.ZoneTotal >= 2 && c.ZoneUnhealthy == c.ZoneTotal
	deletedWithNode := e.Infrastructure == InfrastructureEndsWithNode
	held := slices.Contains(n.Finalizers, "karpenter.sh/termination")
	minority := refuse(ready > 0 && 2*c.ReadyMembers <= ready, InsufficientMembers)
	again := e.LastDeletionTime.Add(p.PruneInterval)
	tooSoon := nodeRow{!e.LastDeletionTime.IsZero() && e.ServerNow.Before(again), Refuse, RateLimited, again}
	marked := n.Annotations["unstale.dev/keep"] == "true"
	for _, on := range []map[string]string{n.Labels, n.Annotations} {
		marked = marked || on["remediation.medik8s.io/exclude-from-remediation"] == "true" ||
			on["karpenter.sh/do-not-repair"] == "true" || on["k8saas.nvidia.com/ManagedByNVSentinel"] == "false" ||
			on["nvsentinel.dgxc.nvidia.com/managed"] == "false"
	}
	// Guards for both actions.
	commonGuards := func(after time.Duration) []nodeRow {
		return slices.Concat([]nodeRow{
			minority,
			refuse(e.Lease == LeaseChanged, LeaseRenewed),
			notYet(after),
		}, clusterGuards, []nodeRow{
			refuse(e.Lease == LeaseUnknown, LeaseUnavailable),
			keep(e.Lease == LeasePending, LeaseObservationPending),
			refuse(e.Infrastructure == InfrastructureExists, MachineExists),
			refuse(e.Infrastructure == InfrastructureUnknown, MachineUnconfirmed),
			refuse(e.Infrastructure != InfrastructureGone && zoneDown, ZoneUnhealthy),
		})
	}
	taint := func() nodeRow {
		none := e.Infrastructure == InfrastructureNone
		return firstNodeRow(append(commonGuards(p.TaintAfter),
			refuse(deletedWithNode, MachineExists),
			refuse(none && !p.ConfirmByLabel, NoInfrastructure),
			refuse(none && p.ConfirmByLabel && !labelled, NotOptedIn),
			nodeRow{matches: true, verdict: Taint, reason: UnknownTimeoutExceeded},
		))
	}
	prune := func() nodeRow {
		return firstNodeRow(append(commonGuards(p.PruneAfter),
			refuse(deletedWithNode && !held, MachineExists),
			refuse(!deletedWithNode && e.VolumesError != "", VolumeAttachmentsUnavailable),
			refuse(!deletedWithNode && len(e.Volumes) > 0, VolumeAttached),
			tooSoon,
			nodeRow{matches: true, verdict: Prune, reason: UnknownTimeoutExceeded},
		))
	}
	taintOrPrune := func() nodeRow {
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

	readyAgain := n.Ready == "True" && taintedByUs
	silent := firstNodeRow([]nodeRow{
		keep(n.Deleted, verdict.DeletionInProgress),
		{matches: readyAgain && age >= time.Minute, verdict: Untaint, reason: NodeRecovered},
		{readyAgain, verdict.Keep, BelowThreshold, notYet(time.Minute).notBefore},
		keep(n.Ready == "True", NodeReady),
		keep(n.Ready == "False", NodeNotReady),
		keep(p.TaintAfter == 0 && p.PruneAfter == 0, RecoveryDisabled),
		refuse(n.Ready != "Unknown", NoReadyCondition),
		refuse(marked, verdict.KeptByAnnotation),
		refuse(e.Own, LocalNode),
		refuse(controlPlane, ControlPlane),
		refuse(!taintable && !prunable, NotOptedIn),
		refuse(e.Member, verdict.AgentRunning),
		taintOrPrune(),
	})
	if n.Unhealthy.Type == "" || !prunable || n.Deleted || silent.verdict == Untaint ||
		n.Ready != "True" && n.Ready != "False" {
		return silent
	}

	// The Node is running and has a configured unhealthy condition.
	unhealthyAge := e.ServerNow.Sub(n.UnhealthySince)
	if e.UnhealthyObserved < unhealthyAge {
		unhealthyAge = e.UnhealthyObserved
	}
	when := time.Time{}
	if !e.ServerNow.IsZero() {
		when = e.ServerNow.Add(n.Unhealthy.After - max(unhealthyAge, 0))
	}
	return firstNodeRow(slices.Concat([]nodeRow{
		refuse(marked, verdict.KeptByAnnotation),
		refuse(e.Own, LocalNode),
		refuse(controlPlane, ControlPlane),
		refuse(!n.UnhealthyHeartbeat.IsZero() && e.ServerNow.Sub(n.UnhealthyHeartbeat) > time.Hour, ConditionOutdated),
		minority,
		{max(unhealthyAge, 0) < n.Unhealthy.After, verdict.Keep, BelowThreshold, when},
	}, clusterGuards, []nodeRow{
		refuse(zoneDown, ZoneUnhealthy),
		keep(e.Lease == LeasePending, LeaseObservationPending),
		refuse(e.Infrastructure == InfrastructureUnknown || e.Infrastructure == InfrastructureGone, MachineUnconfirmed),
		refuse(e.Infrastructure == InfrastructureNone, NoInfrastructure),
		refuse(!deletedWithNode || !held, MachineExists),
		tooSoon,
		{matches: true, verdict: Prune, reason: UnhealthyTimeoutExceeded},
	}))
}

// violatedInvariant returns a safety invariant that the decision violates, or "".
func violatedInvariant(e Evidence, d Decision) string {
	v := d.Verdict
	since := func(after time.Duration) bool {
		return e.Observed >= after && !e.ServerNow.Before(e.Node.ReadySince.Add(after))
	}
	ours, anyTaint, role, unselected := false, false, false, false
	for _, t := range e.Node.Taints {
		anyTaint = anyTaint || t.Key == outOfService
		ours = ours || t.Key == outOfService && t.Value == taintValue
	}
	for _, key := range []string{"control-plane", "controlplane", "master", "etcd"} {
		_, ok := e.Node.Labels["node-role.kubernetes.io/"+key]
		role = role || ok
	}
	for key, value := range e.Policy.TaintSelector {
		got, ok := e.Node.Labels[key]
		unselected = unselected || !ok || got != value
	}
	optedIn := e.Node.Labels[e.Policy.Label] == "true"
	ready, peak := e.Counts.Total-e.Counts.Unhealthy, max(e.Counts.Total, e.Counts.HighWaterMark)
	gone := e.Infrastructure == InfrastructureGone
	// The finalizer terminates the machine before the Node is removed.
	ends := v == Prune && e.Infrastructure == InfrastructureEndsWithNode &&
		slices.Contains(e.Node.Finalizers, "karpenter.sh/termination")
	replaced := ends && d.Reason == UnhealthyTimeoutExceeded
	either, taint, prune, untaint := v == Taint || v == Prune, v == Taint, v == Prune, v == Untaint
	for _, invariant := range []struct {
		breaks      bool
		description string
	}{
		{(either || untaint) && e.Node.Deleted, "terminating Node"},
		{untaint && e.Node.Ready != corev1.ConditionTrue, "untainted, and not Ready"},
		{untaint && !ours, "untainted without our taint"},
		{untaint && !since(untaintDelay), "untainted too soon"},
		{either && !replaced && e.Node.Ready != corev1.ConditionUnknown, "not Unknown"},
		{either && e.Node.Annotations["unstale.dev/keep"] == "true", "annotated"},
		{either && e.Own, "its own Node"},
		{either && !replaced && e.Member, "a live member"},
		{either && role, "a role"},
		{either && !replaced && e.Lease != LeaseIdle, "Lease not idle"},
		{either && !gone && !ends && e.Infrastructure != InfrastructureNone, "a machine that may exist"},
		{either && e.ReportError != "", "no report"},
		{either && e.Paused != "", "paused"},
		{either && e.Counts.ReadyEtcd < e.Policy.MinReadyEtcdMembers, "too few members of etcd"},
		{either && ready < 1, "nothing is Ready"},
		{either && e.Counts.ReadyMembers <= ready/2, "gossip sees too few"},
		{either && (peak-ready)*100 > peak*e.Policy.MaxUnhealthy, "too many unhealthy"},
		{either && !gone && e.Counts.ZoneTotal > 1 && e.Counts.ZoneUnhealthy >= e.Counts.ZoneTotal, "its zone is down"},
		{taint && (e.Policy.TaintAfter <= 0 || !since(e.Policy.TaintAfter)), "tainted too soon"},
		{taint && unselected, "tainted and not selected"},
		{taint && anyTaint, "tainted twice"},
		{taint && !gone && !(e.Policy.ConfirmByLabel && optedIn), "tainted without proof"},
		{prune && !replaced && (e.Policy.PruneAfter <= 0 || !since(e.Policy.PruneAfter)), "deleted too soon"},
		{replaced && e.Node.Ready == corev1.ConditionUnknown, "replaced, and Unknown"},
		{replaced && !e.Node.UnhealthyHeartbeat.IsZero() && e.ServerNow.Sub(e.Node.UnhealthyHeartbeat) > time.Hour,
			"replaced for an outdated condition"},
		{replaced && (e.UnhealthyObserved < e.Node.Unhealthy.After ||
			e.ServerNow.Before(e.Node.UnhealthySince.Add(e.Node.Unhealthy.After))), "replaced too soon"},
		{prune && !optedIn, "deleted and not opted in"},
		{prune && !ends && (len(e.Volumes) > 0 || e.VolumesError != ""), "deleted with a volume"},
		{prune && !e.LastDeletionTime.IsZero() && e.ServerNow.Sub(e.LastDeletionTime) < e.Policy.PruneInterval,
			"deleted right after another"},
	} {
		if invariant.breaks {
			return invariant.description
		}
	}
	return ""
}

// randomEvidence is biased toward passing the guards, so that the last rows are reached, and toward boundary values.
func randomEvidence(r *rand.Rand) Evidence {
	trouble := []int{4, 12, 60}[r.IntN(3)]
	rarely := func() bool { return r.IntN(trouble) == 0 }
	coin := func() bool { return r.IntN(2) == 0 }
	pick := func(of ...string) string { return of[r.IntN(len(of))] }
	reason := func() string {
		if rarely() {
			return "injected error"
		}
		return ""
	}
	near := func(d time.Duration) time.Duration {
		return d + []time.Duration{-time.Minute, -time.Second, -1, 0, 1, time.Second, time.Hour}[r.IntN(7)]
	}
	after := func() time.Duration {
		return []time.Duration{0, time.Second, 5 * time.Minute, 10 * time.Minute}[r.IntN(4)]
	}

	e := Evidence{Paused: reason(), ServerNow: noon.Add(time.Duration(r.IntN(3600)) * time.Second), Own: rarely(),
		Member: rarely()}
	if rarely() && coin() {
		e.ServerNow = time.Time{}
	}
	p, n, c := &e.Policy, &e.Node, &e.Counts
	p.TaintAfter, p.PruneAfter, p.ConfirmByLabel, p.Label = after(), after(), coin(),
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
	if coin() {
		n.Labels["empty"] = pick("", "", "x")
	}
	if coin() {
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
	if coin() {
		n.Finalizers = []string{pick("karpenter.sh/termination", "karpenter.sh/termination", "wrangler.cattle.io/node")}
	}
	e.InfrastructureGroup = "karpenter.sh"
	n.Ready, n.Deleted = corev1.ConditionUnknown, rarely() && coin()
	if rarely() {
		n.Ready = corev1.ConditionStatus(pick("True", "True", "False", "", "unknown"))
	}
	for r.IntN(3) == 0 {
		n.Taints = append(n.Taints, corev1.Taint{
			Key:    pick(outOfService, outOfService, "node.kubernetes.io/unreachable"),
			Value:  pick("unstale", "unstale", "nodeshutdown", ""),
			Effect: corev1.TaintEffect(pick("NoExecute", "NoSchedule")),
		})
	}
	limits := []time.Duration{p.TaintAfter, p.PruneAfter, time.Minute, time.Hour, time.Hour}
	n.ReadySince, e.Observed = e.ServerNow.Add(-near(limits[r.IntN(5)])), near(limits[r.IntN(5)])
	far := []time.Time{{}, noon.AddDate(-400, 0, 0), noon.AddDate(400, 0, 0)} // overflows a Duration
	if rarely() {
		n.ReadySince = far[r.IntN(3)]
	}

	if r.IntN(3) == 0 {
		n.Unhealthy = Condition{"KernelDeadlock", "True", 10 * time.Minute}
		n.UnhealthySince, e.UnhealthyObserved = e.ServerNow.Add(-near(10*time.Minute)), near(10*time.Minute)
		n.Ready = corev1.ConditionStatus(pick("True", "False", "Unknown"))
		n.UnhealthyHeartbeat = []time.Time{{}, e.ServerNow, e.ServerNow.Add(-near(time.Hour))}[r.IntN(3)]
	}

	e.Lease, e.Infrastructure = LeaseIdle, []InfrastructureState{InfrastructureNone, InfrastructureGone,
		InfrastructureEndsWithNode}[r.IntN(3)]
	if rarely() {
		e.Lease = LeaseState(r.IntN(4))
	}
	if rarely() {
		e.Infrastructure = InfrastructureState(r.IntN(5))
	}
	e.InfrastructureMessage, e.LeaseError, e.VolumesError, e.ReportError = pick("", "i-1"), pick("", "down"), reason(), reason()
	if rarely() {
		e.Volumes = []string{"csi-1", "csi-2"}[:1+r.IntN(2)]
	}
	if coin() {
		e.LastDeletionTime = e.ServerNow.Add(-near(p.PruneInterval))
	}
	if rarely() {
		e.LastDeletionTime = far[r.IntN(3)]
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
	if c.ReadyEtcd = 3; rarely() {
		c.ReadyEtcd = r.IntN(5)
	}
	c.ZoneTotal = r.IntN(5)
	c.ZoneUnhealthy = r.IntN(c.ZoneTotal + 1)
	return e
}

func TestNodeModel(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	verdicts, reasons := map[verdict.Verdict]int{}, map[verdict.Reason]int{}
	for range 100_000 {
		e := randomEvidence(r)
		got, want := Decide(e), modelNode(e)
		if got.Verdict != want.verdict || got.Reason != want.reason || !got.NotBefore.Equal(want.notBefore) {
			t.Fatalf("got %s %s, not before %v (%s)\nwant %s %s, not before %v\n%+v",
				got.Verdict, got.Reason, got.NotBefore, got.Message, want.verdict, want.reason, want.notBefore, e)
		}
		if got.Message == "" {
			t.Fatalf("%s %s without a message: %+v", got.Verdict, got.Reason, e)
		}
		if broken := violatedInvariant(e, got); broken != "" {
			t.Fatalf("%s %s, but %s: %+v", got.Verdict, got.Reason, broken, e)
		}
		verdicts[got.Verdict]++
		reasons[got.Reason]++
	}
	for _, v := range []verdict.Verdict{verdict.Keep, Taint, Untaint, Prune, Refuse} {
		if verdicts[v] < 10 {
			t.Errorf("verdict %s only %d times: insufficient coverage", v, verdicts[v])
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
			t.Errorf("reason %s only %d times: insufficient coverage", reason, reasons[reason])
		}
	}
}
