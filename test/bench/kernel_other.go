//go:build !linux

package main

// kernelBenchmarks is empty, because the kernel table benchmarks require Linux.
var kernelBenchmarks []benchmark
