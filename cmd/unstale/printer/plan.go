package printer

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/tools/cache"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/internal/phrase"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/sweep"
)

// Plan is the output of the plan command, and the first output of sweep.
type Plan struct {
	Header
	Targets []status.TargetReport `json:"targets"`
	// PossiblyStale lists the forwarded connections whose backend nothing accounts for. Only kernel plan sets it.
	PossiblyStale []verdict.Forwarding `json:"possiblyStale,omitempty"`
	// ListPodIPs is a command that prints the IPs of all pods. It is required with PossiblyStale.
	ListPodIPs string `json:"-"`
	// OverLimit describes those of Warnings that the text may combine.
	OverLimit []sweep.OverLimit `json:"-"`
	// ShowAll includes live entries in the text, and combines no rows or warnings. Structured output is always complete.
	ShowAll bool   `json:"-"`
	Hints   []Hint `json:"-"`
}

// Print writes the plan in the given format. For Wide and Name, which scripts may parse, only the rows go to out.
func (p *Plan) Print(out, errOut io.Writer, format Format) error {
	var rows, footer Buffer
	switch format {
	case Wide:
		p.writeTable(&rows)
		p.writeFooter(&footer, true)
	case Name:
		p.writeNames(&rows)
		p.writeCombinedWarnings(&footer, false)
	default:
		return Print(out, format, p)
	}
	_, err := io.WriteString(out, rows.String())
	fmt.Fprint(errOut, footer.String())
	return err
}

// WriteText writes a table of the items that are not simply live, a summary, and the warnings.
func (p *Plan) WriteText(out *Buffer) {
	p.writeContext(out)
	var items []item
	for i := range p.Targets {
		items = append(items, itemsOf(&p.Targets[i])...)
	}
	if !p.ShowAll {
		items = slices.DeleteFunc(items, func(it item) bool { return it.IsRoutine() || it.Reason == verdict.NoNodeName })
	}
	writeItems(out, items, !p.ShowAll)
	p.writeFooter(out, false)
}

func (p *Plan) writeFooter(out *Buffer, wide bool) {
	if len(p.Targets) == 0 && len(p.Warnings) == 0 {
		out.Printf("No targets apply to this cluster.\n")
	} else if len(p.Targets) > 0 {
		out.fill("", summarize(p.Targets, len(p.PossiblyStale) > 0), out.Width)
	}
	writeMessages(out, p.Targets, wide)
	deletesObjects := func(t status.TargetReport) bool {
		return t.Kind == status.KindObjects && t.Mode == status.Enforce && t.Count(verdict.Remove) > 0
	}
	if slices.ContainsFunc(p.Targets, deletesObjects) {
		out.fillFrom(0, 0, "Deleting an object also deletes its dependents, which cannot be restored.", out.Width)
	}
	if slices.ContainsFunc(p.Targets, func(t status.TargetReport) bool { return t.Target == "conntrack" }) {
		out.fillFrom(0, 0, "This leaves out UDP streams that began without a backend, which can hang until you delete their conntrack entries.", out.Width)
	}
	p.writeCombinedWarnings(out, wide)
	p.writePossiblyStale(out)
	writeHints(out, p.Hints)
}

// writeCombinedWarnings combines the similar warnings of OverLimit, so that they cannot push the plan off the screen.
func (p *Plan) writeCombinedWarnings(out *Buffer, wide bool) {
	// Use the order of OverLimit, which has each target's worst warning first. Warnings loses that order if targets share a warning.
	var lines []targetLine
	overLimit := sets.New[string]()
	for _, o := range p.OverLimit {
		overLimit.Insert(o.Message)
		lines = append(lines, targetLine{text: o.Message, target: o.Target, cause: string(o.Kind), isLock: o.IsLock})
	}
	for _, warning := range p.Warnings {
		if !overLimit.Has(warning) {
			lines = append(lines, targetLine{text: warning})
		}
	}
	seen := sets.New[string]()
	for _, warning := range combineSimilar(lines, wide || p.ShowAll) {
		if warning != "" && !seen.Has(warning) {
			seen.Insert(warning)
			out.fill("Warning: ", warning, out.Width)
		}
	}
}

func (p *Plan) writePossiblyStale(out *Buffer) {
	if len(p.PossiblyStale) == 0 {
		return
	}
	paragraph := func(text string) {
		out.Printf("\n")
		out.fillFrom(0, 0, text, out.Width)
	}
	rows, ips := [][]any{{"  BACKEND", "PROTOCOL", "REACHED THROUGH", "CONNECTIONS"}}, sets.New[string]()
	for _, f := range p.PossiblyStale {
		rows = append(rows, []any{"  " + f.Backend.String(), f.Protocol, f.Destination, f.Connections})
		ips.Insert(f.Backend.Addr().String())
	}
	paragraph("This node forwards connections to these backends, but no EndpointSlice, local pod or local interface has their IP:")
	out.Table(rows)
	paragraph("They may be gone. That is a guess, because a Docker container, an outside server or a pod that has left its Service can look the same. " +
		"Make sure that the IP is not one of your containers or servers, and that this command shows no pod that still runs:")
	out.Printf("  %s | grep -wF -e %s\n", p.ListPodIPs, strings.Join(sets.List(ips), " -e "))
	paragraph("If you are sure that a backend is gone, remove its connections, as root on this node:")
	for _, f := range p.PossiblyStale { // the destination excludes direct connections to the backend
		out.Printf("  conntrack -D -p %s --orig-dst %s --orig-port-dst %d --reply-src %s --reply-port-src %d\n",
			f.Protocol, f.Destination.Addr(), f.Destination.Port(), f.Backend.Addr(), f.Backend.Port())
	}
	if len(p.PossiblyStale) >= verdict.MaxForwardingsPerIP {
		paragraph(fmt.Sprintf("Then run this plan again, because it lists at most %d rows for each IP.", verdict.MaxForwardingsPerIP))
	}
}

