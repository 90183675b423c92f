package advice

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/status"
)

// Removal is a sweep that needs no decision by the user.
type Removal struct {
	// Args holds the arguments of the sweep.
	Args []string
	// Tally counts what it removes.
	status.Tally
	// IsPartial is true if more is stale, which the next scan offers to remove.
	IsPartial bool
}

// isSwept reports whether the Removal for the named targets includes the item. One with --node spares the targets of locks,
// because that flag would also release the lock of a control plane Node.
func (a *Adviser) isSwept(item scan.Item, targets []string, withNodeFlag bool) bool {
	if item.IsLock && withNodeFlag {
		return false
	}
	return item.Class == v1alpha1.Stale && !a.Target(item.Target).SweptOnlyByName && slices.Contains(targets, item.Target)
}

// forEachConfig calls remove with the targets of each Target.ConfigFlag, because a sweep takes only one configuration, and adds that
// flag to the result. mustNameTargets is true if the sweep could otherwise include the targets of another.
func (a *Adviser) forEachConfig(targets []string, remove func(targets []string, mustNameTargets bool) Removal) (removals []Removal) {
	byFlag := map[string][]string{}
	for _, name := range targets {
		flag := a.Target(name).ConfigFlag
		byFlag[flag] = append(byFlag[flag], name)
	}
	for _, flag := range slices.Sorted(maps.Keys(byFlag)) {
		removal := remove(byFlag[flag], flag != "" || len(byFlag) > 1)
		if flag != "" {
			removal.Args = append(removal.Args, flag)
		}
		removals = append(removals, removal)
	}
	return removals
}

// removeItems is forEachConfig for the targets of the nodes' items. It returns only the sweeps that remove something.
func (a *Adviser) removeItems(nodes []*scan.Node, remove func(targets []string, mustNameTargets bool) Removal) []Removal {
	targets := sets.New[string]()
	for _, node := range nodes {
		for _, item := range node.Items {
			targets.Insert(item.Target)
		}
	}
	return slices.DeleteFunc(a.forEachConfig(sets.List(targets), remove), func(r Removal) bool { return r.Total() == 0 })
}

// RemoveAll returns the sweeps for the stale items of a scan. Unless wide is true, each names at most 20 nodes.
func (a *Adviser) RemoveAll(result *scan.Result, wide bool) []Removal {
	return a.removeItems(result.Nodes, func(targets []string, mustNameTargets bool) Removal {
		var all Removal
		var needFlag, others []*scan.Node
		arguments := sets.New[string]()
		for _, node := range result.Nodes {
			swept := slices.DeleteFunc(slices.Clone(node.Items), func(item scan.Item) bool { return !a.isSwept(item, targets, item.NeedsNodeFlag) })
			if slices.ContainsFunc(swept, func(item scan.Item) bool { return item.NeedsNodeFlag }) {
				needFlag = append(needFlag, node)
			} else if slices.ContainsFunc(swept, func(item scan.Item) bool { return item.NodeName != "" }) {
				others = append(others, node)
			}
			for _, item := range swept {
				all.Add(item.Entries, item.Path == "")
				arguments.Insert(a.Target(item.Target).Argument)
			}
		}
		if mustNameTargets {
			all.Args = sets.List(arguments)
		}
		if len(needFlag) == 0 {
			return all
		}

		// --node also limits the sweep, so it has to name the other nodes too. Those go last, because a sweep removes the
		// evidence that a name was a Node.
		const maxNodes = 20
		nodes := slices.Concat(needFlag, others)
		if !wide {
			nodes = nodes[:min(len(nodes), maxNodes)]
		}
		removal := a.removeNamed(nodes, targets, mustNameTargets, func(item scan.Item) string { return item.NodeName })
		removal.IsPartial = removal.Tally != all.Tally
		return removal
	})
}

// RemoveNode returns the sweeps for the stale items of one node.
func (a *Adviser) RemoveNode(node *scan.Node) []Removal {
	nodes := []*scan.Node{node}
	return a.removeItems(nodes, func(targets []string, mustNameTargets bool) Removal {
		// Without an exact name, the key itself is safe to pass, because then only trusted targets have stale items.
		return a.removeNamed(nodes, targets, mustNameTargets, func(item scan.Item) string { return cmp.Or(item.NodeName, item.Key) })
	})
}

// removeNamed returns a sweep with --node. nameOf returns the value of that flag for an item, or "" to leave it out.
func (a *Adviser) removeNamed(nodes []*scan.Node, targets []string, mustNameTargets bool, nameOf func(scan.Item) string) (removal Removal) {
	const withNodeFlag = true
	arguments, flags, leavesItems := sets.New[string](), sets.New[string](), false
	for _, node := range nodes {
		for _, item := range node.Items {
			if target := a.Target(item.Target); a.isSwept(item, targets, withNodeFlag) && nameOf(item) != "" {
				arguments.Insert(target.Argument)
				flags.Insert("--node=" + nameOf(item))
				removal.Add(item.Entries, item.Path == "")
			} else if item.Class != v1alpha1.Live && !target.ReportOnly {
				leavesItems = true // the sweep would fail because of it, or trust a name that is only a guess
			}
		}
	}
	if leavesItems || mustNameTargets {
		removal.Args = sets.List(arguments)
	}
	removal.Args = append(removal.Args, sets.List(flags)...)
	return removal
}

