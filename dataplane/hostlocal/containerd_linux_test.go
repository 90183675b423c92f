//go:build kernel

package hostlocal

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/cri"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/node"
)

// realNode has a real containerd and host-local plugin. Its Collector sees no pod IPs and no links, so that only the
// runtime and the lock protect a reservation.
type realNode struct {
	*testing.T
	*node.Containerd
	Collector
	now time.Time
}

func newRealNode(t *testing.T, poolSize int) *realNode {
	framework.ExtendDeadlines()
	containerd := node.NewContainerd(t, node.Options{IPv4: "10.99.2.0/24", IPv6: "fd99:2::/64", PoolSize: poolSize})
	client := testutil.Must(cri.New(containerd.Socket))
	t.Cleanup(func() { client.Close() })
	n := &realNode{T: t, Containerd: containerd, now: time.Now(), Collector: Collector{
		Networks:  []string{containerd.HostLocalNetwork()},
		Sandboxes: client.AllSandboxes,
		Pods: func(context.Context) ([]podip.Pod, error) {
			return []podip.Pod{{PodRef: podip.PodRef{UID: "agent"}}}, nil
		},
		Host:        func() (dataplane.HostState, error) { return dataplane.HostState{}, nil },
		LogRemovals: func([]*scrub.Finding) {},
	}}
	_, _, err := n.RunPod(t.Context(), node.Pod{Namespace: "ns", Name: "agent", UID: "agent", HostNetwork: true})
	testutil.NoError(t, err)
	return n
}

func (n *realNode) runPod(name string) (id string, ips []string, err error) {
	return n.RunPod(n.Context(), node.Pod{Namespace: "ns", Name: name, UID: name})
}

// plugin runs host-local for a sandbox that containerd does not know. An ADD without a DEL is a leak.
func (n *realNode) plugin(command string, sandbox int) error {
	cmd := exec.Command("/usr/lib/cni/host-local")
	cmd.Env = []string{
		"CNI_COMMAND=" + command, fmt.Sprintf("CNI_CONTAINERID=%064x", sandbox), "CNI_IFNAME=eth0", "CNI_NETNS=/none", "CNI_PATH=/none",
	}
	cmd.Stdin = strings.NewReader(fmt.Sprintf(`{"cniVersion": "0.4.0", "name": "pods", "ipam": {"dataDir": %q, "ranges": [
		[{"subnet": %q, "rangeEnd": "10.99.2.%d"}], [{"subnet": %q}]]}}`, filepath.Dir(n.HostLocalNetwork()), n.IPv4, n.PoolSize+1, n.IPv6))
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", command, err, out)
	}
	return nil
}

// check returns the findings and the number of removals.
func (n *realNode) check() (findings []scrub.Finding, removed int) {
	report := n.Check(n.Context(), n.now)
	if report.State != v1alpha1.OK {
		n.Errorf("%s: %s", report.State, report.Message)
	}
	for _, f := range report.Findings {
		if f.Removed {
			removed++
		}
	}
	return report.Findings, removed
}

func (n *realNode) expectReserved(id string, ips []string) {
	for _, ip := range ips {
		if content, err := os.ReadFile(filepath.Join(n.HostLocalNetwork(), ip)); !strings.HasPrefix(string(content), id) {
			n.Errorf("sandbox %s uses %s, but the reservation is %q: %v", id, ip, content, err)
		}
	}
}

