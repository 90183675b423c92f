//go:build !linux

package main

// readUsage always fails, because only Linux has /proc.
func readUsage(int) (u usage, ok bool) { return usage{}, false }

// readPeakRSS returns 0, which means unknown, because only Linux has /proc.
func readPeakRSS(int) int64 { return 0 }

// readLoadAverage returns a placeholder, because only Linux has /proc.
func readLoadAverage() string { return "unknown" }
