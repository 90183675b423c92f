package advice

import (
	"cmp"
	"slices"
	"strings"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/diagnosis/storage"
	"github.com/unstale/unstale/diagnosis/stuck"
)

// rules holds the steps of "why". A rule returns nil unless it applies.
//
// The order matters. The out-of-service taint frees pods and volumes in seconds, but only while the Node exists, and only a
// machine that is off makes it safe. The times in the steps were measured with kube-controller-manager 1.34 at its defaults.
var rules = []rule{
	{untaint, 0},
	{checkDrain, 0},
	{checkKubelet, 0},
	{repairMachine, 0},
	{checkNetwork, machineOff},
	{taint, machineOff},
	{deleteToleratingPod, machineOff},
	{correctNodeName, 0},
	{removeNodeName, machineOff},
	{narrowToleration, machineOff},
	{releasePod, machineOff},
	{waitForPods, 0},
	{deleteAttachments, machineOff | fullRead},
	{deleteOrphanedAttachments, machineOff | fullRead},
	{checkDriver, machineOff},
	{waitForDetach, machineOff},
	{deleteClaim, machineOff | fullRead},
	{reselectNode, 0},
	{deleteVolume, machineOff | fullRead},
	{releaseClaim, machineOff | fullRead},
	{releaseVolume, machineOff | fullRead},
	{waitForController, machineOff},
	{releaseNode, machineOff | fullRead},
	{checkNodeFinalizer, fullRead},
	{deleteNode, machineOff | fullRead},
	{changeSelector, machineOff},
	{deleteEarlierPod, 0},
	{restoreLabels, 0},
}

type rule struct {
	step func(*facts) *stuck.Step
	requirement
}

// requirement is a set of conditions without which a rule's step is replaced by another.
type requirement int

const (
	machineOff requirement = 1 << iota // the step assumes that a machine whose kubelet does not report is off
	fullRead                           // the step ends a claim, a volume, an attachment, a Node or a machine
)

// Cluster is what the steps depend on besides the node.
type Cluster struct {
	// Complete is true if all pods and storage objects were read.
	Complete bool
	// HasNodeRecovery is true if running agents have node recovery configured.
	HasNodeRecovery bool
}

// NextStep returns the step of the first rule that applies to a node, or nil if there is nothing to do.
func NextStep(n *scan.Node, cluster Cluster) *stuck.Step {
	return firstStep(rules, newFacts(n, cluster))
}

func firstStep(rules []rule, f *facts) *stuck.Step {
	for _, rule := range rules {
		switch step := rule.step(f); {
		case step == nil:
		case f.mustStayOn() && step.Action != stuck.Untaint: // no requirement, so that a new rule cannot forget it
			return keepControlPlane(f)
		case rule.requirement&machineOff != 0 && f.RenamedTo != "":
			return f.withMajorityCheck(checkRenamedHost(f))
		case rule.requirement&machineOff != 0 && f.AgentRuns:
			return f.withMajorityCheck(repairKubelet(f))
		case rule.requirement&fullRead != 0 && !f.Complete:
			return readEverything()
		default:
			return f.withMajorityCheck(step)
		}
	}
	return nil
}

func readEverything() *stuck.Step {
	return &stuck.Step{
		Action: stuck.ReadEverything,
		Instruction: "Run unstale why again for the whole cluster, without --namespace or --selector, and with permission to list all pods and storage " +
			"objects. The next step depends on whether more of them are left on this node.",
	}
}

// facts is all that the rules know about a node.
type facts struct {
	*scan.Node
	Cluster
	unknown bool // the Node exists, and its kubelet does not report
	gone    bool // no Node has the name

	attachments []storage.Attachment
	// claimed and unclaimed hold the local volumes. Those that a pod waits for come first, and among equals, those that are
	// not kept.
	claimed, unclaimed []storage.LocalVolume
	findings           map[verdict.Reason]*storage.Finding // the first of each reason
}

func newFacts(n *scan.Node, cluster Cluster) *facts {
	f := &facts{
		Node:        n,
		Cluster:     cluster,
		unknown:     n.State == stuck.Unknown,
		gone:        n.State.IsGone(),
		attachments: slices.Clone(n.Attachments),
		findings:    map[verdict.Reason]*storage.Finding{},
	}
	hasClaim := func(v *storage.LocalVolume) bool { return v.Claim != "" && (v.ClaimListed || !f.Complete) }
	for _, v := range n.LocalVolumes {
		mayStay := n.Parked && v.Kept && !v.Awaited
		if f.unknown && hasClaim(&v) && !mayStay {
			f.claimed = append(f.claimed, v)
		}
	}
	for _, found := range n.Storage {
		if found.Kept && len(found.PendingPods) == 0 {
			continue
		}
		f.findings[found.Reason] = cmp.Or(f.findings[found.Reason], &found)
		switch a, v := found.Attachment, found.Volume; {
		case a != nil:
			f.attachments = append(f.attachments, *a)
		case v == nil:
		case hasClaim(v):
			f.claimed = append(f.claimed, *v)
		case !v.Kept:
			f.unclaimed = append(f.unclaimed, *v)
		}
	}
	rank := func(v storage.LocalVolume) (rank int) {
		if !v.Awaited {
			rank += 2
		}
		if v.Kept {
			rank++
		}
		return rank
	}
	slices.SortStableFunc(f.claimed, func(a, b storage.LocalVolume) int { return rank(a) - rank(b) })
	return f
}

