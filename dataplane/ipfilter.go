package dataplane

import (
	"iter"
	"net/netip"
)

// IPFilter is a set of IPs optimized for lookups. A nil filter matches every IP. Add must not be called concurrently
// with any other method.
type IPFilter struct {
	v4 map[[4]byte]struct{}
	v6 map[[16]byte]struct{}
	// suffixes is a bitmap indexed by the last two bytes of each IP. It rejects most non-members without a map lookup,
	// which matters for tables with millions of entries.
	suffixes [1 << 16 / 64]uint64
}

// NewIPFilter returns a filter that matches addrs. IPv4-mapped addresses are treated as IPv4, and zones are ignored.
func NewIPFilter(addrs ...netip.Addr) *IPFilter {
	s := &IPFilter{v4: map[[4]byte]struct{}{}, v6: map[[16]byte]struct{}{}}
	for _, a := range addrs {
		s.Add(a)
	}
	return s
}

// Add adds a to the filter, which must not be nil. Invalid addresses are ignored.
func (s *IPFilter) Add(a netip.Addr) {
	if a = a.Unmap(); a.Is4() {
		b := a.As4()
		s.v4[b] = struct{}{}
		word, bit := suffixBit(b[2], b[3])
		s.suffixes[word] |= bit
	} else if a.IsValid() {
		b := a.As16()
		s.v6[b] = struct{}{}
		word, bit := suffixBit(b[14], b[15])
		s.suffixes[word] |= bit
	}
}

// suffixBit returns the position in IPFilter.suffixes for an IP ending in the bytes a, b.
func suffixBit(a, b byte) (word int, bit uint64) {
	n := int(a)<<8 | int(b)
	return n / 64, 1 << (n % 64)
}

// MayEndWith reports whether the filter contains an IP ending in the bytes a, b. The filter must not be nil.
func (s *IPFilter) MayEndWith(a, b byte) bool {
	word, bit := suffixBit(a, b)
	return s.suffixes[word]&bit != 0
}

// Has reports whether the filter matches a.
func (s *IPFilter) Has(a netip.Addr) bool {
	if a = a.Unmap(); a.Is4() {
		return s.Has4(a.As4())
	}
	return a.IsValid() && s.Has6(a.As16())
}

// Empty reports whether the filter matches no IP.
func (s *IPFilter) Empty() bool { return s != nil && len(s.v4)+len(s.v6) == 0 }

// All iterates over the IPs in unspecified order. The filter must not be nil.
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

// Has4 is like Has for a raw IPv4 address.
func (s *IPFilter) Has4(a [4]byte) bool {
	if s == nil {
		return true
	}
	if word, bit := suffixBit(a[2], a[3]); s.suffixes[word]&bit == 0 {
		return false
	}
	_, ok := s.v4[a]
	return ok
}

// Has6 is like Has for a raw IPv6 address. It does not unmap IPv4-mapped addresses.
func (s *IPFilter) Has6(a [16]byte) bool {
	if s == nil {
		return true
	}
	if word, bit := suffixBit(a[14], a[15]); s.suffixes[word]&bit == 0 {
		return false
	}
	_, ok := s.v6[a]
	return ok
}
