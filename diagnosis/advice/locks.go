package advice

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/internal/phrase"
)

// controlPlaneIsComplete continues "check that". It is the first condition of every release, because the next holder of a lock
// like kured's reboots, and because without agents nothing shows whether a deleted Node was a member.
const controlPlaneIsComplete = "no member of the control plane has failed or awaits replacement, because another reboot could cost the majority"

// noBadUpdateAwaits continues "check that". It is about the next node and not the holder, so that withdrawing the update meets it.
const noBadUpdateAwaits = "no bad update awaits the next node, because the lock may be all that holds it back"

// WarningsFor returns a.Warnings, and those of the locks that enforcing agents could release, now or later. That includes the lock of a
// Node that is down, because the next step can be to delete it, and an unverified lock, because the agents may have seen its Node.
// It also warns of other stale state that they will remove.
func (a *Adviser) WarningsFor(node *scan.Node) []string {
	w := warnings(slices.Clone(a.Warnings))
	for _, item := range node.Items {
		isHolderLost := item.Class != v1alpha1.Live || node.State.IsDown()
		isLeftAlone := item.Kept || node.HasControlPlaneRole || !isNodeName(item.Key)
		if item.IsLock && isHolderLost && !isLeftAlone {
			a.warnOfRelease(&w, item.Target, item.Kind)
		}
		if !item.IsLock && item.Class == v1alpha1.Stale && !item.NeedsNodeFlag && a.isEnforced(item.Target) {
			w.add("the agents are about to remove this node's state themselves; if its Node was deleted by mistake, " +
				"restart its kubelet or pause the agents now; see " + verdict.DeletedByMistakeURL)
		}
	}
	return w
}

func (a *Adviser) isEnforced(target string) bool {
	return slices.ContainsFunc(a.Reports, func(report *v1alpha1.SweepReport) bool {
		t := report.Status.Target(target)
		return t != nil && t.Mode == v1alpha1.Enforce
	})
}

// warnOfRelease says how to stop the agents from releasing a lock, unless the cluster has none. kind is that of the object with the lock.
// It is a warning, because an urgent step hides the advice. It says "if", because the agents can have a renamed copy of the target.
func (a *Adviser) warnOfRelease(w *warnings, target, kind string) {
	if !a.HasNoAgents && !a.Target(target).ReportOnly {
		w.add(fmt.Sprintf("if agents enforce %s, they can release a deleted Node's lock without asking; to stop them, annotate its %s "+
			"with %s, which also hides it from the scan until you remove the annotation", a.Target(target).Argument, kind, keepSetting))
	}
}

// forLocks returns the advice for the node's locks, and for its stale items in other targets that need their own sweep. The
// unverified items of those targets are left to forUnverifiedItems. name is the one that the user has asked for.
//
// This advice comes before ForLeftovers checks for a sign of life. The removal rule has already judged the verified items, but
// an unverified lock needs that check here.
func (a *Adviser) forLocks(node *scan.Node, name string) (steps []Advice) {
	for _, item := range a.itemsWithOwnSweep(node) {
		switch {
		case !isRemovedIfNode(item):
			steps = append(steps, a.ownSweep(node, item, cmp.Or(item.NodeName, item.Key)))
		case item.IsLock && signOfLife(node) == "":
			steps = append(steps, a.ownSweep(node, item, name))
		}
	}
	if !hasLocksInStep(node) {
		steps = append(steps, a.forLocksOfDownNode(node)...)
	}
	return steps
}

// needsOwnSweep reports whether the item's target is swept apart from the others, because the user must check something first.
func (a *Adviser) needsOwnSweep(item *scan.Item) bool {
	return item.IsLock || a.Target(item.Target).SweptOnlyByName
}

// itemsWithOwnSweep returns, for each target that needs its own sweep, the first item that a sweep with --node would remove.
func (a *Adviser) itemsWithOwnSweep(node *scan.Node) (items []*scan.Item) {
	seen := sets.New[string]()
	for _, item := range node.Items {
		isRemovable := item.Class == v1alpha1.Stale || item.Reason == verdict.ControlPlaneLock || isRemovedIfNode(&item)
		if isRemovable && a.needsOwnSweep(&item) && !seen.Has(item.Target) {
			seen.Insert(item.Target)
			items = append(items, &item)
		}
	}
	return items
}

