package backend

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane/podip"
)

// Slice is the part of an EndpointSlice that matters for connections. It must not be modified once it is in an Index.
type Slice struct {
	// Service is the namespace and name of the slice's Service. It is empty if no proxy forwards connections to the slice.
	Service string
	// Unmanaged means that the addresses may not be those of the endpoints' pods, so that the end of a pod proves nothing.
	Unmanaged bool
	Ports     []Port // an Index sorts them
	Endpoints []Endpoint
}

// Port is a port of a backend.
type Port struct {
	Protocol uint8 // IANA protocol number
	Number   uint16
}

const protocolTCP = 6

func (p Port) compare(other Port) int {
	return cmp.Or(cmp.Compare(p.Protocol, other.Protocol), cmp.Compare(p.Number, other.Number))
}

// Endpoint is an address in a Slice.
type Endpoint struct {
	IP         netip.Addr
	Pod        podip.PodRef // zero if there is no pod whose end would prove that the endpoint is dead
	NotServing bool
}

// Anyone who can write an EndpointSlice can add endpoints and cause departures, so both are limited.
const (
	maxBytes         = 64 << 20 // about 300,000 endpoints
	recordBytes      = 150      // an endpoint's or former backend's share of structs and maps
	maxBackendsPerIP = 16
)

// ErrTooLarge means that the EndpointSlices do not fit in an Index.
var ErrTooLarge = errors.New("the EndpointSlices need more than 64 MiB of memory")

func (s Slice) size() int {
	if len(s.Endpoints) == 0 {
		return 0 // it is not kept
	}
	size := len(s.Service) + 4*len(s.Ports)
	for _, e := range s.Endpoints {
		size += recordBytes + len(e.Pod.Name) + len(e.Pod.UID)
	}
	return size
}

// departure records that an IP has left a slice. It is replaced when the IP leaves another.
type departure struct {
	ip       netip.Addr
	since    time.Time
	backends []formerBackend

	// Only the Collector writes these, with Index.mu held.
	retryAt  time.Time
	released verdict.Decision // Remove once all pods are known to be gone
	failure  string           // why the last check or removal failed
}

func (d *departure) size() (size int) {
	for _, b := range d.backends {
		size += 2*recordBytes + len(b.pod.Name) + len(b.pod.UID) + 4*len(b.ports)
	}
	return size
}

func (d *departure) lastPod() podip.PodRef { return d.backends[len(d.backends)-1].pod }

type formerBackend struct {
	pod       podip.PodRef
	ports     []Port
	heldUntil time.Time // the last time at which the slice is known to have listed the pod
}

var errNotListed = errors.New("the EndpointSlices have not been listed yet")

// Index holds the cluster's EndpointSlices, and remembers the IPs that leave them. It is safe for concurrent use.
type Index struct {
	mu         sync.Mutex
	slices     map[string]Slice   // by namespace and name
	listings   map[netip.Addr]int // how many endpoints have the IP
	departures map[netip.Addr]*departure
	collecting bool      // a Collector runs; nothing else would drop departures
	size       int       // estimated bytes of the slices and departures
	err        error     // why the slices may be out of date
	syncedAt   time.Time // when err last became nil
	currentAt  time.Time // the last sign that the slices were up to date

	former      []formerSlice // oldest first
	formerSize  int           // their estimated bytes
	withdrawnAt time.Time     // when a backend was last withdrawn
}

// NewIndex returns an Index whose slices are unknown until MarkCurrent is called.
func NewIndex() *Index {
	return &Index{
		slices:     map[string]Slice{},
		listings:   map[netip.Addr]int{},
		departures: map[netip.Addr]*departure{},
		err:        errNotListed,
	}
}

// MarkCurrent records that the Index is up to date, and that further changes will arrive as they happen.
func (x *Index) MarkCurrent() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.currentAt = time.Now()
	if x.err != nil {
		x.err, x.syncedAt = nil, x.currentAt
	}
}

// Interrupt records that changes may be missed. Nothing is released until a grace period after the next MarkCurrent. An IP
// that leaves in the meantime may have served another pod unnoticed, so its release dates from before the interruption.
func (x *Index) Interrupt(err error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.err = err
}

// Restart prepares an Index for another watch and another Collector, once the earlier ones have stopped. It keeps the
// departures, because a new list would not show them, and makes them due.
func (x *Index) Restart() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.err = errNotListed
	for _, d := range x.departures {
		d.retryAt = time.Time{}
	}
}

// Set adds or replaces a slice. A Slice without endpoints deletes it. If Set returns ErrTooLarge, the Index is empty and
// interrupted, and the caller must list again.
func (x *Index) Set(key string, slice Slice) error {
	slices.SortFunc(slice.Ports, Port.compare)
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.setLocked(key, slice); x.size <= maxBytes {
		return nil
	}
	clear(x.slices)
	clear(x.listings)
	clear(x.departures)
	x.size, x.err = 0, ErrTooLarge
	return ErrTooLarge
}

// Retain deletes all slices but the given ones.
func (x *Index) Retain(keys map[string]bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for key := range x.slices {
		if !keys[key] {
			x.setLocked(key, Slice{})
		}
	}
}

