//go:build linux && kernel

package config

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cilium/ebpf"
	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/journal"
	"github.com/unstale/unstale/dataplane/npm"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
)

// presetNode runs a Scrubber with a preset on a real BPF map, in virtual time. It is also the Scrubber's cluster.
type presetNode struct {
	scrub.Cluster // the methods that BPF maps do not need
	*testing.T
	bpfMap   *ebpf.Map
	scrubber *scrub.Scrubber
	enforce  bool

	// These are changed only while the Scrubber is idle.
	pods      []podip.Pod
	endpoints map[netip.Addr][]podip.PodRef
	slicesErr error
}

func (n *presetNode) ListNodePods(context.Context) ([]podip.Pod, error) { return n.pods, nil }

func (n *presetNode) EndpointPods(_ context.Context, ip netip.Addr) ([]podip.PodRef, error) {
	return n.endpoints[ip], n.slicesErr
}

// runPreset runs test in Report and in Enforce mode. The map is pinned at pinPath, relative to the BPF file system.
func runPreset(t *testing.T, preset, pinPath string, spec ebpf.MapSpec, test func(*presetNode)) {
	for _, mode := range []status.Mode{status.Report, status.Enforce} {
		t.Run(string(mode), func(t *testing.T) {
			bpffs := framework.NewBPFFS(t)
			pin := filepath.Join(bpffs, pinPath)
			spec.MaxEntries = 1000
			bpfMap, err := ebpf.NewMap(&spec)
			if err != nil {
				t.Fatal(err)
			}
			defer bpfMap.Close()
			if err := errors.Join(os.MkdirAll(filepath.Dir(pin), 0o700), bpfMap.Pin(pin)); err != nil {
				t.Fatal(err)
			}

			const body = "presets: [%[1]s]\nenforce: [%[1]s]\npaused: %t\nkernel: {runtimeEndpoint: /unused, conntrack: {enabled: false}}"
			cfg := mustParse(t, fmt.Sprintf(body, preset, mode == status.Report))
			kernel := cfg.Kernel
			for i := range kernel.BPFMaps {
				kernel.BPFMaps[i].PinPath = strings.Replace(kernel.BPFMaps[i].PinPath, "/sys/fs/bpf", bpffs, 1)
			}

			synctest.Test(t, func(t *testing.T) {
				n := &presetNode{T: t, bpfMap: bpfMap, enforce: mode == status.Enforce}
				n.scrubber, err = scrub.New(scrub.Options{
					Targets:     kernel.Targets(cfg.Modes(), "linux", nil),
					GracePeriod: kernel.GracePeriod.Duration,
					Cluster:     n,
					Restorer:    npm.NewRestorer(npm.Options{}),
					Host:        func() (dataplane.HostState, error) { return dataplane.HostState{}, nil },
					Journal:     journal.Dir(t.TempDir()),
					OnReports: func(reports []scrub.TargetReport, _ time.Duration) {
						for _, report := range reports {
							if report.State != v1alpha1.OK && n.slicesErr == nil {
								t.Errorf("target %s is %s: %s", report.Target, report.State, report.Message)
							}
						}
					},
					Log: zap.NewNop(),
					Now: time.Now,
				})
				if err != nil {
					t.Fatal(err)
				}
				n.scrubber.MarkSynced()
				go n.scrubber.Run(t.Context())
				t.Cleanup(synctest.Wait)
				synctest.Sleep(time.Second)
				test(n)
			})
		})
	}
}

func (n *presetNode) runPod(name string, ip netip.Addr) {
	pod := podip.Pod{PodRef: podip.PodRef{Name: name, UID: name}, Phase: podip.PodRunning, IPs: []netip.Addr{ip}}
	n.pods = append(n.pods, pod)
	n.scrubber.UpdatePod(pod)
}

// release runs a pod with each IP to completion.
func (n *presetNode) release(ips ...netip.Addr) {
	for _, ip := range ips {
		pod := podip.Pod{PodRef: podip.PodRef{Name: "old", UID: ip.String()}, Phase: podip.PodRunning, IPs: []netip.Addr{ip}}
		n.scrubber.UpdatePod(pod)
		pod.Phase = podip.PodSucceeded
		n.scrubber.UpdatePod(pod)
	}
	synctest.Wait()
}

