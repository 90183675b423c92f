package printer

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/tools/cache"

	"github.com/unstale/unstale/agent/noderecovery"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/internal/phrase"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
)

// maxSimilarRows is the number of rows with the same target, action and reason above which they are combined.
const maxSimilarRows = 10

type item struct {
	verdict.Finding
	target   *status.TargetReport
	resource *status.ResourceReport
}

func itemsOf(target *status.TargetReport) []item {
	var items []item
	for i := range target.Resources {
		for _, f := range target.Resources[i].Findings {
			items = append(items, item{f, target, &target.Resources[i]})
		}
	}
	return items
}

// note explains the action. It is empty for an ordinary removal.
func (it *item) note() string {
	note := string(it.Reason) + ": " + messageOf(&it.Finding)
	if it.Verdict == verdict.Remove && it.target.Mode == status.Report {
		return note + " (not enforced)"
	}
	if it.Message == status.NodeGone {
		return ""
	}
	return note
}

// groupIntoRows returns the items of each row, with the kept ones last. A row is one node in one resource or, if combine
// is set, many similar ones. It never combines the resources whose deletion a removal completes.
func groupIntoRows(items []item, combine bool) [][]item {
	type key struct {
		target                       *status.TargetReport
		resource                     *status.ResourceReport
		action, reason, message, key string
	}
	keysOf := func(it *item) (own, similar key) {
		similar = key{target: it.target, action: verdictOf(&it.Finding), reason: string(it.Reason)}
		own = key{it.target, it.resource, similar.action, similar.reason, it.Message, it.Key}
		if it.target.Kind != status.KindEntries {
			own.key += " " + it.Path // the text of a kernel entry
		}
		if it.Reason == verdict.NodeNotFound {
			similar.message = it.Message
		}
		if it.Message == status.CompletesDeletion {
			similar.resource = it.resource
		}
		return own, similar
	}
	seen, similarRows := sets.New[key](), map[key]int{}
	for _, it := range items {
		if own, similar := keysOf(&it); !seen.Has(own) {
			seen.Insert(own)
			similarRows[similar]++
		}
	}

	var rows [][]item
	positions := map[key]int{}
	for _, it := range items {
		k, similar := keysOf(&it)
		if combine && similarRows[similar] > maxSimilarRows {
			k = similar
		}
		if _, ok := positions[k]; !ok {
			positions[k] = len(rows)
			rows = append(rows, nil)
		}
		rows[positions[k]] = append(rows[positions[k]], it)
	}
	slices.SortStableFunc(rows, func(a, b []item) int {
		if keepA, keepB := a[0].Verdict == verdict.Keep, b[0].Verdict == verdict.Keep; keepA && !keepB {
			return 1
		} else if keepB && !keepA {
			return -1
		}
		return strings.Compare(a[0].Key, b[0].Key)
	})
	return rows
}

// describeResource returns the RESOURCE cell of a row, and whether it counts resources instead of naming them.
func describeResource(row []item) (text string, counted bool) {
	first := row[0]
	resources := sets.New[*status.ResourceReport]()
	entries, noun := 0, "finalizer"
	for _, it := range row {
		resources.Insert(it.resource)
		entries += it.Entries
		if it.Path != document.FinalizersPath {
			noun = "entry"
		}
	}
	name := cache.NewObjectName(first.resource.Namespace, first.resource.Name).String()
	counted = len(resources) > 1

	switch kind := first.target.Kind; {
	case kind == noderecovery.Kind:
		return "Node (" + first.target.Target + ")", false
	case kind == status.KindObjects && counted:
		return fmt.Sprint(entries, " ", first.target.Resource), true
	case kind == status.KindObjects:
		return first.target.Resource.String() + " " + name, false // a kind such as Node would be ambiguous
	case kind == status.KindEntries && counted:
		return fmt.Sprintf("%s in %d %s", phrase.Count(entries, noun), len(resources), first.target.Resource), true
	case kind == status.KindEntries:
		return fmt.Sprintf("%s in %s %s", phrase.Count(entries, noun), cmp.Or(first.resource.Type.Kind, first.target.Target), name), false
	case len(row) > 1:
		return phrase.Count(entries, noun) + " in " + first.target.Target, true
	}
	return name + ": " + first.Path, false
}

// footnotes numbers the notes of a table, and holds those that have not been written yet.
type footnotes struct {
	numbers map[string]int
	pending Buffer
}

