package main

import (
	"fmt"
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// childAttributes makes a program end with this one, also when this one is killed, and keeps the terminal's Ctrl-C from
// it.
func childAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
}

// A reservedPort is a port of 127.0.0.1 that only a program with SO_REUSEPORT and the same user can take.
type reservedPort struct {
	number int
	socket int
}

// reservePort keeps a port of 127.0.0.1 free for a program that is started later; 0 means any free port. That program
// must listen with SO_REUSEPORT. release gives the port up.
func reservePort(number int) (reservedPort, error) {
	if number != 0 { // with SO_REUSEPORT two control planes could share it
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