// summarize returns a line such as "3 deleted nodes: 3 entries, 1 object. Kept: 28 live, 4 blocked."
func summarize(targets []status.TargetReport, hasGuesses bool) string {
	var sum v1alpha1.Result
	nodes := sets.New[string]()
	var entries, objects, others, skipped int
	for _, target := range targets {
		sum.Merge(&target.Result)
		if target.Kind != status.KindEntries && target.Kind != status.KindObjects { // kernel entries, or failed Nodes
			others += int(target.Stale)
			continue
		}
		for f := range target.Findings() {
			switch {
			case f.Class != v1alpha1.Stale:
			case f.Reason == verdict.NotApproved:
				skipped += f.Entries
			case target.Kind == status.KindEntries:
				entries += f.Entries
				nodes.Insert(f.Key)
			case target.Kind == status.KindObjects:
				objects += f.Entries
				nodes.Insert(f.Key)
			}
		}
	}
	list := func(counts []int, texts ...string) string {
		var parts []string
		for i, n := range counts {
			if n > 0 {
				parts = append(parts, texts[i])
			}
		}
		return strings.Join(parts, ", ")
	}

	var text string
	if len(nodes) > 0 {
		text = phrase.Count(len(nodes), "deleted node") + ": " + list([]int{entries, objects}, phrase.Count(entries, "entry"), phrase.Count(objects, "object")) + ". "
	}
	if others > 0 {
		text += fmt.Sprintf("Stale: %d. ", others)
	}
	if hasGuesses {
		text += "Some connections are possibly stale. "
	}
	if sum.State.Failed() {
		text += "The plan is incomplete. "
	}
	text = cmp.Or(text, "Nothing to remove. ")
	kept := list([]int{int(sum.Live), int(sum.Blocked), int(sum.Unverified), skipped}, fmt.Sprint(sum.Live, " live"),
		fmt.Sprint(sum.Blocked, " blocked"), fmt.Sprint(sum.Unverified, " unverified"), fmt.Sprint(skipped, " skipped"))
	if kept != "" {
		text += "Kept: " + kept + "."
	}
	return strings.TrimSpace(text)
}

// writeMessages writes the errors and other messages of the targets. Unless wide is set, it only counts the targets whose
// resources are not installed, if there are several.
func writeMessages(out *Buffer, targets []status.TargetReport, wide bool) {
	isMissing := func(target status.TargetReport) bool {
		return target.State == status.NotInstalled && (target.Kind == status.KindEntries || target.Kind == status.KindObjects)
	}
	notInstalled := 0
	for _, target := range targets {
		if isMissing(target) {
			notInstalled++
		}
	}
	onlyCount := notInstalled > 1 && !wide

	firstWithMessage := map[string]string{}
	for _, target := range targets {
		message := target.Message
		hasNothingToSay := target.State == status.OK && message == ""
		isOnlyCounted := isMissing(target) && onlyCount
		if hasNothingToSay || isOnlyCounted {
			continue
		}
		if first := firstWithMessage[message]; first != "" && target.State.Failed() {
			message = "same error as " + first
		} else {
			firstWithMessage[message] = target.Target
		}
		if target.State != status.OK {
			message = strings.TrimSuffix(string(target.State)+": "+message, ": ")
		}
		out.fill(target.Target+": ", message, out.Width)
	}
	if onlyCount {
		out.fill("", fmt.Sprintf("%d of %d targets do not apply, because the cluster does not have their resources.", notInstalled, len(targets)), out.Width)
	}
}

func (p *Plan) writeTable(out *Buffer) {
	rows := [][]any{{"TARGET", "RESOURCE", "PATH", "NODE/IP", "VERDICT", "REASON", "MESSAGE"}}
	for _, target := range p.Targets {
		for _, it := range itemsOf(&target) {
			if !p.ShowAll && it.IsRoutine() {
				continue
			}
			object := cache.NewObjectName(it.resource.Namespace, it.resource.Name).String()
			rows = append(rows, []any{target.Target, object, it.Path, Quote(it.Key), verdictOf(&it.Finding), it.Reason, messageOf(&it.Finding)})
		}
	}
	out.Table(rows)
}

// writeNames writes the sorted node names or IPs that have a Remove verdict, once each.
func (p *Plan) writeNames(out *Buffer) {
	names := sets.New[string]()
	for _, t := range p.Targets {
		for f := range t.Findings() {
			if f.Verdict == verdict.Remove {
				names.Insert(f.Key)
			}
		}
	}
	for _, name := range sets.List(names) {
		out.Printf("%s\n", Quote(name))
	}
}

func verdictOf(f *verdict.Finding) string {
	switch {
	case f.Removed:
		return "Removed"
	case f.Reason == verdict.NotApproved:
		return "Skipped"
	}
	return string(f.Verdict)
}

func messageOf(f *verdict.Finding) string {
	if f.NotBefore.IsZero() {
		return f.Message
	}
	return f.Message + "; not before " + f.NotBefore.Format(time.RFC3339)
}
