// Package scrub removes the kernel table entries of released pod IPs.
//
// # Sweeps
//
// A pod releases an IP when it stops using it (see [podip.Release]), and a [Scrubber] sweeps the IP after a grace period.
//
// A sweep reads the matching entries from every [Target], makes live queries to the host, the container runtime and the API
// server for a current owner of the IP, and passes the results to [Decide]. It logs and removes the stale entries, then repeats
// the queries and restores any entry that is no longer confirmed stale. [Plan] makes the same decisions without removing anything.
// On some networks, no query shows a pod that is just starting, so putback.go restores its entries once the runtime lists it.
//
// decide.go has the rule that all entries share. Each kind of entry has a file with its own rules and queries: connection.go,
// peer.go, non_member.go, acl.go and set_member.go.
//
// # Writers and tombstones
//
// The [Writer] of a table is the component that fills it, such as a network policy agent. Some writers assume that their
// entries stay in place, and do not add a removed entry again for the next pod with the same IP. The Scrubber removes their
// entries through an [npm.Restorer], which saves a tombstone for each, and restores the entry when a pod needs it.
//
// # Journal
//
// The IPs of the node's pods and the tombstones are saved in a [journal.Dir], so that both survive an agent restart.
//
// See docs/reference/guarantees.md for the guarantees.
package scrub