func (x *Index) setLocked(key string, slice Slice) {
	now := time.Now()
	if x.err == nil {
		x.currentAt = now
	}
	old := x.slices[key]
	x.size -= old.size()
	delete(x.slices, key)
	if len(slice.Endpoints) > 0 {
		x.slices[key] = slice
		x.size += slice.size()
	}

	x.noteWithdrawalsLocked(old, slice, now)

	before, after := trimUnchanged(old.Endpoints, slice.Endpoints)
	type podIP struct {
		ip  netip.Addr
		pod podip.PodRef
	}
	remains := make(map[podIP]bool, len(after)) // a change of readiness is no departure
	for _, e := range after {
		remains[podIP{e.IP, e.Pod}] = true
		x.listings[e.IP]++
	}
	for _, e := range before {
		if x.listings[e.IP]--; x.listings[e.IP] == 0 {
			delete(x.listings, e.IP)
		}
		if remains[podIP{e.IP, e.Pod}] || !x.collecting {
			continue
		}
		left := formerBackend{pod: e.Pod, ports: old.Ports, heldUntil: x.currentAt}
		if old.Unmanaged {
			left.ports = nil // the pod can only protect the IP
		}
		x.departLocked(e.IP, left, now)
	}
}

// trimUnchanged drops the common start and end. An update usually changes one endpoint, and keeps the order of the others.
func trimUnchanged(before, after []Endpoint) (removed, added []Endpoint) {
	for len(before) > 0 && len(after) > 0 && before[0] == after[0] {
		before, after = before[1:], after[1:]
	}
	for len(before) > 0 && len(after) > 0 && before[len(before)-1] == after[len(after)-1] {
		before, after = before[:len(before)-1], after[:len(after)-1]
	}
	return before, after
}

func (x *Index) departLocked(ip netip.Addr, left formerBackend, now time.Time) {
	var backends []formerBackend
	if earlier := x.departures[ip]; earlier != nil {
		backends = slices.DeleteFunc(slices.Clone(earlier.backends), func(b formerBackend) bool {
			return b.pod == left.pod && slices.Equal(b.ports, left.ports)
		})
		x.forgetLocked(earlier)
	}
	backends = append(backends, left)
	if len(backends) > maxBackendsPerIP {
		backends = []formerBackend{{}} // like an endpoint without a pod, this prevents the release
	}
	x.departures[ip] = &departure{ip: ip, since: now, backends: backends}
	x.size += x.departures[ip].size()
}

func (x *Index) forgetLocked(d *departure) {
	delete(x.departures, d.ip)
	x.size -= d.size()
}

// Pods returns the pods under which any slice lists ip, with a zero PodRef for an endpoint without a pod. It returns an
// error while the slices are unknown.
func (x *Index) Pods(ip netip.Addr) ([]podip.PodRef, error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.err != nil || x.listings[ip] == 0 {
		return nil, x.err
	}
	var pods []podip.PodRef
	for _, slice := range x.slices {
		for _, e := range slice.Endpoints {
			if e.IP == ip && !slices.Contains(pods, e.Pod) {
				pods = append(pods, e.Pod)
			}
		}
	}
	return pods, nil
}

func (x *Index) startCollecting() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.collecting = true
}

// due returns the departures to check now, or why the slices are unknown. It drops those that cannot lead to a release.
func (x *Index) due(gracePeriod time.Duration) (map[netip.Addr]*departure, error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	now := time.Now()
	if x.err != nil || now.Sub(x.syncedAt) < gracePeriod {
		return nil, x.err
	}
	due := map[netip.Addr]*departure{}
	for ip, d := range x.departures {
		if now.Sub(d.since) < gracePeriod || now.Before(d.retryAt) {
			continue
		}
		lacksPod := slices.ContainsFunc(d.backends, func(b formerBackend) bool { return b.pod.UID == "" })
		switch {
		case x.listings[ip] == 0 && !lacksPod:
			due[ip] = d
		case lacksPod, now.Sub(d.since) > recheckInterval:
			// The pods of a deleted node leave some slices at once, and others only when they are garbage collected.
			x.forgetLocked(d)
		}
	}
	return due, nil
}

// isAbsent reports whether the IP is known to have been in no slice since it departed.
func (x *Index) isAbsent(d *departure) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.err == nil && x.listings[d.ip] == 0 && x.departures[d.ip] == d
}

// settle schedules the next check of a departure, or drops it if retryAt is zero.
func (x *Index) settle(d *departure, retryAt time.Time, released verdict.Decision, failure string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	d.retryAt, d.released, d.failure = retryAt, released, failure
	if retryAt.IsZero() && x.departures[d.ip] == d {
		x.forgetLocked(d)
	}
}

// failure returns an error if the last check or removal of any departure has failed.
func (x *Index) failure() error {
	x.mu.Lock()
	defer x.mu.Unlock()
	var message string
	for _, d := range x.departures {
		message = max(message, d.failure) // a stable message is logged only once
	}
	if message == "" {
		return nil
	}
	return errors.New(message)
}

// Releases returns the IPs of dead backends that still have entries, in no particular order.
func (x *Index) Releases() []podip.Release {
	x.mu.Lock()
	defer x.mu.Unlock()
	var releases []podip.Release
	for _, d := range x.departures {
		if d.released.Verdict == verdict.Remove {
			releases = append(releases, podip.Release{Pod: d.lastPod(), IP: d.ip, Reason: d.released.Reason, Since: d.since})
		}
	}
	return releases
}
