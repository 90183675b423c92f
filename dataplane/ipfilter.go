package dataplane

import (
	"iter"
	"net/netip"
)

// Addresses is a set of addresses, made for asking often. Nil holds all.
type IPFilter struct {
	v4 map[[4]byte]struct{}
	v6 map[[16]byte]struct{}
	// ends has a bit for each two bytes that an address in the set ends with: millions of others are told apart by it,
	// without a look at the maps.
	ends [1 << 16 / 64]uint64
}

// NewAddresses makes the set of those addresses. IPv4 in IPv6 is taken for IPv4; zones do not count.
func NewIPFilter(addresses ...netip.Addr) *IPFilter {
	s := &IPFilter{v4: map[[4]byte]struct{}{}, v6: map[[16]byte]struct{}{}}
	for _, a := range addresses {
		s.Add(a)
	}
	return s
}

func (s *IPFilter) Add(a netip.Addr) {
	if a = a.Unmap(); a.Is4() {
		four := a.As4()
		s.v4[four] = struct{}{}
		word, bit := end(four[2], four[3])
		s.ends[word] |= bit
	} else if a.IsValid() {
		sixteen := a.As16()
		s.v6[sixteen] = struct{}{}
		word, bit := end(sixteen[14], sixteen[15])
		s.ends[word] |= bit
	}
}

// end is where ends has the bit for those last two bytes.
func end(a, b byte) (word int, bit uint64) {
	n := int(a)<<8 | int(b)
	return n / 64, 1 << (n % 64)
}

// mayEnd reports whether an address in the set may end with those two bytes.
func (s *IPFilter) MayEndWith(a, b byte) bool {
	word, bit := end(a, b)
	return s.ends[word]&bit != 0
}

// Has reports whether the set has the address.
func (s *IPFilter) Has(a netip.Addr) bool {
	if a = a.Unmap(); a.Is4() {
		return s.Has4(a.As4())
	}
	return a.IsValid() && s.Has6(a.As16())
}

// Empty reports whether the set has none.
func (s *IPFilter) Empty() bool { return s != nil && len(s.v4)+len(s.v6) == 0 }

// all are the addresses of a set that is not nil.
func (s *IPFilter) All() iter.Seq[netip.Addr] {
	return func(yield func(netip.Addr) bool) {
		for a := range s.v4 {
			if !yield(netip.AddrFrom4(a)) {
				return
			}
		}
		for a := range s.v6 {
			if !yield(netip.AddrFrom16(a)) {
				return
			}
		}
	}
}

func (s *IPFilter) Has4(a [4]byte) bool {
	if s == nil {
		return true
	}
	if word, bit := end(a[2], a[3]); s.ends[word]&bit == 0 {
		return false
	}
	_, has := s.v4[a]
	return has
}

func (s *IPFilter) Has6(a [16]byte) bool {
	if s == nil {
		return true
	}
	if word, bit := end(a[14], a[15]); s.ends[word]&bit == 0 {
		return false
	}
	_, has := s.v6[a]
	return has
}
