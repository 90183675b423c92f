//go:build linux && kernel

package scrub

import (
	"context"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"go.uber.org/zap"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/bpfmap"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/ipset"
	"github.com/unstale/unstale/dataplane/journal"
	"github.com/unstale/unstale/dataplane/npm"
	"github.com/unstale/unstale/test/framework"
)

// racingTable calls beforeRemove between the Scrubber's last check and its removal.
type racingTable struct {
	dataplane.Table
	beforeRemove func()
}

func (r racingTable) Remove(ctx context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	r.beforeRemove()
	return r.Table.Remove(ctx, entries)
}

// TestSandboxStartsDuringRemoval plays a CNI plugin that gives a released IP to a sandbox on a bridge, and writes its entry, after
// the Scrubber has found the IP unused. Neither the runtime nor the API server shows that sandbox. Its entry must be there after
// the sweep, and must go once the sandbox has failed.
func TestSandboxStartsDuringRemoval(t *testing.T) {
	for _, test := range []struct {
		name           string
		reused, unused string
		setFamily      string // empty for a BPF map
	}{
		{name: "IPv4 ipset", reused: "10.0.0.1", unused: "10.0.0.2", setFamily: "inet"},
		{name: "IPv6 ipset", reused: "fd00::1", unused: "fd00::2", setFamily: "inet6"},
		{name: "IPv4 map", reused: "10.0.0.1", unused: "10.0.0.2"},
		{name: "IPv6 map", reused: "fd00::1", unused: "fd00::2"},
	} {
		t.Run(test.name, func(t *testing.T) {
			testutil.EnterNetNS(t)
			testutil.Run(t, "link add br0 up type bridge", "ip", "-batch", "-")
			var table dataplane.Table
			var write func(ip string)
			if test.setFamily != "" {
				testutil.Run(t, "", "ipset", "create", "pods", "hash:ip", "family", test.setFamily)
				table = ipset.NewTable(ipset.Selector{NamePattern: "^pods$", Types: []string{"hash:ip"}})
				write = func(ip string) { testutil.Run(t, "", "ipset", "-exist", "add", "pods", ip) }
			} else {
				keySize := testutil.IP(test.reused).BitLen() / 8
				m := testutil.Must(ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Hash, KeySize: uint32(keySize), ValueSize: 1, MaxEntries: 8}))
				defer m.Close()
				pin := filepath.Join(framework.NewBPFFS(t), "pods")
				testutil.NoError(t, m.Pin(pin))
				table = &bpfmap.Table{PinPath: pin, Layout: bpfmap.Layout{IPFields: []bpfmap.IPField{{Size: keySize}}}}
				write = func(ip string) { testutil.NoError(t, m.Put(testutil.IP(ip).AsSlice(), []byte{1})) }
			}
			expectIPs := func(when string, want ...string) {
				t.Helper()
				var got []string
				for _, e := range testutil.ReadAll(t, table, nil) {
					got = append(got, e.IP.String())
				}
				if !slices.Equal(got, want) {
					t.Fatalf("%s, the table has %q, want %q", when, got, want)
				}
			}

			started := false
			startSandbox := func() {
				if !started {
					started = true
					framework.AddSandbox(t, "veth0", "address add "+test.reused+" dev eth0")
					testutil.Run(t, "link set veth0 master br0", "ip", "-batch", "-")
					write(test.reused)
				}
			}
			now := time.Now()
			f := newFixture(t, t.TempDir())
			runtime := &fakeRuntime{}
			runtime.setSandboxes()
			f.Scrubber = testutil.Must(New(Options{
				Targets:     []Target{newNodeTarget("pods", racingTable{table, startSandbox})},
				GracePeriod: gracePeriod,
				Runtime:     runtime,
				Cluster:     f.api,
				Host:        dataplane.ReadHost,
				Restorer:    npm.NewRestorer(npm.Options{}),
				Journal:     journal.Dir(f.dir),
				OnReports:   f.recordSweep,
				Log:         zap.NewNop(),
				Now:         func() time.Time { return now },
			}))
			// The sweeps run on the test's goroutine, because no other is in the network namespace.
			sweepAfter := func(d time.Duration) {
				now = now.Add(d)
				f.nextSweepTime() // schedules the new releases
				f.runSweep(t.Context())
			}

			f.updatePods("Z run", "A run "+test.reused, "B run "+test.unused)
			f.MarkSynced()
			write(test.reused)
			write(test.unused)
			f.releaseIPsOf("A", "B")

			sweepAfter(gracePeriod)
			expectIPs("after the race", test.reused)
			sweepAfter(time.Minute)
			expectIPs("while the sandbox starts", test.reused)

			testutil.Run(t, "link delete veth0", "ip", "-batch", "-")
			sweepAfter(time.Minute)
			expectIPs("after the sandbox has failed")
		})
	}
}
