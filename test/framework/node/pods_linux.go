package node

import (
	"context"
	"fmt"
	"os"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"
)

// Pod holds the metadata that a kubelet passes to the container runtime for a sandbox.
type Pod struct {
	Namespace, Name, UID string
	HostNetwork          bool
}

// RunPod creates a sandbox for the pod, as a kubelet would, and returns its ID and IPs.
func (c *Containerd) RunPod(ctx context.Context, pod Pod) (id string, ips []string, err error) {
	conn, err := c.dialCRI()
	if err != nil {
		return "", nil, err
	}
	defer conn.Close()
	client := cri.NewRuntimeServiceClient(conn)

	logDir, err := os.MkdirTemp(c.dir, "logs")
	if err != nil {
		return "", nil, err
	}
	sandbox, err := client.RunPodSandbox(ctx, &cri.RunPodSandboxRequest{Config: newSandboxConfig(pod, logDir)})
	if err != nil {
		return "", nil, fmt.Errorf("run the sandbox of pod %s: %w", pod.Name, err)
	}
	id = sandbox.PodSandboxId

	response, err := client.PodSandboxStatus(ctx, &cri.PodSandboxStatusRequest{PodSandboxId: id})
	if err != nil {
		return id, nil, err
	}
	return id, sandboxIPs(response.Status.Network), nil
}

// newSandboxConfig returns a minimal CRI configuration for the pod's sandbox.
func newSandboxConfig(pod Pod, logDir string) *cri.PodSandboxConfig {
	networkMode := cri.NamespaceMode_POD
	if pod.HostNetwork {
		networkMode = cri.NamespaceMode_NODE
	}
	return &cri.PodSandboxConfig{
		Metadata:     &cri.PodSandboxMetadata{Namespace: pod.Namespace, Name: pod.Name, Uid: pod.UID},
		LogDirectory: logDir,
		Linux: &cri.LinuxPodSandboxConfig{
			SecurityContext: &cri.LinuxSandboxSecurityContext{
				NamespaceOptions: &cri.NamespaceOption{Network: networkMode},
			},
		},
	}
}

// sandboxIPs returns the primary IP of a sandbox followed by its additional IPs, or nil if it has no IP.
func sandboxIPs(network *cri.PodSandboxNetworkStatus) []string {
	if network.GetIp() == "" {
		return nil
	}
	ips := []string{network.Ip}
	for _, additional := range network.AdditionalIps {
		ips = append(ips, additional.Ip)
	}
	return ips
}

// RunContainer starts a container in the pod's sandbox, and returns its ID. As under a kubelet, the container has its own PID
// namespace, so it survives the sandbox's process.
func (c *Containerd) RunContainer(ctx context.Context, pod Pod, sandboxID string) (id string, err error) {
	conn, err := c.dialCRI()
	if err != nil {
		return "", err
	}
	defer conn.Close()
	client := cri.NewRuntimeServiceClient(conn)

	container, err := client.CreateContainer(ctx, &cri.CreateContainerRequest{
		PodSandboxId:  sandboxID,
		SandboxConfig: newSandboxConfig(pod, ""),
		Config: &cri.ContainerConfig{
			Metadata: &cri.ContainerMetadata{Name: "main"},
			Image:    &cri.ImageSpec{Image: Image},
			Linux: &cri.LinuxContainerConfig{
				SecurityContext: &cri.LinuxContainerSecurityContext{
					NamespaceOptions: &cri.NamespaceOption{Pid: cri.NamespaceMode_CONTAINER},
				},
			},
		},
	})
	if err != nil {
		return "", fmt.Errorf("create the container of pod %s: %w", pod.Name, err)
	}
	if _, err := client.StartContainer(ctx, &cri.StartContainerRequest{ContainerId: container.ContainerId}); err != nil {
		return "", fmt.Errorf("start the container of pod %s: %w", pod.Name, err)
	}
	return container.ContainerId, nil
}

// Kill sends SIGKILL to the process of a sandbox or container. containerd notices its exit a little later, and leaves the
// sandbox's network as it is.
func (c *Containerd) Kill(id string) error {
	if out, err := c.Ctr("tasks", "kill", "--signal", "SIGKILL", id).CombinedOutput(); err != nil {
		return fmt.Errorf("kill %s: %w: %s", id, err, out)
	}
	return nil
}

// StopPod stops a sandbox and tears down its network. The runtime lists the sandbox until RemovePod is called.
func (c *Containerd) StopPod(ctx context.Context, id string) error {
	conn, err := c.dialCRI()
	if err != nil {
		return err
	}
	defer conn.Close()

	_, err = cri.NewRuntimeServiceClient(conn).StopPodSandbox(ctx, &cri.StopPodSandboxRequest{PodSandboxId: id})
	return err
}

// RemovePod removes a stopped sandbox.
func (c *Containerd) RemovePod(ctx context.Context, id string) error {
	conn, err := c.dialCRI()
	if err != nil {
		return err
	}
	defer conn.Close()

	_, err = cri.NewRuntimeServiceClient(conn).RemovePodSandbox(ctx, &cri.RemovePodSandboxRequest{PodSandboxId: id})
	return err
}

// dialCRI returns a connection to containerd's CRI socket. The caller must close it.
func (c *Containerd) dialCRI() (*grpc.ClientConn, error) {
	return grpc.NewClient("unix:"+c.Socket, grpc.WithTransportCredentials(insecure.NewCredentials()))
}
