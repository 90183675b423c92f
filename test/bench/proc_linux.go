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

// parseStat returns the CPU time and the RSS in the contents of /proc/PID/stat. ok is false if a field is missing or
// is not a number.
func parseStat(stat []byte, pageSize int64) (u usage, ok bool) {
	// Field numbers, as in proc(5).
	const (
		stateField = 3
		utimeField = 14
		stimeField = 15
		rssField   = 24
	)
	// The command name precedes the state. It is in parentheses, and may itself contain spaces and parentheses.
	nameEnd := bytes.LastIndexByte(stat, ')')
	fields := bytes.Fields(stat[nameEnd+1:])
	if len(fields) <= rssField-stateField {
		return usage{}, false
	}
	parseField := func(number int) (int64, bool) {
		value, err := strconv.ParseInt(string(fields[number-stateField]), 10, 64)
		return value, err == nil && value >= 0
	}

	userTicks, userOK := parseField(utimeField)
	systemTicks, systemOK := parseField(stimeField)
	pages, pagesOK := parseField(rssField)
	if !userOK || !systemOK || !pagesOK {
		return usage{}, false
	}
	return usage{cpu: time.Duration(userTicks+systemTicks) * clockTick, memory: pages * pageSize}, true
}

// readPeakRSS returns the peak RSS of a running process in bytes, or 0 if it cannot be read.
func readPeakRSS(pid int) int64 {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0
	}
	// The line looks like "VmHWM:     1234 kB". If it is missing, value is empty and fails to parse.
	_, rest, _ := bytes.Cut(status, []byte("\nVmHWM:"))
	value, _, _ := bytes.Cut(rest, []byte(" kB\n"))
	kib, err := strconv.ParseInt(string(bytes.TrimSpace(value)), 10, 64)
	if err != nil {
		return 0
	}
	return kib * 1024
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
