package nfnetlink

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/dataplane"
)

const (
	// netlinkTimeout bounds each send and receive. The kernel normally responds within milliseconds.
	netlinkTimeout = 5 * time.Second
	// receiveBufferBytes fits any datagram. The kernel sizes dump datagrams to the reader's buffer, up to 32 KiB.
	receiveBufferBytes = 64 << 10
)

// Conn is a NETLINK_NETFILTER socket. Unlike vishvananda/netlink, it batches requests and does not copy dump messages.
// It is not safe for concurrent use.
type Conn struct {
	file   *os.File
	raw    syscall.RawConn
	seq    uint32
	port   uint32
	buffer []byte
}

// Message is a netlink message. Data is only valid until the next message is received.
type Message struct {
	unix.NlMsghdr
	Data []byte
}

// Dial opens a Conn in the network namespace of the calling thread. The caller must call Close.
func Dial() (*Conn, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_NETFILTER)
	if err != nil {
		return nil, os.NewSyscallError("socket", err)
	}
	c := &Conn{file: os.NewFile(uintptr(fd), "netlink"), buffer: make([]byte, receiveBufferBytes)}
	err = unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK})
	if err == nil {
		var address unix.Sockaddr
		if address, err = unix.Getsockname(fd); err == nil {
			c.port = address.(*unix.SockaddrNetlink).Pid
			c.raw, err = c.file.SyscallConn()
		}
	}
	if err != nil {
		c.file.Close()
		return nil, err
	}
	return c, nil
}

// Close closes the socket.
func (c *Conn) Close() error { return c.file.Close() }

// AppendRequest appends a request to b and returns the buffer and the sequence number. kind is subsystem<<8|command.
func (c *Conn) AppendRequest(b []byte, kind, flags uint16, body []byte) ([]byte, uint32) {
	c.seq++
	b = binary.NativeEndian.AppendUint32(b, uint32(unix.SizeofNlMsghdr+len(body)))
	b = binary.NativeEndian.AppendUint16(b, kind)
	b = binary.NativeEndian.AppendUint16(b, flags|unix.NLM_F_REQUEST)
	b = binary.NativeEndian.AppendUint32(b, c.seq)
	b = binary.NativeEndian.AppendUint32(b, c.port)
	b = append(b, body...)
	return append(b, make([]byte, -len(body)&3)...), c.seq
}

// Send sends one or more requests built by AppendRequest.
func (c *Conn) Send(b []byte) error {
	if err := c.file.SetWriteDeadline(time.Now().Add(netlinkTimeout)); err != nil {
		return err
	}
	var opErr error
	err := c.raw.Write(func(fd uintptr) bool {
		opErr = unix.Sendto(int(fd), b, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK})
		return !errors.Is(opErr, unix.EAGAIN)
	})
	return describeTimeout(errors.Join(err, opErr))
}

// Receive calls fn for each kernel message addressed to c until fn returns true or an error. ctx is checked between
// reads, and each read times out after netlinkTimeout.
func (c *Conn) Receive(ctx context.Context, fn func(Message) (done bool, err error)) error {
	for {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := c.file.SetReadDeadline(time.Now().Add(netlinkTimeout)); err != nil {
			return err
		}
		var n, flags int
		var from unix.Sockaddr
		var opErr error
		err := c.raw.Read(func(fd uintptr) bool {
			n, _, flags, from, opErr = unix.Recvmsg(int(fd), c.buffer, nil, 0)
			return !errors.Is(opErr, unix.EAGAIN)
		})
		if err := errors.Join(err, opErr); err != nil {
			return describeTimeout(err)
		}
		if flags&unix.MSG_TRUNC != 0 {
			return ErrMalformed // exceeds receiveBufferBytes
		}
		if sender, ok := from.(*unix.SockaddrNetlink); !ok || sender.Pid != 0 {
			continue // not sent by the kernel
		}
		for b := c.buffer[:n]; len(b) > 0; {
			m, rest, err := nextMessage(b)
			if err != nil {
				return err
			}
			if b = rest; m.Pid != c.port {
				continue
			}
			if done, err := fn(m); done || err != nil {
				return err
			}
		}
	}
}

