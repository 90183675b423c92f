package backend

import (
	"net/netip"
	"slices"
	"time"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
)

// A backend is an IP and a TCP port. It is withdrawn from a Service if it has left one of its slices, or does not serve in it.
// The slices show the second case themselves, so an Index has to remember only the first.

// maxFormerBytes limits the former slices to about 50,000 endpoints. Beyond that, the oldest are forgotten.
const maxFormerBytes = 8 << 20

// formerSlice has the endpoints that one update took out of a slice, none of which serves.
type formerSlice struct {
	Slice
	leftAt time.Time
}

// noteWithdrawalsLocked records that a slice has changed. One without a Service counts too, because it can be the last in which a
// backend serves.
func (x *Index) noteWithdrawalsLocked(old, current Slice, now time.Time) {
	sameTarget := old.Service == current.Service && slices.Equal(old.Ports, current.Ports)
	if sameTarget {
		old.Endpoints, current.Endpoints = trimUnchanged(old.Endpoints, current.Endpoints)
	}
	remains := make(map[netip.Addr]bool, len(current.Endpoints))
	for _, e := range current.Endpoints {
		remains[e.IP] = true
		if e.NotServing {
			x.withdrawnAt = now
		}
	}
	former := formerSlice{Slice: Slice{Service: old.Service, Ports: old.Ports}, leftAt: now}
	for _, e := range old.Endpoints {
		if !sameTarget || !remains[e.IP] {
			x.withdrawnAt = now
			former.Endpoints = append(former.Endpoints, Endpoint{IP: e.IP, NotServing: true})
		}
	}
	if len(former.Endpoints) == 0 || former.Service == "" {
		return
	}

	x.former = append(x.former, former)
	x.formerSize += former.size()
	for x.formerSize > maxFormerBytes {
		x.formerSize -= x.former[0].size()
		x.former[0], x.former = formerSlice{}, x.former[1:]
	}
}

func (x *Index) withdrawnSince(t time.Time) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return !x.withdrawnAt.Before(t)
}

// forgetFormer forgets the endpoints that have left their slices, except for those with an IP in keep. It also keeps those
// that left in the minute before readAt, because the slices of a backend's other Services can follow later.
func (x *Index) forgetFormer(readAt time.Time, keep map[netip.Addr]bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for i := range x.former {
		if former := &x.former[i]; readAt.Sub(former.leftAt) > time.Minute {
			x.formerSize -= former.size()
			former.Endpoints = slices.Clone(slices.DeleteFunc(former.Endpoints, func(e Endpoint) bool { return !keep[e.IP] }))
			x.formerSize += former.size()
		}
	}
	x.former = slices.DeleteFunc(x.former, func(former formerSlice) bool { return len(former.Endpoints) == 0 })
}

// listing is what one slice says, or last said, about an IP.
type listing struct {
	service     string // see Slice.Service
	ports       []Port // sorted
	serving     bool
	replaceable bool // an endpoint with the IP's address family serves in any slice of the Service
}

// withdrawn returns all listings of the IPs that are withdrawn from a Service on any port. It takes no time or memory for each
// port, because a slice can have thousands.
func (x *Index) withdrawn() map[netip.Addr][]listing {
	x.mu.Lock()
	defer x.mu.Unlock()
	type serviceFamily struct {
		service string
		isIPv4  bool
	}
	all := make([]Slice, 0, len(x.slices)+len(x.former))
	for _, slice := range x.slices {
		all = append(all, slice)
	}
	for _, former := range x.former {
		all = append(all, former.Slice)
	}

	ips, isServed := dataplane.NewIPFilter(), map[serviceFamily]bool{}
	for _, slice := range all {
		if slice.Service == "" {
			continue
		}
		for i := range slice.Endpoints {
			if slice.Endpoints[i].NotServing {
				ips.Add(slice.Endpoints[i].IP)
			}
		}
		// A slice has only one address family.
		if i := slices.IndexFunc(slice.Endpoints, func(e Endpoint) bool { return !e.NotServing }); i >= 0 {
			isServed[serviceFamily{slice.Service, slice.Endpoints[i].IP.Is4()}] = true
		}
	}

	listings := map[netip.Addr][]listing{}
	for _, slice := range all {
		for i := range slice.Endpoints {
			if e := &slice.Endpoints[i]; ips.Has(e.IP) {
				listings[e.IP] = append(listings[e.IP], listing{
					service: slice.Service, ports: slice.Ports, serving: !e.NotServing,
					replaceable: isServed[serviceFamily{slice.Service, e.IP.Is4()}],
				})
			}
		}
	}
	return listings
}

// FindWithdrawn returns those of the TCP forwardings whose backend has left its Service or does not serve in it.
func (x *Index) FindWithdrawn(forwardings []verdict.Forwarding) []verdict.Forwarding {
	listings := x.withdrawn()
	return slices.DeleteFunc(slices.Clone(forwardings), func(f verdict.Forwarding) bool {
		return f.Protocol != "tcp" || decideBackend(f.Backend.Port(), listings[f.Backend.Addr()]).Reason == verdict.IPInUse
	})
}

// decideBackend returns Remove if the backend's connections are to be reset once it stops answering them, and Keep with the
// reason IPInUse if it is not withdrawn. listings are those of the backend's IP.
func decideBackend(port uint16, listings []listing) verdict.Decision {
	var withdrawnFrom, stranded string
	for _, l := range listings {
		_, hasPort := slices.BinarySearchFunc(l.ports, Port{Protocol: protocolTCP, Number: port}, Port.compare)
		switch {
		case !hasPort:
		case l.serving:
			return verdict.Keep.Because(verdict.IPInUse, "the backend serves in an EndpointSlice")
		case l.service == "": // no connection goes through this slice
		case l.replaceable:
			withdrawnFrom = max(withdrawnFrom, l.service) // so that the message is stable
		default:
			stranded = max(stranded, l.service)
		}
	}
	switch {
	case stranded != "":
		// A connection does not tell through which of the backend's Services it went, so each of them needs another backend.
		return verdict.Keep.Because(verdict.NoOtherBackend, "the backend does not serve, but Service "+stranded+" has no other, so a reset would not help")
	case withdrawnFrom == "":
		return verdict.Keep.Because(verdict.IPInUse, "no Service has withdrawn this port")
	}
	return verdict.Remove.Because(verdict.BackendUnresponsive, "the backend does not serve in Service "+withdrawnFrom)
}
