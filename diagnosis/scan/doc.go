// Package scan reports which nodes cause trouble: dead Nodes, and what deleted ones have left behind.
//
// It keeps facts and guesses apart. A name is a deleted node only with evidence: a trusted target, a built-in object
// that is bound to it, or a SweepReport. What discovery finds in other custom resources is only possibly stale, because
// it may be intentional history, or may never have been a node name. The package never writes, and never reads Secrets.
//
// Discovery has three stages:
//
//   - extract.go returns the possible node names of one object. object.go lists the ways in which an object names its node.
//   - tally.go records each name without a Node, together with the reasons why it may be correct.
//   - query.go has what each command asks of a tally, and the rules that reject a location.
//
// For init, survey.go also notes the fields that discovery leaves out, and ownership.go which owners a target can ignore.
package scan
