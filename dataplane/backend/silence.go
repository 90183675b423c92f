package backend

import (
	"net/netip"
	"time"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/scrub"
)

const (
	// answerTimeout is how long a backend has to answer a client that has sent again. It is also the time between two observations.
	answerTimeout = 10 * time.Second
	// maxSilences bounds the memory for unanswered connections. Further ones are observed once these have gone.
	maxSilences = 5 * maxEntries
)

// silence describes a connection whose client has unacknowledged data, and whose backend has sent nothing since it was first seen so.
//
// The entry's timeout cannot replace the counters. It is also shortened for a live backend that has dropped data, and any
// packet of the client renews it.
type silence struct {
	since    time.Time
	packets  dataplane.PacketCounts // at that time
	resentBy time.Time              // when the client was first seen to have sent data again; zero until then
}

// extend returns the silence of a connection with unacknowledged data, given its counters now. s is zero if there was none.
func (s silence) extend(packets dataplane.PacketCounts, now time.Time) silence {
	switch {
	case s.since.IsZero(), packets.Server != s.packets.Server, packets.Client < s.packets.Client:
		return silence{since: now, packets: packets}
	case s.resentBy.IsZero() && hasData(packets.Client-s.packets.Client, packets.ClientBytes-s.packets.ClientBytes):
		s.resentBy = now
	}
	return s
}

// hasData reports whether TCP segments of the given total size are more than bare headers, with or without timestamps. A bare
// header, such as a window update, needs no answer.
func hasData(segments, size uint64) bool {
	const header, headerWithTimestamps = 20, 32
	return size != segments*header && size != segments*headerWithTimestamps
}

// decideSilence decides on a connection, given the result of decideBackend. readAt is when the last read of the table began.
// Wait means that the connection should be observed further.
func decideSilence(c *dataplane.Connection, s silence, backend verdict.Decision, readAt time.Time, gracePeriod time.Duration) verdict.Decision {
	switch {
	case backend.Reason == verdict.IPInUse:
		return backend
	case !c.Unacknowledged && !c.Bypassed:
		return verdict.Keep.Because(verdict.IPInUse, "the backend has acknowledged all data")
	case backend.Verdict != verdict.Remove:
		return backend
	case c.Bypassed:
		return verdict.Keep.Because(verdict.TrafficUnknown, backend.Message+
			", but conntrack may miss its answers, because the connection was offloaded to a flowtable or picked up in the middle")
	case c.Packets == nil:
		return verdict.Keep.Because(verdict.TrafficUnknown, backend.Message+
			", but the kernel does not count the packets of a connection that began while net.netfilter.nf_conntrack_acct was 0")
	case s.resentBy.IsZero():
		// A live backend is silent too if it has dropped the data and closed its window, but it answers each retransmission.
		return verdict.Wait.Because(verdict.GracePeriodActive, "the client has not sent again")
	case readAt.Sub(s.resentBy) < answerTimeout, readAt.Sub(s.since) < gracePeriod:
		return verdict.Wait.Because(verdict.GracePeriodActive, "the backend may still answer")
	}
	return verdict.Remove.Because(backend.Reason, backend.Message+", and has stopped answering the client")
}

// observation is what one read of the table shows about the TCP connections to withdrawn backends.
type observation struct {
	readAt, endedAt   time.Time // when the read began and ended
	took, gracePeriod time.Duration
	listings          map[netip.Addr][]listing
	previous          map[string]silence // of the read before

	backends  map[netip.AddrPort]verdict.Decision
	connected map[netip.Addr]bool // the IPs of the withdrawn backends that have connections
	silences  map[string]silence  // by the entry's key
	explained map[netip.AddrPort]bool
	findings  []scrub.Finding
}

func newObservation(index *Index, previous map[string]silence, gracePeriod time.Duration) observation {
	return observation{
		readAt: time.Now(), gracePeriod: gracePeriod, listings: index.withdrawn(), previous: previous,
		backends: map[netip.AddrPort]verdict.Decision{}, connected: map[netip.Addr]bool{},
		silences: map[string]silence{}, explained: map[netip.AddrPort]bool{},
	}
}

// discard forgets what was observed, after a failure. All silences then start again, and any backend may have connections.
func (o *observation) discard() { *o = observation{endedAt: o.endedAt, took: o.took} }

func (o *observation) isOutdated(index *Index, now time.Time) bool {
	age := now.Sub(o.endedAt)
	switch {
	case age < max(answerTimeout, pauseAfter(o.took)):
		return false
	case len(o.silences) > 0, index.withdrawnSince(o.readAt):
		return true
	}
	// A backend can stay unready for days. While no client waits, spend at most 0.5% of the time on it, but look every minute.
	return len(o.connected) > 0 && age >= min(200*o.took, time.Minute)
}

// add observes a TCP connection to the given port, and reports whether it is to be removed.
func (o *observation) add(e *dataplane.Entry, port uint16) (isStale bool) {
	address := netip.AddrPortFrom(e.IP, port)
	backend, known := o.backends[address]
	if !known {
		backend = decideBackend(port, o.listings[e.IP])
		o.backends[address] = backend
	}
	if backend.Reason != verdict.IPInUse {
		o.connected[e.IP] = true
	}

	s := o.previous[string(e.Key)]
	if packets := e.Connection.Packets; packets != nil {
		s = s.extend(*packets, time.Now())
	}
	if e.Connection.Opening { // unlike data, a SYN cannot be waiting for a closed window
		s.resentBy = s.since
	}
	decision := decideSilence(e.Connection, s, backend, o.readAt, o.gracePeriod)
	if decision.Verdict != verdict.Keep && len(o.silences) < maxSilences {
		o.silences[string(e.Key)] = s
	}

	// A connection that only waits is no finding, because a busy one has unacknowledged data at most times.
	isStale = decision.Verdict == verdict.Remove
	needsExplanation := decision.Verdict == verdict.Keep && decision.Reason != verdict.IPInUse && !o.explained[address]
	if len(o.findings) >= maxEntries || !isStale && !needsExplanation {
		return false
	}
	if needsExplanation {
		o.explained[address] = true // one connection is enough to say why
	}
	o.findings = append(o.findings, scrub.Finding{Entry: *e, Decision: decision})
	return isStale
}
