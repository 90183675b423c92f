// Package podip tracks the IPs that a node's pods hold and release.
//
// A [Tracker] consumes pod updates and deletions, and produces a [Release] when an IP leaves a pod's status, or when the
// pod finishes, is deleted or loses its sandbox. A release is only evidence that entries may be stale: package scrub
// checks for a current owner before it removes anything. The Tracker's state can be saved as a [Checkpoint], so that IPs
// released while the agent is down are detected after a restart.
//
// The package does no I/O and takes the current time as an argument.
package podip
