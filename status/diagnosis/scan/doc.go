// Package scan (unstable) reports which nodes cause trouble: dead Nodes, and what deleted ones have left behind.
//
// It keeps facts and guesses apart. A name is a deleted node only with evidence: a trusted target, a built-in object
// that is bound to it, or a SweepReport. What discovery finds in other custom resources is only possibly stale, because
// it may be intentional history, or may never have been a node name. The package never writes, and never reads Secrets.
package scan
