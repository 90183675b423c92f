// Package scan (unstable) summarizes the stale state in a cluster. It evaluates the configured targets, and heuristically detects
// per-node entries in all other custom resources. It also searches for the name of a single node.
//
// It never writes. An entry without a Node may be intentional history or may never have been a node name, so an
// operator must review the results and configure a target before anything is removed.
package scan
