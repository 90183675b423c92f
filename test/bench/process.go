package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"
)

// killDelay is how long an interrupted command may run before it is killed.
const killDelay = 10 * time.Second

// usage is the resource usage of a process.
type usage struct {
	wall   time.Duration
	cpu    time.Duration // user and system
	memory int64         // RSS in bytes; 0 if the platform does not report it
}

// runUnstale runs an unstale command to completion. It returns the command's wall time, CPU time and peak RSS, and its
// standard output. The output goes to files, so that a slow reader cannot delay the command.
func (r *runner) runUnstale(ctx context.Context, args ...string) (usage, []byte, error) {
	stdout, err := os.Create(filepath.Join(r.tempDir, "stdout"))
	if err != nil {
		return usage{}, nil, err
	}
	defer stdout.Close()
	stderr, err := os.Create(filepath.Join(r.tempDir, "stderr"))
	if err != nil {
		return usage{}, nil, err
	}
	defer stderr.Close()

	cmd := newIsolatedCommand(ctx, r.tempDir, r.unstale, args...)
	cmd.Stdout, cmd.Stderr = stdout, stderr
	interruptOnCancel(cmd)

	start := time.Now()
	if err := cmd.Start(); err != nil {
		return usage{}, nil, fmt.Errorf("start unstale: %w", err)
	}
	stopTracking := trackPeakRSS(cmd.Process.Pid)
	err = cmd.Wait()
	wall := time.Since(start)
	peakRSS := stopTracking()

	used := usage{
		wall:   wall,
		cpu:    cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime(),
		memory: peakRSS,
	}
	if err != nil {
		return used, nil, fmt.Errorf("run unstale %s: %w; stderr: %s", args[0], err, readTail(stderr.Name()))
	}
	out, err := os.ReadFile(stdout.Name())
	return used, out, err
}

// newIsolatedCommand returns a command with dir as its working and home directory, so that it ignores the user's
// kubeconfig and caches.
func newIsolatedCommand(ctx context.Context, dir, binary string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, binary, args...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "HOME="+dir, "KUBECONFIG=")
	return cmd
}

// interruptOnCancel gives cmd time to clean up when its context is canceled, instead of killing it immediately.
func interruptOnCancel(cmd *exec.Cmd) {
	cmd.Cancel = func() error {
		if err := cmd.Process.Signal(os.Interrupt); err != nil {
			return cmd.Process.Kill() // Windows does not support os.Interrupt
		}
		return nil
	}
	cmd.WaitDelay = killDelay
}

// trackPeakRSS polls the peak RSS of a process. The returned function stops the polling and returns the peak in bytes.
// The polling can miss growth in the last 5 ms before the process exits.
//
// ru_maxrss would be wrong here: a child inherits the value of its parent, and this command's value is large.
func trackPeakRSS(pid int) (stop func() int64) {
	return trackMax(5*time.Millisecond, func() int64 { return readPeakRSS(pid) })
}

// trackMax calls read in the background, immediately and then at every interval. The returned function stops the
// polling and returns the highest value. It must be called exactly once.
func trackMax(interval time.Duration, read func() int64) (stop func() int64) {
	done := make(chan struct{})
	result := make(chan int64)
	go func() {
		ticker := time.NewTicker(interval)
		defer ticker.Stop()
		var highest int64
		for {
			highest = max(highest, read())
			select {
			case <-done:
				result <- highest
				return
			case <-ticker.C:
			}
		}
	}()
	return func() int64 {
		close(done)
		return <-result
	}
}

// readTail returns the last 1,000 bytes of a file, or the read error, for use in an error message.
func readTail(path string) string {
	data, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	const tailBytes = 1000
	start := max(0, len(data)-tailBytes)
	return string(data[start:])
}
