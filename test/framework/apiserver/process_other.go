//go:build !linux

package apiserver

import (
	"os"
	"syscall"
)

// childSysProcAttr returns nil, because the parent-death signal is specific to Linux. If the tests crash, the control
// plane keeps running.
func childSysProcAttr() *syscall.SysProcAttr { return nil }

// interrupt requests a graceful shutdown, or kills the process if the platform does not support that.
func interrupt(p *os.Process) error {
	if err := p.Signal(os.Interrupt); err != nil {
		return p.Kill()
	}
	return nil
}
