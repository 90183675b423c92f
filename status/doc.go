// Package status and its subpackages remove the entries and objects that deleted nodes leave behind in the API server.
//
// This package defines their shared types: a Target describes what to clean, an Item is the unit of removal, and a
// TargetReport is the result of a sweep.
//
// Start reading at Reconciler.Reconcile in package sweep. It reads items through package entries or objects, and looks
// up their nodes in package liveness.
package status
