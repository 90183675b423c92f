//go:build !linux

package main

import "context"

// showScrub skips the ipset step of the demo, because only Linux has ipsets.
func (*demo) showScrub(context.Context) error {
	printStep("Scrub an ipset")
	printLine("Skipped: this step requires root on Linux.")
	return nil
}
