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
	// WhyWithAgentConfig is set if the agents have targets that the scan did not know. It is the command that includes them.
	WhyWithAgentConfig string
}

// Target is what advice needs to know about a target.
type Target struct {
	// Argument selects the target in a sweep.
	Argument string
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
		n.NextStep = a.withCommand(NextStep(&n.Node, n.Storage, cluster))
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
	target := a.Target(item.Target)
	isOtherName := item.Reason == verdict.UnknownName && item.IfNode.Reason == "" // unverified, and not the one that was asked for
	switch {
	case item.IsLock && reason == verdict.UnknownName && !isNodeName(item.Key):
		return nextStep + ": No Node can have this name, so someone has probably taken the lock by hand. Ask them to release it."
	case reason == verdict.ControlPlaneLock: // forTargets has its sweep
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
	locks, guesses := a.forTargets(node, name)
	if !hasLocksInStep(node) {
		locks = append(locks, a.forLocksOfDownNode(node)...)
	}
	removable := slices.DeleteFunc(slices.Clone(result.PossiblyStale), func(g scan.Guess) bool { return g.MayOwnStorage })
	guesses = append(guesses, a.forGuesses(removable, name)...)
	var releases []*stuck.Step
	silence := " To leave the object as it is and silence the scan, annotate it with " + keepSetting + "."
	sign := signOfLife(node)
	if sign != "" {
		guesses = nil
	}
	if isLost(node) {
		guesses = append(guesses, a.forMentions(node.Mentions, result.PossiblyStale)...)
		releases = forDeletions(result.HungDeletions, node.Mentions)
		if len(guesses)+len(releases)+len(node.Items)+len(result.PossiblyStale) == 0 && len(node.Mentions) > 0 && node.NextStep == nil {
			guesses = append(guesses, a.editByHand(node.Mentions))
			silence = "" // a mention alone needs no attention, and the annotation would hide later leaks in the object
		}
	}

	// rest continues the label, with a colon or a qualifier.
	add := func(rest string, commands []string) {
		label := nextStep
		if len(all) > 0 || node.NextStep != nil {
			label = "Later"
		}
		all = append(all, Advice{label + rest, commands})
	}
	mayHaveTarget := len(result.PossiblyStale) > 0 || (isLost(node) && len(node.Mentions) > 0)
	if a.WhyWithAgentConfig != "" && mayHaveTarget {
		add(": The agents may already have a target for this. Run the command again with their configuration:", []string{a.WhyWithAgentConfig})
		return all
	}
	seen := sets.New("")
	for _, item := range node.Items {
		if !seen.Has(item.Advice) {
			seen.Insert(item.Advice)
			add(strings.TrimPrefix(item.Advice, nextStep)+" See "+item.Object.String()+" above.", nil)
		}
	}
	for _, lock := range locks {
		add(": "+lock.Text, lock.Commands)
	}
	for _, step := range releases {
		var commands []string
		if step.Command != "" {
			commands = []string{step.Command}
		}
		add(": "+step.Instruction, commands)
	}
	if sign != "" && node.State.IsGone() && node.NextStep == nil {
		add(": "+sign, nil)
	}
	for _, guess := range result.PossiblyStale {
		if guess.MayOwnStorage && sign == "" {
			add(": "+guess.Manual.Instruction+silence, nil)
		}
	}
	if len(guesses) > 0 {
		add(": "+question(node, name, removable)+silence, nil)
	}
	return append(all, guesses...)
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
		return leave + "The machine is on: its unstale agent is still running. " + registerOrStop(node.Name) + " Then run this command again in a few minutes."
	}
	return ""
}

func wasNode(node *scan.Node, name string) bool {
	return node.State == stuck.Deleted && name == node.Name
}

// objectsInQuestion names the objects that the guesses of ForLeftovers would edit, and those that they would delete, because the
// node may also have entries that are certainly stale. At most one of the results is empty.
func objectsInQuestion(node *scan.Node, guesses []scan.Guess) (edited, deleted string) {
	toEdit, toDelete := sets.New[string](), sets.New[string]()
	add := func(object scan.Object, isWhole bool) {
		if isWhole {
			toDelete.Insert(object.String())
		} else {
			toEdit.Insert(object.String())
		}
	}
	for _, item := range node.Items {
		if item.IfNode.Verdict == verdict.Remove && !item.IsLock {
			add(item.Object, item.Path == "")
		}
	}
	for _, guess := range guesses {
		for _, object := range guess.Objects {
			add(object, guess.IsWholeObject)
		}
	}
	for _, mention := range node.Mentions {
		if mention.Finalizer != "" && mention.Terminating {
			toEdit.Insert(mention.String())
		}
	}

	list := func(objects sets.Set[string]) string {
		const maxListed = 3
		if len(objects) > maxListed { // a guess does not name all of its objects, so they cannot be counted
			return strings.Join(sets.List(objects)[:maxListed], ", ") + " and others"
		}
		return strings.Join(sets.List(objects), ", ")
	}
	switch {
	case len(toEdit)+len(toDelete) > 0:
		return list(toEdit), list(toDelete)
	case len(node.Mentions) == 1: // without a guess, the advice is to edit the mentions by hand
		return node.Mentions[0].String(), ""
	}
	return "the objects above", ""
}

