package node

import (
	"encoding/json"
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

	"k8s.io/apimachinery/pkg/util/sets"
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
	// PoolSize, if not 0, limits the number of IPv4 addresses for pods.
	PoolSize int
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
func NewContainerd(t testing.TB, opts Options) *Containerd {
	t.Helper()
	dir, err := os.MkdirTemp("/tmp", "node") // t.TempDir and TMPDIR can exceed the length limit of a socket path
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})

	c, err := StartContainerd(dir, opts)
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

// StartContainerd starts containerd and imports Image. containerd keeps its files in dir. That directory must exist,
// and its path must be short enough for a Unix socket. The caller must call Close.
func StartContainerd(dir string, opts Options) (*Containerd, error) {
	c := &Containerd{
		Socket:  filepath.Join(dir, "host", nodeSocket),
		Options: opts,
		dir:     dir,
		cniDir:  filepath.Join(dir, "cni"),
	}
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

	configFile := filepath.Join(dir, "config.toml")
	if err := os.WriteFile(configFile, []byte(c.renderConfig()), 0o600); err != nil {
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
	out, err := c.Ctr("images", "import", archive).CombinedOutput()
	if err != nil {
		return fmt.Errorf("import %s: %w: %s", archive, err, out)
	}
	return nil
}

// Ctr returns a command that runs containerd's CLI against this containerd, in the containerd namespace that holds the
// images and containers of Kubernetes.
func (c *Containerd) Ctr(args ...string) *exec.Cmd {
	globalFlags := []string{"--address", c.Socket, "--namespace", "k8s.io"}
	cmd := exec.Command("ctr", append(globalFlags, args...)...)
	cmd.Env = append(os.Environ(), "CONTAINERD_SUPPRESS_DEPRECATION_WARNINGS=true") // callers would take them for output
	return cmd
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
//
// On Ubuntu, that hides the file that /etc/resolv.conf links to, without which no pod starts. An empty one takes its place.
const startScript = `mount -t proc proc /proc &&
for dir in run var/lib var/log; do
	mkdir -p "$0/host/$dir" && mount --bind "$0/host/$dir" "/$dir" || exit
done
resolv=$(readlink -m /etc/resolv.conf)
case $resolv in /run/* | /var/lib/*)
	mkdir -p "${resolv%/*}" && touch "$resolv" || exit
esac
exec containerd --config "$0/config.toml"`

// environ returns the environment of a node's processes. They inherit only PATH, because any other variable may point into a
// directory that startScript hides. For example, kubectl exec fails if XDG_RUNTIME_DIR does.
func environ() []string { return []string{"PATH=" + os.Getenv("PATH")} }

// start runs containerd in new PID and mount namespaces. Unless HostNetwork is set, containerd also gets a new network
// namespace. start waits until containerd responds, and kills containerd if no response arrives.
func (c *Containerd) start() error {
	attr := &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID, Unshareflags: syscall.CLONE_NEWNS}
	if !c.HostNetwork {
		attr.Cloneflags |= syscall.CLONE_NEWNET
	}
	logFile := filepath.Join(c.dir, "containerd.log")
	p, err := startProcess("containerd", logFile, attr, "sh", "-c", startScript, c.dir)
	if err != nil {
		return err
	}
	c.process = p

	if err := p.waitUntilReady(c.isServing); err != nil {
		return errors.Join(err, c.Close())
	}
	return nil
}

// isServing reports whether containerd responds on its socket.
func (c *Containerd) isServing() bool {
	out, err := c.Ctr("version").CombinedOutput()
	return err == nil && strings.Contains(string(out), "Server:")
}

// DisableNetwork removes the CNI configuration. containerd can then neither assign nor release pod IPs.
func (c *Containerd) DisableNetwork() error { return os.Remove(filepath.Join(c.cniDir, cniConfigName)) }

// EnableNetwork writes the default CNI configuration. It reverts DisableNetwork and ExhaustIPs.
func (c *Containerd) EnableNetwork() error {
	ipv4 := ipRange{Subnet: c.IPv4}
	if c.PoolSize > 0 {
		ipv4.End = strings.Replace(c.IPv4, ".0/24", fmt.Sprint(".", c.PoolSize+1), 1) // the gateway has the first IP
	}
	return c.configureNetwork(ipv4, ipRange{Subnet: c.IPv6})
}

// HostLocalNetwork returns the directory in which the host-local IPAM plugin keeps the reservations.
func (c *Containerd) HostLocalNetwork() string { return filepath.Join(c.dir, "ipam/pods") }

// ExhaustIPs makes IP allocation fail for new sandboxes. Existing sandboxes can still release their IPs.
func (c *Containerd) ExhaustIPs() error {
	// Shrink the IPv4 range to the gateway's IP, which the host-local IPAM plugin never allocates.
	gateway := strings.Replace(c.IPv4, ".0/24", ".1", 1)
	onlyGateway := ipRange{Subnet: c.IPv4, Start: gateway, End: gateway}
	return c.configureNetwork(onlyGateway, ipRange{Subnet: c.IPv6})
}

// ipRange is a range of pod IPs in the configuration of the host-local IPAM plugin. Without Start and End, it covers
// the whole subnet.
type ipRange struct {
	Subnet string `json:"subnet"`
	Start  string `json:"rangeStart,omitempty"`
	End    string `json:"rangeEnd,omitempty"`
}

// configureNetwork writes a CNI configuration in which the ptp plugin gives each pod one IP from each of the ranges.
func (c *Containerd) configureNetwork(ipv4, ipv6 ipRange) error {
	plugin := map[string]any{
		"type": "ptp",
		"ipam": map[string]any{
			"type":    "host-local",
			"dataDir": filepath.Join(c.dir, "ipam"),
			"ranges":  [][]ipRange{{ipv4}, {ipv6}}, // one IP is allocated from each inner list
			"routes":  []map[string]string{{"dst": "0.0.0.0/0"}, {"dst": "::/0"}},
		},
	}
	config, err := json.Marshal(map[string]any{"cniVersion": "0.4.0", "name": "pods", "plugins": []any{plugin}})
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(c.cniDir, cniConfigName), config, 0o600)
}

