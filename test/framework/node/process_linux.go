package node

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"time"
)

// process is a child process that logs to a file and is killed when the test process exits.
type process struct {
	name    string // used in errors
	logFile string
	cmd     *exec.Cmd
	exited  chan struct{}
}

// startProcess starts the command in args, and appends the command's output to logFile. Errors refer to the process by
// the given name. startProcess sets the parent-death signal in attr, so that the kernel kills the process when the test
// process exits.
func startProcess(name, logFile string, attr *syscall.SysProcAttr, args ...string) (*process, error) {
	out, err := os.OpenFile(logFile, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	defer out.Close()

	attr.Pdeathsig = syscall.SIGKILL
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env = environ()
	cmd.Stdout, cmd.Stderr = out, out
	cmd.SysProcAttr = attr

	p := &process{name: name, logFile: logFile, cmd: cmd, exited: make(chan struct{})}
	started := make(chan error)
	go p.runOnLockedThread(started)
	if err := <-started; err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	return p, nil
}

// runOnLockedThread starts the command, sends the result to started, and closes p.exited when the command exits. Linux
// sends the parent-death signal when the thread that started the child exits, so that thread must outlive the child.
func (p *process) runOnLockedThread(started chan<- error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	err := p.cmd.Start()
	started <- err
	if err != nil {
		return
	}
	_ = p.cmd.Wait() // waitUntilReady reports an early exit, with the log
	close(p.exited)
}

// waitUntilReady polls until ready returns true. If the process exits or startTimeout expires first, it returns an error
// that includes the end of the log.
func (p *process) waitUntilReady(ready func() bool) error {
	timeout := time.After(startTimeout)
	for !ready() {
		select {
		case <-time.After(100 * time.Millisecond):
		case <-p.exited:
			return fmt.Errorf("%s exited before it was ready; end of its log:\n%s", p.name, p.readLogTail())
		case <-timeout:
			return fmt.Errorf("%s was not ready after %s; end of its log:\n%s", p.name, startTimeout, p.readLogTail())
		}
	}
	return nil
}

// readLogTail returns the end of the log, or the text of the read error.
func (p *process) readLogTail() string {
	const tailBytes = 2000
	log, err := os.ReadFile(p.logFile)
	if err != nil {
		return err.Error()
	}
	start := max(0, len(log)-tailBytes)
	return string(log[start:])
}

// kill sends SIGKILL and waits for the process to exit. If it is the init process of a PID namespace, the kernel kills
// all other processes in that namespace.
func (p *process) kill() error {
	if err := p.cmd.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("kill %s (PID %d): %w", p.name, p.cmd.Process.Pid, err)
	}
	<-p.exited
	return nil
}
