package printer

import (
	"github.com/unstale/unstale/status/storage"
	"github.com/unstale/unstale/status/verdict"
)

// maxStorageFindings limits the objects that a scan lists for each reason.
const maxStorageFindings = 10

// writeStorage writes the storage objects that need manual action, grouped by reason. The limit caps the number of
// objects listed per group. The findings must be sorted by reason.
func writeStorage(out *Buffer, findings []storage.Finding, limit int) {
	if len(findings) > 0 {
		out.Printf("Found %s that you must resolve manually. unstale never deletes storage.\n", Count(len(findings), "storage object"))
	}
	for start := 0; start < len(findings); {
		end := start + 1
		for end < len(findings) && findings[end].Reason == findings[start].Reason {
			end++
		}
		writeStorageGroup(out, findings[start:end], limit)
		start = end
	}
}

// writeStorageGroup writes a group of findings that have the same reason. It writes the meaning of the reason, the
// findings, and the next step. The limit caps the number of findings listed.
func writeStorageGroup(out *Buffer, findings []storage.Finding, limit int) {
	first := &findings[0]
	help := verdict.LookupHelp(string(first.Reason))
	out.Printf("\n%s: %s\n", first.Reason, help.Meaning)

	for i := range min(len(findings), limit) {
		writeStorageFinding(out, &findings[i])
	}
	if len(findings) > limit {
		out.Printf("  and %d more; use -o json to list all\n", len(findings)-limit)
	}
	out.Printf("  Next step: %s\n  See %s\n", help.Advice, first.HelpURL)
}

// writeStorageFinding describes one storage object. It also names the related PersistentVolumeClaim, unless the object
// is that claim. Last, it lists the pods that the object keeps Pending.
func writeStorageFinding(out *Buffer, f *storage.Finding) {
	name := qualifiedName(f.Namespace, f.Name)
	out.Printf("  %s %s (node %s): %s\n", f.Kind, name, joinNames(f.Nodes), f.Message)
	if f.Claim != "" && f.Claim != name {
		out.Printf("    Claim: %s\n", f.Claim)
	}
	if len(f.PendingPods) > 0 {
		out.Printf("    Pending pods: %s\n", joinNames(f.PendingPods))
	}
}
