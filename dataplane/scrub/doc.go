// Package scrub removes the kernel table entries of released pod IPs.
//
// A [Scrubber] sweeps each released IP after a grace period. A sweep reads the matching entries, queries the host, the
// container runtime and the API server for a current owner, and calls [Decide]. It logs and removes stale entries, then
// repeats the queries and restores any entry that is no longer confirmed stale. [Plan] is read-only.
//
// Each target declares its [Writer]. Unless the writer recreates entries for every sandbox, a removal first saves a
// tombstone, and the entry is restored when a pod that belongs in the table acquires the IP. A table for which that cannot
// be decided is report-only. See docs/concepts/kernel-tables.md for the guarantees.
package scrub