// question returns what the operator must decide before acting on the guesses.
func question(node *scan.Node, name string, guesses []scan.Guess) string {
	edited, deleted := objectsInQuestion(node, guesses)
	state, noun := "its entry in "+edited, "entry"
	if wasNode(node, name) {
		state = "the entry of this deleted node in " + edited
	}
	var consequence string
	switch {
	case edited == "":
		state, noun = deleted, "object"
		consequence = " Also check that it owns no claim, because the whole object would be deleted, together with everything that it owns."
	case deleted != "":
		state, noun = state+", or "+deleted, "state"
		consequence = " Also check that no claim belongs to " + deleted + ", because the whole object would be deleted, together with everything that it owns."
	}

	text := "Only you can tell: was " + name + " a node of this cluster, and does the product still need " + state + "? "
	if name != node.Name {
		text += "This alias can also mean something else, such as a node pool. "
	}
	text += "Go on only if it was a node, and the " + noun + " is not needed."
	if wasNode(node, name) {
		text = "Only you can tell whether the product still needs " + state + ". Go on only if it does not."
	}
	return text + " Check that the " + noun + " belongs to this cluster: another cluster can have a node of the same name." + consequence
}

// forTargets returns the sweeps that must name the node: those of locks, and those that remove other unverified items.
func (a *Adviser) forTargets(node *scan.Node, name string) (locks, guesses []Advice) {
	seen, targets := sets.New[string](), sets.New[string]()
	for _, item := range node.Items {
		target := a.Target(item.Target)
		isGuess := item.IfNode.Verdict == verdict.Remove
		switch {
		case !isGuess && item.Class != v1alpha1.Stale && item.Reason != verdict.ControlPlaneLock:
		case !target.SweptOnlyByName && !item.IsLock:
			if isGuess {
				targets.Insert(target.Argument)
			}
		case !seen.Has(item.Target):
			seen.Insert(item.Target)
			byName := []string{a.Sweep(target.Argument, "--node="+name)}
			switch {
			case !isGuess:
				locks = append(locks, Advice{release(node, &item, ""), []string{a.Sweep(target.Argument, "--node="+cmp.Or(item.NodeName, item.Key))}})
			case !item.IsLock:
				guesses = append(guesses, Advice{release(node, &item, ""), byName})
			case signOfLife(node) == "":
				locks = append(locks, Advice{release(node, &item, name), byName})
			}
		}
	}
	if len(targets) > 0 {
		guesses = append(guesses, Advice{"Review and confirm the removal:", []string{a.Sweep(append(sets.List(targets), "--node="+name)...)}})
	}
	return locks, guesses
}

// ControlPlaneIsComplete continues "check that". It is the first condition of every release, because the next holder of a lock
// like kured's reboots, and because without agents nothing shows whether a deleted Node was a member.
const ControlPlaneIsComplete = "no member of the control plane has failed or awaits replacement, because another reboot could cost the majority"

// releaseAfter numbers the conditions, each of which continues "check that", and ends with the release of what.
func releaseAfter(conditions []string, what string) string {
	var text strings.Builder
	for i, condition := range conditions {
		fmt.Fprintf(&text, "(%d) Check that %s. ", i+1, condition)
	}
	return text.String() + "Only then release " + what
}

// hasLocksInStep reports whether the advice for a Node's locks belongs in its next step. It cannot wait until the Node is deleted,
// because nothing may then show that it was a member of the control plane, and the lock of a renamed host can look live.
func hasLocksInStep(node *scan.Node) bool {
	return node.NextStep != nil && (node.ControlPlane || node.RenamedTo != "")
}

// forLocksOfDownNode returns the advice for the locks that an existing Node blocks, which no sweep releases. It has no command,
// because the checks take time, and a command would then release the lock of whichever node holds it.
func (a *Adviser) forLocksOfDownNode(node *scan.Node) (locks []Advice) {
	isRenamed := node.RenamedTo != ""
	blocksLocks := isRenamed || slices.ContainsFunc(node.Blocks, func(b stuck.Blocked) bool { return b.Lock })
	if !node.State.IsDown() || !blocksLocks {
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
			conditions := []string{ControlPlaneIsComplete, node.RenamedTo + " is Ready and needs no further restart"}
			text = "Unless the hostname is restored, the machine will never give up its lock. " + releaseAfter(conditions, lock+" by hand: "+byHand+".")
		case node.ControlPlane:
			text = "Keep " + lock + " until the machine of " + node.Name + " is repaired or replaced, " +
				"because the reboot of another member could cost the control plane its majority."
		case node.Ready.Reports() || node.AgentRuns:
			text = "Keep " + lock + ", and repair " + node.Name + ". Its machine is on, so it may still be using the lock."
		default:
			conditions := []string{
				ControlPlaneIsComplete,
				"the lock's next holder would not fail in the same way, for example because of a bad update",
				"you want to keep the Node " + node.Name + ", which you will have to uncordon yourself after its repair",
			}
			text = releaseAfter(conditions, lock+" by hand: "+byHand+".")
		}
		locks = append(locks, Advice{Text: text})
	}
	return locks
}

