//go:build !linux

package main

// Process statistics come from /proc, so they are unavailable on other platforms.

func readUsage(int) (u usage, ok bool) { return usage{}, false }
func readPeakRSS(int) int64            { return 0 }
func readLoadAverage() string          { return "unknown" }
