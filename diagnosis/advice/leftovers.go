package advice

import (
	"cmp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/status/document"
)

const (
	keepSetting = document.KeepAnnotation + "=true"
	nextStep    = "Next step"
)

// Advice is a condition or an instruction, and the shell commands that follow from it.
type Advice struct {
	Text     string   `json:"text"`
	Commands []string `json:"commands,omitempty"`
	// Item is set if Text says what to do about that kept item, so that the output can combine similar advice. Such advice has no commands.
	Item *scan.Item `json:"-"`
}

// Adviser adds advice to the result of a scan. All functions are required.
type Adviser struct {
	// Target describes a target of the scan.
	Target func(name string) Target
	// Sweep, Init and Kubectl return shell commands for the cluster that was scanned.
	Sweep   func(args ...string) string
	Init    func(resource string) string
	Kubectl func(args []string) string
	// Quote quotes a word for a shell.
	Quote func(word string) string
	// Reports holds the SweepReports with a recent heartbeat.
	Reports []*v1alpha1.SweepReport
	// HasNoAgents is true if the cluster is known to have no SweepReport.
	HasNoAgents bool
	// Warnings says why running agents may be missing from Reports.
	Warnings []string
}

// Target is what advice needs to know about a target.
type Target struct {
	// Argument selects the target in a sweep.
	Argument string
	// ConfigFlag is set if a sweep covers the target only with this flag.
	ConfigFlag string
	// Preset and ManualStep are those of the target's preset, if it has one.
	Preset, ManualStep string
	// Impact is that of the preset with a target of this name, so that it also applies to an adapted copy.
	Impact     string
	ReportOnly bool
	// OnlyKey is set if the target covers a single key, such as one annotation.
	OnlyKey string
	// SweptOnlyByName is true if the target waits long, because the node might return.
	SweptOnlyByName bool
}

// Annotate sets the next step of each node and hung deletion, the advice for each item, and the impact of each lock.
func (a *Adviser) Annotate(result *scan.Result) {
	cluster := Cluster{Complete: result.Complete, HasNodeRecovery: a.hasNodeRecovery()}
	for _, n := range result.Nodes {
		n.NextStep = a.withCommand(NextStep(n, cluster))
		if hasLocksInStep(n) {
			for _, lock := range a.forLocksOfDownNode(n) {
				n.NextStep.Expect = strings.TrimSpace(n.NextStep.Expect + " " + lock.Text)
			}
		}
		for i := range n.Items {
			item, target := &n.Items[i], a.Target(n.Items[i].Target)
			item.Advice = a.forItem(n, item)
			if target.SweptOnlyByName {
				item.RequiredArgument = target.Argument
			}
			if j := slices.Index(n.Blocks, item.Lock()); j >= 0 && item.IsLock {
				n.Blocks[j].Impact = target.Impact
			}
		}
	}
	for i := range result.HungDeletions {
		d := &result.HungDeletions[i]
		d.NextStep = a.withCommand(forHungDeletion(d, result.Nodes))
	}
}

func (a *Adviser) withCommand(step *stuck.Step) *stuck.Step {
	if step != nil && len(step.Args) > 0 {
		step.Command = a.Kubectl(step.Args)
	}
	return step
}

// forItem returns the line that follows a kept item, or "".
func (a *Adviser) forItem(node *scan.Node, item *scan.Item) string {
	reason := cmp.Or(item.IfNode.Reason, item.Reason)
	advice, label := verdict.LookupHelp(string(reason)).Advice, nextStep
	if item.IsLock && reason == verdict.KeptByAnnotation { // without the annotation, agents may release the lock
		advice = "Find out why the lock was kept, such as a bad update. " +
			"Only once that is resolved, remove the annotation that keeps it, and run this command again."
	}
	target := a.Target(item.Target)
	isOtherName := item.Reason == verdict.UnknownName && item.IfNode.Reason == "" // unverified, and not the one that was asked for
	switch {
	case item.IsLock && reason == verdict.UnknownName && !isNodeName(item.Key):
		return nextStep + ": No Node can have this name, so someone has probably taken the lock by hand. Ask them to release it."
	case reason == verdict.ControlPlaneLock: // forLocks has its sweep
		return ""
	case item.Verdict != verdict.Keep || advice == "" || isOtherName:
		return ""
	case reason == verdict.UnknownName:
		return nextStep + ": Find out what wrote the name, because --node does not remove it. To silence it, annotate the object with " + keepSetting + "."
	case target.Preset == "":
	case target.ReportOnly && !slices.Contains([]verdict.Reason{verdict.AgentRunning, verdict.AgentWithoutNode, verdict.Unconfirmed}, reason):
		advice = scan.FillManualStep(target.ManualStep, a.Quote(item.Key), a.Quote(item.Name))
		fallthrough
	default:
		label += " (preset " + target.Preset + ")"
	}
	if item.IfNode.Reason != "" && !wasNode(node, item.Key) {
		label += ", if this was a node of this cluster"
	}
	return label + ": " + advice
}

