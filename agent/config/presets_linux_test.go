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

// TestPresetBPFMapLayouts fills real maps with the layouts that Cilium and the AWS network policy agent use. It
// checks that each preset finds the entries of pod IPs, and protects entries that are not pods.
func TestPresetBPFMapLayouts(t *testing.T) {
	// These functions encode the parts of keys and values.
	u32 := func(n uint32) []byte { return binary.NativeEndian.AppendUint32(nil, n) }
	zeros := func(n int) []byte { return make([]byte, n) }
	ip := func(text string) []byte { return netip.MustParseAddr(text).AsSlice() }
	paddedIPv4 := func(text string) []byte { return append(ip(text), zeros(12)...) }
	tcpPort80 := []byte{0, 80, unix.IPPROTO_TCP, 0}
	sourcePort := []byte{1, 2, 0, 0} // an arbitrary port and padding

	bpffs := framework.NewBPFFS(t)
	targets := mustParse(t, "presets: [cilium, aws-network-policy]").Kernel.BPFMaps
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
			{ // the host endpoint has a flag, and no interface
				key:   slices.Concat(paddedIPv4("10.0.0.2"), []byte{1, 0, 0, 0}),
				value: slices.Concat(u32(0), zeros(4), u32(1), zeros(12)),
			},
			{key: slices.Concat(ip("fd00::1"), []byte{2, 0, 0, 0}), value: slices.Concat(u32(8), zeros(20))},
		},
		want: []string{"10.0.0.1 interface=7", "10.0.0.2 protected", "fd00::1 interface=8"},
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
