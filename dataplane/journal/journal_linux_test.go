//go:build linux && kernel

package journal_test

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/journal"
	"github.com/unstale/unstale/dataplane/podip"
)

// journalDiskDir is the environment variable that passes the mount point to TestJournalOnSmallDisk.
const journalDiskDir = "UNSTALE_TEST_JOURNAL_DISK"

// TestJournalDiskErrors verifies that a full or read-only disk yields an actionable error and preserves the journal. It
// runs TestJournalOnSmallDisk, which mounts a tmpfs, in a separate mount namespace.
func TestJournalDiskErrors(t *testing.T) {
	t.Parallel()
	cmd := exec.Command(os.Args[0], "-test.run=^TestJournalOnSmallDisk$", "-test.v")
	cmd.Env = append(os.Environ(), journalDiskDir+"="+t.TempDir())
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "--- PASS: TestJournalOnSmallDisk") {
		t.Errorf("the helper process did not pass: %v\n%s", err, out)
	}
}

// TestJournalOnSmallDisk is the helper process of TestJournalDiskErrors. It saves journals to a 64 KiB tmpfs, first until
// that is full, and then after it is remounted read-only. It is a no-op when run directly.
func TestJournalOnSmallDisk(t *testing.T) {
	dir, ok := os.LookupEnv(journalDiskDir)
	if !ok {
		return
	}
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=64k"); err != nil {
		t.Fatalf("mount tmpfs: %v", err)
	}
	d := journal.Dir(dir)

	// Save ever larger journals until the disk is full. The last successful save must remain readable.
	last, err := saveUntilFull(d)
	expectWriteError(t, err, "no space left on device")
	expectCheckpoint(t, d, last)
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
	expectWriteError(t, d.Save(podip.Checkpoint{}), "read-only file system")
	expectCheckpoint(t, d, last)
	newDir := journal.Dir(filepath.Join(dir, "new", "one"))
	expectWriteError(t, newDir.Save(podip.Checkpoint{}), "read-only file system")

	if err := syscall.Unmount(dir, 0); err != nil {
		t.Errorf("unmount: %v", err)
	}
}

// saveUntilFull saves checkpoints with one more pod each time, until a save fails. It returns the last checkpoint that was
// saved, and the error. The error is nil if it gives up, at 10,000 pods.
func saveUntilFull(d journal.Dir) (lastSaved podip.Checkpoint, err error) {
	for podCount := 1; podCount < 10_000; podCount++ {
		checkpoint := podip.Checkpoint{BootID: fmt.Sprint(podCount)}
		for i := range podCount {
			checkpoint.Pods = append(checkpoint.Pods, podip.PodRecord{
				PodRef: podip.PodRef{Namespace: "ns", Name: "pod", UID: fmt.Sprint(i)},
				IPs:    testutil.HeldIPs(netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)})),
			})
		}
		if err := d.Save(checkpoint); err != nil {
			return lastSaved, err
		}
		lastSaved = checkpoint
	}
	return lastSaved, nil
}
