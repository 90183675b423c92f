//go:build !linux

package main

import "context"

func (*demo) showScrub(context.Context) error {
	printStep("Scrub an ipset")
	printLine("Skipped: this step requires root on Linux.")
	return nil
}
