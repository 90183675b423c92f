// Package kernel runs kernel table cleanup inside the agent. It connects package scrub, which does not depend on
// Kubernetes clients, to the rest of the system.
//
// A [Cleaner] watches the node's pods, passes them to a scrub.Scrubber, and answers the Scrubber's live queries from the
// API server and the container runtime. The results of each sweep are converted to [Metrics], Events on the Node
// and target reports ([Report]).
//
// A [View] evaluates the same rules once, without removing anything, for "unstale kernel plan".
package kernel
