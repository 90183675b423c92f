package advice

import (
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/diagnosis/stuck"
)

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
		if isRemovedIfNode(&item) && !item.IsLock {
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
		consequence = " The whole object would be deleted, together with everything that it owns."
	case deleted != "":
		state, noun = state+", or "+deleted, "state"
		consequence = " All of " + deleted + " would be deleted, together with everything that it owns."
	}
	if deleted != "" { // discovery misses some objects that stand for data
		consequence += " Keep any object that stands for a disk, other data or an address that you still need."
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

// forUnverifiedItems returns the sweeps that remove the node's unverified items, other than locks.
func (a *Adviser) forUnverifiedItems(node *scan.Node, name string) (steps []Advice) {
	for _, item := range a.itemsWithOwnSweep(node) {
		if isRemovedIfNode(item) && !item.IsLock {
			steps = append(steps, a.ownSweep(node, item, name))
		}
	}
	targets := sets.New[string]()
	for _, item := range node.Items {
		if isRemovedIfNode(&item) && !a.needsOwnSweep(&item) {
			targets.Insert(item.Target)
		}
	}
	if len(targets) > 0 {
		steps = append(steps, Advice{Text: "Review and confirm the removal:", Commands: a.sweepsOf(targets, name)})
	}
	return steps
}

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
		steps = append(steps, Advice{Text: "Generate a target for " + strings.Join(resources, ", ") + ", and then review and confirm the removal:", Commands: commands})
	}
	if len(others) > 0 {
		steps = append(steps, Advice{Text: "That sweep removes only this name. Other names have no Node either: " + strings.Join(others, ", ") +
			". The comments in a generated file list them, and say when you can remove them all at once."})
	}
	return steps
}

// forMentions returns the steps for the finalizers that name the node, and that no guess covers. Once the other nodes have
// removed their finalizers, nothing is left from which init could derive a pattern. It has no steps while the Node exists.
func (a *Adviser) forMentions(node *scan.Node, guesses []scan.Guess) (steps []Advice) {
	if !node.State.IsGone() {
		return nil
	}
	for _, mention := range node.Mentions {
		if mention.Finalizer != "" && mention.Terminating && !slices.ContainsFunc(guesses, func(g scan.Guess) bool { return g.Resource == mention.Resource }) {
			step := removeFinalizer(mention.String(), mention.Kubectl("patch")[1:], mention.Finalizer, mention.FinalizerIndex, "")
			steps = append(steps, Advice{Text: step.Instruction, Commands: []string{a.Kubectl(step.Args)}})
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
