// Package gossip lets the agents find each other, elect owners by rendezvous hashing, and send each other requests.
//
// Create a [Cluster] with [New] and start it with [Cluster.Run]. Pass [Cluster.Members] to [Owner] or [Rank] to elect
// the owner of a key, and use [Cluster.Subscribe] to learn when the result may have changed.
//
// The package builds on github.com/hashicorp/memberlist, which implements the SWIM protocol, and adds:
//
//   - A membership cache with non-blocking notifications, because memberlist runs callbacks under its lock.
//   - Periodic rejoins, about three per minute in the whole cluster, because memberlist does not heal partitions.
//   - Repeated announcements after a name conflict, so that a node can rejoin with a new IP.
//   - Encryption, message validation and memory limits; see the transport package.
//   - A fallback to TCP while UDP is blocked, also in the transport package.
//   - Responses to requests, because memberlist does not acknowledge user messages.
//   - Metrics and rate-limited warnings for failures that memberlist only logs; see [Problem].
//
// Membership is eventually consistent. A minority can take minutes to detect a partition, a stale push/pull can
// resurrect a dead member (memberlist#312), and any key holder can claim any name. Use ownership to avoid duplicate
// work, never for mutual exclusion.
package gossip