// nextMessage parses the first message in b.
func nextMessage(b []byte) (m Message, rest []byte, err error) {
	if len(b) < unix.SizeofNlMsghdr {
		return m, nil, ErrMalformed
	}
	m.NlMsghdr = unix.NlMsghdr{
		Len: binary.NativeEndian.Uint32(b), Type: binary.NativeEndian.Uint16(b[4:]),
		Flags: binary.NativeEndian.Uint16(b[6:]),
		Seq:   binary.NativeEndian.Uint32(b[8:]), Pid: binary.NativeEndian.Uint32(b[12:]),
	}
	size := int(m.Len)
	if size < unix.SizeofNlMsghdr || size > len(b) {
		return m, nil, ErrMalformed
	}
	m.Data = b[unix.SizeofNlMsghdr:size]
	return m, b[min(len(b), (size+3)&^3):], nil
}

func describeTimeout(err error) error {
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return fmt.Errorf("netlink request timed out after %s", netlinkTimeout)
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

// TableError classifies an error from operation op and adds a troubleshooting hint. unsupportedFormat, with one verb
// for err, is used if the kernel lacks the subsystem. Leave it empty for subsystems that are always available.
func TableError(op, unsupportedFormat string, err error) *dataplane.TableError {
	switch {
	case errors.Is(err, unix.EPERM):
		return &dataplane.TableError{State: dataplane.StateForbidden,
			Message: op + ": operation not permitted; the agent needs the capability CAP_NET_ADMIN"}
	case unsupportedFormat != "" && (errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EOPNOTSUPP) ||
		errors.Is(err, unix.EPROTONOSUPPORT)):
		return &dataplane.TableError{State: dataplane.StateNotInstalled,
			Message: op + ": " + fmt.Sprintf(unsupportedFormat, err)}
	}
	return &dataplane.TableError{State: dataplane.StateUnavailable, Message: fmt.Sprintf("%s: %v; will retry", op, err)}
}

// Dump sends a dump request and calls fn with the family and attributes of each message. On error the results may be
// incomplete. It returns dataplane.ErrDumpInterrupted if the kernel reports a concurrent change.
func (c *Conn) Dump(ctx context.Context, kind uint16, body []byte,
	fn func(family byte, attributes []byte) error) error {
	b, seq := c.AppendRequest(nil, kind, unix.NLM_F_DUMP, body)
	if err := c.Send(b); err != nil {
		return err
	}
	l := dumpState{seq: seq, fn: fn}
	return l.finalError(c.Receive(ctx, l.handleMessage))
}

// dumpState tracks a multipart dump response.
type dumpState struct {
	seq         uint32
	fn          func(family byte, attributes []byte) error
	interrupted bool  // NLM_F_DUMP_INTR was set, so entries may be missing
	opErr       error // first parse or callback error; later messages are discarded
}

// handleMessage processes m and reports whether it ends the dump.
func (l *dumpState) handleMessage(m Message) (last bool, err error) {
	if m.Seq != l.seq {
		return false, nil
	}
	l.interrupted = l.interrupted || m.Flags&unix.NLM_F_DUMP_INTR != 0
	switch {
	case m.Type == unix.NLMSG_DONE, m.Type == unix.NLMSG_ERROR:
		if n := m.Errno(); n != 0 {
			return true, n
		}
		return true, nil
	case l.opErr != nil:
	case len(m.Data) < SizeofNfgenmsg:
		l.opErr = ErrMalformed
	default:
		l.opErr = l.fn(m.Data[0], m.Data[SizeofNfgenmsg:])
	}
	return false, nil
}

// finalError returns nil if the dump was complete and consistent. err is the result of Receive.
func (l *dumpState) finalError(err error) error {
	switch {
	case err != nil:
		return err
	case l.opErr != nil:
		return l.opErr
	case l.interrupted:
		return dataplane.ErrDumpInterrupted
	}
	return nil
}
