//go:build !linux

package main

import "context"

func (*demo) showDeadBackend(context.Context) error {
	printStep("Recover a hung connection")
	printLine("Skipped: this step requires root on Linux.")
	return nil
}
