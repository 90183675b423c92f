package nfnetlink

import (
	"encoding/binary"
	"errors"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/dataplane"
)

// A list is believed only if the kernel ended it, reported no change meanwhile, and all of it was understood.
func TestListing(t *testing.T) {
	part := func(seq uint32, flags uint16, data ...byte) Message {
		return Message{unix.NlMsghdr{Type: 1, Seq: seq, Flags: unix.NLM_F_MULTI | flags}, data}
	}
	end := func(kind uint16, errno unix.Errno) Message {
		return Message{unix.NlMsghdr{Type: kind, Seq: 7},
			binary.NativeEndian.AppendUint32(nil, uint32(-int32(errno)))}
	}
	done, bad := end(unix.NLMSG_DONE, 0), errors.New("bad")
	for name, test := range map[string]struct {
		answer []Message
		heard  string
		err    error
	}{
		"nothing": {[]Message{done}, "", nil},
		"two": {[]Message{part(7, 0, 2, 0, 0, 0, 'a'), part(7, 0, 2, 0, 0, 0, 'b'),
			done}, "ab", nil},
		"another question's": {[]Message{part(6, 0, 2, 0, 0, 0, 'x'),
			{unix.NlMsghdr{Type: unix.NLMSG_DONE, Seq: 6}, nil}, part(7, 0, 2, 0, 0, 0, 'a'), done}, "a", nil},
		"changed meanwhile": {[]Message{part(7, unix.NLM_F_DUMP_INTR, 2, 0, 0, 0, 'a'),
			part(7, 0, 2, 0, 0, 0, 'b'), done}, "ab", dataplane.ErrDumpInterrupted},
		"changed at the end": {[]Message{part(7, 0, 2, 0, 0, 0, 'a'),
			{unix.NlMsghdr{Type: unix.NLMSG_DONE, Seq: 7, Flags: unix.NLM_F_DUMP_INTR}, nil}}, "a", dataplane.ErrDumpInterrupted},
		"an error at the end": {[]Message{part(7, 0, 2, 0, 0, 0, 'a'),
			end(unix.NLMSG_DONE, unix.ENOMEM)}, "a", unix.ENOMEM},
		"an error": {[]Message{end(unix.NLMSG_ERROR, unix.EPERM)}, "", unix.EPERM},
		"too short": {[]Message{part(7, 0, 2), part(7, 0, 2, 0, 0, 0, 'a'), done}, "",
			ErrMalformed},
		"one that is not understood": {[]Message{part(7, 0, 2, 0, 0, 0, '!'), part(7, 0, 2, 0, 0, 0, 'a'),
			done}, "", bad},
		"neither understood nor whole": {[]Message{part(7, unix.NLM_F_DUMP_INTR, 2, 0, 0, 0, '!'), done}, "",
			bad},
	} {
		t.Run(name, func(t *testing.T) {
			heard := ""
			l := listing{seq: 7, each: func(family byte, attributes []byte) error {
				if family != unix.AF_INET || slices.Equal(attributes, []byte("!")) {
					return bad
				}
				heard += string(attributes)
				return nil
			}}
			ended := false
			var err error
			for _, m := range test.answer {
				if ended {
					t.Fatal("ended too early")
				}
				ended, err = l.take(m)
			}
			if got := l.ended(err); !ended || !errors.Is(got, test.err) || (got == nil) != (test.err == nil) {
				t.Errorf("ended %v with %v, want %v", ended, got, test.err)
			}
			if heard != test.heard {
				t.Errorf("heard %q, want %q", heard, test.heard)
			}
		})
	}
}

func TestTableError(t *testing.T) {
	const missing = "module not loaded (%v)"
	for _, tc := range []struct {
		missing string
		err     error
		state   dataplane.TableState
		message string
	}{
		{missing, unix.EPERM, dataplane.StateForbidden, "CAP_NET_ADMIN"},
		{missing, unix.EINVAL, dataplane.StateNotInstalled, "module not loaded (invalid argument)"},
		{missing, unix.EPROTONOSUPPORT, dataplane.StateNotInstalled, "module not loaded"},
		{missing, unix.EOPNOTSUPP, dataplane.StateNotInstalled, "module not loaded"},
		{missing, dataplane.ErrDumpInterrupted, dataplane.StateUnavailable, dataplane.ErrDumpInterrupted.Error()},
		{"", unix.EINVAL, dataplane.StateUnavailable, "invalid argument"},
	} {
		if got := TableError("read", tc.missing, tc.err); got.State != tc.state || !strings.Contains(got.Message, tc.message) {
			t.Errorf("TableError(%q, %v) = %v, want state %s and %q", tc.missing, tc.err, got, tc.state, tc.message)
		}
	}
}