func (a *Adviser) sweepsOf(targets sets.Set[string], node string) (commands []string) {
	sweep := func(targets []string, _ bool) Removal {
		return Removal{Args: append(slices.Sorted(slices.Values(a.arguments(targets))), "--node="+node)}
	}
	for _, removal := range a.forEachConfig(targets.UnsortedList(), sweep) {
		commands = append(commands, a.Sweep(removal.Args...))
	}
	return commands
}

func (a *Adviser) arguments(targets []string) (args []string) {
	for _, name := range targets {
		args = append(args, a.Target(name).Argument)
	}
	return args
}

// NodeToExplain returns the node that a scan suggests for why, or "".
func NodeToExplain(result *scan.Result) string {
	for _, node := range result.Nodes {
		// The holder of a lock can be any text, but the why command rejects a name that starts with a dash or has a slash.
		if node.NeedsAttention() && !strings.HasPrefix(node.Name, "-") && !strings.Contains(node.Name, "/") {
			return node.Name
		}
	}
	if len(result.BrieflyNotReady) > 0 {
		return result.BrieflyNotReady[0]
	}
	return ""
}

// LockToReview returns the first node with an item that only a sweep of its own can remove, or "". result must have been
// passed to Annotate.
func LockToReview(result *scan.Result) string {
	for _, node := range result.Nodes {
		if slices.ContainsFunc(node.Items, func(item scan.Item) bool { return item.RequiredArgument != "" && mayBeStale(item.Finding) }) {
			return node.Name
		}
	}
	return ""
}

// mayBeStale reports whether a finding is stale, or could be in a sweep that names its node.
func mayBeStale(f verdict.Finding) bool {
	return (f.Class == v1alpha1.Stale || f.Reason == verdict.UnknownName || f.Reason == verdict.ControlPlaneLock) && isNodeName(f.Key)
}

func lockHolders(report *status.TargetReport) []string {
	names := sets.New[string]()
	for f := range report.Findings() {
		if mayBeStale(f) {
			names.Insert(f.Key)
		}
	}
	return sets.List(names)
}

// GuessToReview returns a name that why accepts, from the guess with the most names, or "".
func GuessToReview(result *scan.Result) (example string) {
	most := 0
	for _, guess := range result.PossiblyStale {
		i := slices.IndexFunc(guess.Names, isNodeName)
		if i >= 0 && len(guess.Names) > most {
			example, most = guess.Names[i], len(guess.Names)
		}
	}
	return example
}

// AliasToReview returns an unverified name of the node other than the one that the user has asked for, or "".
func AliasToReview(node *scan.Node, name string) string {
	if item := first(node.Items, func(item scan.Item) bool { return item.Reason == verdict.UnknownName && item.Key != name }); item != nil {
		return item.Key
	}
	return ""
}

// IsHeld reports whether agents delay the removals of a target because of maxStale. A user can review and sweep them right away.
func IsHeld(result *v1alpha1.Result) bool { return result.State == v1alpha1.TooManyStale }

// HasLargeObjects reports whether a target has objects or entries that only a sweep can save and remove.
func HasLargeObjects(result *v1alpha1.Result) bool {
	return strings.Contains(result.Message, string(verdict.TooLargeForHistory))
}

// SweepOfTargets returns the arguments of a sweep of the agents' targets that match, or nil if none does. source is the value of
// --config for the agents, if that is known. presets has the preset of each built-in target.
func SweepOfTargets(report *v1alpha1.SweepReportStatus, matches func(*v1alpha1.Result) bool, source string, presets map[string]string) (args []string) {
	for _, target := range report.Targets {
		// Any agent can write the report, and must not add a flag to a command.
		if matches(&target.Result) && len(validation.IsDNS1123Label(target.Name)) == 0 {
			args = append(args, target.Name)
		}
	}
	// Even a target with a built-in name needs the agents' configuration, because it can be a copy that covers less.
	hasOwnTarget := slices.ContainsFunc(args, func(name string) bool { return presets[name] == "" })
	if hasOwnTarget || (len(args) > 0 && source != "") {
		args = append(args, "--config="+cmp.Or(source, "FILE"))
	}
	return args
}

// NodeWithoutAgent returns the first node whose agent is missing, or "". state is that of the report.
func NodeWithoutAgent(report *v1alpha1.SweepReportStatus, state v1alpha1.State) string {
	if state == v1alpha1.NoAgents || state == v1alpha1.AgentsUnreachable { // a missing agent then says little about its node
		return ""
	}
	for _, node := range slices.Sorted(maps.Keys(report.Nodes)) {
		if report.Nodes[node].Missing && isNodeName(node) {
			return node
		}
	}
	return ""
}

func isNodeName(name string) bool { return len(validation.IsDNS1123Subdomain(name)) == 0 }
