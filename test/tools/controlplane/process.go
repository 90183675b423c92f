//go:build unix

package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
)

// process is a running etcd or kube-apiserver.
type process struct {
	name   string
	cmd    *exec.Cmd
	exited chan struct{} // closed when the process has exited
	err    error         // result of Wait; valid once exited is closed
}

// startProcess runs the named binary, located next to this executable, in workDir. Its output goes to standard error.
func startProcess(name, workDir string, args []string) (*process, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	p := &process{name: name, exited: make(chan struct{})}
	p.cmd = exec.Command(filepath.Join(filepath.Dir(self), name), args...)
	p.cmd.Dir = workDir
	p.cmd.Stdout, p.cmd.Stderr = os.Stderr, os.Stderr
	p.cmd.SysProcAttr = childAttributes()
	if err := p.cmd.Start(); err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	go func() {
		p.err = p.cmd.Wait()
		close(p.exited)
	}()
	return p, nil
}

// exitError describes an unexpected exit. It must only be called after p.exited is closed.
func (p *process) exitError() error {
	return fmt.Errorf("%s exited unexpectedly (%s); see its log above", p.name, p.cmd.ProcessState)
}

// stop sends SIGTERM and waits, without a timeout, for the process to exit.
func (p *process) stop() error {
	_ = p.cmd.Process.Signal(syscall.SIGTERM) // fails if the process has already exited
	<-p.exited
	// After a clean shutdown, etcd re-raises the signal instead of exiting with status 0.
	if status, ok := p.cmd.ProcessState.Sys().(syscall.WaitStatus); ok && status.Signaled() &&
		status.Signal() == syscall.SIGTERM {
		return nil
	}
	if p.err != nil {
		return fmt.Errorf("stop %s: %w", p.name, p.err)
	}
	return nil
}

// kill sends SIGKILL and waits for the process to exit.
func (p *process) kill() {
	_ = p.cmd.Process.Kill() // fails if the process has already exited
	<-p.exited
}
