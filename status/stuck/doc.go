// Package stuck (unstable) finds dead Nodes, the pods of dead, deleted and replaced Nodes, and the workloads that they
// block.
//
// It never writes, and its findings are not items that a sweep could remove. The API cannot prove that a machine is off,
// so removing a pod or a Node could start a second copy of a process that still runs.
package stuck
