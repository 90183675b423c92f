// Package scan finds where custom resources have entries of nodes, although nobody has described them.
//
// It only reports. Some of these entries exist because their node is gone, some are history, and some of the names were
// never a node's. So a person looks at them, and says so in a configuration, before anything is removed.
//
//   - places.go: the rule, which finds the places in what objects say. Pure.
//   - find.go: reads the Nodes and the custom resources, one after the other.
package scan
