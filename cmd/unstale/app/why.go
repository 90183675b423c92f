package app

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/scan"
	"github.com/unstale/unstale/status/stuck"
	"github.com/unstale/unstale/status/verdict"
)

func newWhyCommand(global *globalOptions) *cobra.Command {
	o := &scanOptions{targetOptions: targetOptions{globalOptions: global}}
	cmd := &cobra.Command{
		Use:   "why (NODE | node/NODE)",
		Short: "Explain what a node has left behind, and what to do next",
		Long: `Show the state of one node, the pods and storage that are stuck on it, the
verdict for each of its entries, and every other object that mentions its name.
For a node in trouble, print the one step to take next. Take it, and then run
this command again. For a name that is only possibly stale, print what to decide
and how to remove it. The command itself changes nothing.

The exit code is 1 if a target failed, or if no resource could be read.`,
		Example: `  unstale why worker-7
  unstale why node/worker-7 -o yaml`,
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE:              func(cmd *cobra.Command, args []string) error { return runWhy(cmd, trimNodePrefix(args[0]), o) },
	}
	o.addFlags(cmd)
	o.addSearchFlags(cmd)
	return cmd
}

// trimNodePrefix accepts node/NAME, nodes/NAME and no/NAME, as in kubectl.
func trimNodePrefix(arg string) string {
	resource, name, hasSlash := strings.Cut(arg, "/")
	if hasSlash && slices.Contains([]string{"node", "nodes", "no"}, strings.ToLower(resource)) {
		return name
	}
	return arg
}

func runWhy(cmd *cobra.Command, node string, o *scanOptions) error {
	if node == "" || strings.Contains(node, "/") {
		return usageErrorf("invalid node %q: must be NAME or node/NAME", node)
	}
	if strings.Contains(node, "…") {
		return usageErrorf("the scan has shortened this name to fit the terminal; to see it in full, run: %s | cat", cmd.Root().DisplayName())
	}
	c, err := o.connect(cmd, nil)
	if err != nil {
		return err
	}
	result, err := o.scan(c, node)
	if err != nil {
		return err
	}
	why := &printer.Why{Scan: o.newOutput(c, "Why", result), Node: node}

	// Without an exact name, the key itself is safe to pass, because then only trusted targets have stale items.
	if args, count := c.sweepOfNodes(result.Nodes, func(item scan.Item) string { return cmp.Or(item.NodeName, item.Key) }); count > 0 {
		why.Hints = append(why.Hints, c.newHint("Remove "+printer.Count(count, "item"), "sweep", args...))
	}
	isOtherName := func(item scan.Item) bool { return item.Reason == verdict.UnknownName && item.Key != node }
	if i := slices.IndexFunc(result.Nodes[0].Items, isOtherName); i >= 0 {
		why.Hints = append(why.Hints, c.newHint("Review another name", "why", result.Nodes[0].Items[i].Key))
	}
	why.Advice = c.advise(result, node)
	if step := result.Nodes[0].NextStep; step != nil {
		var omitted []string
		if step.Action == stuck.ReadEverything {
			omitted = []string{"namespace", "selector"}
		}
		why.Hints = slices.Insert(why.Hints, 0, printer.Hint{Description: "Then run again", Command: c.opts.suggestCommandWithout(c.cmd, omitted, "why", node)})
	}
	if err := printer.Print(cmd.OutOrStdout(), o.output, why); err != nil {
		return err
	}
	return c.checkCoverage(result)
}

// adviceFor returns the line that follows a kept item, or "".
func (c *cluster) adviceFor(item *scan.Item) string {
	reason := cmp.Or(item.IfNode.Reason, item.Reason)
	advice, label := verdict.LookupHelp(string(reason)).Advice, "Next step"
	target := c.target(item.Target)
	preset, _ := presetForTarget(target.Name)
	switch {
	case item.Verdict != verdict.Keep || advice == "" || (item.Reason == verdict.UnknownName && item.IfNode.Reason == ""):
		return ""
	case reason == verdict.UnknownName:
		return "Next step: Find out what wrote the name, because --node does not remove it. To silence it, annotate the object with " + keepSetting + "."
	case !target.FromPreset:
	case target.ReportOnly && !slices.Contains([]verdict.Reason{verdict.AgentRunning, verdict.AgentWithoutNode, verdict.Unconfirmed}, reason):
		advice = strings.NewReplacer("$NODE", shellQuote(item.Key), "$OBJECT", shellQuote(item.Name)).Replace(preset.ManualStep)
		fallthrough
	default:
		label += " (preset " + preset.Name + ")"
	}
	if item.IfNode.Reason != "" {
		label += ", if this was a node of this cluster"
	}
	return label + ": " + advice
}

