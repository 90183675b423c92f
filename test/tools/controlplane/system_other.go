//go:build unix && !linux

package main

import (
	"fmt"
	"net"
	"syscall"
)

// childAttributes has nothing to ask for: a program hears the terminal's Ctrl-C itself.
func childAttributes() *syscall.SysProcAttr { return nil }

// A reservedPort is a port of 127.0.0.1 that was free a moment ago. Only Linux can keep it free.
type reservedPort struct{ number int }

// reservePort finds a free port if number is 0, and otherwise checks that this one is free.
func reservePort(number int) (reservedPort, error) {
	listener, err := net.Listen("tcp4", fmt.Sprintf("127.0.0.1:%d", number))
	if err != nil {
		return reservedPort{}, err
	}
	defer listener.Close()
	return reservedPort{listener.Addr().(*net.TCPAddr).Port}, nil
}

func (p reservedPort) release() {}
