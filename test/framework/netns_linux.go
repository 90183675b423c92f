package framework

import (
	"fmt"
	"io"
	"net"
	"net/url"
	"runtime"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// NetNS is an anonymous network namespace, held open by a dedicated thread.
type NetNS struct {
	threadID int
	calls    chan func()
	closed   chan struct{}
}

// NewNetNS creates a namespace and brings up its loopback interface. It requires CAP_SYS_ADMIN and CAP_NET_ADMIN.
func NewNetNS() (*NetNS, error) {
	ns := &NetNS{calls: make(chan func()), closed: make(chan struct{})}
	go ns.serveCalls()

	// A network namespace is a property of a thread, so move the dedicated thread into a new one.
	err := ns.Do(func() error {
		ns.threadID = unix.Gettid()
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return err
		}
		return netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}})
	})
	if err != nil {
		ns.Close()
		return nil, fmt.Errorf("create network namespace: %w", err)
	}
	return ns, nil
}

// serveCalls runs the functions that are passed to Do on a single thread, until Close.
func (ns *NetNS) serveCalls() {
	// NewNetNS moves this thread into the namespace. Never unlock the thread, or the runtime could run other goroutines
	// in the namespace.
	runtime.LockOSThread()
	for {
		select {
		case call := <-ns.calls:
			call()
		case <-ns.closed:
			return
		}
	}
}

// Do calls fn in the namespace. Sockets and processes that fn creates belong to the namespace, but goroutines do not.
// Calls are serialized, so fn must not call Do. After Close, Do returns net.ErrClosed.
func (ns *NetNS) Do(fn func() error) error {
	result := make(chan error, 1)
	select {
	case ns.calls <- func() { result <- fn() }:
		return <-result
	case <-ns.closed:
		return net.ErrClosed
	}
}

// PID returns the ID of the thread that is in the namespace. Netlink requests can name a namespace by such an ID.
func (ns *NetNS) PID() netlink.NsPid { return netlink.NsPid(ns.threadID) }

// Forward makes a server on the host's loopback interface reachable at the same URL in the namespace, until Close.
func (ns *NetNS) Forward(serverURL string) error {
	server, err := url.Parse(serverURL)
	if err != nil {
		return err
	}
	return ns.Do(func() error {
		listener, err := net.Listen("tcp", server.Host)
		if err != nil {
			return fmt.Errorf("forward %s: %w", serverURL, err)
		}
		go func() {
			<-ns.closed
			listener.Close()
		}()
		// The listener is in the namespace, but new goroutines are not, so they dial the same address on the host.
		go proxyConns(listener, server.Host)
		return nil
	})
}

// proxyConns accepts connections until the listener is closed. It forwards each connection to the address.
func proxyConns(listener net.Listener, address string) {
	for {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		go proxyConn(conn, address)
	}
}

// proxyConn copies data between conn and address until either side closes its connection.
func proxyConn(conn net.Conn, address string) {
	defer conn.Close()
	upstream, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	go func() {
		defer upstream.Close()
		io.Copy(upstream, conn)
	}()
	io.Copy(conn, upstream)
}

// Close releases the namespace, and must be called exactly once. The kernel destroys the namespace after its last
// socket and process are gone.
func (ns *NetNS) Close() { close(ns.closed) }
