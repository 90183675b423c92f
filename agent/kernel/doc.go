// Package kernel removes stale entries for released pod IPs from the node's kernel tables. It supplies package scrub
// with pod state from the API server and the container runtime, and converts the results to metrics, Events and
// reports.
//
// Cleaner runs continuously in the agent. View provides a read-only snapshot for CLI commands.
package kernel
