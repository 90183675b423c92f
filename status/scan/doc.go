// Package scan heuristically detects per-node entries in custom resources that have no configured target.
//
// It never writes. An entry without a Node may be intentional history or may never have been a node name, so an
// operator must review the results and configure a target before anything is removed.
package scan
