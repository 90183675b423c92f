// Package printer formats the results of unstale's commands. It sends no requests. JSON and YAML output is stable.
//
// Any name or message can come from an attacker. Callers need not escape them: Buffer and Sprintf escape every value, and
// Stream catches whatever is written without them.
package printer

import (
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/diagnosis/advice"
	"github.com/unstale/unstale/internal/phrase"
	"github.com/unstale/unstale/status"
)

// Format is a value of the --output flag.
type Format string

// Valid formats. Not every result supports Wide and Name.
const (
	Text Format = "text"
	JSON Format = "json"
	YAML Format = "yaml"
	Wide Format = "wide"
	Name Format = "name"
)

// IsStructured reports whether the format is JSON or YAML.
func (f Format) IsStructured() bool { return f == JSON || f == YAML }

// TextWriter is a result with a human-readable form.
type TextWriter interface {
	WriteText(out *Buffer)
}

// Print writes a result in the given format. Any format other than JSON and YAML selects text.
func Print(w io.Writer, format Format, result TextWriter) error {
	if format.IsStructured() {
		return Structured(w, format, result)
	}
	out := &Buffer{Width: terminalWidth(w), Color: IsTerminal(w) && os.Getenv("NO_COLOR") == ""} // see https://no-color.org
	result.WriteText(out)
	_, err := io.WriteString(unfiltered(w), out.String())
	return err
}

// Header starts the output of every command that reads a cluster.
type Header struct {
	metav1.TypeMeta `json:",inline"`
	// Context is the kubeconfig context. The server's URL is appended if there is no context, or if flags override it.
	Context       string `json:"context"`
	Namespace     string `json:"namespace,omitempty"`
	LabelSelector string `json:"labelSelector,omitempty"`
	// AgentConfigurations names the agents' configurations whose targets the command has added to the presets, as for --config.
	AgentConfigurations []string `json:"agentConfigurations,omitempty"`
	// Warnings describes limitations of the result.
	Warnings []string `json:"warnings,omitempty"`
}

// TypeOf returns the apiVersion and kind for structured output.
func TypeOf(kind string) metav1.TypeMeta {
	return metav1.TypeMeta{APIVersion: v1alpha1.GroupVersion.String(), Kind: kind}
}

func (h *Header) writeContext(out *Buffer) {
	h.writeContextLines(out, "")
	out.Printf("\n")
}

// writeContextLines says where the command has looked, and with which targets. suffix ends the first line.
func (h *Header) writeContextLines(out *Buffer, suffix string) {
	out.Printf("Context: %s", h.Context)
	if h.Namespace != "" {
		out.Printf(", namespace: %s", h.Namespace)
	}
	if h.LabelSelector != "" {
		out.Printf(", selector: %s", h.LabelSelector)
	}
	out.Printf("%s\n", suffix)
	if len(h.AgentConfigurations) > 0 {
		out.fill("", "Includes the agents' targets from "+strings.Join(h.AgentConfigurations, ", "), out.Width)
	}
}

func (h *Header) writeWarnings(out *Buffer) {
	for _, warning := range h.Warnings {
		out.Printf("Warning: %s\n", warning)
	}
}

// Hint is a suggested command.
type Hint struct {
	Description string
	Command     string
}

// DescribeRemoval returns the description of a suggested sweep, such as "Remove 3 entries".
func DescribeRemoval(r advice.Removal) string {
	count := Describe(r.Tally)
	if r.IsPartial {
		return "Remove the first " + count + ", and scan again"
	}
	return "Remove " + count
}

func writeHints(out *Buffer, hints []Hint) {
	var rows [][]any
	for _, hint := range hints {
		rows = append(rows, []any{hint.Description + ":", hint.Command})
	}
	if len(rows) > 0 {
		out.Printf("\n")
		out.Table(rows)
	}
}

// Quote makes a name unambiguous in a list: it quotes one that is empty, or has spaces or special characters.
func Quote(s string) string {
	quoted := strconv.Quote(s)
	needsEscaping := quoted != `"`+s+`"`
	if s == "" || needsEscaping || strings.Contains(s, " ") {
		return quoted
	}
	return s
}

// Describe returns a text such as "3 entries", "1 object" or "3 entries and 1 object".
func Describe(t status.Tally) string {
	switch {
	case t.Objects == 0:
		return phrase.Count(t.Entries, "entry")
	case t.Entries == 0:
		return phrase.Count(t.Objects, "object")
	}
	return phrase.Count(t.Entries, "entry") + " and " + phrase.Count(t.Objects, "object")
}

// maxSimilarLines is the number of similar lines above which only the first is shown, and the others are counted.
const maxSimilarLines = 3

// targetLine is a line about one of a target's objects. Lines are similar if they have the same target and kind of cause.
type targetLine struct {
	text, target, cause string
	isLock              bool
}

// combineSimilar returns the text to show for each line. Unless listAll is set, the first of many similar lines counts the others,
// whose text is then empty. It never combines locks, or lines without a target.
func combineSimilar(lines []targetLine, listAll bool) []string {
	type group struct{ target, cause string }
	counts, shown := map[group]int{}, map[group]bool{}
	for _, line := range lines {
		if line.target != "" && !line.isLock {
			counts[group{line.target, line.cause}]++
		}
	}
	texts := make([]string, len(lines))
	for i, line := range lines {
		switch g := (group{line.target, line.cause}); {
		case listAll || counts[g] <= maxSimilarLines:
			texts[i] = line.text
		case !shown[g]:
			shown[g] = true
			texts[i] = fmt.Sprintf("%s (and %d more like it in target %s; use -o wide)", line.text, counts[g]-1, line.target)
		}
	}
	return texts
}

func joinNames(names []string) string {
	const maxListedNames = 8
	return phrase.List(names, maxListedNames)
}
