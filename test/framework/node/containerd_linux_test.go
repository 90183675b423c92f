//go:build kernel

package node

import (
	"io/fs"
	"path/filepath"
	"testing"
)

// Whatever ends a node, nothing of its pods is left on the machine.
func TestNothingIsLeft(t *testing.T) {
	c := NewContainerd(t, Options{IPv4: "10.99.2.0/24", IPv6: "fd99:2::/64"})
	id, _, err := c.RunPod(t.Context(), Pod{Namespace: "ns", Name: "a", UID: "a"})
	if err != nil {
		t.Fatal(err)
	}
	left := func() []string {
		var paths []string
		for _, root := range []string{"/sys/fs/cgroup", "/run/containerd", "/var/lib/cni"} {
			_ = filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
				if err == nil && filepath.Base(path) == id {
					paths = append(paths, path)
				}
				return nil // others' come and go
			})
		}
		return paths
	}
	if len(left()) == 0 {
		t.Error("the pod has no cgroup, so this test shows nothing")
	}
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
	if paths := left(); len(paths) > 0 {
		t.Errorf("left: %v", paths)
	}
}
