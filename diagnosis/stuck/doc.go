// Package stuck finds Nodes that are not Ready, the pods that are stuck on any node, and the workloads that they
// block. Package advice tells an operator what to do about them.
//
// It never writes, and its findings are not items that a sweep could remove. The API cannot prove that a machine is off,
// so removing a pod or a Node could start a second copy of a process that still runs.
package stuck