// ForLeftovers returns the advice for a name that depends on what the user knows: that for kept items, for targets that wait
// long because the node might return, and for guesses. Only its start is labeled as the next step, and only if the node has no
// other. result must be that of a scan for the name, and have been passed to Annotate.
func (a *Adviser) ForLeftovers(result *scan.Result, name string) (all []Advice) {
	node := result.Nodes[0]
	// rest continues the label, with a colon or a qualifier.
	add := func(rest string, commands ...string) {
		label := nextStep
		if len(all) > 0 || node.NextStep != nil {
			label = "Later"
		}
		all = append(all, Advice{Text: label + rest, Commands: commands})
	}

	seen := sets.New("")
	for _, item := range node.Items {
		if !seen.Has(item.Advice) {
			seen.Insert(item.Advice)
			add(strings.TrimPrefix(item.Advice, nextStep) + " See " + item.Object.String() + " above.")
			all[len(all)-1].Item = &item
		}
	}
	for _, lock := range a.forLocks(node, name) {
		add(": "+lock.Text, lock.Commands...)
	}

	// Add new advice below this check, so that it is never given for state that a running machine is known to use.
	if sign := signOfLife(node); sign != "" {
		if node.State.IsGone() && node.NextStep == nil {
			add(": " + sign)
		}
		return all
	}

	deletions := forDeletions(node, result.HungDeletions)
	for _, deletion := range deletions {
		add(": "+deletion.Text, deletion.Commands...)
	}

	const silence = " To leave the object as it is and silence the scan, annotate it with " + keepSetting + "."
	var removable []scan.Guess
	for _, guess := range result.PossiblyStale {
		if guess.MayLoseData {
			add(": " + guess.Manual.Instruction + silence)
		} else {
			removable = append(removable, guess)
		}
	}
	guesses := slices.Concat(a.forUnverifiedItems(node, name), a.forGuesses(removable, name), a.forMentions(node, result.PossiblyStale))
	if len(guesses) > 0 {
		add(": " + question(node, name, removable) + silence)
		return append(all, guesses...)
	}

	isOnlyMentioned := len(node.Mentions) > 0 && len(deletions)+len(node.Items)+len(result.PossiblyStale) == 0
	if isOnlyMentioned && node.State.IsGone() && node.NextStep == nil {
		// There is nothing to silence: a mention alone needs no attention, and the annotation would hide later leaks in the object.
		// In a management cluster, the name never was a node of this cluster, and the entry can still be stale.
		edited, _ := objectsInQuestion(node, nil)
		add(": Only you can tell whether the product still needs its entry in " + edited + ". Go on only if it does not. " +
			"Check which cluster the entry is about: another one can have a node of the same name.")
		return append(all, a.editByHand(node.Mentions))
	}
	return all
}

// isLost reports whether no Node has the name, and nothing shows that its machine is on.
func isLost(node *scan.Node) bool { return node.State.IsGone() && signOfLife(node) == "" }

// signOfLife says why what mentions a node may be in use, or returns "".
func signOfLife(node *scan.Node) string {
	const leave = "Remove nothing by hand, because the state under this name may be in use. "
	switch {
	case node.RenamedTo != "":
		return leave + "The Node " + node.RenamedTo + " has a matching name or address, and its kubelet reports."
	case node.AddressOf != "":
		return leave + "It is an address of the Node " + node.AddressOf + ", which exists. Run this command for that Node."
	case node.AgentRuns:
		return leave + "The machine is on: its unstale agent is still running. " + registerOrStop(node.Name) +
			" Then run this command again in a few minutes. " + verdict.ReturnedNodeURL
	}
	return ""
}

func wasNode(node *scan.Node, name string) bool {
	return node.State == stuck.Deleted && name == node.Name
}

// isRemovedIfNode reports whether the item is unverified, and a sweep would remove it on the user's word that the name was a Node's.
func isRemovedIfNode(item *scan.Item) bool { return item.IfNode.Verdict == verdict.Remove }

// forDeletions returns the steps for the hung deletions in which no finalizer names the node. It has none while the Node exists.
func forDeletions(node *scan.Node, deletions []scan.HungDeletion) (steps []Advice) {
	if !node.State.IsGone() {
		return nil
	}
	for _, d := range deletions {
		hasNodeFinalizer := slices.ContainsFunc(node.Mentions, func(m scan.Mention) bool { return m.Object == d.Object && m.Finalizer != "" })
		if d.NextStep == nil || hasNodeFinalizer {
			continue
		}
		step := Advice{Text: d.NextStep.Instruction}
		if d.NextStep.Command != "" {
			step.Commands = []string{d.NextStep.Command}
		}
		steps = append(steps, step)
	}
	return steps
}
