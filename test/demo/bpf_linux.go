package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	// bpfPin is the map in which the AWS network policy agent keeps the connections that it has allowed.
	bpfPin    = "/sys/fs/bpf/globals/aws/maps/global_aws_conntrack_map"
	bpfTarget = "aws-policy-connections" // the target of the aws-network-policy preset that covers it
)

var (
	job1IP = netip.MustParseAddr("10.244.1.7")
	job2IP = netip.MustParseAddr("10.244.1.8")
)

// connectionKey is a key of that map. The blank fields hold the ports, the protocol and the index of the pod's interface.
type connectionKey struct {
	Source      [4]byte
	_           [4]byte
	Destination [4]byte
	_           [4]byte
	Pod         [4]byte
	_           [4]byte
}

// createBPFMap moves the calling thread, which must be locked, into a new mount namespace with a /sys/fs/bpf of its own, and
// pins an empty map there. The kernel frees both with the last process in the namespace, however the demo ends.
func createBPFMap() error {
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return fmt.Errorf("create a mount namespace: %w", err)
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil { // or the next mount could reach the host
		return fmt.Errorf("make the mounts private: %w", err)
	}
	if err := unix.Mount("bpf", "/sys/fs/bpf", "bpf", 0, ""); err != nil {
		return fmt.Errorf("mount a BPF file system: %w", err)
	}
	m, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.LRUHash, KeySize: 24, ValueSize: 1, MaxEntries: 1 << 16})
	if err != nil {
		return err
	}
	defer m.Close()
	// The agent reads maps in batches, which older kernels cannot.
	if _, err := m.BatchLookup(&ebpf.MapBatchCursor{}, make([]connectionKey, 1), make([]byte, 1), nil); !errors.Is(err, ebpf.ErrKeyNotExist) {
		return fmt.Errorf("read a batch: %w", err)
	}
	if err := os.MkdirAll(filepath.Dir(bpfPin), 0o700); err != nil {
		return err
	}
	return m.Pin(bpfPin)
}

// showBPFMap shows an agent removing the connection of a finished pod from a BPF map, and keeping that of a live pod.
func (d *demo) showBPFMap(ctx context.Context) error {
	printLine("The AWS network policy agent keeps the connections that it has allowed in a BPF map, where the next pod with the same")
	printLine("IP and ports could inherit them. This map is in a private BPF file system on %s.", kernelNode)
	var m *ebpf.Map
	err := d.network.do(func() (err error) {
		m, err = ebpf.LoadPinnedMap(bpfPin, nil)
		return err
	})
	if err != nil {
		return err
	}
	defer m.Close()

	for i, ip := range []netip.Addr{job1IP, job2IP} {
		if err := d.cluster.createRunningPod(ctx, fmt.Sprint("job-", i+1), kernelNode, ip); err != nil {
			return err
		}
		if err := m.Put(connectionKey{Source: ip.As4(), Destination: serviceIP.As4(), Pod: ip.As4()}, byte(1)); err != nil {
			return fmt.Errorf("add a connection of %s to the BPF map: %w", ip, err)
		}
	}
	if err := d.waitForKernelTarget(ctx, bpfTarget); err != nil {
		return err
	}
	if err := verifyConnections(m, job1IP, job2IP); err != nil {
		return err
	}
	printCheck("The map has a connection for each of the pods job-1 (%s) and job-2 (%s).", job1IP, job2IP)

	finished := time.Now()
	pods := d.cluster.client.Resource(apiserver.Pods).Namespace(metav1.NamespaceDefault)
	if _, err := pods.Patch(ctx, "job-1", types.MergePatchType, []byte(`{"status": {"phase": "Succeeded"}}`), metav1.PatchOptions{}, "status"); err != nil {
		return fmt.Errorf("finish the pod job-1: %w", err)
	}
	if err := retry(ctx, "wait for the BPF map", func() error { return verifyConnections(m, job2IP) }); err != nil {
		return err
	}
	printCheck("job-1 has finished. The agent removed its connection after %.0fs, and kept that of job-2.", time.Since(finished).Seconds())
	return nil
}

// verifyConnections checks that the map has one connection for each of the given pod IPs, which must be sorted, and no other.
func verifyConnections(m *ebpf.Map, want ...netip.Addr) error {
	var (
		got   []netip.Addr
		key   connectionKey
		value byte
	)
	entries := m.Iterate()
	for entries.Next(&key, &value) {
		got = append(got, netip.AddrFrom4(key.Pod))
	}
	if err := entries.Err(); err != nil {
		return fmt.Errorf("read the BPF map: %w", err)
	}
	slices.SortFunc(got, netip.Addr.Compare)
	if !slices.Equal(got, want) {
		return fmt.Errorf("the BPF map has connections of %v, want %v", got, want)
	}
	return nil
}
