package printer

import (
	"github.com/unstale/unstale/status/storage"
	"github.com/unstale/unstale/status/verdict"
)

// maxStorageFindings limits the objects that a scan lists for each reason.
const maxStorageFindings = 10

// writeStorage lists up to limit objects for each reason. The findings must be sorted by reason.
func writeStorage(out *Buffer, findings []storage.Finding, limit int) {
	out.Printf("Found %s that you must resolve manually. unstale never deletes storage.\n", Count(len(findings), "storage object"))
	for len(findings) > 0 {
		first := findings[0]
		count := 1
		for count < len(findings) && findings[count].Reason == first.Reason {
			count++
		}

		help := verdict.LookupHelp(string(first.Reason))
		out.Printf("\n%s: %s\n", first.Reason, help.Meaning)
		for _, f := range findings[:min(count, limit)] {
			name := qualifiedName(f.Namespace, f.Name)
			out.Printf("  %s %s (node %s): %s\n", f.Kind, name, joinNames(f.Nodes), f.Message)
			if f.Claim != "" && f.Claim != name {
				out.Printf("    Claim: %s\n", f.Claim)
			}
			if len(f.PendingPods) > 0 {
				out.Printf("    Pending pods: %s\n", joinNames(f.PendingPods))
			}
		}
		if count > limit {
			out.Printf("  and %d more; use -o json to list all\n", count-limit)
		}
		out.Printf("  Next step: %s\n  See %s\n", help.Advice, first.HelpURL)
		findings = findings[count:]
	}
}
