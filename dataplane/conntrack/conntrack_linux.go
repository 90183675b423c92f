package conntrack

import (
	"cmp"
	"context"
	"encoding/binary"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/nfnetlink"
)

// Table is the conntrack table of the caller's network namespace. An entry belongs to a pod if the pod IP is the source
// of the original or reply tuple, which also holds under NAT. Cilium's eBPF conntrack maps are not covered, because
// their keys do not identify an owner. A Table is safe for concurrent use.
//
// Each Read also notes whether the kernel records start times. A connection without one began before the Table first saw
// that it does, so keep a Table for as long as possible.
type Table struct {
	mu              sync.Mutex
	timestampsSince time.Time // zero while timestamps are off
	// These say why the last EnableTimestamps or EnableCounters failed. They are nil if it succeeded or was never called.
	timestampsErr, countersErr error
}

const (
	// Message types: NFNL_SUBSYS_CTNETLINK (linux/netfilter/nfnetlink.h) in the high byte, and IPCTNL_MSG_CT_*
	// (nfnetlink_conntrack.h) in the low byte.
	conntrackGet    = 1<<8 | 1
	conntrackDelete = 1<<8 | 2
	conntrackStats  = 1<<8 | 5
	// deleteBatchSize limits the deletes in flight, so that their acknowledgments fit in the socket's receive buffer.
	deleteBatchSize = 100
)

// Read dumps both IP families and calls visit for each entry that matches filter. With an empty filter it only checks
// access. It also fails, after the dump, if the last EnableTimestamps did. Errors are of type *dataplane.TableError.
func (t *Table) Read(ctx context.Context, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	return t.dump(ctx, filter, func(f flow, family byte, attributes []byte) {
		f.visitIPs(filter, func(ip netip.Addr) { visit(f.newEntry(ip, family, extractKey(attributes))) })
	})
}

// ReadDNAT is like Read for the connections that DNAT sent to an IP that matches filter. It also passes the IANA protocol
// number and the port that they were sent to, and skips TCP connections unless they are established or their SYN is unanswered.
func (t *Table) ReadDNAT(ctx context.Context, filter *dataplane.IPFilter, visit func(e dataplane.Entry, protocol uint8, port uint16)) error {
	return t.dump(ctx, filter, func(f flow, family byte, attributes []byte) {
		if ip, _ := netip.AddrFromSlice(f.reply.source); filter.Has(ip) && f.isOpenDNAT() {
			visit(f.newEntry(ip.Unmap(), family, extractKey(attributes)), f.reply.protocol, binary.BigEndian.Uint16(f.reply.sourcePort))
		}
	})
}

// CountDNAT counts the connections that ReadDNAT would visit, without keeping them in memory. The result is sorted by backend.
// It skips protocols other than TCP, UDP, UDP-Lite and SCTP. It has at most verdict.MaxForwardingsPerIP elements for each backend IP,
// but total counts all connections. Errors are those of Read.
func (t *Table) CountDNAT(ctx context.Context) (forwardings []verdict.Forwarding, total int, err error) {
	toAddrPort := func(rawIP, port []byte) netip.AddrPort {
		ip, _ := netip.AddrFromSlice(rawIP)
		return netip.AddrPortFrom(ip.Unmap(), binary.BigEndian.Uint16(port))
	}
	counts, perIP := map[verdict.Forwarding]int{}, map[netip.Addr]int{}
	err = t.dump(ctx, nil, func(f flow, _ byte, _ []byte) {
		protocol := protocolNames[f.original.protocol]
		if protocol == "" || f.original.destinationPort == nil || !f.isOpenDNAT() {
			return
		}
		total++
		backend := toAddrPort(f.reply.source, f.reply.sourcePort)
		key := verdict.Forwarding{Protocol: protocol, Destination: toAddrPort(f.original.destination, f.original.destinationPort), Backend: backend}
		if counts[key] == 0 {
			if perIP[backend.Addr()]++; perIP[backend.Addr()] > verdict.MaxForwardingsPerIP {
				return
			}
		}
		counts[key]++
	})

	for f, count := range counts {
		f.Connections = count
		forwardings = append(forwardings, f)
	}
	slices.SortFunc(forwardings, func(a, b verdict.Forwarding) int {
		return cmp.Or(a.Backend.Compare(b.Backend), a.Destination.Compare(b.Destination), cmp.Compare(a.Protocol, b.Protocol))
	})
	return forwardings, total, err
}

