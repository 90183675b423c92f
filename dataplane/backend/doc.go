// Package backend removes this node's connections to dead Service backends.
//
// The conntrack entry of a Service connection is on the client's node, and outlives the backend. A TCP client then hangs
// until it times out, and a UDP flow reaches the next pod that gets the backend's IP. An [Index] follows the EndpointSlices,
// and a [Collector] removes entries on two kinds of evidence:
//
//   - The IP has left the slices, and the API server confirms that its pod is gone or has released the IP.
//   - The backend does not serve, its Services have another, and it has stopped answering a TCP connection. This needs no pod,
//     so it also works while the backend's node is down.
//
// The first misses a backend that left while conntrack was unreadable for five minutes. For the second, a backend is an IP and a port. A
// client that has hung for long retransmits only every two minutes, so its reset can take that long.
//
// Removing an established TCP connection resets the client when it next sends. Removing an attempt to connect resets nobody, and
// lets the client's next SYN reach another backend. A connection in any other state keeps its entry, and all UDP flows count.
// [Table.ReadDNAT] applies this rule, because only the table sees a connection's state.
package backend
