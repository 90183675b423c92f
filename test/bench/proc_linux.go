package main

import (
	"bytes"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
)

// clockTick is the unit of CPU times in /proc. USER_HZ is 100 on all architectures that Go supports.
const clockTick = 10 * time.Millisecond

// readUsage returns the cumulative CPU time and the current RSS of a running process. ok is false if they cannot be
// read.
func readUsage(pid int) (u usage, ok bool) {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return usage{}, false
	}
	return parseStat(stat, int64(os.Getpagesize()))
}

// parseStat parses the contents of /proc/PID/stat.
func parseStat(stat []byte, pageSize int64) (u usage, ok bool) {
	// Skip the first two fields. The second is the command name in parentheses, and may contain spaces and parentheses.
	fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
	if len(fields) < 22 {
		return usage{}, false
	}
	parseField := func(number int) int64 { // numbered as in proc(5); -1 if invalid
		n, err := strconv.ParseInt(string(fields[number-3]), 10, 64)
		if err != nil {
			return -1
		}
		return n
	}
	user, system, pages := parseField(14), parseField(15), parseField(24)
	if min(user, system, pages) < 0 {
		return usage{}, false
	}
	return usage{cpu: time.Duration(user+system) * clockTick, memory: pages * pageSize}, true
}

// readPeakRSS returns the peak RSS of a running process in bytes, or 0 if it cannot be read.
func readPeakRSS(pid int) int64 {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0
	}
	_, rest, _ := bytes.Cut(status, []byte("\nVmHWM:"))
	value, _, _ := bytes.Cut(rest, []byte(" kB\n"))
	kib, err := strconv.ParseInt(string(bytes.TrimSpace(value)), 10, 64)
	if err != nil {
		return 0
	}
	return kib << 10
}

// readLoadAverage returns the system's load average over 1, 5 and 15 minutes.
func readLoadAverage() string {
	data, err := os.ReadFile("/proc/loadavg")
	fields := strings.Fields(string(data))
	if err != nil || len(fields) < 3 {
		return "unknown"
	}
	return strings.Join(fields[:3], " ")
}
