package nfnetlink

import (
	"encoding/binary"
	"errors"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane"
)

// dumpSeq is the sequence number of the dump request in TestDumpState.
const dumpSeq = 7

// dataMessage returns one part of the response to the dump request, for the family AF_INET.
func dataMessage(attributes string) Message {
	const anyDataType = unix.NLMSG_MIN_TYPE
	nfgenmsg := []byte{unix.AF_INET, 0, 0, 0}
	return Message{
		Header: syscall.NlMsghdr{Type: anyDataType, Seq: dumpSeq, Flags: unix.NLM_F_MULTI},
		Data:   append(nfgenmsg, attributes...),
	}
}

// finalMessage returns an NLMSG_DONE or NLMSG_ERROR message that ends the dump with errno.
func finalMessage(msgType uint16, errno unix.Errno) Message {
	return Message{
		Header: syscall.NlMsghdr{Type: msgType, Seq: dumpSeq},
		Data:   binary.NativeEndian.AppendUint32(nil, uint32(-int32(errno))), // the kernel negates error codes
	}
}

// TestDumpState checks that a dump only succeeds if it is complete, uninterrupted and well-formed.
func TestDumpState(t *testing.T) {
	interrupted := func(m Message) Message {
		m.Header.Flags |= unix.NLM_F_DUMP_INTR
		return m
	}
	forOtherRequest := func(m Message) Message {
		m.Header.Seq = dumpSeq - 1
		return m
	}
	a, b := dataMessage("a"), dataMessage("b")
	rejected := dataMessage("rejected") // the callback fails on this one
	errRejected := errors.New("rejected by the callback")
	truncated := dataMessage("")
	truncated.Data = truncated.Data[:1]
	done := finalMessage(unix.NLMSG_DONE, 0)
	doneWithoutPayload := Message{Header: done.Header}

	tests := []struct {
		name         string
		response     []Message
		wantReceived string // concatenated attributes of the messages that the callback accepts
		wantErr      error
	}{
		{name: "empty", response: []Message{done}},
		{name: "two messages", response: []Message{a, b, done}, wantReceived: "ab"},
		{
			name:         "other sequence number",
			response:     []Message{forOtherRequest(b), forOtherRequest(doneWithoutPayload), a, done},
			wantReceived: "a",
		},
		{
			name:         "interrupted",
			response:     []Message{interrupted(a), b, done},
			wantReceived: "ab",
			wantErr:      dataplane.ErrDumpInterrupted,
		},
		{
			name:         "interrupted on done",
			response:     []Message{a, interrupted(doneWithoutPayload)},
			wantReceived: "a",
			wantErr:      dataplane.ErrDumpInterrupted,
		},
		{
			name:         "error on done",
			response:     []Message{a, finalMessage(unix.NLMSG_DONE, unix.ENOMEM)},
			wantReceived: "a",
			wantErr:      unix.ENOMEM,
		},
		{name: "error response", response: []Message{finalMessage(unix.NLMSG_ERROR, unix.EPERM)}, wantErr: unix.EPERM},
		// After a malformed or rejected message, the rest of the dump is discarded, so "a" is not received.
		{name: "too short", response: []Message{truncated, a, done}, wantErr: ErrMalformed},
		{name: "callback error", response: []Message{rejected, a, done}, wantErr: errRejected},
		{name: "callback error and interrupted", response: []Message{interrupted(rejected), done}, wantErr: errRejected},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			received := ""
			dump := dumpState{seq: dumpSeq, fn: func(family byte, attributes []byte) error {
				if family != unix.AF_INET || string(attributes) == "rejected" {
					return errRejected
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
				finished, err = dump.handleMessage(m)
			}

			if !finished {
				t.Error("dump did not finish at the last message")
			}
			if got := dump.finalError(err); !errors.Is(got, test.wantErr) {
				t.Errorf("got error %v, want %v", got, test.wantErr)
			}
			if received != test.wantReceived {
				t.Errorf("received %q, want %q", received, test.wantReceived)
			}
		})
	}
}

// TestTableError checks the state and the hint that each kind of netlink error is reported with.
func TestTableError(t *testing.T) {
	const hint = "module not loaded (%v)"
	tests := []struct {
		hint        string
		err         error
		wantState   v1alpha1.State
		wantMessage string
	}{
		{hint: hint, err: unix.EPERM, wantState: v1alpha1.Forbidden, wantMessage: "CAP_NET_ADMIN"},
		// The kernel reports a missing subsystem with any of these three errors.
		{hint: hint, err: unix.EINVAL, wantState: v1alpha1.NotInstalled, wantMessage: "module not loaded (invalid argument)"},
		{hint: hint, err: unix.EPROTONOSUPPORT, wantState: v1alpha1.NotInstalled, wantMessage: "module not loaded"},
		{hint: hint, err: unix.EOPNOTSUPP, wantState: v1alpha1.NotInstalled, wantMessage: "module not loaded"},
		{
			hint:        hint,
			err:         dataplane.ErrDumpInterrupted,
			wantState:   v1alpha1.Unavailable,
			wantMessage: dataplane.ErrDumpInterrupted.Error(),
		},
		// Without a hint, the subsystem is always available, so EINVAL does not mean that it is missing.
		{hint: "", err: unix.EINVAL, wantState: v1alpha1.Unavailable, wantMessage: "invalid argument"},
	}
	for _, test := range tests {
		got := TableError("read", test.hint, test.err)
		if got.State != test.wantState || !strings.Contains(got.Message, test.wantMessage) {
			t.Errorf("TableError(%q, %v) = %v, want state %s and %q", test.hint, test.err, got, test.wantState, test.wantMessage)
		}
	}
}
