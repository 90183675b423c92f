package node

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// Containerd is a containerd process in its own PID and mount namespaces. Its pods are killed when it exits, and it is
// killed when the test process exits.
type Containerd struct {
	// Socket is the path of the CRI socket in the test's mount namespace.
	Socket string

	Options
	dir     string
	cniDir  string // CNI configuration; no pod starts while it is empty
	process *process
}

// Options configures the network of a Containerd.
type Options struct {
	// IPv4 and IPv6 are the pod CIDRs. They must be a /24 and a /64.
	IPv4, IPv6 string
	// HostNetwork runs containerd in the test's network namespace instead of a new one, so that a kubelet can reach an
	// API server on the loopback interface.
	HostNetwork bool
}

const (
	// nodeSocket is the path of the CRI socket in the node's mount namespace.
	nodeSocket = "/run/containerd/containerd.sock"
	// cniConfigName is the name of the CNI configuration file.
	cniConfigName = "10-ptp.conflist"
	// startTimeout bounds the wait for containerd or the kubelet to become ready, which normally takes 1-2 seconds.
	startTimeout = time.Minute
)

// NewContainerd starts containerd with a dual-stack pod network, and stops it when the test ends.
func NewContainerd(t testing.TB, o Options) *Containerd {
	t.Helper()
	dir, err := os.MkdirTemp("", "node") // t.TempDir can exceed the length limit of a socket path
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	c, err := StartContainerd(dir, o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	return c
}

// StartContainerd starts containerd and imports Image. It keeps its files in dir, which must exist and be short enough to
// hold a Unix socket. The caller must call Close.
func StartContainerd(dir string, o Options) (*Containerd, error) {
	c := &Containerd{Socket: filepath.Join(dir, "host", nodeSocket), Options: o, dir: dir, cniDir: filepath.Join(dir, "cni")}
	if err := os.Mkdir(c.cniDir, 0o700); err != nil {
		return nil, err
	}
	if err := c.EnableNetwork(); err != nil {
		return nil, err
	}
	image, err := pauseImage()
	if err != nil {
		return nil, err
	}
	archive := filepath.Join(dir, "image.tar")
	if err := os.WriteFile(archive, image, 0o600); err != nil {
		return nil, err
	}
	if err := os.WriteFile(filepath.Join(dir, "config.toml"), []byte(c.renderConfig()), 0o600); err != nil {
		return nil, err
	}
	if err := c.start(); err != nil {
		return nil, err
	}
	if err := c.ImportImage(archive); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// ImportImage loads an OCI image archive into containerd.
func (c *Containerd) ImportImage(archive string) error {
	if out, err := exec.Command("ctr", "--address", c.Socket, "--namespace", "k8s.io", "images", "import",
		archive).CombinedOutput(); err != nil {
		return fmt.Errorf("import %s: %w: %s", archive, err, out)
	}
	return nil
}

// renderConfig returns the contents of config.toml. restrict_oom_score_adj lets pods start without CAP_SYS_RESOURCE, and
// the native snapshotter works on any file system.
func (c *Containerd) renderConfig() string {
	return fmt.Sprintf(`version = 2
root = "%[1]s/root"
state = "%[1]s/state"
[grpc]
address = "%[2]s"
[plugins."io.containerd.internal.v1.opt"]
path = "%[1]s/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "%[3]s"
restrict_oom_score_adj = true
netns_mounts_under_state_dir = true
[plugins."io.containerd.grpc.v1.cri".containerd]
snapshotter = "native"
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
conf_dir = "%[4]s"
`, c.dir, nodeSocket, Image, c.cniDir)
}

// startScript runs containerd with a private /run, /var/lib and /var/log, so that nodes on the same machine do not see
// each other's runtime, kubelet and CNI state. $0 is the node's directory.
const startScript = `mount -t proc proc /proc &&
for dir in run var/lib var/log; do
	mkdir -p "$0/host/$dir" && mount --bind "$0/host/$dir" "/$dir" || exit
done
exec containerd --config "$0/config.toml"`

func (c *Containerd) start() error {
	cloneFlags := uintptr(syscall.CLONE_NEWPID)
	if !c.HostNetwork {
		cloneFlags |= syscall.CLONE_NEWNET
	}
	p, err := startProcess("containerd", filepath.Join(c.dir, "containerd.log"),
		&syscall.SysProcAttr{Cloneflags: cloneFlags, Unshareflags: syscall.CLONE_NEWNS},
		"sh", "-c", startScript, c.dir)
	if err != nil {
		return err
	}
	c.process = p
	err = p.waitUntilReady(func() bool {
		out, err := exec.Command("ctr", "--address", c.Socket, "--namespace", "k8s.io", "version").CombinedOutput()
		return err == nil && strings.Contains(string(out), "Server:")
	})
	if err != nil {
		return errors.Join(err, c.Close())
	}
	return nil
}

// DisableNetwork removes the CNI configuration. containerd can then neither assign nor release pod IPs.
func (c *Containerd) DisableNetwork() error { return os.Remove(filepath.Join(c.cniDir, cniConfigName)) }

// EnableNetwork writes the default CNI configuration. It reverts DisableNetwork and ExhaustIPs.
func (c *Containerd) EnableNetwork() error {
	return c.configureNetwork(map[string]string{"subnet": c.IPv4}, map[string]string{"subnet": c.IPv6})
}

// ExhaustIPs makes IP allocation fail for new sandboxes. Existing sandboxes can still release their IPs.
func (c *Containerd) ExhaustIPs() error {
	gateway := strings.Replace(c.IPv4, ".0/24", ".1", 1) // host-local never allocates the gateway's IP
	return c.configureNetwork(map[string]string{"subnet": c.IPv4, "rangeStart": gateway, "rangeEnd": gateway},
		map[string]string{"subnet": c.IPv6})
}

// configureNetwork configures the ptp plugin to give each pod one IP from each of the host-local ranges.
func (c *Containerd) configureNetwork(ranges ...map[string]string) error {
	var sets []any
	for _, r := range ranges {
		sets = append(sets, []any{r})
	}
	plugin := map[string]any{
		"type": "ptp",
		"ipam": map[string]any{
			"type": "host-local", "dataDir": filepath.Join(c.dir, "ipam"), "ranges": sets,
			"routes": []any{map[string]string{"dst": "0.0.0.0/0"}, map[string]string{"dst": "::/0"}},
		},
	}
	list := map[string]any{"cniVersion": "0.4.0", "name": "pods", "plugins": []any{plugin}}
	return os.WriteFile(filepath.Join(c.cniDir, cniConfigName), jsonOf(list), 0o600)
}

// ResetIPAllocator makes the next pod get the lowest free IP. By default, host-local allocates IPs round-robin.
func (c *Containerd) ResetIPAllocator() error {
	last, err := filepath.Glob(filepath.Join(c.dir, "ipam/pods/last_reserved_ip.*"))
	for _, file := range last {
		err = errors.Join(err, os.Remove(file))
	}
	return err
}

// Command returns a command that runs in the node's mount and network namespaces.
func (c *Containerd) Command(command ...string) *exec.Cmd {
	return exec.Command("nsenter", append([]string{"--target", c.PID(), "--mount", "--net", "--"}, command...)...)
}

// PID returns the process ID of containerd, in the test's PID namespace.
func (c *Containerd) PID() string { return fmt.Sprint(c.process.cmd.Process.Pid) }

// Close kills containerd and all other processes of the node, like a power failure.
func (c *Containerd) Close() error { return errors.Join(c.process.kill(), c.removeCgroups()) }

// removeCgroups deletes the cgroups of the killed containers, which would otherwise leak.
func (c *Containerd) removeCgroups() error {
	tasks, err := os.ReadDir(filepath.Join(c.dir, "state/io.containerd.runtime.v2.task/k8s.io"))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	killed := map[string]bool{}
	for _, container := range tasks {
		killed[container.Name()] = true
	}
	return filepath.WalkDir("/sys/fs/cgroup", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case errors.Is(err, fs.ErrNotExist): // an unrelated cgroup was deleted during the walk
			return nil
		case err != nil:
			return err
		case !killed[entry.Name()]:
			return nil
		}
		if err := os.Remove(path); err != nil {
			return err
		}
		return fs.SkipDir
	})
}
