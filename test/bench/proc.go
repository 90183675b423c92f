package main

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
)

// readCPUTime returns the user and system time of a process, or 0 if it has exited.
func readCPUTime(pid int) time.Duration {
	const clockTick = 10 * time.Millisecond // USER_HZ is 100 on all architectures that Go supports
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0
	}
	// Skip the command name, which may contain spaces. utime and stime are fields 14 and 15 in proc(5).
	_, afterName, _ := strings.CutLast(string(stat), ")")
	fields := strings.Fields(afterName)
	user, _ := strconv.Atoi(fields[11])
	system, _ := strconv.Atoi(fields[12])
	return time.Duration(user+system) * clockTick
}

// Fields of /proc/PID/status.
const (
	currentRSS   = "VmRSS"
	peakRSS      = "VmHWM"
	anonymousRSS = "RssAnon"
	fileRSS      = "RssFile" // clean pages of the binary, which the kernel can drop
)

// readMemory returns one of those fields of a process in bytes, or 0 if it has exited.
func readMemory(pid int, field string) int64 {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, value, _ := strings.Cut(string(status), "\n"+field+":")
	var kib int64
	fmt.Sscan(value, &kib)
	return kib * 1024
}

// trackMemory polls readMemory in the background. The returned function stops the polling and returns the highest
// value. It must be called exactly once.
func trackMemory(pid int, field string, interval time.Duration) (stop func() int64) {
	result := make(chan int64)
	go func() {
		var highest int64
		for {
			highest = max(highest, readMemory(pid, field))
			select {
			case result <- highest:
				return
			case <-time.After(interval):
			}
		}
	}()
	return func() int64 { return <-result }
}

// readLoadAverage returns the system's load average over the last minute.
func readLoadAverage() string {
	data, _ := os.ReadFile("/proc/loadavg")
	load, _, _ := strings.Cut(string(data), " ")
	return load
}
