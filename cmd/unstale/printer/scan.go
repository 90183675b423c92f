package printer

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/internal/phrase"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
)

// The default output of a scan fits a screen of this size, together with the next prompt.
const (
	screenWidth  = 80
	screenHeight = 24
)

// nodesNotExamined follows an all-clear, because a scan reads only the API.
const nodesNotExamined = "The nodes themselves were not examined. To check their kernel tables, see: " +
	"https://github.com/unstale/unstale/blob/main/docs/concepts/kernel-tables.md"

// Scan is the output of the scan.
type Scan struct {
	Header
	*scan.Result
	// Wide lists everything instead of one screen.
	Wide  bool   `json:"-"`
	Hints []Hint `json:"-"`
	// Now is the time that ages refer to.
	Now time.Time `json:"-"`
}

// WriteText writes a row for each node that needs attention, followed by the guesses and by what was checked.
func (s *Scan) WriteText(out *Buffer) {
	s.writeContextLines(out, " ("+phrase.Count(s.ExistingNodes, "node")+")")

	nodes := slices.DeleteFunc(slices.Clone(s.Nodes), func(n *scan.Node) bool { return !s.Wide && !n.NeedsAttention() })
	footer := &Buffer{Width: out.Width}
	if i := slices.IndexFunc(nodes, func(n *scan.Node) bool { return n.NextStep != nil && n.NextStep.Action == stuck.CheckNetwork }); i >= 0 {
		footer.fill("", nodes[i].Outage+". Check the network.", out.Width)
	}
	s.writeBrieflyNotReady(footer)
	s.writeUnsuitedClaims(footer)
	s.writeGuesses(footer)
	s.writeHungDeletions(footer)
	s.writeWarnings(footer)
	switch checked := phrase.Count(len(s.Checked), "resource type"); {
	case len(nodes)+len(s.BrieflyNotReady)+len(s.UnsuitedClaims)+len(s.PossiblyStale)+len(s.HungDeletions)+len(s.NotChecked) > 0 || len(s.Checked) == 0:
		writeCoverage(footer, s.Result, s.Wide)
	case s.Namespace+s.LabelSelector != "": // a mistyped selector matches nothing
		footer.Printf("Checked %s, but only in the scope above, which has no findings.\n", checked)
		footer.fill("", nodesNotExamined, out.Width)
	default:
		footer.Printf("Checked %s. Nothing was found in them.\n", checked)
		footer.fill("", nodesNotExamined, out.Width)
	}
	writeHints(footer, s.Hints)

	if len(nodes) > 0 {
		rows := len(nodes)
		// The other lines are the heading, two empty ones, the prompt, and the count of the remaining nodes.
		if room := screenHeight - 5 - countLines(out.String()+footer.String()); !s.Wide && rows > room+1 {
			rows = min(max(room, 3), rows)
		}
		out.Printf("\n")
		s.writeTable(out, nodes[:rows])
		if rest := nodes[rows:]; len(rest) > 0 {
			noun := "more deleted node"
			for _, node := range rest {
				if node.State != stuck.Deleted {
					noun = "more node"
				}
			}
			if left, total := describeLeftovers(rest...); total > 0 {
				out.Printf("%s left %s.\n", phrase.Count(len(rest), noun), left)
			} else {
				out.Printf("%s.\n", phrase.Count(len(rest), noun))
			}
		}
		out.Printf("\n")
	}
	if s.Wide {
		for _, node := range nodes {
			s.writeNode(out, node)
			if node.NextStep != nil {
				writeStep(out, node.NextStep)
				out.Printf("\n")
			}
		}
	}
	out.text.WriteString(footer.String())
}

func (s *Scan) writeBrieflyNotReady(out *Buffer) {
	const heading = "Briefly not Ready: "
	names := s.BrieflyNotReady
	if len(names) == 0 {
		return
	}
	if s.Wide {
		out.fill("", heading+strings.Join(names, ", "), out.Width)
		return
	}
	names = slices.Clone(names)
	for i, name := range names {
		if out.Width > 0 {
			names[i] = withoutDomain(name)
		}
	}
	writeExamples(out, heading, names)
}

func (s *Scan) writeUnsuitedClaims(out *Buffer) {
	const maxListed = 2
	for i, c := range s.UnsuitedClaims {
		if i == maxListed && !s.Wide {
			out.Printf("The same goes for %s; use -o wide.\n", phrase.Count(len(s.UnsuitedClaims)-i, "more claim"))
			return
		}
		out.fill("", "No Node has "+c.Labels+", which claim "+c.Claim+" needs, so Pod "+c.Pod+" cannot start. Keep the claim, and add such a Node.", out.Width)
	}
}

