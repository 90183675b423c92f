// Package agent and its subpackages are the process that runs on every node, including its node recovery. This package wires
// the components together, reloads their configuration, and shuts them down in order.
//
// Gossip, the election, the SweepReport, shutdown cleanup and the HTTP servers run for the lifetime of the process. The
// controller, node recovery and kernel scrubbing restart with each configuration, and the first two run only while this
// agent is elected.
package agent
