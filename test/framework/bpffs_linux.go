package framework

import (
	"testing"

	"golang.org/x/sys/unix"
)

// NewBPFFS mounts a BPF file system on a temporary directory and returns its path. It is unmounted when the test ends.
func NewBPFFS(t testing.TB) string {
	t.Helper()
	dir := t.TempDir()
	if err := unix.Mount("bpf", dir, "bpf", 0, ""); err != nil {
		t.Fatalf("mount a BPF file system on %s (requires root): %v", dir, err)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	return dir
}
