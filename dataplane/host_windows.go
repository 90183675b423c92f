package dataplane

import (
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"unsafe"

	"golang.org/x/sys/windows"
)

// ReadHost reads the node's own addresses and interfaces.
func ReadHost() (HostState, error) {
	s := HostState{IPs: map[netip.Addr]string{}, Interfaces: map[uint32]bool{}}
	interfaces, err := net.Interfaces()
	if err != nil {
		return s, fmt.Errorf("list the interfaces: %w", err)
	}
	for _, i := range interfaces {
		s.Interfaces[uint32(i.Index)] = true
		addresses, err := i.Addrs()
		if err != nil {
			return s, fmt.Errorf("list the addresses of %s: %w", i.Name, err)
		}
		for _, a := range addresses {
			if prefix, err := netip.ParsePrefix(a.String()); err == nil {
				s.IPs[prefix.Addr().Unmap().WithZone("")] = i.Name
			}
		}
	}
	return s, nil
}

// bootIDAddress is BootId of KUSER_SHARED_DATA (ntddk.h), which every process can read: a number that Windows 10 and
// later count up at each boot.
const bootIDAddress = 0x7FFE0000 + 0x2C4

// BootID is another one after each boot.
func BootID() (string, error) {
	var id uint32
	if err := windows.ReadProcessMemory(windows.CurrentProcess(), bootIDAddress, (*byte)(unsafe.Pointer(&id)),
		unsafe.Sizeof(id), nil); err != nil {
		return "", fmt.Errorf("read the number of this boot: %w", err)
	}
	return strconv.FormatUint(uint64(id), 10), nil
}
