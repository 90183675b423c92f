// Package advice decides and words what an operator should do next about a node. It does no I/O.
//
//   - rules.go has the facts about a Node, its pods and its storage, and the order of the rules that apply to them.
//   - machines.go, pods.go, storage.go and finalizers.go have those rules by subject, with the text of their steps.
//   - leftovers.go has the advice for the node's entries and objects, in the order in which why prints it.
//   - locks.go has the steps that release a lock, and guesses.go those for state that only the user can call stale.
//   - hints.go chooses the sweeps and the nodes that the scan, why and status suggest.
//   - plan.go has the warnings and hints of a plan or a sweep, and coverage.go says what a command has left out.
//   - recovery.go announces what node recovery is about to do, and undo.go chooses the history and the objects that
//     undo uses, and warns of agents that would remove them again.
package advice