// ownSweep returns the sweep of the item's target for one name, under its conditions.
func (a *Adviser) ownSweep(node *scan.Node, item *scan.Item, name string) Advice {
	commands := a.sweepsOf(sets.New(item.Target), name)
	if item.IsLock {
		return Advice{Text: release(node, item, name), Commands: commands}
	}
	text := "A Node can be deleted while its machine reboots. Only if the machine is gone, and not rebooting, release " + item.RequiredArgument + ":"
	return Advice{Text: text, Commands: commands}
}

// releaseAfter numbers the conditions, each of which continues "check that", and ends with the release of what.
func releaseAfter(conditions []string, what string) string {
	var text strings.Builder
	for i, condition := range conditions {
		fmt.Fprintf(&text, "(%d) Check that %s. ", i+1, condition)
	}
	return text.String() + "Only then release " + what
}

// locksCannotWait reports whether the advice for a Node's locks has to come before the Node is deleted. Afterward, there may be no
// record that it was a member of the control plane, and the lock of a renamed host can look live.
func locksCannotWait(node *scan.Node) bool { return node.ControlPlane || node.RenamedTo != "" }

func hasLocksInStep(node *scan.Node) bool { return node.NextStep != nil && locksCannotWait(node) }

func hasBlockingLock(node *scan.Node) bool {
	return slices.ContainsFunc(node.Blocks, func(b stuck.Blocked) bool { return b.Lock })
}

// ExplainsLock reports whether the list of a node's leftovers should omit a lock, and leave its explanation to the advice.
func ExplainsLock(node *scan.Node, lock *scan.Item) bool {
	hasOwnStep := isRemovedIfNode(lock) || (lock.Reason == verdict.NodeExists && locksCannotWait(node))
	return hasOwnStep && hasBlockingLock(node)
}

// forLocksOfDownNode returns the advice for the locks that an existing Node blocks, which no sweep releases. It has no command,
// because the checks take time, and a command would then release the lock of whichever node holds it.
func (a *Adviser) forLocksOfDownNode(node *scan.Node) (locks []Advice) {
	isRenamed := node.RenamedTo != ""
	isStuck := isRenamed || hasBlockingLock(node)
	if !node.State.IsDown() || !isStuck {
		return nil
	}
	for _, item := range node.Items {
		if !item.IsLock {
			continue
		}
		lock := "the " + item.Lock().String()
		byHand := "delete that object if it still names " + item.Key
		if item.Path != "" {
			entry := cmp.Or(a.Target(item.Target).OnlyKey, "its entry")
			byHand = "edit that object, and remove " + entry + " from " + item.Path + " if it still names " + item.Key
		}
		var text string
		switch {
		case isRenamed && !node.MayServeAPI:
			conditions := []string{controlPlaneIsComplete, node.RenamedTo + " is Ready and needs no further restart"}
			text = "Unless the hostname is restored, the machine will never give up its lock. " + releaseAfter(conditions, lock+" by hand: "+byHand+".")
		case node.ControlPlane:
			text = "Keep " + lock + " until the machine of " + node.Name + " is repaired or replaced, " +
				"because the reboot of another member could cost the control plane its majority."
		case node.Ready.Reports() || node.AgentRuns:
			text = "Keep " + lock + ", and repair " + node.Name + ". Its machine is on, so it may still be using the lock."
		default:
			conditions := []string{
				controlPlaneIsComplete,
				"the lock's next holder would not fail in the same way, for example because of a bad update",
				"you want to keep the Node " + node.Name + ", which you will have to uncordon yourself after its repair",
			}
			text = releaseAfter(conditions, lock+" by hand: "+byHand+".")
		}
		locks = append(locks, Advice{Text: text})
	}
	return locks
}

// release returns the conditions for a sweep of a lock's target with --node=name. It names all of the node's locks there, because
// one sweep releases them together.
func release(node *scan.Node, item *scan.Item, name string) string {
	var locks []string
	for _, other := range node.Items {
		if other.Target == item.Target {
			locks = append(locks, "the "+other.Lock().String())
		}
	}
	membership := "If " + node.Name + " was a member, replace it first"
	if node.ControlPlane {
		membership = node.Name + " was a member, so replace it first"
	}
	conditions := []string{controlPlaneIsComplete + ". " + membership}
	if isRemovedIfNode(item) && !wasNode(node, name) {
		conditions = append(conditions, name+" was a node of this cluster. If not, someone may have taken the lock by hand, so ask them")
	}
	conditions = append(conditions, "the machine of "+node.Name+" is gone, and not rebooting", noBadUpdateAwaits)
	return releaseAfter(conditions, phrase.List(locks, maxListedNames)+":")
}
