//go:build linux && kernel

package config

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/test/framework"
)

type mapEntry struct{ key, value []byte }

// pinTestMap creates a BPF map with the given entries, and pins it at path. The key and value sizes are taken from the
// first entry.
func pinTestMap(t *testing.T, path string, mapType ebpf.MapType, entries []mapEntry) {
	t.Helper()
	spec := ebpf.MapSpec{
		Type:       mapType,
		KeySize:    uint32(len(entries[0].key)),
		ValueSize:  uint32(len(entries[0].value)),
		MaxEntries: 10,
	}
	if mapType == ebpf.LPMTrie {
		spec.Flags = unix.BPF_F_NO_PREALLOC // the kernel requires this flag for a trie
	}
	// Some presets also check the map's name. Leave it unset if it exceeds the kernel's limit.
	if name := filepath.Base(path); len(name) < unix.BPF_OBJ_NAME_LEN {
		spec.Name = name
	}
	m, err := ebpf.NewMap(&spec)
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	if err := m.Pin(path); err != nil {
		t.Fatal(err)
	}
	for _, entry := range entries {
		if err := m.Put(entry.key, entry.value); err != nil {
			t.Fatal(err)
		}
	}
}

// describeEntry formats an entry as "IP protected" if the entry must be kept, as "IP interface=N" if the entry has an
// interface, and otherwise as "IP".
func describeEntry(entry dataplane.Entry) string {
	switch {
	case entry.Protected != "":
		return fmt.Sprintf("%s protected", entry.IP)
	case entry.Interface != 0:
		return fmt.Sprintf("%s interface=%d", entry.IP, entry.Interface)
	default:
		return entry.IP.String()
	}
}

