package advice

import (
	"cmp"
	"slices"

	"github.com/unstale/unstale/status/storage"
	"github.com/unstale/unstale/status/stuck"
	"github.com/unstale/unstale/status/verdict"
)

// rules has an item for each row of the table in docs/troubleshooting/dead-nodes.md. A rule returns nil unless it applies.
//
// The order matters. The out-of-service taint frees pods and volumes in seconds, but only while the Node exists, and only a
// machine that is off makes it safe.
var rules = []func(*facts) *stuck.Step{
	untaint,
	repairMachine,
	checkRenamedHost,
	checkNetwork,
	taint,
	deleteToleratingPod,
	narrowToleration,
	releasePod,
	waitForPods,
	deleteAttachments,
	waitForDetach,
	deleteClaim,
	releaseNode,
	deleteNode,
	deleteEarlierPod,
	reselectNode,
	restoreLabels,
	deleteVolume,
}

// NextStep returns the step of the first rule that applies to a node, or nil if there is nothing to do. findings is the
// node's part of stuck.Result.Storage, and complete is stuck.Result.Complete.
func NextStep(n *stuck.Node, findings []storage.Finding, complete bool) *stuck.Step {
	f := newFacts(n, findings, complete)
	for _, rule := range rules {
		if step := rule(f); step != nil {
			return step
		}
	}
	return nil
}

// facts is all that the rules know about a node.
type facts struct {
	*stuck.Node
	complete bool // all pods and storage objects were read
	unknown  bool // the Node exists, and its kubelet does not report
	gone     bool // no Node has the name

	attachments []storage.Attachment
	detachable  []string // the attachments of a deleted node that are not kept, and whose detach has not been requested
	// claim is the first volume with a claim: one that is awaited, and among equals, one that is not kept.
	claim    storage.LocalVolume
	findings map[verdict.Reason]*storage.Finding // the first of each reason
}

func newFacts(n *stuck.Node, findings []storage.Finding, complete bool) *facts {
	f := &facts{
		Node:        n,
		complete:    complete,
		unknown:     n.State == stuck.Unknown,
		gone:        n.State == stuck.Deleted || n.State == stuck.NotFound,
		attachments: slices.Clone(n.Attachments),
		findings:    map[verdict.Reason]*storage.Finding{},
	}
	for _, v := range n.LocalVolumes {
		if f.unknown && (v.Awaited || !v.Kept || !n.Parked) {
			f.addClaim(v)
		}
	}
	for _, found := range findings {
		if found.Kept && len(found.PendingPods) == 0 {
			continue
		}
		f.findings[found.Reason] = cmp.Or(f.findings[found.Reason], &found)
		if a := found.Attachment; a != nil {
			f.attachments = append(f.attachments, *a)
			if !a.Terminating && !found.Kept {
				f.detachable = append(f.detachable, found.Name)
			}
		} else if found.Reason == verdict.PinnedToDeletedNode && found.Claim != "" {
			f.addClaim(storage.LocalVolume{Claim: found.Claim, Awaited: len(found.PendingPods) > 0, Kept: found.Kept})
		}
	}
	slices.Sort(f.detachable)
	return f
}

func (f *facts) addClaim(v storage.LocalVolume) {
	if c := f.claim; c.Claim == "" || (v.Awaited && !c.Awaited) || (v.Awaited == c.Awaited && c.Kept && !v.Kept) {
		f.claim = v
	}
}

// pod returns the first stuck pod that matches, or nil.
func (f *facts) pod(matches func(stuck.Pod) bool) *stuck.Pod {
	if i := slices.IndexFunc(f.Pods, matches); i >= 0 {
		return &f.Pods[i]
	}
	return nil
}

func tolerates(p stuck.Pod) bool { return !p.Terminating && !p.Evicted }

// hasReturned reports whether the pod is what an earlier deletion has produced, so that deleting it achieves nothing.
func hasReturned(p stuck.Pod) bool { return tolerates(p) && !p.Started && p.Attracted }

// onlyReturned reports whether deleting the Node is the next step, although it has pods. That also stops them from returning.
func (f *facts) onlyReturned() bool {
	return f.unknown && len(f.Pods) > 0 && f.pod(func(p stuck.Pod) bool { return !hasReturned(p) }) == nil &&
		len(f.attachments) == 0 && f.claim.Claim == "" && f.DeletionTime.IsZero() && !f.Parked
}
