// Package undo saves undo records, in files or as the history in the cluster, and restores removed entries and objects from them.
//
// Records are untrusted: root on any node can add to the history, and undo usually runs with an administrator's
// credentials. A record therefore only selects among the writes that the caller's targets allow:
//
//   - Entries are added only at the paths of a target, only to the object that they were removed from, and never
//     replace existing data.
//   - Objects are created only if the caller opts in, and only if a target selects them. The caller must have a person
//     read each manifest that comes from the history.
//
// Use Read or ReadHistory to get records, NewPlan to determine the writes, and Plan.Apply once a user has reviewed them.
package undo
