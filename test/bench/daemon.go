package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"
)

// daemon is a child process that runs until it is killed.
type daemon struct {
	name    string
	cmd     *exec.Cmd
	logFile string        // receives its standard error
	exited  chan struct{} // closed when the process has exited
}

// startDaemon starts a binary in a new temporary directory. The process is killed when ctx is done.
func (r *runner) startDaemon(ctx context.Context, name, binary string, args ...string) (*daemon, error) {
	dir, err := os.MkdirTemp(r.tempDir, name+"-")
	if err != nil {
		return nil, err
	}
	log, err := os.Create(filepath.Join(dir, "stderr"))
	if err != nil {
		return nil, err
	}
	defer log.Close()

	d := &daemon{
		name:    name,
		cmd:     newIsolatedCommand(ctx, dir, binary, args...),
		logFile: log.Name(),
		exited:  make(chan struct{}),
	}
	d.cmd.Stderr = log
	if err := d.cmd.Start(); err != nil {
		return nil, fmt.Errorf("start %s: %w", filepath.Base(binary), err)
	}
	go func() {
		defer close(d.exited)
		d.cmd.Wait() // checkRunning reports the exit status
	}()
	return d, nil
}

// newIsolatedCommand returns a command with dir as its working and home directory, so that it ignores the user's
// kubeconfig and caches.
func newIsolatedCommand(ctx context.Context, dir, binary string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, binary, args...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "HOME="+dir, "KUBECONFIG=", "GOGC=")
	return cmd
}

func (d *daemon) pid() int { return d.cmd.Process.Pid }

// checkRunning returns an error with the end of the log if the process has exited.
func (d *daemon) checkRunning() error {
	select {
	case <-d.exited:
		log, _ := os.ReadFile(d.logFile)
		return fmt.Errorf("%s exited (%s); log: %s", d.name, d.cmd.ProcessState, log[max(0, len(log)-1000):])
	default:
		return nil
	}
}

// isOwner reports whether the daemon is currently elected to clean up any resources, according to its log.
func (d *daemon) isOwner() (isOwner bool, err error) {
	log, err := os.Open(d.logFile)
	if err != nil {
		return false, err
	}
	defer log.Close()
	scanner := bufio.NewScanner(log)
	scanner.Buffer(nil, 1<<20) // a log line can contain a whole removed entry
	for scanner.Scan() {
		var line struct {
			Msg       string
			Resources int
		}
		if err := json.Unmarshal(scanner.Bytes(), &line); err != nil {
			continue // the daemon may still be writing the last line
		}
		if line.Msg == "ownership changed" {
			isOwner = line.Resources > 0
		}
	}
	return isOwner, scanner.Err()
}

// daemonGroup is a set of daemons that are managed together, such as the agents of a cluster.
type daemonGroup []*daemon

// kill signals all daemons before it waits for any, so that none can take over from another.
func (g daemonGroup) kill() {
	for _, d := range g {
		d.cmd.Process.Kill()
	}
	for _, d := range g {
		<-d.exited
	}
}

// checkRunning returns an error if any daemon has exited.
func (g daemonGroup) checkRunning() (err error) {
	for _, d := range g {
		err = errors.Join(err, d.checkRunning())
	}
	return err
}

// findOwner returns the only daemon that is elected to clean up resources, or nil if there are none or several. It
// fails if any daemon has exited.
func (g daemonGroup) findOwner() (*daemon, error) {
	if err := g.checkRunning(); err != nil {
		return nil, err
	}
	var owners daemonGroup
	for _, d := range g {
		isOwner, err := d.isOwner()
		if err != nil {
			return nil, fmt.Errorf("read the log of %s: %w", d.name, err)
		}
		if isOwner {
			owners = append(owners, d)
		}
	}
	if len(owners) != 1 {
		return nil, nil
	}
	return owners[0], nil
}

// waitForOwner waits until the same daemon has been the only owner for the duration stableFor, and returns it. An owner
// is a daemon that is elected to clean up resources.
func (g daemonGroup) waitForOwner(ctx context.Context, stableFor time.Duration) (*daemon, error) {
	var owner *daemon
	ownerSince := time.Now()
	err := pollUntil(ctx, "there is exactly one owner", readyTimeout, statusPollInterval, func() (bool, error) {
		current, err := g.findOwner()
		// Start over whenever the owner changes, and for as long as there is no single owner.
		if current == nil || current != owner {
			owner = current
			ownerSince = time.Now()
		}
		return time.Since(ownerSince) > stableFor, err
	})
	return owner, err
}

// resetPeakRSS makes the peak RSS of each daemon start over from its current RSS; see proc_pid_clear_refs(5).
func (g daemonGroup) resetPeakRSS() (err error) {
	for _, d := range g {
		err = errors.Join(err, os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", d.pid()), []byte("5"), 0))
	}
	return err
}

// cpuTime returns the user and system time of all daemons together.
func (g daemonGroup) cpuTime() (total time.Duration) {
	for _, d := range g {
		total += readCPUTime(d.pid())
	}
	return total
}

// maxPeakRSS returns the highest peak RSS of any daemon in bytes.
func (g daemonGroup) maxPeakRSS() (peak int64) {
	for _, d := range g {
		peak = max(peak, readMemory(d.pid(), peakRSS))
	}
	return peak
}