func (s *Scan) writeHungDeletions(out *Buffer) {
	var names []string
	for _, d := range s.HungDeletions {
		if !s.Wide {
			names = append(names, d.String())
			continue
		}
		out.fill("", d.String()+" has been terminating for "+s.age(d.Since)+", held by "+joinNames(d.Finalizers)+".", out.Width)
		if d.NextStep != nil {
			writeStep(out, d.NextStep)
		}
		out.Printf("\n")
	}
	if len(names) > 0 {
		writeExamples(out, "Still terminating (see -o wide): ", names)
	}
}

// writeExamples writes as many of the first few names as fit on one line.
func writeExamples(out *Buffer, heading string, names []string) {
	const maxListed = 3
	for count := min(len(names), maxListed); ; count-- {
		listed, more := strings.Join(names[:count], ", "), ""
		if count < len(names) {
			more = fmt.Sprintf(" and %d more", len(names)-count)
		}
		room := len(listed)
		if out.Width > 0 {
			room = max(out.Width, screenWidth) - len(heading+more)
		}
		if len(listed) <= room || count == 1 {
			out.Printf("%s%s%s\n", heading, shorten(listed, room), more)
			return
		}
	}
}

// countLines returns the number of lines that text takes on a screen.
func countLines(text string) int {
	lines := 0
	for line := range strings.Lines(text) {
		lines += max(1, (utf8.RuneCountInString(line)-1+screenWidth-1)/screenWidth)
	}
	return lines
}

// The columns of the scan's table.
const nameColumn, stateColumn, leftColumn, blocksColumn = 0, 1, 2, 3

func (s *Scan) writeTable(out *Buffer, nodes []*scan.Node) {
	rows := [][]string{{"NODE", "STATE", "LEFT BEHIND", "BLOCKS"}}
	for _, node := range nodes {
		left, _ := describeLeftovers(node)
		rows = append(rows, []string{Sprintf("%s", node.Name), s.describeState(node), left, Sprintf("%s", describeBlocks(node))})
	}
	columns := blocksColumn
	if slices.ContainsFunc(nodes, func(n *scan.Node) bool { return len(n.Blocks) > 0 }) {
		columns++
	}
	if out.Width > 0 && !s.Wide {
		fitRows(rows, nodes, columns, max(out.Width, screenWidth))
	}

	table := make([][]any, len(rows))
	for i, row := range rows {
		for _, cell := range row[:columns] {
			table[i] = append(table[i], cell)
		}
	}
	out.Table(table)
}

func (s *Scan) describeState(node *scan.Node) string {
	switch {
	case node.State.IsDown():
		return string(node.State) + " for " + s.age(node.Ready.Since)
	case node.State == stuck.Terminating:
		return string(node.State) + " for " + s.age(node.DeletionTime)
	case node.State == stuck.Exists && node.Ready.Status == corev1.ConditionTrue:
		return "Ready"
	}
	return map[stuck.State]string{
		stuck.Deleted: "deleted", stuck.NotFound: "not found", stuck.OutOfService: "Ready, tainted", stuck.Replaced: "replaced?", stuck.Exists: "exists",
	}[node.State]
}

func describeBlocks(node *scan.Node) string {
	switch len(node.Blocks) {
	case 0:
		return "-"
	case 1:
		return node.Blocks[0].String()
	}
	return fmt.Sprintf("%s +%d", node.Blocks[0], len(node.Blocks)-1)
}

// fitRows shortens cells until the first columns fit a width. rows has the heading, followed by the row of each node. It gives
// up the domains of the names first, and then a part of the widest column.
func fitRows(rows [][]string, nodes []*scan.Node, columns, width int) {
	widths := make([]int, columns)
	fits := func() bool {
		total := 2 * (columns - 1)
		for column := range widths {
			widths[column] = 0
			for _, row := range rows {
				widths[column] = max(widths[column], utf8.RuneCountInString(row[column]))
			}
			total += widths[column]
		}
		return total <= width
	}
	if fits() {
		return
	}
	for _, row := range rows {
		row[nameColumn] = withoutDomain(row[nameColumn])
	}
	for !fits() {
		widths[stateColumn] = 0
		limit := slices.Max(widths) - 1
		for i, node := range nodes {
			row := rows[i+1]
			if len(row[leftColumn]) > limit {
				_, total := describeLeftovers(node)
				row[leftColumn] = fmt.Sprintf("%d in all", total)
			}
			if len(row[blocksColumn]) > limit { // the namespace and the name matter more than the kind
				row[blocksColumn] = strings.Replace(row[blocksColumn], node.Blocks[0].Kind+" ", "", 1)
			}
			row[nameColumn], row[blocksColumn] = shorten(row[nameColumn], limit), shorten(row[blocksColumn], limit)
		}
	}
}

