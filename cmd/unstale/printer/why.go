package printer

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/duration"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/tools/cache"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/diagnosis/advice"
	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/internal/phrase"
	"github.com/unstale/unstale/status"
)

// ownedByNode holds the resources whose per-node objects Kubernetes deletes together with the Node.
var ownedByNode = sets.New("leases.coordination.k8s.io", "csinodes.storage.k8s.io")

// Why is the output of the why command: the result of a scan for one name.
type Why struct {
	Scan
	// Node is the name that the user asked for, which may be an alias.
	Node string `json:"node"`
	// Advice lists the steps that depend on something that only the user knows.
	Advice []advice.Advice `json:"advice,omitempty"`
	// Recovery says what node recovery is about to do to the Node.
	Recovery []*advice.Announcement `json:"recovery,omitempty"`
	// RecoveryDeletionTime is when node recovery last deleted a Node of this name, according to the history.
	RecoveryDeletionTime time.Time `json:"recoveryDeletionTime,omitzero"`
	// Again is the command that follows the node's next step.
	Again Hint `json:"-"`
}

// WriteText writes the state of the node, what refers to it and what was searched, and ends with the next step. If that is
// about the Node, its pods or its storage, only wide output also has the advice for the leftovers.
func (w *Why) WriteText(out *Buffer) {
	node := w.Nodes[0]
	deferred := node.NextStep != nil && !w.Wide
	// An operator may generate the selector from one of the objects that mention the name.
	urgent := deferred && node.BlocksWorkload() && node.NextStep.Action != stuck.ChangeSelector

	w.writeContext(out)
	w.writeState(out, node)
	if t := w.RecoveryDeletionTime; !t.IsZero() {
		out.fill("", fmt.Sprintf("According to the history, unstale's node recovery deleted a Node of this name at %s (%s ago).",
			t.UTC().Format(time.RFC3339), w.age(t)), out.Width)
		out.Printf("\n")
	}
	for _, announcement := range w.Recovery {
		writeAnnouncement(out, announcement, w.Now)
	}
	w.writeStuck(out, node)
	if !urgent {
		w.writeLeftovers(out, node, false)
	} else if count := countReferences(node); count > 0 {
		out.Printf("Its name is also in %s. For details, use -o wide.\n", phrase.Count(count, "object"))
	}
	for _, warning := range w.Warnings {
		out.fill("Warning: ", warning, out.Width)
	}
	writeCoverage(out, w.Result, true)
	if !urgent {
		writeHints(out, w.Hints)
	}
	if !deferred {
		w.writeAdvice(out)
	} else if !urgent && len(w.Advice) > 0 {
		out.Printf("\nMore advice follows after this step. To see it now, use -o wide.\n")
	}
	if node.NextStep != nil {
		out.Printf("\n")
		writeStep(out, node.NextStep)
		writeHints(out, []Hint{w.Again})
	}
}

// countReferences returns the number of objects that writeLeftovers lists.
func countReferences(node *scan.Node) int {
	objects := sets.New[scan.Object]()
	for _, item := range node.Items {
		if item.Reason != verdict.NodeExists || !ownedByNode.Has(item.Resource) {
			objects.Insert(item.Object)
		}
	}
	for _, mention := range node.Mentions {
		objects.Insert(mention.Object)
	}
	return len(objects)
}

func (w *Why) writeAdvice(out *Buffer) {
	var lines []targetLine
	for _, a := range w.Advice { // a preset's manual step is repeated for each object that it names
		lines = append(lines, lineOf(a.Item, a.Text))
	}
	for i, text := range combineSimilar(lines, w.Wide) {
		if text == "" {
			continue
		}
		out.Printf("\n")
		out.fillFrom(0, 0, text, out.Width)
		for j, command := range w.Advice[i].Commands {
			if j == 0 {
				out.Printf("\n")
			}
			out.Printf("  %s\n", command)
		}
	}
}

// writeStep puts the command on a line of its own, and never wraps it.
func writeStep(out *Buffer, step *stuck.Step) {
	out.fillFrom(0, 0, "Next step: "+step.Instruction, out.Width)
	if step.Command != "" {
		out.Printf("\n  %s\n", step.Command)
		if step.Expect != "" {
			out.Printf("\n")
		}
	}
	if step.Expect != "" {
		out.fillFrom(0, 0, step.Expect, out.Width)
	}
	if step.HelpURL != "" {
		out.Printf("%s\n", step.HelpURL)
	}
}

