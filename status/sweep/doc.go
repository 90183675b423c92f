// Package sweep finds and removes stale per-node state. Agents and the CLI share its Reconciler.
//
// An item is either all entries of one node in a shared resource, or one per-node object. A key is the unit of
// reconciliation: one shared resource, or all objects of a target. A hold is the delay of up to HoldDuration that
// applies when the target's maxStale is exceeded.
//
// An item is removed only if all of the following are true:
//
//   - The mode is Enforce, and no annotation, finalizer or owner protects the item.
//   - Its name is exactly that of a deleted Node, or the target is trusted.
//   - For a full grace period, no Node, alias or gossip member had that name, and no read found the item changed. A
//     relist restarts the period, and nothing is removed while the watch fails.
//   - Any maxStale hold has expired.
//   - A consistent list of Nodes agrees, which started after the period did, and ended within the last minute.
//   - A GET of the Node returned NotFound, and started at most 6s before the write's deadline.
//   - Its undo record has been written, an object's content has been saved, and the preconditions of the write hold.
//
// A hold whose deletions no agent has recorded covers only the items in the owner's memory, so further ones can wait for another hour.
//
// There are three ways in, which all read and classify items with read.go and decide.go:
//
//   - An agent calls [Reconciler.Reconcile], which waits (grace_period.go and hold.go) and then removes (batch.go).
//   - The scan calls [Reconciler.Inspect], which only reports (inspect.go).
//   - The sweep command builds a [Plan] for a user to approve, and executes it with a Reconciler (plan*.go).
//
// [ClearNodes] is apart from these: it removes the entries of agents that are shutting down, by a rule of its own (clear.go).
package sweep
