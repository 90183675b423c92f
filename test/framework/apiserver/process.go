package apiserver

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"time"
)

// binaryEnv is the environment variable with the path of a prebuilt control plane binary.
const binaryEnv = "UNSTALE_CONTROLPLANE"

// findBinary returns the path of the control plane binary, from binaryEnv or from the build cache.
func findBinary() (string, error) {
	if path := os.Getenv(binaryEnv); path != "" {
		if _, err := os.Stat(path); err != nil {
			return "", fmt.Errorf("find the test control plane named by %s: %w", binaryEnv, err)
		}
		return path, nil
	}

	// With --path, the build script prints the location of the cached binary without building it.
	script, err := findInParents(filepath.Join("test", "tools", "controlplane", "build.sh"))
	if err != nil {
		return "", fmt.Errorf("find the test control plane: %w; set %s to its path", err, binaryEnv)
	}
	var stderr bytes.Buffer
	cmd := exec.Command(script, "--path")
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("run %s --path: %w: %s", script, err, stderr.Bytes())
	}

	path := strings.TrimSpace(string(out))
	if _, err := os.Stat(path); err != nil {
		return "", fmt.Errorf("no test control plane at %s: build it first with `make controlplane`", path)
	}
	return path, nil
}

// findInParents looks for the named file in the working directory, and then in each parent directory. It returns the
// path of the first match. The search is needed because each test runs in its own package's directory.
func findInParents(name string) (string, error) {
	start, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for dir := start; ; dir = filepath.Dir(dir) {
		path := filepath.Join(dir, name)
		if _, err := os.Stat(path); err == nil {
			return path, nil
		}
		if dir == filepath.Dir(dir) {
			return "", fmt.Errorf("no %s in or above %s", name, start)
		}
	}
}

// process is a running control plane binary.
type process struct {
	handle  *os.Process
	logFile string // holds its stdout and stderr

	exited chan struct{} // closed when the process has exited
	err    error         // from Wait; valid once exited is closed
}

// startProcess starts the binary and appends its output to logFile. On Linux, the child is killed if this process
// exits.
func startProcess(binary string, args []string, logFile string) (*process, error) {
	log, err := os.OpenFile(logFile, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	cmd := exec.Command(binary, args...)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = childSysProcAttr()

	result, err := startOnLockedThread(cmd)
	log.Close() // the child has its own descriptor
	if err != nil {
		return nil, fmt.Errorf("start the test control plane: %w", err)
	}

	p := &process{handle: cmd.Process, logFile: logFile, exited: make(chan struct{})}
	go func() {
		p.err = <-result
		close(p.exited)
	}()
	return p, nil
}

// startOnLockedThread starts cmd, and returns a channel that receives the result of cmd.Wait. The thread that creates
// the child must outlive the child, because Linux sends the parent-death signal when that thread exits.
func startOnLockedThread(cmd *exec.Cmd) (<-chan error, error) {
	started := make(chan error)
	exited := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		started <- err
		if err == nil {
			exited <- cmd.Wait()
		}
	}()
	return exited, <-started
}

// waitForFile waits until path exists. If the process exits first or the timeout expires, the error includes its log.
func (p *process) waitForFile(path string, timeout time.Duration) error {
	deadline := time.NewTimer(timeout)
	defer deadline.Stop()
	ticker := time.NewTicker(minPollInterval)
	defer ticker.Stop()
	for {
		if _, err := os.Stat(path); err == nil {
			return nil
		}
		select {
		case <-ticker.C:
		case <-p.exited:
			return fmt.Errorf("the test control plane exited before it was ready (%v); log:\n%s", p.err, p.logTail())
		case <-deadline.C:
			return fmt.Errorf("the test control plane was not ready after %s; log:\n%s", timeout, p.logTail())
		}
	}
}

// stopTimeout limits a graceful shutdown, which usually takes a second or two. kube-apiserver occasionally hangs if it
// is signaled within a second of its start.
const stopTimeout = 15 * time.Second

// stop shuts the process down and waits for the exit. It returns an error if the process had already exited, or if the
// process exits with an error. After stopTimeout, stop kills the process. A kill is not an error, because etcd's data
// survives it.
func (p *process) stop() error {
	select {
	case <-p.exited:
		return fmt.Errorf("the test control plane exited unexpectedly (%v); log:\n%s", p.err, p.logTail())
	default:
	}

	signalErr := interrupt(p.handle)
	timeout := time.NewTimer(stopTimeout)
	defer timeout.Stop()
	select {
	case <-p.exited:
		if p.err != nil {
			return fmt.Errorf("stop the test control plane: %w; log:\n%s", errors.Join(signalErr, p.err), p.logTail())
		}
		return nil
	case <-timeout.C:
		p.kill()
		fmt.Fprintf(os.Stderr, "killed the test control plane, which did not stop within %s\n", stopTimeout)
		return nil
	}
}

// kill sends SIGKILL and waits for the process to exit.
func (p *process) kill() {
	p.handle.Kill()
	<-p.exited
}

// logTail returns the last lines of the log, or the text of the read error.
func (p *process) logTail() string {
	const tailLines = 30
	text, err := os.ReadFile(p.logFile)
	if err != nil {
		return err.Error()
	}
	lines := strings.SplitAfter(string(text), "\n")
	start := max(0, len(lines)-tailLines)
	return strings.Join(lines[start:], "")
}
