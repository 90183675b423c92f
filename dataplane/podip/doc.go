// Package podip tracks the IPs that a node's pods hold and release. A [Tracker] turns pod updates into [Release]
// records and can be restored from a [Checkpoint]. The package does no I/O and takes the time as an argument.
package podip
