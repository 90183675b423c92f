// Package api holds the types that all other folders share, and that appear in unstale's output.
//
// Package v1alpha1 defines the SweepReport. Package verdict defines the verdicts and their reasons.
package api
