package dataplane

import "net/netip"

// IPFilter is a set of IPs optimized for lookups. A nil filter matches every IP. Add must not be called concurrently
// with any other method.
type IPFilter struct {
	v4 map[[4]byte]struct{}
	v6 map[[16]byte]struct{}
	// suffixes is a bitmap indexed by the last two bytes of each IP. It rejects most non-members without a map lookup,
	// which matters for tables with millions of entries.
	suffixes [1 << 16 / 64]uint64
}

// NewIPFilter returns a filter that matches ips. IPv4-mapped addresses are treated as IPv4, and zones are ignored.
func NewIPFilter(ips ...netip.Addr) *IPFilter {
	f := &IPFilter{v4: map[[4]byte]struct{}{}, v6: map[[16]byte]struct{}{}}
	for _, ip := range ips {
		f.Add(ip)
	}
	return f
}

// Add adds ip to the filter, which must not be nil. An invalid IP is ignored.
func (f *IPFilter) Add(ip netip.Addr) {
	ip = ip.Unmap()
	switch {
	case ip.Is4():
		raw := ip.As4()
		f.v4[raw] = struct{}{}
		f.addSuffix(raw[2], raw[3])
	case ip.Is6():
		raw := ip.As16()
		f.v6[raw] = struct{}{}
		f.addSuffix(raw[14], raw[15])
	}
}

func (f *IPFilter) addSuffix(secondLast, last byte) {
	suffix := int(secondLast)<<8 | int(last)
	f.suffixes[suffix/64] |= 1 << (suffix % 64)
}

// MayEndWith reports whether the filter contains an IP that ends in the given two bytes. It is a cheap way to rule out most IPs
// without a map lookup. The filter must not be nil.
func (f *IPFilter) MayEndWith(secondLast, last byte) bool {
	suffix := int(secondLast)<<8 | int(last)
	return f.suffixes[suffix/64]&(1<<(suffix%64)) != 0
}

// Has reports whether the filter matches ip.
func (f *IPFilter) Has(ip netip.Addr) bool {
	ip = ip.Unmap()
	if ip.Is4() {
		return f.Has4(ip.As4())
	}
	if f == nil || !ip.IsValid() {
		return ip.IsValid()
	}
	raw := ip.As16()
	if !f.MayEndWith(raw[14], raw[15]) {
		return false
	}
	_, ok := f.v6[raw]
	return ok
}

// Empty reports whether the filter matches no IP. A nil filter is not empty, because it matches every IP.
func (f *IPFilter) Empty() bool { return f != nil && len(f.v4)+len(f.v6) == 0 }

// Has4 is like Has for a raw IPv4 address.
func (f *IPFilter) Has4(ip [4]byte) bool {
	if f == nil {
		return true
	}
	if !f.MayEndWith(ip[2], ip[3]) {
		return false
	}
	_, ok := f.v4[ip]
	return ok
}
