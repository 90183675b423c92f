// Package npm adapts package scrub to the sets and ACLs of Azure Network Policy Manager (NPM).
//
// NPM adds a pod to sets for its namespace, labels and named ports, and on Windows adds the ACLs of its NetworkPolicies to its
// endpoint. [SetStrategy] and [ACLStrategy] tell which pods such an entry is meant for.
//
// NPM assumes that a set member stays in place, and does not add a removed one again for the next pod with the same IP. A
// [Restorer] therefore saves a [Tombstone] before each removal, and restores the member when a pod that belongs in the set
// acquires the IP.
//
// Nothing can restore a member while the agent is stopped, so [Restorer.RestoreUnheld] first puts back the members that NPM may
// still count on. A restored member that no pod needs is revoked, which means that it is removed again; see [FindRevocations].
//
// This package does not decide what is stale. Package scrub does that, also for revocations.
package npm
