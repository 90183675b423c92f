package hostlocal

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/test/framework"
)

var (
	leakedIP = testutil.IP("10.0.0.2")
	leakedID = strings.Repeat("a", 64)
	otherID  = strings.Repeat("b", 64)
)

// fixture is a node that runs one pod, and has a leaked reservation for leakedIP.
type fixture struct {
	*testing.T
	Collector
	dir, file string
	sandboxes map[string]podip.Sandbox
	pods      []podip.Pod
	host      dataplane.HostState

	runtimeErr, podsErr, hostErr error
}

func newFixture(t *testing.T) *fixture {
	agent := podip.PodRef{Name: "agent", UID: "agent"}
	f := &fixture{
		T:         t,
		dir:       t.TempDir(),
		sandboxes: map[string]podip.Sandbox{"agent": {Pod: agent, Ready: true}},
		pods:      []podip.Pod{{PodRef: agent}},
	}
	f.file = filepath.Join(f.dir, leakedIP.String())
	f.Collector = Collector{
		Networks:    []string{f.dir},
		Enforce:     true,
		Sandboxes:   func(context.Context) (map[string]podip.Sandbox, error) { return f.sandboxes, f.runtimeErr },
		Pods:        func(context.Context) ([]podip.Pod, error) { return f.pods, f.podsErr },
		Host:        func() (dataplane.HostState, error) { return f.host, f.hostErr },
		LogRemovals: func([]*scrub.Finding) {},
	}
	testutil.NoError(t, os.WriteFile(filepath.Join(f.dir, "lock"), nil, 0o600))
	testutil.NoError(t, os.WriteFile(filepath.Join(f.dir, "last_reserved_ip.0"), []byte(leakedIP.String()), 0o600))
	f.write(leakedID + "\r\neth0")
	return f
}

func (f *fixture) write(content string) {
	testutil.NoError(f.T, os.WriteFile(f.file, []byte(content), 0o600))
}

func (f *fixture) exists() bool {
	_, err := os.Lstat(f.file)
	return err == nil
}

func (f *fixture) checkTwice() scrub.TargetReport {
	now := time.Now()
	f.Check(f.Context(), now)
	return f.Check(f.Context(), now.Add(10*time.Minute))
}

// lock takes the lock as the plugin does.
func (f *fixture) lock() *os.File {
	file := testutil.Must(os.Open(filepath.Join(f.dir, "lock")))
	f.Cleanup(func() { file.Close() })
	testutil.NoError(f.T, unix.Flock(int(file.Fd()), unix.LOCK_EX))
	return file
}

