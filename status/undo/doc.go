// Package undo writes undo files, and restores removed entries and objects from those files or from the logs of agents.
//
// Records are untrusted: root on any node controls that node's log, and undo usually runs with an administrator's
// credentials. A record therefore only selects among the writes that the caller's targets allow:
//
//   - Entries are added only at the paths of a target, only to the object that they were removed from, and never
//     replace existing data.
//   - Objects are created only if the caller opts in, and only if a target selects them.
//
// Use Read to parse records, NewPlan to determine the writes, and Plan.Apply once a user has reviewed them.
package undo
