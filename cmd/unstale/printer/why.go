package printer

import (
	"time"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/scan"
	"github.com/unstale/unstale/status/storage"
	"github.com/unstale/unstale/status/verdict"
)

// Why is the output of the why command.
type Why struct {
	Header
	Node string `json:"node"`
	// NodeCreated is zero if the Node does not exist.
	NodeCreated time.Time `json:"nodeCreated,omitzero"`
	// Targets lists the targets that have entries of the node.
	Targets []WhyTarget `json:"targets"`
	// Storage lists the storage objects that depend on the node and need attention.
	Storage []storage.Finding `json:"storage"`
	// References lists the objects that contain the name in other fields.
	References []scan.Reference `json:"references"`
	scan.Coverage
	Hints []Hint `json:"-"`
}

// WhyTarget holds the findings for one node in one target.
type WhyTarget struct {
	status.TargetReport
	// Advice has a line for each reason to keep an entry that the user can act on.
	Advice []string `json:"advice,omitempty"`
	// Agents is set if the entries are stale.
	Agents *AgentOutlook `json:"agents,omitempty"`
}

// AgentOutlook describes what the cluster's agents are doing about stale entries.
type AgentOutlook struct {
	// WillRemove is true only if nothing is known to prevent the removal.
	WillRemove bool   `json:"willRemove"`
	Message    string `json:"message"`
}

// WriteText writes these sections:
//   - whether the Node exists;
//   - the node's findings in each target;
//   - the storage and the other objects that refer to the node;
//   - what was and was not searched.
func (w *Why) WriteText(out *Buffer) {
	w.writeContext(out)
	if w.NodeCreated.IsZero() {
		out.Printf("Node %s does not exist.\n\n", Quote(w.Node))
	} else {
		out.Printf("Node %s exists. It was created at %s.\n\n", Quote(w.Node), w.NodeCreated.UTC().Format(time.RFC3339))
	}

	for _, target := range w.Targets {
		writeWhyTarget(out, &target)
	}
	if len(w.Storage) > 0 {
		writeStorage(out, w.Storage, len(w.Storage))
		out.Printf("\n")
	}
	if len(w.References) > 0 {
		out.Printf("Other fields that contain the name, which no target attributes to this node:\n")
		for _, reference := range w.References {
			out.Printf("  %s: %s\n", document.Printable(reference.Location), joinNames(reference.Fields))
		}
		out.Printf("\n")
	}

	otherObjects := len(w.Storage) + len(w.References)
	out.Printf("Found the name in %s and %s.\n", Count(len(w.Targets), "target"), Count(otherObjects, "other object"))
	writeCoverage(out, &w.Coverage)
	w.writeWarnings(out)
	writeHints(out, w.Hints)
}

// writeWhyTarget writes all findings of a target, the advice for them, and what the agents are going to do.
func writeWhyTarget(out *Buffer, target *WhyTarget) {
	listAll := func(*status.ResourceReport, *verdict.Finding) bool { return true }
	writeFindings(out, &target.TargetReport, listAll)
	for _, advice := range target.Advice {
		out.Printf("  %s\n\n", advice)
	}
	if target.Agents != nil {
		out.Printf("  Agents: %s\n\n", document.Printable(target.Agents.Message))
	}
}