// mayBeOn is false if the operator or the cloud provider has said with a taint that the machine is off, unless it shows a sign
// of life. The taint of node recovery does not say that, because a label can be its only proof.
func (f *facts) mayBeOn() bool {
	isDeclaredOff := f.unknown && (f.TaintedByHand || f.ShutDown)
	isOn := f.AgentRuns || f.RenamedTo != ""
	return isOn || !isDeclaredOff
}

// mustStayOn reports whether the count of Nodes shows that the cluster may depend on the machine.
func (f *facts) mustStayOn() bool { return f.MayServeAPI && f.mayBeOn() }

// majorityCheck returns what the operator must check before stopping the machine, or "" unless the steps for this Node can stop
// a member of the control plane. A taint does not excuse a terminating Node, because its steps end the machine for good.
func (f *facts) majorityCheck() string {
	isTerminating := !f.DeletionTime.IsZero()
	mayBeStopped := isTerminating || (f.State.IsDown() && f.mayBeOn())
	if !f.ControlPlane || !mayBeStopped {
		return ""
	}
	return checkMajority(f.Name)
}

func checkMajority(node string) string {
	return node + " is a member of the control plane, so if its machine is on, leave it on until you know that the other members work without it. " +
		"If the cluster uses etcd, etcd itself must show a healthy majority without this member, because a Ready Node can hide a dead one. "
}

// withMajorityCheck starts a step with the majority check, unless its rule has found a better place for that.
func (f *facts) withMajorityCheck(step *stuck.Step) *stuck.Step {
	if check := f.majorityCheck(); check != "" && step.Action != stuck.Untaint && !strings.Contains(step.Instruction+step.Expect, check) {
		step.Instruction = check + step.Instruction
	}
	return step
}

// repairOrStop offers the choice between two clauses, of which the second stops the machine.
func (f *facts) repairOrStop(repair, stop string) string {
	if check := f.majorityCheck(); check != "" {
		return repair + " if you can. " + check + "If that check passes, you can instead " + stop
	}
	return repair + ", or " + stop
}

// machine names the machine in a step that the operator takes by hand, where no command shows which one is meant.
func (f *facts) machine() string { return "the machine of " + f.Name }

func (f *facts) hasNoKubelet() bool { return f.unknown || f.gone }

func (f *facts) isOutOfService() bool { return f.unknown && f.Tainted }

// first returns the first element that matches, or nil.
func first[T any](all []T, matches func(T) bool) *T {
	if i := slices.IndexFunc(all, matches); i >= 0 {
		return &all[i]
	}
	return nil
}

// maxListedNames limits each list in the instruction of a step.
const maxListedNames = 10

func isDetachable(a storage.Attachment) bool { return !a.Terminating && !a.Kept }

func (f *facts) attachmentNames(matches func(storage.Attachment) bool) (names []string) {
	for _, a := range f.attachments {
		if matches(a) {
			names = append(names, a.Name)
		}
	}
	slices.Sort(names)
	return names
}

func isOverdue(p stuck.Pod) bool { return p.Overdue && !p.Held }

func tolerates(p stuck.Pod) bool { return !p.Terminating && !p.Evicted }

// hasReturned reports whether the pod is what an earlier deletion has produced, so that deleting it achieves nothing.
func hasReturned(p stuck.Pod) bool { return tolerates(p) && !p.Started && p.Attracted }

// isPinned reports whether the pod's controller puts each replacement on the node, whatever its taints are, and even if it is
// deleted. A finalizer can hold a pod long after its controller has changed.
func isPinned(p stuck.Pod) bool { return p.Pinned && !p.Held }

// onlyReturned reports whether deleting the Node is the next step, although it has pods. That also stops them from returning.
func (f *facts) onlyReturned() bool {
	deletable := f.unknown && f.DeletionTime.IsZero() && !f.Parked
	hasStorage := len(f.attachments)+len(f.claimed) > 0
	allReturned := len(f.Pods) > 0 && first(f.Pods, func(p stuck.Pod) bool { return !hasReturned(p) }) == nil
	return deletable && !hasStorage && allReturned
}
