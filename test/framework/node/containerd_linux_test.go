//go:build kernel

package node

import (
	"io/fs"
	"path/filepath"
	"testing"
)

// TestCloseRemovesPodState verifies that Close leaves no cgroups or runtime files of a running pod on the machine.
func TestCloseRemovesPodState(t *testing.T) {
	c := NewContainerd(t, Options{IPv4: "10.99.2.0/24", IPv6: "fd99:2::/64"})
	id, _, err := c.RunPod(t.Context(), Pod{Namespace: "ns", Name: "a", UID: "a"})
	if err != nil {
		t.Fatal(err)
	}
	if len(findSandboxFiles(id)) == 0 {
		t.Error("found no cgroup of the running pod")
	}

	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
	if paths := findSandboxFiles(id); len(paths) > 0 {
		t.Errorf("files remain after Close: %v", paths)
	}
}

// findSandboxFiles returns the paths of the host's cgroups, runtime files and CNI files that are named after a sandbox.
func findSandboxFiles(sandboxID string) []string {
	var paths []string
	for _, root := range []string{"/sys/fs/cgroup", "/run/containerd", "/var/lib/cni"} {
		_ = filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
			if err == nil && filepath.Base(path) == sandboxID {
				paths = append(paths, path)
			}
			return nil // ignore errors, because unrelated files may be deleted during the walk
		})
	}
	return paths
}
