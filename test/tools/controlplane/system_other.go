//go:build unix && !linux

package main

import (
	"fmt"
	"net"
	"syscall"
)

// childAttributes returns the defaults, so children receive Ctrl-C directly from the terminal.
func childAttributes() *syscall.SysProcAttr { return nil }

// reservedPort is a port on 127.0.0.1 that was free when it was checked. Only the Linux implementation holds the port.
type reservedPort struct{ number int }

// reservePort checks that the port is free. If number is 0, it picks a free port.
func reservePort(number int) (reservedPort, error) {
	listener, err := net.Listen("tcp4", fmt.Sprintf("127.0.0.1:%d", number))
	if err != nil {
		return reservedPort{}, err
	}
	defer listener.Close()
	return reservedPort{listener.Addr().(*net.TCPAddr).Port}, nil
}

func (p reservedPort) release() {}
