package conntrack

import (
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane"
)

// /proc/sys is read-only in containers, so the chart mounts the same directory at /run/netfilter.
const (
	sysctlDir        = "/proc/sys/net/netfilter"
	mountedSysctlDir = "/run/netfilter"
)

func sysctlPath(dir, sysctl string) string {
	return filepath.Join(dir, strings.TrimPrefix(sysctl, "net.netfilter."))
}

func isEnabled(sysctl string) bool {
	value, _ := os.ReadFile(sysctlPath(sysctlDir, sysctl))
	return string(value) == "1\n"
}

func enable(sysctl string) (changed bool, err error) {
	if isEnabled(sysctl) {
		return false, nil
	}
	// Either path may be read-only or missing, so use the first that is writable.
	for _, dir := range []string{sysctlDir, mountedSysctlDir} {
		if err = os.WriteFile(sysctlPath(dir, sysctl), []byte("1\n"), 0o644); err == nil {
			return true, nil
		}
	}
	return false, dataplane.Errorf(v1alpha1.Unavailable, "configure conntrack: %v; set %s=1 on the node", err, sysctl)
}

// checkTimestamps returns the time since which the kernel is known to record start times, or zero if it does not now.
func (t *Table) checkTimestamps() time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !isEnabled(TimestampSysctl) {
		t.timestampsSince = time.Time{}
	} else if t.timestampsSince.IsZero() {
		t.timestampsSince = time.Now()
	}
	return t.timestampsSince
}

// EnableTimestamps sets TimestampSysctl to 1 in the caller's network namespace and reports whether the value changed.
// The sysctl exists only once the nf_conntrack module is loaded, so call it again after an error.
func (t *Table) EnableTimestamps() (changed bool, err error) {
	changed, err = enable(TimestampSysctl)
	t.mu.Lock()
	if changed {
		t.timestampsSince = time.Time{} // they have been off in between
	}
	t.timestampsErr = err
	t.mu.Unlock()
	t.checkTimestamps()
	return changed, err
}

// EnableCounters is like EnableTimestamps for CountersSysctl. A failure shows in CheckResets, and does not fail a read.
func (t *Table) EnableCounters() (changed bool, err error) {
	changed, err = enable(CountersSysctl)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.countersErr = err
	return changed, err
}

// CheckResets returns OK without a message, unless something on this node keeps clients of a dead backend from being reset.
func (t *Table) CheckResets() v1alpha1.Result {
	t.mu.Lock()
	countersErr := t.countersErr
	t.mu.Unlock()

	result := v1alpha1.Result{State: v1alpha1.OK}
	if countersErr != nil {
		result.AddMessage(dataplane.StateOf(countersErr))
	} else if !isEnabled(CountersSysctl) {
		result.AddMessage(v1alpha1.OK, "cannot see whether a backend has stopped answering until "+CountersSysctl+" is 1, which Enforce mode sets")
	}
	// IPVS keeps a table of its own. NotInstalled raises an alert only if enforce names this target.
	if _, err := netlink.LinkByName("kube-ipvs0"); err == nil {
		result.AddMessage(v1alpha1.NotInstalled, "this node has the link kube-ipvs0, and clients are not reset in kube-proxy's IPVS mode; "+
			"in another mode, resets work, and this message ends within five minutes after you delete the link")
	}
	return result
}