func (s *Scan) age(since time.Time) string {
	return duration.ShortHumanDuration(max(s.Now.Sub(since), 0))
}

func (s *Scan) writeNode(out *Buffer, node *scan.Node) {
	s.writeState(out, node)
	s.writeStuck(out, node)
	s.writeLeftovers(out, node, true)
}

func (s *Scan) writeState(out *Buffer, node *scan.Node) {
	name := Quote(node.Name)
	if len(node.Aliases) > 0 {
		name += " (also " + joinNames(node.Aliases) + ")"
	}
	var state string
	switch {
	case node.State == stuck.Deleted:
		state = "is deleted"
	case node.State == stuck.NotFound:
		state = "does not exist"
	case node.State == stuck.Unknown:
		state = "has been Unknown for " + s.age(node.Ready.Since) + ": its kubelet does not report"
	case node.State == stuck.NotReady:
		state = "has been NotReady for " + s.age(node.Ready.Since) + ": " + cmp.Or(strings.TrimSuffix(node.Ready.Message, "."), "its kubelet gives no reason")
	case node.Ready.Status == corev1.ConditionTrue:
		state = "exists, and has been Ready for " + s.age(node.Ready.Since)
	default:
		state = "exists, but no Ready condition was found"
	}
	out.fill("", "Node "+name+" "+state+".", out.Width)
	for _, taint := range node.Taints {
		out.fill("", "It has the taint "+taint+".", out.Width)
	}
	if !node.DeletionTime.IsZero() {
		out.fill("", "It has been terminating for "+s.age(node.DeletionTime)+", held by "+joinNames(node.Finalizers)+".", out.Width)
	}
	if others := s.ExistingNodes - 1; others > 1 && node.State.IsDown() {
		if s.ReadyNodes >= others {
			out.Printf("The other %d Nodes are Ready.\n", others)
		} else {
			out.Printf("It is one of %d Nodes that are not Ready, out of %d.\n", s.ExistingNodes-s.ReadyNodes, s.ExistingNodes)
		}
	}
	out.Printf("\n")
}

func writeList(out *Buffer, heading string, lines []string) {
	if len(lines) == 0 {
		return
	}
	out.fill("", heading, out.Width)
	for _, line := range lines {
		out.fill("  ", line, out.Width)
	}
	out.Printf("\n")
}

// writeStuck writes what the node blocks, and its pods and storage.
func (s *Scan) writeStuck(out *Buffer, node *scan.Node) {
	first := func(lines []string) []string {
		const maxListed = 10
		if s.Wide || len(lines) <= maxListed+1 {
			return lines
		}
		return append(lines[:maxListed], fmt.Sprintf("and %d more; use -o wide", len(lines)-maxListed))
	}
	var blocks, locks, pods, volumes []string
	for _, blocked := range node.Blocks {
		if blocked.Lock {
			locks = append(locks, blocked.String()+", which this node holds. "+cmp.Or(blocked.Impact, "No other node can take it."))
		} else {
			blocks = append(blocks, blocked.String())
		}
	}
	writeList(out, "Blocks:", append(first(blocks), locks...))

	for _, pod := range node.Pods {
		line := "Pod " + cache.NewObjectName(pod.Namespace, pod.Name).String() + ": " + pod.Message
		if len(pod.Finalizers) > 0 {
			line += " (" + joinNames(pod.Finalizers) + ")"
		}
		pods = append(pods, line)
	}
	for _, a := range node.Attachments {
		line := "Claim " + a.Claim + ": its volume is still attached"
		if a.Claim == "" || a.DetachError != "" {
			line = describeStorage("VolumeAttachment "+a.Name, a.Claim, a.Message)
		}
		volumes = append(volumes, line)
	}
	for _, v := range node.LocalVolumes {
		volumes = append(volumes, "Claim "+v.Claim+": its volume "+v.Name+" is local to this node")
	}
	writeList(out, "Stuck on the node:", append(first(pods), first(volumes)...))

	var lines []string
	for i, f := range node.Storage { // sorted by reason
		lines = append(lines, describeStorage(f.Kind+" "+cache.NewObjectName(f.Namespace, f.Name).String(), f.Claim, f.Message))
		if i+1 == len(node.Storage) || node.Storage[i+1].Reason != f.Reason {
			writeList(out, string(f.Reason)+": "+verdict.LookupHelp(string(f.Reason)).Meaning, first(lines))
			lines = nil
		}
	}
}

