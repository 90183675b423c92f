package nfnetlink

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane"
)

// timeout bounds each send and receive. The kernel normally responds within milliseconds.
const timeout = 5 * time.Second

// Conn is a NETLINK_NETFILTER socket. It is not safe for concurrent use.
type Conn struct {
	socket *nl.NetlinkSocket
	port   uint32 // netlink port ID of the socket
}

// Message is a netlink message received from the kernel.
type Message syscall.NetlinkMessage

// Dial opens a Conn in the network namespace of the calling thread. The caller must call Close.
func Dial() (*Conn, error) {
	socket, err := nl.Subscribe(unix.NETLINK_NETFILTER) // no multicast groups
	if err != nil {
		return nil, fmt.Errorf("open netlink socket: %w", err)
	}

	port, portErr := socket.GetPid()
	timeval := unix.NsecToTimeval(timeout.Nanoseconds())
	sendTimeoutErr := socket.SetSendTimeout(&timeval)
	receiveTimeoutErr := socket.SetReceiveTimeout(&timeval)
	if err := errors.Join(portErr, sendTimeoutErr, receiveTimeoutErr); err != nil {
		socket.Close()
		return nil, fmt.Errorf("configure netlink socket: %w", err)
	}
	return &Conn{socket: socket, port: port}, nil
}

// Close closes the socket.
func (c *Conn) Close() { c.socket.Close() }

// Send sends a request without waiting for the response, and returns the request's sequence number. msgType has the subsystem in
// its high byte and the command in its low byte. body must start with a struct nfgenmsg.
func (c *Conn) Send(msgType, flags uint16, body []byte) (seq uint32, err error) {
	request := nl.NewNetlinkRequest(int(msgType), int(flags))
	request.RawData = body
	err = c.socket.Send(request)
	return request.Seq, describeTimeout(err)
}

// Receive calls fn for each kernel message addressed to c until fn returns true or an error. ctx is checked between
// reads, and each read times out after 5 seconds.
func (c *Conn) Receive(ctx context.Context, fn func(Message) (done bool, err error)) error {
	for ctx.Err() == nil {
		messages, sender, err := c.socket.Receive()
		switch {
		case errors.Is(err, unix.EINVAL):
			// nl failed to parse the datagram. TableError would mistake EINVAL for a missing kernel module.
			return ErrMalformed
		case err != nil:
			return describeTimeout(err)
		case sender.Pid != nl.PidKernel:
			continue // trust only the kernel
		}

		for _, m := range messages {
			if m.Header.Pid != c.port {
				continue
			}
			done, err := fn(Message(m))
			if done || err != nil {
				return err
			}
		}
	}
	return ctx.Err()
}

// Request sends a request and returns the kernel's acknowledgment. err covers only socket failures: the caller must also
// check ack.Errno.
func (c *Conn) Request(ctx context.Context, msgType, flags uint16, body []byte) (ack Message, err error) {
	seq, err := c.Send(msgType, flags|unix.NLM_F_ACK, body)
	if err != nil {
		return Message{}, err
	}

	err = c.Receive(ctx, func(m Message) (done bool, _ error) {
		// Netlink acknowledges a request with NLMSG_ERROR even if it succeeded.
		isAck := m.Header.Seq == seq && m.Header.Type == unix.NLMSG_ERROR
		if isAck {
			ack = m
		}
		return isAck, nil
	})
	return ack, err
}

// describeTimeout replaces EAGAIN, which nl returns when a deadline expires, with a readable error.
func describeTimeout(err error) error {
	if errors.Is(err, unix.EAGAIN) {
		return fmt.Errorf("netlink request timed out after %s", timeout)
	}
	return err
}

// Errno returns the error code of an NLMSG_ERROR or NLMSG_DONE message, or 0 on success.
func (m *Message) Errno() unix.Errno {
	if len(m.Data) < 4 {
		return 0 // NLMSG_DONE without a payload
	}
	return unix.Errno(-int32(binary.NativeEndian.Uint32(m.Data)))
}

// TableError converts an error from operation op to a table state with a troubleshooting hint. unsupportedFormat is the
// hint for a kernel that lacks the subsystem. It must have one formatting verb, which receives err. Pass "" for a
// subsystem that is always available.
func TableError(op, unsupportedFormat string, err error) *dataplane.TableError {
	unsupported := errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EPROTONOSUPPORT)
	switch {
	case errors.Is(err, unix.EPERM):
		return dataplane.Errorf(v1alpha1.Forbidden, "%s: operation not permitted; the agent needs the capability CAP_NET_ADMIN", op)
	case unsupported && unsupportedFormat != "":
		return dataplane.Errorf(v1alpha1.NotInstalled, "%s: "+unsupportedFormat, op, err)
	default:
		return dataplane.Errorf(v1alpha1.Unavailable, "%s: %v; will retry", op, err)
	}
}

// Dump sends a dump request and calls fn with the family and attributes of each message. On error the results may be
// incomplete. It returns dataplane.ErrDumpInterrupted if the kernel reports a concurrent change.
func (c *Conn) Dump(ctx context.Context, msgType uint16, body []byte, fn func(family byte, attributes []byte) error) error {
	seq, err := c.Send(msgType, unix.NLM_F_DUMP, body)
	if err != nil {
		return err
	}
	dump := dumpState{seq: seq, fn: fn}
	err = c.Receive(ctx, dump.handleMessage)
	return dump.finalError(err)
}

type dumpState struct {
	seq         uint32
	fn          func(family byte, attributes []byte) error
	interrupted bool  // NLM_F_DUMP_INTR was set, so entries may be missing
	handleErr   error // first parse or callback error; later messages are discarded
}

// handleMessage passes the payload of m to d.fn and reports whether m ends the dump. It returns only errors that the
// kernel sent. Other failures are saved for finalError, so that the rest of the dump is still drained from the socket.
func (d *dumpState) handleMessage(m Message) (last bool, err error) {
	if m.Header.Seq != d.seq {
		return false, nil // a response to another request
	}
	if m.Header.Flags&unix.NLM_F_DUMP_INTR != 0 {
		d.interrupted = true
	}

	if m.Header.Type == unix.NLMSG_DONE || m.Header.Type == unix.NLMSG_ERROR {
		if errno := m.Errno(); errno != 0 {
			return true, errno
		}
		return true, nil
	}

	if d.handleErr != nil {
		return false, nil // the dump has already failed
	}
	if len(m.Data) < SizeofNfgenmsg {
		d.handleErr = ErrMalformed
		return false, nil
	}
	family := m.Data[0] // the first field of struct nfgenmsg
	d.handleErr = d.fn(family, m.Data[SizeofNfgenmsg:])
	return false, nil
}

// finalError takes the result of Receive, and returns nil if the dump was complete and consistent.
func (d *dumpState) finalError(err error) error {
	if err = cmp.Or(err, d.handleErr); err == nil && d.interrupted {
		return dataplane.ErrDumpInterrupted
	}
	return err
}
