// Package scrub removes the kernel table entries of released pod IPs.
//
// A pod releases an IP when it stops using it (see [podip.Release]), and a [Scrubber] sweeps the IP after a grace period.
//
// A sweep reads the matching entries from every [Target], makes live queries to the host, the container runtime and the API
// server for a current owner of the IP, and passes the results to [Decide]. It logs and removes the stale entries, then repeats
// the queries and restores any entry that is no longer confirmed stale. [Plan] makes the same decisions without removing anything.
// On some networks, no query shows a pod that is just starting, so putback.go restores its entries once the runtime lists it.
//
// decide.go has the rule, and the order of its amendments. connection.go and peer.go add the rules for those two kinds of entries.
// All that depends on the component that fills a table is behind the interfaces of package writer.
//
// The IPs of the node's pods are saved in a [journal.Dir], so that their release is noticed after an agent restart.
//
// A plan differs from an agent's removals in a few ways. It can mark the entry of a starting pod, and count an entry with two released IPs
// twice. It keeps two kinds of entries that an agent which already enforces can remove, because a new agent would be too late for them: a
// connection from before the kernel recorded start times, and a peer's entry near the end of its window.
//
// docs/reference/guarantees.md lists the exceptions.
package scrub