const keepSetting = document.KeepAnnotation + "=true"

// advise returns the steps for a name that depend on what the user knows: those for guesses, and for targets that wait
// long because the node might return.
func (c *cluster) advise(result *scan.Result, name string) []printer.Advice {
	node := result.Nodes[0]
	sweep := func(args ...string) string { return c.opts.suggestCommand(c.cmd, "sweep", args...) }

	var locks, guesses []printer.Advice
	seen, targets := sets.New[string](), sets.New[string]()
	for _, item := range node.Items {
		target := c.target(item.Target)
		isGuess := item.IfNode.Verdict == verdict.Remove
		switch {
		case !isGuess && item.Class != v1alpha1.Stale:
		case !c.isSweptOnlyByName(target):
			if isGuess {
				targets.Insert(argumentFor(target))
			}
		case !seen.Has(target.Name):
			seen.Insert(target.Name)
			advice := printer.Advice{
				Text:     fmt.Sprintf("A Node can be deleted while its machine reboots. Only if the machine is gone, and not rebooting, release %s:", target.Name),
				Commands: []string{sweep(argumentFor(target), "--node="+cmp.Or(item.NodeName, item.Key))},
			}
			if isGuess {
				advice.Commands = []string{sweep(argumentFor(target), "--node="+name)}
				guesses = append(guesses, advice)
			} else {
				locks = append(locks, advice)
			}
		}
	}
	if len(targets) > 0 {
		command := sweep(append(sets.List(targets), "--node="+name)...)
		guesses = append(guesses, printer.Advice{Text: "Review and confirm the removal:", Commands: []string{command}})
	}

	guessed := sets.New[string]()
	for _, guess := range result.PossiblyStale {
		switch {
		case guess.Manual != nil:
			advice := printer.Advice{Text: guess.Manual.Instruction}
			for _, args := range guess.Manual.Commands {
				advice.Commands = append(advice.Commands, c.opts.suggestKubectl(c.cmd, args))
			}
			guesses = append(guesses, advice)
		case !seen.Has(guess.Resource):
			seen.Insert(guess.Resource)
			file := "unstale-" + guess.Resource + ".yaml"
			guesses = append(guesses, printer.Advice{
				Text: "Generate a target for " + guess.Resource + ", and then review and confirm the removal:",
				Commands: []string{
					c.opts.suggestCommand(c.cmd, "init", guess.Resource) + " >" + shellQuote(file),
					sweep("--config="+file, "--node="+name),
				},
			})
		}
		guessed.Insert(guess.Resource)
	}
	if node.State == stuck.Deleted || node.State == stuck.NotFound {
		// Once the other nodes have removed their finalizers, nothing is left from which init could derive a pattern.
		for _, mention := range node.Mentions {
			i := slices.IndexFunc(mention.Fields, func(field string) bool { return strings.HasPrefix(field, document.FinalizersPath) })
			if i >= 0 && mention.Terminating && !guessed.Has(mention.Resource) {
				guesses = append(guesses, printer.Advice{
					Text:     fmt.Sprintf("Remove %s of %s by hand. That skips its cleanup, and cannot be undone.", mention.Fields[i], mention.Object),
					Commands: []string{c.opts.suggestKubectl(c.cmd, mention.Kubectl("edit"))},
				})
			}
		}
		if len(guesses)+len(node.Items) == 0 && len(node.Mentions) > 0 && node.NextStep == nil {
			guesses = append(guesses, printer.Advice{
				Text: "unstale recognizes no stale entries in the fields above, which may be history, or about another cluster. If one is wrong, edit it by hand.",
			})
		}
	}
	if len(guesses) == 0 {
		return locks
	}

	question := "Next step: Only you can tell: was " + name + " a node of this cluster, and does the product still need its entry?"
	if name != node.Name {
		question += " This alias can also mean something else, such as a node pool."
	}
	question += " To keep the entry and silence the scan, annotate its object with " + keepSetting + ". Go on only if it was a node, and the entry is not needed."
	question += " Another cluster can have a node of the same name, so review the plan or the object for its entries, which must stay."
	return slices.Concat(locks, []printer.Advice{{Text: question}}, guesses)
}