// withoutDomain leaves an IP address whole.
func withoutDomain(name string) string {
	if short, domain, _ := strings.Cut(name, "."); strings.ContainsFunc(domain, func(r rune) bool { return r >= 'a' }) {
		return short + "…"
	}
	return name
}

// describeLeftovers returns a text such as "2 pods, 1 entry", and the sum of its numbers.
func describeLeftovers(nodes ...*scan.Node) (string, int) {
	counts := map[string]int{}
	for _, node := range nodes {
		counts["pod"] += len(node.Pods)
		counts["attachment"] += len(node.Attachments)
		counts["volume"] += len(node.LocalVolumes)
		for _, finding := range node.Storage {
			switch finding.Kind {
			case status.VolumeAttachments.Kind:
				counts["attachment"]++
			case status.PersistentVolumes.Kind:
				counts["volume"]++
			default:
				counts["claim"]++
			}
		}
		for _, item := range node.Items {
			switch item.Path {
			case "":
				counts["object"] += item.Entries
			case document.FinalizersPath:
				counts["finalizer"] += item.Entries
			default:
				counts["entry"] += item.Entries
			}
		}
		for _, mention := range node.Mentions {
			if mention.Terminating {
				counts["object"]++
			}
		}
	}

	var parts []string
	total := 0
	for _, noun := range []string{"pod", "attachment", "volume", "claim", "entry", "object", "finalizer"} {
		if counts[noun] > 0 {
			parts = append(parts, phrase.Count(counts[noun], noun))
			total += counts[noun]
		}
	}
	return cmp.Or(strings.Join(parts, ", "), "-"), total
}

func (s *Scan) writeGuesses(out *Buffer) {
	if len(s.PossiblyStale) == 0 {
		return
	}
	const heading = "Possibly stale, please review:"
	if s.Wide {
		out.Printf(heading + "\n")
		for _, guess := range s.PossiblyStale {
			out.Printf("  %s: %s\n", cmp.Or(guess.Object, guess.Resource), guess.Location)
			var names []string
			for _, name := range guess.Names {
				names = append(names, Quote(name))
			}
			out.fill("    ", strings.Join(names, ", "), out.Width)
		}
		out.Printf("\n")
		return
	}

	names := map[string]sets.Set[string]{} // by object or resource
	for _, guess := range s.PossiblyStale {
		where := cmp.Or(guess.Object, guess.Resource)
		names[where] = names[where].Union(sets.New(guess.Names...))
	}
	resources := slices.SortedFunc(maps.Keys(names), func(a, b string) int {
		return cmp.Or(cmp.Compare(len(names[b]), len(names[a])), cmp.Compare(a, b))
	})
	const maxListed = 3
	var parts []string
	for _, resource := range resources {
		parts = append(parts, fmt.Sprintf("%s (%s)", resource, phrase.Count(len(names[resource]), "name")))
	}
	out.fill("", heading+" "+phrase.List(parts, maxListed), out.Width)
}

// writeCoverage writes how many resources were read, and how many were not. With details, it names the latter.
func writeCoverage(out *Buffer, result *scan.Result, details bool) {
	if details {
		byReason := map[string][]string{}
		for _, n := range result.NotChecked {
			byReason[n.Reason] = append(byReason[n.Reason], n.Name)
		}
		for _, reason := range slices.Sorted(maps.Keys(byReason)) {
			out.fill("", fmt.Sprintf("Not checked (%s): %s", reason, strings.Join(byReason[reason], ", ")), out.Width)
		}
	}
	out.Printf("Checked %s", phrase.Count(len(result.Checked), "resource type"))
	if len(result.NotChecked) > 0 {
		out.Printf("; %d could not be read", len(result.NotChecked))
	}
	if details {
		out.Printf(".\n")
	} else {
		out.Printf(". For details, use -o wide.\n")
	}
}
