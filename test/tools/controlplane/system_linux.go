package main

import (
	"fmt"
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// childAttributes ties a child's lifetime to this process, even if this process is killed. The child gets its own
// process group, so that Ctrl-C does not bypass the ordered shutdown.
func childAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
}

// reservedPort is a bound port on 127.0.0.1. Only a process of the same user that sets SO_REUSEPORT can listen on it.
type reservedPort struct {
	number int
	socket int
}

// reservePort holds a port on 127.0.0.1 until release is called, for a child that listens with SO_REUSEPORT. If number
// is 0, it picks a free port.
func reservePort(number int) (reservedPort, error) {
	if number != 0 { // check without SO_REUSEPORT, which would let two control planes share the port
		listener, err := net.Listen("tcp4", fmt.Sprintf("127.0.0.1:%d", number))
		if err != nil {
			return reservedPort{}, err
		}
		listener.Close()
	}
	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return reservedPort{}, err
	}
	port := reservedPort{socket: socket}
	if err := unix.SetsockoptInt(socket, unix.SOL_SOCKET, unix.SO_REUSEPORT, 1); err != nil {
		port.release()
		return reservedPort{}, err
	}
	if err := unix.Bind(socket, &unix.SockaddrInet4{Port: number, Addr: [4]byte{127, 0, 0, 1}}); err != nil {
		port.release()
		return reservedPort{}, err
	}
	address, err := unix.Getsockname(socket)
	if err != nil {
		port.release()
		return reservedPort{}, err
	}
	port.number = address.(*unix.SockaddrInet4).Port
	return port, nil
}

func (p reservedPort) release() { _ = unix.Close(p.socket) }