// writeLeftovers writes the node's entries and objects, and the other objects that mention it.
func (s *Scan) writeLeftovers(out *Buffer, node *scan.Node, withAdvice bool) {
	type group struct{ heading, advice string }
	inUse := group{heading: "These become stale once the Node is deleted:"}
	var lines []targetLine
	var groupOfLine []group
	for _, item := range node.Items {
		location := strings.TrimSuffix(item.Object.String()+", "+item.Path, ", ")
		if item.IsLock {
			if advice.ExplainsLock(node, &item) {
				continue
			}
			location = item.Lock().String()
		}
		g := group{headingOf(&item), item.Advice}
		if item.Reason == verdict.NodeExists {
			if ownedByNode.Has(item.Resource) {
				continue
			}
			target := item.Target
			if slices.ContainsFunc(s.Targets, func(t scan.Target) bool { return t.Name == item.Target && t.Mode != v1alpha1.Enforce }) {
				target += ", report only"
			}
			location += " (" + target + ")"
			if !item.Kept {
				g = inUse
			}
		}
		lines, groupOfLine = append(lines, lineOf(&item, location)), append(groupOfLine, g)
	}

	groups, locations := []group{inUse}, map[group][]string{} // what is in use comes first
	for i, location := range combineSimilar(lines, s.Wide) {
		if location == "" {
			continue
		}
		g := groupOfLine[i]
		if g != inUse && locations[g] == nil {
			groups = append(groups, g)
		}
		locations[g] = append(locations[g], location)
	}
	for _, g := range groups {
		if withAdvice && g.advice != "" {
			locations[g] = append(locations[g], g.advice)
		}
		writeList(out, g.heading, locations[g])
	}

	writeList(out, "Other objects that mention the name:", s.describeMentions(node.Mentions))
}

func headingOf(item *scan.Item) string {
	switch {
	case item.Reason == verdict.NodeExists && item.Kept:
		return "Because of an annotation, a sweep would keep these even after the Node is deleted:"
	case item.Class == v1alpha1.Stale && item.RequiredArgument != "" && item.NeedsNodeFlag:
		return "A sweep that names " + item.RequiredArgument + " and this node would remove:"
	case item.Class == v1alpha1.Stale && item.RequiredArgument != "":
		return "A sweep that names " + item.RequiredArgument + " would remove:"
	case item.Message == status.NodeGone:
		return "A sweep would remove:"
	case item.Class == v1alpha1.Stale:
		return "A sweep would remove (" + item.Message + "):"
	}
	return fmt.Sprintf("A sweep would keep (%s: %s):", item.Reason, item.Message)
}

// lineOf returns a line about an item, which may be nil. Unverified items share a heading, so their cause includes what a sweep
// with --node would decide.
func lineOf(item *scan.Item, text string) targetLine {
	if item == nil {
		return targetLine{text: text}
	}
	return targetLine{text: text, target: item.Target, cause: headingOf(item) + string(item.IfNode.Reason), isLock: item.IsLock}
}

// describeMentions returns a line for each mention, or one for all those of a resource that has many. They are sorted by resource.
func (s *Scan) describeMentions(mentions []scan.Mention) (lines []string) {
	counts := map[string]int{}
	for _, mention := range mentions {
		counts[mention.Resource]++
	}
	for i, mention := range mentions {
		line := mention.String()
		if mention.Terminating {
			line += " (terminating)"
		}
		if count := counts[mention.Resource]; count > maxSimilarLines && !s.Wide {
			if i == 0 || mentions[i-1].Resource != mention.Resource {
				lines = append(lines, fmt.Sprintf("%s and %d more of that kind; use -o wide", line, count-1))
			}
			continue
		}
		line += ": " + joinNames(mention.Fields)
		if len(mention.HeldBy) > 0 {
			line += "; held by " + joinNames(mention.HeldBy)
		}
		lines = append(lines, line)
	}
	return lines
}

// describeStorage puts the claim first, because that is the name that people know.
func describeStorage(object, claim, message string) string {
	if claim == "" || strings.HasSuffix(object, " "+claim) {
		return object + ": " + message
	}
	return "Claim " + claim + ": " + object + ", " + message
}
