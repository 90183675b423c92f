package scrub

// Writer describes the component that owns a table. It determines whether the table can be scrubbed, and whether removed
// entries need tombstones. The zero value is report-only.
type Writer struct {
	Behavior   Behavior
	Contents   Contents   // empty means ContentsPods
	Membership Membership // empty if there is no exact rule
}

// Behavior specifies when a writer recreates an entry that was removed without its knowledge.
type Behavior string

// Valid behaviors.
const (
	// PerSandbox means that the kernel or the writer recreates the entries for every new sandbox.
	PerSandbox Behavior = "PerSandbox"
	// Resyncing means that the writer periodically rebuilds the table and swaps it in.
	Resyncing Behavior = "Resyncing"
	// Caching means that the writer compares against its own cache, and never recreates the entry.
	Caching Behavior = "Caching"
)

// Contents specifies how policy rules use a table's entries, and therefore what a missing entry can cause.
type Contents string

// Valid contents.
const (
	// ContentsPods means that entries are pod IPs, used in any kind of rule. A missing entry can allow traffic, for example
	// by leaving a pod unprotected.
	ContentsPods Contents = "Pods"
	// ContentsAllowedPods means that entries are pod IPs, used only in allow rules. A missing entry can only block traffic.
	ContentsAllowedPods Contents = "AllowedPods"
	// ContentsCIDRs means that entries may also come from CIDR rules, which do not depend on any pod.
	ContentsCIDRs Contents = "CIDRs"
)

// ReportOnlyReason explains why the target cannot be scrubbed safely, or returns "" if it can. Removing an entry is safe
// only if the writer or the Scrubber gives the entry back to the next pod with the same IP.
func (t *Target) ReportOnlyReason() string {
	w := t.Writer
	_, restorable := t.Table.(SetStore)
	switch {
	case w.Contents == ContentsCIDRs:
		return "a pod's entry cannot be distinguished from a CIDR rule for the same IP"
	case w.Behavior == PerSandbox: // the writer recreates the entry
		return ""
	case w.Behavior != Resyncing && w.Behavior != Caching:
		return "its writer is not declared, so a removed entry may never be recreated"
	case !restorable:
		return "its writer does not recreate entries for each sandbox, and a saved value may be outdated when it is needed"
	case w.Membership != "": // the Scrubber can tell exactly which pods to restore the entry for
		return ""
	case w.Behavior == Caching:
		return "its writer never recreates a removed entry, and there is no membership rule to restore it by"
	case w.Contents != ContentsAllowedPods:
		return "a missing entry may leave a pod unprotected, and there is no membership rule to restore it by"
	}
	// A missing entry can only block traffic, and only until the writer's next resync.
	return ""
}

// needsTombstones reports whether the Scrubber must remember the entries that it removes from the target, in order to restore
// them for a later pod. That is the case if the target can be scrubbed, but its writer does not recreate entries for each sandbox.
func (t *Target) needsTombstones() bool {
	return t.Writer.Behavior != PerSandbox && t.ReportOnlyReason() == ""
}
