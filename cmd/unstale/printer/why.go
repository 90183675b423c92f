package printer

import (
	"fmt"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/util/duration"
	"k8s.io/client-go/tools/cache"

	"github.com/unstale/unstale/status/scan"
	"github.com/unstale/unstale/status/stuck"
	"github.com/unstale/unstale/status/verdict"
)

// Why is the output of the why command: the result of a scan for one name.
type Why struct {
	Scan
	// Node is the name that the user asked for, which may be an alias.
	Node string `json:"node"`
}

// WriteText writes the state of the node, what refers to it, and what was searched.
func (w *Why) WriteText(out *Buffer) {
	w.writeContext(out)
	for _, node := range w.Nodes {
		writeNode(out, node, w.Now)
	}
	w.writeWarnings(out)
	writeCoverage(out, w.Result, true)
	writeHints(out, w.Hints)
}

// writeNode writes everything that is known about a node, in paragraphs.
func writeNode(out *Buffer, node *scan.Node, now time.Time) {
	name, age := Quote(node.Name), duration.ShortHumanDuration(now.Sub(node.Since))
	if len(node.Aliases) > 0 {
		name += " (also " + joinNames(node.Aliases) + ")"
	}
	var state, nextStep string
	switch node.State {
	case stuck.Unknown:
		state = "has been Unknown for " + age + ": its kubelet does not report"
		nextStep = "Bring the machine back, or make sure that it is off and then taint and delete the Node. If it still runs, its pods " +
			"can run twice and corrupt their volumes. Node recovery can automate this."
	case stuck.Terminating:
		state = "has been terminating for " + age
		nextStep = "Check the controllers of the Node's finalizers. Removing a finalizer skips their cleanup, and can leave the machine running."
	case stuck.Replaced:
		state = "exists, but has pods whose addresses suggest an earlier Node of that name"
		nextStep = "Check that these pods are unreachable, and delete them so that their controllers replace them. They lose their emptyDir volumes."
	case stuck.Deleted:
		state = "is deleted"
		if len(node.Pods) > 0 {
			nextStep = "Kubernetes deletes these pods within about a minute. If they stay, make sure that the machine is off, " +
				"resolve any finalizers, and delete them. If it still runs, they can run twice."
		}
	case scan.Exists:
		state = "exists. It was created at " + node.Created.UTC().Format(time.RFC3339)
	default:
		state = "does not exist, and nothing shows that it ever did"
	}
	out.fill("", "Node "+name+" "+state+".", out.Width)
	if len(node.Finalizers) > 0 {
		out.fill("", "Its deletion waits for the finalizers "+joinNames(node.Finalizers)+".", out.Width)
	}
	out.Printf("\n")

	writeList := func(heading string, lines []string) {
		if len(lines) == 0 {
			return
		}
		out.fill("", heading, out.Width)
		for _, line := range lines {
			out.fill("  ", line, out.Width)
		}
		out.Printf("\n")
	}
	var blocks, stuckHere, mentions []string
	for _, blocked := range node.Blocks {
		blocks = append(blocks, blocked.String())
	}
	writeList("Blocks:", blocks)

	for _, pod := range node.Pods {
		line := "Pod " + cache.NewObjectName(pod.Namespace, pod.Name).String() + ": " + pod.Message
		if len(pod.Finalizers) > 0 {
			line += "; finalizers: " + joinNames(pod.Finalizers)
		}
		stuckHere = append(stuckHere, line)
	}
	for _, attachment := range node.Attachments {
		stuckHere = append(stuckHere, "VolumeAttachment "+attachment.Name+": "+attachment.Message+describeClaim(attachment.Claim))
	}
	writeList("Stuck on the node:", stuckHere)
	if nextStep != "" {
		out.fill("", "Next step: "+nextStep, out.Width)
		out.Printf("%s\n\n", stuck.HelpURL)
	}

	var lines []string
	for i, f := range node.Storage { // sorted by reason
		name := cache.NewObjectName(f.Namespace, f.Name).String()
		lines = append(lines, f.Kind+" "+name+": "+f.Message)
		if f.Claim != name {
			lines[len(lines)-1] += describeClaim(f.Claim)
		}
		if i+1 == len(node.Storage) || node.Storage[i+1].Reason != f.Reason {
			help := verdict.LookupHelp(string(f.Reason))
			writeList(string(f.Reason)+": "+help.Meaning, append(lines, "Next step: "+help.Advice, f.HelpURL))
			lines = nil
		}
	}

	var decisions []verdict.Decision
	locations := map[verdict.Decision][]string{}
	for _, item := range node.Items {
		decision := item.Verdict.Because(item.Reason, item.Message)
		if item.Verdict == verdict.Remove && !item.Removable {
			decision.Message += " (report only)"
		}
		if locations[decision] == nil {
			decisions = append(decisions, decision)
		}
		locations[decision] = append(locations[decision], strings.TrimSuffix(item.Object.String()+", "+item.Path, ", "))
	}
	for _, d := range decisions {
		if advice := verdict.LookupHelp(string(d.Reason)).Advice; d.Verdict == verdict.Keep && advice != "" {
			locations[d] = append(locations[d], "Next step: "+advice)
		}
		writeList(fmt.Sprintf("%s %s: %s", d.Verdict, d.Reason, d.Message), locations[d])
	}

	for _, mention := range node.Mentions {
		object := mention.String()
		if mention.Terminating {
			object += " (terminating)"
		}
		mentions = append(mentions, object+": "+joinNames(mention.Fields))
	}
	writeList("Other objects that mention the name:", mentions)
}

func describeClaim(claim string) string {
	if claim == "" {
		return ""
	}
	return ", claim " + claim
}
