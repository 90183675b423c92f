// Package netns creates Linux network namespaces for tests, benchmarks and the demo. It needs no external binaries.
package netns
