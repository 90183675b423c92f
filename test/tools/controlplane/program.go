//go:build unix

package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
)

// A program is a running etcd or kube-apiserver.
type program struct {
	name  string
	cmd   *exec.Cmd
	ended chan struct{} // closed when it has ended; err is final then
	err   error         // what Wait returned
}

// start runs the named binary, located next to this executable, in workDir. Its output goes to standard error.
func start(name, workDir string, args []string) (*program, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	p := &program{name: name, ended: make(chan struct{})}
	p.cmd = exec.Command(filepath.Join(filepath.Dir(self), name), args...)
	p.cmd.Dir = workDir
	p.cmd.Stdout, p.cmd.Stderr = os.Stderr, os.Stderr
	p.cmd.SysProcAttr = childAttributes()
	if err := p.cmd.Start(); err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	go func() {
		p.err = p.cmd.Wait()
		close(p.ended)
	}()
	return p, nil
}

// unexpectedEnd returns the error of a program that ended by itself. p.ended must be closed.
func (p *program) unexpectedEnd() error {
	return fmt.Errorf("%s ended by itself (%s): the last lines of its log say why", p.name, p.cmd.ProcessState)
}

// stop asks the program to end, and waits until it has, however long that takes.
func (p *program) stop() error {
	_ = p.cmd.Process.Signal(syscall.SIGTERM) // it may have ended
	<-p.ended
	// etcd closes its data first, and then ends by the signal itself.
	if status, ok := p.cmd.ProcessState.Sys().(syscall.WaitStatus); ok && status.Signaled() &&
		status.Signal() == syscall.SIGTERM {
		return nil
	}
	if p.err != nil {
		return fmt.Errorf("stop %s: %w", p.name, p.err)
	}
	return nil
}

// kill ends the program at once, if it still runs.
func (p *program) kill() {
	_ = p.cmd.Process.Kill() // it may have ended
	<-p.ended
}
