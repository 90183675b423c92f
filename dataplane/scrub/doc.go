// Package scrub removes the kernel table entries of released pod IPs.
//
// A [Scrubber] sweeps each released IP after a grace period. A sweep reads the matching entries, queries the host, the
// container runtime and the API server for a current owner, and calls [Decide]. It logs and removes stale entries, then
// repeats the queries and restores any entry that is no longer confirmed stale. [Plan] and [Dump] are read-only.
package scrub
