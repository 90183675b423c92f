package printer

import (
	"slices"
	"strings"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/storage"
	"github.com/unstale/unstale/status/verdict"
)

// maxStorageFindings limits the objects that a scan lists for each reason.
const maxStorageFindings = 10

// writeStorage writes up to limit findings for each reason, with the next step. findings must be sorted by reason.
func writeStorage(out *Buffer, findings []storage.Finding, limit int) {
	if len(findings) > 0 {
		out.Printf("Found %s that you must resolve manually. unstale never deletes storage.\n", Count(len(findings), "storage object"))
	}
	for len(findings) > 0 {
		first := findings[0]
		count := slices.IndexFunc(findings, func(f storage.Finding) bool { return f.Reason != first.Reason })
		if count < 0 {
			count = len(findings)
		}
		help := verdict.LookupHelp(string(first.Reason))
		out.Printf("\n%s: %s\n", first.Reason, help.Meaning)
		for i := range min(count, limit) {
			writeStorageFinding(out, &findings[i])
		}
		if count > limit {
			out.Printf("  and %d more; use -o json to list all\n", count-limit)
		}
		out.Printf("  Next step: %s\n  See %s\n", help.Advice, first.HelpURL)
		findings = findings[count:]
	}
}

func writeStorageFinding(out *Buffer, f *storage.Finding) {
	name := strings.TrimPrefix(f.Namespace+"/"+f.Name, "/")
	out.Printf("  %s %s (node %s): %s\n", f.Kind, document.Printable(name), joinNames(f.Nodes), document.Printable(f.Message))
	if f.Claim != "" && f.Claim != name {
		out.Printf("    Claim: %s\n", document.Printable(f.Claim))
	}
	if len(f.PendingPods) > 0 {
		out.Printf("    Pending pods: %s\n", joinNames(f.PendingPods))
	}
}
