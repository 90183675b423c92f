// Package npm removes members from the sets of Azure Network Policy Manager (NPM), and restores them when a pod needs them.
//
// NPM is the writer of its sets: the component that fills them. It assumes that a member stays in place, and does not add a
// removed one again for the next pod with the same IP. A [Restorer] therefore saves a [Tombstone] before each removal, and
// restores the member when a pod that belongs in the set acquires the IP. [membershipCache] tells which pods belong in a set.
//
// Nothing can restore a member while the agent is stopped, so [Restorer.RestoreUnheld] first puts back the members that NPM may
// still count on. A restored member that no pod needs is revoked, which means that it is removed again; see [Revocations].
//
// This package does not decide what is stale. Package scrub does that, also for revocations, and keeps the tombstones on disk.
package npm