// release returns the conditions for a sweep of the item's target. It names all of the node's locks there, because one sweep
// releases them together. unverified is the name that the sweep takes for a Node's on the user's word, or empty.
func release(node *scan.Node, item *scan.Item, unverified string) string {
	if !item.IsLock {
		return "A Node can be deleted while its machine reboots. Only if the machine is gone, and not rebooting, release " + item.RequiredArgument + ":"
	}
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
	conditions := []string{ControlPlaneIsComplete + ". " + membership}
	if unverified != "" && !wasNode(node, unverified) {
		conditions = append(conditions, unverified+" was a node of this cluster. If not, someone may have taken the lock by hand, so ask them")
	}
	conditions = append(conditions, "the machine of "+node.Name+" is gone, and not rebooting")
	return releaseAfter(conditions, phrase.List(locks, maxListedNames)+":")
}

// forGuesses returns the steps for the locations that discovery has found.
func (a *Adviser) forGuesses(guesses []scan.Guess, name string) (steps []Advice) {
	var resources, commands, others []string
	for _, guess := range guesses {
		switch {
		case guess.Manual != nil:
			advice := Advice{Text: guess.Manual.Instruction}
			for _, args := range guess.Manual.Commands {
				advice.Commands = append(advice.Commands, a.Kubectl(args))
			}
			steps = append(steps, advice)
		case !slices.Contains(resources, guess.Resource):
			file := "unstale-" + guess.Resource + ".yaml"
			resources = append(resources, guess.Resource)
			commands = append(commands, a.Init(guess.Resource)+" >"+a.Quote(file), a.Sweep("--config="+file, "--node="+name))
			if guess.OtherNames > 0 {
				others = append(others, fmt.Sprintf("%d in %s", guess.OtherNames, guess.Resource))
			}
		}
	}
	if len(resources) > 0 {
		steps = append(steps, Advice{"Generate a target for " + strings.Join(resources, ", ") + ", and then review and confirm the removal:", commands})
	}
	if len(others) > 0 {
		steps = append(steps, Advice{Text: "That sweep removes only this name. Other names have no Node either: " + strings.Join(others, ", ") +
			". The comments in a generated file list them, and say when you can remove them all at once."})
	}
	return steps
}

// forMentions returns the steps for the finalizers that name the node, and that no guess covers. Once the other nodes have
// removed their finalizers, nothing is left from which init could derive a pattern.
func (a *Adviser) forMentions(mentions []scan.Mention, guesses []scan.Guess) (steps []Advice) {
	for _, mention := range mentions {
		if mention.Finalizer != "" && mention.Terminating && !slices.ContainsFunc(guesses, func(g scan.Guess) bool { return g.Resource == mention.Resource }) {
			step := removeFinalizer(mention.String(), mention.Kubectl("patch")[1:], mention.Finalizer, mention.FinalizerIndex, "")
			steps = append(steps, Advice{step.Instruction, []string{a.Kubectl(step.Args)}})
		}
	}
	return steps
}

// forDeletions returns the steps for the hung deletions in which no finalizer names the node.
func forDeletions(deletions []scan.HungDeletion, mentions []scan.Mention) (steps []*stuck.Step) {
	for _, d := range deletions {
		if d.NextStep != nil && !slices.ContainsFunc(mentions, func(m scan.Mention) bool { return m.Object == d.Object && m.Finalizer != "" }) {
			steps = append(steps, d.NextStep)
		}
	}
	return steps
}

// editByHand returns the advice for mentions in which nothing looks stale. It has commands for the first few statuses, because
// a plain kubectl edit reports success, and drops the changes to a status.
func (a *Adviser) editByHand(mentions []scan.Mention) Advice {
	const maxCommands = 3
	advice := Advice{Text: "unstale recognizes no stale entries in the fields above, which may be history, or about another cluster. " +
		"If one is wrong, edit it by hand, and leave what it says about other nodes."}
	if slices.ContainsFunc(mentions, func(m scan.Mention) bool { return m.Terminating }) {
		advice.Text += fmt.Sprintf(" A custom resource that is terminating gets a step once it has waited for %.0f minutes.", stuck.LongTime.Minutes())
	}
	if slices.ContainsFunc(mentions, func(m scan.Mention) bool { return m.InStatus }) {
		advice.Text += " A status changes only if you pass --subresource=status to kubectl."
	}
	for _, mention := range mentions {
		// With status.nodeName, the whole object is about the node, and has no entry to remove.
		if mention.InStatus && !slices.ContainsFunc(mention.Fields, scan.IsRegisteredNodeField) && len(advice.Commands) < maxCommands {
			advice.Commands = append(advice.Commands, a.Kubectl(append(mention.Kubectl("edit"), "--subresource=status")))
		}
	}
	return advice
}