// dump calls visit for every flow, unless filter is empty.
func (t *Table) dump(ctx context.Context, filter *dataplane.IPFilter, visit func(f flow, family byte, attributes []byte)) error {
	const op = "list conntrack entries"
	conn, err := nfnetlink.Dial()
	if err != nil {
		return newTableError(op, err)
	}
	defer conn.Close()

	timestampsSince := t.checkTimestamps()
	if filter.Empty() {
		var ack nfnetlink.Message
		ack, err = conn.Request(ctx, conntrackStats, 0, newHeader(unix.AF_UNSPEC))
		if err == nil && ack.Errno() != 0 {
			err = ack.Errno()
		}
	} else {
		// Flows that do not match cause no allocation.
		err = conn.Dump(ctx, conntrackGet, newHeader(unix.AF_UNSPEC), func(family byte, attributes []byte) error {
			f, err := parseFlow(attributes)
			if err != nil {
				return err
			}
			if f.started.IsZero() {
				f.started = timestampsSince
			}
			visit(f, family, attributes)
			return nil
		})
	}
	if err != nil {
		return newTableError(op, err)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.timestampsErr
}

// newHeader encodes a struct nfgenmsg for an address family, with version 0 and resource ID 0.
func newHeader(family byte) []byte { return []byte{family, 0, 0, 0} }

func newTableError(op string, err error) *dataplane.TableError {
	return nfnetlink.TableError(op, "kernel does not support ctnetlink (%v); load the nf_conntrack_netlink module", err)
}

// Remove deletes entries in batches and returns one outcome per entry. Requests include the conntrack ID, so a new
// connection that reuses the tuple is kept. After a socket error, the remaining entries fail without being attempted.
func (*Table) Remove(ctx context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	conn, err := nfnetlink.Dial()
	if err != nil {
		return dataplane.FailAll(len(entries), newTableError("delete conntrack entries", err))
	}
	defer conn.Close()

	outcomes := make([]dataplane.Outcome, len(entries))
	for start := 0; start < len(entries) && err == nil; start += deleteBatchSize {
		end := min(start+deleteBatchSize, len(entries))
		err = deleteFlows(ctx, conn, entries[start:end], outcomes[start:end])
	}
	for i := range outcomes {
		if outcomes[i].Result == "" { // not acknowledged
			outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: newTableError("delete "+entries[i].Text, err)}
		}
	}
	return outcomes
}

// deleteFlows sends all delete requests before it reads any acknowledgment, and stores the result for entries[i] in
// outcomes[i]. If the socket fails or ctx is canceled, it returns the error and leaves the remaining outcomes unchanged.
func deleteFlows(ctx context.Context, conn *nfnetlink.Conn, entries []dataplane.Entry, outcomes []dataplane.Outcome) error {
	seqs := make([]uint32, len(entries))
	for i, e := range entries {
		family, keyAttrs := e.Key[0], e.Key[1:] // see flow.newEntry
		body := append(newHeader(family), keyAttrs...)
		seq, err := conn.Send(conntrackDelete, unix.NLM_F_ACK, body)
		if err != nil {
			return err
		}
		seqs[i] = seq
	}

	acks := 0
	return conn.Receive(ctx, func(m nfnetlink.Message) (done bool, _ error) {
		i := slices.Index(seqs, m.Header.Seq)
		// Netlink acknowledges a request with NLMSG_ERROR even if it succeeded.
		if i < 0 || m.Header.Type != unix.NLMSG_ERROR {
			return false, nil // not an acknowledgment for this batch
		}
		switch errno := m.Errno(); errno {
		case 0:
			outcomes[i] = dataplane.Outcome{Result: dataplane.Removed}
		case unix.ENOENT:
			outcomes[i] = dataplane.Outcome{Result: dataplane.NotFound}
		default:
			outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: newTableError("delete "+entries[i].Text, errno)}
		}
		acks++
		return acks == len(entries), nil
	})
}

// Restore returns dataplane.ErrRecreated, because the kernel recreates entries from traffic.
func (*Table) Restore(context.Context, []dataplane.Entry) error { return dataplane.ErrRecreated }