// put adds an entry, and returns its key. The key and the value are padded with zeros.
func (n *presetNode) put(key, value []byte) []byte {
	n.Helper()
	key = append(key, make([]byte, int(n.bpfMap.KeySize())-len(key))...)
	value = append(value, make([]byte, int(n.bpfMap.ValueSize())-len(value))...)
	if err := n.bpfMap.Put(key, value); err != nil {
		n.Fatal(err)
	}
	return key
}

func (n *presetNode) expectEntry(description string, key []byte, want bool) {
	n.Helper()
	value, err := n.bpfMap.LookupBytes(key)
	if got := value != nil; err != nil || got != want {
		n.Errorf("%s: the entry exists: %t, want %t (error: %v)", description, got, want, err)
	}
}

// TestAWSPreset verifies which connections are removed from each version of the AWS network policy agent's map.
func TestAWSPreset(t *testing.T) {
	for _, version := range []struct {
		name, ipPrefix     string
		keySize, valueSize uint32
	}{
		{"v1.3.5 IPv4", "10.0.0.", 20, 1},
		{"v1.3.5 IPv6", "fd00::", 56, 1},
		{"v1.4.1 IPv4", "10.0.0.", 24, 1},
		{"c8619c0 IPv4", "10.0.0.", 24, 16},
		{"c8619c0 IPv6", "fd00::", 60, 16},
	} {
		t.Run(version.name, func(t *testing.T) {
			spec := ebpf.MapSpec{Type: ebpf.LRUHash, KeySize: version.keySize, ValueSize: version.valueSize}
			runPreset(t, "aws-network-policy", "globals/aws/maps/global_aws_conntrack_map", spec, func(n *presetNode) {
				testAWSConnections(n, func(i int) netip.Addr { return netip.MustParseAddr(fmt.Sprint(version.ipPrefix, i)) })
			})
		})
	}
}

func testAWSConnections(n *presetNode, ip func(int) netip.Addr) {
	connect := func(source, destination, owner netip.Addr) []byte {
		sourcePort, destinationPort := []byte{1, 2, 0, 0}, []byte{80, 0, unix.IPPROTO_TCP, 0}
		return n.put(slices.Concat(source.AsSlice(), sourcePort, destination.AsSlice(), destinationPort, owner.AsSlice()), nil)
	}
	db, client, dead, reused, moved, late := ip(1), ip(2), ip(3), ip(4), ip(5), ip(6)
	n.runPod("db", db)
	n.runPod("client", client)

	live, owned := connect(client, db, db), connect(client, dead, dead)
	fromDead, toDead := connect(dead, db, db), connect(db, dead, db)
	fromReused, fromMoved := connect(reused, db, db), connect(moved, db, db)
	n.release(dead, reused, moved)
	n.runPod("next", reused)
	n.endpoints = map[netip.Addr][]podip.PodRef{moved: {{Name: "remote", UID: "remote"}}}
	synctest.Sleep(11 * time.Second)
	n.expectEntry("owned by the dead pod", owned, !n.enforce)
	n.expectEntry("from the dead pod", fromDead, !n.enforce)
	n.expectEntry("to the dead pod", toDead, !n.enforce)

	connect(db, dead, db)
	synctest.Sleep(time.Hour)
	n.expectEntry("recreated by a live pod", toDead, true)
	n.expectEntry("from an IP that was reused on this node", fromReused, true)
	n.expectEntry("from an IP that was reused on another node", fromMoved, true)

	// The EndpointSlices become known only when the IP may already have a new pod that no Service selects.
	fromLate := connect(late, db, db)
	n.slicesErr = errors.New("not synced")
	n.release(late)
	synctest.Sleep(30 * time.Second)
	n.slicesErr = nil
	synctest.Sleep(time.Hour)
	n.expectEntry("confirmed too late", fromLate, true)
	n.expectEntry("between live pods", live, true)
}
