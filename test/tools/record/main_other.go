//go:build !linux

// Command record is only supported on Linux.
package main

import "log"

func main() { log.Fatal("record: only supported on Linux") }
