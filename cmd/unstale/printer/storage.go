package printer

import (
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/storage"
	"github.com/unstale/unstale/status/verdict"
)

// maxStorageFindings limits the objects that a scan lists for each reason.
const maxStorageFindings = 10

// writeStorage writes the storage objects that need manual action, grouped by reason, with up to limit objects in each
// group. findings must be sorted by reason.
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

// writeStorageGroup writes the reason that the findings share, up to limit of them, and what to do about them.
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

// writeStorageFinding describes one storage object. It adds the related PersistentVolumeClaim, unless that is the object
// itself, and the pods that are pending because of it.
func writeStorageFinding(out *Buffer, f *storage.Finding) {
	name := qualifiedName(f.Namespace, f.Name)
	out.Printf("  %s %s (node %s): %s\n", f.Kind, document.Printable(name), joinNames(f.Nodes), document.Printable(f.Message))
	if f.Claim != "" && f.Claim != name {
		out.Printf("    Claim: %s\n", document.Printable(f.Claim))
	}
	if len(f.PendingPods) > 0 {
		out.Printf("    Pending pods: %s\n", joinNames(f.PendingPods))
	}
}
