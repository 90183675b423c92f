//go:build linux && kernel

package scrub

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"syscall"
	"testing"

	"github.com/unstale/unstale/dataplane/podip"
)

const journalDiskDir = "UNSTALE_TEST_JOURNAL_DISK"

// TestJournalDiskErrors verifies that a full or read-only disk yields an actionable error and preserves the journal. It
// runs TestJournalOnSmallDisk, which mounts a tmpfs, in a separate mount namespace.
func TestJournalDiskErrors(t *testing.T) {
	t.Parallel()
	c := exec.Command(os.Args[0], "-test.run=^TestJournalOnSmallDisk$", "-test.v")
	c.Env = append(os.Environ(), journalDiskDir+"="+t.TempDir())
	c.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
	if out, err := c.CombinedOutput(); err != nil ||
		!strings.Contains(string(out), "--- PASS: TestJournalOnSmallDisk") {
		t.Errorf("%v\n%s", err, out)
	}
}

// TestJournalOnSmallDisk is the helper process of TestJournalDiskErrors. It is a no-op when run directly.
func TestJournalOnSmallDisk(t *testing.T) {
	dir, ok := os.LookupEnv(journalDiskDir)
	if !ok {
		return
	}
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=64k"); err != nil {
		t.Fatalf("mount tmpfs: %v", err)
	}
	d := JournalDir(dir)

	// Save ever larger journals until the disk is full. The last successful save must remain readable.
	var last podip.Checkpoint
	var err error
	for n := 1; err == nil && n < 10_000; n++ {
		checkpoint := podip.Checkpoint{BootID: fmt.Sprint(n)}
		for i := range n {
			checkpoint.Pods = append(checkpoint.Pods, podip.PodRecord{PodRef: podip.PodRef{Namespace: "ns", Name: "pod", UID: fmt.Sprint(i)},
				PrimaryIPs: []netip.Addr{netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)})}})
		}
		if err = d.Save(checkpoint); err == nil {
			last = checkpoint
		}
	}
	check := func(err error, wantErr string) {
		t.Helper()
		if err == nil || !strings.HasPrefix(err.Error(), "write the journal: ") ||
			!strings.Contains(err.Error(), wantErr) ||
			!strings.HasSuffix(err.Error(), "check kernel.stateDir and its disk") {
			t.Errorf("got error %v, want a write error containing %q", err, wantErr)
		}
		if got, err := d.Load(); err != nil || !reflect.DeepEqual(got, last) {
			t.Errorf("Load() returned error %v and %d pods, want %d pods", err, len(got.Pods), len(last.Pods))
		}
	}
	check(err, "no space left on device")
	if len(last.Pods) < 100 {
		t.Errorf("saved %d pods, want at least 100", len(last.Pods))
	}

	// A smaller journal still fits.
	last = podip.Checkpoint{BootID: "smaller", Pods: []podip.PodRecord{}}
	if err := d.Save(last); err != nil {
		t.Errorf("save smaller journal after ENOSPC: %v", err)
	}

	// On a read-only file system, saves fail and the journal remains readable.
	if err := syscall.Mount("", dir, "", syscall.MS_REMOUNT|syscall.MS_RDONLY, ""); err != nil {
		t.Fatalf("remount read-only: %v", err)
	}
	check(d.Save(podip.Checkpoint{}), "read-only file system")
	if err := JournalDir(filepath.Join(dir, "new", "one")).Save(podip.Checkpoint{}); err == nil ||
		!strings.Contains(err.Error(), "read-only file system") {
		t.Errorf("Save() in a new directory = %v, want EROFS", err)
	}
	if err := syscall.Unmount(dir, 0); err != nil {
		t.Errorf("unmount: %v", err)
	}
}
