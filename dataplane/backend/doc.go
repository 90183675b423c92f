// Package backend removes this node's connections to Service backends that no longer exist.
//
// The conntrack entry of a Service connection is on the client's node, and outlives the backend. A TCP client then hangs
// until it times out, and a UDP flow reaches the next pod that gets the backend's IP. An [Index] notices when an IP leaves the
// EndpointSlices, and a [Collector] removes its entries if the API server confirms that its pod is gone.
package backend