func TestExhaustedPoolRecovers(t *testing.T) {
	t.Parallel()
	n := newRealNode(t, 3)
	liveID, liveIPs, err := n.runPod("live")
	testutil.NoError(t, err)
	testutil.NoError(t, n.plugin("ADD", 1))
	testutil.NoError(t, n.plugin("ADD", 2))
	expectExhausted := func() {
		t.Helper()
		if _, _, err := n.runPod("new"); err == nil || !strings.Contains(err.Error(), "no IP addresses available") {
			t.Fatalf("got the error %v, want an exhausted pool", err)
		}
	}
	const leaked = 4 // an IPv4 and an IPv6 address each

	n.check()
	n.now = n.now.Add(GracePeriod)
	findings, _ := n.check()
	framework.Equal(t, len(findings), leaked)
	expectExhausted()

	// The chart runs the agent as root without CAP_DAC_OVERRIDE.
	n.Enforce = true
	testutil.RunUnprivileged(t, func() {
		_, removed := n.check()
		framework.Equal(t, removed, leaked)
	})
	n.expectReserved(liveID, liveIPs)

	// What is logged suffices to put the files back.
	for _, f := range findings {
		testutil.NoError(t, os.WriteFile(filepath.Join(f.Table, string(f.Key)), f.Value, 0o600))
	}
	testutil.NoError(t, n.plugin("CHECK", 1))
	expectExhausted()

	n.check()
	for _, name := range []string{"new", "newer"} {
		_, _, err := n.runPod(name)
		testutil.NoError(t, err)
	}

	// A stopped sandbox is still listed, because the runtime may yet send its DEL.
	testutil.NoError(t, n.StopPod(t.Context(), liveID))
	if sandbox, listed := testutil.Must(n.Sandboxes(t.Context()))[liveID]; !listed || sandbox.Ready {
		t.Errorf("got the stopped sandbox %+v, listed: %t", sandbox, listed)
	}
}

// TestLateDEL gives a leaked IP to a new pod between the decision and the removal.
func TestLateDEL(t *testing.T) {
	t.Parallel()
	n := newRealNode(t, 1)
	n.Enforce = true
	testutil.NoError(t, n.plugin("ADD", 1))
	n.check()
	n.now = n.now.Add(GracePeriod)

	var id string
	var ips []string
	n.LogRemovals = func([]*scrub.Finding) {
		var err error
		testutil.NoError(t, n.plugin("DEL", 1))
		id, ips, err = n.runPod("new")
		testutil.NoError(t, err)
	}
	findings, _ := n.check()
	framework.Equal(t, findings[0].IP.String(), ips[0])
	framework.Equal(t, findings[0].Reason, verdict.Modified)
	n.expectReserved(id, ips)
}

// TestConcurrentADDs checks continuously, while pods start in a small pool and late DELs compete for the leaked IPs.
func TestConcurrentADDs(t *testing.T) {
	t.Parallel()
	const workers, rounds = 3, 4
	n := newRealNode(t, 3*workers) // for each worker, a pod and the leaks of two rounds
	n.Enforce = true

	testutil.NoError(t, n.plugin("DEL", 0)) // creates the directory

	removed, unlisted := 0, 0
	for round := 0; round < rounds || removed == 0 || unlisted == 0; round++ {
		if t.Failed() || round == 10*rounds {
			t.Fatalf("%d removals, and %d findings of sandboxes that were being created", removed, unlisted)
		}
		// The clock advances only between rounds, because no sandbox takes the whole grace period to start.
		n.now = n.now.Add(GracePeriod)
		var ids [workers]string
		var ips [workers][]string
		var finished atomic.Int32
		var wg sync.WaitGroup
		for w := range workers {
			wg.Go(func() {
				defer finished.Add(1)
				leak := (round+1)*workers + w
				var err error
				if w > 0 {
					err = n.plugin("DEL", leak-workers)
				}
				if err == nil {
					ids[w], ips[w], err = n.runPod(fmt.Sprint("pod-", leak))
				}
				if err == nil {
					err = n.plugin("ADD", leak)
				}
				if err != nil {
					t.Error(err)
				}
			})
		}
		for last := false; !last; {
			last = finished.Load() == workers
			findings, count := n.check()
			removed += count
			for _, f := range findings {
				if f.Verdict == verdict.Wait && !strings.HasPrefix(string(f.Value), "00000000") {
					unlisted++
				}
			}
		}
		wg.Wait()

		for w, id := range ids {
			n.expectReserved(id, ips[w])
			testutil.NoError(t, n.StopPod(t.Context(), id))
			testutil.NoError(t, n.RemovePod(t.Context(), id))
		}
	}
}
