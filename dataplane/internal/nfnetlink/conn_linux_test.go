package nfnetlink

import (
	"encoding/binary"
	"errors"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/dataplane"
)

// TestDumpState checks that a dump only succeeds if it is complete, uninterrupted and well-formed.
func TestDumpState(t *testing.T) {
	dataMsg := func(seq uint32, flags uint16, data ...byte) Message {
		return Message{syscall.NlMsghdr{Type: 1, Seq: seq, Flags: unix.NLM_F_MULTI | flags}, data}
	}
	finalMsg := func(kind uint16, errno unix.Errno) Message {
		return Message{syscall.NlMsghdr{Type: kind, Seq: 7},
			binary.NativeEndian.AppendUint32(nil, uint32(-int32(errno)))}
	}
	done := finalMsg(unix.NLMSG_DONE, 0)
	errCallback := errors.New("bad")
	for name, test := range map[string]struct {
		response []Message
		received string
		err      error
	}{
		"empty": {[]Message{done}, "", nil},
		"two messages": {[]Message{dataMsg(7, 0, 2, 0, 0, 0, 'a'), dataMsg(7, 0, 2, 0, 0, 0, 'b'),
			done}, "ab", nil},
		"other sequence number": {[]Message{dataMsg(6, 0, 2, 0, 0, 0, 'x'),
			{syscall.NlMsghdr{Type: unix.NLMSG_DONE, Seq: 6}, nil}, dataMsg(7, 0, 2, 0, 0, 0, 'a'), done}, "a", nil},
		"interrupted": {[]Message{dataMsg(7, unix.NLM_F_DUMP_INTR, 2, 0, 0, 0, 'a'),
			dataMsg(7, 0, 2, 0, 0, 0, 'b'), done}, "ab", dataplane.ErrDumpInterrupted},
		"interrupted on done": {[]Message{dataMsg(7, 0, 2, 0, 0, 0, 'a'),
			{syscall.NlMsghdr{Type: unix.NLMSG_DONE, Seq: 7, Flags: unix.NLM_F_DUMP_INTR}, nil}}, "a",
			dataplane.ErrDumpInterrupted},
		"error on done": {[]Message{dataMsg(7, 0, 2, 0, 0, 0, 'a'),
			finalMsg(unix.NLMSG_DONE, unix.ENOMEM)}, "a", unix.ENOMEM},
		"error response": {[]Message{finalMsg(unix.NLMSG_ERROR, unix.EPERM)}, "", unix.EPERM},
		"too short": {[]Message{dataMsg(7, 0, 2), dataMsg(7, 0, 2, 0, 0, 0, 'a'), done}, "",
			ErrMalformed},
		"callback error": {[]Message{dataMsg(7, 0, 2, 0, 0, 0, '!'), dataMsg(7, 0, 2, 0, 0, 0, 'a'),
			done}, "", errCallback},
		"callback error and interrupted": {[]Message{dataMsg(7, unix.NLM_F_DUMP_INTR, 2, 0, 0, 0, '!'), done}, "",
			errCallback},
	} {
		t.Run(name, func(t *testing.T) {
			received := ""
			d := dumpState{seq: 7, fn: func(family byte, attributes []byte) error {
				if family != unix.AF_INET || slices.Equal(attributes, []byte("!")) {
					return errCallback
				}
				received += string(attributes)
				return nil
			}}
			finished := false
			var err error
			for _, m := range test.response {
				if finished {
					t.Fatal("dump finished before the last message")
				}
				finished, err = d.handleMessage(m)
			}
			if got := d.finalError(err); !finished || !errors.Is(got, test.err) || (got == nil) != (test.err == nil) {
				t.Errorf("got finished=%v, error %v; want true, %v", finished, got, test.err)
			}
			if received != test.received {
				t.Errorf("received %q, want %q", received, test.received)
			}
		})
	}
}

func TestTableError(t *testing.T) {
	const unsupportedFormat = "module not loaded (%v)"
	for _, tc := range []struct {
		unsupportedFormat string
		err               error
		state             dataplane.TableState
		message           string
	}{
		{unsupportedFormat, unix.EPERM, dataplane.StateForbidden, "CAP_NET_ADMIN"},
		{unsupportedFormat, unix.EINVAL, dataplane.StateNotInstalled, "module not loaded (invalid argument)"},
		{unsupportedFormat, unix.EPROTONOSUPPORT, dataplane.StateNotInstalled, "module not loaded"},
		{unsupportedFormat, unix.EOPNOTSUPP, dataplane.StateNotInstalled, "module not loaded"},
		{unsupportedFormat, dataplane.ErrDumpInterrupted, dataplane.StateUnavailable, dataplane.ErrDumpInterrupted.Error()},
		{"", unix.EINVAL, dataplane.StateUnavailable, "invalid argument"},
	} {
		if got := TableError("read", tc.unsupportedFormat, tc.err); got.State != tc.state ||
			!strings.Contains(got.Message, tc.message) {
			t.Errorf("TableError(%q, %v) = %v, want state %s and %q", tc.unsupportedFormat, tc.err, got, tc.state,
				tc.message)
		}
	}
}
