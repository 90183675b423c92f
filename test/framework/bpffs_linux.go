package framework

import (
	"fmt"
	"testing"

	"golang.org/x/sys/unix"
)

// MountBPFFS mounts a BPF file system on an existing directory, which requires root. The caller must call unmount.
func MountBPFFS(dir string) (unmount func() error, err error) {
	if err := unix.Mount("bpf", dir, "bpf", 0, ""); err != nil {
		return nil, fmt.Errorf("mount a BPF file system on %s (requires root): %w", dir, err)
	}
	return func() error { return unix.Unmount(dir, unix.MNT_DETACH) }, nil
}

// NewBPFFS mounts a BPF file system on a temporary directory and returns its path. It is unmounted when the test ends.
func NewBPFFS(t testing.TB) string {
	t.Helper()
	dir := t.TempDir()
	unmount, err := MountBPFFS(dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := unmount(); err != nil {
			t.Error(err)
		}
	})
	return dir
}
