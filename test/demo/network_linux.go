package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
)

// network holds the demo's private network namespaces. The agents run in local, so the kernel tables that they change are
// never those of the host. If the kernel refuses to create namespaces, the agents run on the host, and scrub nothing.
type network struct {
	local  *framework.NetNS // nil if the kernel refused
	remote *framework.NetNS // stands for another node, which runs the pods of a Service

	// What this machine lacks for the steps that need an ipset, a BPF map or a Service, or nil if they can run.
	ipsetErr, bpfErr, serviceErr error
}

// newNetwork builds as much of the network as the kernel allows. The agents can reach the API server at its usual URL.
func newNetwork(apiServerURL string) *network {
	local, err := framework.NewNetNS()
	if err == nil {
		if err = local.Forward(apiServerURL); err != nil {
			local.Close()
		}
	}
	if err != nil {
		userErr := fmt.Errorf("root, or permission to create a user namespace (%w)", err)
		return &network{ipsetErr: userErr, bpfErr: fmt.Errorf("root (%w)", err), serviceErr: userErr}
	}

	n := &network{local: local}
	if err := local.Do(createIPSet); err != nil {
		n.ipsetErr = fmt.Errorf("a kernel with hash:net ipsets (%w)", err)
	}
	if err := local.Do(createBPFMap); err != nil {
		n.bpfErr = fmt.Errorf("root, and Linux 5.6 or later with BPF (%w)", err)
	}
	if n.remote, err = framework.NewNetNS(); err == nil {
		err = connectNodes(local, n.remote)
	}
	if err != nil {
		n.serviceErr = fmt.Errorf("a kernel with veth, nftables NAT, ctnetlink and conntrack timestamps (%w)", err)
	}
	return n
}

func (n *network) isPrivate() bool { return n.local != nil }

// do calls fn where the agents run. The sockets and processes that fn creates belong to that network.
func (n *network) do(fn func() error) error {
	if !n.isPrivate() {
		return fn()
	}
	return n.local.Do(fn)
}

func (n *network) close() {
	for _, ns := range []*framework.NetNS{n.local, n.remote} {
		if ns != nil {
			ns.Close()
		}
	}
}

// waitForKernelTarget waits until kernelNode's agent has read a kernel table, and what it needs from the API server.
func (d *demo) waitForKernelTarget(ctx context.Context, name string) error {
	return retry(ctx, "wait for the target "+name, func() error {
		var targets struct{ Items []status.TargetReport }
		body, err := d.getDebug("/debug/targets?target="+name, &targets)
		if err == nil && (len(targets.Items) != 1 || targets.Items[0].State != status.OK) {
			return fmt.Errorf("got %s", body)
		}
		return err
	})
}

// rerunInUserNamespace runs this program again in a user namespace, in which any user can create network namespaces. The
// user keeps their ID, and gains no privileges over the host. ok is false if the caller must run the demo itself, because
// it has the capabilities already, is the second run, or is refused a user namespace.
func rerunInUserNamespace(ctx context.Context) (exitCode int, ok bool) {
	const secondRunEnv = "UNSTALE_DEMO_USER_NAMESPACE"
	if os.Getenv(secondRunEnv) != "" {
		return 0, false
	}
	if ns, err := framework.NewNetNS(); err == nil {
		ns.Close()
		return 0, false
	}

	cmd := exec.CommandContext(ctx, "/proc/self/exe", os.Args[1:]...)
	cmd.Env = append(os.Environ(), secondRunEnv+"=1")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER,
		UidMappings: []syscall.SysProcIDMap{{ContainerID: os.Getuid(), HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{ContainerID: os.Getgid(), HostID: os.Getgid(), Size: 1}},
		AmbientCaps: []uintptr{unix.CAP_SYS_ADMIN, unix.CAP_NET_ADMIN},
		Pdeathsig:   syscall.SIGTERM,
	}
	runtime.LockOSThread() // Linux sends Pdeathsig when the thread that started the child exits
	defer runtime.UnlockOSThread()
	if cmd.Start() != nil {
		return 0, false
	}
	_ = cmd.Wait() // the second run prints its own errors
	return cmd.ProcessState.ExitCode(), true
}