// ResetIPAllocator makes the next pod get the lowest free IP. The host-local IPAM plugin normally continues after the
// last IP that it allocated, so this deletes the files in which it records that IP.
func (c *Containerd) ResetIPAllocator() error {
	files, err := filepath.Glob(filepath.Join(c.HostLocalNetwork(), "last_reserved_ip.*"))
	for _, file := range files {
		err = errors.Join(err, os.Remove(file))
	}
	return err
}

// Command returns a command that runs in the node's mount and network namespaces.
func (c *Containerd) Command(command ...string) *exec.Cmd {
	nsenterFlags := []string{"--target", c.PID(), "--mount", "--net", "--"}
	cmd := exec.Command("nsenter", append(nsenterFlags, command...)...)
	cmd.Env = environ()
	return cmd
}

// PID returns the process ID of containerd, in the test's PID namespace.
func (c *Containerd) PID() string { return fmt.Sprint(c.process.cmd.Process.Pid) }

// Close kills containerd and all other processes of the node, like a power failure.
func (c *Containerd) Close() error { return errors.Join(c.process.kill(), c.removeCgroups()) }

// Reboot kills all processes of the node, and starts containerd in new namespaces. Its images and its records of pods survive, but
// not the files that a real machine keeps in /run.
func (c *Containerd) Reboot() error {
	if err := c.Close(); err != nil {
		return err
	}
	for _, dir := range []string{"state", "host/run"} {
		if err := os.RemoveAll(filepath.Join(c.dir, dir)); err != nil {
			return err
		}
	}
	return c.start()
}

// removeCgroups deletes the cgroups of the killed containers, which would otherwise leak.
func (c *Containerd) removeCgroups() error {
	// The state directory of a container and its cgroups are all named after the container's ID.
	tasks, err := os.ReadDir(filepath.Join(c.dir, "state/io.containerd.runtime.v2.task/k8s.io"))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	containerIDs := sets.New[string]()
	for _, task := range tasks {
		containerIDs.Insert(task.Name())
	}

	// The location of the cgroups depends on the host's hierarchy, so search all of it.
	return filepath.WalkDir("/sys/fs/cgroup", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case errors.Is(err, fs.ErrNotExist): // an unrelated cgroup was deleted during the walk
			return nil
		case err != nil:
			return err
		case !containerIDs.Has(entry.Name()):
			return nil
		}
		if err := os.Remove(path); err != nil {
			return err
		}
		return fs.SkipDir // the directory no longer exists
	})
}