func TestRule(t *testing.T) {
	failure := errors.New("failed")
	addPod := func(phase podip.Phase) func(*fixture) {
		return func(f *fixture) { f.pods = append(f.pods, podip.Pod{Phase: phase, IPs: []netip.Addr{leakedIP}}) }
	}
	content := func(text string) func(*fixture) { return func(f *fixture) { f.write(text) } }
	for name, tc := range map[string]struct {
		change  func(*fixture)
		state   v1alpha1.State // defaults to OK
		reason  verdict.Reason // empty if there is no finding
		removed bool
	}{
		"leaked":       {change: func(*fixture) {}, reason: verdict.SandboxNotFound, removed: true},
		"old format":   {change: content(leakedID), reason: verdict.SandboxNotFound, removed: true},
		"finished pod": {change: addPod(podip.PodFailed), reason: verdict.SandboxNotFound, removed: true},
		"IPv6": {change: func(f *fixture) {
			f.file = filepath.Join(f.dir, "fd00::2")
			testutil.NoError(f.T, os.Rename(filepath.Join(f.dir, leakedIP.String()), f.file))
		}, reason: verdict.SandboxNotFound, removed: true},
		"another network is missing": {
			change: func(f *fixture) { f.Networks = []string{f.dir + "/missing", f.dir} },
			state:  v1alpha1.NotInstalled, reason: verdict.SandboxNotFound, removed: true,
		},
		"Report mode": {change: func(f *fixture) { f.Enforce = false }, reason: verdict.SandboxNotFound},

		"stopped sandbox": {change: func(f *fixture) { f.sandboxes[leakedID], f.podsErr = podip.Sandbox{}, failure }},
		"running pod":     {change: addPod(podip.PodRunning), reason: verdict.IPInUse},
		"host IP":         {change: func(f *fixture) { f.host.IPs = map[netip.Addr]string{leakedIP: "cni0"} }, reason: verdict.IPInUse},
		"behind a link":   {change: func(f *fixture) { f.host.SandboxIPs = map[netip.Addr]string{leakedIP: "veth"} }, reason: verdict.SandboxExists},

		"runtime fails":         {change: func(f *fixture) { f.runtimeErr = failure }, state: v1alpha1.Unavailable},
		"runtime lists nothing": {change: func(f *fixture) { clear(f.sandboxes) }, state: v1alpha1.Unavailable},
		"another runtime":       {change: func(f *fixture) { f.pods[0].UID = "other" }, state: v1alpha1.Unavailable},
		"the previous runtime": {
			change: func(f *fixture) { f.sandboxes["agent"] = podip.Sandbox{Pod: f.pods[0].PodRef} }, state: v1alpha1.Unavailable,
		},
		"API server fails": {change: func(f *fixture) { f.podsErr = failure }, state: v1alpha1.Unavailable},
		"netlink fails":    {change: func(f *fixture) { f.hostErr = failure }, state: v1alpha1.Unavailable},

		"empty file":      {change: content(""), reason: verdict.Unconfirmed},
		"truncated ID":    {change: content(leakedID[:63]), reason: verdict.Unconfirmed},
		"ID of a program": {change: content("router\r\neth0"), reason: verdict.Unconfirmed},
		"unknown format":  {change: content(leakedID + "\r\neth0\r\nmore"), reason: verdict.Unconfirmed},
		"huge file":       {change: func(f *fixture) { testutil.NoError(f.T, os.Truncate(f.file, 1<<36)) }, reason: verdict.Unconfirmed},
		"symbolic link": {change: func(f *fixture) {
			testutil.NoError(f.T, errors.Join(os.Rename(f.file, f.dir+"/target"), os.Symlink("target", f.file)))
		}, reason: verdict.Unconfirmed},
		"FIFO": {change: func(f *fixture) {
			testutil.NoError(f.T, errors.Join(os.Remove(f.file), unix.Mkfifo(f.file, 0o600)))
		}, reason: verdict.Unconfirmed},
		"no lock file": {change: func(f *fixture) { testutil.NoError(f.T, os.Remove(f.dir+"/lock")) }, state: v1alpha1.NotInstalled},
		"lock is a symbolic link": {change: func(f *fixture) {
			testutil.NoError(f.T, errors.Join(os.Rename(f.dir+"/lock", f.dir+"/target"), os.Symlink("target", f.dir+"/lock")))
		}, state: v1alpha1.Unavailable, reason: verdict.Unconfirmed},
		"becomes a FIFO after the check": {change: func(f *fixture) {
			f.LogRemovals = func([]*scrub.Finding) {
				testutil.NoError(t, errors.Join(os.Remove(f.file), unix.Mkfifo(f.file, 0o600)))
			}
		}, reason: verdict.Modified},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			tc.change(f)
			report := f.checkTwice()

			if tc.state == "" {
				tc.state = v1alpha1.OK
			}
			framework.Equal(t, report.State, tc.state)
			framework.Equal(t, f.exists(), !tc.removed)
			var reason verdict.Reason
			for _, finding := range report.Findings {
				reason += finding.Reason
				framework.Equal(t, finding.Removed, tc.removed)
			}
			framework.Equal(t, reason, tc.reason)
			if tc.reason == verdict.SandboxNotFound {
				framework.Equal(t, len(f.Releases()) == 0, tc.removed)
			}
		})
	}
}

func TestTiming(t *testing.T) {
	// Each case changes the node for the second check only, at 10 minutes.
	for name, tc := range map[string]struct {
		change      func(*fixture)
		wantRemoval time.Duration
	}{
		"no change":              {func(*fixture) {}, 10 * time.Minute},
		"the IP is reassigned":   {func(f *fixture) { f.write(otherID) }, 20 * time.Minute},
		"the sandbox is listed":  {func(f *fixture) { f.sandboxes[leakedID] = podip.Sandbox{} }, 30 * time.Minute},
		"a pod has the IP":       {func(f *fixture) { f.pods[0].IPs = []netip.Addr{leakedIP} }, 30 * time.Minute},
		"the runtime is stopped": {func(f *fixture) { f.runtimeErr = errors.New("failed") }, 20*time.Minute + 2*time.Second}, // a retry starts the wait again
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t)
				start := time.Now()
				ctx, stop := context.WithTimeout(t.Context(), time.Hour)
				defer stop()
				f.Collector.Run(ctx, func([]scrub.TargetReport, time.Duration) {
					f.runtimeErr, f.pods[0].IPs = nil, nil
					delete(f.sandboxes, leakedID)
					if !f.exists() {
						stop()
					} else if time.Since(start) == 0 {
						tc.change(f)
					}
				})
				framework.Equal(t, time.Since(start), tc.wantRemoval)
			})
		})
	}
}

// TestLock holds the lock while a removal is due.
func TestLock(t *testing.T) {
	t.Run("the holder reassigns the IP", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t)
			lock := f.lock()
			time.AfterFunc(time.Second, func() {
				f.write(otherID + "\r\neth0")
				lock.Close()
			})
			framework.Equal(t, f.checkTwice().Findings[0].Reason, verdict.Modified)
			framework.Equal(t, f.exists(), true)
		})
	})
	t.Run("the holder hangs", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t)
			lock := f.lock()
			framework.Equal(t, f.checkTwice().State, v1alpha1.Unavailable)
			framework.Equal(t, f.exists(), true)

			lock.Close()
			framework.Equal(t, f.Check(t.Context(), time.Now().Add(20*time.Minute)).State, v1alpha1.OK)
			framework.Equal(t, f.exists(), false)
			f.lock() // the Collector has released it
		})
	})
}