// TestPresetBPFMapLayouts fills real maps with the layouts that Cilium, Calico and the AWS network policy agent use. It
// checks that each preset finds the entries of single IPs, skips CIDRs, and protects entries that are not pods.
func TestPresetBPFMapLayouts(t *testing.T) {
	// Flags in the value of a Calico route.
	const workload, local, host = 0x4, 0x8, 0x10

	// These functions encode the parts of keys and values.
	u32 := func(n uint32) []byte { return binary.NativeEndian.AppendUint32(nil, n) }
	zeros := func(n int) []byte { return make([]byte, n) }
	ip := func(text string) []byte { return netip.MustParseAddr(text).AsSlice() }
	paddedIPv4 := func(text string) []byte { return append(ip(text), zeros(12)...) }
	trieKey := func(prefixLength uint32, data ...[]byte) []byte {
		return append(u32(prefixLength), slices.Concat(data...)...)
	}
	tcpPort80 := []byte{0, 80, unix.IPPROTO_TCP, 0}
	sourcePort := []byte{1, 2, 0, 0} // an arbitrary port and padding
	nextHop := ip("192.168.0.2")

	bpffs := framework.NewBPFFS(t)
	targets := mustParse(t, "presets: [calico, cilium, aws-network-policy]").Kernel.BPFMaps
	for _, test := range []struct {
		target, mapName string
		mapType         ebpf.MapType
		entries         []mapEntry
		want            []string // sorted results of describeEntry
	}{{
		target: "cilium-lxc", mapName: "cilium_lxc", mapType: ebpf.Hash,
		// A key holds the IP and its family (1 for IPv4, 2 for IPv6). A value starts with the interface index.
		entries: []mapEntry{
			{key: slices.Concat(paddedIPv4("10.0.0.1"), []byte{1, 0, 0, 0}), value: slices.Concat(u32(7), zeros(20))},
			{ // the flag at offset 8 of the value marks a host endpoint
				key:   slices.Concat(paddedIPv4("10.0.0.2"), []byte{1, 0, 0, 0}),
				value: slices.Concat(u32(1), zeros(4), u32(1), zeros(12)),
			},
			{key: slices.Concat(ip("fd00::1"), []byte{2, 0, 0, 0}), value: slices.Concat(u32(8), zeros(20))},
		},
		want: []string{"10.0.0.1 interface=7", "10.0.0.2 protected", "fd00::1 interface=8"},
	}, {
		target: "cilium-ipcache", mapName: "cilium_ipcache", mapType: ebpf.LPMTrie,
		// The IP follows 32 bits that end with its family. The second and fourth entries are CIDRs.
		entries: []mapEntry{
			{key: trieKey(32+32, []byte{0, 0, 0, 1}, paddedIPv4("10.0.0.1")), value: zeros(12)},
			{key: trieKey(32+24, []byte{0, 0, 0, 1}, paddedIPv4("10.0.0.0")), value: zeros(12)},
			{key: trieKey(32+128, []byte{0, 0, 0, 2}, ip("fd00::1")), value: zeros(12)},
			{key: trieKey(32, []byte{0, 0, 0, 1}, paddedIPv4("0.0.0.0")), value: zeros(12)},
		},
		want: []string{"10.0.0.1", "fd00::1"},
	}, {
		target: "calico-routes", mapName: "cali_v4_routes", mapType: ebpf.LPMTrie,
		// A value holds flags, and then the interface index of a local route or the next hop of a remote one.
		// Only the first entry is a local pod. Remote routes and host routes are protected, and the /26 is skipped.
		entries: []mapEntry{
			{key: trieKey(32, ip("10.0.0.1")), value: slices.Concat(u32(workload|local), u32(9))},
			{key: trieKey(32, ip("10.0.0.2")), value: slices.Concat(u32(workload), nextHop)},
			{key: trieKey(32, ip("10.0.0.3")), value: slices.Concat(u32(workload|local|host), u32(9))},
			{key: trieKey(26, ip("10.0.1.0")), value: slices.Concat(u32(workload), nextHop)},
			{key: trieKey(32, ip("192.168.0.1")), value: slices.Concat(u32(local|host), u32(2))},
		},
		want: []string{"10.0.0.1 interface=9", "10.0.0.2 protected", "10.0.0.3 protected", "192.168.0.1 protected"},
	}, {
		target: "calico-ip-sets", mapName: "cali_v4_ip_sets", mapType: ebpf.LPMTrie,
		// The IP follows a 64-bit set ID. The second entry is a CIDR, and the third is a named port.
		entries: []mapEntry{
			{key: trieKey(64+32, zeros(8), ip("10.0.0.1"), zeros(4)), value: u32(1)},
			{key: trieKey(64+24, zeros(8), ip("10.0.0.0"), zeros(4)), value: u32(1)},
			{key: trieKey(88+32, zeros(8), ip("10.0.0.2"), tcpPort80), value: u32(1)},
		},
		want: []string{"10.0.0.1"},
	}, {
		target: "calico-named-ports", mapName: "cali_v4_ip_sets_2", mapType: ebpf.LPMTrie,
		// The prefix of a named port also covers 24 bits of port and protocol. The first entry is a plain IP.
		entries: []mapEntry{
			{key: trieKey(64+32, zeros(8), ip("10.0.0.1"), zeros(4)), value: u32(1)},
			{key: trieKey(88+32, zeros(8), ip("10.0.0.2"), tcpPort80), value: u32(1)},
		},
		want: []string{"10.0.0.2"},
	}, {
		target: "aws-policy-ingress", mapName: "x@default_ingress_map", mapType: ebpf.LPMTrie,
		// A key holds only the IP. The second entry is a CIDR.
		entries: []mapEntry{
			{key: trieKey(32, ip("10.0.0.1")), value: zeros(32)},
			{key: trieKey(16, ip("10.0.0.0")), value: zeros(32)},
		},
		want: []string{"10.0.0.1"},
	}, {
		target: "aws-policy-connections", mapName: "global_aws_conntrack_map", mapType: ebpf.LRUHash,
		// A key holds the source IP and port, the destination IP and port, and the IP of the owning pod.
		entries: []mapEntry{
			{
				key:   slices.Concat(ip("10.0.0.1"), sourcePort, ip("10.0.0.2"), tcpPort80, ip("10.0.0.1"), zeros(4)),
				value: u32(1),
			},
			{
				key:   slices.Concat(ip("10.0.0.3"), sourcePort, ip("10.0.0.4"), tcpPort80, ip("10.0.0.4"), zeros(4)),
				value: u32(1),
			},
		},
		want: []string{"10.0.0.1", "10.0.0.4"},
	}} {
		t.Run(test.target, func(t *testing.T) {
			i := slices.IndexFunc(targets, func(m BPFMap) bool { return m.Name == test.target })
			target := targets[i]
			if ok, err := filepath.Match(filepath.Base(target.PinPath), test.mapName); !ok || err != nil {
				t.Errorf("pinPath %s does not match the map %s", target.PinPath, test.mapName)
			}

			// Point the target at a map in the test's own BPF file system.
			target.PinPath = filepath.Join(bpffs, test.mapName)
			pinTestMap(t, target.PinPath, test.mapType, test.entries)

			var got []string
			err := target.Read(t.Context(), nil, func(entry dataplane.Entry) {
				got = append(got, describeEntry(entry))
			})
			if err != nil {
				t.Fatal(err)
			}
			slices.Sort(got)
			framework.Equal(t, got, test.want)
		})
	}
}
