// Package backend removes this node's connections to dead Service backends.
//
// The conntrack entry of a Service connection is on the client's node, and outlives the backend. A TCP client then hangs
// until it times out, and a UDP flow reaches the next pod that gets the backend's IP. An [Index] notices when an IP leaves the
// EndpointSlices, and a [Collector] removes its entries if the API server confirms that its pod is gone or has released the IP.
//
// Of the TCP connections, only established ones are removed, which resets the client when it next sends. A connection that
// is still being opened, or is already closing, keeps its entry. UDP has no such states, so all of its flows count.
// [Table.ReadDNAT] applies this rule, because only the table sees a connection's state.
package backend