// add returns the mark that refers to a note, or "" if the note is empty. Equal notes share a number.
func (f *footnotes) add(note string, width int) string {
	if note == "" {
		return ""
	}
	if f.numbers[note] == 0 {
		number := len(f.numbers) + 1
		f.numbers[note] = number
		f.pending.fill(fmt.Sprintf("[%d] ", number), note, width)
	}
	return fmt.Sprintf(" [%d]", f.numbers[note])
}

// take returns the text of the notes that were added since the last call.
func (f *footnotes) take() string {
	text := f.pending.String()
	f.pending = Buffer{}
	return text
}

// itemCells is a line of the table of items. mark refers to the footnote of the action.
type itemCells struct{ node, action, mark, resource string }

// writeItems writes a table of node, action and resource. Footnotes hold the reasons, and the names of all nodes of a
// combined row. Nothing is truncated, because the user approves what is shown.
func writeItems(out *Buffer, items []item, combine bool) {
	if len(items) == 0 {
		return
	}
	keyNoun := "node"
	if items[0].target.Resource.Empty() && items[0].target.Kind != noderecovery.Kind {
		keyNoun = "IP" // a plan of kernel tables has no other targets
	}
	rows, notes := groupIntoRows(items, combine), footnotes{numbers: map[string]int{}}

	table := []itemCells{{strings.ToUpper(keyNoun), "ACTION", "", "RESOURCE"}}
	for _, row := range rows {
		keys := quotedKeys(row)
		node := keys[0]
		if len(keys) > 1 {
			node = phrase.Count(len(keys), keyNoun) + notes.add(strings.Join(keys, " "), cmp.Or(out.Width, screenWidth))
		}
		table = append(table, itemCells{node: node, action: verdictOf(&row[0].Finding)})
	}
	if names := notes.take(); names != "" { // the lists of names come first, so that they cannot push the table off the screen
		out.text.WriteString(names + "\n")
	}

	abridged := false
	for i, row := range rows {
		note, isExample := describeReason(row)
		resource, counted := describeResource(row)
		abridged = abridged || isExample || counted
		table[i+1].mark, table[i+1].resource = notes.add(note, out.Width), resource
	}
	writeItemCells(out, table)

	footer := notes.take()
	if abridged {
		footer += "Similar rows are combined. To list each one, use -o wide.\n"
	}
	out.Printf("\n")
	if footer != "" {
		out.text.WriteString(footer + "\n")
	}
}

func quotedKeys(row []item) []string {
	keys := sets.New[string]()
	for _, it := range row {
		keys.Insert(Quote(it.Key))
	}
	return sets.List(keys)
}

// describeReason returns the note of a row, and whether it applies only to some of the items.
func describeReason(row []item) (note string, isExample bool) {
	note = row[0].note()
	if slices.ContainsFunc(row, func(it item) bool { return it.note() != note }) {
		return "For example, " + note, true
	}
	return note, false
}

// writeItemCells aligns the columns. If they do not fit, each name gets a line of its own, above its rows.
func writeItemCells(out *Buffer, table []itemCells) {
	var nodeWidth, actionWidth, resourceWidth int
	for _, row := range table {
		nodeWidth = max(nodeWidth, len(row.node))
		actionWidth = max(actionWidth, len(row.action+row.mark))
		resourceWidth = max(resourceWidth, len(row.resource))
	}
	if out.Width > 0 && nodeWidth+actionWidth+resourceWidth+4 > out.Width {
		nodeWidth = len(table[0].node)
	}
	for i, row := range table {
		if len(row.node) > nodeWidth {
			if row.node != table[i-1].node {
				out.Printf("%s\n", row.node)
			}
			row.node = ""
		}
		out.Printf("%-*s  %s%-*s  ", nodeWidth, row.node, out.colorize(row.action), actionWidth-len(row.action), row.mark)
		out.fillFrom(nodeWidth+actionWidth+4, nodeWidth+actionWidth+4, row.resource, out.Width)
	}
}

// fill writes a prefix and a text, and starts an indented line before a word that would exceed width, unless that is 0.
func (b *Buffer) fill(prefix, text string, width int) {
	b.Printf("%s", prefix)
	b.fillFrom(len(prefix), 4, text, width)
}

func (b *Buffer) fillFrom(column, indent int, text string, width int) {
	for i, word := range strings.Split(text, " ") {
		if i > 0 && width > 0 && column+1+len(word) > width {
			column = max(min(indent, width-len(word)), min(indent, 4)) // a long name moves to the left
			b.Printf("\n%*s", column, "")
		} else if i > 0 {
			word = " " + word
		}
		b.Printf("%s", word)
		column += len(word)
	}
	b.Printf("\n")
}
