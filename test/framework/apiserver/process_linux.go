package apiserver

import (
	"os"
	"syscall"
)

// childSysProcAttr has the kernel kill the child when this process exits. The separate process group keeps Ctrl-C from
// reaching the child before the tests stop it.
func childSysProcAttr() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
}

// interrupt requests a graceful shutdown.
func interrupt(p *os.Process) error { return p.Signal(syscall.SIGTERM) }
