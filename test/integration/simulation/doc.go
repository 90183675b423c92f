// Package simulation tests controllers and whole agents on the fake clock of testing/synctest, against a fake API
// server and with real memberlist over an in-memory network.
//
// UNSTALE_SEEDS sets the number of runs of each randomized test. A seed fixes the injected faults, but not goroutine
// scheduling or jitter, so use -count to reproduce a failure. With the race detector, the randomized tests run two
// seeds, and the longest scenarios are skipped.
package simulation
