// Package status defines the types shared by the packages that remove per-node state from the API server: a Target
// describes what to clean, an Item is the unit of removal, and a TargetReport is the result of a sweep.
//
// Start reading at Reconciler.Reconcile in package sweep. It reads items through package entries or objects, and looks
// up their nodes in package liveness.
package status
